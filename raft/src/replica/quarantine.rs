//! Quarantines the data of a removed replica, so that its replacement starts with an empty data directory.
//!
//! Nothing is deleted. The data moves to a subdirectory, because the data directory may be a mounted volume, which
//! cannot be renamed and has no sibling on the same disk. A marker file first records the name of the destination. The
//! next start moves everything there and moves the marker last, so an interrupted move is resumed.

use crate::types::ReplicaId;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// The marker file that requests a quarantine. It contains the name of the destination.
const NOTE: &str = "set-aside-as";
/// The quarantine directory, with one subdirectory for each removed replica.
const PLACE: &str = "set-aside";
/// Entries that are not moved: the quarantine's own files, the running process's lock, the directory that `mkfs`
/// creates, and the renewed certificates and the credential keys, which belong to the member slot.
const STAYS: [&str; 6] = [NOTE, PLACE, "LOCK", "lost+found", "renewed-certificates", "credential-keys"];

/// Durably marks the data directory to be quarantined at the next start. Blocks.
pub(super) fn set_aside_at_start(dir: &Path, id: ReplicaId) -> io::Result<()> {
    let free = |name: &String| !dir.join(PLACE).join(name).exists();
    let mut names = (2_u32..).map(|number| format!("replica-{id}-{number}"));
    let name = Some(format!("replica-{id}")).filter(free).or_else(|| names.find(free));
    let (new, note) = (dir.join("set-aside.new"), dir.join(NOTE));
    fs::write(&new, name.unwrap_or_default())?;
    File::open(&new)?.sync_all()?;
    fs::rename(&new, &note)?;
    File::open(dir)?.sync_all()
}

/// Quarantines the data if the marker file exists, and returns the destination. The directory must be locked. Blocks.
pub(super) fn set_aside(dir: &Path) -> io::Result<Option<PathBuf>> {
    let note = dir.join(NOTE);
    let name = match fs::read_to_string(&note) {
        Ok(name) => name,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let place = dir.join(PLACE).join(name.trim());
    fs::create_dir_all(&place)?;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if STAYS.iter().all(|stays| entry.file_name() != *stays) {
            fs::rename(entry.path(), place.join(entry.file_name()))?;
        }
    }
    for written in [&place, &dir.join(PLACE), dir] {
        File::open(written)?.sync_all()?;
    }
    fs::rename(&note, place.join(NOTE))?;
    File::open(dir)?.sync_all()?;
    Ok(Some(place))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn names(dir: &Path) -> BTreeSet<String> {
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    #[test]
    fn quarantine_completes_an_interrupted_move_and_never_overwrites_earlier_data() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let fill = |text: &str| {
            fs::create_dir_all(dir.join("log")).unwrap();
            for file in ["LOCK", "replica-id", "log/db"] {
                fs::write(dir.join(file), text).unwrap();
            }
        };
        fill("first");
        fs::create_dir(dir.join("renewed-certificates")).unwrap();
        assert_eq!(set_aside(dir).unwrap(), None, "nothing is moved without a marker file");
        set_aside_at_start(dir, 4).unwrap();
        // Simulate an earlier move that was interrupted.
        fs::create_dir_all(dir.join("set-aside/replica-4")).unwrap();
        fs::rename(dir.join("replica-id"), dir.join("set-aside/replica-4/replica-id")).unwrap();
        let place = set_aside(dir).unwrap().unwrap();
        assert_eq!(place, dir.join("set-aside/replica-4"));
        assert_eq!(fs::read_to_string(place.join("log/db")).unwrap(), "first");
        assert!(place.join("replica-id").exists());
        assert_eq!(names(dir), ["LOCK", "renewed-certificates", "set-aside"].map(str::to_owned).into());
        assert_eq!(set_aside(dir).unwrap(), None, "the data is quarantined only once");
        fill("second");
        set_aside_at_start(dir, 4).unwrap();
        let second = set_aside(dir).unwrap().unwrap();
        assert_ne!(second, place);
        assert_eq!(fs::read_to_string(second.join("log/db")).unwrap(), "second");
        assert_eq!(fs::read_to_string(place.join("log/db")).unwrap(), "first");
    }
}
