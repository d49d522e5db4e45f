use super::file::{SnapshotError, SnapshotFile};
use crate::fault;
use crate::raft_types::SnapshotMeta;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const SUFFIX: &str = ".snap";
const UNFINISHED: &str = ".tmp";

/// The snapshot directory. It holds the latest snapshot and the temporary files of unfinished ones.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotDirectory {
    path: PathBuf,
    cluster_id: [u8; 32],
    unfinished: Arc<AtomicU64>,
    working: Arc<AtomicU64>,
}

/// A guard for an operation on the directory. Shutdown waits for it, so that no other process uses the directory
/// meanwhile.
#[derive(Debug)]
pub(crate) struct DirectoryInUseGuard(Arc<AtomicU64>);

impl Drop for DirectoryInUseGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Release);
    }
}

impl SnapshotDirectory {
    /// Opens or creates the directory, removes unfinished snapshots and checks that it is writable. Blocks.
    pub(crate) fn open(path: &Path, cluster_id: [u8; 32]) -> Result<Self, SnapshotError> {
        let this =
            Self { path: path.into(), cluster_id, unfinished: Arc::default(), working: Arc::default() };
        let prepare = || -> io::Result<()> {
            if !path.exists() {
                fs::create_dir_all(path)?;
                this.sync()?;
                if let Some(parent) = path.parent() {
                    File::open(parent)?.sync_all()?;
                }
            }
            this.remove(|name| name.ends_with(UNFINISHED))?;
            // A killed process may have left snapshots whose contents or directory entries are not synced.
            for name in this.snapshots()? {
                File::open(path.join(name))?.sync_all()?;
            }
            this.sync()?;
            // Detect an unwritable directory now, rather than at the first snapshot, when it would stop a running
            // replica.
            let probe = this.unfinished_path();
            File::create(&probe)?;
            fs::remove_file(probe)
        };
        prepare().map_err(|source| SnapshotError::Io { path: path.to_path_buf(), source })?;
        Ok(this)
    }

    /// Marks the directory as busy until the returned guard is dropped.
    pub(crate) fn work(&self) -> DirectoryInUseGuard {
        self.working.fetch_add(1, Ordering::Acquire);
        DirectoryInUseGuard(Arc::clone(&self.working))
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.working.load(Ordering::Acquire) > 0
    }

    pub(crate) fn cluster_id(&self) -> &[u8; 32] {
        &self.cluster_id
    }

    /// Returns a new temporary path for a snapshot that is being written or received.
    pub(crate) fn unfinished_path(&self) -> PathBuf {
        let number = self.unfinished.fetch_add(1, Ordering::Relaxed);
        self.path.join(format!("{number}{UNFINISHED}"))
    }

    /// Renames a complete snapshot to its final name and deletes older ones. A newer snapshot, which may have been
    /// received in the meantime, is kept. Blocks.
    pub(crate) fn keep(
        &self,
        file: &SnapshotFile,
        meta: &SnapshotMeta,
    ) -> Result<SnapshotFile, SnapshotError> {
        let (term, index) = meta.last_log_id.map_or((0, 0), |id| (id.leader_id.term, id.index));
        let name = format!("{index:020}-{term:020}{SUFFIX}");
        let path = self.path.join(&name);
        let keep = || -> io::Result<()> {
            if file.path() != path {
                File::open(file.path())?.sync_all()?;
                fault::point("snapshot.rename");
                fs::rename(file.path(), &path)?;
                fault::point("snapshot.renamed");
                self.sync()?;
            }
            self.remove(|other| other.ends_with(SUFFIX) && *other < *name)?;
            fault::point("snapshot.kept");
            Ok(())
        };
        keep().map_err(|source| SnapshotError::Io { path: path.clone(), source })?;
        SnapshotFile::open(&path)
    }

    /// Opens the latest snapshot, if there is one. A crash may have left an older one next to it. Blocks.
    pub(crate) fn current(&self) -> Result<Option<SnapshotFile>, SnapshotError> {
        let failed = |source| SnapshotError::Io { path: self.path.clone(), source };
        self.latest_name().map_err(failed)?.map(|name| SnapshotFile::open(&self.path.join(name))).transpose()
    }

    /// Returns the file name of the latest snapshot. Names sort by index, then term. Blocks.
    pub(crate) fn latest_name(&self) -> io::Result<Option<String>> {
        Ok(self.snapshots()?.into_iter().max())
    }

    /// Returns the size of the latest snapshot, or 0 if it is unknown. Blocks.
    pub(crate) fn latest_bytes(&self) -> u64 {
        let latest = self.latest_name().ok().flatten();
        latest.and_then(|name| fs::metadata(self.path.join(name)).ok()).map_or(0, |file| file.len())
    }

    /// Lists the file names of the complete snapshots.
    fn snapshots(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if name.ends_with(SUFFIX) {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn remove(&self, which: impl Fn(&str) -> bool) -> io::Result<()> {
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            if which(&entry.file_name().to_string_lossy()) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()
    }
}
