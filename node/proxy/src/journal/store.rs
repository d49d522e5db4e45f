//! Writes the journal's files. Every method blocks.

use super::disk::Disk;
use super::gaps::{Gaps, open_gap};
use super::manifest::{MANIFEST, MARKER, Manifest, SegmentIndex};
use super::retention::{Cover, Limits};
use super::segment::{self, file_name, number_of};
use super::startup::{self, IDLE_SAVE_INTERVAL_MS, StoredJournal, is_cut};
use bytes::Bytes;
use mux_proto::mux::proxy::v1::JournalGap;
use mux_proto::mux::proxy::v1::journal_gap::Kind;
use std::io;
use std::sync::Arc;

/// Everything that one turn writes.
#[derive(Default)]
pub(super) struct Batch {
    /// Encoded records, and their highest log time.
    pub(super) frames: Vec<u8>,
    pub(super) highest_time_ms: u64,
    pub(super) cursor: Option<Bytes>,
    pub(super) sync: bool,
    /// Whether to finish the current segment first.
    pub(super) rotate: bool,
    /// Whether `gaps` has a hole before these records. It must be saved before the cursor, because after a crash the writer
    /// continues there, and does not report the hole again.
    pub(super) has_hole: bool,
    /// Whether the following fields have changed, so that the manifest must be saved.
    pub(super) save: bool,
    pub(super) gaps: Gaps,
    pub(super) backup_time_ms: u64,
    pub(super) base_time_ms: Option<u64>,
    pub(super) is_idle: bool,
}

/// The state of the files after a batch.
#[derive(Default)]
pub(super) struct BatchOutcome {
    pub(super) error: Option<io::Error>,
    /// Whether the error also undid earlier batches, which were not synced.
    pub(super) is_rolled_back: bool,
    /// `None` until the directory has been read.
    pub(super) index: Option<SegmentIndex>,
    /// The gaps that the store found or caused.
    pub(super) gaps: Vec<JournalGap>,
    pub(super) cover: Cover,
    /// The limits that the volume leaves.
    pub(super) limits: Limits,
    pub(super) volatile_reason: Option<String>,
}

pub(super) struct Store {
    disk: Arc<dyn Disk>,
    limits: Limits,
    cover: Cover,
    index: SegmentIndex,
    /// The index at the last sync.
    synced: SegmentIndex,
    is_loaded: bool,
    /// Whether the last batch succeeded, so that the files match the index.
    is_open: bool,
    /// The Unix time at which this process last saved the manifest.
    saved_ms: u64,
    volatile_reason: Option<String>,
}

impl Store {
    pub(super) fn new(disk: Arc<dyn Disk>, limits: Limits) -> Self {
        let (cover, index, synced) = Default::default();
        Self {
            disk,
            limits,
            cover,
            index,
            synced,
            is_loaded: false,
            is_open: false,
            saved_ms: 0,
            volatile_reason: None,
        }
    }

    pub(super) fn write(&mut self, batch: Batch) -> BatchOutcome {
        let mut outcome = BatchOutcome { limits: self.limits, ..BatchOutcome::default() };
        outcome.error = self.try_write(batch, &mut outcome).err();
        self.is_open = outcome.error.is_none();
        if let Some(error) = &outcome.error {
            // After an error, the kernel may have discarded unsynced data, and still report the next sync as successful.
            outcome.is_rolled_back = self.index != self.synced;
            self.index = self.synced.clone();
            if error.kind() != io::ErrorKind::WouldBlock {
                // If this fails too, the next start reports a gap because the idle mark is missing.
                let _ = self.disk.remove(MARKER);
            }
        }
        outcome.cover = self.cover;
        outcome.index = self.is_loaded.then(|| self.index.clone());
        outcome.volatile_reason.clone_from(&self.volatile_reason);
        outcome
    }

    fn try_write(&mut self, mut batch: Batch, outcome: &mut BatchOutcome) -> io::Result<()> {
        if !self.is_open {
            self.open(outcome)?;
        }
        let now_ms = self.disk.now_ms();
        self.cover.backup_ms = self.cover.backup_ms.max(batch.backup_time_ms);
        self.cover.base_ms = batch.base_time_ms.unwrap_or(self.cover.base_ms);
        outcome.limits = self.limits.on(&*self.disk, &self.index);
        let is_full = batch.rotate || outcome.limits.is_full(&self.index.current, now_ms);
        // Nothing expires while the journal is idle, because the cluster may be lost and about to be restored.
        let excess =
            outcome.limits.excess(&self.index, now_ms, (!batch.is_idle).then_some(self.cover.covered_ms()));
        if !self.is_open || is_full || excess > 0 || batch.has_hole {
            self.append(&mut Batch { sync: true, ..Batch::default() })?;
            if is_full {
                self.index.rotate();
                self.disk.truncate(&file_name(self.index.current.number), 0)?;
            }
            self.prune_and_save(excess, &batch, outcome)?;
            batch.save &= !batch.frames.is_empty();
        }
        batch.save |= batch.is_idle && now_ms.abs_diff(self.saved_ms) >= IDLE_SAVE_INTERVAL_MS;
        batch.sync |= batch.save;
        self.append(&mut batch)?;
        if batch.save {
            self.save(&batch, outcome)?;
        }
        if self.is_open { Ok(()) } else { self.disk.truncate(MARKER, 0) }
    }

