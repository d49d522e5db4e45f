//! Parses pasted BOLT 11 payment requests, and recognizes other formats that users paste by mistake.

use super::foreign_invoice::{ForeignInvoice, ForeignInvoiceError};
use super::shown::is_invisible;
use bitcoin::Address;
use bitcoin::address::NetworkUnchecked;
use lightning_invoice::Bolt11ParseError;

/// The hint for text that does not look like a payment request for any network.
const BEGINNING: &str = "a payment request begins with lnbc (on test networks with lntb, lntbs or lnbcrt)";

/// URI schemes that can wrap a payment request or a related format.
const SCHEMES: [&str; 2] = ["lightning", "bitcoin"];

/// Prefixes of an LNURL (LUD-01, LUD-17).
const LNURL: [&str; 2] = ["lnurl", "keyauth:"];

/// Numbers of hexadecimal digits in a hash or preimage, and in a node's public key.
const HASH_DIGITS: usize = 64;
const PUBKEY_DIGITS: usize = 66;

/// The reason why a text is not a valid payment request. The message never quotes the text, which may be a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PaymentRequestError {
    /// The text is empty or contains only whitespace.
    #[error("the payment request is empty")]
    Empty,
    /// The text is in a related format, such as an LNURL or an on-chain address.
    #[error("this is {what}, not a payment request: {remedy}")]
    Other {
        /// The name of the format.
        what: &'static str,
        /// The suggested action.
        remedy: &'static str,
    },
    /// The text starts like a payment request, but its bech32 encoding or checksum is invalid.
    #[error("a character of this payment request is wrong or missing: copy the whole payment request again")]
    Damaged,
    /// The encoding is intact, but the content violates BOLT 11.
    #[error("this payment request cannot be paid: {0}")]
    Invalid(String),
    /// The text is not in any recognized format.
    #[error("this is not a payment request: {BEGINNING}")]
    Nothing,
}

/// Parses any node's payment request. Accepts upper case, line breaks, a `lightning:` prefix and a `bitcoin:` URI.
///
/// # Errors
/// Returns [`PaymentRequestError`], which names the actual format if it is recognized.
pub fn parse_foreign_invoice(text: &str) -> Result<ForeignInvoice, PaymentRequestError> {
    let (pasted, text) = (text, bare(text));
    // Normalizing the case is safe, because the checksum detects any other change.
    let lower = text.to_lowercase();
    let wrong = match lower.parse() {
        Ok(invoice) => return Ok(invoice),
        Err(wrong) => wrong,
    };
    if let Some(error) = bolt12_error(pasted) {
        return Err(error);
    }
    if text.is_empty() {
        return Err(PaymentRequestError::Empty);
    }
    if let Some((what, remedy)) = related_format(&text, &lower) {
        return Err(PaymentRequestError::Other { what, remedy });
    }
    Err(match wrong {
        _ if !lower.starts_with("ln") => PaymentRequestError::Nothing,
        ForeignInvoiceError::Syntax(Bolt11ParseError::Bech32Error(_)) => PaymentRequestError::Damaged,
        wrong => PaymentRequestError::Invalid(wrong.to_string()),
    })
}

/// Returns what to do instead, if a BOLT 12 text was given as a payment request.
#[must_use]
pub fn bolt12_error(text: &str) -> Option<PaymentRequestError> {
    let lower = text.to_lowercase();
    let (what, remedy) = match bare(&lower).get(..4) {
        Some("lni1") => ("a BOLT 12 invoice", "pay the `payment_request` that was fetched with it"),
        Some("lnr1") => ("a BOLT 12 refund", "ask the payee for an offer or a BOLT 11 invoice"),
        prefix if prefix == Some("lno1") || lower.contains("lno=lno1") => (
            "a BOLT 12 offer",
            "fetch a payment request for it with `muxcli offer fetch` or mux.v1.OfferService/FetchInvoice",
        ),
        _ => return None,
    };
    Some(PaymentRequestError::Other { what, remedy })
}

/// Strips surrounding whitespace, and a `lightning:` prefix in any letter case.
#[must_use]
pub fn without_prefix(text: &str) -> &str {
    let text = text.trim();
    match text.split_once(':') {
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("lightning") => rest.trim_start_matches('/'),
        _ => text,
    }
}

/// Strips whitespace, surrounding punctuation and a URI wrapper.
pub(super) fn bare(text: &str) -> String {
    let around = |c: char| matches!(c, '"' | '\'' | '`' | '<' | '>' | '(' | ')' | '.' | ',' | ';');
    let text: String = text.chars().filter(|c| !c.is_whitespace() && !is_invisible(*c)).collect();
    let text = text.trim_matches(around);
    let rest = match text.split_once(':') {
        Some((scheme, rest)) if SCHEMES.iter().any(|known| scheme.eq_ignore_ascii_case(known)) => rest,
        _ => return text.to_owned(),
    };
    let (address, parameters) = rest.trim_start_matches('/').split_once('?').unwrap_or((rest, ""));
    // A BIP 21 URI can contain both an on-chain address and a payment request.
    let lightning = parameters.split('&').filter_map(|parameter| parameter.split_once('='));
    let mut lightning = lightning.filter(|(name, _)| name.eq_ignore_ascii_case("lightning"));
    lightning.next().map_or(address, |(_, request)| request).trim_start_matches('/').to_owned()
}

