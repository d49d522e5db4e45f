//! Explains in LND's words why a payment request is not valid bech32.

const CHARSET: &[u8; 32] = b"qpzry9x8gf2tvdw0s3jn54khce6mua7l";
const GENERATOR: [u32; 5] = [0x3b6a_57b2, 0x2650_8e6d, 0x1ea1_19fa, 0x3d42_33dd, 0x2a14_62b3];
const CHECKSUM_LEN: usize = 6;

/// Returns LND's error for this text, or `None` if it is valid bech32.
pub(super) fn error_text(text: &str) -> Option<String> {
    if text.len() < 8 {
        return Some(format!("invalid bech32 string length {}", text.len()));
    }
    if let Some(byte) = text.bytes().find(|byte| !byte.is_ascii_graphic()) {
        return Some(format!("invalid character in string: '{}'", char::from(byte)));
    }
    let lower = text.to_ascii_lowercase();
    if text != lower && text != text.to_ascii_uppercase() {
        return Some("string not all lowercase or all uppercase".into());
    }
    let parts =
        lower.rsplit_once('1').filter(|(prefix, data)| !prefix.is_empty() && data.len() >= CHECKSUM_LEN);
    let Some((prefix, data)) = parts else { return Some("invalid index of 1".into()) };
    if let Some(byte) = data.bytes().find(|byte| !CHARSET.contains(byte)) {
        return Some(format!(
            "failed converting data to bytes: invalid character not part of charset: {byte}"
        ));
    }
    let (data, given) = data.split_at(data.len() - CHECKSUM_LEN);
    let expected = checksum(prefix, data);
    (expected != given).then(|| format!("checksum failed. Expected {expected}, got {given}."))
}

/// Computes the checksum of BIP 173.
fn checksum(prefix: &str, data: &str) -> String {
    let prefix = prefix.bytes().map(|byte| byte >> 5).chain([0]).chain(prefix.bytes().map(|byte| byte & 31));
    let data = data.bytes().filter_map(|byte| (0..).zip(CHARSET).find(|(_, known)| **known == byte));
    let step = |sum: u32, group: u8| {
        let terms = (25..).zip(GENERATOR).filter(|(bit, _)| (sum >> bit) & 1 == 1);
        terms.fold(((sum & 0x1ff_ffff) << 5) ^ u32::from(group), |sum, (_, term)| sum ^ term)
    };
    let sum = prefix.chain(data.map(|(group, _)| group)).chain([0; CHECKSUM_LEN]).fold(1, step) ^ 1;
    (0..CHECKSUM_LEN).rev().map(|at| char::from(CHARSET[(sum >> (5 * at)) as usize & 31])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_examples_of_bip_173_get_lnds_errors() {
        assert_eq!(error_text("A12UEL5L"), None);
        assert_eq!(error_text("a12uel5q").unwrap(), "checksum failed. Expected 2uel5l, got 2uel5q.");
        assert_eq!(error_text("pzry9x0s0muk").unwrap(), "invalid index of 1");
        assert_eq!(error_text("").unwrap(), "invalid bech32 string length 0");
    }
}
