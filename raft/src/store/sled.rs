//! The Raft log engine on sled.
//!
//! * `watermark` records how far the store was synced, which sled itself cannot report.
//! * `write_ahead` makes small batches durable, so that sled can take many of them at once.

mod watermark;
mod write_ahead;

use super::engine::{
    Change, Engine, EngineError, FORMAT_CHECK, Mark, OpenEngine, Record, StoreContents, StoreOwner,
};
use crate::codec;
use crate::types::{LogIndex, ReplicaId, differ_in_name_only};
use rand::TryRng as _;
use rand::rngs::SysRng;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use watermark::SyncedBatchFile;
use write_ahead::WriteAheadFile;

/// Size of sled's cache, in bytes. Its default of 1 GiB is far more than needed, because the log is read from memory.
const CACHE_BYTES: u64 = 32 << 20;
/// Interval of sled's background flush, which also collects garbage, in milliseconds. Durability does not depend on it.
const BACKGROUND_FLUSH_MS: u64 = 500;
/// Maximum size of one stored value, in bytes; longer entries are split into pieces. A leaf holds up to 16 items, and
/// sled would write pages above 128 KiB to separate files that it never syncs.
const PIECE_BYTES: usize = 6 * 1024;
/// Maximum number of bytes that sled writes between two of its syncs, as estimated by [`written_by`].
///
/// sled reuses a segment (512 KiB) once its contents are rewritten elsewhere, even if that copy is not synced. The copy
/// is written a whole segment before the reuse, so less than one segment may be written between two syncs, or a power
/// cut could lose both. The limit leaves room for sled's own overhead, which is higher on a busy machine; a test
/// measures it.
const UNSYNCED_BYTES_MAX: usize = 190 << 10;

/// Maximum time to wait for the lock of a database that was just closed.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// The file in which sled records its version and segment size.
const SETTINGS_FILE: &str = "conf";

const ENTRY_PREFIX: u8 = b'e';
const VOTE_KEY: &[u8] = b"mvote";
const COMMITTED_KEY: &[u8] = b"mcommitted";
const PURGED_KEY: &[u8] = b"mpurged";
const PROBATION_KEY: &[u8] = b"mprobation";
const IDENTITY_KEY: &[u8] = b"midentity";
/// The format of a store whose batches are all in sled.
const FORMAT_SLED: u8 = 1;
/// The format of a store whose latest batches may be in the [`WriteAheadFile`]. Versions before 0.9.0 refuse it.
const FORMAT_WRITE_AHEAD: u8 = 2;
/// The key of the last batch's sequence number, which is written as part of that batch; see [`SyncedBatchFile`].
const BATCH_KEY: &[u8] = b"mbatch";

/// A key and its new value, or `None` to delete it.
type KeyChange = (Vec<u8>, Option<Vec<u8>>);

/// The storage engine on sled 0.34.
///
/// In this version `flush()` is not durable on Linux, because it never syncs the file. A sync is therefore `flush()`
/// followed by `sync_data()` on a second handle to the database file. Entries and marks share one tree, so that a batch
/// is atomic. Keys are `e` + index + piece (big-endian) and `m` + mark.
#[derive(Debug)]
pub struct SledEngine {
    tree: sled::Tree,
    file: File,
    identity: Identity,
    /// The sequence number of the last batch, which is in sled or in the write-ahead file.
    batch: u64,
    held: HeldChanges,
    ahead: WriteAheadFile,
    watermark: SyncedBatchFile,
    // Declared last so that it is dropped last: it owns sled's threads and the directory lock.
    _db: sled::Db,
}

/// The changes since sled's last sync. sled gets them as one batch, immediately before its next sync.
#[derive(Debug, Default)]
struct HeldChanges {
    changes: Vec<KeyChange>,
    /// The estimated number of bytes that sled will write for them.
    bytes: usize,
    /// How many of the changes are in the write-ahead file, and in how many batches.
    durable: usize,
    batches: u64,
}

/// The store's identity record.
#[derive(Clone, Copy, Debug)]
struct Identity {
    format: u8,
    owner: StoreOwner,
    store_id: [u8; 16],
}

