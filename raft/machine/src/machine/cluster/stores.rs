//! The binding of replica ids to data directories ("stores"), and the log position that each store is known to have
//! reached.
//!
//! A replica's votes and acknowledged entries exist only on its disk, so each replica id is permanently bound to the
//! first store that used it.

use super::members::Members;
use crate::machine::model::LogPosition;
use crate::machine::model::reply::{Reason, Reply, invalid};
use crate::types::{ReplicaId, StoreId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The store and the acknowledged log position of each replica. Entries are never removed, because ids are never
/// reused.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaStoreRegistry {
    enrolled: BTreeMap<ReplicaId, StoreId>,
    log_ends: BTreeMap<ReplicaId, LogPosition>,
}

impl ReplicaStoreRegistry {
    /// Returns all replica ids that were ever bound to a store.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = ReplicaId> + '_ {
        self.enrolled.keys().copied()
    }
}

impl Members {
    /// Returns the store that this replica id is bound to, if any.
    #[must_use]
    pub fn store_of(&self, replica: ReplicaId) -> Option<StoreId> {
        self.stores.enrolled.get(&replica).copied()
    }

    /// Returns a committed entry that this replica acknowledged. The replica may also have later entries.
    #[must_use]
    pub fn log_end_of(&self, replica: ReplicaId) -> Option<LogPosition> {
        self.stores.log_ends.get(&replica).copied()
    }

    /// Binds a replica id to a store. Rejects the command if the id is already bound to a different store.
    pub(crate) fn enrol_store(&mut self, replica: ReplicaId, store: StoreId) -> Reply {
        let enrolled = *self.stores.enrolled.entry(replica).or_insert(store);
        if enrolled == store {
            return Reply::Done;
        }
        invalid(Reason::OtherStore(replica, enrolled.short(), store.short()))
    }

    /// Records the acknowledged log positions. A position never moves backwards.
    pub(crate) fn note_logs(&mut self, ends: &[(ReplicaId, LogPosition)]) -> Reply {
        for (replica, end) in ends {
            let known = self.stores.log_ends.entry(*replica).or_default();
            *known = (*known).max(*end);
        }
        Reply::Done
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::model::reply::Rejection;

    #[test]
    fn a_replica_id_stays_bound_to_the_first_store_that_enrolled_with_it() {
        let mut members = Members::default();
        let [first, other] = [1, 2].map(|byte| StoreId([byte; 16]));
        assert_eq!(members.enrol_store(3, first), Reply::Done);
        assert_eq!(members.enrol_store(3, first), Reply::Done, "a retry succeeds");
        assert!(matches!(members.enrol_store(3, other), Reply::Rejected(Rejection::Invalid(_))));
        assert_eq!(members.store_of(3), Some(first));
        assert_eq!(members.enrol_store(4, other), Reply::Done);
        assert_eq!(members.store_of(4), Some(other));
    }

    #[test]
    fn a_replicas_recorded_raft_log_position_never_moves_backwards() {
        let mut members = Members::default();
        let at = |term, index| LogPosition { term, index };
        for (noted, known) in
            [(at(2, 9), at(2, 9)), (at(2, 7), at(2, 9)), (at(1, 99), at(2, 9)), (at(3, 8), at(3, 8))]
        {
            assert_eq!(members.note_logs(&[(1, noted)]), Reply::Done);
            assert_eq!(members.log_end_of(1), Some(known), "{noted:?}");
        }
        assert_eq!(members.log_end_of(2), None);
    }
}
