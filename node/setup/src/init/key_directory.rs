//! The cluster directory during a rotation of the credential key.
//!
//! A new key is in this directory and in its recovery file before any replica gets it, so a repeated command continues
//! with the same key.

use super::add_replica::read;
use super::contents::client_files;
use super::pki::CertificateAuthority;
use super::recovery_file::{RecoveryFile, configs_in};
use anyhow::{Context as _, ensure};
use mux_raft::machine::cluster::credential_key::KeyPhase;
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use muxd_replica::atomic_file::{SECRET_MODE, replace_bytes, replace_file};
use muxd_replica::credentials::{KEY_FILE, KeyFile};
use rand::{rand_core::UnwrapErr, rngs::SysRng};
use sha2::{Digest as _, Sha256};
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

/// A cluster directory with its credential keys. It is locked against a second rotation. Everything here blocks.
pub struct KeyDirectory {
    pub(super) path: PathBuf,
    seed: ClusterKeys,
    file: Option<KeyFile>,
    _lock: File,
}

impl KeyDirectory {
    /// Reads the seed and the credential keys.
    pub fn open(path: &Path) -> anyhow::Result<Self> {
        let seed_file = path.join("seed");
        let seed = ClusterSeed::load(&seed_file).map_err(anyhow::Error::msg);
        let seed =
            ClusterKeys::derive(&seed.context("--dir must be the cluster directory, with the file `seed`")?);
        let lock = File::open(&seed_file)?;
        let is_locked = matches!(lock.try_lock(), Err(TryLockError::WouldBlock));
        ensure!(!is_locked, "another `muxcli keys` is using {}: wait until it has ended", path.display());
        let file = KeyFile::read(&path.join(KEY_FILE), &seed)?;
        Ok(Self { path: path.to_owned(), seed, file, _lock: lock })
    }

    /// Returns the phase that the directory has reached. Its key may not be in force yet.
    pub fn phase(&self) -> KeyPhase {
        self.file.as_ref().map(KeyFile::phase).unwrap_or_default()
    }

    /// Returns the keys under the newest credential key.
    pub fn keys(&self) -> ClusterKeys {
        self.file.as_ref().map_or_else(|| self.seed.clone(), |file| file.keys(&self.seed))
    }

    /// Returns the keys under the previous credential key, during an overlap.
    pub fn previous_keys(&self) -> Option<ClusterKeys> {
        self.file.as_ref()?.previous_keys(&self.seed)
    }

    /// Checks that the directory has the cluster's key, and completes what an interrupted command has not written.
    pub fn follow(&mut self, logged: KeyPhase) -> anyhow::Result<()> {
        ensure!(
            self.file.as_ref().map_or(logged.number == 0, |file| file.fits(logged)),
            "{} lacks the cluster's credential key {}: copy {KEY_FILE} from the directory that began that rotation, or from \
             a replica's data directory",
            self.path.display(),
            logged.number
        );
        match self.file.clone() {
            Some(file) if logged.rank() > file.phase().rank() => self.save(file.finished()),
            Some(file) => self.save(file),
            None => Ok(()),
        }
    }

    /// Generates the next key.
    pub fn add_key(&mut self) -> anyhow::Result<()> {
        let next = KeyFile::after(self.file.as_ref(), &mut UnwrapErr(SysRng));
        self.save(next.with_raft_ca(self.raft_ca()))
    }

    /// Returns whether the latest rotation began under the current Raft CA.
    pub(super) fn has_rotated_since_replacement(&self) -> bool {
        self.raft_ca()
            .is_some_and(|current| self.file.as_ref().and_then(KeyFile::raft_ca) == Some(current.as_str()))
    }

    /// Returns the fingerprint of the Raft CA, if the directory has its key.
    fn raft_ca(&self) -> Option<String> {
        let [cert, key] = ["ca.pem", "ca.key"].map(|name| read(&self.path.join(name)).ok());
        let ca = CertificateAuthority::load(&cert?, &key?).ok()?;
        Some(hex::encode(Sha256::digest(ca.own.key_info.as_slice())))
    }

    fn save(&mut self, file: KeyFile) -> anyhow::Result<()> {
        let text = file.to_text(&self.seed);
        replace_file(&self.path.join(KEY_FILE), &text, SECRET_MODE)?;
        self.file = Some(file);
        // The command reports the outcome of its last update.
        drop(self.update_recovery_file());
        self.in_replicas(KEY_FILE).iter().try_for_each(|path| replace_file(path, &text, SECRET_MODE))
    }

    /// Writes the recovery file again, and returns what is left for the operator to do.
    pub fn update_recovery_file(&self) -> Vec<String> {
        RecoveryFile::update_in(&self.path)
    }

    /// Replaces the macaroons that `muxd init` wrote with those of the newest key, unless that was done before.
    pub fn save_macaroons(&self) -> anyhow::Result<()> {
        let files = client_files(&self.keys());
        let token = files.first().context("there is no admin token")?;
        if std::fs::read(self.path.join(&token.name)).is_ok_and(|saved| saved == *token.content) {
            return Ok(());
        }
        for copy in self.in_replicas(&token.name).iter().filter(|copy| copy.exists()) {
            replace_bytes(copy, &token.content, SECRET_MODE)?;
        }
        // The admin token comes last, because it marks the replacement as done.
        files
            .iter()
            .rev()
            .try_for_each(|file| replace_bytes(&self.path.join(&file.name), &file.content, SECRET_MODE))
    }

    /// Returns the path of a file in each replica's directory.
    fn in_replicas(&self, name: &str) -> Vec<PathBuf> {
        configs_in(&self.path).unwrap_or_default().iter().map(|config| config.with_file_name(name)).collect()
    }
}
