//! Signs and encodes an invoice in one pass. `lightning-invoice` encodes the fields once to sign, and again to print.

use bitcoin::bech32::{Bech32, ByteIterExt as _, Fe32, Fe32IterExt as _, Hrp};
use lightning_invoice::RawBolt11Invoice;
use secp256k1::{Message, SECP256K1, SecretKey};
use sha2::{Digest as _, Sha256};

/// Returns the BOLT 11 payment request.
pub(super) fn signed(invoice: &RawBolt11Invoice, key: &SecretKey) -> String {
    let (prefix, data) = invoice.to_raw();
    // The signature covers the data padded with zero bits to whole bytes.
    let padded = data.iter().copied().chain([Fe32::Q; 2]).fes_to_bytes();
    let bytes: Vec<u8> = padded.take((data.len() * 5).div_ceil(8)).collect();
    let digest = Sha256::new_with_prefix(&prefix).chain_update(bytes).finalize();
    let signature = SECP256K1.sign_ecdsa_recoverable(&Message::from_digest(digest.into()), key);
    let (recovery_id, compact) = signature.serialize_compact();
    let signature = compact.into_iter().chain([recovery_id.to_i32().to_le_bytes()[0]]).bytes_to_fes();
    let prefix = Hrp::parse_unchecked(&prefix);
    data.into_iter().chain(signature).with_checksum::<Bech32>(&prefix).chars().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use lightning_invoice::{Currency, InvoiceBuilder};
    use std::collections::BTreeSet;
    use std::time::Duration;

    #[test]
    fn the_payment_request_equals_that_of_lightning_invoice_for_every_padding() {
        let (key, mut paddings) = (SecretKey::from_slice(&[7; 32]).unwrap(), BTreeSet::new());
        for length in 0..10 {
            // Each of these expiries is one 5-bit group longer than the previous one.
            let invoice = InvoiceBuilder::new(Currency::Regtest)
                .description("tea".into())
                .amount_milli_satoshis(10_u64.pow(length))
                .duration_since_epoch(Duration::from_secs(1_700_000_000))
                .expiry_time(Duration::from_secs(32_u64.pow(length)))
                .build_raw()
                .unwrap();
            paddings.insert(invoice.to_raw().1.len() % 8);
            let theirs =
                invoice.clone().sign::<_, ()>(|digest| Ok(SECP256K1.sign_ecdsa_recoverable(digest, &key)));
            assert_eq!(signed(&invoice, &key), theirs.unwrap().to_string());
        }
        assert_eq!(paddings.len(), 8);
    }
}
