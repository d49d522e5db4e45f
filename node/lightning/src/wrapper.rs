//! Wraps an invoice with blinded paths in a BOLT 11 payment request (bLIP 39), which LND pays with `SendPaymentV2`.
//!
//! LND needs no link between the signer and the paths, so a one-time key signs. A wrapper has no payment secret, because
//! with one LND would leave the payment in flight until it restarts.

use crate::blinding::{BlindedInvoice, PaymentPath};
use crate::invoice::currency;
use crate::invoice::encode::{field, group, signed};
use crate::keys::Network;
use bitcoin::bech32::{ByteIterExt as _, Fe32};
use bitcoin::hashes::{Hash as _, sha256};
use lightning_invoice::{
    InvoiceBuilder, MinFinalCltvExpiryDelta, RawBolt11Invoice, RawTaggedField, TaggedField,
};
use mux_machine::machine::sending::ORDER_BYTES_MAX;
use muxd_common::input::foreign_invoice::{BLINDED_PATH_TAG, ForeignInvoice};
use rand::Rng;
use secp256k1::{PublicKey, SecretKey};
use std::collections::BTreeSet;
use std::time::Duration;

/// The blocks that may be mined during a payment. LND adds none for blinded paths, and CLN's invoices have no margin.
const PADDING_BLOCKS: u16 = 3;

/// LND's default for the longest time lock of a route.
const CLTV_DELTA_MAX: u16 = 2_016;

/// The capacity of a BOLT 11 field.
const FIELD_BYTES_MAX: usize = 639;

/// LND decodes at most 535 bytes of data per hop, which only a path of one hop can reach.
const SINGLE_HOP_BYTES_MAX: usize = 633;

/// The characters for all paths. The rest of a payment's record is for the other fields and the caller's options.
const PATHS_CHARS_MAX: usize = ORDER_BYTES_MAX - 1_500;

const FEATURES_TAG: u8 = 5;

/// The key that LND appends to every path. It refuses a whole invoice if one path contains it.
const LND_TARGET_KEY: &str = "02667a98ef82ecb522f803b17a74f14508a48b25258f9831dd6e95f5e299dfd54e";

const MALFORMED: &str = "a path is malformed: ask the receiver for a BOLT 11 invoice";

/// The reason why LND cannot pay an invoice.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WrapError {
    /// The invoice has no path whose first node is known.
    #[error("no payment path of the invoice starts at a known node: ask the receiver for a BOLT 11 invoice")]
    NoPath,
    /// No path is usable. The text explains the first one.
    #[error("LND can use none of the invoice's payment paths, because {0}")]
    UnusablePaths(&'static str),
    /// No path is usable, and the first one is too long. A payer cannot shorten a path, because each hop's key depends
    /// on the hop before it.
    #[error(
        "LND can use none of the invoice's payment paths, because a path has {bytes} bytes and LND reads at most \
         {bytes_max}: ask the receiver for a BOLT 11 invoice, or for shorter paths (in Eclair, \
         `eclair.offers.payment-path-length = 3`)"
    )]
    PathTooLong {
        /// The length of the path's BOLT 11 field.
        bytes: usize,
        /// The limit for that path.
        bytes_max: usize,
        /// The number of its hops.
        hops: usize,
    },
    /// BOLT 11 cannot express the invoice.
    #[error("the invoice's amount or creation time is out of range")]
    OutOfRange,
}

impl WrapError {
    /// Returns the message for a payer who sent this note. It blames the note if that can be the cause.
    #[must_use]
    pub fn explain(&self, note: &str) -> String {
        match self {
            // LND puts the note, with its type and length, into the last hop, and pads all others to the same size.
            &Self::PathTooLong { bytes, bytes_max, hops }
                if !note.is_empty() && bytes <= bytes_max + hops * (note.len() + 2) =>
            {
                let note_max = note.len().saturating_sub(bytes.saturating_sub(bytes_max).div_ceil(hops));
                format!(
                    "the invoice's payment paths have {bytes} bytes and LND reads at most {bytes_max}, probably because \
                     the receiver copies the note into them: shorten the note to {note_max} bytes or fewer, or leave it out"
                )
            }
            _ => self.to_string(),
        }
    }
}

