//! Checks that the ledger equals what moved in the front nodes' channels, and that retention changes none of its totals.
//!
//! Retention takes at least an hour, which is too long for whole replicas. The check therefore makes a `copy` of one
//! replica, lets months pass there, and exports the ledger through the real API.

mod copy;

use super::direct_payments::is_own;
use super::environment::Environment;
use super::front_nodes::FrontNodeConfig;
use super::replica_host::RunningReplica;
use crate::sim::coverage::{Condition, Coverage};
use crate::sim::lnd::{FORWARD_CHANNEL, LndHost};
use crate::sim::{sending::SendingWorkload, swarm::RunConfig};
use copy::ClusterCopy;
use mux_proto::lndsim::v1::HtlcEntry;
use mux_proto::mux::v1::ExportLedgerResponse;
use mux_raft::machine::level;
use mux_raft::machine::restore::RestoreGap;
use mux_raft::types::BlockHeight;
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

/// Checks the ledger after an ordinary run.
pub(super) fn check_ledger(env: &Environment) {
    let mut moved = incoming(&env.lnds, &[]);
    add_outgoing(&mut moved, &env.lnds, env.sending.as_ref(), &env.swarm, &env.coverage);
    let fronts = FrontNodeConfig::new(&env.swarm, &env.lnds);
    env.report(compare(env.ahead(), &fronts, &moved, env.chain.height()));
}

/// Returns the violations. `replica` must have applied the end of every payment.
pub(super) fn compare(
    replica: Option<&RunningReplica>,
    fronts: &FrontNodeConfig,
    moved: &Movements,
    height: BlockHeight,
) -> Vec<String> {
    let cluster = replica.ok_or_else(|| "no replica is running".to_owned());
    let cluster = cluster.and_then(|replica| ClusterCopy::of(&replica.replica.cell(), fronts, height));
    let problems = cluster.and_then(|mut cluster| find_problems(&mut cluster, moved));
    let problems = problems.unwrap_or_else(|why| vec![format!("cannot check it: {why}")]);
    problems.into_iter().map(|problem| format!("ledger: {problem}")).collect()
}

fn find_problems(cluster: &mut ClusterCopy<'_>, moved: &Movements) -> Result<Vec<String>, String> {
    let pages = cluster.export()?;
    let mut problems = differences(moved, &booked(&pages)?);
    // A disaster run has its own check that every gap has a cause.
    if !cluster.is_restored() {
        problems.extend(pages.iter().flat_map(|page| &page.gaps).map(|gap| format!("it has a gap: {gap}")));
    }
    if !problems.is_empty() {
        return Ok(problems);
    }
    // Time alone can add a row, by canceling a hold invoice of which a lost cluster has settled a part.
    cluster.pass_month()?;
    let before = totals(&cluster.export()?);
    cluster.prune_everything()?;
    let pages = cluster.export()?;
    let after = totals(&pages);
    if before != after {
        return Ok(vec![format!("retention changed the totals from {before:?} to {after:?}")]);
    }
    Ok(differences(moved, &booked(&pages)?).iter().map(|text| format!("after retention, {text}")).collect())
}

/// Sums the rows of each node and hash.
fn booked(pages: &[ExportLedgerResponse]) -> Result<BTreeMap<Place, i64>, String> {
    let mut sums = BTreeMap::new();
    for line in pages.iter().flat_map(|page| page.text.lines()) {
        let row: Row = serde_json::from_str(line).map_err(|error| format!("{error}: {line}"))?;
        *sums.entry((row.front_node_key, row.payment_hash)).or_insert(0_i64) += row.net_msat;
    }
    Ok(sums)
}

fn add(moved: &mut Movements, lnd: &LndHost, hash: &[u8], lowest: i64, highest: i64) {
    let sum = moved.entry((hex::encode(lnd.node().0), hex::encode(hash))).or_default();
    *sum = (sum.0 + lowest, sum.1 + highest);
}

/// Sums the HTLCs that the nodes have collected for the cluster. The ledger may lack those of a node with a gap.
pub(super) fn incoming(lnds: &[LndHost], gaps: &[RestoreGap]) -> Movements {
    let mut moved = Movements::new();
    for lnd in lnds {
        let has_gap = gaps.iter().any(|gap| gap.node.is_none_or(|node| node == lnd.node()));
        for htlc in lnd.running().map(|node| node.ledger().htlcs).unwrap_or_default() {
            if htlc.node_paid && !is_own(&htlc) && htlc.outgoing_requested_chan_id != FORWARD_CHANNEL {
                let msat = htlc.incoming_amount_msat.cast_signed();
                let lowest = if has_gap || is_claimed_unasked(&htlc) { 0 } else { msat };
                add(&mut moved, lnd, &htlc.payment_hash, lowest, msat);
            }
        }
    }
    moved
}

/// Subtracts the settled HTLCs that the nodes have sent, and their fees.
pub(super) fn add_outgoing(
    moved: &mut Movements,
    lnds: &[LndHost],
    sending: Option<&SendingWorkload>,
    swarm: &RunConfig,
    coverage: &Coverage,
) {
    let withdrawals = sending.map(|sending| sending.history().withdrawals).unwrap_or_default();
    let requested: BTreeMap<_, _> =
        withdrawals.iter().map(|(hash, one)| (&hash.0[..], one.amount_msat)).collect();
    // Below this level, a partly settled payment counts with its whole amount.
    let may_count_whole = swarm.first_level() < level::SINCE.sent_amounts;
    for lnd in lnds {
        for payout in
            lnd.running().into_iter().flat_map(|node| node.payouts().payouts).filter(|one| !one.is_foreign)
        {
            let whole_msat = requested.get(&payout.payment_hash[..]).copied().unwrap_or(payout.amount_msat);
            coverage.met_if(Condition::SendPartlySettled, payout.amount_msat < whole_msat);
            let most_msat = if may_count_whole { whole_msat } else { payout.amount_msat };
            let net = |msat: u64| -(msat + payout.fee_msat).cast_signed();
            add(moved, lnd, &payout.payment_hash, net(most_msat), net(payout.amount_msat));
        }
    }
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
            format!("it has {net_msat} msat for {hash} at {node}, but the channels moved {highest} msat")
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
