//! The backup file, including the snapshot and the archive records in it.

use mux_raft::backup::{BackupFrames, BackupLabel, inspect, verify};
use mux_raft::consensus::Consensus as _;
use mux_raft::local::LocalConsensus;
use mux_raft::machine::Command;
use mux_raft::testing::add_invoice;
use mux_raft::types::BackupKey;

static KEY: BackupKey = BackupKey([5; 32]);
const MAGIC_BYTES: usize = 8;
/// The size of a frame's kind and length.
const HEAD_BYTES: usize = 5;
const CRC_BYTES: usize = 4;
/// The kind of frame that holds the snapshot, which ends with a checksum of its own.
const STATE: u8 = 2;

/// Parses `data` as a backup, then again with repaired checksums, so that the input also reaches the decoders.
pub fn run(data: &[u8]) {
    is_valid(data);
    let mut repaired = data.to_vec();
    repair_checksums(&mut repaired);
    is_valid(&repaired);
}

/// A backup with one invoice, unsealed and sealed.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let cluster = LocalConsensus::new(1, 1_000);
    cluster.commit(Command::raise_feature_level(), None);
    cluster.commit(add_invoice(7, 5, 60_000), None);
    let frames = BackupFrames::of(cluster.state(), [9; 32], BackupLabel::default(), 1, 1_000);
    let bytes = |frames: BackupFrames| {
        frames.flat_map(|frame| frame.expect("reading an in-memory archive should not fail")).collect()
    };
    [frames.clone(), frames.sealed(&KEY)].map(bytes).into()
}

fn is_valid(backup: &[u8]) -> bool {
    let file = tempfile::NamedTempFile::new().expect("creating a temporary file should not fail");
    std::fs::write(&file, backup).expect("writing the temporary file should not fail");
    verify(file.path(), backup).is_ok() & inspect(file.path(), Some(&KEY)).is_ok()
}

/// Stops at the first incomplete frame.
fn repair_checksums(backup: &mut [u8]) -> Option<()> {
    let mut rest = backup.get_mut(MAGIC_BYTES..)?;
    loop {
        let [kind, length @ ..] = *rest.first_chunk::<HEAD_BYTES>()?;
        let end = HEAD_BYTES + u32::from_le_bytes(length) as usize;
        let (frame, next) = rest.split_at_mut_checked(end + CRC_BYTES)?;
        if kind == STATE {
            repair_trailer(&mut frame[HEAD_BYTES..end]);
        }
        repair_trailer(frame);
        rest = next;
    }
}

fn repair_trailer(bytes: &mut [u8]) {
    if let Some((body, trailer)) = bytes.split_last_chunk_mut::<CRC_BYTES>() {
        *trailer = crc32c::crc32c(body).to_le_bytes();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_is_valid_and_a_wrong_checksum_is_repaired() {
        let mut backup = seeds().remove(0);
        assert!(is_valid(&backup));
        *backup.last_mut().unwrap() ^= 1;
        assert!(!is_valid(&backup));
        repair_checksums(&mut backup);
        assert!(is_valid(&backup));
    }
}