/// Recognizes a format that is mistaken for a payment request, and returns its name and a remedy. `lower` is `text` in
/// lower case.
fn related_format(text: &str, lower: &str) -> Option<(&'static str, &'static str)> {
    let is_hex = |text: &str| text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let begins = |beginnings: &[&str]| beginnings.iter().any(|beginning| lower.starts_with(beginning));
    let (user, host) = lower.split_once('@').unwrap_or((lower, ""));
    if begins(&LNURL) || begins(&["http"]) && lower.contains("lightning=lnurl") {
        return Some(("an LNURL", "use a wallet to fetch a payment request from it"));
    }
    if user.len() == PUBKEY_DIGITS && is_hex(user) {
        return Some(("a node's public key", "ask the payee for an invoice"));
    }
    if !host.is_empty() {
        return Some(("a Lightning address", "use a wallet to fetch a payment request from it"));
    }
    if lower.len() == HASH_DIGITS && is_hex(lower) {
        return Some((
            "a hash or a preimage",
            "use `muxcli invoice show` to look up an invoice by its payment hash",
        ));
    }
    if begins(&["bc1", "tb1", "bcrt1", "sb1"]) || text.parse::<Address<NetworkUnchecked>>().is_ok() {
        return Some(("an on-chain address", "pay it with an on-chain wallet"));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::seeded;
    use proptest::prelude::*;

    /// From BOLT 11's examples: "Please consider supporting this project".
    const DONATION: &str = "lnbc1pvjluezsp5zyg3zyg3zyg3zyg3zyg3zyg3zyg3zyg3zyg3zyg3zyg3zyg3zygspp5qqqsyqcyq5rqwzqfqqqsyqcyq5rqwzqfqqqsy\
                            qcyq5rqwzqfqypqdpl2pkx2ctnv5sxxmmwwd5kgetjypeh2ursdae8g6twvus8g6rfwvs8qun0dfjkxaq9qrsgq357wnc5r2ueh7ck6q93\
                            dj32dlqnls087fxdwk8qakdyafkq3yap9us6v52vjjsrvywa6rt52cm9r9zqt8r2t7mlcwspyetp5h2tztugp9lfyql";

    #[test]
    fn a_payment_request_is_parsed_despite_uri_prefixes_case_quotes_and_line_breaks() {
        let expected = DONATION.parse::<ForeignInvoice>().unwrap();
        let (first, last) = DONATION.split_at(70);
        for text in [
            DONATION.to_owned(),
            DONATION.to_uppercase(),
            format!("lightning:{DONATION}"),
            format!("LIGHTNING://{}\n", DONATION.to_uppercase()),
            format!("  \"{first}\r\n   {last}\u{200b}\" \n"),
            DONATION.replacen('l', "L", 1),
            format!("bitcoin:1RustyRX2oai4EYYDpQGWvEL62BBGqN9T?amount=0.01&lightning={DONATION}&label=x"),
        ] {
            assert_eq!(parse_foreign_invoice(&text).as_ref(), Ok(&expected), "{text}");
        }
    }

    #[test]
    fn the_error_for_text_that_is_not_a_payment_request_names_the_kind_of_text() {
        let key = format!("02{}", "ab".repeat(32));
        let lnurl = "LNURL1DP68GURN8GHJ7UM9WFMXJCM99E3K7MF0V9CXJ0M385EKVCENXC6R2C35XVUKXEFCV5MKVV34X5EKZD3EV56NYD3HXQURZEPEXEJXXEPNXSCRVWFNV9NXZCN9XQ6XYEFHVGCXXCMYXYMNSERXFQ5FNS";
        for (text, expected) in [
            ("", "the payment request is empty"),
            (lnurl, "this is an LNURL"),
            (&format!("lightning:{lnurl}"), "this is an LNURL"),
            ("lnurlp://shop.example/pay", "this is an LNURL"),
            (&format!("https://shop.example/?lightning={lnurl}"), "this is an LNURL"),
            ("alice@shop.example", "this is a Lightning address"),
            (
                "lno1pg257enxv4ezqcneype82um50ynhxgrwdajx283qfwdpl28qqmc78ymlvhmxcsywdk5wrjnj36jryg488qwlrnzyjczlqs85ck65ycmkdk92smwt9zuewdzfe7v4aavvaz5kgv9mkk63v3s0ge0f099kssh3yc95qztx504hu92hnx8ctzhtt08pgk0texz0509tk",
                "BOLT 12",
            ),
            ("bitcoin:?lno=lno1pg257", "muxcli offer fetch"),
            ("LNI1QQG", "this is a BOLT 12 invoice"),
            ("bc1qar0srrr7xfkvy5l643lydnw9re59gtzzwf5mdq", "this is an on-chain address"),
            ("bitcoin:bc1qar0srrr7xfkvy5l643lydnw9re59gtzzwf5mdq?amount=1", "this is an on-chain address"),
            ("1RustyRX2oai4EYYDpQGWvEL62BBGqN9T", "this is an on-chain address"),
            (&format!("{key}@alice.example:9735"), "this is a node's public key"),
            (&key, "this is a node's public key"),
            (&"ab".repeat(32), "this is a hash or a preimage"),
            (&DONATION[..DONATION.len() - 1], "wrong or missing"),
            (&DONATION.replacen("pvj", "pvk", 1), "wrong or missing"),
            ("abandon abandon ability", "this is not a payment request: a payment request begins with lnbc"),
        ] {
            let error = parse_foreign_invoice(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
            assert!(text.is_empty() || !error.contains(text), "it may be a secret: {error}");
        }
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn parsing_arbitrary_text_never_panics(text in any::<String>(), at in 0..DONATION.len(), with in any::<char>()) {
            let _ = parse_foreign_invoice(&text);
            let mut damaged: String = DONATION.to_owned();
            damaged.replace_range(at..=at, &with.to_string());
            let _ = parse_foreign_invoice(&damaged);
            let _ = parse_foreign_invoice(&format!("lightning:{text}"));
        }
    }
}
