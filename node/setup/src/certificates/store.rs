//! The renewed certificates in the data directory, which take the place of the configured files.
//!
//! A stored certificate is named after the contents of the configured file that it replaces, so it no longer applies when
//! the operator changes that file. A stored key is named after its public key, and is written before its certificate. Each
//! change therefore takes effect with a single rename. Everything here blocks.

use super::PREDECESSORS_MAX;
use super::x509::{Certificate, FIRST_RAFT_CA_SUFFIX, RAFT_CA_PREFIX, to_pem};
use anyhow::{Context as _, ensure};
use muxd_replica::atomic_file::{SECRET_MODE, replace_bytes, replace_file};
use muxd_replica::credentials::KEY_FILE;
use rcgen::{KeyPair, PublicKeyData as _};
use sha2::{Digest as _, Sha256};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// The subdirectory of the data directory. `mux_raft` leaves it in place when it quarantines a removed replica's data.
const DIR: &str = "renewed-certificates";

/// The paths of a replica's own TLS files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// As `raft.tls_ca`.
    pub raft_ca: PathBuf,
    /// As `raft.tls_cert`.
    pub raft_cert: PathBuf,
    /// As `raft.tls_key`.
    pub raft_key: PathBuf,
    /// As `api.tls_cert`.
    pub api_cert: PathBuf,
    /// As `api.tls_key`.
    pub api_key: PathBuf,
}

impl TlsFiles {
    fn all(&self) -> [&PathBuf; 5] {
        [&self.raft_ca, &self.raft_cert, &self.raft_key, &self.api_cert, &self.api_key]
    }

    fn of(&self, slot: Slot) -> &Path {
        match slot {
            Slot::RaftCa => &self.raft_ca,
            Slot::Raft => &self.raft_cert,
            Slot::Api => &self.api_cert,
        }
    }
}

/// A file of certificates that a renewal can replace.
#[derive(Clone, Copy, Debug, derive_more::Display)]
pub(super) enum Slot {
    #[display("raft-ca")]
    RaftCa,
    #[display("raft")]
    Raft,
    #[display("api")]
    Api,
}

/// A replica's configured TLS files, and their replacements.
#[derive(Clone, Debug)]
pub struct CertificateStore {
    configured: TlsFiles,
    data_dir: PathBuf,
}

impl CertificateStore {
    pub(crate) fn new(configured: TlsFiles, data_dir: &Path) -> Self {
        Self { configured, data_dir: data_dir.to_owned() }
    }

    /// Returns the files that apply now.
    #[must_use]
    pub fn in_use(&self) -> TlsFiles {
        let mut files = self.configured.clone();
        if !self.data_dir.join(DIR).exists() {
            return files;
        }
        let stored = |slot| self.path_of(slot).filter(|path| path.exists());
        files.raft_ca = stored(Slot::RaftCa).unwrap_or(files.raft_ca);
        let pairs = [
            (Slot::Raft, &mut files.raft_cert, &mut files.raft_key),
            (Slot::Api, &mut files.api_cert, &mut files.api_key),
        ];
        for (slot, cert, key) in pairs {
            let Some(renewed) = stored(slot) else { continue };
            // Without a stored key, the certificate is for the configured one.
            let own = Certificate::first_in_file(&renewed).map(|leaf| self.key_path(&leaf.key_info));
            if let Some(own) = own.filter(|path| path.exists()) {
                *key = own;
            }
            *cert = renewed;
        }
        files
    }

    /// Returns the contents of `security.client_ca`, with the Raft CAs in use in place of those that they have replaced.
    #[must_use]
    pub fn client_ca(&self, configured: Vec<u8>) -> Vec<u8> {
        let files = self.in_use();
        let (trusted, mut links) =
            (Certificate::all_in_file(&files.raft_ca), Certificate::all_in_file(&files.raft_cert));
        links.retain(|link| link.is_ca && link.name.starts_with(RAFT_CA_PREFIX));
        let is_replaced = |ca: &Certificate| {
            // A full chain may no longer reach back to the CA.
            let is_named_alike =
                ca.name.starts_with(RAFT_CA_PREFIX) || ca.name.ends_with(FIRST_RAFT_CA_SUFFIX);
            let is_earlier = links.iter().any(|link| link.is_issued_by(ca))
                || (links.len() >= PREDECESSORS_MAX && is_named_alike);
            is_earlier && !trusted.contains(ca)
        };
        let (replaced, kept): (Vec<_>, Vec<_>) =
            Certificate::all_in(&configured).into_iter().partition(is_replaced);
        if replaced.is_empty() { configured } else { (to_pem(&kept) + &to_pem(&trusted)).into_bytes() }
    }

