//! Stages a restored data directory, so that it appears either complete or not at all.
//!
//! A directory that does not exist yet is built next to its final path and then renamed. An existing directory may be a
//! mounted volume, which cannot be replaced or renamed, so its contents are built in the subdirectory [`BUILDING`], on
//! the same disk. When that is complete, it is renamed to [`MOVING`] and its contents are moved up. A replica refuses
//! to start while either subdirectory exists. Files next to `BUILDING` do not belong to the restore and are never
//! touched.

use super::restore::{RestoreError, storage};
use crate::replica::directory::{BUILDING, MOVING};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// The directory that `mkfs` creates in a new file system.
const LOST_FOUND: &str = "lost+found";

/// A data directory that is being built by a restore.
pub(super) struct StagingDirectory {
    target: PathBuf,
    building: PathBuf,
    within: bool,
}

impl StagingDirectory {
    /// Prepares to restore into `target`, and removes the leftovers of an interrupted restore.
    ///
    /// # Errors
    /// Returns [`RestoreError::Refused`] if the directory contains other files.
    pub(super) fn prepare(target: &Path) -> Result<Self, RestoreError> {
        let within = target.exists();
        let building = if within { target.join(BUILDING) } else { beside(target) };
        if within {
            let moving = target.join(MOVING);
            let others = entries(target)?;
            if !others.is_empty() && !moving.exists() {
                let dir = target.display();
                return Err(RestoreError::Refused(format!(
                    "data directory {dir} is not empty: restore into a new or empty directory"
                )));
            }
            for moved in others {
                remove(&moved)?;
            }
            // Remove the `.restored` directory last, because its presence marks the other files as leftovers of a
            // restore.
            remove(&moving)?;
        }
        remove(&building)?;
        if within {
            // As for a running replica, a directory of another owner keeps its mode.
            let _ = crate::replica::directory::close_to_others(target);
        }
        Ok(Self { target: target.to_owned(), building, within })
    }

    pub(super) fn path(&self) -> &Path {
        &self.building
    }

    /// Moves the restored files to their final location.
    pub(super) fn finish(self) -> Result<(), RestoreError> {
        if !self.within {
            fs::rename(&self.building, &self.target).map_err(storage(&self.target))?;
            let parent = self.target.parent().filter(|parent| !parent.as_os_str().is_empty());
            return sync(parent.unwrap_or_else(|| Path::new(".")));
        }
        let moving = self.target.join(MOVING);
        fs::rename(&self.building, &moving).map_err(storage(&moving))?;
        sync(&self.target)?;
        for made in entries(&moving)? {
            let name = made.file_name().unwrap_or_default();
            fs::rename(&made, self.target.join(name)).map_err(storage(&made))?;
        }
        sync(&self.target)?;
        fs::remove_dir(&moving).map_err(storage(&moving))?;
        sync(&self.target)
    }

    /// Removes the staging directory after a failed restore, so that no copy of the invoices is left behind.
    pub(super) fn discard(self) {
        // If the removal fails, the next restore removes the directory.
        let _ = remove(&self.building);
    }
}

/// Lists a directory, except for `lost+found` and the staging subdirectories.
fn entries(dir: &Path) -> Result<Vec<PathBuf>, RestoreError> {
    let read = fs::read_dir(dir).and_then(|entries| {
        entries.map(|entry| entry.map(|entry| entry.path())).collect::<io::Result<Vec<_>>>()
    });
    let mut entries = read.map_err(storage(dir))?;
    let own = [LOST_FOUND, BUILDING, MOVING].map(OsStr::new);
    entries.retain(|entry| !entry.file_name().is_some_and(|name| own.contains(&name)));
    Ok(entries)
}

fn remove(path: &Path) -> Result<(), RestoreError> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(storage(path)),
    }
}

fn sync(dir: &Path) -> Result<(), RestoreError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(storage(dir))
}

fn beside(dir: &Path) -> PathBuf {
    let mut name = dir.file_name().unwrap_or_default().to_os_string();
    name.push(BUILDING);
    dir.with_file_name(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::directory::is_unfinished;

    fn make(staging: &StagingDirectory) {
        fs::create_dir_all(staging.path().join("log")).unwrap();
        fs::write(staging.path().join("log/entries"), "x").unwrap();
        fs::write(staging.path().join("LOCK"), "").unwrap();
    }

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<_> = fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn staging_fills_a_new_directory_or_a_mounted_volume_without_replacing_the_mount() {
        use std::os::unix::fs::MetadataExt as _;
        let dir = tempfile::tempdir().unwrap();
        let (new, volume) = (dir.path().join("new"), dir.path().join("volume"));
        fs::create_dir_all(volume.join(LOST_FOUND)).unwrap();
        let inode = fs::metadata(&volume).unwrap().ino();
        for target in [&new, &volume] {
            let staging = StagingDirectory::prepare(target).unwrap();
            make(&staging);
            staging.finish().unwrap();
            assert!(target.join("log/entries").exists());
        }
        assert_eq!(names(&new), ["LOCK", "log"]);
        assert_eq!(names(&volume), ["LOCK", "log", LOST_FOUND]);
        assert_eq!(fs::metadata(&volume).unwrap().ino(), inode, "a mount cannot be replaced");
        assert_eq!(names(dir.path()), ["new", "volume"], "nothing is left elsewhere");
    }

    #[test]
    fn staging_refuses_a_directory_with_unrelated_files_and_leaves_them_intact() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        fs::create_dir(&data).unwrap();
        for interrupted in [false, true] {
            fs::write(data.join("log"), "precious").unwrap();
            assert!(
                matches!(StagingDirectory::prepare(&data), Err(RestoreError::Refused(_))),
                "{interrupted}"
            );
            assert_eq!(fs::read_to_string(data.join("log")).unwrap(), "precious");
            // Interrupt a restore before any files are moved up. The next iteration then adds an unrelated file.
            fs::remove_file(data.join("log")).unwrap();
            make(&StagingDirectory::prepare(&data).unwrap());
            assert!(is_unfinished(&data));
        }
    }

    #[test]
    fn staging_removes_the_leftovers_of_an_interrupted_restore() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        fs::create_dir(&data).unwrap();
        let staging = StagingDirectory::prepare(&data).unwrap();
        make(&staging);
        // Simulate a power cut after half of the files were moved.
        fs::rename(staging.path(), data.join(MOVING)).unwrap();
        fs::rename(data.join(MOVING).join("LOCK"), data.join("LOCK")).unwrap();
        drop(staging);
        assert!(is_unfinished(&data));
        let staging = StagingDirectory::prepare(&data).unwrap();
        assert_eq!(names(&data), Vec::<String>::new());
        make(&staging);
        staging.discard();
        assert_eq!(names(&data), Vec::<String>::new());
        assert!(!is_unfinished(&data));
    }
}
