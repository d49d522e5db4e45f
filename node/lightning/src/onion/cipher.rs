//! The primitives of BOLT 4: keys derived from shared secrets, the ChaCha20 stream, HMAC-SHA256.

pub(super) use crate::mac::hmac as mac;
use chacha20::ChaCha20;
use chacha20::cipher::{KeyIvInit as _, StreamCipher as _};
use secp256k1::ecdh;
use secp256k1::{PublicKey, SecretKey};
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

/// A 32-byte secret that is zeroized on drop.
pub(super) type OnionSecret = Zeroizing<[u8; 32]>;

/// The purpose of a derived key (BOLT 4, "Key Generation").
#[derive(Clone, Copy)]
pub(super) enum KeyType {
    /// Key of the stream that encrypts the hop payloads.
    Rho,
    /// Key of the onion's HMAC.
    Mu,
    /// Key of a failure packet's HMAC.
    Um,
    /// Key of the stream that encrypts a failure packet.
    Ammag,
    /// Key of the stream that pads the unused end of an onion. Only the payer uses it.
    Pad,
}

pub(super) fn derive(key_type: KeyType, secret: &[u8; 32]) -> OnionSecret {
    let label: &[u8] = match key_type {
        KeyType::Rho => b"rho",
        KeyType::Mu => b"mu",
        KeyType::Um => b"um",
        KeyType::Ammag => b"ammag",
        KeyType::Pad => b"pad",
    };
    Zeroizing::new(mac(label, &[secret]))
}

/// Returns the SHA-256 of the compressed ECDH point.
pub(super) fn shared_secret(public: &PublicKey, secret: &SecretKey) -> OnionSecret {
    Zeroizing::new(ecdh::SharedSecret::new(public, secret).secret_bytes())
}

/// Returns the factor that turns this hop's ephemeral key into the next hop's.
pub(super) fn blinding_factor(ephemeral: &PublicKey, shared: &[u8; 32]) -> OnionSecret {
    let digest = Sha256::new().chain_update(ephemeral.serialize()).chain_update(shared).finalize();
    Zeroizing::new(digest.into())
}

/// XORs `data` with the ChaCha20 stream for `key`. The nonce is zero because each key is used once.
pub(super) fn xor_stream(key: &[u8; 32], data: &mut [u8]) {
    ChaCha20::new(key.into(), &[0; 12].into()).apply_keystream(data);
}

/// Checks in constant time whether `expected` is the HMAC of the parts.
pub(super) fn mac_matches(key: &[u8], parts: &[&[u8]], expected: &[u8]) -> bool {
    mac(key, parts).as_slice().ct_eq(expected).into()
}
