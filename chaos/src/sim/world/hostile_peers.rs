//! A peer that controls both ends of a forward and tries to collect the outgoing amount twice.
//!
//! It holds the outgoing HTLC, reconnects the incoming channel so that LND replays the incoming HTLC, settles the outgoing one,
//! and withholds its revocation. LND then lists the incoming HTLC as pending although its circuit is deleted. The simulated LND
//! reports a second outgoing HTLC as a violation.

use super::World;
use super::lnd_faults::LndFaultStep;
use crate::lndsim::core::Command;
use crate::sim::coverage::Condition;
use crate::sim::lnd::FORWARD_CHANNEL;
use mux_proto::lndsim::v1::{
    ChannelRef, HtlcEntry, SetDownstreamRequest, SetStageLimitRequest, Stage,
    set_downstream_request::Behaviour,
};
use rand::Rng as _;

impl World {
    /// Starts holding the outgoing HTLCs of a node, and schedules the remaining steps.
    pub(super) fn hold_forwards(&mut self, at: usize) -> bool {
        self.set_downstream(at, Behaviour::Hold);
        let (held, withheld) = (self.faults.time(1_000..=4_000), self.faults.time(1_000..=12_000));
        self.faults.lnd_ends_in(self.now, held, LndFaultStep::ReplayForward(at));
        self.faults.lnd_ends_in(self.now, held + withheld, LndFaultStep::ReleaseForwards(at));
        true
    }

    /// Makes LND replay a forward, and closes its circuit before the interceptor can answer.
    pub(super) fn replay_forward(&mut self, at: usize) {
        let Some(node) = self.lnds[at].running() else { return };
        let is_held = |htlc: &HtlcEntry| htlc.forwarded_chan_id != 0 && htlc.stage() == Stage::Locked;
        if let Some(HtlcEntry { chan_id, .. }) = node.ledger().htlcs.into_iter().find(is_held) {
            let lnd = &self.lnds[at];
            self.log_lnd(at, format_args!("peer of {chan_id} withholds its revocation"));
            self.coverage.met(Condition::RevocationWithheld);
            let limit = SetStageLimitRequest { chan_id, limit: Stage::Signed.into(), release_after_ms: 0 };
            lnd.command(Command::SetStageLimit(limit));
            lnd.command(Command::PeerFlap(ChannelRef { chan_id }));
            // Sometimes break the interceptor stream, so that the HTLC is replayed on a new one.
            if self.faults.rng.random_bool(0.3) {
                self.break_stream(at, 0);
            }
        }
        self.set_downstream(at, Behaviour::Settle);
    }

    pub(super) fn set_downstream(&self, at: usize, behaviour: Behaviour) {
        let request = SetDownstreamRequest { chan_id: FORWARD_CHANNEL, behaviour: behaviour.into() };
        self.lnds[at].command(Command::SetDownstream(request));
    }
}
