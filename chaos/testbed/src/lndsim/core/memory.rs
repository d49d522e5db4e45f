use super::{
    failure::LinkFailure,
    htlc::{HtlcKey, Resolution},
    input::StreamId,
    package::{PackageRef, PendingCommitment},
    paying::PaymentSession,
};
use mux_proto::{lndsim::v1::Power, routerrpc};
use mux_raft::types::PaymentHash;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The interceptor slot's occupant. LND allows only one interceptor client.
#[derive(Clone, Copy, Debug)]
pub(super) struct InterceptorSlot {
    pub(super) stream: StreamId,
    /// Whether `SetInterceptor` has run in the event loop.
    pub(super) registered: bool,
    /// Whether the stream has closed, but the event loop has not processed that yet.
    pub(super) broken: bool,
    /// Whether the client's connection is dead, but the node has not detected that yet.
    pub(super) dead: bool,
}

/// A resolution in transit to the link (htlcswitch/packet.go).
#[derive(Clone, Debug)]
pub(super) struct ResolutionPacket {
    pub(super) resolution: Resolution,
    /// The forwarding package entry that the resolution acknowledges.
    pub(super) place: PackageRef,
    /// Why the node did not forward the HTLC.
    pub(super) link_failure: Option<LinkFailure>,
}

impl ResolutionPacket {
    pub(super) fn new(resolution: Resolution, place: PackageRef) -> Self {
        Self { resolution, place, link_failure: None }
    }
}

/// An HTLC in the held set (htlcswitch/held_htlc_set.go).
#[derive(Clone, Copy, Debug)]
pub(super) struct HeldHtlc {
    /// Whether the HTLC came from the on-chain resolver instead of from the link.
    pub(super) on_chain: bool,
    /// The forwarding package entry that the link associated with the HTLC.
    pub(super) place: PackageRef,
}

/// An input to LND's event loop, which handles one at a time.
#[derive(Debug)]
pub(super) enum EventLoopInput {
    Register(StreamId),
    Detach(StreamId),
    Intercept { key: HtlcKey, replay: bool, place: PackageRef },
    InterceptOnChain(HtlcKey),
    Block(u32),
    Answer(StreamId, Box<routerrpc::ForwardHtlcInterceptResponse>),
}

/// An event that the simulated node schedules for a later time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TimerEvent {
    /// A settle or fail that a test paused with `SetStageLimit` may continue.
    Release(HtlcKey),
    /// The node detects a dead client connection and frees the interceptor slot.
    SlotExpires(StreamId),
    /// The next phase of a restart.
    NextPhase,
    /// A node that is behind receives more blocks.
    CatchUp,
    /// The health check of the chain backend times out.
    HealthCheck,
    /// An outgoing payment that has only its record may start.
    LifecycleDue(PaymentHash),
    /// The search for an outgoing payment's next route ends.
    RouteFound(PaymentHash),
    /// The network settles or fails an outgoing payment's HTLC.
    PaymentHtlcDue(PaymentHash),
}

/// The volatile state, which is lost when the process exits.
#[derive(Default)]
pub(super) struct VolatileState {
    pub(super) power: Power,
    /// Whether the node is waiting in RPC_ACTIVE for the chain to sync.
    pub(super) starting: bool,
    /// Whether a [`TimerEvent::CatchUp`] is scheduled.
    pub(super) catching_up: bool,
    /// Whether new block subscriptions block until the chain backend resumes.
    pub(super) notifier_waits: bool,
    /// Whether `LookupHtlcResolution` blocks.
    pub(super) lookups_wait: bool,
    /// Whether `GetChanInfo` blocks.
    pub(super) graph_waits: bool,
    /// The time at which the chain backend last stalled.
    pub(super) backend_stopped_ms: u64,
    /// The remaining phases of a restart.
    pub(super) plan: VecDeque<(Power, u64)>,
    pub(super) slot: Option<InterceptorSlot>,
    /// The time at which the node was last left without an interceptor client.
    pub(super) unheld_since_ms: u64,
    /// The lengths of the most recent periods without an interceptor client, in milliseconds.
    pub(super) unheld_ms: VecDeque<u64>,
    pub(super) held: BTreeMap<HtlcKey, HeldHtlc>,
    /// Commitments that the peers have not signed yet, by channel.
    pub(super) batches: BTreeMap<u64, PendingCommitment>,
    pub(super) queue: VecDeque<EventLoopInput>,
    /// The HTLCs that the current step of the event loop still has to send to the client.
    pub(super) to_send: VecDeque<HtlcKey>,
    /// Whether the event loop is blocked until the client reads.
    pub(super) sending: bool,
    /// The block height as the event loop knows it.
    pub(super) loop_height: u32,
    pub(super) mailbox: BTreeMap<HtlcKey, ResolutionPacket>,
    /// HTLCs whose settle or fail a test paused with `SetStageLimit`, until a timer releases them.
    pub(super) waiting: BTreeSet<HtlcKey>,
    /// HTLCs whose settle or fail was paused with `SetStageLimit` and has been released by its timer.
    pub(super) released: BTreeSet<HtlcKey>,
    /// The outgoing payments for which the node may still send HTLCs.
    pub(super) sessions: BTreeMap<PaymentHash, PaymentSession>,
    pub(super) timers: BTreeMap<(u64, u64), TimerEvent>,
    pub(super) timers_total: u64,
}

impl VolatileState {
    pub(super) fn new(power: Power) -> Self {
        Self { power, ..Self::default() }
    }

    pub(super) fn schedule(&mut self, at_ms: u64, timer: TimerEvent) {
        self.timers_total = self.timers_total.saturating_add(1);
        self.timers.insert((at_ms, self.timers_total), timer);
    }
}
