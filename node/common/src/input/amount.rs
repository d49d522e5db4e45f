//! Parses and formats amounts, which always have a unit.

use super::{may_group_thousands, plain};
use mux_machine::types::Msat;

const MSAT_PER_SAT: u64 = 1_000;

/// The decimal places of one msat in btc.
const BTC_DECIMALS: usize = 11;

/// Parses an amount with a required unit, such as `2500sat`, `1,000 msat` or `0.001 BTC`. The result is exact, and
/// ambiguous input is rejected.
///
/// # Errors
/// Returns a message for the user, with examples of valid amounts.
pub fn parse_amount(text: &str) -> Result<Msat, String> {
    let wrong = |why: &str| format!("{text:?} {why}: write an amount such as 2500sat, 1000msat or 0.001btc");
    let plain = plain(text);
    // `muxcli` prints "any" for an invoice without an amount.
    if plain.eq_ignore_ascii_case("any") {
        return Ok(Msat(0));
    }
    let (number, unit) = plain.split_at(plain.trim_end_matches(char::is_alphabetic).len());
    let number = number.trim_end();
    if !number.starts_with(|c: char| c.is_ascii_digit())
        || number.contains(|c: char| !c.is_ascii_digit() && !matches!(c, '.' | ','))
    {
        return Err(wrong("is not a valid amount"));
    }
    let decimals = match unit.to_lowercase().trim_end_matches('s') {
        "msat" if unit.starts_with('M') => return Err(wrong("could mean millisatoshis or millions of sat")),
        "msat" | "millisat" | "millisatoshi" => 0,
        "sat" | "satoshi" => 3,
        "btc" | "xbt" | "bitcoin" => BTC_DECIMALS,
        _ if unit.is_empty() => return Err(wrong("has no unit")),
        _ => return Err(wrong("has an unknown unit")),
    };
    // Commas are accepted only where `format_amount` writes them, because they are decimal marks in many locales.
    let (digits, is_btc) = (number.replace(',', ""), decimals == BTC_DECIMALS);
    if digits != number && (is_btc || !digits.parse().is_ok_and(|whole| grouped(whole) == number)) {
        return Err(wrong("has a comma that could be misread"));
    }
    if !is_btc && may_group_thousands(number) {
        return Err(wrong("has a point that could separate thousands"));
    }
    let (whole, fraction) = digits.split_once('.').unwrap_or((&digits, ""));
    let fraction = fraction.trim_end_matches('0');
    let msat = format!("{whole}{fraction:0<decimals$}").parse().ok().filter(|_| fraction.len() <= decimals);
    msat.map(Msat).ok_or_else(|| wrong("is too large or not a whole number of msat"))
}

/// Formats an amount as `1,234 sat`, or in msat if it is not a whole number of sat. [`parse_amount`] accepts the
/// result.
#[must_use]
pub fn format_amount(amount_msat: u64) -> String {
    if amount_msat.is_multiple_of(MSAT_PER_SAT) {
        format!("{} sat", grouped(amount_msat / MSAT_PER_SAT))
    } else {
        format!("{} msat", grouped(amount_msat))
    }
}

fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut grouped = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::seeded;
    use proptest::prelude::*;

    #[test]
    fn amounts_with_a_unit_are_parsed_exactly() {
        for (text, msat) in [
            ("2500sat", 2_500_000),
            ("1,000 sats", 1_000_000),
            ("1msat", 1),
            ("1000 msats", 1_000),
            ("1000 mSat", 1_000),
            ("1000 mSATs", 1_000),
            ("1000 Millisatoshi", 1_000),
            ("1000 SAT", 1_000_000),
            ("0.001btc", 100_000_000),
            ("0.001 BTC", 100_000_000),
            ("1.234btc", 123_400_000_000),
            ("1.5sat", 1_500),
            ("0sat", 0),
            ("any", 0),
            ("21000000BTC", 2_100_000_000_000_000_000),
        ] {
            assert_eq!(parse_amount(text), Ok(Msat(msat)), "{text}");
        }
    }

    #[test]
    fn an_ambiguous_or_invalid_amount_is_refused_with_the_cause() {
        for (texts, cause) in [
            (&["0,001btc", "1,5sat", "1,500btc", "0,001sat", "1.234,56btc"][..], "comma"),
            (&["1.500sat", "1.000msat"], "separate thousands"),
            (&["5", "0.001"], "no unit"),
            (&["5eur", "5 M", "5s"], "unknown unit"),
            (&["5000 Msat", "1.5MSAT"], "millions of sat"),
            (&["1.0005sat", "0.5msat", "999999999999btc", "1.2.3btc"], "not a whole number"),
            (&["", "sat", "-1sat", "1.sat2", "1e3sat", "1 000 sat", "₿5", "١٠٠sat"], "not a valid amount"),
        ] {
            for text in texts {
                let wrong = parse_amount(text).unwrap_err();
                assert!(wrong.contains(cause), "{text}: {wrong}");
            }
        }
    }

    #[test]
    fn amounts_are_written_with_their_unit() {
        assert_eq!(format_amount(0), "0 sat");
        assert_eq!(format_amount(1), "1 msat");
        assert_eq!(format_amount(1_234_567), "1,234,567 msat");
        assert_eq!(format_amount(1_234_567_000), "1,234,567 sat");
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn a_formatted_amount_parses_to_the_same_value(amount in any::<u64>()) {
            prop_assert_eq!(parse_amount(&format_amount(amount)), Ok(Msat(amount)));
        }

        #[test]
        fn a_btc_amount_with_eight_decimal_places_is_parsed_exactly(whole in 0..21_000_000_u64, sats in 0..100_000_000_u64) {
            let typed = format!("{whole}.{sats:08}btc");
            prop_assert_eq!(parse_amount(&typed), Ok(Msat((whole * 100_000_000 + sats) * 1_000)));
        }
    }
}