#[derive(Debug)]
struct SledOpener;

impl SledEngine {
    /// Returns the factory that opens sled stores.
    #[must_use]
    pub fn opener() -> impl OpenEngine {
        SledOpener
    }

    fn open(dir: &Path, owner: StoreOwner) -> Result<(Self, StoreContents), EngineError> {
        let existed = dir.join("db").exists();
        if existed {
            remove_unfinished_snapshots(dir)?;
        } else {
            fs::create_dir_all(dir).map_err(failed("creating the log directory"))?;
            remove_unfinished_settings(dir)?;
        }
        let db = open_database(dir)?;
        let file = File::options()
            .read(true)
            .write(true)
            .open(dir.join("db"))
            .map_err(failed("opening the log database"))?;
        let tree = db.open_tree("log").map_err(broken("opening the log"))?;
        let found = check_owner(&tree, dir, owner)?;
        let is_ahead = found.is_some_and(|found| found.format == FORMAT_WRITE_AHEAD);
        let ahead = WriteAheadFile::open(dir, is_ahead)?;
        let (stored, watermark) = last_batch(&tree, dir)?;
        let (batch, changes) = ahead.read_after(stored)?;
        watermark.check(batch)?;
        let identity = found.map_or_else(|| new_identity(&tree, owner), Ok)?;
        let held = HeldChanges { changes, ..HeldChanges::default() };
        let mut engine = Self { tree, file, identity, batch, held, ahead, watermark, _db: db };
        if found.is_none() {
            engine.store_identity()?;
        } else if is_ahead || batch > stored {
            // sled may have dropped a damaged record of the new format, so the format alone does not decide.
            // Even without new changes: the next batch must not depend on one that a killed process left unsynced.
            engine.sync_database()?;
        }
        if !existed {
            File::open(dir.join(SETTINGS_FILE))
                .and_then(|settings| settings.sync_all())
                .map_err(failed("syncing sled's settings"))?;
            sync_directories(dir)?;
        }
        let loaded = engine.scan()?;
        Ok((engine, loaded))
    }

    fn store_identity(&mut self) -> Result<(), EngineError> {
        let record = encode_identity(&self.identity);
        self.tree.insert(IDENTITY_KEY, record).map_err(broken("writing the store's identity"))?;
        self.sync_database()
    }

    /// Reads all metadata records and entries, and reassembles the entries that were split into several values.
    fn scan(&self) -> Result<StoreContents, EngineError> {
        let mut marks = Vec::new();
        for mark in [Mark::Vote, Mark::Committed, Mark::Purged, Mark::Probation] {
            if let Some(value) = self.tree.get(mark_key(mark)).map_err(broken("reading a metadata record"))? {
                marks.push((mark, value.to_vec()));
            }
        }
        let mut pieces: BTreeMap<LogIndex, Vec<u8>> = BTreeMap::new();
        for item in self.tree.scan_prefix([ENTRY_PREFIX]) {
            let (key, value) = item.map_err(broken("scanning the log"))?;
            let (index, piece) = parse_key(&key)?;
            let entry = pieces.entry(index).or_default();
            if entry.len() != usize::from(piece).saturating_mul(PIECE_BYTES) {
                return Err(EngineError::Damaged(format!(
                    "entry {index} is incomplete: data before piece {piece} is missing"
                )));
            }
            entry.extend_from_slice(&value);
        }
        let records =
            pieces.into_iter().map(|(index, bytes)| Record { index, bytes: bytes.into() }).collect();
        Ok(StoreContents { store_id: self.identity.store_id, records, marks })
    }

    /// Writes the held changes to sled and syncs it, which frees the write-ahead file.
    fn sync_database(&mut self) -> Result<(), EngineError> {
        let changes = std::mem::take(&mut self.held).changes;
        if !changes.is_empty() {
            let mut batch = sled::Batch::default();
            for (key, value) in changes {
                match value {
                    Some(value) => batch.insert(key, value),
                    None => batch.remove(key),
                }
            }
            self.batch = self.batch.saturating_add(1);
            batch.insert(BATCH_KEY, &self.batch.to_le_bytes());
            self.tree.apply_batch(batch).map_err(broken("writing the log"))?;
        }
        self.tree.flush().map_err(broken("flushing the log"))?;
        self.file.sync_data().map_err(failed("syncing the log"))?;
        self.watermark.raise(self.batch)
    }
}