/// Returns a payment request for a verified invoice. It leaves out the paths that LND cannot use and the last ones that
/// do not fit, and truncates the description.
///
/// # Errors
/// [`WrapError`].
pub fn wrap(
    invoice: &BlindedInvoice,
    network: Network,
    description: &str,
    rng: &mut impl Rng,
) -> Result<String, WrapError> {
    // Without an amount, the wrapper would let its payer choose one.
    if invoice.amount_msat.0 == 0 {
        return Err(WrapError::OutOfRange);
    }
    let mut raw = InvoiceBuilder::new(currency(network))
        .amount_milli_satoshis(invoice.amount_msat.0)
        .payment_hash(sha256::Hash::from_byte_array(invoice.hash.0))
        .description(description[..description.floor_char_boundary(FIELD_BYTES_MAX)].to_owned())
        .duration_since_epoch(Duration::from_secs(invoice.created_at_s))
        .expiry_time(Duration::from_secs(invoice.expiry_s.into()))
        .build_raw()
        .map_err(|_| WrapError::OutOfRange)?;
    // Bits 9 and 15, without which LND does not accept bit 17.
    let features = [if invoice.allows_mpp { 0b101 } else { 0b001 }, 0, 0b1_0000, 0];
    raw.data.tagged_fields.push(RawTaggedField::UnknownSemantics(field(FEATURES_TAG, &features.map(group))));
    raw.data.tagged_fields.extend(path_fields(invoice)?);
    sign(raw, rng).ok_or(WrapError::OutOfRange)
}

/// Returns a payment request that has only the blinded paths at these positions, and otherwise the same terms.
/// Returns the original if that request would be ambiguous.
pub fn with_paths(invoice: &ForeignInvoice, positions: &[usize], rng: &mut impl Rng) -> String {
    let mut raw = RawBolt11Invoice::clone(invoice);
    let mut counter = 0..;
    raw.data.tagged_fields.retain(|field| match field {
        RawTaggedField::UnknownSemantics(field)
            if field.first().is_some_and(|tag| tag.to_u8() == BLINDED_PATH_TAG) =>
        {
            counter.next().is_some_and(|position| positions.contains(&position))
        }
        field => !matches!(field, RawTaggedField::KnownSemantics(TaggedField::PayeePubKey(_))),
    });
    sign(raw, rng).unwrap_or_else(|| invoice.text().to_owned())
}

/// Returns whether paths, given by their first node and blinded keys, share only first nodes.
///
/// LND merges all paths into one graph. Version 0.22 refuses the whole invoice otherwise, and 0.21 can panic.
#[must_use]
pub fn are_separate<K: Ord>(paths: &[Vec<K>]) -> bool {
    let mut seen: BTreeSet<_> = paths.iter().filter_map(|keys| keys.first()).collect();
    paths.iter().flat_map(|keys| keys.iter().skip(1)).all(|key| seen.insert(key))
}

fn keys(path: &PaymentPath) -> Vec<PublicKey> {
    std::iter::once(path.first_node).chain(path.hops.iter().skip(1).map(|hop| hop.node_id)).collect()
}

