use mux_raft::machine::command::NewInvoice;
use mux_raft::machine::model::{InvoiceKind, InvoiceTerms};
use mux_raft::types::{Msat, PaymentHash, PaymentSecret};

/// Creates a stored invoice to propose directly to the Raft log, without the API.
pub(crate) fn stored(
    hash: PaymentHash,
    secret: [u8; 32],
    amount_msat: Msat,
    expires_at_ms: u64,
) -> NewInvoice {
    let kind = InvoiceKind::Stored;
    let terms = InvoiceTerms { kind, amount_msat, expires_at_ms, min_final_cltv: 80, key_epoch: 0 };
    let (secret, payment_request, description) = (PaymentSecret(secret), String::new(), String::new());
    NewInvoice { hash, secret, terms, payment_request, description, description_hash: None }
}
