//! Peers that flood a node with junk, or fill its channels with forwards that the next hop holds. The payments host sends
//! their HTLCs, and `logs/replay/incomplete_sets` checks how the cluster reacts.

use super::{environment::Environment, faults::ActiveFaults, lnd_faults::LndFaultStep};
use crate::ledger::LndView;
use crate::sim::payments::{JUNK_MAX_MSAT, JammingAttack};
use mux_proto::lndsim::v1::set_downstream_request::Behaviour;

/// Starts a flood, unless the cluster is at a feature level that has no defense against it.
pub(super) fn flood(env: &Environment, at: usize) -> bool {
    let resists = env.ahead().is_some_and(|seen| seen.read(|state| state.rules.competing_sets));
    resists && env.payers.attack(JammingAttack::Flood(at))
}

/// Makes the next hop hold all forwards of this node for a long time, and sends many of them.
pub(super) fn hold_slowly(env: &Environment, faults: &mut ActiveFaults, at: usize) -> bool {
    env.set_downstream(at, Behaviour::Hold);
    faults.lnd_ends_within(env.now, 3_000..=25_000, LndFaultStep::SettleForwards(at));
    env.payers.attack(JammingAttack::SlowForwards(at))
}

/// Returns the nodes' records without the payment hashes of junk parts, so that nothing that happened to a junk part
/// excuses an honest payment's failure.
pub(super) fn with_junk_detached(lnds: &[LndView]) -> Vec<LndView> {
    let mut lnds = lnds.to_vec();
    let htlcs = lnds.iter_mut().flat_map(|lnd| &mut lnd.htlcs);
    htlcs
        .filter(|htlc| htlc.outgoing_amount_msat <= JUNK_MAX_MSAT)
        .for_each(|htlc| htlc.payment_hash.clear());
    lnds
}