impl OpenEngine for SledOpener {
    fn open(
        &self,
        dir: &Path,
        identity: StoreOwner,
    ) -> Result<(Box<dyn Engine>, StoreContents), EngineError> {
        let (engine, loaded) = SledEngine::open(dir, identity)?;
        Ok((Box::new(engine), loaded))
    }
}

impl Engine for SledEngine {
    fn write(&mut self, changes: &[Change]) -> Result<(), EngineError> {
        for change in changes {
            let bytes = written_by(change);
            if self.held.bytes > 0 && self.held.bytes.saturating_add(bytes) > UNSYNCED_BYTES_MAX {
                self.sync_database()?;
            }
            self.held.bytes = self.held.bytes.saturating_add(bytes);
            let held = &mut self.held.changes;
            match change {
                Change::Put(record) => {
                    for (piece, bytes) in pieces_of(record.index, &record.bytes)? {
                        held.push((entry_key(record.index, piece).into(), Some(bytes.into())));
                    }
                }
                Change::Delete { index, bytes } => {
                    for piece in 0..piece_count(*bytes) {
                        held.push((entry_key(*index, u16::try_from(piece).unwrap_or(u16::MAX)).into(), None));
                    }
                }
                Change::Mark(mark, value) => held.push((mark_key(*mark).into(), Some(value.clone()))),
            }
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), EngineError> {
        let (number, new) = (self.batch.saturating_add(1), &self.held.changes[self.held.durable..]);
        let has_slot = self.identity.format == FORMAT_WRITE_AHEAD && self.held.batches < write_ahead::SLOTS;
        if !has_slot || new.is_empty() || !self.ahead.append(number, new)? {
            return self.sync_database();
        }
        self.batch = number;
        self.held.durable = self.held.changes.len();
        self.held.batches = self.held.batches.saturating_add(1);
        self.watermark.raise(number)
    }

    fn write_ahead(&mut self) -> Result<(), EngineError> {
        if self.identity.format == FORMAT_WRITE_AHEAD {
            return Ok(());
        }
        self.ahead.prepare()?;
        self.identity.format = FORMAT_WRITE_AHEAD;
        self.store_identity()
    }
}

/// Estimates how many bytes sled writes for a change. sled rewrites a leaf of 16 items after ten changes, and both
/// halves when it splits.
fn written_by(change: &Change) -> usize {
    match change {
        Change::Put(record) => record.bytes.len().saturating_mul(7).saturating_add(1_024),
        Change::Delete { bytes, .. } => bytes.saturating_mul(3).saturating_add(512),
        Change::Mark(_, value) => value.len().saturating_add(1_024),
    }
}

/// Checks that the store belongs to `owner` and returns its identity, or `None` if the store is new.
fn check_owner(tree: &sled::Tree, dir: &Path, owner: StoreOwner) -> Result<Option<Identity>, EngineError> {
    let Some(bytes) = tree.get(IDENTITY_KEY).map_err(broken("reading the store's identity"))? else {
        return Ok(None);
    };
    let found = decode_identity(&bytes)?;
    if found.owner == owner { Ok(Some(found)) } else { Err(foreign(dir, &found.owner, &owner)) }
}

/// Returns the identity for a new store, with a random store id.
fn new_identity(tree: &sled::Tree, owner: StoreOwner) -> Result<Identity, EngineError> {
    if !tree.is_empty() {
        return Err(EngineError::Damaged("the store has entries but no identity".into()));
    }
    let mut store_id = [0; 16];
    SysRng.try_fill_bytes(&mut store_id).map_err(failed("generating the store id"))?;
    Ok(Identity { format: FORMAT_SLED, owner, store_id })
}

/// Returns the sequence number of the last batch in the database, and the [`SyncedBatchFile`]. Creates that file for a
/// store from a version that did not number its batches.
fn last_batch(tree: &sled::Tree, dir: &Path) -> Result<(u64, SyncedBatchFile), EngineError> {
    let stored = tree.get(BATCH_KEY).map_err(broken("reading the number of the last batch"))?;
    let number = stored.as_deref().map(<[u8; 8]>::try_from).transpose();
    let number = number
        .map_err(|_| EngineError::Damaged("the sequence number of the last batch is malformed".into()))?;
    match (number.map(u64::from_le_bytes), SyncedBatchFile::open(dir)?) {
        (last, Some(watermark)) => Ok((last.unwrap_or(0), watermark)),
        (None, None) => Ok((0, SyncedBatchFile::create(dir)?)),
        (Some(_), None) => Err(EngineError::Damaged("the watermark file `synced` is missing".into())),
    }
}

fn piece_count(bytes: usize) -> usize {
    bytes.div_ceil(PIECE_BYTES).max(1)
}

fn pieces_of(index: LogIndex, bytes: &[u8]) -> Result<Vec<(u16, &[u8])>, EngineError> {
    bytes
        .chunks(PIECE_BYTES)
        .enumerate()
        .map(|(piece, bytes)| u16::try_from(piece).map(|piece| (piece, bytes)))
        .collect::<Result<_, _>>()
        .map_err(|_| EngineError::Io {
            doing: "writing the log",
            reason: format!("entry {index} is too large to store ({} bytes)", bytes.len()),
        })
}

fn mark_key(mark: Mark) -> &'static [u8] {
    match mark {
        Mark::Vote => VOTE_KEY,
        Mark::Committed => COMMITTED_KEY,
        Mark::Purged => PURGED_KEY,
        Mark::Probation => PROBATION_KEY,
    }
}

