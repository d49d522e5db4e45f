//! The certificate that a client presents to a server that asks for one.

use mux_raft_io::text_file;
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The files of a client certificate and its key. They are read again for every connection.
#[derive(Debug)]
pub struct ClientIdentity {
    /// The paths of the certificate and the key.
    files: Mutex<(PathBuf, PathBuf)>,
    /// The last valid pair. It stays in use while the files are invalid, as in the middle of a rotation.
    valid: Mutex<Option<Arc<CertifiedKey>>>,
}

impl ClientIdentity {
    /// Creates an identity without reading the files.
    #[must_use]
    pub fn new(cert: &Path, key: &Path) -> Arc<Self> {
        Arc::new(Self { files: Mutex::new((cert.to_owned(), key.to_owned())), valid: Mutex::default() })
    }

    /// Makes new connections use other files.
    pub fn use_files(&self, cert: &Path, key: &Path) {
        *self.files.lock() = (cert.to_owned(), key.to_owned());
    }

    pub(super) async fn current(&self) -> Option<Arc<CertifiedKey>> {
        let read = self.read().await;
        let mut valid = self.valid.lock();
        if let Some(read) = read {
            *valid = Some(Arc::new(read));
        }
        valid.clone()
    }

    async fn read(&self) -> Option<CertifiedKey> {
        let (cert, key) = self.files.lock().clone();
        let cert = tokio::fs::read(cert).await.ok()?;
        let key = tokio::fs::read(key).await.ok()?;
        let chain = CertificateDer::pem_slice_iter(&text_file::pem(&cert)).collect::<Result<_, _>>().ok()?;
        let key = PrivateKeyDer::from_pem_slice(&text_file::pem(&key)).ok()?;
        CertifiedKey::from_der(chain, key, &mux_raft_io::crypto_provider()).ok()
    }
}
