//! The paths on which messages reach the cluster. A front node forwards them to its *transport key*, which the proxy
//! holds. Only the virtual node's key decrypts them.
//!
//! Published offers contain the results of [`transport_key`] and [`request_path`], so neither may ever change.

use crate::path::{MessagePath, random_key};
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

fn path(
    keys: &ClusterKeys,
    front: &PublicKey,
    via: &[PublicKey],
    session: &SecretKey,
) -> (MessagePath, PublicKey) {
    let peers = [via, &[*front, transport_key(keys, front).public_key(SECP256K1)]].concat();
    MessagePath::along(session, &peers, keys.node_public())
}