fn path_fields(invoice: &BlindedInvoice) -> Result<Vec<RawTaggedField>, WrapError> {
    let (mut fields, mut chars, mut problem, mut final_delta) = (Vec::new(), 0, None, None);
    let mut accepted = Vec::new();
    for path in &invoice.paths {
        match check(path, invoice).map_err(WrapError::UnusablePaths).and_then(|()| encode(path)) {
            Err(why) => problem = problem.or(Some(why)),
            Ok(encoded) if chars + encoded.len() > PATHS_CHARS_MAX => break,
            Ok(encoded) => {
                accepted.push(keys(path));
                if !are_separate(&accepted) {
                    accepted.pop();
                    problem = problem.or(Some(WrapError::UnusablePaths(MALFORMED)));
                    continue;
                }
                chars += encoded.len();
                fields.push(RawTaggedField::UnknownSemantics(encoded));
                final_delta = final_delta.max((path.hops.len() == 1).then_some(path.cltv_delta));
            }
        }
    }
    if fields.is_empty() {
        return Err(problem.unwrap_or(WrapError::NoPath));
    }
    // For a path of one hop, LND checks the caller's `cltv_limit` against this field instead of the path's delta.
    let final_delta = final_delta.map(|delta| MinFinalCltvExpiryDelta(delta.into()));
    fields.extend(final_delta.map(TaggedField::MinFinalCltvExpiryDelta).map(RawTaggedField::KnownSemantics));
    Ok(fields)
}

/// Checks for paths that cannot carry the payment. Some of them would make LND refuse the other paths too.
fn check(path: &PaymentPath, invoice: &BlindedInvoice) -> Result<(), &'static str> {
    if path.hops.is_empty()
        || path.hops.iter().any(|hop| hop.encrypted_data.is_empty())
        || keys(path).iter().any(|key| key.to_string() == LND_TARGET_KEY)
    {
        return Err(MALFORMED);
    }
    if path.cltv_delta > CLTV_DELTA_MAX - PADDING_BLOCKS {
        return Err(
            "a path could lock the funds for more than 2,016 blocks: ask the receiver for a BOLT 11 invoice",
        );
    }
    let part_msat = path.htlc_max_msat.min(invoice.amount_msat.0);
    if part_msat < path.htlc_min_msat || (part_msat < invoice.amount_msat.0 && !invoice.allows_mpp) {
        return Err("the amount is outside a path's limits: try another amount");
    }
    Ok(())
}

fn encode(path: &PaymentPath) -> Result<Vec<Fe32>, WrapError> {
    let mut bytes = Vec::new();
    bytes.extend(path.fee_base_msat.to_be_bytes());
    bytes.extend(path.fee_ppm.to_be_bytes());
    bytes.extend(path.cltv_delta.saturating_add(PADDING_BLOCKS).to_be_bytes());
    bytes.extend(path.htlc_min_msat.to_be_bytes());
    bytes.extend(path.htlc_max_msat.to_be_bytes());
    // The path has no features.
    bytes.extend(0_u16.to_be_bytes());
    bytes.extend(path.path_key.serialize());
    // A path whose count or lengths overflow is refused below.
    bytes.push(u8::try_from(path.hops.len()).unwrap_or(u8::MAX));
    for (position, hop) in path.hops.iter().enumerate() {
        let node = if position == 0 { path.first_node } else { hop.node_id };
        bytes.extend(node.serialize());
        let [.., high, low] = hop.encrypted_data.len().to_be_bytes();
        if hop.encrypted_data.len() < 0xfd {
            bytes.push(low);
        } else {
            bytes.extend([0xfd, high, low]);
        }
        bytes.extend_from_slice(&hop.encrypted_data);
    }
    let bytes_max = if path.hops.len() == 1 { SINGLE_HOP_BYTES_MAX } else { FIELD_BYTES_MAX };
    if bytes.len() > bytes_max {
        return Err(WrapError::PathTooLong { bytes: bytes.len(), bytes_max, hops: path.hops.len() });
    }
    Ok(field(BLINDED_PATH_TAG, &bytes.into_iter().bytes_to_fes().collect::<Vec<_>>()))
}

fn sign(raw: RawBolt11Invoice, rng: &mut impl Rng) -> Option<String> {
    let key = loop {
        let mut bytes = [0; 32];
        rng.fill_bytes(&mut bytes);
        if let Ok(key) = SecretKey::from_slice(&bytes) {
            break key;
        }
    };
    signed(raw, &key)
}

#[cfg(test)]
mod tests;
