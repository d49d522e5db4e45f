//! A cache of the LND nodes that have passed the preflight checks, which survives restarts.
//!
//! `GetInfo` reports a node's identity, but blocks while the node's chain backend is stalled. A server at the same
//! address that is trusted by the same certificate file, and accepts the node's macaroon, is the same node. A restarted
//! replica can therefore accept its payments without waiting.

use super::config::FrontNodeConfig;
use mux_machine::types::NodePubkey;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The name of the cache file in a replica's data directory.
const FILE: &str = "FRONT_NODES";

const HEADING: &str = "\
# LND nodes that this replica has verified: address, public key, and SHA-256 of the certificate file that it trusted at the time.
# Proxies are listed too. If a proxy also serves other interceptors, the replica never calls its node directly.
# Without this file, a starting replica verifies each node again, which can block on LND's chain backend.
";

/// The last word of a cache entry for a proxy: the first if it serves only the cluster, otherwise the second.
const PROXIES: [&str; 2] = ["proxy", "proxy-for-others-too"];

/// The nodes and proxies that a replica has verified. Clones share the entries.
#[derive(Clone, Debug, Default)]
pub struct VerifiedNodes {
    state: Arc<CacheState>,
}

#[derive(Debug, Default)]
struct CacheState {
    /// The entries, one for each line of the file.
    entries: Mutex<BTreeSet<String>>,
    /// The cache file. With `None`, the entries are kept only in memory.
    file: Option<PathBuf>,
    /// The lock that serializes writes, so that the last write contains the latest entries.
    writing: Mutex<()>,
}

/// A cache entry: a node or its proxy, at one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedEndpoint(String);

impl VerifiedEndpoint {
    /// Creates the entry for a node. `certificate` is the PEM text against which the server was authenticated.
    pub fn new(address: &str, node: &NodePubkey, certificate: &[u8]) -> Self {
        Self(format!("{address} {node} {}", hex::encode(Sha256::digest(certificate))))
    }

    /// Creates the entry for a node's proxy. `serves_others` is true if the proxy has interceptors other than the
    /// cluster.
    pub fn proxy(address: &str, node: &NodePubkey, serves_others: bool) -> Self {
        Self(format!("{address} {node} {}", if serves_others { PROXIES[1] } else { PROXIES[0] }))
    }
}

impl VerifiedNodes {
    /// Loads the cache from a replica's data directory, and saves later changes there. Does blocking I/O.
    ///
    /// An unreadable file results in an empty cache, which only costs a `GetInfo` call for each node.
    #[must_use]
    pub fn kept_in(data_dir: &Path) -> Self {
        let file = data_dir.join(FILE);
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let entries = text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect();
        Self {
            state: Arc::new(CacheState {
                entries: Mutex::new(entries),
                file: Some(file),
                writing: Mutex::default(),
            }),
        }
    }

    /// Returns whether the cache contains this entry.
    pub fn knows(&self, one: &VerifiedEndpoint) -> bool {
        self.state.entries.lock().contains(&one.0)
    }

    /// Returns whether one of the node's endpoints was a proxy when it last responded.
    #[must_use]
    pub fn has_proxy(&self, front: &FrontNodeConfig) -> bool {
        front.endpoints.iter().any(|endpoint| {
            let entry =
                |serves_others| VerifiedEndpoint::proxy(&endpoint.address, &front.node, serves_others);
            self.knows(&entry(false)) || self.knows(&entry(true))
        })
    }

    pub(crate) fn insert(&self, one: VerifiedEndpoint) {
        if self.state.entries.lock().insert(one.0) {
            self.save();
        }
    }

    /// Removes an entry that is no longer valid.
    pub(crate) fn remove(&self, one: &VerifiedEndpoint) {
        if self.state.entries.lock().remove(&one.0) {
            self.save();
        }
    }

    /// Removes the node's entries for all addresses, so that it is verified again. Entries for its proxies remain.
    pub fn forget(&self, node: &NodePubkey) {
        let name = node.to_string();
        let mut entries = self.state.entries.lock();
        let before = entries.len();
        let is_proxy = |line: &str| PROXIES.iter().any(|kind| line.split(' ').nth(2) == Some(kind));
        entries.retain(|line| is_proxy(line) || line.split(' ').nth(1) != Some(&name));
        let changed = entries.len() < before;
        drop(entries);
        if changed {
            self.save();
        }
    }

    /// Writes the file in the background, because the disk may hang and no caller needs the result.
    fn save(&self) {
        let Some(file) = self.state.file.clone() else { return };
        let state = Arc::clone(&self.state);
        tokio::task::spawn_blocking(move || {
            let _writing = state.writing.lock();
            let lines: String = state.entries.lock().iter().map(|line| format!("{line}\n")).collect();
            if let Err(error) = replace(&file, &format!("{HEADING}{lines}")) {
                tracing::warn!(file = %file.display(), %error, "cannot save the cache of verified front nodes");
            }
        });
    }
}

fn replace(file: &Path, text: &str) -> io::Result<()> {
    let unfinished = file.with_extension("new");
    std::fs::write(&unfinished, text)?;
    std::fs::rename(&unfinished, file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn node(byte: u8) -> NodePubkey {
        NodePubkey([byte; 33])
    }

    /// Waits until the saved cache satisfies `is_so`.
    async fn noted(dir: &Path, is_so: impl Fn(&VerifiedNodes) -> bool) {
        while !is_so(&VerifiedNodes::kept_in(dir)) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    #[tokio::test]
    async fn a_verified_node_persists_across_restarts_until_it_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let cache = VerifiedNodes::kept_in(dir.path());
        let [alice, bob] = [2, 3].map(|byte| VerifiedEndpoint::new("lnd:10009", &node(byte), b"pem"));
        assert!(!cache.knows(&alice));
        cache.insert(alice.clone());
        cache.insert(bob.clone());
        noted(dir.path(), |noted| noted.knows(&alice) && noted.knows(&bob)).await;
        cache.forget(&node(2));
        assert!(!cache.knows(&alice) && cache.knows(&bob));
        noted(dir.path(), |noted| !noted.knows(&alice) && noted.knows(&bob)).await;
    }

    #[tokio::test]
    async fn a_node_with_another_address_pubkey_or_certificate_is_not_treated_as_verified() {
        let cache = VerifiedNodes::default();
        cache.insert(VerifiedEndpoint::new("lnd:10009", &node(2), b"pem"));
        assert!(cache.knows(&VerifiedEndpoint::new("lnd:10009", &node(2), b"pem")));
        for (address, byte, certificate) in
            [("lnd:10010", 2, &b"pem"[..]), ("lnd:10009", 3, b"pem"), ("lnd:10009", 2, b"other")]
        {
            assert!(
                !cache.knows(&VerifiedEndpoint::new(address, &node(byte), certificate)),
                "{address} {byte}"
            );
        }
    }

    #[test]
    fn a_corrupt_file_yields_no_verified_nodes() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE), [0xff, b'\n', 0]).unwrap();
        assert!(VerifiedNodes::kept_in(dir.path()).state.entries.lock().is_empty());
    }
}
