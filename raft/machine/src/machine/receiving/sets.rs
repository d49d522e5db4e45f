//! Undecided HTLC sets: adding an HTLC, completing the set, failing it, and dropping a lost HTLC.
//!
//! A set is one attempt to pay an invoice. Failing a set fails all its HTLCs at once and makes the invoice payable
//! again, unless the invoice expired or was canceled.

use super::ReceivingHandler;
use crate::invariants::precondition;
use crate::machine::model::{
    DetailsCause, EventKind, FailReason, FrontNodeMode, Htlc, HtlcSet, Invoice, InvoiceState, TemporaryCause,
    Verdict,
};
use crate::mutant::{Mutant, planted};
use crate::types::{BlockHeight, CircuitKey, Msat, NodePubkey, PaymentHash, SetId};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;

/// The reason why a whole set fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SetFailure {
    MppTimeout,
    Details(DetailsCause),
    Temporary(TemporaryCause),
    /// LND replayed this HTLC as an on-chain HTLC.
    OnChain(CircuitKey),
    /// The invoice itself is canceled.
    Canceled,
}

impl SetFailure {
    /// Returns whether this failure also applies to an accepted hold invoice.
    fn ends_commitment(self) -> bool {
        match self {
            Self::Canceled | Self::Details(DetailsCause::Canceled | DetailsCause::Deadline) => true,
            Self::OnChain(_) => planted(Mutant::HoldFailsOnChain),
            Self::MppTimeout | Self::Details(_) | Self::Temporary(_) => false,
        }
    }

    /// Returns the failure reason for one HTLC of the set.
    pub(crate) fn reason(self, key: &CircuitKey, height: BlockHeight) -> FailReason {
        let details = |cause| FailReason::IncorrectDetails { height, cause };
        match self {
            Self::MppTimeout => FailReason::MppTimeout,
            Self::Details(cause) => details(cause),
            Self::Temporary(cause) => FailReason::Temporary { cause },
            Self::OnChain(part) if part == *key => details(DetailsCause::OnChain),
            Self::OnChain(_) => details(DetailsCause::SetOnChain),
            Self::Canceled => details(DetailsCause::Canceled),
        }
    }

    /// Returns the failure reason for the set's `SetFailed` event.
    fn set_reason(self, height: BlockHeight) -> FailReason {
        match self {
            Self::OnChain(_) => FailReason::IncorrectDetails { height, cause: DetailsCause::SetOnChain },
            _ => self.reason(&NO_KEY, height),
        }
    }
}

/// A placeholder circuit key that matches no HTLC.
const NO_KEY: CircuitKey = CircuitKey { node: NodePubkey([0; 33]), chan_id: 0, htlc_id: 0 };

