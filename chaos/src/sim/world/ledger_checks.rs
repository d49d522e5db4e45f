//! Checks that the ledger equals what moved in the front nodes' channels, and that retention changes none of its totals.
//!
//! Retention takes at least an hour, which is too long for whole replicas. The check therefore replays the Raft log into a
//! `copy` of the cluster, lets months pass there, and exports the ledger through the real API.

mod copy;

use super::direct_payments::is_own;
use super::environment::Environment;
use super::invariants::InvariantChecker;
use crate::sim::{coverage::Condition, lnd::FORWARD_CHANNEL};
use copy::ClusterCopy;
use mux_proto::lndsim::v1::HtlcEntry;
use mux_proto::mux::v1::ExportLedgerResponse;
use mux_raft::machine::level;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

/// A front node's key and a payment hash, in hexadecimal.
type Place = (String, String);

/// The lowest and the highest `net_msat` that the ledger may have for each node and hash.
type Movements = BTreeMap<Place, (i64, i64)>;

#[derive(Deserialize)]
struct Row {
    front_node_key: String,
    payment_hash: String,
    net_msat: i64,
}

pub(super) fn check_ledger(env: &Environment, checker: &InvariantChecker) {
    env.report(
        find_problems(env, checker).unwrap_or_else(|why| vec![format!("cannot check the ledger: {why}")]),
    );
}

fn find_problems(env: &Environment, checker: &InvariantChecker) -> Result<Vec<String>, String> {
    let cluster = ClusterCopy::of(env, checker)?;
    let pages = cluster.export()?;
    let mut booked = BTreeMap::new();
    for line in pages.iter().flat_map(|page| page.text.lines()) {
        let row: Row = serde_json::from_str(line).map_err(|error| format!("{error}: {line}"))?;
        *booked.entry((row.front_node_key, row.payment_hash)).or_insert(0_i64) += row.net_msat;
    }
    let mut problems = differences(&movements(env)?, &booked);
    problems
        .extend(pages.iter().flat_map(|page| &page.gaps).map(|gap| format!("the ledger has a gap: {gap}")));

    cluster.prune_everything(env.chain.height())?;
    let (before, after) = (totals(&pages), totals(&cluster.export()?));
    if before != after {
        problems.push(format!("retention changed the ledger's totals from {before:?} to {after:?}"));
    }
    Ok(problems)
}

/// Sums the HTLCs that the nodes have collected for the cluster, and those that they have paid.
fn movements(env: &Environment) -> Result<Movements, String> {
    let withdrawals = env.sending.as_ref().map(|sending| sending.history().withdrawals).unwrap_or_default();
    let requested: BTreeMap<_, _> =
        withdrawals.iter().map(|(hash, one)| (&hash.0[..], one.amount_msat)).collect();
    // Below this level, a partly settled payment counts with its whole amount.
    let may_count_whole = env.swarm.first_level() < level::SENT_AMOUNTS;
    let mut moved = Movements::new();
    for lnd in &env.lnds {
        let node = lnd.running().ok_or_else(|| format!("{} is not running", lnd.alias()))?;
        let mut add = |hash: &[u8], lowest: i64, highest: i64| {
            let sum = moved.entry((hex::encode(lnd.node().0), hex::encode(hash))).or_default();
            *sum = (sum.0 + lowest, sum.1 + highest);
        };
        for htlc in node.ledger().htlcs {
            if htlc.node_paid && !is_own(&htlc) && htlc.outgoing_requested_chan_id != FORWARD_CHANNEL {
                let msat = htlc.incoming_amount_msat.cast_signed();
                add(&htlc.payment_hash, if is_claimed_unasked(&htlc) { 0 } else { msat }, msat);
            }
        }
        for payout in node.payouts().payouts {
            let whole_msat = requested.get(&payout.payment_hash[..]).copied().unwrap_or(payout.amount_msat);
            env.coverage.met_if(Condition::SendPartlySettled, payout.amount_msat < whole_msat);
            let most_msat = if may_count_whole { whole_msat } else { payout.amount_msat };
            let net = |msat: u64| -(msat + payout.fee_msat).cast_signed();
            add(&payout.payment_hash, net(most_msat), net(payout.amount_msat));
        }
    }
    Ok(moved)
}

/// Returns whether a node claimed an HTLC into its wallet with a preimage from another HTLC. The cluster may not know it.
fn is_claimed_unasked(htlc: &HtlcEntry) -> bool {
    htlc.r#final.is_some_and(|end| end.settled && !end.offchain)
        && htlc.answers.iter().all(|answer| answer.action != "SETTLE")
}

fn differences(moved: &Movements, booked: &BTreeMap<Place, i64>) -> Vec<String> {
    let places: BTreeSet<&Place> = moved.keys().chain(booked.keys()).collect();
    let differing = places.into_iter().filter_map(|place| {
        let (lowest, highest) = moved.get(place).copied().unwrap_or_default();
        let (net_msat, (node, hash)) = (booked.get(place).copied().unwrap_or(0), place);
        (!(lowest..=highest).contains(&net_msat)).then(|| {
            format!(
                "the ledger has {net_msat} msat for {hash} at {node}, but its channels moved {highest} msat"
            )
        })
    });
    differing.collect()
}

/// Returns the received amount, hint fee, sent amount, routing fee and lost amount per application and front node.
fn totals(pages: &[ExportLedgerResponse]) -> BTreeMap<(String, String), [u64; 5]> {
    let mut sums = BTreeMap::<_, [u64; 5]>::new();
    for one in pages.iter().flat_map(|page| &page.totals) {
        let amounts =
            [one.received_msat, one.hint_fee_msat, one.sent_msat, one.routing_fee_msat, one.lost_msat];
        let sum = sums.entry((one.application.clone(), one.front_node_key.clone())).or_default();
        sum.iter_mut().zip(amounts).for_each(|(total, msat)| *total += msat);
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_that_is_wrong_missing_or_without_a_movement_is_reported() {
        let place = |hash: &str| ("alice".to_owned(), hash.to_owned());
        let moved = Movements::from([(place("sent"), (-100, -100)), (place("claimed"), (0, 7))]);
        let count = |rows: &[(&str, i64)]| {
            differences(&moved, &rows.iter().map(|(hash, msat)| (place(hash), *msat)).collect()).len()
        };
        assert_eq!([count(&[("sent", -100)]), count(&[("sent", -100), ("claimed", 7)])], [0, 0]);
        assert_eq!([count(&[("sent", -200)]), count(&[]), count(&[("sent", -100), ("other", 1)])], [1, 1, 1]);
    }
}
