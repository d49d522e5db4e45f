//! Signs and encodes every payment request, in one pass. `lightning-invoice` encodes the fields once to sign, and again
//! to print.
//!
//! The signature does not cover the boundary between the amount and the data. If the signed bytes are also an invoice with
//! the boundary elsewhere, LND 0.22 refuses both readings.

use bitcoin::bech32::{Bech32, ByteIterExt as _, Fe32, Fe32IterExt as _, Hrp};
use lightning_invoice::{Description, RawBolt11Invoice, RawTaggedField, TaggedField};
use muxd_common::input::description;
use secp256k1::{Message, SECP256K1, SecretKey};
use sha2::{Digest as _, Sha256};

/// An empty field of an unassigned type, which readers skip.
const FILLER: [Fe32; 3] = [Fe32::L, Fe32::Q, Fe32::Q];
const FILLERS_MAX: usize = 32;

const TIMESTAMP_BITS: usize = 35;

/// A field starts with a type of 5 bits and a length of 10 bits, which counts groups of 5 bits.
const HEADER_BITS: usize = 15;
const PAYMENT_HASH_HEADER: usize = 1 << 10 | 52;

/// Returns a BOLT 11 payment request that has one reading, or `None` if no layout of the fields has. Disallowed characters
/// in the description become spaces.
///
/// The payment hash comes first, so that another reading starts beyond it and needs a second one. A hash or description can
/// imitate one, by chance or on purpose, and then fillers shift the other fields.
pub(crate) fn signed(mut invoice: RawBolt11Invoice, key: &SecretKey) -> Option<String> {
    let fields = &mut invoice.data.tagged_fields;
    fields.sort_by_key(|field| !matches!(field, RawTaggedField::KnownSemantics(TaggedField::PaymentHash(_))));
    for field in fields {
        if let RawTaggedField::KnownSemantics(TaggedField::Description(text)) = field {
            *text = Description::new(description::with_spaces(&text.as_inner().0)).ok()?;
        }
    }
    for _ in 0..=FILLERS_MAX {
        let (prefix, data) = invoice.to_raw();
        // The signature covers the data padded with zero bits to whole bytes.
        let padded = data.iter().copied().chain([Fe32::Q; 2]).fes_to_bytes();
        let message: Vec<u8> = prefix.bytes().chain(padded.take((data.len() * 5).div_ceil(8))).collect();
        if may_have_second_reading(&message, invoice.hrp.currency.to_string().len() + 2, prefix.len()) {
            let fields = &mut invoice.data.tagged_fields;
            fields.insert(fields.len().min(1), RawTaggedField::UnknownSemantics(FILLER.into()));
            continue;
        }
        let signature =
            SECP256K1.sign_ecdsa_recoverable(&Message::from_digest(Sha256::digest(message).into()), key);
        let (recovery_id, compact) = signature.serialize_compact();
        let signature = compact.into_iter().chain([recovery_id.to_i32().to_le_bytes()[0]]).bytes_to_fes();
        let prefix = Hrp::parse_unchecked(&prefix);
        return Some(data.into_iter().chain(signature).with_checksum::<Bech32>(&prefix).chars().collect());
    }
    None
}

/// Tries every end of the amount but the real one. That has only one reading, because one group more or less breaks the
/// last field.
fn may_have_second_reading(message: &[u8], amount_start: usize, amount_end: usize) -> bool {
    let digits = message[amount_start..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let has_multiplier =
        digits > 0 && message.get(amount_start + digits).is_some_and(|byte| b"munp".contains(byte));
    let mut ends = amount_start..=amount_start + digits + usize::from(has_multiplier);
    ends.any(|end| end != amount_end && may_be_invoice(&message[end..]))
}

/// Checks what every invoice has: fields that end in the last byte, one of which is a payment hash.
fn may_be_invoice(data: &[u8]) -> bool {
    let (mut at, end, mut has_hash) = (TIMESTAMP_BITS, data.len() * 8, false);
    while at + HEADER_BITS <= end {
        let bits = (at..at + HEADER_BITS).map(|bit| usize::from(data[bit / 8] >> (7 - bit % 8) & 1));
        let header = bits.fold(0, |header, bit| header << 1 | bit);
        has_hash |= header == PAYMENT_HASH_HEADER;
        at += HEADER_BITS + 5 * (header % (1 << 10));
    }
    has_hash && at <= end && end - at < 8
}

#[cfg(test)]
mod tests;
