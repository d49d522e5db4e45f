//! The kinds of checks, and their inputs.

use super::finding::Finding;
use crate::handlers::shared::context::Context;
use mux_proto::mux::raft::v1::RelayResponse;
use mux_proto::mux::v1::{ChannelSlots, GetOverviewResponse};
use mux_raft::consensus::HandshakeFailure;
use mux_raft::types::{NodePubkey, ReplicaId};
use muxd_replica::link::JournalView;
use muxd_replica::telemetry::recent::{MetricValues, REPLAYED};
use std::collections::{BTreeMap, BTreeSet};

/// A check, which does no I/O.
pub(super) enum Check {
    /// Runs on each replica. Raises a finding from the label value and the replica's id for each series of the
    /// replica's own metric that meets the condition.
    Metric(&'static str, Condition, fn(&str, ReplicaId) -> Finding),
    /// Runs on each replica. Findings with the same name and summary are merged.
    Replica(fn(&Context, &ReplicaFacts) -> Vec<Finding>),
    /// Runs on the called replica.
    Cluster(fn(&Context, &ClusterFacts<'_>) -> Vec<Finding>),
}

pub(super) enum Condition {
    Above(f64),
    Below(f64),
    /// The counter rose in the last ten minutes.
    Rose,
    /// The value exceeds this share of another metric with the same label, which is not 0.
    ShareOf(&'static str, f64),
}

/// One replica's own metrics, now and about ten minutes ago.
#[derive(Default)]
pub(super) struct ReplicaFacts {
    pub(super) id: ReplicaId,
    pub(super) now_ms: u64,
    pub(super) now: MetricValues,
    pub(super) earlier: MetricValues,
}

impl ReplicaFacts {
    /// Returns the findings of those checks that read a metric.
    pub(super) fn check_metrics(&self, checks: &[Check]) -> Vec<Finding> {
        let mut found = Vec::new();
        for check in checks {
            let Check::Metric(metric, condition, raise) = check else { continue };
            for (label, value) in self.now.series(metric) {
                let is_met = match *condition {
                    Condition::Above(limit) => value > limit,
                    Condition::Below(limit) => value < limit,
                    Condition::Rose => match self.earlier.get(metric, label) {
                        Some(earlier) => value > earlier,
                        None => value > 0.0 && *metric != REPLAYED,
                    },
                    Condition::ShareOf(whole, share) => {
                        self.now.get(whole, label).is_some_and(|whole| whole > 0.0 && value > share * whole)
                    }
                };
                found.extend(is_met.then(|| raise(label, self.id)));
            }
        }
        found
    }
}

/// The reports of the replicas that responded.
pub(super) type Reports = BTreeMap<ReplicaId, RelayResponse>;

/// What the called replica has gathered from the other replicas and the proxies.
pub(super) struct ClusterFacts<'a> {
    pub(super) overview: &'a GetOverviewResponse,
    pub(super) reports: &'a Reports,
    /// Ordered by alias.
    pub(super) nodes: Vec<ProbedNode>,
    /// The replicas that were drained or shut down, and have not been ready since.
    pub(super) restarting: BTreeSet<ReplicaId>,
    /// The replicas without a report to which a certificate or a clock prevents a connection.
    pub(super) handshakes: BTreeMap<ReplicaId, HandshakeFailure>,
    /// The longest time between two scheduled backups, if it is known.
    pub(super) backup_interval_ms: Option<u64>,
}

/// What the called replica knows about one front node.
pub(super) struct ProbedNode {
    pub(super) node: NodePubkey,
    pub(super) alias: String,
    pub(super) journal: JournalView,
    pub(super) proxy: ProxyProbe,
    /// The address and the fault of each endpoint to which the replica could not fail over.
    pub(super) faulty_endpoints: Vec<(String, String)>,
}

pub(super) enum ProxyProbe {
    /// The replica connects to LND directly.
    Absent,
    Failed(String),
    Responded {
        channels: Vec<ChannelSlots>,
        warnings: Vec<String>,
    },
}
