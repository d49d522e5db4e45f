//! A webhook's delivery cursor: all events up to a sequence number are complete, except for a listed few.
//!
//! An event that one leader marked complete stays complete under later leaders. Two cursors are therefore merged by
//! taking the union of their complete events, so the order and delay of updates do not matter.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The maximum number of events in [`DeliveryCursor::open`]. Keeps an entry below the log store's 7 KB limit.
pub const OPEN_EVENTS_MAX: usize = 200;

/// The set of events that are complete for a webhook: delivered, dead-lettered, or not relevant to webhooks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryCursor {
    /// The highest sequence number that the cursor covers. No later event is marked complete.
    pub until: u64,
    /// The events up to `until` that are not complete, at most [`OPEN_EVENTS_MAX`].
    pub open: BTreeSet<u64>,
}

impl DeliveryCursor {
    /// Returns a cursor in which all events up to and including `until` are complete.
    #[must_use]
    pub fn all_until(until: u64) -> Self {
        Self { until, open: BTreeSet::new() }
    }

    /// Returns whether an event is complete.
    #[must_use]
    pub fn has(&self, sequence: u64) -> bool {
        sequence <= self.until && !self.open.contains(&sequence)
    }

    /// Returns the highest sequence number up to which all events are complete.
    #[must_use]
    pub fn without_gap(&self) -> u64 {
        self.open.first().map_or(self.until, |open| open.saturating_sub(1).min(self.until))
    }

    /// Merges `other` into this cursor, so that an event is complete if it was complete in either. The result has no
    /// more open events than the cursor with the higher `until`.
    pub fn add(&mut self, other: &Self) {
        let until = self.until.max(other.until);
        let named = self.open.union(&other.open).copied();
        self.open = named.filter(|one| *one <= until && !self.has(*one) && !other.has(*one)).collect();
        self.until = until;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn cursor() -> impl Strategy<Value = DeliveryCursor> {
        (0..30_u64, prop::collection::btree_set(1..40_u64, 0..8))
            .prop_map(|(until, open)| DeliveryCursor { until, open })
    }

    proptest! {
        #[test]
        fn merging_cursors_is_commutative_and_gives_the_union_of_delivered_events(one in cursor(), other in cursor()) {
            let (mut both, mut turned) = (one.clone(), other.clone());
            both.add(&other);
            turned.add(&one);
            prop_assert_eq!(&both, &turned);
            for event in 1..50 {
                prop_assert_eq!(both.has(event), one.has(event) || other.has(event), "{}", event);
            }
            let further = if one.until >= other.until { &one } else { &other };
            prop_assert!(both.open.is_subset(&further.open));
            prop_assert_eq!(both.without_gap(), (0..50).take_while(|event| both.has(*event)).last().unwrap());
        }
    }
}