fn entry_key(index: LogIndex, piece: u16) -> [u8; 11] {
    let mut key = [0; 11];
    key[0] = ENTRY_PREFIX;
    key[1..9].copy_from_slice(&index.to_be_bytes());
    key[9..].copy_from_slice(&piece.to_be_bytes());
    key
}

fn parse_key(key: &[u8]) -> Result<(LogIndex, u16), EngineError> {
    let unknown = || EngineError::Damaged(format!("unknown key {}", hex::encode(key)));
    let rest = key.strip_prefix(&[ENTRY_PREFIX]).ok_or_else(unknown)?;
    let (index, piece) = rest.split_first_chunk::<8>().ok_or_else(unknown)?;
    let piece = <[u8; 2]>::try_from(piece).map_err(|_| unknown())?;
    Ok((u64::from_be_bytes(*index), u16::from_be_bytes(piece)))
}

/// `format u8 | cluster id | replica u64 | store id | CRC-32C`.
fn encode_identity(identity: &Identity) -> Vec<u8> {
    let mut bytes = vec![identity.format];
    bytes.extend_from_slice(&identity.owner.cluster_id);
    bytes.extend_from_slice(&identity.owner.replica.to_le_bytes());
    bytes.extend_from_slice(&identity.store_id);
    codec::seal(&mut bytes);
    bytes
}

fn decode_identity(bytes: &[u8]) -> Result<Identity, EngineError> {
    let damaged = || EngineError::Damaged("the identity record is malformed".into());
    let content = codec::open(bytes)
        .map_err(|error| EngineError::Damaged(format!("invalid identity record: {error}")))?;
    let (&[format], rest) = content.split_first_chunk::<1>().ok_or_else(damaged)?;
    if ![FORMAT_SLED, FORMAT_WRITE_AHEAD].contains(&format) {
        return Err(failed(FORMAT_CHECK)(format!("unknown store format {format}")));
    }
    let (cluster_id, rest) = rest.split_first_chunk::<32>().ok_or_else(damaged)?;
    let (replica, rest) = rest.split_first_chunk::<8>().ok_or_else(damaged)?;
    let store_id = <[u8; 16]>::try_from(rest).map_err(|_| damaged())?;
    let owner = StoreOwner { cluster_id: *cluster_id, replica: u64::from_le_bytes(*replica) };
    Ok(Identity { format, owner, store_id })
}

