//! The cluster's bearer token, which permits everything: sent as metadata `macaroon: <hex>`, as LND's clients send macaroons.
//!
//! It follows from the cluster's seed, so that every replica takes it without having stored it. For what else may be sent see
//! [`crate::macaroon`].

use hmac::{Hmac, Mac as _};
use muxd_lightning::keys::ClusterKeys;
use sha2::Sha256;
use std::fmt;
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

/// Metadata key, as LND's.
pub const METADATA_KEY: &str = "macaroon";

/// Permits everything. Never printed.
#[derive(Clone)]
pub struct AdminToken(Zeroizing<[u8; 32]>);

impl AdminToken {
    /// The cluster's.
    #[must_use]
    pub fn derive(keys: &ClusterKeys) -> Self {
        let mut mac =
            Hmac::<Sha256>::new_from_slice(keys.macaroon_root()).expect("HMAC takes keys of any length");
        mac.update(b"admin token v1");
        Self(Zeroizing::new(mac.finalize().into_bytes().into()))
    }

    /// What `admin.macaroon` holds. Clients send it in hexadecimal.
    #[must_use]
    pub fn to_file_bytes(&self) -> Zeroizing<Vec<u8>> {
        Zeroizing::new(self.0.to_vec())
    }

    /// Whether this is what a client sent. Constant time in the token.
    #[must_use]
    pub fn is(&self, sent: &[u8]) -> bool {
        self.0.as_slice().ct_eq(sent).into()
    }
}

impl fmt::Debug for AdminToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AdminToken(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use muxd_lightning::keys::ClusterSeed;

    fn token(seed: u8) -> AdminToken {
        AdminToken::derive(&ClusterKeys::derive(&ClusterSeed::from_bytes([seed; 32])))
    }

    #[test]
    fn only_the_clusters_token_is_taken() {
        let sent = token(1).to_file_bytes();
        assert!(token(1).is(&sent));
        assert!(!token(2).is(&sent));
        assert!(!token(1).is(b""));
        assert!(!token(1).is(&sent[..31]));
        assert_eq!(format!("{:?}", token(1)), "AdminToken(…)");
    }
}
