//! The reasons why a fetch yields no invoice.

use crate::fields;
use crate::signature::Violation;
use lightning::util::ser::{BigSize, Readable};
use muxd_common::input::shown;
use muxd_lightning::keys::Network;
use muxd_lightning::onion::message::TlvStream;

/// The most that is kept of a payee's reason.
const REASON_BYTES_MAX: usize = 256;
const ASK: &str = "ask the payee for another offer or a BOLT 11 invoice";

/// The reason why a request cannot be built, or why its reply cannot be paid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FetchError {
    /// The offer does not list the cluster's chain.
    #[error("this offer is for {offer}, but the cluster runs on {cluster}: {ASK}")]
    Network {
        /// The name of the offer's network.
        offer: &'static str,
        /// The cluster's network.
        cluster: Network,
    },
    /// The offer's expiry has passed.
    #[error("this offer has expired: {ASK}")]
    OfferExpired,
    /// The note exceeds this limit.
    #[error("the note is too long: shorten it to {0} bytes")]
    Note(usize),
    /// The offer is for a single item.
    #[error("this offer has no quantity: leave the quantity out")]
    NoQuantity,
    /// The quantity is zero or exceeds this limit.
    #[error("this offer needs a quantity from 1 to {0}")]
    Quantity(u64),
    /// Neither the offer nor the caller has an amount.
    #[error("this offer has no amount: specify the amount to pay")]
    NoAmount,
    /// The amount is below this price.
    #[error("this offer asks for {0} msat in total: raise the amount, or leave it out")]
    AmountTooLow(u64),
    /// The total is impossible.
    #[error("the total exceeds 21 million bitcoin: lower the amount or the quantity")]
    AmountTooHigh,
    /// LDK refused to sign the request.
    #[error("the request for this offer is invalid, because {0}: {ASK}")]
    Request(Violation),
    /// The payee sent an `invoice_error`. Its text is shortened and escaped.
    #[error("the payee refused the request: \"{0}\"")]
    Refused(String),
    /// The invoice violates BOLT 12.
    #[error("the payee's invoice is invalid, because {0}: {ASK}")]
    Invalid(Violation),
    /// The reply is not an invoice with exactly the request's fields and amount.
    #[error("the payee's reply does not match the request: {ASK}")]
    Mismatch,
    /// The signer is not the node that was asked.
    #[error("the invoice is not signed by the node that was asked: {ASK}")]
    Signer,
    /// The invoice's expiry has passed.
    #[error("the payee's invoice has already expired: check the replicas' clocks, and try again")]
    InvoiceExpired,
    /// An unknown even feature bit is set.
    #[error("the payee's invoice requires an unsupported feature: {ASK}")]
    Features,
    /// Every path requires an unknown feature or excludes the amount.
    #[error("the payee's invoice has no usable path for this amount: {ASK}")]
    NoPath,
}

impl FetchError {
    /// Reads an `invoice_error` in BOLT 12's encoding, or with the length prefix that LDK 0.2.7 and earlier write.
    pub(super) fn refused(bytes: &[u8]) -> Self {
        let text = |stream: &[u8]| {
            Some(String::from_utf8_lossy(TlvStream::decode(stream)?.get(fields::ERROR_TEXT)?).into_owned())
        };
        let prefixed = || {
            let mut rest = bytes;
            let BigSize(length) = Readable::read(&mut rest).ok()?;
            text(rest).filter(|_| length == rest.len() as u64)
        };
        let reason = text(bytes).or_else(prefixed).unwrap_or_default();
        Self::Refused(shown::line(&shorten(&reason)).into_owned())
    }
}

/// Omits the encoded request, which CLN puts before its reason, and then the middle of a text that is still too long.
fn shorten(reason: &str) -> String {
    let text = match reason.split_once("lnr1") {
        Some((before, request)) => {
            format!("{before}lnr1…{}", request.trim_start_matches(|c: char| c.is_ascii_alphanumeric()))
        }
        None => reason.to_owned(),
    };
    if text.len() <= REASON_BYTES_MAX {
        return text;
    }
    let half = REASON_BYTES_MAX / 2;
    let (head, tail) = (text.floor_char_boundary(half), text.ceil_char_boundary(text.len() - half));
    format!("{}…{}", &text[..head], &text[tail..])
}
