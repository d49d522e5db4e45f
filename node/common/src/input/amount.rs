//! Amounts of money: always with their unit.

use super::number::{Mark, Marks, Number};
use super::typed::plain;
use mux_raft::types::Msat;

const MSAT_PER_SAT: u64 = 1_000;
const MSAT_PER_BTC: u64 = 100_000_000_000;
const SAT_PER_MEGASAT: u64 = 1_000_000;

/// How to write one.
const EXAMPLES: &str = "write as in 2500sat, 1000msat or 0.001btc";

/// What an amount counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unit {
    Msat,
    Sat,
    Btc,
}

impl Unit {
    fn named(name: &str) -> Option<Self> {
        match name.to_lowercase().as_str() {
            "msat" | "msats" | "millisat" | "millisats" | "millisatoshi" | "millisatoshis" => {
                Some(Self::Msat)
            }
            "sat" | "sats" | "satoshi" | "satoshis" => Some(Self::Sat),
            "btc" | "xbt" | "bitcoin" | "bitcoins" => Some(Self::Btc),
            _ => None,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Msat => "msat",
            Self::Sat => "sat",
            Self::Btc => "btc",
        }
    }

    fn msat(self) -> u64 {
        match self {
            Self::Msat => 1,
            Self::Sat => MSAT_PER_SAT,
            Self::Btc => MSAT_PER_BTC,
        }
    }

    /// What `1,500` and `1.500` are. Nobody asks for a thousandth of a satoshi with a comma, nor for thousands of bitcoin with
    /// a point. But `1.500 sat` was how this program showed one and a half, and is how half of the world writes 1500; and
    /// `1,500 btc` is one and a half there.
    fn marks(self) -> Marks {
        match self {
            Self::Msat | Self::Sat => Marks { comma: Mark::Groups, point: Mark::Either },
            Self::Btc => Marks { comma: Mark::Either, point: Mark::Divides },
        }
    }
}

/// Whether it may be a million satoshi as well as a thousandth of one: a capital M is a million elsewhere. `mSat` is not, nor is
/// what is written out.
fn may_be_mega(unit: &str) -> bool {
    unit.starts_with('M') && ["msat", "msats"].iter().any(|msat| unit.eq_ignore_ascii_case(msat))
}

/// `2500sat`, `1,000 msat`, `0.001 BTC`; the unit is required. An amount with one meaning is read exactly, any other is refused
/// with what to write instead.
///
/// # Errors
/// A text for the person who typed it.
pub fn parse_amount(text: &str) -> Result<Msat, String> {
    let plain = plain(text);
    // Out of a sentence, or of a file in which quotes are kept.
    let plain = plain.trim_matches(['"', '\'']).trim_end_matches(['.', ',']);
    // What is shown of an invoice without an amount.
    if plain.eq_ignore_ascii_case("any") {
        return Ok(Msat(0));
    }
    let is_unit = |c: char| c.is_alphabetic() || c == '₿';
    let is_of_number = |c: char| c.is_ascii_digit() || matches!(c, '.' | ',' | '\'' | ' ' | '_');
    let number = plain.trim_matches(|c: char| is_unit(c) || c == ' ');
    let (before, after) = plain.split_once(number).filter(|_| !number.is_empty()).unwrap_or_default();
    match (before.trim(), after.trim()) {
        _ if number.is_empty() || !number.contains(|c: char| c.is_ascii_digit()) => {
            Err(format!("{text:?} is no amount: {EXAMPLES}"))
        }
        ("", "") if number.contains(|c: char| !is_of_number(c)) => {
            Err(format!("{text:?} is no amount: {EXAMPLES}"))
        }
        ("", "") => {
            let other = if number.contains(['.', ',']) { Unit::Btc } else { Unit::Msat };
            Err(with_remedies(text, "has no unit", with_units(number, &[Unit::Sat, other])))
        }
        // Bitcoin, or (BIP 177) satoshi, of which nobody writes fractions.
        ("₿", "") | ("", "₿") => {
            let units: &[Unit] = if number.contains('.') { &[Unit::Btc] } else { &[Unit::Sat, Unit::Btc] };
            Err(with_remedies(text, "has a unit with two meanings", with_units(number, units)))
        }
        (name, "") | ("", name) if may_be_mega(name) => {
            let mut remedies = with_units(number, &[Unit::Msat]);
            remedies.extend(mega(number));
            Err(Wrong::Unclear(remedies).text(text))
        }
        (name, "") | ("", name) => match Unit::named(name) {
            Some(unit) => read(number, unit).map_err(|wrong| wrong.text(text)),
            None => Err(format!("{name:?} is no unit: use msat, sat or btc")),
        },
        _ => Err(format!("{text:?} is no amount: {EXAMPLES}")),
    }
}

