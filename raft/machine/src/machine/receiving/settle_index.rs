//! Assigns an invoice's `settle_index`, which determines when LND's API reports the invoice as SETTLED.
//!
//! By default the index is assigned at the final resolution. From feature level 7 on,
//! [`crate::machine::Command::SetSettledAtDecision`] moves that to the settle decision. Both modes use one sequence and an
//! invoice keeps its index, so a subscriber can resume across a change of mode.

use crate::machine::model::{Invoice, InvoiceState};
use crate::machine::reply::Reply;
use crate::machine::state::State;
use crate::types::{LogTimeMs, PaymentHash};
use serde::{Deserialize, Serialize};

/// One change of the settled-at-decision setting. The history shows in which mode an archived invoice got its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) struct SettleModeChange {
    /// The last `settle_index` that was assigned before the change.
    after_index: u64,
    time_ms: LogTimeMs,
    at_decision: bool,
}

impl State {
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

    pub(in crate::machine) fn settle_mode_of(&self, invoice: &Invoice) -> Option<&SettleModeChange> {
        self.settle_modes.iter().rfind(|mode| mode.after_index < invoice.settle_index)
    }

    /// Adds a change that a receipt reports, unless it is known.
    pub(in crate::machine) fn recover_settle_mode(&mut self, mode: SettleModeChange) {
        if !self.settle_modes.contains(&mode) {
            self.settle_modes.push(mode);
            self.settle_modes.sort_by_key(|mode| (mode.after_index, mode.time_ms));
        }
    }

    /// Changes the setting. Enabling it also assigns an index to the invoices that are decided but not yet final.
    pub(in crate::machine) fn set_settled_at_decision(&mut self, at_decision: bool) -> Reply {
        if at_decision == self.settled_at_decision() {
            return Reply::Done;
        }
        let (after_index, time_ms) = (self.core.last_settle_index, self.core.time_ms);
        self.settle_modes.push(SettleModeChange { after_index, time_ms, at_decision });
        if at_decision {
            let settling = self.decided_from(1).filter(|invoice| invoice.state == InvoiceState::Settling);
            let hashes: Vec<_> = settling.map(|invoice| invoice.hash).collect();
            for hash in hashes {
                self.assign_settle_index(&hash);
            }
        }
        Reply::Done
    }

    /// Assigns the next `settle_index` to the invoice, unless it already has one.
    pub(super) fn assign_settle_index(&mut self, hash: &PaymentHash) {
        if self.invoice(hash).is_some_and(|invoice| invoice.settle_index == 0) {
            let settle_index = self.core.last_settle_index.saturating_add(1);
            self.core.last_settle_index = settle_index;
            self.change_invoice(hash, |invoice| invoice.settle_index = settle_index);
        }
    }
}
