//! Connects a configuration to the certificates and keys that `muxcli certificates renew` and `muxcli keys` have installed.

use super::sections::Config;
use crate::certificates::{CertificateStore, TlsFiles};
use muxd_lightning::keys::ClusterKeys;
use muxd_replica::credentials::{KEY_FILE, Keyring};
use std::sync::Arc;

impl Config {
    /// Reads the credential keys next to the seed file and in the data directory. Blocks.
    #[must_use]
    pub fn keyring(&self, seed: Arc<ClusterKeys>) -> Arc<Keyring> {
        Keyring::open(
            seed,
            vec![self.cluster.seed_file.with_file_name(KEY_FILE), self.raft.data_dir.join(KEY_FILE)],
        )
    }

    /// Returns the configured TLS files with their replacements in the data directory.
    #[must_use]
    pub fn certificate_store(&self) -> CertificateStore {
        let configured = TlsFiles {
            raft_ca: self.raft.tls_ca.clone(),
            raft_cert: self.raft.tls_cert.clone(),
            raft_key: self.raft.tls_key.clone(),
            api_cert: self.api.tls_cert.clone(),
            api_key: self.api.tls_key.clone(),
        };
        CertificateStore::new(configured, &self.raft.data_dir)
    }

    /// Returns this configuration with the paths of the TLS files that apply now. Blocks.
    #[must_use]
    pub fn with_renewed_certificates(mut self) -> Self {
        let TlsFiles { raft_ca, raft_cert, raft_key, api_cert, api_key } = self.certificate_store().in_use();
        (self.raft.tls_ca, self.raft.tls_cert, self.raft.tls_key) = (raft_ca, raft_cert, raft_key);
        (self.api.tls_cert, self.api.tls_key) = (api_cert, api_key);
        self
    }
}
