//! What holds for the state between any two entries, at every feature level and after a restore.

use crate::machine::state::State;

impl State {
    /// Panics if an invariant is broken. [`State::apply`] calls this if [`crate::invariants`] are enabled.
    pub fn check_invariants(&self) {
        self.sets().check_invariants();
        self.check_internal_payments();
        self.check_takeovers();
        self.sending.check_invariants();
    }

    /// Returns the number of records that [`Self::check_invariants`] reads.
    pub(crate) fn checked_records(&self) -> usize {
        let sizes = [
            self.receiving.invoices.len(),
            self.receiving.htlcs.len(),
            self.sending.payments_in_flight().len(),
        ];
        sizes.into_iter().fold(0, usize::saturating_add)
    }
}

#[cfg(test)]
mod tests;
