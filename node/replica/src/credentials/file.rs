//! The file with the newest credential key and, during the overlap, the previous one.

use anyhow::{Context as _, anyhow};
use mux_raft::machine::cluster::credential_key::KeyPhase;
use mux_raft::text_file;
use muxd_lightning::keys::ClusterKeys;
use rand::CryptoRng;
use sha2::{Digest as _, Sha256};
use std::path::Path;
use toml::Table;
use zeroize::Zeroizing;

/// The file's name: in a cluster directory, next to a replica's seed file, and in a data directory.
pub const KEY_FILE: &str = "credential-keys";

type Secret = Zeroizing<[u8; 32]>;

/// The contents of [`KEY_FILE`]. The methods' `seed` is always the keys that are derived from the seed alone.
#[derive(Clone, derive_more::Debug)]
#[debug("KeyFile({})", self.number)]
pub struct KeyFile {
    number: u32,
    overlaps: bool,
    secret: Secret,
    /// Absent after the overlap, and if the previous key is key 0.
    previous: Option<Secret>,
    /// The fingerprint of the Raft CA when this key was generated. The next rotation needs another CA.
    raft_ca: Option<String>,
}

impl KeyFile {
    /// Generates the key that follows `former`, and overlaps with it.
    pub fn after(former: Option<&Self>, rng: &mut dyn CryptoRng) -> Self {
        let mut secret: Secret = Zeroizing::new([0; 32]);
        rng.fill_bytes(secret.as_mut_slice());
        let number = former.map_or(0, |former| former.number).saturating_add(1);
        let previous = former.map(|former| former.secret.clone());
        Self {
            number,
            overlaps: true,
            secret,
            previous,
            raft_ca: former.and_then(|former| former.raft_ca.clone()),
        }
    }

    /// Generates a key that follows a lost one, without an overlap.
    pub fn after_lost(number: u32, rng: &mut dyn CryptoRng) -> Self {
        Self { number: number.saturating_add(1), ..Self::after(None, rng).finished() }
    }

    /// Records the Raft CA. If that is unknown, the one of the former key stays.
    pub fn with_raft_ca(self, fingerprint: Option<String>) -> Self {
        Self { raft_ca: fingerprint.or(self.raft_ca), ..self }
    }

    pub fn raft_ca(&self) -> Option<&str> {
        self.raft_ca.as_deref()
    }

    /// Returns the file for the time after the overlap.
    #[must_use]
    pub fn finished(&self) -> Self {
        Self { overlaps: false, previous: None, ..self.clone() }
    }

    pub fn phase(&self) -> KeyPhase {
        KeyPhase { number: self.number, fingerprint: fingerprint(&self.secret), overlaps: self.overlaps }
    }

    /// Returns whether the file has the key of this phase, or has come after it.
    pub fn fits(&self, logged: KeyPhase) -> bool {
        match (self.number.checked_sub(logged.number), &self.previous) {
            (None, _) => false,
            (Some(0), _) => fingerprint(&self.secret) == logged.fingerprint,
            (Some(1), Some(previous)) => fingerprint(previous) == logged.fingerprint,
            (Some(_), _) => true,
        }
    }

    pub fn keys(&self, seed: &ClusterKeys) -> ClusterKeys {
        seed.with_credential_key(&self.secret)
    }

    /// Returns the previous keys during the overlap.
    pub fn previous_keys(&self, seed: &ClusterKeys) -> Option<ClusterKeys> {
        self.overlaps.then(|| match &self.previous {
            Some(previous) => seed.with_credential_key(previous),
            None => seed.clone(),
        })
    }

    /// Reads a file, or returns `None` if there is none. Blocks.
    pub fn read(path: &Path, seed: &ClusterKeys) -> anyhow::Result<Option<Self>> {
        if !path.exists() {
            return Ok(None);
        }
        let unusable = || format!("cannot use {}", path.display());
        let bytes = Zeroizing::new(std::fs::read(path).with_context(unusable)?);
        Self::parse(&bytes, seed).map(Some).with_context(unusable)
    }

    /// The error never quotes the file.
    pub fn parse(bytes: &[u8], seed: &ClusterKeys) -> anyhow::Result<Self> {
        let parse = || {
            let table: Table = text_file::text(bytes).ok()?.parse().ok()?;
            let secret = |name: &str| {
                let bytes = Zeroizing::new(hex::decode(table.get(name)?.as_str()?).ok()?);
                <[u8; 32]>::try_from(bytes.as_slice()).ok().map(Zeroizing::new)
            };
            let file = Self {
                number: u32::try_from(table.get("number")?.as_integer()?).ok()?,
                overlaps: table.get("overlaps")?.as_bool()?,
                secret: secret("secret")?,
                previous: secret("previous"),
                raft_ca: table.get("raft_ca").and_then(toml::Value::as_str).map(str::to_owned),
            };
            (file.number > 0 && table.get("checksum")?.as_str()? == file.checksum(seed)).then_some(file)
        };
        parse().ok_or_else(|| {
            anyhow!("the credential keys are damaged, or belong to another seed: use the file that `muxcli keys` wrote")
        })
    }

    pub fn to_text(&self, seed: &ClusterKeys) -> Zeroizing<String> {
        let heading = "# The credential keys of a cluster, from `muxcli keys`. Keep this file secret, and do not edit it.";
        Zeroizing::new(format!(
            "{heading}\n{}checksum = \"{}\"\n",
            self.fields().as_str(),
            self.checksum(seed)
        ))
    }

    fn fields(&self) -> Zeroizing<String> {
        let mut text = Zeroizing::new(format!("number = {}\noverlaps = {}\n", self.number, self.overlaps));
        for (name, secret) in [("secret", Some(&self.secret)), ("previous", self.previous.as_ref())] {
            text.extend(secret.map(|secret| format!("{name} = \"{}\"\n", hex::encode(secret.as_slice()))));
        }
        text.extend(self.raft_ca.as_ref().map(|fingerprint| format!("raft_ca = \"{fingerprint}\"\n")));
        text
    }

    /// Reveals damage, and the file of another cluster.
    fn checksum(&self, seed: &ClusterKeys) -> String {
        let digest = Sha256::new().chain_update(seed.fingerprint().0).chain_update(self.fields().as_bytes());
        hex::encode(&digest.finalize()[..8])
    }
}

fn fingerprint(secret: &Secret) -> [u8; 16] {
    let digest = Sha256::new().chain_update(b"credential key v1").chain_update(secret.as_slice()).finalize();
    std::array::from_fn(|at| digest[at])
}
