//! A peer that controls both ends of a forward and tries to collect the outgoing amount twice.
//!
//! It holds the outgoing HTLC, reconnects the incoming channel so that LND replays the incoming HTLC, settles the outgoing one,
//! and withholds its revocation. LND then lists the incoming HTLC as pending although its circuit is deleted. The simulated LND
//! reports a second outgoing HTLC as a violation.

use super::lnd_faults::{self, LndFaultStep};
use super::{availability::AvailabilityTracker, environment::Environment, faults::ActiveFaults};
use crate::lndsim::core::Command;
use crate::sim::coverage::Condition;
use mux_proto::lndsim::v1::{
    ChannelRef, HtlcEntry, SetStageLimitRequest, Stage, set_downstream_request::Behaviour,
};
use rand::RngExt as _;

/// Starts holding the outgoing HTLCs of a node, and schedules the remaining steps.
pub(super) fn hold_forwards(env: &Environment, faults: &mut ActiveFaults, at: usize) -> bool {
    env.set_downstream(at, Behaviour::Hold);
    let (held, withheld) = (faults.time(1_000..=4_000), faults.time(1_000..=12_000));
    faults.lnd_ends_in(env.now, held, LndFaultStep::ReplayForward(at));
    faults.lnd_ends_in(env.now, held + withheld, LndFaultStep::ReleaseForwards(at));
    true
}

/// Makes LND replay a forward, and closes its circuit before the interceptor can answer.
pub(super) fn replay_forward(
    env: &Environment,
    faults: &mut ActiveFaults,
    availability: &mut AvailabilityTracker,
    at: usize,
) {
    let Some(node) = env.lnds[at].running() else { return };
    let is_held = |htlc: &HtlcEntry| htlc.forwarded_chan_id != 0 && htlc.stage() == Stage::Locked;
    if let Some(HtlcEntry { chan_id, .. }) = node.ledger().htlcs.into_iter().find(is_held) {
        let lnd = &env.lnds[at];
        env.log_lnd(at, format_args!("peer of {chan_id} withholds its revocation"));
        env.coverage.met(Condition::RevocationWithheld);
        let limit = SetStageLimitRequest { chan_id, limit: Stage::Signed.into(), release_after_ms: 0 };
        lnd.command(Command::SetStageLimit(limit));
        lnd.command(Command::PeerFlap(ChannelRef { chan_id }));
        // Sometimes break the interceptor stream, so that the HTLC is replayed on a new one.
        if faults.rng.random_bool(0.3) {
            lnd_faults::break_stream(env, availability, at, 0);
        }
    }
    env.set_downstream(at, Behaviour::Settle);
}
