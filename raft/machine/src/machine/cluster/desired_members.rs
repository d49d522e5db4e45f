//! The desired members of the cluster.
//!
//! An operator lists replicas by name, and they join automatically. A name identifies a member slot, so a removed name
//! can be added again. It then joins as a new replica, because the removed replica's data can no longer be used.

use super::members::Members;
use crate::machine::model::reply::{Reason, Reply, invalid};
use crate::types::ReplicaId;
use std::collections::BTreeMap;

/// The maximum number of desired members. Keeps an entry below the log store's 7 KB limit.
pub const NAMES_MAX: usize = 32;
/// The maximum length of a replica name in characters, the same as for a DNS label.
pub const NAME_LENGTH_MAX: usize = 63;

impl Members {
    /// Returns the names of the desired members, by member slot. Empty if the list was never set.
    #[must_use]
    pub fn wanted(&self) -> &BTreeMap<ReplicaId, String> {
        &self.wanted
    }

    /// Returns whether a new replica may take this member slot: the slot is desired and its previous replica was
    /// removed.
    #[must_use]
    pub fn is_open(&self, seat: ReplicaId) -> bool {
        self.wanted.contains_key(&seat) && self.retired.contains(&self.holder_of(seat))
    }

    pub(crate) fn want_replicas(&mut self, names: &BTreeMap<ReplicaId, String>) -> Reply {
        if names.is_empty() || names.len() > NAMES_MAX {
            return invalid(Reason::NameCount(NAMES_MAX));
        }
        self.wanted.clone_from(names);
        Reply::Done
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::model::reply::Rejection;
    use crate::types::StoreId;

    fn named(seats: &[ReplicaId]) -> BTreeMap<ReplicaId, String> {
        seats.iter().map(|seat| (*seat, format!("mux-{}", seat.saturating_sub(1)))).collect()
    }

    #[test]
    fn the_slot_of_a_removed_replica_reopens_for_a_new_replica_when_it_is_desired_again() {
        let mut members = Members::default();
        assert!(matches!(members.want_replicas(&BTreeMap::new()), Reply::Rejected(_)));
        let [first, second, third] = [1, 2, 3].map(|byte| StoreId([byte; 16]));
        members.enrol_store(4, first);
        assert_eq!(members.want_replicas(&named(&[1, 2, 3, 4])), Reply::Done);
        assert!(!members.is_open(4), "replica 4 still holds the slot");
        members.want_replicas(&named(&[1, 2, 3]));
        members.retire_replica(4);
        let refused = |reply: Reply| matches!(reply, Reply::Rejected(Rejection::Invalid(_)));
        assert!(!members.is_open(4));
        assert!(
            refused(members.take_seat(4, Some(first), 1_001, second)),
            "the slot is not a desired member"
        );
        members.want_replicas(&named(&[1, 2, 3, 4]));
        assert!(members.is_open(4));
        assert_eq!(members.take_seat(4, Some(first), 1_001, second), Reply::Done);
        assert!(!members.is_open(4));
        assert_eq!(members.successors(), BTreeMap::from([(1_001, 4)]));
        // Retiring the previous holder again does not affect the current holder.
        members.retire_replica(4);
        assert_eq!(members.wanted(), &named(&[1, 2, 3, 4]));
        members.retire_replica(1_001);
        assert_eq!(members.wanted(), &named(&[1, 2, 3]), "a removed replica is no longer desired");
        assert_eq!(members.successors(), BTreeMap::new(), "a removed replica holds no slot");
        members.want_replicas(&named(&[4]));
        assert_eq!(members.take_seat(4, Some(second), 1_002, third), Reply::Done);
    }
}