impl ReceivingHandler<'_> {
    /// Adds a validated HTLC to the invoice's set, creating the set if needed. Accepts the set if it is now complete.
    pub(super) fn join_set(&mut self, htlc: Htlc, total_msat: Msat) {
        let (key, hash, amount_msat) = (htlc.key, htlc.hash, htlc.outgoing_amount_msat);
        precondition!(!self.receiving.htlcs.contains_key(&key), "{key} must count only once");
        let time_ms = self.now.time_ms;
        self.prepare_join(&hash, key, total_msat);
        self.record_part(&htlc, total_msat);
        self.edit().insert_htlc(htlc);
        self.edit().change_invoice(&hash, |invoice| {
            let set = invoice.set.get_or_insert_with(|| {
                invoice.attempt = invoice.attempt.saturating_add(1);
                HtlcSet {
                    attempt: invoice.attempt,
                    total_msat,
                    sum_msat: Msat::ZERO,
                    parts: BTreeSet::new(),
                    started_at_ms: time_ms,
                    accepted_at_ms: 0,
                    settle_intent: false,
                    id: None,
                }
            });
            if set.parts.insert(key) {
                precondition!(set.sum_msat.checked_add(amount_msat).is_some(), "the sum was not checked");
                set.sum_msat = Msat(set.sum_msat.0.saturating_add(amount_msat.0));
            }
        });
        self.emit(hash, EventKind::HtlcJoined { key, amount_msat });
        self.accept_if_complete(hash);
    }

    /// Marks an OPEN invoice as ACCEPTED if its set has reached the total amount, and fails the competing sets.
    pub(super) fn accept_if_complete(&mut self, hash: PaymentHash) {
        if self.rules.competing_sets && self.must_wait(&hash) {
            return;
        }
        if self.receiving.sets_of(&hash).nth(1).is_some() {
            let is_complete =
                self.receiving.sets_of(&hash).next().is_some_and(|set| set.sum_msat >= set.total_msat);
            // After a restore, the original cluster may have settled one of the other sets.
            if !is_complete || self.is_protected(&hash) {
                return;
            }
            // Not a final failure: the accepted set may still fail, and the other payer can then try again.
            self.fail_competing_sets(hash, SetFailure::MppTimeout);
        }
        let time_ms = self.now.time_ms;
        let accepted = self.edit().change_invoice(&hash, |invoice| {
            let set = invoice.set.as_mut().filter(|_| invoice.state == InvoiceState::Open)?;
            let half = planted(Mutant::UnderpaidSettles) && set.sum_msat.0 >= set.total_msat.0 / 2;
            if set.sum_msat < set.total_msat && !half {
                return None;
            }
            let id = set_id(&set.parts);
            set.id = Some(id);
            set.accepted_at_ms = time_ms;
            invoice.state = InvoiceState::Accepted;
            Some((id, set.sum_msat))
        });
        if let Some((set_id, amount_msat)) = accepted.flatten() {
            self.emit(hash, EventKind::Accepted { set_id, amount_msat });
        }
    }

    /// Fails the invoice's undecided set, if it has one. The invoice becomes OPEN again, EXPIRED if it is past its
    /// expiry, or CANCELED if the failure is a cancel. Only a cancel or the block deadline fails an accepted hold
    /// invoice.
    pub(super) fn fail_set(&mut self, hash: PaymentHash, failure: SetFailure) {
        if self.sets().is_committed(&hash) && !failure.ends_commitment() {
            return;
        }
        let time_ms = self.now.time_ms;
        let cancels = failure == SetFailure::Canceled || self.ends_hold(&hash, failure);
        let is_expired =
            self.receiving.invoice(&hash).is_some_and(|invoice| time_ms >= invoice.terms.expires_at_ms);
        if cancels || failure == SetFailure::Details(DetailsCause::Canceled) {
            self.fail_competing_sets(hash, failure);
        } else if is_expired {
            self.fail_competing_sets(hash, SetFailure::Details(DetailsCause::Expired));
        }
        let taken = self.edit().change_invoice(&hash, take_undecided_set);
        let Some(set) = taken.flatten() else { return };
        self.receiving.intents.remove(&hash);
        let reason = self.fail_parts(&set, failure);
        if self.select_next_set(&hash) {
            return self.emit_departures(hash, &set.parts);
        }
        let next = self.edit().change_invoice(&hash, |invoice| {
            if cancels {
                invoice.state = InvoiceState::Canceled;
                invoice.finalized_at_ms = time_ms;
            } else if time_ms >= invoice.terms.expires_at_ms {
                invoice.state = InvoiceState::Expired;
                invoice.finalized_at_ms = time_ms;
            }
            invoice.state
        });
        self.emit(hash, EventKind::SetFailed { reason, amount_msat: set.sum_msat });
        match next {
            Some(InvoiceState::Canceled) => self.emit(hash, EventKind::Canceled),
            Some(InvoiceState::Expired) => self.emit(hash, EventKind::Expired),
            _ => {}
        }
    }

    /// Fails each HTLC of a set. Returns the reason for the set's `SetFailed` event.
    pub(crate) fn fail_parts(&mut self, set: &HtlcSet, failure: SetFailure) -> FailReason {
        for key in &set.parts {
            let height = self.nodes().height_for(&key.node).unwrap_or(0);
            self.record_fail(key, failure.reason(key, height));
        }
        failure.set_reason(set.parts.first().and_then(|key| self.nodes().height_for(&key.node)).unwrap_or(0))
    }

    /// Returns whether the failure cancels a hold invoice that reached its block deadline undecided. As in LND, the
    /// invoice is canceled so that the application sees a terminal state. Applies from feature level 6 on.
    fn ends_hold(&self, hash: &PaymentHash, failure: SetFailure) -> bool {
        failure == SetFailure::Details(DetailsCause::Deadline)
            && self.rules.deadline_cancels_hold
            && self
                .receiving
                .invoice(hash)
                .is_some_and(|invoice| invoice.state == InvoiceState::Accepted && invoice.needs_preimage())
    }

    /// Removes an HTLC that LND no longer holds from its undecided set. The set then waits for a replacement.
    pub(super) fn drop_part(&mut self, key: CircuitKey) {
        let Some(htlc) = self.receiving.htlcs.get(&key).filter(|htlc| htlc.verdict.is_none()) else { return };
        let hash = htlc.hash;
        let reason = FailReason::Temporary { cause: TemporaryCause::FailedByLnd };
        self.select_set_of(&key);
        let was_last = self.remove_part(key, reason);
        if let Some(htlc) = self.receiving.htlcs.get(&key) {
            let kind = EventKind::HtlcFinal { key, state: htlc.final_state };
            self.emit(hash, kind);
        }
        if !was_last {
            self.accept_if_complete(hash);
        } else if !self.select_next_set(&hash) {
            self.emit(hash, EventKind::SetFailed { reason, amount_msat: Msat::ZERO });
        }
    }

    /// Fails an HTLC of the selected set, and removes it from that set. Returns whether it was the set's last HTLC.
    pub(super) fn remove_part(&mut self, key: CircuitKey, reason: FailReason) -> bool {
        let Some(htlc) = self.receiving.htlcs.get(&key) else { return false };
        let (hash, amount_msat) = (htlc.hash, htlc.outgoing_amount_msat);
        self.record_fail(&key, reason);
        self.receiving.intents.remove(&hash);
        let empty = self.edit().change_invoice(&hash, |invoice| {
            if invoice.state == InvoiceState::Accepted {
                invoice.state = InvoiceState::Open;
            }
            let set = invoice.set.as_mut()?;
            if set.parts.remove(&key) {
                set.sum_msat = set.sum_msat.checked_sub(amount_msat).unwrap_or(Msat::ZERO);
            }
            // The set is incomplete now, so clear its id, its accept time and any settle request made for it.
            (set.id, set.accepted_at_ms, set.settle_intent) = (None, 0, false);
            let empty = set.parts.is_empty();
            if empty {
                invoice.set = None;
            }
            Some(empty)
        });
        empty.flatten() == Some(true)
    }

    /// Records a fail decision for an HTLC that is still undecided.
    fn record_fail(&mut self, key: &CircuitKey, reason: FailReason) {
        let index = self.now.applied.index;
        if self.receiving.htlcs.get(key).is_some_and(|htlc| htlc.verdict.is_none()) {
            self.record_failed_part(key, reason);
        }
        self.edit().change_htlc(key, |htlc| {
            if htlc.verdict.is_none() || planted(Mutant::CancelAfterDecision) {
                htlc.verdict = Some(Verdict::Fail(reason));
                htlc.decided_at_index = index;
            }
        });
        self.step.nodes.insert(key.node);
    }

    /// Fails the undecided sets that have an HTLC at a removed front node. That HTLC is never replayed, so these sets
    /// can never meet the settlement preconditions. Runs in the entry that removes the node, so that no other HTLC can
    /// join first. A set that is undetermined after a restore is kept until LND has reported the outcome of its other
    /// HTLCs. An accepted hold invoice keeps its set, and the unreachable HTLCs become UNCONFIRMED.
    pub(crate) fn fail_sets_at_removed(&mut self) {
        for hash in self.receiving.index.sets.clone() {
            for total_msat in self.totals_of(&hash) {
                if !self.select_set(&hash, total_msat) {
                    continue;
                }
                let unreachable = self.parts_at_removed(&hash);
                if self.sets().is_committed(&hash) {
                    self.mark_unconfirmed(unreachable);
                } else if !unreachable.is_empty() && !self.sets().is_set_undetermined(&hash) {
                    self.fail_set(hash, SetFailure::Temporary(TemporaryCause::FrontNodeRemoved));
                }
            }
        }
    }

    fn parts_at_removed(&self, hash: &PaymentHash) -> Vec<CircuitKey> {
        let set = self.receiving.invoice(hash).and_then(|invoice| invoice.set.as_ref());
        let parts = set.into_iter().flat_map(|set| &set.parts).copied();
        parts.filter(|key| self.cluster.front_node_mode(&key.node) == FrontNodeMode::Removed).collect()
    }
}