    /// Makes the files match the index, at the start or after an error.
    fn open(&mut self, outcome: &mut BatchOutcome) -> io::Result<()> {
        self.disk.lock()?;
        self.volatile_reason = self.disk.volatile_reason();
        if !self.is_loaded {
            let stored = startup::load(&*self.disk)?.unwrap_or_else(|| StoredJournal {
                gaps: vec![open_gap(Kind::NotStarted, 0, self.disk.now_ms())],
                ..StoredJournal::default()
            });
            self.cover = stored.cover;
            (self.synced, self.index, outcome.gaps) = (stored.index.clone(), stored.index, stored.gaps);
            self.is_loaded = true;
        }
        let files = self.disk.list()?;
        let cut = self.index.segments().filter(|segment| is_cut(segment, &files));
        outcome.gaps.extend(cut.map(|segment| segment.gap(Kind::Damaged)));
        if is_cut(&self.index.current, &files) {
            self.index.rotate();
            self.synced = self.index.clone();
        }
        // Finish any pruning that was interrupted. On a full disk, this frees the space for the manifest.
        let first = self.index.finished.first().unwrap_or(&self.index.current).number;
        for name in files.keys().filter(|name| number_of(name).is_some_and(|number| number < first)) {
            self.disk.remove(name)?;
        }
        self.disk.truncate(&file_name(self.index.current.number), self.index.current.bytes)
    }

    fn append(&mut self, batch: &mut Batch) -> io::Result<()> {
        let (mut bytes, before) = (std::mem::take(&mut batch.frames), self.index.current);
        batch.cursor.iter().for_each(|cursor| segment::put_cursor(&mut bytes, cursor));
        if bytes.is_empty() && !(batch.sync && before != self.synced.current) {
            return Ok(());
        }
        if before.bytes == 0 {
            bytes = [segment::HEADER, &bytes].concat();
        }
        self.disk.append(&file_name(before.number), before.bytes, &bytes, batch.sync)?;
        let current = &mut self.index.current;
        current.bytes += bytes.len() as u64;
        current.highest_time_ms = current.highest_time_ms.max(batch.highest_time_ms);
        if !bytes.is_empty() {
            current.to_ms = self.disk.now_ms();
        }
        if before.bytes == 0 {
            current.from_ms = current.to_ms;
        }
        if let Some(cursor) = batch.cursor.take() {
            self.index.cursor = cursor;
        }
        if batch.sync {
            self.synced = self.index.clone();
        }
        Ok(())
    }

    /// Saves the manifest without the oldest `count` segments, and then removes them.
    fn prune_and_save(&mut self, count: usize, batch: &Batch, outcome: &mut BatchOutcome) -> io::Result<()> {
        let pruned: Vec<_> = Arc::make_mut(&mut self.index.finished).drain(..count).collect();
        outcome.gaps.extend(pruned.iter().map(|segment| segment.gap(Kind::Pruned)));
        self.synced = self.index.clone();
        self.save(batch, outcome)?;
        pruned.iter().try_for_each(|segment| self.disk.remove(&file_name(segment.number)))
    }

    /// Saves the manifest. The current segment must be synced.
    fn save(&mut self, batch: &Batch, outcome: &BatchOutcome) -> io::Result<()> {
        self.saved_ms = self.disk.now_ms();
        let mut gaps = batch.gaps.clone();
        gaps.extend(outcome.gaps.iter().copied());
        let manifest = Manifest {
            segments: self.index.segments().collect(),
            gaps: gaps.list(),
            cursor: self.index.cursor.clone(),
            backup_time_ms: self.cover.backup_ms,
            base_time_ms: self.cover.base_ms,
            // A new idle mark must follow the receipts of its batch.
            is_idle: batch.is_idle && (!batch.save || batch.frames.is_empty()),
            saved_ms: self.saved_ms,
        };
        self.disk.replace(MANIFEST, &manifest.to_file())
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.disk.unlock();
    }
}
