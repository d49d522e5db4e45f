use std::path::Path;

use secp256k1::{PublicKey, SECP256K1, SecretKey};
use sha2::{Digest as _, Sha256};

use super::running::StartError;

const KEY_FILE: &str = "node.key";

pub(super) fn new_pubkey(alias: &str, seed: u64) -> Result<String, StartError> {
    pubkey(&new_secret(alias, seed))
}

/// Returns the private key of the simulated node with this alias and seed.
#[must_use]
pub fn node_secret(alias: &str, seed: u64) -> SecretKey {
    new_secret(alias, seed).parse().expect("a hash should be a valid secret key")
}

/// Derives a secret key from the alias and the seed, in hex.
fn new_secret(alias: &str, seed: u64) -> String {
    let mut hasher = Sha256::new();
    hasher.update(b"lndsim node key");
    hasher.update(seed.to_be_bytes());
    hasher.update(alias.as_bytes());
    hex::encode(hasher.finalize())
}

fn pubkey(secret: &str) -> Result<String, StartError> {
    let secret: SecretKey = secret.trim().parse().map_err(|_| StartError::BadKey)?;
    Ok(PublicKey::from_secret_key(SECP256K1, &secret).to_string())
}

/// Loads the key in `dir`, or derives and stores a new one. Returns the public key in hex.
pub(super) fn load_or_create(dir: &Path, alias: &str, seed: u64) -> Result<String, StartError> {
    let path = dir.join(KEY_FILE);
    if !path.exists() {
        std::fs::write(&path, new_secret(alias, seed)).map_err(StartError::Disk)?;
    }
    Ok(load(dir)?.public_key(SECP256K1).to_string())
}

pub(super) fn load(dir: &Path) -> Result<SecretKey, StartError> {
    let text = std::fs::read_to_string(dir.join(KEY_FILE)).map_err(StartError::Disk)?;
    text.trim().parse().map_err(|_| StartError::BadKey)
}
