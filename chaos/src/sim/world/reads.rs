use super::load::LoadClient;
use crate::sim::coverage::Condition;
use crate::sim::time::SimTime;
use mux_raft::consensus::{Consensus as _, RaftStatus};
use mux_raft::types::LogIndex;
use std::collections::BTreeMap;

/// Maps each point in time to the highest Raft log index that had been acknowledged to any client by then.
#[derive(Debug, Default)]
pub(super) struct AcknowledgedIndices(BTreeMap<SimTime, LogIndex>);

impl AcknowledgedIndices {
    /// Records that this index was acknowledged at this time. Hosts run sequentially within a tick, so times may arrive
    /// out of order.
    pub(super) fn add(&mut self, at: SimTime, index: LogIndex) {
        let reached = self.before(at + std::time::Duration::from_millis(1));
        if index > reached {
            self.0.insert(at, index);
            self.0.retain(|time, known| *time <= at || *known > index);
        }
    }

    /// Returns the highest index acknowledged before this time.
    pub(super) fn before(&self, time: SimTime) -> LogIndex {
        self.0.range(..time).next_back().map_or(0, |(_, index)| *index)
    }
}

impl LoadClient {
    /// Makes a linearizable read and checks that it sees everything acknowledged before it started.
    pub(super) async fn read(&mut self) {
        let began = self.port.now();
        let Ok(index) = self.replica.read_barrier().await else { return };
        if self.port.is_cut() {
            return;
        }
        let applied = self.replica.state().read(|state| state.applied().index);
        let RaftStatus { id, leads, .. } = *self.replica.status().borrow();
        if !leads {
            self.coverage.met(Condition::ReadByFollower);
        }
        let acknowledged = self.proposed.acknowledged_before(began);
        if index.min(applied) < acknowledged {
            self.proposed.wrong(format!(
                "stale read at replica {id}: it started at {began} and saw entries up to {}, but entry {acknowledged} was \
                 acknowledged earlier",
                index.min(applied)
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledged_indices_do_not_depend_on_insertion_order() {
        let at = SimTime::from_ms;
        let mut known = AcknowledgedIndices::default();
        assert_eq!(known.before(at(100)), 0);
        for (ms, index) in [(10, 5), (20, 9), (15, 7), (18, 6), (30, 8), (5, 20)] {
            known.add(at(ms), index);
        }
        for (ms, index) in [(5, 0), (6, 20), (10, 20), (11, 20), (40, 20)] {
            assert_eq!(known.before(at(ms)), index, "before {ms}");
        }
        let mut known = AcknowledgedIndices::default();
        for (ms, index) in [(20, 9), (10, 5), (15, 7)] {
            known.add(at(ms), index);
        }
        for (ms, index) in [(10, 0), (11, 5), (15, 5), (16, 7), (20, 7), (21, 9)] {
            assert_eq!(known.before(at(ms)), index, "before {ms}");
        }
    }
}
