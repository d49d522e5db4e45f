use super::config::StartError;
use super::disk_space::ballast;
use super::quarantine::set_aside;
use crate::damage::CHECK_DISK;
use crate::types::ReplicaId;
use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

/// The file that holds the id assigned by the cluster, if that differs from the configured id.
const GIVEN_ID: &str = "replica-id";

/// The name of the subdirectory in which a restore builds its files.
pub(crate) const BUILDING: &str = ".restoring";

/// The name of the staging subdirectory once it is complete and its files are being moved into the data directory.
pub(crate) const MOVING: &str = ".restored";

/// Returns whether a restore into this data directory was interrupted.
pub(crate) fn is_unfinished(data_dir: &Path) -> bool {
    [BUILDING, MOVING].iter().any(|name| data_dir.join(name).exists())
}

/// Durably stores the id that the replica in this directory uses from its next start. Blocks.
pub(crate) fn give_id(path: &Path, id: ReplicaId) -> std::io::Result<()> {
    let (new, place) = (path.join("replica-id.new"), path.join(GIVEN_ID));
    fs::write(&new, format!("{id}\n"))?;
    File::open(&new)?.sync_all()?;
    fs::rename(&new, &place)?;
    File::open(path)?.sync_all()
}

/// The replica's data directory, locked for this process until it is dropped.
#[derive(Debug)]
pub(crate) struct DataDirectory {
    path: PathBuf,
    _lock: File,
}

/// Takes all permissions on a directory from the users that are neither its owner nor in its group.
pub(crate) fn close_to_others(dir: &Path) -> std::io::Result<()> {
    fs::set_permissions(dir, fs::Permissions::from_mode(fs::metadata(dir)?.permissions().mode() & !0o007))
}

impl DataDirectory {
    /// Creates the directory if absent and locks it. Blocks.
    pub(crate) fn open(path: &Path) -> Result<Self, StartError> {
        let failed = |doing: &str, error: std::io::Error| {
            StartError::Storage(format!("{doing} {}: {error}: {CHECK_DISK}", path.display()))
        };
        if is_unfinished(path) {
            let reason = "a restore into this directory was interrupted: run the same `muxd restore` again";
            return Err(StartError::WrongStore { path: path.to_path_buf(), reason: reason.into() });
        }
        if !path.exists() {
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(path)
                .map_err(|error| failed("creating", error))?;
            for dir in [Some(path), path.parent()].into_iter().flatten() {
                // A relative path of one component has the empty path as its parent.
                let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
                File::open(dir).and_then(|dir| dir.sync_all()).map_err(|error| failed("syncing", error))?;
            }
        }
        // The Raft log has preimages. A directory of another owner, such as a volume's root, keeps its mode.
        let _ = close_to_others(path);
        let lock = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(path.join("LOCK"))
            .map_err(|error| failed("locking", error))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(StartError::Locked(path.to_path_buf())),
            Err(TryLockError::Error(error)) => return Err(failed("locking", error)),
        }
        ballast::release_if_full(path);
        let aside = set_aside(path).map_err(|error| failed("quarantining the contents of", error))?;
        if let Some(aside) = aside {
            let aside = aside.display();
            tracing::warn!(
                "the replica that used this data directory was removed: its data was moved to {aside} and can be deleted"
            );
        }
        Ok(Self { path: path.to_path_buf(), _lock: lock })
    }

    /// Reads the id that the cluster assigned to this directory's replica, if it differs from the configured id.
    /// Blocks.
    pub(crate) fn given_id(&self) -> Result<Option<ReplicaId>, StartError> {
        let path = self.path.join(GIVEN_ID);
        let wrong = |reason: String| {
            StartError::Storage(format!("reading {}: {reason}: {CHECK_DISK}", path.display()))
        };
        match fs::read_to_string(&path) {
            Ok(text) => text
                .trim()
                .parse()
                .map(Some)
                .map_err(|_| wrong("the file does not contain a replica id".into())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(wrong(error.to_string())),
        }
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.path.join("log")
    }

    pub(crate) fn archive(&self) -> PathBuf {
        self.path.join("archive")
    }

    pub(crate) fn snapshots(&self) -> PathBuf {
        self.path.join("snapshots")
    }
}
