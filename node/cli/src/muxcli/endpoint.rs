//! The endpoint of one replica's API, and the verification of its TLS certificate.

use super::failure::Failure;
use http::Uri;
use hyper_util::rt::TokioIo;
use muxd_common::input::address::Address;
use muxd_common::tls::ApiTls;
use muxd_front_node::{ClientIdentity, EndpointConfig, EndpointTls};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Error, Identity};

/// Connect timeout for one replica, after which the next replica is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// HTTP/2 keepalive interval. On a long-lived stream, pings detect a dead server and stop middleboxes from closing the
/// idle connection.
const PING_INTERVAL: Duration = Duration::from_secs(20);
const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// The certificates that the client accepts from a replica.
#[derive(Clone, Debug)]
pub(super) enum CertificateTrust {
    /// One of these PEM certificates, or a certificate issued by one of them. It must be valid for the dialed address.
    Issuers(Vec<u8>),
    /// Exactly the certificate in this file, regardless of its host names. The file is the replica's own certificate.
    Exactly(PathBuf),
}

/// The files of the certificate that the client presents to a replica.
pub(super) struct ClientCertificate {
    pub(super) cert: PathBuf,
    pub(super) key: PathBuf,
}

/// One address of a replica's API, with its TLS configuration.
pub(super) struct ReplicaEndpoint {
    endpoint: Endpoint,
    /// The TLS connector for a pinned certificate, or `None` if `endpoint` verifies the certificate itself.
    pinned: Option<Arc<EndpointTls>>,
}

impl ReplicaEndpoint {
    pub(super) fn new(
        address: &Address,
        trust: &CertificateTrust,
        own: Option<&ClientCertificate>,
    ) -> Result<Self, Failure> {
        let wrong = |error: Error| {
            Failure::Usage(format!("--rpc {address}: {}", muxd_common::error_chain::chain(&error)))
        };
        let uri = format!("https://{address}");
        let (endpoint, pinned) = match trust {
            CertificateTrust::Issuers(pem) => {
                let mut tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(pem));
                if let Some(own) = own {
                    let pair = ApiTls::read(&own.cert, &own.key).map_err(Failure::Usage)?;
                    tls = tls.identity(Identity::from_pem(&pair.cert, &*pair.key));
                }
                (Endpoint::from_shared(uri).and_then(|endpoint| endpoint.tls_config(tls)), None)
            }
            CertificateTrust::Exactly(file) => {
                let config = EndpointConfig { address: address.to_string(), tls_cert: file.clone().into() };
                // With an https URI, tonic would insist on performing the TLS handshake itself.
                let endpoint = Endpoint::from_shared(format!("http://{address}"));
                let origin = uri.parse::<Uri>().map_err(|error| Failure::Usage(format!("--rpc: {error}")))?;
                let tls = EndpointTls::new(config)
                    .with_identity(own.map(|own| ClientIdentity::new(&own.cert, &own.key)));
                (endpoint.map(|endpoint| endpoint.origin(origin)), Some(Arc::new(tls)))
            }
        };
        let endpoint = endpoint
            .map_err(wrong)?
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true);
        Ok(Self { endpoint, pinned })
    }

    pub(super) fn address(&self) -> &str {
        self.endpoint.uri().authority().map_or("", |authority| authority.as_str())
    }

    pub(super) async fn connect(&self) -> Result<Channel, Error> {
        let Some(pinned) = self.pinned.clone() else { return self.endpoint.connect().await };
        let connector = tower::service_fn(move |_: Uri| {
            let pinned = Arc::clone(&pinned);
            async move { pinned.handshake().await.map(TokioIo::new) }
        });
        self.endpoint.connect_with_connector(connector).await
    }
}