/// Why digits with a unit are no amount.
enum Wrong {
    /// What it may mean instead.
    Unclear(Vec<String>),
    /// Not a whole number of msat, or more than can be counted.
    Impossible,
}

impl Wrong {
    fn text(self, typed: &str) -> String {
        match self {
            Self::Unclear(remedies) => {
                let wrong = match remedies.len() {
                    0 => "is no amount",
                    1 => "is not clear",
                    _ => "could be either",
                };
                with_remedies(typed, wrong, remedies)
            }
            Self::Impossible => format!("{typed:?} is no whole number of msat, or too much"),
        }
    }
}

fn read(number: &str, unit: Unit) -> Result<Msat, Wrong> {
    let unclear = |readings: Vec<String>| {
        Wrong::Unclear(readings.iter().filter_map(|reading| clear(reading, unit)).collect())
    };
    let number = Number::read(number, unit.marks()).map_err(|wrong| unclear(wrong.readings))?;
    number.times(unit.msat()).map(Msat).ok_or(Wrong::Impossible)
}

/// A number with a point before its fraction, so that it is taken with this unit; `None`: there is no such amount.
fn clear(reading: &str, unit: Unit) -> Option<String> {
    let number = Number::read(reading, Marks { comma: Mark::Either, point: Mark::Divides }).ok()?;
    let amount_msat = number.times(unit.msat())?;
    // Not by `read`, which comes here with what it does not take.
    let taken = Number::read(reading, unit.marks()).ok().and_then(|number| number.times(unit.msat()));
    Some(if taken == Some(amount_msat) {
        format!("{reading}{}", unit.name())
    } else {
        format!("{amount_msat}msat")
    })
}

/// With each of these units, so that it is taken.
fn with_units(number: &str, units: &[Unit]) -> Vec<String> {
    let with = |unit: &Unit| match read(number, *unit) {
        Ok(_) => vec![format!("{number}{}", unit.name())],
        Err(Wrong::Unclear(remedies)) => remedies,
        Err(Wrong::Impossible) => Vec::new(),
    };
    units.iter().flat_map(with).collect()
}

/// So many million satoshi, in satoshi; `None`: that is no whole number of them, or nobody can tell.
fn mega(number: &str) -> Option<String> {
    let sat = Number::read(number, Unit::Sat.marks()).ok()?.times(SAT_PER_MEGASAT)?;
    sat.checked_mul(MSAT_PER_SAT).map(|_| format!("{sat}sat"))
}

fn with_remedies(typed: &str, wrong: &str, remedies: Vec<String>) -> String {
    if remedies.is_empty() {
        return format!("{typed:?} {wrong}: {EXAMPLES}");
    }
    format!("{typed:?} {wrong}: write {}", remedies.join(" or "))
}

