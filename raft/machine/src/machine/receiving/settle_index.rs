//! Assigns an invoice's `settle_index`, which determines when LND's API reports the invoice as SETTLED.
//!
//! By default the index is assigned at the final resolution. From feature level 7 on,
//! [`crate::machine::Command::SetSettledAtDecision`] moves that to the settle decision. Both modes use one sequence and
//! an invoice keeps its index, so a subscriber can resume across a change of mode.

use super::{Receiving, ReceivingHandler};
use crate::machine::model::reply::Reply;
use crate::machine::model::{Invoice, InvoiceState, SettleModeChange};
use crate::types::{LogTimeMs, PaymentHash};

impl ReceivingHandler<'_> {
    /// Changes the setting. Enabling it also assigns an index to the invoices that are decided but not yet final.
    pub(crate) fn set_settled_at_decision(&mut self, at_decision: bool) -> Reply {
        if at_decision == self.receiving.settled_at_decision() {
            return Reply::Done;
        }
        let (after_index, time_ms) = (self.receiving.last_settle_index, self.now.time_ms);
        self.receiving.settle_modes.push(SettleModeChange { after_index, time_ms, at_decision });
        if at_decision {
            let decided = self
                .receiving
                .index
                .by_decision_index
                .range(1..)
                .filter_map(|(_, hash)| self.receiving.invoice(hash));
            let settling = decided.filter(|invoice| invoice.state == InvoiceState::Settling);
            let hashes: Vec<_> = settling.map(|invoice| invoice.hash).collect();
            for hash in hashes {
                self.assign_settle_index(&hash);
            }
        }
        Reply::Done
    }

    /// Assigns the next `settle_index` to the invoice, unless it already has one.
    pub(super) fn assign_settle_index(&mut self, hash: &PaymentHash) {
        if self.receiving.invoice(hash).is_some_and(|invoice| invoice.settle_index == 0) {
            let settle_index = self.receiving.last_settle_index.saturating_add(1);
            self.receiving.last_settle_index = settle_index;
            self.edit().change_invoice(hash, |invoice| invoice.settle_index = settle_index);
        }
    }
}

/// Adds a change that a receipt reports, unless it is known.
pub(crate) fn recover_settle_mode(modes: &mut Vec<SettleModeChange>, mode: SettleModeChange) {
    if !modes.contains(&mode) {
        modes.push(mode);
        modes.sort_by_key(|mode| (mode.after_index, mode.time_ms));
    }
}

impl Receiving {
    /// Returns whether LND's API reports invoices as SETTLED from the settle decision on.
    #[must_use]
    pub fn settled_at_decision(&self) -> bool {
        self.settle_modes.last().is_some_and(|mode| mode.at_decision)
    }

    /// Returns the log time at which the invoice got its `settle_index`, if that was before its final resolution.
    #[must_use]
    pub fn settled_early_at_ms(&self, invoice: &Invoice) -> Option<LogTimeMs> {
        let mode = self.settle_mode_of(invoice)?;
        mode.at_decision.then_some(mode.time_ms.max(invoice.decided_at_ms))
    }

    /// Returns what a `settle_index` would be if no operator had raised it. A restore counts missing receipts by it.
    pub fn unraised_settle_index(&self, settle_index: u64) -> u64 {
        let skipped = self.skipped_settles.range(..=settle_index);
        skipped.map(|(_, count)| *count).fold(settle_index, u64::saturating_sub)
    }

    pub(crate) fn settle_mode_of(&self, invoice: &Invoice) -> Option<&SettleModeChange> {
        self.settle_modes.iter().rfind(|mode| mode.after_index < invoice.settle_index)
    }
}
