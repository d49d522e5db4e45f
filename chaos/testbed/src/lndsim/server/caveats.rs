//! The first-party caveats that a client has added to a macaroon, in the version 2 format of libmacaroons.

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

/// The field type of a caveat's condition.
const IDENTIFIER: u8 = 2;
/// What precedes the signature: the end of the caveats, and the signature's field type and length.
pub(super) const BEFORE_SIGNATURE: [u8; 3] = [0, 6, 32];

/// Returns the conditions that were added to `original`, or `None` if `macaroon` was not derived from it.
pub(super) fn added_to<'a>(original: &[u8], macaroon: &'a [u8]) -> Option<Vec<&'a str>> {
    let (head, signature) = original.split_last_chunk::<32>()?;
    let mut rest = macaroon.strip_prefix(head.strip_suffix(&BEFORE_SIGNATURE)?)?;
    let (mut signature, mut conditions) = (*signature, Vec::new());
    // A length above 127 would need a longer varint, but no condition that the node understands is that long.
    while let [IDENTIFIER, length @ 0..=127, tail @ ..] = rest {
        let (condition, tail) = tail.split_at_checked(usize::from(*length))?;
        let mac = Hmac::<Sha256>::new_from_slice(&signature).ok()?;
        signature = mac.chain_update(condition).finalize().into_bytes().into();
        conditions.push(std::str::from_utf8(condition).ok()?);
        rest = tail.strip_prefix(&[0])?;
    }
    (rest.strip_prefix(&BEFORE_SIGNATURE)? == signature).then_some(conditions)
}

/// Checks a condition against the node's clock, with the error texts of the bakery's checkers.
pub(super) fn check(condition: &str, now_ms: u64) -> Result<(), String> {
    let end = condition.strip_prefix("time-before ").map(|text| OffsetDateTime::parse(text, &Rfc3339));
    let problem = match end {
        Some(Ok(end)) if i128::from(now_ms) * 1_000_000 < end.unix_timestamp_nanos() => return Ok(()),
        Some(Ok(_)) => "macaroon has expired",
        Some(Err(_)) => "cannot parse the time",
        None => "caveat not recognized",
    };
    Err(format!("caveat {condition:?} not satisfied: {problem}"))
}
