//! The indexes that an operator has skipped, so that an application from another node can keep its stored ones.

use super::reply::{Rejection, Reply};
use super::state::{State, StateSinceLevel1};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The highest value to which an index can be raised. It is far below the numbers that a restore derives from the time,
/// so a restore continues above it even if its backup is older than the raise.
pub const RAISED_INDEX_MAX: u64 = 1_000_000_000_000;
/// How often the `settle_index` can be raised.
const RAISES_MAX: usize = 1_000;

/// The snapshot section of raised indexes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RaisedIndexes {
    /// The number of skipped settle indexes, by the last one that each raise skipped.
    skipped_settles: BTreeMap<u64, u64>,
    /// All later payment events have higher numbers.
    pub(super) payment_index: u64,
}

impl RaisedIndexes {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn raise(
        &mut self,
        core: &mut StateSinceLevel1,
        payment_sequence: u64,
        [added, settled, paid]: [u64; 3],
    ) -> Result<Reply, Rejection> {
        let pairs =
            [(added, core.last_add_index), (settled, core.last_settle_index), (paid, payment_sequence)];
        if pairs.into_iter().any(|(wanted, last)| wanted > last.max(RAISED_INDEX_MAX)) {
            return Err(Rejection::Invalid(format!("an index can be raised to at most {RAISED_INDEX_MAX}")));
        }
        if settled > core.last_settle_index {
            if self.skipped_settles.len() >= RAISES_MAX {
                let why = format!("the settle_index was raised {RAISES_MAX} times already");
                return Err(Rejection::LimitReached(why));
            }
            self.skipped_settles.insert(settled, settled.saturating_sub(core.last_settle_index));
            core.last_settle_index = settled;
        }
        core.last_add_index = core.last_add_index.max(added);
        self.payment_index = self.payment_index.max(paid);
        Ok(Reply::Done)
    }
}

impl State {
    /// Returns what a `settle_index` would be if no operator had raised it. A restore counts missing receipts by it.
    pub fn unraised_settle_index(&self, settle_index: u64) -> u64 {
        let skipped = self.raised.skipped_settles.range(..=settle_index);
        skipped.map(|(_, count)| *count).fold(settle_index, u64::saturating_sub)
    }
}
