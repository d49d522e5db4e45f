//! Member slots ("seats" in identifiers), which let a new replica replace one that lost its disk.
//!
//! A replica that lost its disk cannot rejoin, because its votes and acknowledgements are lost. Instead, a replica with
//! the same name and a new id takes over its member slot. A slot is identified by the id of the first replica that held
//! it.

use super::reply::{Reply, invalid};
use super::state::State;
use crate::types::{ReplicaId, StoreId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The highest replica id that operators assign or that is derived from a name. Generated ids start above it.
const MANUAL_ID_MAX: ReplicaId = 1_000;

/// Maps the id of each replica that replaced another one to its member slot, which is the id of the original replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MemberSlots {
    taken: BTreeMap<ReplicaId, ReplicaId>,
}

impl MemberSlots {
    pub(super) fn is_empty(&self) -> bool {
        self.taken.is_empty()
    }
}

impl State {
    /// Maps the id of every replica that ever replaced another one to its member slot (the original replica's id).
    #[must_use]
    pub fn seats(&self) -> &BTreeMap<ReplicaId, ReplicaId> {
        &self.seats.taken
    }

    /// Returns a replica's member slot.
    #[must_use]
    pub fn seat_of(&self, replica: ReplicaId) -> ReplicaId {
        self.seats.taken.get(&replica).copied().unwrap_or(replica)
    }

    /// Returns the replica that currently holds a member slot.
    #[must_use]
    pub fn holder_of(&self, seat: ReplicaId) -> ReplicaId {
        // Ids only increase, so the highest id is the current holder.
        let taken = self.seats.taken.iter().rev().find(|(_, of)| **of == seat);
        taken.map_or(seat, |(replica, _)| *replica)
    }

    /// Maps the id of each current replica that replaced another one to its member slot (the original replica's id).
    #[must_use]
    pub fn successors(&self) -> BTreeMap<ReplicaId, ReplicaId> {
        let taken = self.seats.taken.iter().map(|(replica, seat)| (*replica, *seat));
        let has_it = |(replica, seat): &(ReplicaId, ReplicaId)| {
            self.holder_of(*seat) == *replica && !self.retired_replicas().contains(replica)
        };
        taken.filter(has_it).collect()
    }

    /// Returns a replica id that has never been used, according to the replicated state.
    #[must_use]
    pub fn unused_replica_id(&self) -> ReplicaId {
        let used = self.extended.stores.replicas().chain(self.extended.retired_replicas.iter().copied());
        used.chain(self.seats.taken.keys().copied()).max().unwrap_or(0).max(MANUAL_ID_MAX).saturating_add(1)
    }

    /// Gives a member slot to a new replica if the slot's current replica is bound to the data directory `former`. If
    /// that replica was removed, the slot must also be in the list of desired members.
    pub(super) fn take_seat(
        &mut self,
        (seat, former): (ReplicaId, Option<StoreId>),
        (replica, store): (ReplicaId, StoreId),
    ) -> Reply {
        let holder = self.holder_of(seat);
        let held = self.store_of(holder);
        if held == Some(store) && holder == replica {
            return Reply::Done;
        }
        if held != former || replica < self.unused_replica_id() {
            return invalid(format!(
                "the seat of replica {seat} is not what it was: replica {holder} has it"
            ));
        }
        if self.retired_replicas().contains(&holder) && !self.is_open(seat) {
            return invalid(format!(
                "replica {holder} was removed, and nobody wants another one in its place"
            ));
        }
        self.extended.retired_replicas.insert(holder);
        self.seats.taken.insert(replica, seat);
        self.enrol_store(replica, store)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Rejection;

    #[test]
    fn a_seat_is_taken_once_from_each_store_and_ids_never_come_back() {
        let mut state = State::default();
        let [first, second, third, fourth] = [1, 2, 3, 4].map(|byte| StoreId([byte; 16]));
        state.enrol_store(2, first);
        assert_eq!((state.holder_of(2), state.unused_replica_id()), (2, 1_001));
        let refused = |reply: Reply| matches!(reply, Reply::Rejected(Rejection::Invalid(_)));
        assert!(refused(state.take_seat((2, Some(second)), (1_001, third))), "another store holds the slot");
        assert!(refused(state.take_seat((2, Some(first)), (7, third))), "the id is reserved for operators");
        assert_eq!(state.take_seat((2, Some(first)), (1_001, second)), Reply::Done);
        assert_eq!(state.take_seat((2, Some(first)), (1_001, second)), Reply::Done, "a retry succeeds");
        assert!(refused(state.take_seat((2, Some(first)), (1_002, third))), "the slot is already taken");
        assert!(state.retired_replicas().contains(&2));
        assert_eq!(state.store_of(2), Some(first), "the old id stays bound to its store");
        assert_eq!(
            (state.holder_of(2), state.seat_of(1_001), state.store_of(1_001)),
            (1_001, 2, Some(second))
        );
        assert_eq!(state.take_seat((2, Some(second)), (state.unused_replica_id(), fourth)), Reply::Done);
        assert_eq!((state.holder_of(2), state.seat_of(1_002)), (1_002, 2));
        assert_eq!(state.successors(), BTreeMap::from([(1_002, 2)]));
        state.extended.level = super::super::level::SEATS;
        let decoded = State::decode_snapshot(&state.encode_snapshot()).unwrap();
        assert_eq!((decoded.seats, decoded.extended), (state.seats, state.extended));
    }
}
