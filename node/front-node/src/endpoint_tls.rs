use super::client_identity::ClientIdentity;
use super::config::{CertificateSource, EndpointConfig};
use super::tls::{PinnedCertificates, TlsError};
use parking_lot::Mutex;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, SignatureScheme};
use std::io;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};
use x509_parser::prelude::FromDer as _;
use x509_parser::x509::X509Name;

/// A TLS connector for one endpoint with a pinned certificate, usually an LND.
///
/// While the pinned certificate is unchanged, each connection resumes the previous TLS session. This saves the server a
/// signature and both sides the certificate exchange.
pub struct EndpointTls {
    endpoint: EndpointConfig,
    identity: Option<Arc<ClientIdentity>>,
    current: Mutex<Option<CachedConfig>>,
}

/// A TLS configuration and the certificates that it was built from. Neither side presents a certificate in a resumed
/// handshake, so the cached sessions must be discarded when one changes.
struct CachedConfig {
    pinned: Vec<u8>,
    own: Option<CertificateDer<'static>>,
    config: Arc<ClientConfig>,
}

impl EndpointTls {
    /// Creates a connector without reading the certificate.
    pub fn new(endpoint: EndpointConfig) -> Self {
        Self { endpoint, identity: None, current: Mutex::default() }
    }

    /// Presents `identity` if the server asks for a client certificate.
    #[must_use]
    pub fn with_identity(self, identity: Option<Arc<ClientIdentity>>) -> Self {
        Self { identity, ..self }
    }

    pub(super) fn address(&self) -> &str {
        &self.endpoint.address
    }

    pub(super) fn certificate(&self) -> &CertificateSource {
        &self.endpoint.tls_cert
    }

    /// Returns the PEM text that was read last.
    pub(super) fn trusted(&self) -> Vec<u8> {
        self.current.lock().as_ref().map(|cached| cached.pinned.clone()).unwrap_or_default()
    }

    /// Reads the certificate and returns the TLS configuration. If the certificate is unchanged, the configuration and
    /// its cached sessions are reused.
    pub(super) async fn config(&self) -> Result<Arc<ClientConfig>, TlsError> {
        let pem = match &self.endpoint.tls_cert {
            // Read asynchronously, because the file system may hang.
            CertificateSource::File(path) => muxd_common::input::credential::read_async(path).await?,
            CertificateSource::Log(pem) => pem.clone().into_bytes(),
        };
        let identity = match &self.identity {
            Some(identity) => identity.current().await,
            None => None,
        };
        let own = identity.as_ref().and_then(|identity| identity.cert.first().cloned());
        let mut current = self.current.lock();
        if let Some(cached) = current.as_ref().filter(|cached| cached.pinned == pem && cached.own == own) {
            return Ok(Arc::clone(&cached.config));
        }
        let mut config = PinnedCertificates::from_pem(&pem)?.client_config()?;
        if let Some(identity) = identity {
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
        }
        let config = Arc::new(config);
        *current = Some(CachedConfig { pinned: pem, own, config: Arc::clone(&config) });
        Ok(config)
    }

    /// Resolves the host name, opens a TCP connection and performs the TLS handshake.
    pub async fn handshake(&self) -> io::Result<TlsStream<TcpStream>> {
        let config = self.config().await.map_err(io::Error::other)?;
        self.connect(config).await
    }

    /// Returns the common names of the CAs from which an endpoint accepts client certificates. It lists them in a full
    /// handshake, unless it requires no certificate.
    pub async fn client_ca_names(endpoint: EndpointConfig) -> io::Result<Vec<String>> {
        let (tls, listed) = (Self::new(endpoint), Arc::new(ListedCas::default()));
        let mut config = Arc::unwrap_or_clone(tls.config().await.map_err(io::Error::other)?);
        config.client_auth_cert_resolver = listed.clone();
        tls.connect(Arc::new(config)).await?;
        Ok(std::mem::take(&mut *listed.0.lock()))
    }

    async fn connect(&self, config: Arc<ClientConfig>) -> io::Result<TlsStream<TcpStream>> {
        let address = self.address();
        let tcp = mux_raft_io::connect::connect(address).await?;
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let name = ServerName::try_from(host).map_err(io::Error::other)?;
        TlsConnector::from(config).connect(name, tcp).await
    }
}

/// Records the CAs that a server lists, and presents no certificate.
#[derive(Debug, Default)]
struct ListedCas(Mutex<Vec<String>>);

