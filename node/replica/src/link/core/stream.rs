use super::verification::{StaleForwards, UnverifiedHtlcs};
use super::{HtlcId, MonotonicMs};
use mux_raft::machine::RequestId;
use mux_raft::machine::command::ProposedHtlc;
use mux_raft::machine::model::parts::PayerNotes;
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::{LogIndex, PaymentHash, SessionId};
use muxd_front_node::{DeliveryOrder, NewHtlcTracker};
use muxd_lightning::htlc::{Failure, HtlcRequest};
use muxd_lightning::screen::RejectCause;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use tracing::Span;

/// The state of one interceptor stream. Each stream starts with a new instance.
#[derive(Debug)]
pub(super) struct StreamState {
    /// A local number that distinguishes this stream's query results from those of earlier streams.
    pub(super) number: u64,
    /// The stream's id in the Raft log. It changes for each session on the stream.
    pub(super) id: RequestId,
    /// Whether the stream was opened without a quorum and has had no session since.
    pub(super) degraded: bool,
    /// Whether the node has yet to pass the preflight checks. Until it does, there is no session and only forwards are
    /// handled.
    pub(super) unchecked: bool,
    /// The session to replace, if the stream was taken from a failed owner without an assignment.
    pub(super) claims: Option<SessionId>,
    /// Time at which the stream was opened.
    pub(super) since: MonotonicMs,
    /// Whether this replica has applied every entry that was committed before the stream was opened.
    pub(super) barrier_passed: bool,
    pub(super) barrier_asked: bool,
    pub(super) barrier_retry_at: MonotonicMs,
    /// The session, once this replica has applied its entry.
    pub(super) up: Option<ActiveSession>,
    pub(super) link_up_retry_at: MonotonicMs,
    /// HTLCs that LND delivered on this stream, that may be for the virtual node, and that have no response yet.
    pub(super) outstanding: BTreeMap<HtlcId, OutstandingHtlc>,
    /// Intercepted HTLCs that LND has not yet confirmed as pending. They may be replays of resolved HTLCs.
    pub(super) unverified: UnverifiedHtlcs,
    /// Replayed forwards that are already resolved in LND and have no response yet.
    pub(super) stale_forwards: StaleForwards,
    pub(super) numbers: NewHtlcTracker,
    /// The id of the LND query for unverified HTLCs that has not returned any result yet.
    pub(super) lookup: Option<u64>,
    /// The id of the LND query whose `ListChannels` call is in flight. That call can take minutes.
    pub(super) listing: Option<u64>,
    /// Whether a `ListChannels` call is due, because this stream has had none yet or the last one failed.
    pub(super) list_due: bool,
    /// Earliest time for the next background `ListChannels` call. A call that verifies an HTLC is not delayed.
    pub(super) list_retry_at: MonotonicMs,
    /// HTLCs that were settled or failed on this stream and are not final yet.
    pub(super) answered: BTreeSet<HtlcId>,
    /// For each pending HTLC that LND has not delivered, the number of consecutive channel lists that contained it.
    pub(super) missed: BTreeMap<HtlcId, u32>,
    /// HTLCs to propose to the Raft log, oldest first. Entries that are no longer in the `Queued` stage are skipped.
    pub(super) queue: VecDeque<HtlcId>,
}

/// A session whose `LinkUp` or `ClaimLink` entry is applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct ActiveSession {
    pub(super) session: SessionId,
    /// The log index of the session's `LinkUp` or `ClaimLink` entry.
    pub(super) index: LogIndex,
    /// Whether the session's first report, with the tip and the inactive channels, is committed.
    pub(super) reported: bool,
}

/// An intercepted HTLC for which LND awaits a response.
#[derive(Debug)]
pub(super) struct OutstandingHtlc {
    pub(super) request: Arc<HtlcRequest>,
    pub(super) hash: PaymentHash,
    pub(super) on_chain: bool,
    pub(super) is_first: bool,
    /// Whether LND has already resolved the HTLC. It then gets a response, but is never proposed to the Raft log.
    pub(super) is_gone: bool,
    pub(super) since: MonotonicMs,
    pub(super) stage: HtlcStage,
    /// Whether the HTLC was ever proposed to Raft from this stream. If so, only a recorded decision may fail it.
    pub(super) proposed: bool,
    /// Whether the link gives the HTLC up once a link report has recorded it as refused.
    pub(super) awaits_refusal: bool,
    /// Whether the HTLC lacks a part of the hint's fee, but the cluster before a restore may have accepted it.
    pub(super) has_fee_waiver: bool,
    /// The HTLC's entry for the `OfferHtlcs` command.
    pub(super) proposal: Option<Box<ProposedHtlc>>,
    /// The payer's custom records, which are proposed with the HTLC.
    pub(super) records: PayerNotes,
    /// Earliest time for the next attempt to propose the HTLC or to look it up in the archive.
    pub(super) retry_at: MonotonicMs,
    /// The tracing span from the delivery to the response.
    pub(super) span: Span,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum HtlcStage {
    /// Waiting for the read barrier, the session or a block height.
    Waiting,
    /// Being validated by the background job with this id.
    Screening(u64),
    /// For a hold invoice that this front node cannot carry, and waiting to be failed back.
    Barred,
    /// The first part of a payment for which the cluster has no disk space, and waiting to be failed back.
    NoSpace,
    /// Valid with its channel's inbound discount, and waiting for LND to confirm that it is pending.
    Discounted,
    /// Valid only with an inbound discount that could not be read, and waiting to be failed back.
    DiscountUnknown,
    /// Queued for the next `OfferHtlcs` proposal.
    Queued,
    /// Part of the proposal with this id.
    Proposed(u64),
    /// Waiting for a decision, normally after being recorded in the current session.
    Held,
    /// Failed the stateless validation, and is failed back as soon as that is safe.
    Rejected { failure: Failure, cause: RejectCause },
}

impl StreamState {
    pub(super) fn new(number: u64, id: RequestId, order: DeliveryOrder, since: MonotonicMs) -> Self {
        Self {
            number,
            id,
            degraded: false,
            unchecked: false,
            claims: None,
            since,
            barrier_passed: planted(Mutant::ReplayUnbarred),
            barrier_asked: false,
            barrier_retry_at: 0,
            up: None,
            link_up_retry_at: 0,
            outstanding: BTreeMap::new(),
            unverified: UnverifiedHtlcs::new(),
            stale_forwards: StaleForwards::new(),
            numbers: NewHtlcTracker::new(order),
            lookup: None,
            listing: None,
            list_due: true,
            list_retry_at: 0,
            answered: BTreeSet::new(),
            missed: BTreeMap::new(),
            queue: VecDeque::new(),
        }
    }

    pub(super) fn barrier_done(&mut self, passed: bool, now: MonotonicMs) {
        self.barrier_asked = false;
        self.barrier_passed |= passed;
        self.barrier_retry_at = now.saturating_add(super::RETRY_MS);
    }

    /// Queues an outstanding HTLC for the next `OfferHtlcs` proposal, unless it is already queued.
    pub(super) fn enqueue(&mut self, htlc: HtlcId) {
        if let Some(entry) = self.outstanding.get_mut(&htlc)
            && entry.stage != HtlcStage::Queued
        {
            entry.stage = HtlcStage::Queued;
            self.queue.push_back(htlc);
        }
    }

    /// Changes the stream id. With the old id, the next `LinkUp` would refer to the previous session.
    pub(super) fn rename(&mut self) {
        self.id = RequestId(u128::from_be_bytes(self.id.0).wrapping_add(1).to_be_bytes());
    }
}
