//! Signs deliveries with the symmetric scheme of Standard Webhooks 1.0 (standardwebhooks.com), which has libraries for
//! most languages.

use crate::credentials::ValidKeys;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use mux_raft::types::ApplicationId;
use muxd_lightning::keys::ClusterKeys;
use sha2::Sha256;
use std::fmt;
use zeroize::Zeroizing;

/// The signing key of one webhook. Only [`SigningKey::to_text`] reveals it.
#[derive(Clone)]
pub struct SigningKey {
    secret: Zeroizing<Vec<u8>>,
    /// A second key that signs while two credential keys are valid.
    other: Option<Box<SigningKey>>,
}

impl SigningKey {
    /// Creates a key from the secret that the sender and the receiver share.
    #[must_use]
    pub fn new(bytes: impl Into<Vec<u8>>) -> Self {
        Self { secret: Zeroizing::new(bytes.into()), other: None }
    }

    /// Derives a webhook's key. The same seed and webhook id always give the same key.
    #[must_use]
    pub fn of(keys: &ClusterKeys, webhook: u64) -> Self {
        Self::new(keys.webhook_key(webhook).as_slice())
    }

    /// Derives the key of a webhook that may belong to an application.
    #[must_use]
    pub fn with_owner(keys: &ClusterKeys, webhook: u64, owner: Option<ApplicationId>) -> Self {
        match owner {
            Some(owner) => Self::new(keys.owned_webhook_key(webhook, owner).as_slice()),
            None => Self::of(keys, webhook),
        }
    }

    /// Derives a webhook's current key, which also signs with its other valid one.
    #[must_use]
    pub fn of_valid(keys: &ValidKeys, webhook: u64, owner: Option<ApplicationId>) -> Self {
        let other = keys.other.as_ref().map(|other| Box::new(Self::with_owner(&other.keys, webhook, owner)));
        Self { other, ..Self::with_owner(&keys.current.keys, webhook, owner) }
    }

    /// Returns the key in the format that Standard Webhooks libraries expect: `whsec_` followed by Base64.
    #[must_use]
    pub fn to_text(&self) -> Zeroizing<String> {
        Zeroizing::new(format!("whsec_{}", STANDARD.encode(self.secret.as_slice())))
    }

    /// Returns the `webhook-signature` header for a message. `time_s` is the time of the attempt, in seconds since the
    /// Unix epoch. Two signatures are separated by a space.
    #[must_use]
    pub fn sign(&self, id: &str, time_s: u64, body: &[u8]) -> String {
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.secret).expect("HMAC should accept any key");
        mac.update(format!("{id}.{time_s}.").as_bytes());
        mac.update(body);
        let other = self.other.as_ref().map(|other| other.sign(id, time_s, body) + " ").unwrap_or_default();
        format!("{other}v1,{}", STANDARD.encode(mac.finalize().into_bytes()))
    }
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SigningKey(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use muxd_lightning::keys::ClusterSeed;

    #[test]
    fn the_same_webhook_id_has_a_different_signing_key_for_each_owner() {
        let keys = ClusterKeys::derive(&ClusterSeed::from_bytes([1; 32]));
        let key = |owner| SigningKey::with_owner(&keys, 1, ApplicationId::new(owner)).to_text().to_string();
        assert_eq!(key(0), *SigningKey::of(&keys, 1).to_text());
        assert!(key(1) != key(0) && key(1) != key(2));
    }

    #[test]
    fn the_published_example_has_the_published_signature() {
        let text = "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
        let key = SigningKey::new(STANDARD.decode(text).unwrap());
        let signature = key.sign("msg_p5jXN8AQM9LWM0D4loKWxJek", 1_614_265_330, br#"{"test": 2432232314}"#);
        assert_eq!(signature, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
        assert_eq!(*key.to_text(), format!("whsec_{text}"));
        assert_eq!(format!("{key:?}"), "SigningKey(…)");
    }
}
