//! Parses whole numbers: counts and numeric ids.

use super::amount::parse_amount;
use super::plain;

/// Bit offset and width of each part of a short channel id: block, transaction and output.
const CHANNEL_PARTS: [(u32, u32); 3] = [(40, 24), (16, 24), (0, 16)];

/// Parses a whole number.
///
/// # Errors
/// Returns a message for the user if the number is invalid or too large.
pub fn count<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    let wrong = |_| format!("{text:?} is not a whole number: write only digits, such as 1000");
    T::try_from(plain(text).parse::<u64>().map_err(wrong)?).map_err(|_| format!("{text:?} is too large"))
}

/// Parses a bare number of msat, or an amount with a unit.
pub fn millisat(text: &str) -> Result<u32, String> {
    if !text.contains(char::is_alphabetic) {
        return count(text);
    }
    u32::try_from(parse_amount(text)?.0).map_err(|_| format!("{text:?} is too large"))
}

/// Parses a short channel id in either of LND's formats, `638x2765x0` or `701488372187136`.
pub fn channel(text: &str) -> Result<u64, String> {
    let plain = plain(text).to_lowercase();
    let parts: Vec<&str> = plain.split(['x', ':']).collect();
    if parts.len() != CHANNEL_PARTS.len() {
        return count(text).map_err(|_| {
            format!("{text:?} is not a valid channel id: write a number or an id such as 638x2765x0")
        });
    }
    let placed = parts.iter().zip(CHANNEL_PARTS).map(|(part, (at, bits))| {
        let number = part.parse::<u64>().ok().filter(|number| *number < 1 << bits)?;
        Some(number << at)
    });
    let channel = placed.sum::<Option<u64>>();
    channel.ok_or_else(|| format!("{text:?} is not a valid channel id: write an id such as 638x2765x0"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_has_only_digits_and_a_fee_may_have_a_unit() {
        assert_eq!(count::<u32>(" 1000"), Ok(1_000));
        for text in ["1.000", "1,000", "1 000", "many", "-1", ""] {
            assert!(count::<u32>(text).unwrap_err().contains("write only digits"), "{text}");
        }
        assert_eq!(["1sat", "1,000 msat", "1000"].map(millisat), [Ok(1_000), Ok(1_000), Ok(1_000)]);
        for wrong in [count::<u32>("5000000000"), millisat("1btc")] {
            assert!(wrong.unwrap_err().contains("too large"));
        }
    }

    #[test]
    fn a_channel_id_is_parsed_as_a_number_or_as_block_transaction_and_output() {
        let number = (638 << 40) | (2_765 << 16);
        for text in ["638x2765x0", "638:2765:0", " 638X2765X0", &number.to_string()] {
            assert_eq!(channel(text), Ok(number), "{text}");
        }
        for text in ["638x2765", "638x2765x0x1", "638x2765x65536", "16777216x0x0", "x", "638x-1x0", "alice"] {
            assert!(channel(text).unwrap_err().contains("such as 638x2765x0"), "{text}");
        }
    }
}