fn foreign(dir: &Path, found: &StoreOwner, wanted: &StoreOwner) -> EngineError {
    if found.replica == wanted.replica && differ_in_name_only(&found.cluster_id, &wanted.cluster_id) {
        return EngineError::Foreign(format!(
            "the store in {} belongs to replica {} of a cluster with the same seed but another name or network: the name \
             (cluster.name) and network (cluster.network) of a cluster cannot be changed",
            dir.display(),
            found.replica
        ));
    }
    let name = |cluster: &[u8; 32], replica: ReplicaId| {
        format!("replica {replica} of cluster {}", hex::encode(cluster.get(..8).unwrap_or_default()))
    };
    EngineError::Foreign(format!(
        "the store in {} belongs to {}, not to {}",
        dir.display(),
        name(&found.cluster_id, found.replica),
        name(&wanted.cluster_id, wanted.replica),
    ))
}

/// Removes sled's own unfinished snapshot files. A crash while sled opens can leave one that makes every later open
/// fail. Without the file, sled scans its own log, which takes milliseconds.
fn remove_unfinished_snapshots(dir: &Path) -> Result<(), EngineError> {
    for entry in fs::read_dir(dir).map_err(failed("listing the log directory"))? {
        let entry = entry.map_err(failed("listing the log directory"))?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let empty = entry.metadata().map_err(failed("listing the log directory"))?.len() == 0;
        if name.starts_with("snap.") && (name.ends_with(".generating") || empty) {
            fs::remove_file(entry.path()).map_err(failed("removing an unfinished sled snapshot"))?;
            tracing::warn!(file = %name, "removed an unfinished snapshot of the log database");
        }
    }
    Ok(())
}

/// Removes the settings of a database that was never created. sled writes them in two steps before it creates the
/// database file, and a process that ends between those steps leaves a file that makes every later open fail.
fn remove_unfinished_settings(dir: &Path) -> Result<(), EngineError> {
    match fs::remove_file(dir.join(SETTINGS_FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(failed("removing sled's unfinished settings")),
    }
}

/// Opens the database, retrying while it is locked. sled's background threads may still hold the lock after this
/// process has closed it. Other processes are kept out by the lock on the data directory.
fn open_database(dir: &Path) -> Result<sled::Db, EngineError> {
    let config = sled::Config::new()
        .path(dir)
        .cache_capacity(CACHE_BYTES)
        .flush_every_ms(Some(BACKGROUND_FLUSH_MS))
        .mode(sled::Mode::HighThroughput);
    let give_up = Instant::now() + LOCK_TIMEOUT;
    loop {
        match config.open() {
            Ok(db) => return Ok(db),
            Err(sled::Error::Io(error))
                if error.to_string().contains("could not acquire lock") && Instant::now() < give_up =>
            {
                std::thread::sleep(Duration::from_millis(20));
            }
            Err(error) => return Err(broken("opening the log database")(error)),
        }
    }
}

/// Syncs the directory and its parent, so that a power cut cannot lose the database's directory entry.
fn sync_directories(dir: &Path) -> Result<(), EngineError> {
    let parents: [Option<PathBuf>; 2] = [Some(dir.to_path_buf()), dir.parent().map(Path::to_path_buf)];
    for path in parents.into_iter().flatten() {
        File::open(path).and_then(|file| file.sync_all()).map_err(failed("syncing the log directory"))?;
    }
    Ok(())
}

/// Maps a sled error to an [`EngineError`]. Failures of sled's own checksums count as damage.
fn broken(doing: &'static str) -> impl FnOnce(sled::Error) -> EngineError {
    move |error| match error {
        sled::Error::Corruption { .. } | sled::Error::Unsupported(_) => {
            EngineError::Damaged(format!("{doing}: {error}"))
        }
        error => failed(doing)(error),
    }
}

fn failed<E: std::fmt::Display>(doing: &'static str) -> impl FnOnce(E) -> EngineError {
    move |error| EngineError::Io { doing, reason: error.to_string() }
}

#[cfg(test)]
mod tests;
