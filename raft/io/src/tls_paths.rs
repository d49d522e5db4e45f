//! The files of a replica's identity.

use std::path::PathBuf;

/// PEM files for mutual TLS between replicas.
///
/// The certificate must be issued by the CA, be valid for both server and client authentication, and have the DNS name
/// `replica-<id>.<domain>`. Replicas authenticate each other by that name only.
#[derive(Clone, Debug)]
pub struct TlsPaths {
    /// The cluster's CA.
    pub ca: PathBuf,
    /// This replica's certificate chain.
    pub cert: PathBuf,
    /// This replica's private key.
    pub key: PathBuf,
    /// The part of the DNS names after `replica-<id>.`.
    pub domain: String,
}

impl TlsPaths {
    /// The domain that is used unless another is configured.
    pub const DEFAULT_DOMAIN: &'static str = "mux";

    /// Returns the DNS name that the certificate of replica `id` must have.
    #[must_use]
    pub fn name_of(&self, id: u64) -> String {
        format!("replica-{id}.{}", self.domain)
    }
}