/// `1,234 sat`; what is no whole number of them, in msat. [`parse_amount`] takes it back.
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
    fn amounts_are_read_exactly_or_not_at_all() {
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
            ("btc 0.001", 100_000_000),
            ("1.234btc", 123_400_000_000),
            ("1.5sat", 1_500),
            (".5sat", 500),
            ("0sat", 0),
            ("any", 0),
            ("500 sats.", 500_000),
            ("\"2500sat\"", 2_500_000),
            ("١٠٠sat", 100_000),
            ("1 234 567 sat", 1_234_567_000),
            ("1_000_000 Satoshis", 1_000_000_000),
            ("21000000BTC", 2_100_000_000_000_000_000),
        ] {
            assert_eq!(parse_amount(text), Ok(Msat(msat)), "{text}");
        }
        for text in
            ["", "5", "1.0005sat", "0.5msat", "5eur", "sat", "-1sat", "1.sat2", "999999999999btc", "1e3sat"]
        {
            assert!(parse_amount(text).is_err(), "{text}");
        }
    }

    #[test]
    fn what_could_be_either_is_refused_with_both() {
        for (text, remedy) in [
            ("0,001btc", "write 0.001btc"),
            ("1,5sat", "write 1.5sat"),
            ("1,5btc", "write 1.5btc"),
            ("1,500btc", "write 1500btc or 1.500btc"),
            ("1.500sat", "write 1500sat or 1500msat"),
            ("1.234,56btc", "write 1234.56btc"),
            ("1.000msat", "write 1000msat or 1msat"),
            ("1.500msat", "write 1500msat"),
            ("₿0.001", "write 0.001btc"),
            ("₿5000", "write 5000sat or 5000btc"),
            ("١٠٠", "write 100sat or 100msat"),
            ("0.001", "write 0.001sat or 0.001btc"),
            ("1,5", "write 1.5sat or 1.5btc"),
            ("₿1,5", "write 1.5sat or 1.5btc"),
            ("-1sat", "is no amount: write as in 2500sat"),
            ("5000 Msat", "could be either: write 5000msat or 5000000000sat"),
            ("1.5MSAT", "write 1500000sat"),
            ("2,000 Msats", "write 2,000msat or 2000000000sat"),
            ("Msat 1", "write 1msat or 1000000sat"),
            ("5 Msat.", "write 5msat or 5000000sat"),
            ("5 M", "\"M\" is no unit"),
            ("5 Msatoshi", "\"Msatoshi\" is no unit"),
            ("$5", "is no amount: write as in 2500sat"),
            ("2,500 sat (2500000 msat)", "is no amount: write as in 2500sat"),
        ] {
            let wrong = parse_amount(text).unwrap_err();
            assert!(wrong.contains(remedy), "{text}: {wrong}");
        }
    }

    #[test]
    fn amounts_are_written_with_their_unit() {
        assert_eq!(format_amount(0), "0 sat");
        assert_eq!(format_amount(1), "1 msat");
        assert_eq!(format_amount(1_234_567), "1,234,567 msat");
        assert_eq!(format_amount(1_234_567_000), "1,234,567 sat");
    }

    /// What a refusal tells to write.
    fn remedies(wrong: &str) -> Vec<&str> {
        let told = wrong.rsplit_once("write ").map_or("", |(_, told)| told.trim_start_matches("as in "));
        told.split(" or ").flat_map(|told| told.split(", ")).filter(|told| !told.is_empty()).collect()
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn what_is_shown_can_be_typed(amount in any::<u64>()) {
            prop_assert_eq!(parse_amount(&format_amount(amount)), Ok(Msat(amount)));
        }

        #[test]
        fn what_is_told_to_write_is_taken(text in "[₿]?[0-9٣]{0,4}[.,' ]?[0-9]{0,4}[.,]?[0-9]{0,4} ?(sat|msat|Msat|btc|BTC|₿|)") {
            if let Err(wrong) = parse_amount(&text) {
                for remedy in remedies(&wrong) {
                    prop_assert!(parse_amount(remedy).is_ok(), "{}: {}", remedy, wrong);
                }
            }
        }

        #[test]
        fn a_point_with_other_than_three_digits_is_what_programs_mean(whole in 0..21_000_000_u64, sats in 0..100_000_000_u64) {
            let typed = format!("{whole}.{sats:08}btc");
            prop_assert_eq!(parse_amount(&typed), Ok(Msat((whole * 100_000_000 + sats) * 1_000)));
        }
    }
}
