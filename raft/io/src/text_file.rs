//! Decodes text files as editors and shells write them: UTF-8 or UTF-16, with or without a byte-order mark.
//!
//! Notepad writes a byte-order mark, and `>` in Windows PowerShell writes UTF-16. Both look like ordinary text to the
//! user.

use rustls::pki_types::pem;
use std::borrow::Cow;
use std::io;
use std::path::Path;

const UTF_8_MARK: &[u8] = &[0xef, 0xbb, 0xbf];

/// The error for a file that is neither UTF-8 nor UTF-16 text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is neither UTF-8 nor UTF-16 text")]
pub struct TextEncodingError {
    /// The number of the first invalid line, starting at 1.
    pub line: usize,
}

/// Decodes a file's contents and removes any byte-order mark.
///
/// # Errors
/// [`TextEncodingError`] if the file has another encoding or is binary.
pub fn text(file: &[u8]) -> Result<Cow<'_, str>, TextEncodingError> {
    match file {
        [0xff, 0xfe, rest @ ..] => utf_16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf_16(rest, u16::from_be_bytes),
        // ASCII text in UTF-16 has a zero in every other byte, whereas UTF-8 text has no zero bytes.
        [first, 0, ..] if *first != 0 => utf_16(file, u16::from_le_bytes),
        [0, second, ..] if *second != 0 => utf_16(file, u16::from_be_bytes),
        _ => utf_8(file.strip_prefix(UTF_8_MARK).unwrap_or(file)),
    }
}

/// Reads a certificate or key file and normalizes it for PEM parsers. Binary data is returned unchanged, for the parser
/// to reject. Blocks.
///
/// # Errors
/// The file cannot be read.
pub fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    std::fs::read(path).map(|file| pem(&file).into_owned())
}

/// Normalizes file contents that are already in memory, like [`read_pem`].
#[must_use]
pub fn pem(file: &[u8]) -> Cow<'_, [u8]> {
    let Ok(text) = text(file) else { return Cow::Borrowed(file) };
    match (in_lines(&text), text) {
        (Some(blocks), _) => Cow::Owned(blocks.into_bytes()),
        (None, Cow::Borrowed(text)) => Cow::Borrowed(text.as_bytes()),
        (None, Cow::Owned(text)) => Cow::Owned(text.into_bytes()),
    }
}

/// Describes a PEM error safely. The original error quotes the file's contents, which may be a private key.
#[must_use]
pub fn why_no_pem(error: &pem::Error) -> &'static str {
    match error {
        pem::Error::MissingSectionEnd { .. } => "the PEM end line (-----END ...) is missing",
        pem::Error::IllegalSectionStart { .. } => "the PEM start line (-----BEGIN ...) is malformed",
        pem::Error::NoItemsFound => "no PEM block of the expected type was found",
        _ => "the PEM data is malformed",
    }
}

/// Restores the line structure of PEM blocks. YAML indents them, and forms and environment variables join them into one
/// line with spaces or a literal backslash-n. Returns `None` if there is no block or a block is incomplete.
fn in_lines(text: &str) -> Option<String> {
    let mut blocks = String::new();
    let mut rest = text;
    while let Some((_, begun)) = rest.split_once("-----BEGIN ") {
        let (label, begun) = begun.split_once("-----")?;
        let end = format!("-----END {label}-----");
        let (body, after) = begun.split_once(&end)?;
        let lines = body.split("\\n").flat_map(|line| line.trim_end_matches("\\r").split_whitespace());
        let begin = format!("-----BEGIN {label}-----");
        for line in [begin.as_str()].into_iter().chain(lines).chain([end.as_str()]) {
            blocks.push_str(line);
            blocks.push('\n');
        }
        rest = after;
    }
    (!blocks.is_empty()).then_some(blocks)
}

fn utf_8(file: &[u8]) -> Result<Cow<'_, str>, TextEncodingError> {
    let sound = |error: std::str::Utf8Error| file.get(..error.valid_up_to()).unwrap_or_default();
    std::str::from_utf8(file)
        .map(Cow::Borrowed)
        .map_err(|error| TextEncodingError { line: lines(sound(error)) })
}

fn lines(text: &[u8]) -> usize {
    text.split(|byte| *byte == b'\n').count()
}

fn utf_16(file: &[u8], unit: fn([u8; 2]) -> u16) -> Result<Cow<'_, str>, TextEncodingError> {
    let (pairs, odd) = file.as_chunks::<2>();
    let mut text = String::with_capacity(file.len());
    for c in char::decode_utf16(pairs.iter().copied().map(unit)) {
        match c {
            Ok(c) if c != '\0' => text.push(c),
            _ => return Err(TextEncodingError { line: lines(text.as_bytes()) }),
        }
    }
    if odd.is_empty() {
        Ok(Cow::Owned(text))
    } else {
        Err(TextEncodingError { line: lines(text.as_bytes()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    #[test]
    fn an_encoding_error_is_reported_with_its_line_number() {
        assert_eq!(text(b"name = 1\nalias = \"Caf\xe9\"\n"), Err(TextEncodingError { line: 2 }));
        assert_eq!(
            text(b"\xff\xfea\0\n\0b"),
            Err(TextEncodingError { line: 2 }),
            "the last UTF-16 unit is truncated"
        );
        assert_eq!(
            text(b"\x02\x01\x00"),
            Ok("\u{2}\u{1}\0".into()),
            "control characters are left to the caller"
        );
        assert_eq!(*pem(b"\xff\x00\xff"), *b"\xff\x00\xff");
    }

    #[test]
    fn pem_is_normalized_regardless_of_line_breaks_and_indentation() {
        let block = "-----BEGIN PRIVATE KEY-----\nMIGHAgEA\nMBMGByqG\n-----END PRIVATE KEY-----\n";
        let two = block.repeat(2);
        for (pasted, expected) in [
            (block.to_owned(), block),
            (block.replace('\n', " "), block),
            (block.replace('\n', "\\n"), block),
            (block.replace('\n', "\\r\\n"), block),
            (format!("tls.key: |\r\n  {}", two.replace('\n', "\r\n  ")), &two),
        ] {
            assert_eq!(std::str::from_utf8(&pem(pasted.as_bytes())), Ok(expected), "{pasted}");
        }
    }

    #[test]
    fn the_error_for_a_truncated_pem_key_refers_to_the_pem_markers() {
        use rustls::pki_types::{PrivateKeyDer, pem::PemObject as _};
        for cut in ["-----BEGIN PRIVATE KEY----- MIGHAgEA", "-----BEGIN PRIVATE KEY-----\nMIGHAgEA"] {
            let error = PrivateKeyDer::from_pem_slice(&pem(cut.as_bytes())).unwrap_err();
            assert!(why_no_pem(&error).contains("-----"), "{error}");
        }
    }

    /// Encodes the text as UTF-8 and as UTF-16 in both byte orders.
    fn forms(text: &str) -> [Vec<u8>; 3] {
        let little = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        [text.as_bytes().to_vec(), little, big]
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn text_is_decoded_identically_in_every_encoding_with_or_without_a_bom(said in "[a-zA-Z0-9=\" \r\n-]{2,40}[äß茶👍]{0,3}") {
            let marked = format!("\u{feff}{said}");
            for file in forms(&marked).into_iter().chain(forms(&said)) {
                prop_assert_eq!(text(&file).unwrap(), said.as_str());
            }
        }
    }
}
