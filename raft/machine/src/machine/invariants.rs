//! What holds for the state between any two entries, at every feature level and after a restore.

use super::archive_reads::LoadedRecords;
use super::index::StateIndexes;
use super::level;
use super::model::{FinalState, Htlc, HtlcSet, Invoice, InvoiceState, Verdict};
use super::state::State;
use crate::types::Msat;

impl State {
    /// Panics if an invariant is broken. [`State::apply`] calls this if [`crate::invariants`] are enabled.
    pub fn check_invariants(&self) {
        assert!(self.recalled == LoadedRecords::default(), "archived records outlast their entry");
        self.check_indexes();
        self.check_internal_payments();
        self.core.invoices.values().for_each(|invoice| self.check_invoice(invoice));

        let parts = self.core.invoices.keys().flat_map(|hash| self.sets_of(hash)).flat_map(|set| &set.parts);
        let unfailed =
            self.core.htlcs.values().filter(|htlc| !matches!(htlc.verdict, Some(Verdict::Fail(_))));
        assert_eq!(parts.count(), unfailed.count(), "an HTLC is in exactly one set, unless it is failed");
        if self.feature_level() >= level::JAMMING {
            let undecided = self.core.htlcs.values().filter(|htlc| htlc.verdict.is_none());
            let has_arrivals = undecided.map(|htlc| &htlc.key).eq(self.competing.arrivals.keys());
            assert!(has_arrivals, "exactly the undecided HTLCs have an arrival");
        }
        for (hash, _) in self.competing.sets.keys() {
            let is_open = |invoice: &Invoice| invoice.state == InvoiceState::Open && invoice.set.is_some();
            assert!(
                self.invoice(hash).is_some_and(is_open),
                "only the sets of an open invoice compete: {hash}"
            );
        }
        // A restored cluster can have left an intent behind before `level::SUPERSEDED_INTENTS`.
        for hash in self.core.intents.keys().filter(|_| self.recovery.lineage.is_empty()) {
            let state = self.invoice(hash).map(|invoice| invoice.state);
            assert_eq!(state, Some(InvoiceState::Accepted), "a waiting preimage has an accepted set: {hash}");
        }
        for payment in self.payments_in_flight() {
            let ended = payment.attempts.iter().take_while(|attempt| attempt.failure.is_some()).count();
            let is_last_open = payment.end.is_none() && payment.attempts.len().checked_sub(ended) == Some(1);
            assert!(is_last_open, "a payment in flight has one open attempt, its last: {payment:?}");
        }
        let canceled = self.payments_in_flight().filter(|payment| self.is_payment_canceled(payment));
        assert_eq!(
            canceled.count(),
            self.sending.canceled.len(),
            "only a payment in flight is marked as canceled"
        );
    }

    /// Returns the number of records that [`Self::check_invariants`] reads.
    pub(super) fn checked_records(&self) -> usize {
        let sizes = [self.core.invoices.len(), self.core.htlcs.len(), self.payments_in_flight().len()];
        sizes.into_iter().fold(0, usize::saturating_add)
    }

    /// A replica that starts from a snapshot builds the indexes anew, and would diverge if they differed.
    fn check_indexes(&self) {
        let built = StateIndexes::of(&self.core, &self.deadlines);
        macro_rules! assert_same {
            ($($index:ident),+) => {
                $(assert_eq!(self.index.$index, built.$index, "the index {} is outdated", stringify!($index));)+
            };
        }
        assert_same!(by_add_index, by_decision_index, by_settle_index, owned, finished, counts, expiries);
        assert_same!(tombstones, sets, set_timers, pending);
        assert_same!(unresolved, held, deadlines, unconfirmed_after, failed_until, ended, unexpected);
    }

    fn check_invoice(&self, invoice: &Invoice) {
        for (number, last, index) in [
            (invoice.add_index, self.core.last_add_index, &self.index.by_add_index),
            (invoice.decision_index, self.core.last_decision_index, &self.index.by_decision_index),
            (invoice.settle_index, self.core.last_settle_index, &self.index.by_settle_index),
        ] {
            let is_unique = number == 0 || (number <= last && index.get(&number) == Some(&invoice.hash));
            assert!(is_unique, "no index gets a second meaning: {invoice:?}");
        }
        let has_id = invoice.set.as_ref().is_some_and(|set| set.id.is_some());
        let (has_decision_index, has_settle_index) = (invoice.decision_index != 0, invoice.settle_index != 0);
        let fits_state = match invoice.state {
            InvoiceState::Open => !has_id && !has_decision_index && !has_settle_index,
            InvoiceState::Accepted => has_id && !has_decision_index && !has_settle_index,
            InvoiceState::Settling => has_id && has_decision_index,
            InvoiceState::Settled | InvoiceState::Partial => has_id && has_decision_index && has_settle_index,
            InvoiceState::Canceled | InvoiceState::Expired => invoice.set.is_none() && !has_decision_index,
        };
        assert!(fits_state, "the set and the indexes fit the state: {invoice:?}");
        self.sets_of(&invoice.hash).for_each(|set| self.check_set(invoice, set));
    }

    fn check_set(&self, invoice: &Invoice, set: &HtlcSet) {
        let parts: Vec<&Htlc> = set.parts.iter().filter_map(|key| self.htlc(key)).collect();
        assert!(!parts.is_empty() && parts.len() == set.parts.len(), "a set's HTLCs exist: {invoice:?}");
        let verdict = invoice.state.is_decided().then_some(Verdict::Settle);
        let is_united = parts.iter().all(|htlc| (htlc.hash, htlc.verdict) == (invoice.hash, verdict));
        assert!(is_united, "all HTLCs of a set share its decision: {invoice:?} {parts:?}");

        let sum = |counts: fn(&Htlc) -> bool| {
            let mut counted = parts.iter().filter(|htlc| counts(htlc));
            counted.try_fold(Msat::ZERO, |sum, htlc| sum.checked_add(htlc.outgoing_amount_msat))
        };
        let received =
            sum(|htlc| matches!(htlc.final_state, FinalState::Settled | FinalState::OperatorSettled));
        assert_eq!(sum(|_| true), Some(set.sum_msat), "a set's sum is that of its HTLCs: {invoice:?}");
        assert_eq!(received, Some(invoice.received_msat), "only settled HTLCs are received: {invoice:?}");
        let is_complete = set.sum_msat >= set.total_msat;
        let is_honest = match invoice.state {
            InvoiceState::Accepted => is_complete,
            InvoiceState::Settled => is_complete && invoice.received_msat == set.sum_msat,
            _ => true,
        };
        assert!(is_honest, "ACCEPTED and SETTLED mean the whole amount: {invoice:?}");
    }
}

#[cfg(test)]
mod tests;
