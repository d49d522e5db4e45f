//! A server's TLS identity.

use mux_raft::text_file::read_pem;
use std::path::Path;

/// Certificate and key, PEM.
pub struct ApiTls {
    /// Certificate.
    pub cert: Vec<u8>,
    /// Key.
    pub key: zeroize::Zeroizing<Vec<u8>>,
}

impl ApiTls {
    /// Reads both.
    ///
    /// # Errors
    /// A text naming the file.
    pub fn read(cert: &Path, key: &Path) -> Result<Self, String> {
        let read = |path: &Path| read_pem(path).map_err(|error| format!("{}: {error}", path.display()));
        Ok(Self { cert: read(cert)?, key: read(key)?.into() })
    }
}
