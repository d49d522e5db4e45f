//! Member slots ("seats" in identifiers), which let a new replica replace one that lost its disk.
//!
//! A replica that lost its disk cannot rejoin, because its votes and acknowledgements are lost. Instead, a replica with
//! the same name and a new id takes over its member slot. A slot is identified by the id of the first replica that held
//! it.

use super::stores::ReplicaStoreRegistry;
use crate::machine::model::reply::{Reason, Reply, invalid};
use crate::types::{ReplicaId, StoreId};
use std::collections::{BTreeMap, BTreeSet};

/// The highest replica id that operators assign or that is derived from a name. Generated ids start above it.
const MANUAL_ID_MAX: ReplicaId = 1_000;

/// The replicas of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// The member slot of each replica that replaced another one.
    pub(crate) taken: BTreeMap<ReplicaId, ReplicaId>,
    /// The names of the desired members, by member slot. Empty if the list was never set.
    pub(crate) wanted: BTreeMap<ReplicaId, String>,
    pub(crate) stores: ReplicaStoreRegistry,
    pub(crate) retired: BTreeSet<ReplicaId>,
}

impl Members {
    /// Returns the replicas that were removed or are about to be. Their ids are never reused.
    #[must_use]
    pub fn retired_replicas(&self) -> &BTreeSet<ReplicaId> {
        &self.retired
    }

    /// Maps the id of every replica that ever replaced another one to its member slot (the original replica's id).
    #[must_use]
    pub fn seats(&self) -> &BTreeMap<ReplicaId, ReplicaId> {
        &self.taken
    }

    /// Returns a replica's member slot.
    #[must_use]
    pub fn seat_of(&self, replica: ReplicaId) -> ReplicaId {
        self.taken.get(&replica).copied().unwrap_or(replica)
    }

    /// Returns the replica that currently holds a member slot.
    #[must_use]
    pub fn holder_of(&self, seat: ReplicaId) -> ReplicaId {
        // Ids only increase, so the highest id is the current holder.
        let taken = self.taken.iter().rev().find(|(_, of)| **of == seat);
        taken.map_or(seat, |(replica, _)| *replica)
    }

    /// Returns the member slot of every replica that has had a data directory, including removed ones.
    pub fn member_slots(&self) -> impl Iterator<Item = ReplicaId> {
        self.stores.replicas().map(|replica| self.seat_of(replica))
    }

    /// Maps the id of each current replica that replaced another one to its member slot (the original replica's id).
    #[must_use]
    pub fn successors(&self) -> BTreeMap<ReplicaId, ReplicaId> {
        let taken = self.taken.iter().map(|(replica, seat)| (*replica, *seat));
        let has_it = |(replica, seat): &(ReplicaId, ReplicaId)| {
            self.holder_of(*seat) == *replica && !self.retired_replicas().contains(replica)
        };
        taken.filter(has_it).collect()
    }

    /// Returns a replica id that has never been used, according to the replicated state.
    #[must_use]
    pub fn unused_replica_id(&self) -> ReplicaId {
        let used = self.stores.replicas().chain(self.retired.iter().copied());
        used.chain(self.taken.keys().copied()).max().unwrap_or(0).max(MANUAL_ID_MAX).saturating_add(1)
    }

    /// Lets a member of a restored cluster use an id that the earlier cluster had retired.
    pub fn reinstate_replica(&mut self, replica: ReplicaId) {
        self.retired.remove(&replica);
    }

    /// Gives a member slot to a new replica if the slot's current replica is bound to the data directory `former`. If
    /// that replica was removed, the slot must also be in the list of desired members.
    pub(crate) fn take_seat(
        &mut self,
        seat: ReplicaId,
        former: Option<StoreId>,
        replica: ReplicaId,
        store: StoreId,
    ) -> Reply {
        let holder = self.holder_of(seat);
        let held = self.store_of(holder);
        if held == Some(store) && holder == replica {
            return Reply::Done;
        }
        if held != former || replica < self.unused_replica_id() {
            return invalid(Reason::SlotChanged(seat, holder));
        }
        if self.retired.contains(&holder) && !self.is_open(seat) {
            return invalid(Reason::SlotNotDesired(holder));
        }
        self.retired.insert(holder);
        self.taken.insert(replica, seat);
        self.enrol_store(replica, store)
    }

    /// Retires a replica id permanently. Also removes its slot from the desired members, or the replica would join
    /// again.
    pub(crate) fn retire_replica(&mut self, replica: ReplicaId) -> Reply {
        self.retired.insert(replica);
        let seat = self.seat_of(replica);
        if self.holder_of(seat) == replica {
            self.wanted.remove(&seat);
        }
        Reply::Done
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::model::reply::Rejection;

    #[test]
    fn a_member_slot_is_taken_over_once_from_each_store_and_ids_are_never_reused() {
        let mut members = Members::default();
        let [first, second, third, fourth] = [1, 2, 3, 4].map(|byte| StoreId([byte; 16]));
        members.enrol_store(2, first);
        assert_eq!((members.holder_of(2), members.unused_replica_id()), (2, 1_001));
        let refused = |reply: Reply| matches!(reply, Reply::Rejected(Rejection::Invalid(_)));
        assert!(refused(members.take_seat(2, Some(second), 1_001, third)), "another store holds the slot");
        assert!(refused(members.take_seat(2, Some(first), 7, third)), "the id is reserved for operators");
        assert_eq!(members.take_seat(2, Some(first), 1_001, second), Reply::Done);
        assert_eq!(members.take_seat(2, Some(first), 1_001, second), Reply::Done, "a retry succeeds");
        assert!(refused(members.take_seat(2, Some(first), 1_002, third)), "the slot is already taken");
        assert!(members.retired_replicas().contains(&2));
        assert_eq!(members.store_of(2), Some(first), "the old id stays bound to its store");
        assert_eq!(
            (members.holder_of(2), members.seat_of(1_001), members.store_of(1_001)),
            (1_001, 2, Some(second))
        );
        assert_eq!(members.take_seat(2, Some(second), members.unused_replica_id(), fourth), Reply::Done);
        assert_eq!((members.holder_of(2), members.seat_of(1_002)), (1_002, 2));
        assert_eq!(members.successors(), BTreeMap::from([(1_002, 2)]));
    }
}
