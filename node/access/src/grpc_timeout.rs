//! Reads and changes the `grpc-timeout` header.

use http::HeaderMap;
use std::time::Duration;

const HEADER: &str = "grpc-timeout";

/// Returns the timeout of a request, if it has one.
pub fn timeout_of(headers: &HeaderMap) -> Option<Duration> {
    parse_timeout(headers.get(HEADER)?.to_str().ok()?)
}

/// Subtracts the time for which a request has waited from its timeout, because handlers derive their deadline from it.
pub fn shorten_timeout(headers: &mut HeaderMap, waited: Duration) {
    if waited < Duration::from_millis(1) {
        return;
    }
    // The value has at most eight digits.
    let left_ms =
        timeout_of(headers).map(|timeout| timeout.saturating_sub(waited).as_millis().min(99_999_999));
    if let Some(value) = left_ms.and_then(|left_ms| format!("{left_ms}m").parse().ok()) {
        headers.insert(HEADER, value);
    }
}

/// Parses a header value, which has at most eight digits and a unit.
pub fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 {
        return None;
    }
    let amount: u64 = digits.parse().ok()?;
    match unit {
        "H" => Some(Duration::from_secs(amount.saturating_mul(3_600))),
        "M" => Some(Duration::from_secs(amount.saturating_mul(60))),
        "S" => Some(Duration::from_secs(amount)),
        "m" => Some(Duration::from_millis(amount)),
        "u" => Some(Duration::from_micros(amount)),
        "n" => Some(Duration::from_nanos(amount)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_timeout_headers_are_parsed_and_malformed_ones_are_refused() {
        assert_eq!(parse_timeout("10S"), Some(Duration::from_secs(10)));
        assert_eq!(parse_timeout("1500m"), Some(Duration::from_millis(1_500)));
        assert_eq!(parse_timeout("99999999H"), Some(Duration::from_secs(99_999_999 * 3_600)));
        for wrong in ["", "S", "10", "10x", "123456789S", "-1S", "10\u{fc}"] {
            assert_eq!(parse_timeout(wrong), None, "{wrong}");
        }
    }
}
