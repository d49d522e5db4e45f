//! The cluster's definition as one replica applies it: the records in the Raft log, overridden by the configuration.
//!
//! * `local`: what the configuration defines. `certificates`: the front nodes' certificate files.
//! * `merge`: the pure function that combines both sources, and ignores a record whose MAC is wrong.
//! * `changes`: builds and signs the commands, and decides which of them need the budget admin.
//! * `initial`: applies the initial values of `muxd init` to the Raft log.
//! * `fingerprints`: the values that must be equal on all replicas.
//!
//! The components read [`Definition::at`] whenever the state changes or they need a value, so nothing needs a restart.

mod certificates;
mod changes;
mod fingerprints;
mod initial;
mod local;
mod merge;
#[cfg(test)]
mod tests;

pub use changes::{JoinRequest, NeedsBudgetAdmin};
pub use fingerprints::{DefinitionGauges, Fingerprints};
pub use local::{LocalDefinition, Vetting};
pub(crate) use merge::is_removed;
pub use merge::{Effective, PayingMacaroon, domain, from_log, zones};

use crate::credentials::Keyring;
use certificates::CertificateFiles;
use mux_raft::machine::State;
use muxd_lightning::keys::{ClusterKeys, ClusterSeed, DefinitionKey};
use parking_lot::Mutex;
use std::sync::Arc;

/// The remedy for a cluster in which no node may pay.
pub const SET_UP_SENDING: &str = "run `muxd setup --sending` on a front node's machine, and then `muxcli front-node join` with the new join file";

/// The cause and the remedy if [`LocalDefinition::excludes_payer`] holds.
pub const PAYERS_ARE_LISTED: &str = "muxd.toml lists the paying nodes, which takes precedence: on every replica, add this node there, or give each listed one a join file with `initial = true`";

/// The source of a replica's [`Effective`] definition.
pub struct Definition {
    local: LocalDefinition,
    keys: KeySource,
    cache: Mutex<Cache>,
}

enum KeySource {
    Fixed(DefinitionKey),
    Rotating(Arc<Keyring>),
}

#[derive(Default)]
struct Cache {
    certificates: CertificateFiles,
    /// The latest result, with the revision of the records.
    effective: Option<(u64, Arc<Effective>)>,
}

impl Definition {
    /// Reads the configured certificates, which blocks.
    pub fn new(local: LocalDefinition, key: DefinitionKey) -> Arc<Self> {
        Self::with_keys(local, KeySource::Fixed(key))
    }

    /// Like [`Self::new`], but follows the rotations of the credential key.
    pub fn with_keyring(local: LocalDefinition, keyring: Arc<Keyring>) -> Arc<Self> {
        Self::with_keys(local, KeySource::Rotating(keyring))
    }

    fn with_keys(local: LocalDefinition, keys: KeySource) -> Arc<Self> {
        let definition = Self { local, keys, cache: Mutex::default() };
        definition.read_certificates();
        Arc::new(definition)
    }

    /// Creates a definition that accepts no signed record.
    pub fn without_key(local: LocalDefinition) -> Arc<Self> {
        Self::new(local, random_key())
    }

    /// Returns the key at this state. A replica that lacks the credential key accepts no signed record.
    fn key(&self, state: &State) -> DefinitionKey {
        match &self.keys {
            KeySource::Fixed(key) => key.clone(),
            KeySource::Rotating(keyring) => {
                keyring.at(state).map_or_else(|_| random_key(), |keys| keys.definition_key())
            }
        }
    }

    /// Returns whether the replica has the key of this state. Otherwise a wrong MAC says nothing about a record.
    fn has_key_of(&self, state: &State) -> bool {
        let KeySource::Rotating(keyring) = &self.keys else { return true };
        keyring.at(state).is_ok_and(|keys| keys.current.number == state.cluster.credential_key().number)
    }

    pub fn local(&self) -> &LocalDefinition {
        &self.local
    }

    /// Reads the configured certificates again, which blocks. An unreadable file keeps its former content.
    pub fn read_certificates(&self) {
        let read = CertificateFiles::read(&self.local.fronts);
        self.cache.lock().certificates.update(read);
    }

    /// Returns the definition at this state. The front nodes are those of the last [`Self::refresh`], or newer.
    pub fn at(&self, state: &State) -> Arc<Effective> {
        let cached = self.cache.lock().effective.clone();
        match cached {
            Some((revision, effective)) if revision == state.cluster.definition().revision => effective,
            _ => self.refresh(state),
        }
    }

    /// Computes the definition at this state.
    pub fn refresh(&self, state: &State) -> Arc<Effective> {
        let (has_key, mut cache) = (self.has_key_of(state), self.cache.lock());
        let mut effective = merge::merge(&self.local, &cache.certificates, &self.key(state), state);
        if !has_key {
            effective.rejected.clear();
        }
        let effective = Arc::new(effective);
        // The arrival of the key does not change the revision.
        cache.effective = has_key.then(|| (state.cluster.definition().revision, Arc::clone(&effective)));
        effective
    }

    /// Returns how to let a node pay, for the set-up in use.
    pub fn sending_remedy(&self, state: &State) -> String {
        let effective = self.at(state);
        let mut withdrawn = effective.paying.iter().filter(|(_, paying)| !paying.is_on);
        match withdrawn.find_map(|(node, _)| state.cluster.front_node(node)) {
            Some(front) => format!("run `muxcli front-node sending {} on`", front.alias),
            None if self.local.has_written_blocks => {
                "add [[paying_nodes]] to muxd.toml on every replica".into()
            }
            None => SET_UP_SENDING.into(),
        }
    }
}

fn random_key() -> DefinitionKey {
    ClusterKeys::derive(&ClusterSeed::from_bytes(rand::random())).definition().clone()
}
