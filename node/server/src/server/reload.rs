//! Reloads certificates and macaroons that are rotated while the replica runs.
//!
//! The replica reads the files every few seconds and on SIGHUP. It compares their contents, so it detects both an
//! in-place write and a symlink swap, as Kubernetes does it. An invalid file is logged, counted and checked again
//! later, and the previous version stays in use.

use super::ApiTls;
use super::reloading::FileCheck;
use anyhow::{Context as _, anyhow};
use mux_raft::clock::{Clock as _, SystemClock};
use mux_raft::network::ServerTls;
use muxd_front_node::{CertificateSource, FrontNodeConfig, PinnedCertificates};
use muxd_replica::joined::reference::file_of;
use muxd_setup::certificates::{CertificateFile, ExpiryMonitor};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The interval between certificate expiry checks while no file changes.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);

type ReadClientCa = dyn Fn() -> anyhow::Result<Option<Vec<u8>>> + Send;

/// The files that can be reloaded, and the components that use them.
pub(super) struct ReloadTargets {
    /// The TLS configuration of the API listener, which is loaded from `api_files` and `client_ca`.
    pub(super) api: ServerTls,
    /// Returns the paths of the API's certificate and key, which change with a renewal.
    pub(super) api_files: Box<dyn Fn() -> (PathBuf, PathBuf) + Send>,
    /// Reads the CAs of the API's clients, if it requires certificates.
    pub(super) client_ca: Box<ReadClientCa>,
    /// Reloads the credential keys. Returns false if they are unchanged.
    pub(super) credential_keys: Box<dyn Fn() -> anyhow::Result<bool> + Send>,
    /// Reloads the Raft TLS files. Returns false if they are unchanged.
    pub(super) raft: Box<dyn FnMut() -> anyhow::Result<bool> + Send>,
    /// Returns the front nodes, whose links read their files on every connect.
    pub(super) front_nodes: Box<dyn Fn() -> Vec<FrontNodeConfig> + Send>,
    /// Returns the certificates whose expiry is monitored.
    pub(super) ending: Box<dyn Fn() -> Vec<CertificateFile> + Send>,
}

/// Checks the files and applies changes. A check blocks while it reads a few small files, or for as long as a mount
/// hangs.
pub(super) struct Reloader {
    targets: ReloadTargets,
    /// The latest digest of each set of files, valid or not.
    seen: BTreeMap<String, [u8; 32]>,
    /// The sets of files whose latest change could not be loaded.
    refused: BTreeSet<String>,
    /// The sets of files that the latest check compared with `seen`. Lacks those of a removed front node.
    compared: BTreeSet<String>,
    expiries: ExpiryMonitor,
    expiries_at: Option<Instant>,
    /// The certificates whose expiry was last recorded.
    ending: Vec<CertificateFile>,
}

impl FileCheck for Reloader {
    fn look(&mut self) {
        self.compared.clear();
        let reloaded = self.reload();
        let failing = self.refused.intersection(&self.compared).count();
        metrics::gauge!("mux_reload_failing_files").set(failing as f64);
        let ending = (self.targets.ending)();
        // The list of monitored certificates can change without any file changing: front nodes are added and removed,
        // and some have their certificates in the Raft log.
        let others = ending != self.ending;
        if reloaded || others || self.expiries_at.is_none_or(|at| at.elapsed() >= EXPIRY_INTERVAL) {
            self.expiries_at = Some(Instant::now());
            self.expiries.record(&ending, SystemClock::new().wall_ms());
            self.ending = ending;
        }
    }
}

/// A renewal shares the periodic check's reloader, so that a slow check cannot bring an older certificate back.
impl FileCheck for Arc<Mutex<Reloader>> {
    fn look(&mut self) {
        self.lock().look();
    }
}

impl Reloader {
    /// Creates a reloader without reading any file.
    pub(super) fn new(targets: ReloadTargets) -> Self {
        Self {
            targets,
            seen: BTreeMap::new(),
            refused: BTreeSet::new(),
            compared: BTreeSet::new(),
            expiries: ExpiryMonitor::default(),
            expiries_at: None,
            ending: Vec::new(),
        }
    }

    /// Reloads all changed files, and returns whether any change was applied.
    fn reload(&mut self) -> bool {
        // `|` does not short-circuit, so all files are checked.
        self.reload_api() | self.reload_raft() | self.reload_credential_keys() | self.reload_lnd()
    }

