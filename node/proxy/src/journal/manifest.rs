//! The manifest file, which lists the segments and the gaps, and is replaced atomically.
//!
//! It consists of [`HEADER`], a protobuf message, and the big-endian CRC-32C of both.

use bytes::Bytes;
use crc32c::crc32c;
use mux_proto::mux::proxy::v1::JournalGap;
use mux_proto::mux::proxy::v1::journal_gap::Kind;
use prost::Message;
use std::io;
use std::sync::Arc;

pub(super) const MANIFEST: &str = "manifest";

/// An empty file that exists unless a write has failed since the manifest was saved. A full disk can still remove it.
pub(super) const MARKER: &str = "no-failed-writes";

/// The file type and the format's version.
const HEADER: &[u8] = b"MUXJMAN\x01";

#[derive(Clone, PartialEq, Message)]
pub(super) struct Manifest {
    /// The oldest segment is first. Only the last one can have grown since the manifest was saved.
    #[prost(message, repeated, tag = "1")]
    pub(super) segments: Vec<Segment>,
    #[prost(message, repeated, tag = "2")]
    pub(super) gaps: Vec<JournalGap>,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) cursor: Bytes,
    #[prost(uint64, tag = "4")]
    pub(super) backup_time_ms: u64,
    /// The idle mark: no replica is attached, so a crash cannot hide a failed write.
    #[prost(bool, tag = "5")]
    pub(super) is_idle: bool,
    /// The Unix time at which the manifest was saved.
    #[prost(uint64, tag = "6")]
    pub(super) saved_ms: u64,
    #[prost(uint64, tag = "7")]
    pub(super) base_time_ms: u64,
}

impl Manifest {
    pub(super) fn to_file(&self) -> Vec<u8> {
        let mut file = [HEADER, &self.encode_to_vec()].concat();
        file.extend(crc32c(&file).to_be_bytes());
        file
    }

    /// Returns `None` if the file is damaged, and an error if it has another version.
    pub(super) fn from_file(file: &[u8]) -> io::Result<Option<Self>> {
        match file.split_last_chunk() {
            Some((checked, sum)) if !checked.is_empty() && crc32c(checked).to_be_bytes() == *sum => {
                let unknown = || io::Error::other("a newer version of muxd wrote this journal: upgrade muxd");
                Ok(Self::decode(checked.strip_prefix(HEADER).ok_or_else(unknown)?).ok())
            }
            _ => Ok(None),
        }
    }
}

/// The summary of a segment file.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Segment {
    #[prost(uint64, tag = "1")]
    pub(super) number: u64,
    #[prost(uint64, tag = "2")]
    pub(super) bytes: u64,
    /// The highest log time of its records.
    #[prost(uint64, tag = "3")]
    pub(super) highest_time_ms: u64,
    /// The Unix times of its first and last write.
    #[prost(uint64, tag = "4")]
    pub(super) from_ms: u64,
    #[prost(uint64, tag = "5")]
    pub(super) to_ms: u64,
}

impl Segment {
    /// Returns the gap that the loss of this segment leaves. It is closed, because the records' log times are known.
    pub(super) fn gap(&self, kind: Kind) -> JournalGap {
        let covered_after_ms = self.highest_time_ms.max(1);
        JournalGap { kind: kind.into(), from_ms: self.from_ms, to_ms: self.to_ms, covered_after_ms }
    }
}

/// The segments and the cursor at one moment. It is cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SegmentIndex {
    pub(super) finished: Arc<Vec<Segment>>,
    pub(super) current: Segment,
    pub(super) cursor: Bytes,
}

impl SegmentIndex {
    /// Returns the segments, oldest first.
    pub(super) fn segments(&self) -> impl Iterator<Item = Segment> {
        self.finished.iter().copied().chain([self.current])
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.segments().map(|segment| segment.bytes).fold(0, u64::saturating_add)
    }

    /// Finishes the current segment, and continues with an empty one.
    pub(super) fn rotate(&mut self) {
        if self.current.bytes > 0 {
            Arc::make_mut(&mut self.finished).push(self.current);
        }
        self.current = Segment { number: self.current.number.saturating_add(1), ..Segment::default() };
    }
}
