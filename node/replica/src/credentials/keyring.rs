//! Decides from a replica's files and the Raft log which keys are valid.
//!
//! A key is accepted as soon as it is in a file, so its credentials also work on a replica that lags. It issues credentials
//! only once the Raft log names it. A file whose overlap has ended retires the earlier keys, whatever the state says.

use super::file::KeyFile;
use mux_raft::machine::State;
use mux_raft::machine::cluster::credential_key::KeyPhase;
use muxd_lightning::keys::{ClusterKeys, DefinitionKey};
use parking_lot::{Mutex, RwLock};
use std::path::PathBuf;
use std::sync::Arc;

/// The remedy for a replica that lacks the key.
pub const KEY_REMEDY: &str = "Run `muxcli keys deliver` in the cluster directory.";

/// The replica lacks the key that the Raft log names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this replica lacks the cluster's credential key, so it accepts no macaroon. {}", KEY_REMEDY)]
pub struct MissingKey;

/// The cluster's keys under the credential key with this number.
#[derive(Clone, Debug)]
pub struct NumberedKeys {
    pub number: u32,
    pub keys: Arc<ClusterKeys>,
}

/// The keys whose credentials are valid.
#[derive(Clone, Debug)]
pub struct ValidKeys {
    /// The keys that issue credentials.
    pub current: NumberedKeys,
    /// The previous keys during an overlap, or the next ones before it.
    pub other: Option<NumberedKeys>,
}

impl ValidKeys {
    pub fn newest_number(&self) -> u32 {
        self.other.as_ref().map_or(0, |other| other.number).max(self.current.number)
    }

    pub fn definition_key(&self) -> DefinitionKey {
        self.current
            .keys
            .definition()
            .also_accepting(self.other.as_ref().map(|other| other.keys.definition()))
    }
}

#[derive(Clone, Debug)]
struct LoadedFile {
    file: KeyFile,
    own: NumberedKeys,
    previous: Option<NumberedKeys>,
}

/// A replica's credential keys.
#[derive(Debug)]
pub struct Keyring {
    seed: Arc<ClusterKeys>,
    /// Locked during a reload, so that a slow one cannot bring an older file back.
    paths: Mutex<Vec<PathBuf>>,
    /// The contents of each path.
    files: RwLock<Vec<Option<LoadedFile>>>,
}

impl Keyring {
    /// Reads the files, which blocks. An unusable one counts as absent, and [`Self::reload`] returns its error. Of two
    /// files in the same phase, the later one applies.
    pub fn open(seed: Arc<ClusterKeys>, paths: Vec<PathBuf>) -> Arc<Self> {
        let keyring = Self { seed, files: RwLock::new(vec![None; paths.len()]), paths: Mutex::new(paths) };
        let _ = keyring.reload();
        Arc::new(keyring)
    }

    /// Returns the keys that are derived from the seed alone.
    pub fn seed_keys(&self) -> &Arc<ClusterKeys> {
        &self.seed
    }

    /// Reads the files again, which blocks. Returns whether one has changed. An unusable file keeps its former content.
    pub fn reload(&self) -> anyhow::Result<bool> {
        let paths = self.paths.lock();
        let mut outcome = Ok(false);
        for (at, path) in paths.iter().enumerate() {
            let known = self.files.read()[at].as_ref().map(|loaded| loaded.file.phase());
            match KeyFile::read(path, &self.seed) {
                Ok(file) if file.as_ref().map(KeyFile::phase) == known => {}
                Ok(file) => {
                    let loaded = file.map(|file| self.load(file));
                    self.files.write()[at] = loaded;
                    outcome = outcome.map(|_| true);
                }
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    fn load(&self, file: KeyFile) -> LoadedFile {
        let number = file.phase().number;
        let previous = |keys| NumberedKeys { number: number - 1, keys: Arc::new(keys) };
        LoadedFile {
            own: NumberedKeys { number, keys: Arc::new(file.keys(&self.seed)) },
            previous: file.previous_keys(&self.seed).map(previous),
            file,
        }
    }

    /// Returns the keys that are valid at this state.
    pub fn at(&self, state: &State) -> Result<ValidKeys, MissingKey> {
        self.in_phase(state.cluster.credential_key())
    }

    /// Returns whether the replica has no key besides key 0.
    pub fn is_empty(&self) -> bool {
        self.files.read().iter().all(Option::is_none)
    }

    /// Returns the keys that are valid in this phase of the Raft log.
    pub fn in_phase(&self, logged: KeyPhase) -> Result<ValidKeys, MissingKey> {
        let files = self.files.read();
        let fitting = files.iter().flatten().filter(|loaded| loaded.file.fits(logged));
        let Some(loaded) = fitting.max_by_key(|loaded| rank(loaded)) else {
            let current = NumberedKeys { number: 0, keys: Arc::clone(&self.seed) };
            return if logged.number == 0 { Ok(ValidKeys { current, other: None }) } else { Err(MissingKey) };
        };
        let own = loaded.own.clone();
        Ok(match loaded.previous.clone() {
            Some(previous) if own.number > logged.number => ValidKeys { current: previous, other: Some(own) },
            previous => ValidKeys { current: own, other: previous.filter(|_| logged.overlaps) },
        })
    }

    /// Returns the file that has come furthest.
    pub fn newest_file(&self) -> Option<KeyFile> {
        self.files.read().iter().flatten().max_by_key(|loaded| rank(loaded)).map(|loaded| loaded.file.clone())
    }

    /// Returns the keys for a program that cannot read the Raft log. Every replica with the same file accepts them.
    pub fn newest_keys(&self) -> ClusterKeys {
        self.newest_file().map_or_else(|| ClusterKeys::clone(&self.seed), |file| file.keys(&self.seed))
    }

    /// Returns the keys in all files, whether they are valid or not.
    pub(crate) fn stored_keys(&self) -> Vec<Arc<ClusterKeys>> {
        let files = self.files.read();
        let all = files.iter().flatten().flat_map(|loaded| loaded.previous.iter().chain([&loaded.own]));
        all.map(|numbered| Arc::clone(&numbered.keys)).collect()
    }
}

fn rank(loaded: &LoadedFile) -> (u32, bool) {
    loaded.file.phase().rank()
}
