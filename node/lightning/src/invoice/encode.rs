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
use std::ops::Range;

/// The lengths of the filler that are tried, in groups of 5 bits. 0 means no filler.
const FILLER_LENGTHS: Range<usize> = 0..180;

const TIMESTAMP_BITS: usize = 35;

/// A field starts with a type of 5 bits and a length of 10 bits, which counts groups of 5 bits.
const HEADER_BITS: usize = 15;
const PAYMENT_HASH_HEADER: usize = 1 << 10 | 52;
const DESCRIPTION_TYPES: [usize; 2] = [13, 23];

/// Returns a BOLT 11 payment request that has one reading, or `None` if no layout of the fields has. Disallowed characters
/// in the description become spaces.
///
/// The payment hash comes first, so that another reading starts beyond it and needs a second one. A hash or description can
/// imitate one, by chance or on purpose, and then a filler shifts the other fields. It has an unassigned type, which
/// readers skip, and only set bits, so that a reading that lands in it finds a field of the greatest length.
pub(crate) fn signed(mut invoice: RawBolt11Invoice, key: &SecretKey) -> Option<String> {
    let fields = &mut invoice.data.tagged_fields;
    fields.sort_by_key(|field| !matches!(field, RawTaggedField::KnownSemantics(TaggedField::PaymentHash(_))));
    for field in fields {
        if let RawTaggedField::KnownSemantics(TaggedField::Description(text)) = field {
            *text = Description::new(description::with_spaces(&text.as_inner().0)).ok()?;
        }
    }
    for length in FILLER_LENGTHS {
        let (prefix, mut data) = invoice.to_raw();
        if length > 0 {
            let after_hash = data.len().min((TIMESTAMP_BITS + HEADER_BITS) / 5 + 52);
            data.splice(after_hash..after_hash, field(31, &vec![Fe32::L; length]));
        }
        // The signature covers the data padded with zero bits to whole bytes.
        let padded = data.iter().copied().chain([Fe32::Q; 2]).fes_to_bytes();
        let message: Vec<u8> = prefix.bytes().chain(padded.take((data.len() * 5).div_ceil(8))).collect();
        if may_have_second_reading(&message, invoice.hrp.currency.to_string().len() + 2, prefix.len()) {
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

/// Returns a tagged field.
pub(crate) fn field(tag: u8, data: &[Fe32]) -> Vec<Fe32> {
    [&[usize::from(tag), data.len() / 32, data.len()].map(group)[..], data].concat()
}

/// Returns the five lowest bits of a number.
pub(crate) fn group(number: usize) -> Fe32 {
    Fe32::try_from(number.to_le_bytes()[0] % 32).unwrap_or(Fe32::Q)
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

/// Checks what every invoice has: fields that end in the last byte, among them a payment hash and a description.
fn may_be_invoice(data: &[u8]) -> bool {
    let (mut at, end, mut has_hash, mut has_description) = (TIMESTAMP_BITS, data.len() * 8, false, false);
    while at + HEADER_BITS <= end {
        let bits = (at..at + HEADER_BITS).map(|bit| usize::from(data[bit / 8] >> (7 - bit % 8) & 1));
        let header = bits.fold(0, |header, bit| header << 1 | bit);
        has_hash |= header == PAYMENT_HASH_HEADER;
        has_description |= DESCRIPTION_TYPES.contains(&(header >> 10));
        at += HEADER_BITS + 5 * (header % (1 << 10));
    }
    has_hash && has_description && at <= end && end - at < 8
}

#[cfg(test)]
mod tests;
