//! Which LND nodes have passed the gate, remembered over restarts.
//!
//! `GetInfo` says who a node is, and waits for the node's chain backend while that stands still. Who has the key of a certificate
//! that was the node's, at the address where the node was, is the same node: so a replica that starts then takes payments
//! from it at once.

use mux_raft::types::NodePubkey;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The note in a replica's data directory.
const FILE: &str = "FRONT_NODES";

const HEADING: &str = "\
# LND nodes that this replica has met: address, identity, and SHA-256 of the certificate file under which it was so; and proxies
# before them that let others intercept HTLCs, too: such a node is never called directly.
# Where this is missing, a replica that starts asks LND again, which may wait for its chain backend.
";

/// Stand for the certificate where a proxy is.
const PROXIES: [&str; 2] = ["proxy", "proxy-for-others-too"];

/// Shared by its clones.
#[derive(Clone, Debug, Default)]
pub struct Acquaintances(Arc<Notes>);

#[derive(Debug, Default)]
struct Notes {
    /// Lines of the file.
    met: Mutex<BTreeSet<String>>,
    /// None: they last as long as the process.
    file: Option<PathBuf>,
    /// Held while the file is written: what is written last is what is known last.
    writing: Mutex<()>,
}

/// A node behind an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acquaintance(String);

impl Acquaintance {
    /// `certificate`: what the one behind the address had to prove.
    pub fn new(address: &str, node: &NodePubkey, certificate: &[u8]) -> Self {
        Self(format!("{address} {node} {}", hex::encode(Sha256::digest(certificate))))
    }

    /// A proxy before the node. `serves_others`: it lets others intercept than the cluster.
    pub fn proxy(address: &str, node: &NodePubkey, serves_others: bool) -> Self {
        Self(format!("{address} {node} {}", if serves_others { PROXIES[1] } else { PROXIES[0] }))
    }
}

impl Acquaintances {
    /// Those that are noted in a replica's data directory; changes are noted there. One that cannot be read knows nobody, which
    /// costs a question. Blocks.
    #[must_use]
    pub fn kept_in(data_dir: &Path) -> Self {
        let file = data_dir.join(FILE);
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let met = text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect();
        Self(Arc::new(Notes { met: Mutex::new(met), file: Some(file), writing: Mutex::default() }))
    }

    pub fn knows(&self, one: &Acquaintance) -> bool {
        self.0.met.lock().contains(&one.0)
    }

    /// This node has just said who it is.
    pub(crate) fn meet(&self, one: Acquaintance) {
        if self.0.met.lock().insert(one.0) {
            self.note();
        }
    }

    /// It is not so any more.
    pub fn part(&self, one: &Acquaintance) {
        if self.0.met.lock().remove(&one.0) {
            self.note();
        }
    }

    /// Whoever has this identity is asked who it is, wherever it is.
    pub fn forget(&self, node: &NodePubkey) {
        let name = node.to_string();
        let mut met = self.0.met.lock();
        let before = met.len();
        let is_proxy = |line: &str| PROXIES.iter().any(|kind| line.split(' ').nth(2) == Some(kind));
        met.retain(|line| is_proxy(line) || line.split(' ').nth(1) != Some(&name));
        let changed = met.len() < before;
        drop(met);
        if changed {
            self.note();
        }
    }

    /// Writes the file, beside whoever asks: its disk may hang, and nobody needs it soon.
    fn note(&self) {
        let Some(file) = self.0.file.clone() else { return };
        let notes = Arc::clone(&self.0);
        tokio::task::spawn_blocking(move || {
            let _writing = notes.writing.lock();
            let lines: String = notes.met.lock().iter().map(|line| format!("{line}\n")).collect();
            if let Err(error) = replace(&file, &format!("{HEADING}{lines}")) {
                tracing::warn!(file = %file.display(), %error, "cannot note which front nodes were met");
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

    /// What the file says, once it says so.
    async fn noted(dir: &Path, is_so: impl Fn(&Acquaintances) -> bool) {
        while !is_so(&Acquaintances::kept_in(dir)) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    #[tokio::test]
    async fn what_was_met_is_known_to_the_next_process_until_it_is_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        let met = Acquaintances::kept_in(dir.path());
        let [alice, bob] = [2, 3].map(|byte| Acquaintance::new("lnd:10009", &node(byte), b"pem"));
        assert!(!met.knows(&alice));
        met.meet(alice.clone());
        met.meet(bob.clone());
        noted(dir.path(), |noted| noted.knows(&alice) && noted.knows(&bob)).await;
        met.forget(&node(2));
        assert!(!met.knows(&alice) && met.knows(&bob));
        noted(dir.path(), |noted| !noted.knows(&alice) && noted.knows(&bob)).await;
    }

    #[tokio::test]
    async fn another_address_identity_or_certificate_is_somebody_else() {
        let met = Acquaintances::default();
        met.meet(Acquaintance::new("lnd:10009", &node(2), b"pem"));
        assert!(met.knows(&Acquaintance::new("lnd:10009", &node(2), b"pem")));
        for (address, byte, certificate) in
            [("lnd:10010", 2, &b"pem"[..]), ("lnd:10009", 3, b"pem"), ("lnd:10009", 2, b"other")]
        {
            assert!(!met.knows(&Acquaintance::new(address, &node(byte), certificate)), "{address} {byte}");
        }
    }

    #[test]
    fn a_file_that_cannot_be_read_knows_nobody() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE), [0xff, b'\n', 0]).unwrap();
        assert!(Acquaintances::kept_in(dir.path()).0.met.lock().is_empty());
    }
}
