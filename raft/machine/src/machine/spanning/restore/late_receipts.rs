//! The receipts that reach a restored cluster after its start: those of a journal that the restore could not read, and
//! those of a fenced cluster's last settles.

use crate::machine::model::reply::{Reason, Reply, invalid};
use crate::machine::model::{EventKind, HtlcSet, Invoice, InvoiceState, Step};
use crate::machine::restore::receipt::Receipt;
use crate::machine::state::State;

impl State {
    /// Records a payment or a cancellation of an earlier generation, unless the invoice already has an outcome.
    pub(super) fn add_late_receipt(
        &mut self,
        step: &mut Step,
        receipt: &Receipt,
        are_numbers_free: bool,
    ) -> Reply {
        let Invoice { hash, state, received_msat, finalized_at_ms, ref set, .. } = receipt.invoice;
        let kind = match (state, set) {
            _ if self.restore.lineage.is_empty() => {
                return invalid(Reason::NotRestored);
            }
            (InvoiceState::Settled, _) => EventKind::Settled { received_msat },
            (InvoiceState::Partial, _) => EventKind::Partial { received_msat },
            (InvoiceState::Settling, Some(HtlcSet { id: Some(id), sum_msat, .. })) => {
                EventKind::Settling { set_id: *id, amount_msat: *sum_msat }
            }
            (InvoiceState::Canceled, _) => EventKind::Canceled,
            _ => return invalid(Reason::EmptyReceipt),
        };
        let is_hidden = |one: &Invoice| self.rules.squatters && one.is_hidden_by(&receipt.invoice);
        let archived = step.loaded.invoices.get(&hash).filter(|one| !is_hidden(one));
        let former = self.receiving.invoice(&hash).or(archived).cloned();
        if let Some(former) = &former {
            let may_replace = match former.state {
                InvoiceState::Open => state.is_decided() || former.set.is_none(),
                InvoiceState::Accepted => state.is_decided(),
                _ => false,
            };
            if !may_replace {
                if former.state.is_decided() && former.is_same_payment(&receipt.invoice) {
                    // A decision that was inferred from LND has no preimage for the other parts.
                    self.receiver(step).learn_preimage(hash, receipt.invoice.preimage.as_ref());
                } else if state.is_decided() {
                    self.restore.add_conflict(&receipt.invoice);
                }
                return Reply::Done;
            }
        }
        let mut receipt = receipt.clone();
        // Subscribers cannot resume across a gap, so none of them has passed the earlier numbers.
        let keeps_numbers = are_numbers_free && !self.restore.unaccepted_gaps().is_empty();
        self.renumber(&mut receipt.invoice, former.as_ref(), keeps_numbers);
        let original =
            receipt.events.values().find(|one| (one.state, one.time_ms) == (state, finalized_at_ms));
        let original = original.map(|event| (event.sequence, event.time_ms));
        step.nodes.extend(receipt.htlcs.iter().map(|htlc| htlc.key.node));
        // LND may have reported the resolutions that followed the receipt.
        let parts = set.iter().filter(|_| state == InvoiceState::Settling).flat_map(|set| &set.parts);
        let known = parts.filter_map(|key| Some((*key, self.receiving.htlcs.get(key)?.final_state)));
        let finals: Vec<_> = known.filter(|(_, resolution)| resolution.is_final()).collect();
        self.date_late_receipt(&receipt);
        self.replace_invoice(step, receipt, former);
        let missing = &mut self.restore.lineage.missing_payments;
        *missing = missing.saturating_sub(state.is_decided().into());
        self.receiver(step).emit(hash, kind);
        self.restore.lineage.original_events.extend(original.map(|one| (self.receiving.last_event, one)));
        finals.into_iter().for_each(|(key, resolution)| self.receiver(step).finish_htlc(key, resolution));
        Reply::Done
    }

    fn renumber(&mut self, invoice: &mut Invoice, former: Option<&Invoice>, keeps_numbers: bool) {
        let own = &mut self.receiving;
        let numbers = [
            (&mut invoice.add_index, &mut own.last_add_index, former.map_or(0, |one| one.add_index)),
            (&mut invoice.decision_index, &mut own.last_decision_index, 0),
            (&mut invoice.settle_index, &mut own.last_settle_index, 0),
        ];
        for (number, last, former) in numbers {
            if former != 0 {
                *number = former;
            } else if *number != 0 && !keeps_numbers {
                *last = last.saturating_add(1);
                *number = *last;
            }
        }
    }
}
