//! Decodes text files as editors and shells write them: UTF-8, or UTF-16 with a byte-order mark.
//!
//! Notepad writes a byte-order mark, and `>` in Windows PowerShell writes UTF-16. Both look like ordinary text to the
//! user.

use rustls::pki_types::pem;
use std::borrow::Cow;
use std::io;
use std::path::Path;

/// The error for a file that is neither UTF-8 nor UTF-16 text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is neither UTF-8 nor UTF-16 with a byte-order mark")]
pub struct TextEncodingError {
    /// The number of the first invalid line, starting at 1.
    pub line: usize,
}

/// Decodes a file's contents and removes any byte-order mark.
///
/// # Errors
/// [`TextEncodingError`] if the file has another encoding or is binary.
pub fn text(file: &[u8]) -> Result<Cow<'_, str>, TextEncodingError> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(file);
    if is_malformed || text.contains('\0') {
        let before = text.split(['\0', char::REPLACEMENT_CHARACTER]).next().unwrap_or_default();
        return Err(TextEncodingError { line: before.split('\n').count() });
    }
    Ok(text)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_encoding_error_is_reported_with_its_line_number() {
        assert_eq!(text(b"name = 1\nalias = \"Caf\xe9\"\n"), Err(TextEncodingError { line: 2 }));
        assert_eq!(
            text(b"\xff\xfea\0\n\0b"),
            Err(TextEncodingError { line: 2 }),
            "the last UTF-16 unit is truncated"
        );
        assert_eq!(text(b"a\0b\0"), Err(TextEncodingError { line: 1 }), "UTF-16 without a byte-order mark");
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

    #[test]
    fn a_byte_order_mark_selects_the_encoding_and_is_removed() {
        for file in [&b"\xc3\xa4"[..], b"\xef\xbb\xbf\xc3\xa4", b"\xff\xfe\xe4\0", b"\xfe\xff\0\xe4"] {
            assert_eq!(text(file), Ok("ä".into()));
        }
    }
}
