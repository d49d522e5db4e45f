//! The certificate that a client presents to a server that asks for one.

use mux_raft_io::text_file;
use parking_lot::Mutex;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The files of a client certificate and its key. They are read again for every connection.
#[derive(Debug)]
pub struct ClientIdentity {
    cert: PathBuf,
    key: PathBuf,
    /// The last valid pair. It stays in use while the files are invalid, as in the middle of a rotation.
    valid: Mutex<Option<Arc<CertifiedKey>>>,
}

impl ClientIdentity {
    /// Creates an identity without reading the files.
    #[must_use]
    pub fn new(cert: &Path, key: &Path) -> Arc<Self> {
        Arc::new(Self { cert: cert.to_owned(), key: key.to_owned(), valid: Mutex::default() })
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
        let cert = tokio::fs::read(&self.cert).await.ok()?;
        let key = tokio::fs::read(&self.key).await.ok()?;
        let chain = CertificateDer::pem_slice_iter(&text_file::pem(&cert)).collect::<Result<_, _>>().ok()?;
        let key = PrivateKeyDer::from_pem_slice(&text_file::pem(&key)).ok()?;
        CertifiedKey::from_der(chain, key, &ring::default_provider()).ok()
    }
}
