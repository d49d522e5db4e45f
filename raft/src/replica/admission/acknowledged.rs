use crate::consensus::StateCell;
use crate::machine::LogPosition;
use crate::raft_types::{TypeConfig, position};
use crate::types::ReplicaId;
use openraft::RaftMetrics;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The last committed entry that each replica acknowledged while this replica was the leader. The data is kept after
/// leadership ends. Uncommitted entries do not count, because they may legitimately be truncated.
#[derive(Debug, Default)]
pub(crate) struct AcknowledgedPositions {
    ends: Mutex<BTreeMap<ReplicaId, LogPosition>>,
}

impl AcknowledgedPositions {
    /// Records the leader's current replication progress. Does nothing on a follower.
    pub(crate) fn note(&self, metrics: &RaftMetrics<TypeConfig>) {
        let Some(committed) = metrics.local_committed else { return };
        let acknowledged = metrics.replication.iter().flatten();
        let mut ends = self.ends.lock();
        for (id, matched) in acknowledged.filter_map(|(id, matched)| matched.map(|matched| (*id, matched))) {
            let end = ends.entry(id).or_default();
            *end = (*end).max(position(matched.min(committed)));
        }
    }

    /// Returns the last committed entry that a replica is known to have acknowledged, from memory or from the applied
    /// state.
    pub(crate) fn confirmed_by(&self, cell: &StateCell, replica: ReplicaId) -> Option<LogPosition> {
        let seen = self.ends.lock().get(&replica).copied();
        seen.max(cell.read(|state| state.cluster.members.log_end_of(replica)))
    }

    /// Returns the acknowledged positions that are not recorded in the Raft log yet.
    pub(crate) fn unnoted_ends(&self, cell: &StateCell) -> Vec<(ReplicaId, LogPosition)> {
        let seen = self.ends.lock().clone();
        cell.read(|state| {
            seen.into_iter()
                .filter(|(id, end)| state.cluster.members.log_end_of(*id).is_none_or(|noted| noted < *end))
                .collect()
        })
    }
}
