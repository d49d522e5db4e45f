//! The text form of offers, as people paste it.

use super::parsed::{OfferError, ParsedOffer};
use crate::fields;
use bitcoin::bech32::NoChecksum;
use bitcoin::bech32::primitives::decode::CheckedHrpstring;
use muxd_common::input::shown::is_invisible;

/// The longest text that is parsed. The request for an offer of this length still fits into an onion message.
pub const TEXT_BYTES_MAX: usize = 16_384;

const PREFIX: &str = "lno1";
const ASK: &str = "ask the payee for an offer, which begins with lno1";

/// Returns the text of an offer's TLV stream.
#[must_use]
pub fn text(encoded: &[u8]) -> String {
    fields::bech32(PREFIX, encoded)
}

/// Returns whether `text` is meant as an offer, even a damaged one. A URI that also has a BOLT 11 payment request is
/// not, because that request can be paid only once.
#[must_use]
pub fn looks_like_offer(text: &str) -> bool {
    let text =
        cleaned(&text[..text.floor_char_boundary(TEXT_BYTES_MAX)]).replace('+', "").to_ascii_lowercase();
    without_uri(&text).starts_with(PREFIX) && !parameter(&text, "lightning").is_some_and(is_bolt11)
}

/// Parses any node's offer. Accepts upper case, line breaks, `+` between parts, quotes, and a `lightning:` or
/// `bitcoin:` URI.
///
/// # Errors
/// [`OfferError`], which names the actual format if it is recognized.
pub fn parse(text: &str) -> Result<ParsedOffer, OfferError> {
    ParsedOffer::decode(&bytes(text)?)
}

/// Returns the TLV stream of an offer's text.
pub(super) fn bytes(text: &str) -> Result<Vec<u8>, OfferError> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(OfferError::TooLong(TEXT_BYTES_MAX));
    }
    let text = cleaned(text);
    let parts = without_uri(&text);
    let joined = parts.replace('+', "");
    let lower = joined.to_ascii_lowercase();
    if !lower.starts_with(PREFIX) {
        return Err(related_format(&lower));
    }
    if joined != lower && joined != joined.to_ascii_uppercase() {
        return Err(OfferError::MixedCase);
    }
    let checked = CheckedHrpstring::new::<NoChecksum>(&lower).map_err(|_| OfferError::Damaged)?;
    let bytes: Vec<u8> = checked.byte_iter().collect();
    // Encoding the bytes again detects wrong padding and a second separator.
    if self::text(&bytes) != lower || parts.split('+').any(str::is_empty) {
        return Err(OfferError::Damaged);
    }
    Ok(bytes)
}

/// Removes whitespace, surrounding punctuation and quotes, including those between the strings of a TXT record.
fn cleaned(text: &str) -> String {
    let is_noise = |c: char| c.is_whitespace() || is_invisible(c) || "\"'`“”„‘’«»\u{ad}".contains(c);
    text.replace(is_noise, "").trim_matches(['<', '>', '(', ')', '.', ',', ';']).to_owned()
}

fn without_uri(text: &str) -> &str {
    let is_known =
        |scheme: &str| ["lightning", "bitcoin"].iter().any(|known| scheme.eq_ignore_ascii_case(known));
    let Some((_, rest)) = text.split_once(':').filter(|(scheme, _)| is_known(scheme)) else {
        return text;
    };
    let address = rest.split_once('?').map_or(rest, |(address, _)| address).trim_matches('/');
    parameter(rest, "lno").or_else(|| parameter(rest, "lightning")).unwrap_or(address)
}

fn parameter<'a>(uri: &'a str, name: &str) -> Option<&'a str> {
    let mut parameters = uri.split_once('?')?.1.split('&').filter_map(|parameter| parameter.split_once('='));
    parameters.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}

fn is_bolt11(lower: &str) -> bool {
    ["lnbc", "lntb", "lnsb"].iter().any(|prefix| lower.starts_with(prefix))
}

fn related_format(lower: &str) -> OfferError {
    let (what, remedy) = if lower.starts_with("lni1") {
        ("a BOLT 12 invoice", "pay the payment request that was fetched with it")
    } else if lower.starts_with("lnr1") {
        ("a BOLT 12 invoice request or refund", ASK)
    } else if lower.starts_with("lnurl") {
        ("an LNURL", ASK)
    } else if lower.contains('@') {
        ("a BIP 353 name or a Lightning address", ASK)
    } else if is_bolt11(lower) {
        ("a BOLT 11 payment request", "pay it directly")
    } else {
        return OfferError::Nothing;
    };
    OfferError::Other { what, remedy }
}
