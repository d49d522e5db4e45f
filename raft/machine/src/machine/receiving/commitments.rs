//! The rules for accepted hold invoices, which are treated as commitments from feature level 7 on.
//!
//! The application may have paid out when it saw ACCEPTED, and the payer may know the preimage. Failing the set is
//! therefore not the safe choice that it is for other invoices:
//!
//! * Only a cancel or the block deadline fails the set (`sets`).
//! * A correct preimage settles the set immediately, whatever the state of links and channels (`gate`).
//! * An HTLC stays in the set when it goes on chain, and also when it is lost (`finals`).

use super::sets::SetFailure;
use super::{ReceivingHandler, SetView};
use crate::machine::model::{FinalState, Invoice, InvoiceState};
use crate::machine::restore::status::DifferenceKind;
use crate::types::{CircuitKey, PaymentHash};

impl SetView<'_> {
    /// Returns whether this is an accepted hold invoice that only its application or its block deadline can resolve.
    /// Always false for an invoice whose preimage was given at creation.
    #[must_use]
    pub fn is_committed(&self, hash: &PaymentHash) -> bool {
        self.receiving.invoice(hash).is_some_and(|invoice| self.is_commitment(invoice))
    }

    pub(super) fn is_commitment(&self, invoice: &Invoice) -> bool {
        invoice.state == InvoiceState::Accepted && invoice.needs_preimage() && self.rules.commitments
    }
}

impl ReceivingHandler<'_> {
    /// Cancels this HTLC's hold invoice if it was accepted in a restored backup and LND has failed all its HTLCs since.
    /// In that case the original cluster canceled the invoice, and a settle must not succeed now.
    pub(super) fn repeat_lost_cancel(&mut self, key: CircuitKey) {
        let (Some(restored), Some(htlc)) = (self.restore.status.as_ref(), self.receiving.htlcs.get(&key))
        else {
            return;
        };
        let hash = htlc.hash;
        let failed_since = restored
            .differences
            .iter()
            .any(|one| one.hash == hash && one.kind == DifferenceKind::FailedSince);
        let is_failed =
            |key| self.receiving.htlcs.get(key).is_some_and(|part| part.final_state == FinalState::Failed);
        let set = self.receiving.invoice(&hash).and_then(|invoice| invoice.set.as_ref());
        if failed_since && set.is_some_and(|set| set.parts.iter().all(is_failed)) {
            self.fail_set(hash, SetFailure::Canceled);
        }
    }
}
