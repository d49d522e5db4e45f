//! An accepted hold invoice is a commitment. Feature level 7.
//!
//! The application may have paid out when it saw ACCEPTED, and the payer may know the preimage. Failing the set is
//! therefore not the safe choice that it is for other invoices:
//!
//! * Only a cancel or the block deadline fails the set (`sets`).
//! * A correct preimage is decided at once, whatever the state of links and channels (`gate`).
//! * A part stays in the set when it goes on chain, and also when it is lost (`finals`).

use super::level;
use super::model::{Invoice, InvoiceState};
use super::state::State;
use crate::types::PaymentHash;

impl State {
    /// Whether this is an accepted hold invoice that only its application or its block deadline can end. An invoice whose
    /// preimage was given at creation never is.
    #[must_use]
    pub fn is_committed(&self, hash: &PaymentHash) -> bool {
        self.invoice(hash).is_some_and(|invoice| self.is_commitment(invoice))
    }

    pub(super) fn is_commitment(&self, invoice: &Invoice) -> bool {
        invoice.state == InvoiceState::Accepted
            && invoice.needs_preimage()
            && self.feature_level() >= level::COMMITMENTS
    }
}
