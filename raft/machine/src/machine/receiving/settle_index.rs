//! Assigns an invoice's `settle_index`, which determines when LND's API reports the invoice as SETTLED.
//!
//! By default the index is assigned at the final resolution. From feature level 7 on,
//! [`crate::machine::Command::SetSettledAtDecision`] moves that to the settle decision. Both modes use one sequence and
//! an invoice keeps its index, so a subscriber can resume across a change of mode.

use super::ReceivingHandler;
use crate::machine::model::{Invoice, InvoiceState};
use crate::machine::reply::Reply;
use crate::types::{LogTimeMs, PaymentHash};
use serde::{Deserialize, Serialize};

/// One change of the settled-at-decision setting. The history shows in which mode an archived invoice got its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) struct SettleModeChange {
    /// The last `settle_index` that was assigned before the change.
    after_index: u64,
    pub(in crate::machine) time_ms: LogTimeMs,
    pub(in crate::machine) at_decision: bool,
}

impl ReceivingHandler<'_> {
    /// Changes the setting. Enabling it also assigns an index to the invoices that are decided but not yet final.
    pub(in crate::machine) fn set_settled_at_decision(&mut self, at_decision: bool) -> Reply {
        if at_decision == settled_at_decision(self.settle_modes) {
            return Reply::Done;
        }
        let (after_index, time_ms) = (self.core.last_settle_index, self.core.time_ms);
        self.settle_modes.push(SettleModeChange { after_index, time_ms, at_decision });
        if at_decision {
            let decided =
                self.index.by_decision_index.range(1..).filter_map(|(_, hash)| self.core.invoice(hash));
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
        if self.core.invoice(hash).is_some_and(|invoice| invoice.settle_index == 0) {
            let settle_index = self.core.last_settle_index.saturating_add(1);
            self.core.last_settle_index = settle_index;
            self.records().change_invoice(hash, |invoice| invoice.settle_index = settle_index);
        }
    }
}

pub(in crate::machine) fn settled_at_decision(modes: &[SettleModeChange]) -> bool {
    modes.last().is_some_and(|mode| mode.at_decision)
}

pub(in crate::machine) fn settle_mode_of<'a>(
    modes: &'a [SettleModeChange],
    invoice: &Invoice,
) -> Option<&'a SettleModeChange> {
    modes.iter().rfind(|mode| mode.after_index < invoice.settle_index)
}

/// Adds a change that a receipt reports, unless it is known.
pub(in crate::machine) fn recover_settle_mode(modes: &mut Vec<SettleModeChange>, mode: SettleModeChange) {
    if !modes.contains(&mode) {
        modes.push(mode);
        modes.sort_by_key(|mode| (mode.after_index, mode.time_ms));
    }
}
