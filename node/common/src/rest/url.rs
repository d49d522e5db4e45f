//! Decodes percent escapes and query parameters like Go's `net/url`.

use anyhow::{anyhow, bail};

/// The maximum number of parameters in a query.
pub(crate) const PARAMETERS_MAX: usize = 100;

/// Decodes percent escapes, such as `%41` to `A`. If `plus` is true, also decodes `+` to a space.
///
/// # Errors
/// An escape is invalid, or the result is not UTF-8.
pub fn unescape(text: &str, plus: bool) -> anyhow::Result<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        rest = after;
        match first {
            b'%' => {
                let byte = rest.first_chunk::<2>().and_then(|digits| {
                    let mut byte = [0];
                    hex::decode_to_slice(digits, &mut byte).ok().map(|()| byte[0])
                });
                let Some(byte) = byte else {
                    let digits: String = String::from_utf8_lossy(rest).chars().take(2).collect();
                    bail!("invalid URL escape {:?}", format!("%{digits}"));
                };
                bytes.push(byte);
                rest = rest.get(2..).unwrap_or_default();
            }
            b'+' if plus => bytes.push(b' '),
            other => bytes.push(*other),
        }
    }
    String::from_utf8(bytes).map_err(|_| anyhow!("the URL contains invalid UTF-8"))
}

/// Returns each parameter name with its values, in order of first appearance.
pub fn parameters(query: &str) -> anyhow::Result<Vec<(String, Vec<String>)>> {
    let mut all: Vec<(String, Vec<String>)> = Vec::new();
    for (count, one) in query.split('&').filter(|one| !one.is_empty()).enumerate() {
        if count >= PARAMETERS_MAX {
            bail!("more than {PARAMETERS_MAX} query parameters");
        }
        if one.contains(';') {
            bail!("invalid semicolon separator in query");
        }
        let (name, value) = one.split_once('=').unwrap_or((one, ""));
        let (name, value) = (unescape(name, true)?, unescape(value, true)?);
        match all.iter_mut().find(|(known, _)| *known == name) {
            Some((_, values)) => values.push(value),
            None => all.push((name, vec![value])),
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_url_escapes_are_decoded_and_invalid_ones_are_refused() {
        assert_eq!(unescape("a%20b+c%2Fé", false).unwrap(), "a b+c/é");
        assert_eq!(unescape("a+b", true).unwrap(), "a b");
        assert_eq!(unescape("%zz1", true).unwrap_err().to_string(), "invalid URL escape \"%zz\"");
        for wrong in ["%", "%4", "%+1", "%é", "%ff"] {
            assert!(unescape(wrong, true).is_err(), "{wrong}");
        }
    }

    #[test]
    fn query_parameters_are_grouped_by_name_and_limited_in_number() {
        let read = parameters("a=1&b=%26&a=2&&c").unwrap();
        let list = |name: &str, values: &[&str]| {
            (name.to_owned(), values.iter().map(|value| (*value).to_owned()).collect::<Vec<_>>())
        };
        assert_eq!(read, vec![list("a", &["1", "2"]), list("b", &["&"]), list("c", &[""])]);
        assert!(parameters("a=1;b=2").is_err());
        assert!(parameters(&"a&".repeat(PARAMETERS_MAX)).is_ok());
        assert!(parameters(&"a&".repeat(PARAMETERS_MAX + 1)).is_err());
    }
}
