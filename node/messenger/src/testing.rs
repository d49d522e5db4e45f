//! Keys and messages for tests.

use muxd_offers::message::OnionMessage;
use secp256k1::{PublicKey, SECP256K1, SecretKey};

pub(crate) fn secret(byte: u8) -> SecretKey {
    SecretKey::from_slice(&[byte; 32]).unwrap()
}

pub(crate) fn public(byte: u8) -> PublicKey {
    secret(byte).public_key(SECP256K1)
}

/// Returns a well-formed message with a packet of this size.
pub(crate) fn message(path_key: PublicKey, bytes: usize) -> OnionMessage {
    let mut packet = vec![0; bytes];
    packet[1..34].copy_from_slice(&path_key.serialize());
    OnionMessage { path_key, packet }
}
