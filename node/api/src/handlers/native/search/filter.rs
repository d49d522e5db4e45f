//! Matches invoices and outgoing payments against a text, an amount and a period.

use crate::handlers::shared::error::ApiError;
use mux_raft::machine::cluster::clock::Calendar;
use mux_raft::machine::model::{Annotation, Invoice};
use mux_raft::machine::sending::OutgoingPayment;
use mux_raft::types::{LogTimeMs, Msat, PaymentHash};
use muxd_common::input::identifier::parse_identifier;
use muxd_common::input::payment_request::without_prefix;
use muxd_replica::payout_causes::description;
use std::ops::Range;

const TEXT_BYTES_MAX: usize = 1_024;

/// Fewer digits, such as an order number, would match unrelated hashes.
const HASH_DIGITS_MIN: usize = 6;

/// A shorter start of a payment request has little more than its network and amount.
const REQUEST_CHARS_MIN: usize = 16;

/// What a record must match to be listed.
#[derive(Clone)]
pub(in crate::handlers) struct Filter {
    text: Option<SearchText>,
    /// 0 matches every amount.
    amount_msat: u64,
    period: Range<u64>,
    calendar: Calendar,
}

impl Filter {
    /// The arguments are as in `SearchRequest`.
    pub(in crate::handlers) fn new(
        text: &str,
        amount_msat: u64,
        from_ms: u64,
        to_ms: u64,
        calendar: Calendar,
    ) -> Result<Self, ApiError> {
        if to_ms != 0 && from_ms >= to_ms {
            return Err(ApiError::Invalid("the period is empty: its start must be before its end".into()));
        }
        let period = from_ms..if to_ms == 0 { u64::MAX } else { to_ms };
        Ok(Self { text: SearchText::parse(text)?, amount_msat, period, calendar })
    }

    /// Returns whether there is a text or an amount, which few records may match.
    pub(in crate::handlers) fn is_search(&self) -> bool {
        self.text.is_some() || self.amount_msat != 0
    }

    /// Returns the range of log time that holds the period.
    pub(in crate::handlers) fn span(&self) -> Range<LogTimeMs> {
        self.calendar.span(&self.period)
    }

    /// Returns the log time from which all records are after the period, if the period has an end.
    pub(in crate::handlers) fn end_ms(&self) -> Option<LogTimeMs> {
        (self.period.end != u64::MAX).then(|| self.span().end)
    }

    /// Returns whether this log time and all earlier ones are before the period. A date is never after its log time.
    pub(in crate::handlers) fn is_past(&self, time_ms: LogTimeMs) -> bool {
        time_ms < self.period.start
    }

    pub(in crate::handlers) fn covers(&self, time_ms: LogTimeMs) -> bool {
        self.period.contains(&self.calendar.date(time_ms))
    }

    /// Matches the amount and the text. The text can also match the id of the invoice's offer, and the payer's note.
    pub(in crate::handlers) fn matches_invoice(&self, invoice: &Invoice) -> bool {
        let paid = invoice.set.as_ref().map_or(Msat(0), |set| set.sum_msat);
        self.matches_amount(&[invoice.terms.amount_msat, paid, invoice.received_msat])
            && self.text.as_ref().is_none_or(|text| {
                text.matches(&invoice.hash.0, &invoice.description)
                    || text.starts_request(&invoice.payment_request)
                    || text.is_in(invoice.annotation.as_deref())
                    || invoice
                        .offer_payment
                        .as_ref()
                        .is_some_and(|paid| text.matches(&paid.offer.0, &paid.note))
            })
    }

    /// Matches the amount and the text. This may decode the payment request, which is slow.
    pub(in crate::handlers) fn matches_payment(&self, payment: &OutgoingPayment) -> bool {
        let fee_msat = payment.success().filter(|paid| !paid.is_foreign).map_or(0, |paid| paid.fee_msat.0);
        self.matches_amount(&[payment.amount_msat, Msat(payment.amount_msat.0.saturating_add(fee_msat))])
            && self.text.as_ref().is_none_or(|text| {
                text.starts_request(&payment.order.payment_request)
                    || text.is_in(payment.annotation())
                    || payment
                        .details
                        .recipient
                        .as_ref()
                        .is_some_and(|name| text.matches(&[], &name.to_string()))
                    || text.matches(&payment.hash.0, &description(payment).unwrap_or_default())
            })
    }

    fn matches_amount(&self, amounts: &[Msat]) -> bool {
        // Wallets round to whole satoshis, in either direction.
        let tolerance = if self.amount_msat.is_multiple_of(1_000) { 999 } else { 0 };
        self.amount_msat == 0 || amounts.iter().any(|amount| amount.0.abs_diff(self.amount_msat) <= tolerance)
    }
}

/// A part of a description, or the start of a payment hash or payment request, in lower case.
#[derive(Clone)]
struct SearchText(String);

impl SearchText {
    /// Returns `None` for a blank text.
    fn parse(text: &str) -> Result<Option<Self>, ApiError> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(ApiError::Invalid(format!(
                "search is too long: the limit is {TEXT_BYTES_MAX} bytes"
            )));
        }
        let text = text.trim();
        // REST returns hashes in Base64.
        if let (true, Ok(hash)) = (text.ends_with('='), parse_identifier::<PaymentHash>(text)) {
            return Ok(Some(Self(hash.to_string())));
        }
        // A shortened hash is displayed with an ellipsis.
        let start = text.strip_suffix('…').or_else(|| text.strip_suffix("..."));
        let text = start.filter(|start| !start.is_empty()).unwrap_or(text);
        Ok((!text.is_empty()).then(|| Self(text.to_lowercase())))
    }

    fn starts_request(&self, payment_request: &str) -> bool {
        let start = without_prefix(&self.0);
        start.len() >= REQUEST_CHARS_MIN
            && payment_request.get(..start.len()).is_some_and(|own| own.eq_ignore_ascii_case(start))
    }

    fn is_in(&self, annotation: Option<&Annotation>) -> bool {
        annotation.is_some_and(|one| {
            one.metadata.values().chain([&one.reference]).any(|text| self.matches(&[], text))
        })
    }

    fn matches(&self, id: &[u8], text: &str) -> bool {
        text.to_lowercase().contains(&self.0) || (self.0.len() >= HASH_DIGITS_MIN && self.starts_id(id))
    }

    fn starts_id(&self, id: &[u8]) -> bool {
        let mut digits = id.iter().flat_map(|byte| [byte >> 4, byte & 15]).map(u32::from);
        self.0.chars().all(|digit| digit.to_digit(16).is_some_and(|digit| digits.next() == Some(digit)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_matches_part_of_a_description_or_a_hash_prefix() {
        let matches = |text| SearchText::parse(text).unwrap().unwrap().matches(&[0xab; 32], "Café order 7");
        for text in [
            " CAFÉ ",
            "order 7",
            "ababababab…",
            "ABABABA...",
            "ababab",
            "q6urq6urq6urq6urq6urq6urq6urq6urq6urq6urq6s=",
        ] {
            assert!(matches(text), "{text}");
        }
        for text in ["abab", "bababa", "order 8", "…"] {
            assert!(!matches(text), "{text}");
        }
        assert!(SearchText::parse(" ").unwrap().is_none());
        assert!(SearchText::parse(&"a".repeat(TEXT_BYTES_MAX + 1)).is_err());
    }
}
