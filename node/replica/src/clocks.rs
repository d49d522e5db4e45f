//! Checks the time against sources outside the replicas: the front nodes' clocks.
//!
//! Every replica reads them, so that a new leader needs no time to do so. Consensus gets the result, because log time
//! steps forward only as far as they agree. The API uses it to date invoices.
//!
//! * `reading` measures one node's clock.
//! * `dating` has the pure rule for the date of a new invoice.

mod dating;
mod reading;

pub use reading::read_clock;

use crate::link::{FrontNodeView, Links};
use anyhow::Context as _;
use dating::Clocks;
use futures::stream::{FuturesUnordered, StreamExt as _};
use mux_raft::clock::{Clock, OutsideTime};
use mux_raft::consensus::{Consensus, RaftStatus};
use mux_raft::machine::State;
use mux_raft::machine::cluster::clock::SMALL_ERROR_MS;
use mux_raft::types::{NodePubkey, ReplicaId};
use muxd_common::time::format_ms;
use parking_lot::Mutex;
use reading::Reading;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const TICK: Duration = Duration::from_secs(1);

/// The interval while a step of log time waits for a reading.
const FAST_TICK: Duration = Duration::from_millis(100);

/// The interval between readings of a clock that agrees with this replica's. Each leaves two errors in LND's log.
const READ_EVERY: Duration = Duration::from_secs(600);

/// The interval between readings of any other clock.
const RECHECK_EVERY: Duration = Duration::from_secs(10);

/// The delay after a reading failed.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// How long the first readings wait for those of a majority, so that the fastest node does not decide alone.
const MAJORITY_WAIT: Duration = Duration::from_secs(2);

/// A larger change of the wall clock against the monotonic clock, in milliseconds, is a jump. Either the wall clock
/// was set, or the machine was suspended and all readings are outdated.
const JUMP_MS: u64 = 5_000;

/// One replica's readings of the front nodes' clocks.
pub struct FrontNodeClocks {
    clock: Arc<dyn Clock>,
    consensus: Arc<dyn Consensus>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    nodes: BTreeMap<NodePubkey, NodeClock>,
    /// The monotonic time since which there has been a reading.
    has_reading_since: Option<Duration>,
    /// The [`FrontNodeClocks::wall_origin_ms`] at which the front nodes last confirmed this replica's clock.
    confirmed_origin_ms: Option<u64>,
}

/// The result of the last attempt to read a node's clock.
struct NodeClock {
    alias: String,
    reading: Option<Reading>,
    at: Duration,
    wall_origin_ms: u64,
}

impl FrontNodeClocks {
    /// Starts without readings.
    pub fn new(consensus: Arc<dyn Consensus>, clock: Arc<dyn Clock>) -> Arc<Self> {
        consensus.report_outside_time(OutsideTime::UNKNOWN);
        Arc::new(Self { clock, consensus, known: Mutex::default() })
    }

