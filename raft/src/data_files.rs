//! Detects that the files of a running replica were deleted or replaced.
//!
//! Writing to and syncing a deleted file succeeds for as long as it is open, so no I/O error reveals the loss.

use parking_lot::Mutex;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The files that the stores keep open, which also keeps their inodes from being reused.
const OPEN_FILES: [&str; 4] = [LOG_FILES[0], LOG_FILES[1], "log/synced", "archive/records.redb"];
/// The files that hold the Raft log's entries.
const LOG_FILES: [&str; 2] = ["log/db", "log/ahead"];

/// Returns the name of the latest snapshot. Later snapshots have greater names.
type LatestSnapshot = Box<dyn Fn() -> io::Result<Option<String>> + Send + Sync>;

/// The files that a replica needs in order to start again with everything that it acknowledged.
#[derive(derive_more::Debug)]
pub(crate) struct DataFiles {
    dir: PathBuf,
    /// The device and inode of each open file.
    open: Vec<(&'static str, (u64, u64))>,
    #[debug(skip)]
    latest_snapshot: LatestSnapshot,
    seen_snapshot: Mutex<Option<String>>,
}

impl DataFiles {
    /// Records the files in a data directory, just after the stores have opened them. Stores in memory have none.
    pub(crate) fn in_directory(dir: &Path, latest_snapshot: LatestSnapshot) -> Self {
        let open = OPEN_FILES.into_iter().filter_map(|name| Some((name, identity(&dir.join(name)).ok()?)));
        let seen_snapshot = Mutex::new(latest_snapshot().ok().flatten());
        Self { dir: dir.into(), open: open.collect(), latest_snapshot, seen_snapshot }
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns whether a file with entries of the Raft log is lost. Costs one system call for each.
    pub(crate) fn is_log_lost(&self) -> bool {
        self.open.iter().any(|file| LOG_FILES.contains(&file.0) && self.is_lost(file))
    }

    /// Returns the name of a lost file, relative to the data directory. Other errors are left to the stores.
    pub(crate) fn first_lost(&self) -> Option<String> {
        if let Some((name, _)) = self.open.iter().find(|file| self.is_lost(file)) {
            return Some((*name).into());
        }
        let mut seen = self.seen_snapshot.lock();
        match (self.latest_snapshot)() {
            Ok(latest) if latest >= *seen => {
                *seen = latest;
                None
            }
            Err(error) if !is_absent(&error) => None,
            Ok(_) | Err(_) => Some(format!("snapshots/{}", seen.as_deref().unwrap_or_default())),
        }
    }

    fn is_lost(&self, (name, opened): &(&str, (u64, u64))) -> bool {
        identity(&self.dir.join(name)).map_or_else(|error| is_absent(&error), |found| found != *opened)
    }
}

fn identity(path: &Path) -> io::Result<(u64, u64)> {
    std::fs::metadata(path).map(|metadata| (metadata.dev(), metadata.ino()))
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::StaleNetworkFileHandle)
}
