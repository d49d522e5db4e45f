//! The format of a segment file: [`HEADER`], followed by frames.
//!
//! A frame has a kind (1 byte), a log time (8), the body's length (4), the body's CRC-32C (4), the CRC-32C of those 17
//! bytes (4), and the body. Numbers are big-endian. The second checksum lets a reader find the next frame after damage.

use super::manifest::Manifest;
use bytes::{Buf as _, BufMut as _, Bytes};
use crc32c::crc32c;
use mux_proto::mux::proxy::v1::{Decision, SealedRecord};
use prost::Message as _;

/// The file type and the format's version.
pub(super) const HEADER: &[u8] = b"MUXJSEG\x01";

pub(crate) const RECORD_BYTES_MAX: usize = 1 << 20;
pub(super) const FRAME_HEADER_BYTES: usize = 21;

/// The start of a record that is not sealed, and has a [`Decision`].
const DECISION: &[u8] = b"MUXJDEC\x01";

const RECORD: u8 = b'R';
const CURSOR: u8 = b'C';

pub(super) fn file_name(number: u64) -> String {
    format!("{number:010}.segment")
}

pub(super) fn number_of(name: &str) -> Option<u64> {
    name.strip_suffix(".segment")?.parse().ok().filter(|number| file_name(*number) == name)
}

pub(super) fn put_record(out: &mut Vec<u8>, record: &SealedRecord) {
    put_frame(out, RECORD, record.time_ms, &record.ciphertext);
}

/// Wraps a decision as a record. Its log time is 0, which is before the start of every backup.
pub(super) fn record_of(decision: &Decision) -> SealedRecord {
    SealedRecord { time_ms: 0, ciphertext: [DECISION, &decision.encode_to_vec()].concat().into() }
}

pub(super) fn decision_in(record: &SealedRecord) -> Option<Decision> {
    Decision::decode(record.ciphertext.strip_prefix(DECISION).filter(|_| record.time_ms == 0)?).ok()
}

pub(super) fn put_cursor(out: &mut Vec<u8>, cursor: &[u8]) {
    put_frame(out, CURSOR, 0, cursor);
}

fn put_frame(out: &mut Vec<u8>, kind: u8, time_ms: u64, body: &[u8]) {
    let start = out.len();
    out.put_u8(kind);
    out.put_u64(time_ms);
    out.put_u32(u32::try_from(body.len()).unwrap_or(u32::MAX));
    out.put_u32(crc32c(body));
    out.put_u32(crc32c(&out[start..]));
    out.put_slice(body);
}

/// The readable part of a segment.
#[derive(Debug, Default)]
pub(super) struct SegmentContents {
    pub(super) records: Vec<SealedRecord>,
    /// The last cursor before any damage.
    pub(super) cursor: Option<Bytes>,
    /// The offset after the last valid frame.
    pub(super) end: u64,
    pub(super) is_damaged: bool,
}

/// Parses a segment of which `known_bytes` were completely written. Invalid bytes after both that offset and the last
/// valid frame are a torn write. All others are damage.
pub(super) fn parse(file: &Bytes, known_bytes: u64) -> SegmentContents {
    let mut contents = SegmentContents::default();
    let mut end = if file.starts_with(HEADER) { HEADER.len() } else { 0 };
    let mut at = HEADER.len();
    while let Some(header) = file.get(at..at + FRAME_HEADER_BYTES) {
        let Some(FrameHeader { kind, time_ms, length, checksum }) = FrameHeader::parse(header) else {
            at += 1;
            continue;
        };
        let body = at + FRAME_HEADER_BYTES..at + FRAME_HEADER_BYTES + length;
        if let Some(bytes) = file.get(body.clone()).filter(|bytes| crc32c(bytes) == checksum) {
            contents.is_damaged |= at != end;
            end = body.end;
            if kind == RECORD {
                contents.records.push(SealedRecord { time_ms, ciphertext: file.slice_ref(bytes) });
            } else if !contents.is_damaged {
                contents.cursor = Some(Bytes::copy_from_slice(bytes));
            }
        }
        at = body.end;
    }
    contents.end = end as u64;
    contents.is_damaged |= contents.end < known_bytes;
    contents
}

struct FrameHeader {
    kind: u8,
    time_ms: u64,
    length: usize,
    checksum: u32,
}

impl FrameHeader {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let (mut fields, checksum) = bytes.split_last_chunk()?;
        if !matches!(fields.first(), Some(&(RECORD | CURSOR))) || crc32c(fields).to_be_bytes() != *checksum {
            return None;
        }
        let (kind, time_ms, length) = (fields.get_u8(), fields.get_u64(), fields.get_u32() as usize);
        (length <= RECORD_BYTES_MAX).then(|| Self { kind, time_ms, length, checksum: fields.get_u32() })
    }
}

/// Parses arbitrary bytes as a journal's files, and uses them to damage a valid segment. For fuzzing.
///
/// # Panics
/// The parser invented a record, or lost one without reporting damage.
pub fn check_journal_parsers(data: &[u8]) {
    let _ = Manifest::from_file(data);
    assert!(parse(&Bytes::copy_from_slice(data), 0).end <= data.len() as u64);

    // The bodies are too short to contain a frame.
    let record = |(body, time_ms)| SealedRecord { time_ms, ciphertext: Bytes::copy_from_slice(body) };
    let records: Vec<_> = data.chunks(16).take(64).zip(1..).map(record).collect();
    let mut file = HEADER.to_vec();
    records.iter().for_each(|record| put_record(&mut file, record));
    let [high, low, mask, ..] = *data else { return };
    let length = file.len();
    file[usize::from(u16::from_be_bytes([high, low])) % length] ^= mask;
    let contents = parse(&file.into(), length as u64);
    assert_eq!(contents.is_damaged, mask != 0);
    assert!(contents.records.len() + usize::from(contents.is_damaged) >= records.len());
    assert!(contents.records.iter().all(|record| records.contains(record)));
}
