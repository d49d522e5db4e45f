//! What holds for invoices and HTLCs between any two entries.

use super::SetView;
use super::index::StateIndexes;
use crate::machine::model::{FinalState, Htlc, HtlcSet, Invoice, InvoiceState, Verdict};
use crate::types::Msat;

impl SetView<'_> {
    pub(crate) fn check_invariants(&self) {
        self.check_indexes();
        self.receiving.invoices.values().for_each(|invoice| self.check_invoice(invoice));

        let parts = self
            .receiving
            .invoices
            .keys()
            .flat_map(|hash| self.receiving.sets_of(hash))
            .flat_map(|set| &set.parts);
        let unfailed =
            self.receiving.htlcs.values().filter(|htlc| !matches!(htlc.verdict, Some(Verdict::Fail(_))));
        assert_eq!(parts.count(), unfailed.count(), "an HTLC is in exactly one set, unless it is failed");
        if self.rules.competing_sets {
            let undecided = self.receiving.htlcs.values().filter(|htlc| htlc.verdict.is_none());
            let has_arrivals = undecided.map(|htlc| &htlc.key).eq(self.receiving.competing.arrivals.keys());
            assert!(has_arrivals, "exactly the undecided HTLCs have an arrival");
        }
        for (hash, _) in self.receiving.competing.sets.keys() {
            let is_open = |invoice: &Invoice| invoice.state == InvoiceState::Open && invoice.set.is_some();
            assert!(
                self.receiving.invoice(hash).is_some_and(is_open),
                "only the sets of an open invoice compete: {hash}"
            );
        }
        // A restored cluster can have left an intent behind before the rule `superseded_intents`.
        for hash in self.receiving.intents.keys().filter(|_| self.restore.lineage.is_empty()) {
            let state = self.receiving.invoice(hash).map(|invoice| invoice.state);
            assert_eq!(state, Some(InvoiceState::Accepted), "a waiting preimage has an accepted set: {hash}");
        }
    }

    /// A replica that starts from a snapshot builds the indexes anew, and would diverge if they differed.
    fn check_indexes(&self) {
        let built = StateIndexes::of(self.receiving, self.cluster.settings());
        macro_rules! assert_same {
            ($($index:ident),+) => {
                $(assert_eq!(self.receiving.index.$index, built.$index, "the index {} is outdated", stringify!($index));)+
            };
        }
        assert_same!(by_add_index, by_decision_index, by_settle_index, owned, finished, counts, expiries);
        assert_same!(tombstones, sets, set_timers, pending);
        assert_same!(unresolved, held, deadlines, unconfirmed_after, failed_until, ended, unexpected);
    }

    fn check_invoice(&self, invoice: &Invoice) {
        for (number, last, index) in [
            (invoice.add_index, self.receiving.last_add_index, &self.receiving.index.by_add_index),
            (
                invoice.decision_index,
                self.receiving.last_decision_index,
                &self.receiving.index.by_decision_index,
            ),
            (invoice.settle_index, self.receiving.last_settle_index, &self.receiving.index.by_settle_index),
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
        self.receiving.sets_of(&invoice.hash).for_each(|set| self.check_set(invoice, set));
    }

    fn check_set(&self, invoice: &Invoice, set: &HtlcSet) {
        let parts: Vec<&Htlc> = set.parts.iter().filter_map(|key| self.receiving.htlc(key)).collect();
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
