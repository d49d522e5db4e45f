//! Parses durations such as `90`, `1h`, `2 days` and `1h 30min`.

use super::{may_group_thousands, plain};
use serde::de::{Deserializer, Error, Unexpected, Visitor};
use std::fmt;
use std::time::Duration;

/// The name and the length of a unit.
type Unit = (&'static str, Duration);

const MILLISECONDS: Unit = ("milliseconds", Duration::from_millis(1));
const SECONDS: Unit = ("seconds", Duration::from_secs(1));
const DAYS: Unit = ("days", Duration::from_hours(24));

/// Parses a duration into a whole number of a unit, which is also that of a bare number.
fn parse(text: &str, (name, unit): Unit) -> Result<u64, String> {
    let wrong = |why: &str| format!("{text:?} {why}: write a duration such as 90s, 15min, 1h or 2d");
    let plain = plain(text);
    if let Ok(number) = plain.parse() {
        return Ok(number);
    }
    // humantime would read `1M` as a month, `1 30min` as 130 minutes, and `1.000d` as one day.
    let is_unclear = |number: &str| number.contains(char::is_whitespace) || may_group_thousands(number);
    if plain.contains('M') || plain.split(char::is_alphabetic).map(str::trim).any(is_unclear) {
        return Err(wrong("could be misread"));
    }
    let duration =
        humantime::parse_duration(&plain).map_err(|error| wrong(&format!("is invalid ({error})")))?;
    if !duration.as_nanos().is_multiple_of(unit.as_nanos()) {
        return Err(wrong(&format!("is not a whole number of {name}")));
    }
    u64::try_from(duration.as_nanos() / unit.as_nanos()).map_err(|_| wrong("is too long"))
}

/// Parses a duration into days.
pub fn days(text: &str) -> Result<u64, String> {
    parse(text, DAYS)
}

/// Parses a duration into seconds.
pub fn seconds(text: &str) -> Result<u64, String> {
    parse(text, SECONDS)
}

/// Parses a duration into milliseconds.
pub fn milliseconds(text: &str) -> Result<u64, String> {
    parse(text, MILLISECONDS)
}

/// Deserializes seconds from a number or a duration string, for `deserialize_with`.
pub fn seconds_of<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    deserializer.deserialize_any(DurationVisitor(SECONDS))
}

/// Deserializes milliseconds from a number or a duration string, for `deserialize_with`.
pub fn milliseconds_of<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    deserializer.deserialize_any(DurationVisitor(MILLISECONDS))
}

struct DurationVisitor(Unit);

impl Visitor<'_> for DurationVisitor {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a duration in {}, or a string such as \"15min\"", self.0.0)
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<u64, E> {
        Ok(value)
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<u64, E> {
        u64::try_from(value).map_err(|_| E::invalid_value(Unexpected::Signed(value), &self))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<u64, E> {
        parse(value, self.0).map_err(E::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_with_units_or_refused_with_the_cause() {
        for (text, expected) in [
            ("3600", 3_600),
            ("15min", 900),
            ("10m", 600),
            ("1h 30min", 5_400),
            ("1.5h", 5_400),
            ("2 days", 172_800),
            ("60000ms", 60),
        ] {
            assert_eq!(seconds(text), Ok(expected), "{text}");
        }
        assert_eq!((days("12 weeks"), days("30"), milliseconds("15s")), (Ok(84), Ok(30), Ok(15_000)));
        for (texts, cause) in [
            (&["1M", "1 30min", "1.500h"][..], "could be misread"),
            (&["1,5h", "1h30", "1 fortnight", "soon", "", "-1", "99999999999999999999d"], "is invalid"),
            (&["1500ms", "1.5s"], "not a whole number of seconds"),
        ] {
            for text in texts {
                let wrong = seconds(text).unwrap_err();
                assert!(wrong.contains(cause), "{text}: {wrong}");
            }
        }
    }
}
