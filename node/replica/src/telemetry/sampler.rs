//! Gauges that are derived from the applied state. They are sampled once per second instead of updated on every change.

use mux_raft::machine::model::{FinalState, InvoiceState, LND_INTERCEPT_DELTA};
use mux_raft::machine::{ScopedState, State};
use mux_raft::types::{BlockHeight, Scope};
use std::collections::BTreeSet;
use std::collections::HashMap;

/// Maximum number of unresolved HTLCs scanned per front node, about the capacity of fifty full channels. The scan
/// blocks the state machine from applying entries.
const HTLCS_SCANNED_MAX: usize = 20_000;

/// Updates the state gauges. Remembers the labels it has used, so that it can reset the gauges of a front node that
/// disappears.
#[derive(Debug, Default)]
pub struct Sampler {
    aliases: BTreeSet<String>,
}

/// The values that are read while holding the state lock.
struct StateSample {
    invoices: Vec<(String, u64)>,
    collecting: usize,
    accepted: usize,
    held_msat: u64,
    sequence: u64,
    time_ms: u64,
    unexpected: usize,
    min_blocks: Option<i64>,
    nodes: Vec<NodeSample>,
}

#[derive(Default)]
struct NodeSample {
    alias: String,
    held: u64,
    under_pressure: usize,
    min_blocks: Option<i64>,
    unresolved: usize,
    unconfirmed: usize,
    healthy: bool,
    removed: bool,
    height: Option<u32>,
}

impl Sampler {
    /// Reads the state and updates all gauges once. `now_ms` is this replica's wall clock.
    pub fn sample(&mut self, read: impl FnOnce(&mut dyn FnMut(&State)), now_ms: u64) {
        let mut sample = None;
        read(&mut |state| sample = Some(StateSample::of(state)));
        if let Some(sample) = sample {
            self.record(sample, now_ms);
        }
    }

