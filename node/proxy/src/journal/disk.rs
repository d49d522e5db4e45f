//! The journal's access to its files and to the clock.

use super::volatility;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

/// More than the size of any file that the journal writes.
const FILE_BYTES_MAX: u64 = 32 << 20;

/// How long to wait for the previous process to unlock the directory, in a takeover or a hot restart.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const LOCK_RETRY: Duration = Duration::from_millis(2);

/// A flat directory. Each change is durable when its method returns, except for `append`.
pub(crate) trait Disk: Send + Sync {
    /// Creates and locks the directory if necessary. Fails with `WouldBlock` if another process has the lock.
    fn lock(&self) -> io::Result<()>;
    fn unlock(&self);
    /// Returns the names and sizes of the files.
    fn list(&self) -> io::Result<BTreeMap<String, u64>>;
    /// Returns a file's contents. A missing file is empty.
    fn read(&self, name: &str) -> io::Result<Bytes>;
    /// Appends to an existing file, which must have `offset` bytes. With `sync`, the whole file becomes durable.
    fn append(&self, name: &str, offset: u64, bytes: &[u8], sync: bool) -> io::Result<()>;
    /// Creates a file if necessary, and cuts it to `length`.
    fn truncate(&self, name: &str, length: u64) -> io::Result<()>;
    /// Creates or replaces a file atomically.
    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()>;
    /// Removes a file if it exists.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Returns why the files will not last, if that is known.
    fn volatile_reason(&self) -> Option<String>;
    /// Returns the free space and the size of the volume, if they are known.
    fn free_and_total_bytes(&self) -> Option<(u64, u64)>;
    /// Returns the Unix time.
    fn now_ms(&self) -> u64;
    /// Returns the duration of a sync if the disk is simulated. Its methods then do not block.
    fn simulated_sync(&self) -> Option<Duration>;
}

/// Runs `work`, which uses the disk, without blocking the runtime.
pub(crate) async fn run_blocking<T: Send + 'static>(
    disk: &dyn Disk,
    syncs: bool,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let Some(delay) = disk.simulated_sync() else { return Ok(tokio::task::spawn_blocking(work).await?) };
    if syncs {
        tokio::time::sleep(delay).await;
    }
    Ok(work())
}

pub(crate) struct Directory {
    path: PathBuf,
    lock: Mutex<Option<File>>,
}

impl Directory {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path, lock: Mutex::default() }
    }

    /// Calls `access` with a file's path, and adds the path to its error.
    fn at<T>(&self, name: &str, access: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
        let path = self.path.join(name);
        access(&path).map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()
    }
}

fn open_or_create(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(false).open(path)
}

fn create_directory(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing = path.ancestors().take_while(|dir| !dir.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
    path.ancestors().skip(1).take(missing).try_for_each(|parent| File::open(parent)?.sync_all())
}

impl Disk for Directory {
    fn lock(&self) -> io::Result<()> {
        self.at("", create_directory)?;
        self.at("lock", |path| {
            let (file, mut held) = (open_or_create(path)?, self.lock.lock());
            let identity = |file: &File| file.metadata().map(|found| (found.dev(), found.ino()));
            if held.as_ref().and_then(|held| identity(held).ok()) == Some(identity(&file)?) {
                return Ok(());
            }
            let started = Instant::now();
            while let Err(error) = file.try_lock() {
                match error {
                    TryLockError::Error(error) => return Err(error),
                    TryLockError::WouldBlock if started.elapsed() < LOCK_TIMEOUT => {
                        std::thread::sleep(LOCK_RETRY);
                    }
                    TryLockError::WouldBlock => {
                        let why = "another proxy uses this directory: give each proxy its own journal.dir";
                        return Err(io::Error::new(io::ErrorKind::WouldBlock, why));
                    }
                }
            }
            *held = Some(file);
            Ok(())
        })
    }

    fn unlock(&self) {
        *self.lock.lock() = None;
    }

    fn list(&self) -> io::Result<BTreeMap<String, u64>> {
        let describe = |entry: fs::DirEntry| {
            let size = fs::metadata(entry.path()).map_or(0, |found| found.len());
            (entry.file_name().to_string_lossy().into_owned(), size)
        };
        self.at("", |path| fs::read_dir(path)?.map(|entry| entry.map(describe)).collect())
    }

    fn read(&self, name: &str) -> io::Result<Bytes> {
        let mut bytes = Vec::new();
        match self.at(name, |path| File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(bytes.into()),
        }
    }

    fn append(&self, name: &str, offset: u64, bytes: &[u8], sync: bool) -> io::Result<()> {
        self.at(name, |path| {
            // A file that stayed open would still accept writes after it was deleted.
            let mut file = File::options().append(true).open(path)?;
            if file.metadata()?.len() != offset {
                return Err(io::Error::other("another program changed the file"));
            }
            file.write_all(bytes)?;
            if sync { file.sync_data() } else { Ok(()) }
        })
    }

    fn truncate(&self, name: &str, length: u64) -> io::Result<()> {
        self.at(name, |path| {
            let file = open_or_create(path)?;
            file.set_len(length)?;
            file.sync_all()?;
            self.sync()
        })
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.at(name, |path| {
            let draft = path.with_extension("new");
            let mut file = File::create(&draft)?;
            file.write_all(bytes)?;
            file.sync_all()?;
            fs::rename(draft, path)?;
            self.sync()
        })
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.at(name, |path| match fs::remove_file(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| self.sync()),
        })
    }

    fn volatile_reason(&self) -> Option<String> {
        let mounts = fs::read("/proc/self/mountinfo").ok()?;
        volatility::reason(&self.path.canonicalize().ok()?, &String::from_utf8_lossy(&mounts))
    }

    fn free_and_total_bytes(&self) -> Option<(u64, u64)> {
        let volume = rustix::fs::statvfs(&self.path).ok()?;
        Some((
            volume.f_bavail.saturating_mul(volume.f_frsize),
            volume.f_blocks.saturating_mul(volume.f_frsize),
        ))
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
    }

    fn simulated_sync(&self) -> Option<Duration> {
        None
    }
}