    /// Keeps the readings current, and reports them to consensus. Never returns.
    pub async fn run(self: Arc<Self>, links: Links) {
        let (mut running, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
        let (beat, mut blind_since) = (self.consensus.beat(), None);
        loop {
            let views = links.views();
            let is_cut_off = views.iter().all(|view| view.client.is_none());
            self.forget_others(&views);
            for view in views.into_iter().filter(|view| self.is_due(view)) {
                if busy.insert(view.node) {
                    running.push(Box::pin(self.read(view)));
                }
            }
            let clocks = self.clocks();
            self.consensus.report_outside_time(clocks.outside);
            self.record_gauges(&clocks);
            let is_urgent = clocks.outside == OutsideTime::UNKNOWN
                && clocks.wall_ms.saturating_sub(clocks.cluster_ms) > SMALL_ERROR_MS;
            let successor = successor(&self.consensus.status().borrow()).filter(|_| is_urgent && is_cut_off);
            let now = self.clock.monotonic();
            blind_since = successor.map(|_| blind_since.unwrap_or(now));
            if blind_since.take_if(|since| now >= *since + MAJORITY_WAIT).is_some() {
                let outcome = self.consensus.transfer_leader(successor).await;
                tracing::warn!(
                    outcome = outcome
                        .map_or_else(|error| error.to_string(), |id| format!("replica {id} is the leader")),
                    "transferring leadership, because no front node can tell this replica the time"
                );
            }
            tokio::select! {
                biased;
                Some(node) = running.next() => drop(busy.remove(&node)),
                () = beat.next(if is_urgent { FAST_TICK } else { TICK }) => {}
            }
        }
    }

    /// Returns the time that a majority of the answering front nodes show.
    pub fn outside(&self) -> OutsideTime {
        self.clocks().outside
    }

    /// Returns the aliases of the nodes that tell at most the time of their last block.
    pub fn without_clock(&self) -> Vec<String> {
        let known = self.known.lock();
        let nodes = known.nodes.values().filter(|node| matches!(node.reading, Some(Reading::Block { .. })));
        nodes.map(|node| node.alias.clone()).collect()
    }

    /// Returns the date for a new invoice.
    ///
    /// # Errors
    /// This replica cannot tell what time it is.
    pub fn date_ms(&self) -> anyhow::Result<u64> {
        let clocks = self.clocks();
        clocks.date_ms().with_context(|| {
            format!(
                "this replica cannot date an invoice: its clock shows {}, the cluster's time is {}, and the front \
                 nodes confirm neither: retry, use another replica, or run `muxcli doctor`",
                format_ms(clocks.wall_ms),
                format_ms(clocks.cluster_ms)
            )
        })
    }

    /// Returns the date before which no new record can be dated, not even after a correction.
    pub fn closed_until_ms(&self) -> u64 {
        self.clocks().closed_until_ms()
    }

    fn clocks(&self) -> Clocks {
        let (cluster_ms, front_nodes) = self
            .consensus
            .state()
            .read(|state: &State| (state.date_ms(), state.cluster.front_nodes().count()));
        let has_quorum = self.consensus.status().borrow().quorum;
        let (now, wall_ms, origin_ms) = (self.clock.monotonic(), self.clock.wall_ms(), self.wall_origin_ms());
        let mut known = self.known.lock();
        let nodes = front_nodes.max(known.nodes.len());
        let readings: Vec<_> = known.nodes.values().filter_map(|node| node.reading).collect();
        known.has_reading_since = known.has_reading_since.or(Some(now)).filter(|_| !readings.is_empty());
        let has_waited = known.has_reading_since.is_some_and(|since| now >= since + MAJORITY_WAIT);
        let outside = if has_waited || 2 * readings.len() > nodes {
            reading::combine(&readings, now, wall_ms, cluster_ms)
        } else {
            OutsideTime::UNKNOWN
        };
        if outside.confirms(wall_ms) {
            known.confirmed_origin_ms = Some(origin_ms);
        }
        let is_wall_confirmed = known.confirmed_origin_ms.is_some_and(|ms| ms.abs_diff(origin_ms) <= JUMP_MS);
        Clocks { cluster_ms, has_quorum, wall_ms, is_wall_confirmed, outside }
    }

    /// Returns the wall-clock time at which the monotonic clock was 0.
    fn wall_origin_ms(&self) -> u64 {
        self.clock.wall_ms().saturating_sub(reading::millis(self.clock.monotonic()))
    }

    fn is_due(&self, view: &FrontNodeView) -> bool {
        let (now, wall_ms) = (self.clock.monotonic(), self.clock.wall_ms());
        let known = self.known.lock();
        let Some(last) = known.nodes.get(&view.node) else { return view.client.is_some() };
        let interval = match last.reading {
            None if view.client.is_none() => return false,
            None => RETRY_AFTER,
            Some(_) if last.wall_origin_ms.abs_diff(self.wall_origin_ms()) > JUMP_MS => return true,
            Some(reading) if reading.source_at(now).is_some_and(|time| time.confirms(wall_ms)) => READ_EVERY,
            Some(Reading::Block { time_ms }) if reading::is_recent_block(time_ms, wall_ms) => READ_EVERY,
            Some(_) => RECHECK_EVERY,
        };
        now >= last.at + interval
    }

    async fn read(&self, view: FrontNodeView) -> NodePubkey {
        let FrontNodeView { node, alias, client, .. } = view;
        let wall_origin_ms = self.wall_origin_ms();
        let former = self.known.lock().nodes.get(&node).and_then(|last| last.reading);
        let reading = match client {
            Some(client) => reading::read(&client, &*self.clock, former).await,
            None => None,
        };
        let at = self.clock.monotonic();
        self.known.lock().nodes.insert(node, NodeClock { alias, reading, at, wall_origin_ms });
        node
    }

    /// Drops the readings of the nodes that were removed or renamed.
    fn forget_others(&self, views: &[FrontNodeView]) {
        self.known.lock().nodes.retain(|node, last| {
            let is_kept = views.iter().any(|view| view.node == *node && view.alias == last.alias);
            if !is_kept {
                record_skew(&last.alias, 0);
            }
            is_kept
        });
    }

    /// Only the leader reports errors: its clock is the majority's, or it would transfer the leadership.
    fn record_gauges(&self, clocks: &Clocks) {
        let leads = self.consensus.status().borrow().leads && clocks.cluster_ms > 0;
        let ahead_ms = if leads { clocks.cluster_ms as f64 - clocks.wall_ms as f64 } else { 0.0 };
        metrics::gauge!("mux_time_ahead_seconds").set(ahead_ms / 1_000.0);
        let now = self.clock.monotonic();
        for node in self.known.lock().nodes.values() {
            let time = node.reading.and_then(|reading| reading.clock_at(now)).filter(|_| leads);
            record_skew(&node.alias, time.map_or(0, |time| time.distance_ms(clocks.wall_ms)));
        }
    }
}

/// If this replica leads, returns another voter that reaches a front node. Only the leader's readings move log time.
fn successor(raft: &RaftStatus) -> Option<ReplicaId> {
    let mut others = raft.members.iter().filter(|(id, member)| raft.leads && **id != raft.id && member.voter);
    others
        .find(|(_, member)| member.reached.as_ref().is_some_and(|nodes| !nodes.is_empty()))
        .map(|(id, _)| *id)
}

fn record_skew(alias: &str, skew_ms: u64) {
    metrics::gauge!("mux_front_node_clock_skew_seconds", "node" => alias.to_owned())
        .set(skew_ms as f64 / 1_000.0);
}
