//! Parses the texts that say where to get an invoice: Lightning addresses, BIP 353 names and LNURLs.

use super::payment_request::bare;
use bitcoin::bech32::primitives::decode::UncheckedHrpstring;
use bitcoin::bech32::{Bech32, Checksum};

/// The longest address, as for email.
const ADDRESS_BYTES_MAX: usize = 254;

/// Where to get an invoice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PayLink {
    /// `user@domain`, in lower case. The domain can have a port.
    Address {
        user: String,
        domain: String,
        /// Whether it had the prefix `₿`, which only a BIP 353 name has.
        is_dns_only: bool,
    },
    /// The URL of an LNURL.
    Url(String),
}

/// The reason why an address or an LNURL is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PayLinkError {
    #[error(
        "this address is malformed: use one like name@example.com, with an international domain in Punycode"
    )]
    Address,
    #[error("a character of this LNURL is wrong or missing: copy the whole LNURL again")]
    Damaged,
    #[error("this is a node's address, which cannot be paid: ask for an invoice")]
    Node,
}

/// Bech32 without its limit on the length.
enum LongBech32 {}

impl Checksum for LongBech32 {
    type MidstateRepr = u32;
    const CODE_LENGTH: usize = usize::MAX;
    const CHECKSUM_LENGTH: usize = Bech32::CHECKSUM_LENGTH;
    const GENERATOR_SH: [u32; 5] = Bech32::GENERATOR_SH;
    const TARGET_RESIDUE: u32 = Bech32::TARGET_RESIDUE;
}

/// Parses an address or an LNURL, also inside a `lightning:` or `bitcoin:` URI. Returns `None` for any other format.
///
/// # Errors
/// The text is meant as one of these, but is invalid.
pub fn parse_pay_link(text: &str) -> Result<Option<PayLink>, PayLinkError> {
    let text = bare(text);
    let lower = text.to_ascii_lowercase();
    // LUD-01's fallback: a web page's URL with the parameter `lightning`.
    let in_url =
        lower.split(['?', '&', '#']).skip(1).find_map(|parameter| parameter.strip_prefix("lightning="));
    let lower = in_url.filter(|_| lower.starts_with("http")).unwrap_or(&lower);
    if lower.starts_with("lnurlp://") {
        return Ok(text.split_once("://").map(|(_, rest)| PayLink::Url(format!("https://{rest}"))));
    }
    let address = lower.replace("%40", "@");
    if let Some((user, domain)) = address.split_once('@') {
        let plain = user.trim_start_matches('₿');
        if plain.len() == 66 && plain.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(PayLinkError::Node);
        }
        let has_only = |part: &str, marks: &[u8]| {
            part.starts_with(|first: char| first != '.')
                && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || marks.contains(&byte))
        };
        if !has_only(plain, b"-_.+") || !has_only(domain, b"-.:") || address.len() > ADDRESS_BYTES_MAX {
            return Err(PayLinkError::Address);
        }
        return Ok(Some(PayLink::Address {
            user: plain.into(),
            domain: domain.into(),
            is_dns_only: plain != user,
        }));
    }
    if !lower.starts_with("lnurl1") {
        return Ok(None);
    }
    let checked = UncheckedHrpstring::new(lower)
        .ok()
        .and_then(|one| one.validate_and_remove_checksum::<LongBech32>().ok());
    let url = checked.and_then(|one| String::from_utf8(one.byte_iter().collect()).ok());
    url.map(|url| Some(PayLink::Url(url))).ok_or(PayLinkError::Damaged)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bitcoin::bech32::{Hrp, encode_upper};
    use proptest::prelude::*;

    fn address(user: &str, is_dns_only: bool) -> Option<PayLink> {
        Some(PayLink::Address { user: user.into(), domain: "pay.example".into(), is_dns_only })
    }

    #[test]
    fn addresses_and_lnurls_are_parsed_as_customers_paste_them() {
        let lnurl =
            encode_upper::<Bech32>(Hrp::parse("lnurl").unwrap(), b"https://pay.example/p?Id=7").unwrap();
        let url = Some(PayLink::Url("https://pay.example/p?Id=7".into()));
        for (text, expected) in [
            (" <Tips@Pay.Example>.\n".to_owned(), address("tips", false)),
            ("lightning:tips+table5@pay.example".into(), address("tips+table5", false)),
            ("bitcoin:?lightning=tips%40pay.example".into(), address("tips", false)),
            ("₿tips@pay.example".into(), address("tips", true)),
            (format!("LIGHTNING:{lnurl}"), url.clone()),
            (format!("bitcoin:bc1qxyz?amount=1&lightning={lnurl}"), url.clone()),
            (format!("https://pay.example/tip?table=5&lightning={lnurl}"), url.clone()),
            ("lnurlp://pay.example/p?Id=7".into(), url),
            ("lnbc1xyz".into(), None),
            ("bitcoin:bc1qxyz?label=a@b.example&lightning=lnbc1xyz".into(), None),
        ] {
            assert_eq!(parse_pay_link(&text), Ok(expected), "{text}");
        }
        assert_eq!(parse_pay_link(&lnurl[..lnurl.len() - 1]), Err(PayLinkError::Damaged));
        assert_eq!(
            parse_pay_link(&format!("{}@node.example:9735", "02".repeat(33))),
            Err(PayLinkError::Node)
        );
        for text in [
            "@pay.example",
            "tips@",
            "a/../b@pay.example",
            "a@b@pay.example",
            "a@café.example",
            "a@pay.example/x",
        ] {
            assert_eq!(parse_pay_link(text), Err(PayLinkError::Address), "{text}");
        }
    }

    proptest! {
        #![proptest_config(crate::input::seeded())]
        #[test]
        fn an_address_never_has_a_character_that_changes_its_url(text in "(lnurl1|₿)?[ -~é]{0,6}@?[ -~]{0,6}") {
            if let Ok(Some(PayLink::Address { user, domain, .. })) = parse_pay_link(&text) {
                prop_assert!(!(user + &domain).contains(['/', '?', '#', '@', '%', '\\']));
            }
        }
    }
}
