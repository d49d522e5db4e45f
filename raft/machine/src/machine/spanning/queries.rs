//! The queries that read several topics.

use crate::machine::model::InvoiceState;
use crate::machine::model::payment::Failure;
use crate::machine::restore::Generation;
use crate::machine::sending::Budget;
use crate::machine::state::State;
use crate::types::{ApplicationId, Msat};
use std::collections::BTreeMap;

impl State {
    /// Returns the number of invoices in each state, including archived invoices. Zero counts are omitted.
    #[must_use]
    pub fn invoice_counts(&self) -> BTreeMap<InvoiceState, u64> {
        let mut counts = self.receiving.index.counts.clone();
        for (state, archived) in &self.books.archived_counts {
            let count = counts.entry(*state).or_default();
            *count = count.saturating_add(*archived);
        }
        let unpaid = self.books.resting_count();
        if unpaid > 0 {
            let count = counts.entry(InvoiceState::Open).or_default();
            *count = count.saturating_add(unpaid);
        }
        counts
    }

    /// Returns whether invoices are still waiting to be expired, archived, booked or pruned, so that the leader should
    /// propose another entry.
    #[must_use]
    pub fn has_backlog(&self) -> bool {
        self.books.unpaid.has_backlog(self.now.time_ms, self.restore.last_undecidable_invoice())
            || self.is_pruning_due()
            || self.has_ledger_backlog()
    }

    pub(super) fn is_pruning_due(&self) -> bool {
        self.rules.retention_skips
            && self.books.keep_finished_ms.is_some()
            && self.books.pruning.due_ms <= self.now.time_ms
            && !self.restore.is_retention_suspended()
    }

    /// Returns an upper bound for the number of events after a sequence number, which is exact within a generation.
    #[must_use]
    pub fn event_count_after(&self, after: u64) -> u64 {
        let skipped = |one: &Generation| one.base.saturating_sub(one.recovered_event.max(after));
        let numbers = self.receiving.last_event.saturating_sub(after);
        self.restore.generations.iter().map(skipped).fold(numbers, u64::saturating_sub)
    }

    /// Returns the number of invoices that count towards an application's limit.
    #[must_use]
    pub fn open_stored_invoices(&self, owner: ApplicationId) -> u64 {
        self.applications.ownership.open_stored(&self.receiving.index.owned, owner)
    }

    /// Returns a root key's budget, unless the key is revoked.
    #[must_use]
    pub fn active_budget(&self, root_key: u64) -> Option<&Budget> {
        self.sending.active_budget(&self.applications, root_key)
    }

    /// Returns why a budget or its share of the payments in flight would refuse a new payment, if one would.
    #[must_use]
    pub fn payment_refusal(&self, root_key: u64, amount: Msat, fee_limit: Msat) -> Option<Failure> {
        let budgeted =
            self.sending.check_budget(&self.applications, self.time_ms(), root_key, amount, fee_limit);
        budgeted.and_then(|_| self.sending.check_capacity(&self.rules, root_key)).err()
    }

    /// Returns whether the cluster was restored and its outgoing payments are not reconciled yet.
    #[must_use]
    pub fn needs_payment_reconciliation(&self) -> bool {
        self.sending.needs_payment_reconciliation(self.restore.status.as_ref())
    }
}
