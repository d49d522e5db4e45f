//! Keeps one application from using up what the others need, from feature level 13 on.
//!
//! An application may hold at most three times as much of a shared resource as is still free. Alone, it gets three
//! quarters, and the rest stays free for the others. Below that, no limit applies.

use crate::types::{ApplicationId, LogTimeMs};
use std::collections::BTreeMap;

/// Returns whether an application that holds `own` units of a resource may take another, if all users together hold
/// `used` units of `capacity`. A small amount is always allowed, because other credentials have no share.
#[must_use]
pub fn is_within_share(own: u64, used: u64, capacity: u64) -> bool {
    own < capacity.saturating_sub(used).saturating_mul(3).max(capacity / 64)
}

/// What each application uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shares {
    /// The number of invoices that each application has deleted, and that are not pruned yet.
    pub(crate) deleted: BTreeMap<ApplicationId, u64>,
    /// When each owner last used an invoice or started a payment.
    pub(crate) active_at_ms: BTreeMap<Option<ApplicationId>, LogTimeMs>,
}

impl Shares {
    /// Counts an invoice as deleted (1) or as pruned (-1).
    pub(crate) fn count_deleted(&mut self, owner: Option<ApplicationId>, by: i64) {
        let Some(owner) = owner else { return };
        match self.deleted_by(owner).saturating_add_signed(by) {
            0 => self.deleted.remove(&owner),
            count => self.deleted.insert(owner, count),
        };
    }

    pub(crate) fn deleted_by(&self, owner: ApplicationId) -> u64 {
        self.deleted.get(&owner).copied().unwrap_or(0)
    }
}

#[cfg(test)]
#[allow(clippy::arithmetic_side_effects, reason = "these are tests")]
mod tests {
    use super::*;

    #[test]
    fn each_greedy_application_leaves_a_quarter_of_the_remaining_capacity() {
        let mut used = 0;
        let taken = [(); 3].map(|()| {
            let own = (0..).find(|own| !is_within_share(*own, used + own, 6_400)).unwrap();
            used += own;
            own
        });
        assert_eq!(taken, [4_800, 1_200, 300]);
        assert!(is_within_share(99, 9_000, 6_400) && !is_within_share(100, 9_000, 6_400));
    }
}
