//! An accepted hold invoice is a commitment. Feature level 7.
//!
//! The application may have paid out when it saw ACCEPTED, and the payer may know the preimage. Failing the set is
//! therefore not the safe choice that it is for other invoices:
//!
//! * Only a cancel or the block deadline fails the set (`sets`).
//! * A correct preimage is decided at once, whatever the state of links and channels (`gate`).
//! * A part stays in the set when it goes on chain, and also when it is lost (`finals`).

use super::apply::Step;
use super::level;
use super::model::{FinalState, Invoice, InvoiceState};
use super::restoring::DifferenceKind;
use super::sets::SetFailure;
use super::state::State;
use crate::types::{CircuitKey, PaymentHash};

impl State {
    /// Whether this is an accepted hold invoice that only its application or its block deadline can end. An invoice whose
    /// preimage was given at creation never is.
    #[must_use]
    pub fn is_committed(&self, hash: &PaymentHash) -> bool {
        self.invoice(hash).is_some_and(|invoice| self.is_commitment(invoice))
    }

    /// Cancels the hold invoice of this part if it was accepted in a restored backup and LND has failed every part since. The
    /// lost cluster canceled it, and a settle must not succeed now.
    pub(super) fn repeat_lost_cancel(&mut self, step: &mut Step, key: CircuitKey) {
        let (Some(restored), Some(htlc)) = (self.restored(), self.htlc(&key)) else { return };
        let hash = htlc.hash;
        let failed_since = restored
            .differences
            .iter()
            .any(|one| one.hash == hash && one.kind == DifferenceKind::FailedSince);
        let is_failed = |key| self.htlc(key).is_some_and(|part| part.final_state == FinalState::Failed);
        let set = self.invoice(&hash).and_then(|invoice| invoice.set.as_ref());
        if failed_since && set.is_some_and(|set| set.parts.iter().all(is_failed)) {
            self.fail_set(step, hash, SetFailure::Canceled);
        }
    }

    pub(super) fn is_commitment(&self, invoice: &Invoice) -> bool {
        invoice.state == InvoiceState::Accepted
            && invoice.needs_preimage()
            && self.feature_level() >= level::COMMITMENTS
    }
}
