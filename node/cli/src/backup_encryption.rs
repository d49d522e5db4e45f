//! Recognizes and opens backups that are encrypted in the format of `age`.

use crate::formats::Formats;
use mux_raft::backup::BackupSource;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The first bytes of an encrypted file.
const MAGIC: &[u8] = b"age-encryption.org/";

/// Returns whether the file is encrypted. The code that reads an unreadable file reports the error.
pub(crate) fn is_encrypted(file: &Path) -> bool {
    let mut start = [0; MAGIC.len()];
    file.is_file()
        && File::open(file).and_then(|mut file| file.read_exact(&mut start)).is_ok()
        && start == MAGIC
}

/// A backup file, which is decrypted while it is read if it is encrypted.
pub(crate) struct BackupFile<'a> {
    pub(crate) path: &'a Path,
    pub(crate) identity: Option<&'a Path>,
    pub(crate) formats: &'a dyn Formats,
}

impl BackupSource for BackupFile<'_> {
    fn path(&self) -> &Path {
        self.path
    }

    fn open(&self) -> io::Result<Box<dyn Read>> {
        if is_encrypted(self.path) {
            return self
                .formats
                .decrypt(self.path, self.identity)
                .map_err(|error| io::Error::other(format!("{error:#}")));
        }
        Ok(Box::new(File::open(self.path)?))
    }
}
