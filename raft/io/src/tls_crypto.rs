//! The cryptography of every TLS connection and certificate check.

use rustls::crypto::{CryptoProvider, ring};

/// Returns the algorithms of *ring*, which tonic and rcgen also use.
#[must_use]
#[expect(
    deprecated,
    reason = "ring has no post-quantum algorithms, but aws-lc would be a second, large C library"
)]
pub fn crypto_provider() -> CryptoProvider {
    ring::default_provider()
}
