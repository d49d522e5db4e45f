//! A server's TLS identity, and the CA of its clients.

use mux_raft_io::text_file::read_pem;
use std::path::Path;

/// A TLS certificate and its private key.
pub struct ApiTls {
    /// The certificate, in PEM format.
    pub cert: Vec<u8>,
    /// The private key, in PEM format.
    pub key: zeroize::Zeroizing<Vec<u8>>,
}

impl ApiTls {
    /// Reads the certificate and the key from files.
    ///
    /// # Errors
    /// Returns a message that names the file that could not be read.
    pub fn read(cert: &Path, key: &Path) -> Result<Self, String> {
        Ok(Self { cert: read(cert)?, key: read(key)?.into() })
    }
}

/// Reads the PEM file with the CAs of a server's clients, if one is configured.
///
/// # Errors
/// Returns a message that names the file that could not be read.
pub fn read_client_ca(path: Option<&Path>) -> Result<Option<Vec<u8>>, String> {
    path.map(read).transpose()
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    read_pem(path).map_err(|error| format!("{}: {error}", path.display()))
}
