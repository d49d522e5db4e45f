//! The indexes that an operator has skipped, so that an application from another node can keep its stored ones.

use crate::machine::applications::RAISED_INDEX_MAX;
use crate::machine::model::reply::{Reason, Rejection, Reply};
use crate::machine::state::State;

/// How often the `settle_index` can be raised.
const RAISES_MAX: usize = 1_000;

impl State {
    pub(super) fn raise_indexes(&mut self, added: u64, settled: u64, paid: u64) -> Result<Reply, Rejection> {
        let pairs = [
            (added, self.receiving.last_add_index),
            (settled, self.receiving.last_settle_index),
            (paid, self.payment_sequence()),
        ];
        if pairs.into_iter().any(|(wanted, last)| wanted > last.max(RAISED_INDEX_MAX)) {
            return Err(Rejection::Invalid(Reason::IndexTooHigh(RAISED_INDEX_MAX)));
        }
        if settled > self.receiving.last_settle_index {
            let taken_over = self.applications.takeovers.indexes_used;
            if self.receiving.skipped_settles.len().saturating_sub(taken_over) >= RAISES_MAX {
                let why = Reason::TooManyRaises(RAISES_MAX);
                return Err(Rejection::LimitReached(why));
            }
            self.receiving
                .skipped_settles
                .insert(settled, settled.saturating_sub(self.receiving.last_settle_index));
            self.receiving.last_settle_index = settled;
        }
        self.receiving.last_add_index = self.receiving.last_add_index.max(added);
        self.sending.raised_index = self.sending.raised_index.max(paid);
        Ok(Reply::Done)
    }
}