    fn record(&mut self, sample: StateSample, now_ms: u64) {
        metrics::gauge!("mux_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1.0);
        for (state, invoices) in sample.invoices {
            metrics::gauge!("mux_invoices", "state" => state).set(invoices as f64);
        }
        metrics::gauge!("mux_sets", "state" => "collecting").set(sample.collecting as f64);
        metrics::gauge!("mux_sets", "state" => "accepted").set(sample.accepted as f64);
        metrics::gauge!("mux_held_msat").set(sample.held_msat as f64);
        metrics::gauge!("mux_event_sequence").set(sample.sequence as f64);
        metrics::gauge!("mux_htlc_unexpected_settles").set(sample.unexpected as f64);
        metrics::gauge!("mux_set_min_blocks_to_deadline").set(blocks_or_infinity(sample.min_blocks));
        if sample.time_ms > 0 {
            let lag_ms = now_ms as f64 - sample.time_ms as f64;
            metrics::gauge!("mux_log_time_lag_seconds").set(lag_ms / 1_000.0);
        }
        let gone = std::mem::take(&mut self.aliases);
        for node in &sample.nodes {
            self.aliases.insert(node.alias.clone());
            record_node(node);
        }
        for alias in gone.difference(&self.aliases) {
            record_node(&NodeSample { alias: alias.clone(), removed: true, ..NodeSample::default() });
        }
    }
}

/// Maps "no deadline" to infinity, so that a "less than" alert does not fire.
fn blocks_or_infinity(blocks: Option<i64>) -> f64 {
    blocks.map_or(f64::INFINITY, |blocks| blocks as f64)
}

fn record_node(node: &NodeSample) {
    let gauge =
        |name: &'static str, value: f64| metrics::gauge!(name, "node" => node.alias.clone()).set(value);
    gauge("mux_htlc_held", node.held as f64);
    gauge("mux_channels_under_pressure", node.under_pressure as f64);
    gauge("mux_htlc_min_blocks_to_deadline", blocks_or_infinity(node.min_blocks));
    gauge("mux_htlc_unresolved", node.unresolved as f64);
    gauge("mux_htlc_unconfirmed", node.unconfirmed as f64);
    gauge("mux_front_node_healthy", u8::from(node.healthy).into());
    gauge("mux_front_node_removed", u8::from(node.removed).into());
    if let Some(height) = node.height {
        gauge("mux_front_node_block_height", height.into());
    }
}

impl StateSample {
    fn of(state: &State) -> Self {
        let healthy: BTreeSet<_> = state.nodes().healthy_front_nodes().map(|front| front.node).collect();
        let current: BTreeSet<_> = state.cluster.front_nodes().map(|front| front.alias.as_str()).collect();
        let (mut collecting, mut accepted, mut held_msat) = (0, 0, 0_u64);
        let mut min_blocks: Option<i64> = None;
        for invoice in state.receiving.undecided_sets() {
            if invoice.state == InvoiceState::Accepted {
                accepted += 1;
            } else {
                collecting += 1;
            }
            held_msat = held_msat.saturating_add(invoice.set.as_ref().map_or(0, |set| set.sum_msat.0));
            min_blocks = min_blocks.into_iter().chain(blocks_left(state, invoice)).min();
        }
        for set in state.receiving.competing_sets() {
            collecting += 1;
            held_msat = held_msat.saturating_add(set.sum_msat.0);
        }
        // Include removed front nodes, so that their unresolved HTLCs stay visible.
        let nodes = state.cluster.all_front_nodes().map(|front| {
            let unresolved = state.receiving.unresolved_htlcs(&front.node).take(HTLCS_SCANNED_MAX);
            let (mut count, mut unconfirmed) = (0, 0);
            let mut deadline: Option<BlockHeight> = None;
            for htlc in unresolved {
                count += 1;
                if !htlc.gone {
                    let own = htlc.incoming_expiry.saturating_sub(LND_INTERCEPT_DELTA);
                    deadline = Some(deadline.map_or(own, |first| first.min(own)));
                }
                unconfirmed += usize::from(htlc.final_state == FinalState::Unconfirmed);
            }
            let height = state.nodes().height_for(&front.node);
            let blocks =
                |(deadline, height): (BlockHeight, BlockHeight)| i64::from(deadline) - i64::from(height);
            NodeSample {
                min_blocks: deadline.zip(height).map(blocks),
                alias: front.alias.clone(),
                held: state.receiving.held_count(&front.node),
                under_pressure: state.sets().channels_under_pressure(&front.node),
                unresolved: count,
                unconfirmed,
                healthy: healthy.contains(&front.node),
                removed: !current.contains(front.alias.as_str()),
                height: front.tip.map(|tip| tip.height),
            }
        });
        Self {
            invoices: invoices_by_state(state.scoped(Scope::Cluster)).into_iter().collect(),
            collecting,
            accepted,
            held_msat,
            sequence: state.receiving.event_sequence(),
            time_ms: state.date_ms(),
            unexpected: state.receiving.unexpected_settles().count(),
            min_blocks,
            nodes: nodes.collect(),
        }
    }
}

/// Returns the blocks left until the settle deadline of the invoice's current HTLC set. Negative if the deadline has
/// passed.
fn blocks_left(state: &State, invoice: &mux_raft::machine::model::Invoice) -> Option<i64> {
    let deadline = state.sets().settle_deadline_height(&invoice.hash)?;
    let nodes = invoice.set.iter().flat_map(|set| &set.parts).map(|key| key.node);
    let height = nodes.filter_map(|node| state.nodes().height_for(&node)).max()?;
    Some(i64::from(deadline) - i64::from(height))
}

/// Counts invoices by lower-case state name. Includes states with a count of zero.
pub fn invoices_by_state(state: ScopedState<'_>) -> HashMap<String, u64> {
    use InvoiceState as S;
    let all = [S::Open, S::Accepted, S::Settling, S::Settled, S::Partial, S::Canceled, S::Expired];
    let counts = state.invoice_counts();
    all.iter().map(|s| (format!("{s:?}").to_lowercase(), counts.get(s).copied().unwrap_or(0))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::consensus::Consensus as _;
    use mux_raft::local::LocalConsensus;
    use mux_raft::machine::command::{ChainTip, ProposedHtlc};
    use mux_raft::machine::model::{FrontNodePolicy, Settings};
    use mux_raft::machine::{Command, RequestId};
    use mux_raft::testing::part;
    use mux_raft::types::{Msat, NodePubkey, PaymentHash};

    #[test]
    fn the_most_urgent_of_thousands_of_accepted_sets_gives_the_deadline() {
        const SETS: u16 = 2_100;
        let (log, node) = (LocalConsensus::new(1, 1_000), NodePubkey([2; 33]));
        let policy = FrontNodePolicy { scid: 1, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
        let tip = Some(ChainTip { height: 1_000, hash: [0; 32], synced: true });
        log.commit(Command::raise_feature_level(), None);
        log.commit(Command::Configure(Settings { auto_settle: false, ..Settings::default() }), None);
        log.commit(Command::PutFrontNode { node, alias: "alice".into(), policy }, None);
        log.commit(Command::AssignLink { node, replica: Some(1) }, None);
        log.commit(Command::LinkUp { node, replica: 1, stream: RequestId([1; 16]) }, None);
        log.commit(Command::LinkReport { node, session: 1, tip, inactive_channels: Vec::new() }, None);
        let offer = |numbers: &[u16], later: BlockHeight| {
            let offers = numbers.iter().map(|number| {
                let (mut hash, model, msat) = ([0; 32], part(0), Msat(1_000));
                hash[..2].copy_from_slice(&number.to_be_bytes());
                ProposedHtlc {
                    chan_id: u64::from(*number),
                    hash: PaymentHash(hash),
                    outgoing_amount_msat: msat,
                    incoming_amount_msat: msat,
                    incoming_expiry: model.incoming_expiry + later,
                    outgoing_expiry: model.outgoing_expiry + later,
                    auto_fail_height: model.auto_fail_height + later,
                    ..model
                }
            });
            log.commit(Command::OfferHtlcs { node, session: 1, offers: offers.collect() }, None);
        };
        Vec::from_iter(1..SETS).chunks(16).for_each(|numbers| offer(numbers, 5));
        let before = log.state().read(StateSample::of).min_blocks.unwrap();

        // The sets are ordered by their hash, so this one is the last.
        offer(&[SETS], 0);
        let sample = log.state().read(StateSample::of);
        assert_eq!((sample.accepted, sample.min_blocks), (usize::from(SETS), Some(before - 5)));
    }
}