impl ResolvesClientCert for ListedCas {
    fn resolve(&self, subjects: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        *self.0.lock() = subjects.iter().copied().filter_map(common_name).collect();
        None
    }

    fn has_certs(&self) -> bool {
        true
    }
}

fn common_name(subject: &[u8]) -> Option<String> {
    let (_, subject) = X509Name::from_der(subject).ok()?;
    subject.iter_common_name().find_map(|name| name.as_str().ok()).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft_io::{ConnectionLimiter, ServerTls, tls_incoming};
    use rustls::HandshakeKind;
    use rustls::pki_types::PrivateKeyDer;
    use rustls::pki_types::pem::PemObject as _;
    use std::time::Duration;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    /// Starts a TLS server with a new certificate. Returns its address and the certificate.
    async fn listener() -> (String, String) {
        let key = rcgen::KeyPair::generate().unwrap();
        let cert = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap().self_signed(&key);
        let cert = cert.unwrap();
        let provider = Arc::new(mux_raft_io::crypto_provider());
        let mut config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(
                vec![cert.der().clone()],
                PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes()).unwrap(),
            )
            .unwrap();
        config.alpn_protocols = vec![b"h2".to_vec()];
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                let Ok(mut tls) = acceptor.accept(tcp).await else { continue };
                tls.write_all(b"x").await.unwrap();
            }
        });
        (address, cert.pem())
    }

    /// Connects and reads one byte, because the session ticket arrives with the first read.
    async fn visit(tls: &EndpointTls) -> io::Result<HandshakeKind> {
        let mut stream = tls.handshake().await?;
        stream.read_exact(&mut [0]).await?;
        Ok(stream.get_ref().1.handshake_kind().unwrap())
    }

    #[tokio::test]
    async fn a_listener_names_the_client_cas_that_it_has_loaded() {
        const SOON: Duration = Duration::from_secs(20);
        let key = rcgen::KeyPair::generate().unwrap();
        let named = |name: &str| {
            let mut params = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
            params.distinguished_name.push(rcgen::DnType::CommonName, name);
            params.self_signed(&key).unwrap().pem()
        };
        let (cert, key_pem) = (named("proxy"), key.serialize_pem());
        let tls = ServerTls::new(cert.as_bytes(), key_pem.as_bytes(), None).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let _incoming = tls_incoming(listener, tls.clone(), ConnectionLimiter::new("test", 8, SOON), SOON);
        let endpoint = EndpointConfig { address, tls_cert: CertificateSource::Log(cert.clone()) };
        assert!(EndpointTls::client_ca_names(endpoint.clone()).await.unwrap().is_empty());
        let cas = named("old") + &named("new");
        tls.replace(cert.as_bytes(), key_pem.as_bytes(), Some(cas.as_bytes())).unwrap();
        assert_eq!(EndpointTls::client_ca_names(endpoint).await.unwrap(), ["old", "new"]);
    }

    #[tokio::test]
    async fn a_tls_session_is_resumed_until_the_certificate_file_changes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tls.cert");
        let (address, cert) = listener().await;
        std::fs::write(&path, &cert).unwrap();
        let tls = EndpointTls::new(EndpointConfig { address, tls_cert: path.clone().into() });
        let mut kinds = Vec::new();
        for _ in 0..3 {
            kinds.push(visit(&tls).await.unwrap());
        }
        assert_eq!(kinds, [HandshakeKind::Full, HandshakeKind::Resumed, HandshakeKind::Resumed]);
        let (_, further) = listener().await;
        std::fs::write(&path, format!("{further}{cert}")).unwrap();
        assert_eq!(
            visit(&tls).await.unwrap(),
            HandshakeKind::Full,
            "a change of the pinned certificates discards the sessions"
        );
        assert_eq!(visit(&tls).await.unwrap(), HandshakeKind::Resumed);
    }

    #[tokio::test]
    async fn tls_session_resumption_does_not_bypass_a_replaced_pinned_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tls.cert");
        let (address, cert) = listener().await;
        std::fs::write(&path, &cert).unwrap();
        let tls = EndpointTls::new(EndpointConfig { address, tls_cert: path.clone().into() });
        visit(&tls).await.unwrap();
        std::fs::write(&path, listener().await.1).unwrap();
        assert!(visit(&tls).await.is_err(), "the server's certificate is no longer trusted");
    }
}
