use super::error::StoreError;
use crate::machine::model::archive::ArchiveRecord;

/// A decoded record from the file. The stored layout is `CRC-32C: u32 LE ‖ rolling hash after the record: 32 ‖ the
/// encoded record`. The checksum covers the record number (LE), the hash and the record.
#[derive(Debug)]
pub(super) struct StoredRecord {
    pub(super) number: u64,
    pub(super) hash_after: [u8; 32],
    pub(super) record: ArchiveRecord,
    pub(super) has_extension: bool,
}

impl StoredRecord {
    pub(super) fn decode(number: u64, value: &[u8]) -> Result<Self, StoreError> {
        let (hash_after, bytes) = open(number, value)?;
        let (record, extension) =
            ArchiveRecord::decode(bytes).map_err(|error| damaged(number, &error.to_string()))?;
        Ok(Self { number, hash_after, record, has_extension: !extension.is_empty() })
    }
}

pub(super) fn encode(number: u64, hash_after: &[u8; 32], bytes: &[u8]) -> Vec<u8> {
    let crc = checksum(number, [hash_after, bytes]);
    [&crc.to_le_bytes(), hash_after.as_slice(), bytes].concat()
}

pub(super) fn hash_after(number: u64, value: &[u8]) -> Result<[u8; 32], StoreError> {
    open(number, value).map(|(hash_after, _)| hash_after)
}

/// Verifies a stored value and returns the record's encoding.
pub(super) fn bytes_of(number: u64, value: &[u8]) -> Result<&[u8], StoreError> {
    open(number, value).map(|(_, bytes)| bytes)
}

fn open(number: u64, value: &[u8]) -> Result<([u8; 32], &[u8]), StoreError> {
    let short = || damaged(number, "truncated data");
    let (crc, rest) = value.split_first_chunk::<4>().ok_or_else(short)?;
    let (hash_after, bytes) = rest.split_first_chunk::<32>().ok_or_else(short)?;
    if u32::from_le_bytes(*crc) != checksum(number, [hash_after, bytes]) {
        return Err(damaged(number, "checksum mismatch"));
    }
    Ok((*hash_after, bytes))
}

fn checksum(number: u64, parts: [&[u8]; 2]) -> u32 {
    let crc = crc32c::crc32c(&number.to_le_bytes());
    parts.into_iter().fold(crc, crc32c::crc32c_append)
}

fn damaged(number: u64, reason: &str) -> StoreError {
    StoreError::Damaged(format!("record {number} is damaged: {reason}"))
}
