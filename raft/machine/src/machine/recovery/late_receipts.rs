//! The receipts that reach a restored cluster after its start: those of a journal that the restore could not read, and
//! those of a fenced cluster's last settles.

use super::{Recovery, RestoreGap};
use crate::machine::apply::ApplyEffects;
use crate::machine::level;
use crate::machine::model::{EventKind, HtlcSet, Invoice, InvoiceState};
use crate::machine::receipt::Receipt;
use crate::machine::reply::{Reply, invalid};
use crate::machine::state::State;
use crate::types::{LogTimeMs, NodePubkey};

/// The number of gaps beyond which a running cluster adds no other.
const GAPS_MAX: usize = 100;

impl Invoice {
    /// Returns whether two versions of an invoice have a part in common.
    pub fn is_same_payment(&self, other: &Self) -> bool {
        self.set.as_ref().zip(other.set.as_ref()).is_some_and(|(one, two)| !one.parts.is_disjoint(&two.parts))
    }
}

impl Recovery {
    pub(super) fn finish_journal(&mut self, node: &NodePubkey, gaps: &[RestoreGap], time_ms: LogTimeMs) {
        if !self.lineage.unread.remove(node) {
            return gaps.iter().for_each(|gap| self.add_gap(gap.clone()));
        }
        let from_ms = self.lineage.parent.map_or(0, |parent| parent.time_ms);
        self.gaps.retain(|gap| gap.node != Some(*node) || gap.from_ms < from_ms);
        self.gaps.extend_from_slice(gaps);
        let missing = self.lineage.missing_payments;
        if missing > 0 && self.gaps.is_empty() {
            let cause = format!("at least {missing} settle indexes have no receipt");
            self.gaps.push(RestoreGap { node: None, alias: String::new(), from_ms, to_ms: time_ms, cause });
        }
    }

    /// Reports a payment that the books cannot hold.
    fn add_conflict(&mut self, invoice: &Invoice) {
        let cause = format!("invoice {} was paid, but has another outcome: record it by hand", invoice.hash);
        let time_ms = invoice.decided_at_ms;
        self.add_gap(RestoreGap {
            node: None,
            alias: String::new(),
            from_ms: time_ms,
            to_ms: time_ms,
            cause,
        });
    }

    /// Adds a gap that the operator has not seen.
    fn add_gap(&mut self, new: RestoreGap) {
        let is_same = |gap: &RestoreGap| (gap.node, &gap.cause) == (new.node, &new.cause);
        if self.gaps.len() < GAPS_MAX && !self.gaps.iter().chain(&self.earlier_gaps).any(is_same) {
            self.gaps.push(new);
            self.are_gaps_accepted = false;
        }
    }
}

impl State {
    /// Records a payment or a cancellation of an earlier generation, unless the invoice already has an outcome.
    pub(super) fn add_late_receipt(
        &mut self,
        step: &mut ApplyEffects,
        receipt: &Receipt,
        are_numbers_free: bool,
    ) -> Reply {
        let Invoice { hash, state, received_msat, finalized_at_ms, ref set, .. } = receipt.invoice;
        let kind = match (state, set) {
            _ if self.recovery.lineage.is_empty() => {
                return invalid("this cluster does not come from a restore");
            }
            (InvoiceState::Settled, _) => EventKind::Settled { received_msat },
            (InvoiceState::Partial, _) => EventKind::Partial { received_msat },
            (InvoiceState::Settling, Some(HtlcSet { id: Some(id), sum_msat, .. })) => {
                EventKind::Settling { set_id: *id, amount_msat: *sum_msat }
            }
            (InvoiceState::Canceled, _) => EventKind::Canceled,
            _ => return invalid("the receipt has neither a payment nor a cancellation"),
        };
        let is_hidden =
            |one: &Invoice| self.feature_level() >= level::SQUATTERS && one.is_hidden_by(&receipt.invoice);
        let archived = self.recalled.invoices.get(&hash).filter(|one| !is_hidden(one));
        let former = self.core.invoice(&hash).or(archived).cloned();
        if let Some(former) = &former {
            let may_replace = match former.state {
                InvoiceState::Open => state.is_decided() || former.set.is_none(),
                InvoiceState::Accepted => state.is_decided(),
                _ => false,
            };
            if !may_replace {
                if former.state.is_decided() && former.is_same_payment(&receipt.invoice) {
                    // A decision that was inferred from LND has no preimage for the other parts.
                    self.receiving(step).learn_preimage(hash, receipt.invoice.preimage.as_ref());
                } else if state.is_decided() {
                    self.recovery.add_conflict(&receipt.invoice);
                }
                return Reply::Done;
            }
        }
        let mut receipt = receipt.clone();
        // Subscribers cannot resume across a gap, so none of them has passed the earlier numbers.
        let keeps_numbers = are_numbers_free && !self.unaccepted_gaps().is_empty();
        self.renumber(&mut receipt.invoice, former.as_ref(), keeps_numbers);
        let original =
            receipt.events.values().find(|one| (one.state, one.time_ms) == (state, finalized_at_ms));
        let original = original.map(|event| (event.sequence, event.time_ms));
        step.nodes.extend(receipt.htlcs.iter().map(|htlc| htlc.key.node));
        // LND may have reported the resolutions that followed the receipt.
        let parts = set.iter().filter(|_| state == InvoiceState::Settling).flat_map(|set| &set.parts);
        let known = parts.filter_map(|key| Some((*key, self.core.htlcs.get(key)?.final_state)));
        let finals: Vec<_> = known.filter(|(_, resolution)| resolution.is_final()).collect();
        self.date_late_receipt(&receipt);
        self.replace_invoice(step, receipt, former);
        let missing = &mut self.recovery.lineage.missing_payments;
        *missing = missing.saturating_sub(state.is_decided().into());
        self.receiving(step).emit(hash, kind);
        self.recovery.lineage.original_events.extend(original.map(|one| (self.core.last_event, one)));
        finals.into_iter().for_each(|(key, resolution)| self.receiving(step).finish_htlc(key, resolution));
        Reply::Done
    }

    fn renumber(&mut self, invoice: &mut Invoice, former: Option<&Invoice>, keeps_numbers: bool) {
        let core = &mut self.core;
        let numbers = [
            (&mut invoice.add_index, &mut core.last_add_index, former.map_or(0, |one| one.add_index)),
            (&mut invoice.decision_index, &mut core.last_decision_index, 0),
            (&mut invoice.settle_index, &mut core.last_settle_index, 0),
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
