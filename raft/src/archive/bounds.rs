use super::missing;
use crate::machine::model::archive::{ArchiveTip, ArchiveUnreadable};

/// The bounds of an archive, including the gap of records that it never received.
///
/// Records are normally consecutive. The exception is a replica that was down for a long time: it cannot fetch the
/// records that the other replicas have pruned, so it resumes after them. Until a local snapshot shows that the records
/// in this gap are pruned, applying the Raft log may still fill it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ArchiveBounds {
    end: (u64, [u8; 32]),
    /// The record number at which the archive resumed after a gap, and the rolling hash before that record.
    base: (u64, [u8; 32]),
    /// The first record in the gap, and the rolling hash before it. There is no gap if this equals `base`.
    hole: (u64, [u8; 32]),
}

impl ArchiveBounds {
    pub(super) fn new(end: (u64, [u8; 32]), base: (u64, [u8; 32]), hole: (u64, [u8; 32])) -> Self {
        Self { end: if end.0 > base.0 { end } else { base }, base, hole }
    }

    pub(super) fn end(&self) -> (u64, [u8; 32]) {
        self.end
    }

    pub(super) fn base(&self) -> (u64, [u8; 32]) {
        self.base
    }

    /// Advances the bounds for an appended record. Returns `true` if the record must be stored, or `false` if its
    /// number already exists.
    pub(super) fn take(&mut self, number: u64, hash_after: [u8; 32]) -> Result<bool, ArchiveUnreadable> {
        let after = (number.saturating_add(1), hash_after);
        if number == self.end.0 {
            self.end = after;
            return Ok(true);
        }
        if number == self.hole.0 && number < self.base.0 {
            self.hole = after;
            return Ok(true);
        }
        if number > self.end.0 || (self.hole.0..self.base.0).contains(&number) {
            return Err(missing(if number > self.end.0 { self.end.0 } else { self.hole.0 }));
        }
        Ok(false)
    }

    /// Returns whether the archive ever held this record, even if it has been pruned since.
    pub(super) fn has_had(&self, number: u64) -> bool {
        number < self.end.0 && !(self.hole.0..self.base.0).contains(&number)
    }

    /// Skips ahead to `number` if it is past the end. Returns whether it was.
    pub(super) fn start_at(&mut self, number: u64, hash: [u8; 32]) -> bool {
        let past = number > self.end.0;
        if past {
            // If there is already a gap, extend it, because applying the Raft log may still produce its records.
            let hole = if self.hole.0 < self.base.0 { self.hole } else { self.end };
            *self = Self { end: (number, hash), base: (number, hash), hole };
        }
        past
    }

    /// Stops tracking the gap of never-received records, once a durable snapshot (`tip`) shows that all of them are
    /// pruned.
    pub(super) fn forget(&mut self, tip: &ArchiveTip) {
        if tip.first >= self.base.0 {
            self.hole = self.base;
        }
    }

    /// Returns the rolling hash before `number` if `number` is the end of the archive or an edge of the gap. At those
    /// positions, the preceding record may not be stored.
    pub(super) fn hash_before(&self, number: u64) -> Option<[u8; 32]> {
        let known = [(0, [0; 32]), self.end, self.base, self.hole];
        known.into_iter().find(|(known, _)| *known == number).map(|(_, hash)| hash)
    }

    /// Checks that the archive covers the tip's records and has the same rolling hash.
    pub(super) fn check(
        &self,
        tip: &ArchiveTip,
        hash_before: impl Fn(u64) -> Result<[u8; 32], ArchiveUnreadable>,
    ) -> Result<(), ArchiveUnreadable> {
        if self.end.0 < tip.next {
            let (end, next) = (self.end.0, tip.next);
            return Err(ArchiveUnreadable(format!(
                "the archive ends before record {end}, but the state needs all records before {next}"
            )));
        }
        if tip.first < self.base.0 && self.hole.0 < tip.next && self.hole.0 < self.base.0 {
            return Err(missing(self.hole.0.max(tip.first)));
        }
        if hash_before(tip.next)? != tip.hash {
            let reason = format!("the records before {} do not match the state's rolling hash", tip.next);
            return Err(ArchiveUnreadable(reason));
        }
        Ok(())
    }
}
