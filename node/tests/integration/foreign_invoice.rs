//! Invoices of a node outside the cluster.

use bitcoin::hashes::{Hash as _, sha256};
use lightning_invoice::{Currency, InvoiceBuilder, PaymentSecret};
use secp256k1::{SECP256K1, SecretKey};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns an invoice whose preimage consists of the byte `number`. Its description has a terminal escape sequence.
pub(crate) fn foreign_invoice(number: u8, amount_msat: Option<u64>) -> String {
    let now = Duration::from_secs(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs());
    let mut invoice = InvoiceBuilder::new(Currency::Regtest)
        .description("coffee\u{1b}[2J".into())
        .payment_hash(sha256::Hash::hash(&[number; 32]))
        .payment_secret(PaymentSecret([9; 32]))
        .duration_since_epoch(now)
        .min_final_cltv_expiry_delta(80);
    if let Some(amount_msat) = amount_msat {
        invoice = invoice.amount_milli_satoshis(amount_msat);
    }
    let key = SecretKey::from_slice(&[7; 32]).unwrap();
    invoice.build_signed(|message| SECP256K1.sign_ecdsa_recoverable(message, &key)).unwrap().to_string()
}