    /// Reads a file that the configuration names, or what replaces it. One file can have a certificate and its key.
    pub(crate) fn read(&self, configured: &Path) -> io::Result<Vec<u8>> {
        let in_use = self.in_use();
        let pairs = self.configured.all().into_iter().zip(in_use.all());
        let mut paths: Vec<&Path> =
            pairs.filter(|(path, _)| path.as_path() == configured).map(|(_, path)| path.as_path()).collect();
        paths.dedup();
        if paths.is_empty() {
            paths.push(configured);
        }
        paths.into_iter().map(fs::read).collect::<io::Result<Vec<_>>>().map(|contents| contents.concat())
    }

    /// Stores a certificate chain durably. It must be for the key in use, or for `new_key`.
    pub(super) fn put_chain(&self, slot: Slot, chain: &str, new_key: &KeyPair) -> anyhow::Result<()> {
        let leaf =
            Certificate::first_in(chain).with_context(|| format!("the {slot} certificate is invalid"))?;
        if leaf.key_info == new_key.subject_public_key_info() {
            self.write(&self.key_path(&leaf.key_info), &Zeroizing::new(new_key.serialize_pem()))?;
        } else {
            let current = Certificate::first_in_file(self.in_use().of(slot));
            let is_for_current = current.is_some_and(|current| current.key_info == leaf.key_info);
            ensure!(is_for_current, "the {slot} certificate is for a key that this replica does not use");
        }
        self.put(slot, chain)
    }

    /// Stores certificates durably.
    pub(super) fn put(&self, slot: Slot, pem: &str) -> anyhow::Result<()> {
        let unusable =
            || format!("{} has no certificate: correct the file", self.configured.of(slot).display());
        self.write(&self.path_of(slot).with_context(unusable)?, pem)
    }

    /// Stores the credential keys durably.
    pub(super) fn put_credential_keys(&self, content: &[u8]) -> anyhow::Result<()> {
        replace_bytes(&self.data_dir.join(KEY_FILE), content, SECRET_MODE)
    }

    /// Deletes the stored files that no longer apply.
    pub(super) fn remove_unused(&self) {
        // While a configured file is unreadable, it is unknown whether its replacement applies.
        if [Slot::RaftCa, Slot::Raft, Slot::Api].into_iter().any(|slot| self.path_of(slot).is_none()) {
            return;
        }
        let in_use = self.in_use();
        for path in
            fs::read_dir(self.data_dir.join(DIR)).into_iter().flatten().flatten().map(|file| file.path())
        {
            if !in_use.all().contains(&&path)
                && let Err(error) = fs::remove_file(&path)
            {
                tracing::warn!(%error, "cannot delete the unused file {}", path.display());
            }
        }
    }

    fn write(&self, path: &Path, content: &str) -> anyhow::Result<()> {
        let dir = self.data_dir.join(DIR);
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
        let synced = created.and_then(|()| File::open(&self.data_dir)?.sync_all());
        synced.with_context(|| format!("cannot create {}", dir.display()))?;
        replace_file(path, content, SECRET_MODE)
    }

    /// Returns the path of a configured file's replacement, or `None` if that file has no certificate.
    fn path_of(&self, slot: Slot) -> Option<PathBuf> {
        let configured = to_pem(&Certificate::all_in_file(self.configured.of(slot)));
        let name = format!("{slot}-{}.pem", fingerprint(configured.as_bytes()));
        (!configured.is_empty()).then(|| self.data_dir.join(DIR).join(name))
    }

    fn key_path(&self, key_info: &[u8]) -> PathBuf {
        self.data_dir.join(DIR).join(format!("{}.key", fingerprint(key_info)))
    }
}

fn fingerprint(bytes: &[u8]) -> String {
    hex::encode(&Sha256::digest(bytes)[..16])
}
