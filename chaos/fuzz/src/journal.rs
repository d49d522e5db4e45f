//! The segments and the manifest of a proxy's receipt journal.

use mux_raft::backup::LogChunk;

/// Parses the input as both kinds of file and as a chunk of the Raft log, and uses it to damage a valid segment.
pub fn run(data: &[u8]) {
    muxd_proxy::check_journal_parsers(data);
    if let Some(chunk) = LogChunk::decode(data) {
        assert_eq!(
            LogChunk::decode(&chunk.encode()).map(|again| again.first_time_ms()),
            Some(chunk.first_time_ms())
        );
    }
}

/// Returns a segment, a manifest and a chunk.
pub fn seeds() -> Vec<Vec<u8>> {
    vec![
        include_bytes!("../../../node/proxy/fixtures/journal-1/0000000000.segment").to_vec(),
        include_bytes!("../../../node/proxy/fixtures/journal-1/manifest").to_vec(),
        vec![0, 0, 2, 1, 5, 0, 1, 6, 1, 3, 1, 0, 0, 0],
    ]
}
