//! The DNS record that gives an offer a name (BIP 353).

/// Limits of DNS.
const LABEL_BYTES_MAX: usize = 63;
const NAME_BYTES_MAX: usize = 253;
const STRING_BYTES_MAX: usize = 255;

/// The reason why a text is not a BIP 353 name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// A part is missing.
    #[error("a BIP 353 name has the form NAME@DOMAIN, such as tips@example.com")]
    Form,
    /// A character is not valid in DNS.
    #[error(
        "a BIP 353 name can contain only a-z, 0-9, '-', '_' and '.' around its '@': write other letters in Punycode"
    )]
    Character,
    /// The name is not valid in DNS.
    #[error(
        "this BIP 353 name is too long: DNS allows {LABEL_BYTES_MAX} characters between dots, and {NAME_BYTES_MAX} for the record's name"
    )]
    Length,
}

/// Returns the line of a zone file that publishes `offer`, a result of [`super::text`], under `address`.
///
/// # Errors
/// `address` is not a valid NAME@DOMAIN.
pub fn bip353_record(address: &str, offer: &str) -> Result<String, AddressError> {
    let address = address.trim().trim_start_matches('₿').trim_end_matches('.').to_ascii_lowercase();
    let (user, domain) = address.split_once('@').ok_or(AddressError::Form)?;
    let name = format!("{user}.user._bitcoin-payment.{domain}");
    if name.split('.').any(str::is_empty) {
        return Err(AddressError::Form);
    }
    if !name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)) {
        return Err(AddressError::Character);
    }
    if name.len() > NAME_BYTES_MAX || name.split('.').any(|label| label.len() > LABEL_BYTES_MAX) {
        return Err(AddressError::Length);
    }
    let uri = format!("bitcoin:?lno={offer}");
    let strings: Vec<_> =
        uri.as_bytes().chunks(STRING_BYTES_MAX).map(|part| format!("\"{}\"", part.escape_ascii())).collect();
    Ok(format!("{name}. 3600 IN TXT {}", strings.join(" ")))
}
