//! Writes private files atomically, and only if their content changes.

use anyhow::anyhow;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

/// The files that one run has written.
pub(super) struct Files {
    pub(super) written: Vec<PathBuf>,
}

impl Files {
    /// Creates the proxy's directory if it is missing.
    pub(super) fn in_new_dir(dir: &Path) -> anyhow::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(|error| unwritable(dir, &error))?;
        Ok(Self { written: Vec::new() })
    }

    pub(super) fn write(&mut self, path: &Path, content: &[u8]) -> anyhow::Result<()> {
        self.write_checked(path, content, |_| Ok(()))
    }

    /// Replaces the file only if `check` accepts a draft in the same directory.
    pub(super) fn write_checked(
        &mut self,
        path: &Path,
        content: &[u8],
        check: fn(&Path) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        if fs::read(path).is_ok_and(|old| old == content) {
            return Ok(());
        }
        if path.is_symlink() {
            return Err(at(
                path,
                "this file must change, but is a symbolic link: replace the link with the file",
            ));
        }
        let draft = path.with_extension(format!("new-{:08x}", rand::random::<u32>()));
        let create = || -> io::Result<()> {
            let mut file = File::options().write(true).create_new(true).mode(0o600).open(&draft)?;
            file.write_all(content)?;
            file.sync_all()
        };
        create()
            .map_err(|error| unwritable(path, &error))
            .and_then(|()| check(&draft))
            .and_then(|()| fs::rename(&draft, path).map_err(|error| unwritable(path, &error)))
            .inspect_err(|_| drop(fs::remove_file(&draft)))
            .map_err(|why| {
                anyhow!(format!("{why:#}").replace(&*draft.to_string_lossy(), &path.to_string_lossy()))
            })?;
        self.written.push(path.to_owned());
        Ok(())
    }
}

fn unwritable(path: &Path, error: &io::Error) -> anyhow::Error {
    anyhow!("cannot write {}: {error}: use a directory that this user can write to", path.display())
}

/// Returns the content of a file, which is empty if the file is missing.
pub(super) fn read_or_empty(path: &Path) -> anyhow::Result<Vec<u8>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        read => read.map_err(|error| at(path, format!("{error}: run this command as the node's user"))),
    }
}

/// Returns the entries of a directory, or none if it cannot be read.
pub(super) fn list(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Returns whether two paths are the same after symbolic links are resolved.
pub(super) fn is_same_file(one: &Path, other: &Path) -> bool {
    let real = |path: &Path| fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    real(one) == real(other)
}

/// Locks directories until the result is dropped, in an order that cannot deadlock. Some network file systems cannot
/// lock a directory.
pub(super) fn lock(dirs: [&Path; 2]) -> Vec<File> {
    let dirs: BTreeSet<PathBuf> = dirs.into_iter().filter_map(|dir| fs::canonicalize(dir).ok()).collect();
    dirs.iter().filter_map(|dir| File::open(dir).ok()).filter(|dir| dir.lock().is_ok()).collect()
}

/// Expands a leading `~` or `$HOME`, and resolves the path against the current directory.
pub(super) fn absolute(path: &Path) -> PathBuf {
    let in_home = ["~", "$HOME", "${HOME}"].into_iter().find_map(|home| path.strip_prefix(home).ok());
    let path =
        std::env::home_dir().zip(in_home).map_or_else(|| path.to_owned(), |(home, rest)| home.join(rest));
    std::path::absolute(&path).unwrap_or(path)
}

/// Returns an error about a file.
pub(super) fn at(path: &Path, why: impl Display) -> anyhow::Error {
    anyhow!("{}: {why:#}", path.display())
}