/// Removes and returns the set of an undecided invoice, and resets the invoice to OPEN.
fn take_undecided_set(invoice: &mut Invoice) -> Option<HtlcSet> {
    match invoice.state {
        InvoiceState::Settling if planted(Mutant::CancelAfterDecision) => invoice.set.take(),
        InvoiceState::Open | InvoiceState::Accepted => {
            let set = invoice.set.take()?;
            // If LND settled one of the set's HTLCs without a settle decision, its amount no longer counts as received
            // for this invoice.
            invoice.received_msat = Msat::ZERO;
            invoice.state = InvoiceState::Open;
            Some(set)
        }
        InvoiceState::Settling
        | InvoiceState::Settled
        | InvoiceState::Partial
        | InvoiceState::Canceled
        | InvoiceState::Expired => None,
    }
}

/// Computes the set id as lnmux does: `SHA-256` over the sorted `(node ‖ chan_id ‖ htlc_id)`, with big-endian integers.
pub(crate) fn set_id(parts: &BTreeSet<CircuitKey>) -> SetId {
    let mut hasher = Sha256::new();
    for key in parts {
        hasher.update(key.node.0);
        hasher.update(key.chan_id.to_be_bytes());
        hasher.update(key.htlc_id.to_be_bytes());
    }
    SetId(hasher.finalize().into())
}
