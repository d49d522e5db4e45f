//! Encrypts one message to a key pair that exists only in its recipient's memory.
//!
//! The ciphertext is `sender's public key: 33 ‖ ChaCha20-Poly1305 of the message`, under the ECDH secret of both keys.
//! The sender is not authenticated.

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use secp256k1::ecdh::SharedSecret;
use secp256k1::{PublicKey, SECP256K1, SecretKey};
use zeroize::Zeroizing;

/// A random key pair for one message.
#[derive(derive_more::Debug)]
#[debug("OneTimeKey")]
pub struct OneTimeKey(SecretKey);

impl OneTimeKey {
    /// Generates a key pair.
    #[must_use]
    pub fn generate() -> Self {
        let bytes = Zeroizing::new(rand::random::<[u8; 32]>());
        Self(SecretKey::from_slice(bytes.as_slice()).expect("random bytes should be a valid secp256k1 key"))
    }

    /// Returns the public key.
    #[must_use]
    pub fn public(&self) -> [u8; 33] {
        self.0.public_key(SECP256K1).serialize()
    }

    /// Encrypts a message. Returns `None` if `recipient` is not a public key.
    #[must_use]
    pub fn seal(recipient: &[u8], message: &[u8]) -> Option<Vec<u8>> {
        let (sender, mut body) = (Self::generate(), message.to_vec());
        let (key, nonce) = sender.cipher(recipient)?;
        key.seal_in_place_append_tag(nonce, Aad::empty(), &mut body).ok()?;
        Some([sender.public().as_slice(), body.as_slice()].concat())
    }

    /// Decrypts a message. Returns `None` if it was changed, or is for another key.
    #[must_use]
    pub fn open(&self, sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let (sender, body) = sealed.split_first_chunk::<33>()?;
        let ((key, nonce), mut body) = (self.cipher(sender)?, Zeroizing::new(body.to_vec()));
        let length = key.open_in_place(nonce, Aad::empty(), body.as_mut_slice()).ok()?.len();
        body.truncate(length);
        Some(body)
    }

    fn cipher(&self, other: &[u8]) -> Option<(LessSafeKey, Nonce)> {
        let shared = SharedSecret::new(&PublicKey::from_slice(other).ok()?, &self.0);
        let key = UnboundKey::new(&CHACHA20_POLY1305, &shared.secret_bytes()).ok()?;
        Some((LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12])))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_recipient_opens_a_message_and_only_unchanged() {
        let recipient = OneTimeKey::generate();
        let mut sealed = OneTimeKey::seal(&recipient.public(), b"secret").unwrap();
        assert_eq!(recipient.open(&sealed).unwrap().as_slice(), b"secret");
        assert!(OneTimeKey::generate().open(&sealed).is_none() && recipient.open(&sealed[..20]).is_none());
        sealed[35] ^= 1;
        assert!(recipient.open(&sealed).is_none() && OneTimeKey::seal(b"", b"secret").is_none());
    }
}
