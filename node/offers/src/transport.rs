//! The paths on which messages reach the cluster. A front node forwards them to its *transport key*, which the proxy
//! holds. Only the virtual node's key decrypts them.
//!
//! Published offers contain the results of [`transport_key`] and [`request_path`], so neither may ever change.

use crate::message::{Contents, MessageError, OnionMessage, seal};
use crate::path::{MessagePath, random_key};
use bitcoin::hashes::{Hash as _, sha256};
use muxd_lightning::keys::ClusterKeys;
use rand::CryptoRng;
use secp256k1::{PublicKey, SECP256K1, SecretKey};

/// Returns the key with which the proxy connects to `front` as a peer.
#[must_use]
pub fn transport_key(keys: &ClusterKeys, front: &PublicKey) -> SecretKey {
    keys.offer_key("message transport", &front.serialize())
}

/// Returns the path through `front` that all offers share, and the path key with which its messages arrive.
#[must_use]
pub fn request_path(keys: &ClusterKeys, front: &PublicKey) -> (MessagePath, PublicKey) {
    path(keys, front, &[], &keys.offer_key("request path", &front.serialize()))
}

/// Returns a new path, and the path key with which its messages arrive. They pass the nodes of `via` in that order,
/// and then `front`.
pub fn reply_path(
    keys: &ClusterKeys,
    front: &PublicKey,
    via: &[PublicKey],
    rng: &mut (impl CryptoRng + ?Sized),
) -> (MessagePath, PublicKey) {
    path(keys, front, via, &random_key(rng))
}

/// Returns the contents of a probe request, with which a proxy tests its path. Strangers cannot compute them.
#[must_use]
pub fn probe_contents(transport_key: &SecretKey) -> Contents {
    let preimage = [b"probe request".as_slice(), transport_key.secret_bytes().as_slice()].concat();
    Contents::InvoiceRequest(sha256::Hash::hash(&preimage).to_byte_array().to_vec())
}

/// Builds a probe request whose reply `front` forwards to `peer`. Also returns the path key that arrives there.
///
/// # Errors
/// `request_path` does not start at `front`.
pub fn probe_request(
    transport_key: &SecretKey,
    request_path: &MessagePath,
    front: &PublicKey,
    peer: &PublicKey,
    rng: &mut (impl CryptoRng + ?Sized),
) -> Result<(OnionMessage, PublicKey), MessageError> {
    let (back, arriving) = MessagePath::along(&random_key(rng), &[*front, *peer], peer);
    Ok((seal(&[*front], request_path, &probe_contents(transport_key), Some(&back), rng)?, arriving))
}

fn path(
    keys: &ClusterKeys,
    front: &PublicKey,
    via: &[PublicKey],
    session: &SecretKey,
) -> (MessagePath, PublicKey) {
    let peers = [via, &[*front, transport_key(keys, front).public_key(SECP256K1)]].concat();
    MessagePath::along(session, &peers, keys.node_public())
}
