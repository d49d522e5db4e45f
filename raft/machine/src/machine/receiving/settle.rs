//! The settle decision, made automatically when the settlement preconditions are met or at an application's request.

use super::ReceivingHandler;
use crate::invariants::precondition;
use crate::machine::model::reply::{Reason, Rejection, Reply, SettleReply};
use crate::machine::model::{EventKind, Invoice, InvoiceKind, InvoiceState, Verdict};
use crate::mutant::{Mutant, planted};
use crate::types::{NodePubkey, PaymentHash, Preimage, SetId};
use std::collections::BTreeSet;

impl ReceivingHandler<'_> {
    /// Records the settle decision for all HTLCs of the set at once.
    pub(super) fn decide(&mut self, hash: PaymentHash) -> u64 {
        precondition!(
            self.receiving.invoice(&hash).is_some_and(|invoice| {
                let is_proved = self.restore.status.as_ref().is_some_and(|one| one.proved.contains(&hash));
                !invoice.state.is_decided() && (is_proved || self.sets().is_gate_open(invoice))
            }),
            "a set is decided once, if it meets the settlement preconditions or LND has its preimage: {hash}"
        );
        let decision_index = self.receiving.last_decision_index.saturating_add(1);
        self.receiving.last_decision_index = decision_index;
        let (time_ms, log_index) = (self.now.time_ms, self.now.applied.index);
        let preimage = self.receiving.intents.remove(&hash);
        let set = self.edit().change_invoice(&hash, |invoice| {
            let early = planted(Mutant::SettledUnconfirmed);
            invoice.state = if early { InvoiceState::Settled } else { InvoiceState::Settling };
            invoice.decision_index = decision_index;
            invoice.decided_at_ms = time_ms;
            if invoice.preimage.is_none() {
                invoice.preimage = preimage;
            }
            invoice.set.clone()
        });
        if self.receiving.settled_at_decision() {
            self.assign_settle_index(&hash);
        }
        let Some(set) = set.flatten() else { return decision_index };
        let left_out = usize::from(planted(Mutant::PartOfSetSettles) && set.parts.len() > 1);
        for key in set.parts.iter().skip(left_out) {
            self.edit().change_htlc(key, |htlc| {
                htlc.verdict = Some(Verdict::Settle);
                htlc.decided_at_index = log_index;
            });
            self.step.nodes.insert(key.node);
        }
        if let Some(set_id) = set.id {
            self.emit(hash, EventKind::Settling { set_id, amount_msat: set.sum_msat });
        }
        // Finish the invoice now if all its HTLCs were already final, which can happen with a hold invoice.
        self.finish_invoice(hash);
        decision_index
    }

    /// Stores a hold invoice's preimage if it is missing because the settle decision was inferred from LND (see
    /// `restoring`).
    pub(crate) fn learn_preimage(&mut self, hash: PaymentHash, preimage: Option<&Preimage>) {
        let parts = self.edit().change_invoice(&hash, |invoice| {
            let missing = invoice.terms.kind == InvoiceKind::Hold && invoice.preimage.is_none();
            if !missing {
                return None;
            }
            invoice.preimage = preimage.cloned();
            invoice.set.as_ref().map(|set| set.parts.clone())
        });
        self.step.nodes.extend(parts.flatten().unwrap_or_default().iter().map(|key| key.node));
    }

    /// Handles an application's settle request. If the settlement preconditions are not met and `keep_intent` is set,
    /// the set settles as soon as they are.
    pub(crate) fn settle_invoice(
        &mut self,
        hash: PaymentHash,
        set_id: Option<SetId>,
        preimage: Option<&Preimage>,
        keep_intent: bool,
    ) -> Reply {
        let Some(invoice) = self.known_invoice(&hash) else {
            return Reply::Rejected(Rejection::UnknownInvoice(hash));
        };
        if let Some(reply) = settle_without_effect(invoice, set_id, preimage) {
            return reply;
        }
        if invoice.state.is_decided() {
            let decision_index = invoice.decision_index;
            self.learn_preimage(hash, preimage);
            return Reply::Settle(SettleReply::Decided { decision_index });
        }
        let open = self.sets().is_gate_open(invoice);
        if (open || keep_intent)
            && let Some(preimage) = preimage
        {
            self.receiving.intents.insert(hash, preimage.clone());
        }
        if open {
            return Reply::Settle(SettleReply::Decided { decision_index: self.decide(hash) });
        }
        if keep_intent {
            self.edit().change_invoice(&hash, |invoice| {
                if let Some(set) = invoice.set.as_mut() {
                    set.settle_intent = true;
                }
            });
        }
        Reply::Settle(SettleReply::GateClosed)
    }

    /// Settles every pending set that now meets the settlement preconditions. If `node` is given, checks only the sets
    /// with an HTLC at that node.
    pub(crate) fn decide_pending(&mut self, node: Option<NodePubkey>) {
        let hashes: BTreeSet<PaymentHash> = match node {
            Some(node) => {
                let range = (node, PaymentHash([0; 32]))..=(node, PaymentHash([0xff; 32]));
                self.receiving.index.pending.range(range).map(|(_, hash)| *hash).collect()
            }
            None => self.receiving.index.pending.iter().map(|(_, hash)| *hash).collect(),
        };
        for hash in hashes {
            if self.receiving.invoice(&hash).is_some_and(|invoice| self.sets().is_gate_open(invoice)) {
                self.decide(hash);
            }
        }
    }
}

/// Returns the reply to a settle request that is invalid, or that repeats the decision and brings no missing preimage.
pub(crate) fn settle_without_effect(
    invoice: &Invoice,
    set_id: Option<SetId>,
    preimage: Option<&Preimage>,
) -> Option<Reply> {
    let lacks_preimage = invoice.terms.kind == InvoiceKind::Hold && invoice.preimage.is_none();
    let decided = Reply::Settle(SettleReply::Decided { decision_index: invoice.decision_index });
    let repeated = (invoice.state.is_decided() && !lacks_preimage).then_some(decided);
    refusal(invoice, set_id, preimage).map(Reply::Rejected).or(repeated)
}

/// Returns why the settle request is invalid, regardless of the settlement preconditions.
fn refusal(invoice: &Invoice, set_id: Option<SetId>, preimage: Option<&Preimage>) -> Option<Rejection> {
    let wrong_preimage = |why| Some(Rejection::WrongPreimage(why));
    match (invoice.terms.kind, preimage) {
        (InvoiceKind::Hold, None) if invoice.preimage.is_some() => {}
        (InvoiceKind::Hold, None) => return wrong_preimage(Reason::PreimageMissing),
        (InvoiceKind::Hold, Some(preimage)) if preimage.payment_hash() != invoice.hash => {
            return wrong_preimage(Reason::PreimageOfOtherHash);
        }
        (InvoiceKind::Hold, Some(_)) => {}
        (InvoiceKind::Stored | InvoiceKind::Stateless, Some(_)) => {
            return wrong_preimage(Reason::PreimageUnexpected);
        }
        (InvoiceKind::Stored | InvoiceKind::Stateless, None) => {}
    }
    let known_id = invoice.set.as_ref().and_then(|set| set.id);
    let other_set = set_id.is_some() && set_id != known_id;
    match invoice.state {
        InvoiceState::Canceled | InvoiceState::Expired => Some(Rejection::WrongState(invoice.state)),
        _ if other_set => Some(Rejection::UnknownSet(invoice.hash)),
        InvoiceState::Open => Some(Rejection::WrongState(invoice.state)),
        InvoiceState::Accepted | InvoiceState::Settling | InvoiceState::Settled | InvoiceState::Partial => {
            None
        }
    }
}
