//! The times of the payments that a lost cluster may have booked, and whose end is in none of its surviving records.
//!
//! Their records end at the time of their recovery, because events are in the order of time. Only their rows are earlier.
//! Until such a row is booked, the API reports its period as incomplete.

use crate::invariants::precondition;
use crate::machine::model::payment::Outcome;
use crate::machine::model::{Invoice, InvoiceState};
use crate::machine::restore::receipt::Receipt;
use crate::machine::sending::SendingCommand;
use crate::machine::state::State;
use crate::types::{CircuitKey, LogTimeMs};

impl State {
    /// Dates the payments with an undetermined part. `latest_ms` is the time of the last record that the restore has read. A
    /// complete journal would have the final receipt of a payment that had ended well before that.
    pub fn date_undetermined_invoices(&mut self, latest_ms: LogTimeMs) {
        let Some(restored) = self.restore.restored().filter(|_| self.rules.ledger) else {
            return;
        };
        let dated = |key: &CircuitKey| {
            let invoice = self.receiving.invoice(&self.receiving.htlc(key)?.hash)?;
            let set = invoice.set.as_ref().filter(|set| set.parts.contains(key))?;
            let last_change_ms = restored.time_ms.max(set.accepted_at_ms).max(invoice.decided_at_ms);
            let has_journal = set.parts.iter().any(|part| !self.restore.has_gap_at(&part.node));
            Some((invoice.hash, if has_journal { latest_ms } else { last_change_ms }))
        };
        let times: Vec<_> = restored.in_doubt.iter().filter_map(dated).collect();
        for (hash, time_ms) in times {
            self.books.ledger.unreported.entry(hash).or_insert(time_ms);
        }
    }

    /// Dates the payment of a late receipt that is not final. Call this before the receipt replaces its invoice.
    pub(super) fn date_late_receipt(&mut self, receipt: &Receipt) {
        let (hash, time_ms) = (receipt.invoice.hash, receipt.origin.time_ms);
        precondition!(self.receiving.invoice(&hash).is_none_or(|former| !former.state.is_decided()));
        self.books.ledger.unreported.remove(&hash);
        if receipt.invoice.state == InvoiceState::Settling
            && self.restore.restored_periods().any(|lost| lost.contains(&time_ms))
            && !receipt.htlcs.iter().any(|htlc| self.is_in_current_session(&htlc.key))
        {
            self.books.ledger.unreported.insert(hash, time_ms.min(self.now.time_ms));
        }
    }

    /// Forgets the incoming payments that are booked, have failed, or were still pending after the restore.
    pub(crate) fn forget_reported_invoices(&mut self) {
        let mut unreported = std::mem::take(&mut self.books.ledger.unreported);
        unreported.retain(|hash, _| {
            match self.receiving.invoice(hash).filter(|one| one.finalized_at_ms == 0) {
                Some(invoice) => self.is_unreported(invoice),
                None => !self.is_all_booked(),
            }
        });
        self.books.ledger.unreported = unreported;
    }

    fn is_unreported(&self, invoice: &Invoice) -> bool {
        let Some(set) = &invoice.set else { return false };
        let is_awaited = |key: &CircuitKey| self.receiving.htlc(key).is_some_and(|htlc| !htlc.gone);
        (invoice.state == InvoiceState::Settling || set.parts.iter().any(is_awaited))
            && !set.parts.iter().any(|key| self.is_in_current_session(key))
    }

    /// Returns whether a link of this cluster has proposed the HTLC, which shows that it was pending after the restore.
    fn is_in_current_session(&self, key: &CircuitKey) -> bool {
        let session = self.cluster.front_node(&key.node).and_then(|front| front.session.as_ref());
        self.receiving.htlc(key).zip(session).is_some_and(|(htlc, session)| htlc.session == session.id)
    }

    /// Dates the outgoing payment that a command has just ended, by its node's clock. The lost cluster had not booked it
    /// before the backup. After the reconciliation, earlier periods are complete, and must not change.
    pub(crate) fn date_recovered_payment(&mut self, command: &SendingCommand, date_ms: u64) {
        if let SendingCommand::EndAttempt { hash, outcome: Outcome::Succeeded(_), .. } = command
            && let Some(since_ms) = self.unreconciled_since_ms()
        {
            let time_ms = self.cluster.calendar().log_time(date_ms).max(since_ms).min(self.now.time_ms);
            self.books.ledger.sent_at_ms.insert(*hash, time_ms);
        }
    }
}
