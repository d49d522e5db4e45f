//! The segments and the manifest of a proxy's receipt journal.

/// Parses the input as both kinds of file, and uses it to damage a valid segment.
pub fn run(data: &[u8]) {
    muxd::proxy::check_journal_parsers(data);
}

/// Returns a segment and a manifest.
pub fn seeds() -> Vec<Vec<u8>> {
    vec![
        include_bytes!("../../../node/proxy/fixtures/journal-1/0000000000.segment").to_vec(),
        include_bytes!("../../../node/proxy/fixtures/journal-1/manifest").to_vec(),
    ]
}