    fn reload_api(&mut self) -> bool {
        let (cert, key) = (self.targets.api_files)();
        let tls = ApiTls::read(&cert, &key).map_err(anyhow::Error::msg);
        let tls = tls.and_then(|tls| Ok((tls, (self.targets.client_ca)()?)));
        let first = !self.seen.contains_key("api");
        if !self.has_changed("api", &digest_of(&tls)) {
            return false;
        }
        let replaced = tls.and_then(|(tls, ca)| {
            self.targets.api.replace(&tls.cert, &tls.key, ca.as_deref()).map_err(anyhow::Error::msg)
        });
        match replaced {
            // The first check most likely sees the files that were loaded at startup, so do not log a reload.
            Ok(()) if first => true,
            outcome => self.report("api", outcome),
        }
    }

    fn reload_raft(&mut self) -> bool {
        let outcome = (self.targets.raft)();
        self.note("raft", outcome)
    }

    fn reload_credential_keys(&mut self) -> bool {
        let outcome = (self.targets.credential_keys)();
        self.note("credential-keys", outcome)
    }

    fn note(&mut self, what: &str, outcome: anyhow::Result<bool>) -> bool {
        match outcome {
            Ok(is_new) => {
                self.seen.remove(what);
                is_new && self.report(what, Ok(()))
            }
            // Log each distinct error once, not at every check.
            Err(why) => self.has_changed(what, &digest_of_error(&why)) && self.report(what, Err(why)),
        }
    }

    /// Validates the front nodes' files, so that a mistake is reported early. The links themselves read the files on
    /// every connect.
    fn reload_lnd(&mut self) -> bool {
        let mut any = false;
        for front in (self.targets.front_nodes)() {
            for (at, endpoint) in front.endpoints.iter().enumerate() {
                let CertificateSource::File(path) = &endpoint.tls_cert else { continue };
                let sound = |pem: &[u8]| match PinnedCertificates::from_pem(pem) {
                    Ok(_) => Ok(()),
                    Err(error) => Err(anyhow!("{}: {error}", path.display())),
                };
                any |= self.examine(&format!("lnd-{}-{at}", front.alias), path, &sound);
            }
            let Some(path) = file_of(&front.macaroon) else { continue };
            let sound = |bytes: &[u8]| match bytes.is_empty() {
                false => Ok(()),
                true => Err(anyhow!("{} is empty", path.display())),
            };
            any |= self.examine(&format!("macaroon-{}", front.alias), path, &sound);
        }
        any
    }

    fn examine(&mut self, what: &str, path: &Path, sound: &dyn Fn(&[u8]) -> anyhow::Result<()>) -> bool {
        let read = muxd_common::input::credential::read(path).with_context(|| path.display().to_string());
        let read = read.and_then(|bytes| sound(&bytes).map(|()| bytes));
        let digest = match &read {
            Ok(bytes) => sha256(&[b"sound", bytes]),
            Err(why) => digest_of_error(why),
        };
        let first = !self.seen.contains_key(what);
        // Do not report on the first check, which has no earlier digest to compare with. The link itself reports a file
        // that is invalid at startup.
        self.has_changed(what, &digest) && !first && self.report(what, read.map(drop))
    }

    fn has_changed(&mut self, what: &str, digest: &[u8; 32]) -> bool {
        self.compared.insert(what.to_owned());
        self.seen.insert(what.to_owned(), *digest).as_ref() != Some(digest)
    }

    fn report(&mut self, what: &str, outcome: anyhow::Result<()>) -> bool {
        match outcome {
            Ok(()) => {
                tracing::info!(what, "file reloaded: new connections use it");
                metrics::counter!("mux_reloads_total").increment(1);
                self.refused.remove(what);
                true
            }
            Err(why) => {
                let why = format!("{why:#}");
                tracing::error!(
                    what,
                    why,
                    "file cannot be reloaded: the previous version stays in use; correct the file"
                );
                muxd_replica::telemetry::count_failed_reload();
                self.refused.insert(what.to_owned());
                false
            }
        }
    }
}

fn digest_of(tls: &anyhow::Result<(ApiTls, Option<Vec<u8>>)>) -> [u8; 32] {
    match tls {
        Ok((tls, ca)) => sha256(&[&tls.cert, &tls.key, ca.as_deref().unwrap_or_default()]),
        Err(why) => digest_of_error(why),
    }
}

fn digest_of_error(error: &anyhow::Error) -> [u8; 32] {
    sha256(&[format!("{error:#}").as_bytes()])
}

fn sha256(parts: &[&[u8]]) -> [u8; 32] {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update(u64::try_from(part.len()).unwrap_or(u64::MAX).to_be_bytes());
        hasher.update(part);
    }
    hasher.finalize().into()
}

#[cfg(test)]
mod tests;
