//! The disk and wire encodings of Raft log entries, and the mapping between this crate's messages and openraft's types.
//!
//! The formats are versioned and specific to this crate. openraft's types are never encoded directly, because their
//! layout changes between versions. Each entry carries a CRC-32C over its whole content, which is verified at every
//! start and on every receipt. Entries carry no leader id: there is one leader per term (textbook Raft,
//! `leader_id_std`), so the term identifies the leader.
//!
//! * `entry`: Raft log entries.
//! * `marks`: votes and log ids.
//! * `wire`: protobuf messages.

pub(crate) mod entry;
pub(crate) mod marks;
pub(crate) mod wire;

pub(crate) use crate::codec_error::CodecError;

/// Appends the CRC-32C of `bytes` to it.
pub(crate) fn seal(bytes: &mut Vec<u8>) {
    let crc = crc32c::crc32c(bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
}

/// Verifies the trailing CRC-32C that `seal` added, and returns the bytes before it.
pub(crate) fn open(bytes: &[u8]) -> Result<&[u8], CodecError> {
    let (content, crc) = bytes.split_last_chunk::<4>().ok_or(CodecError::Truncated(bytes.len()))?;
    let (written, found) = (u32::from_le_bytes(*crc), crc32c::crc32c(content));
    if written == found { Ok(content) } else { Err(CodecError::Checksum { written, found }) }
}
