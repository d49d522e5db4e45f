use super::client_identity::ClientIdentity;
use super::config::EndpointConfig;
use super::endpoint_tls::EndpointTls;
use super::error::{LndError, Refusal};
use super::net::{LndListener, LndNet};
use super::tls::describe_refused;
use http::Uri;
use hyper_util::rt::TokioIo;
use mux_raft_io::{ChannelError, PeerChannel};
use muxd_common::connect_error;
use rustls::CertificateError;
use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::io::InspectReader;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint};
use tower::ServiceExt as _;

/// The timeout for the TCP connection and the TLS handshake together.
const CONNECT_DEADLINE: Duration = Duration::from_secs(5);

/// The interval between HTTP/2 pings. LND rejects pings that are less than 5 s apart, and all pings on a connection
/// without an active call.
const PING_INTERVAL: Duration = Duration::from_secs(10);

/// The time that LND has to answer a ping.
const PING_DEADLINE: Duration = Duration::from_secs(5);

/// The HTTP/2 window of one stream, enough for roughly ten thousand HTLCs. A full window blocks all forwarding in LND.
const STREAM_WINDOW_BYTES: u32 = 16 << 20;

/// The HTTP/2 window for all streams of a connection together.
const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;

/// The production transport: HTTP/2 over TCP and TLS, with each endpoint's certificate pinned.
#[derive(Clone, Copy, Debug, Default)]
pub struct TlsNet;

impl TlsNet {
    /// Returns this transport with a client certificate, for proxies that require one.
    #[must_use]
    pub fn with_identity(identity: Arc<ClientIdentity>) -> Arc<dyn LndNet> {
        Arc::new(MutualTlsNet(identity))
    }
}

#[derive(Debug)]
struct MutualTlsNet(Arc<ClientIdentity>);

#[async_trait::async_trait]
impl LndNet for MutualTlsNet {
    fn listener(&self, endpoint: &EndpointConfig) -> Arc<dyn LndListener> {
        let tls = EndpointTls::new(endpoint.clone()).with_identity(Some(Arc::clone(&self.0)));
        Arc::new(TlsLndConnector(Arc::new(tls)))
    }

    async fn macaroon(&self, file: &Path) -> io::Result<Vec<u8>> {
        TlsNet.macaroon(file).await
    }
}

#[async_trait::async_trait]
impl LndNet for TlsNet {
    fn listener(&self, endpoint: &EndpointConfig) -> Arc<dyn LndListener> {
        Arc::new(TlsLndConnector(Arc::new(EndpointTls::new(endpoint.clone()))))
    }

    async fn macaroon(&self, file: &Path) -> io::Result<Vec<u8>> {
        muxd_common::input::credential::read_async(file).await
    }
}

/// The [`LndListener`] for real connections. It keeps TLS sessions for resumption.
struct TlsLndConnector(Arc<EndpointTls>);

#[async_trait::async_trait]
impl LndListener for TlsLndConnector {
    async fn connect(&self) -> Result<PeerChannel, LndError> {
        Ok(PeerChannel::new(open(&self.0, None).await?.map_err(ChannelError::new)))
    }

    async fn connect_once(&self) -> Result<(PeerChannel, CancellationToken), LndError> {
        let closed = CancellationToken::new();
        let channel = open(&self.0, Some(closed.clone())).await?;
        Ok((PeerChannel::new(channel.map_err(ChannelError::new)), closed))
    }

    fn trusted(&self) -> Vec<u8> {
        self.0.trusted()
    }
}

/// Opens a gRPC channel. With `closed`, the channel connects only once, and cancels the token when that connection
/// closes.
async fn open(endpoint: &Arc<EndpointTls>, closed: Option<CancellationToken>) -> Result<Channel, LndError> {
    // Read the certificate here to get a specific error. The connector reads it again for every reconnect.
    endpoint.config().await.map_err(|error| Refusal::CertificateFile {
        path: endpoint.certificate().to_string().into(),
        reason: error.to_string(),
    })?;
    let unreachable =
        |reason: String| LndError::Unreachable { endpoint: endpoint.address().to_owned(), reason };
    // Use the http scheme because the connector performs TLS itself. With https, tonic would insist on its own TLS.
    let address = Endpoint::from_shared(format!("http://{}", endpoint.address()))
        .map_err(|error| unreachable(error.to_string()))?;
    let origin = format!("https://{}", endpoint.address())
        .parse::<Uri>()
        .map_err(|error| unreachable(error.to_string()))?;
    let address = address
        .origin(origin)
        .connect_timeout(CONNECT_DEADLINE)
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_DEADLINE)
        .keep_alive_while_idle(false)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    let pinned = Arc::clone(endpoint);
    let mut has_connected = false;
    let connector = tower::service_fn(move |_: Uri| {
        let endpoint = Arc::clone(&pinned);
        let guard = closed.clone().map(CancellationToken::drop_guard);
        let is_reconnect = std::mem::replace(&mut has_connected, true);
        async move {
            if is_reconnect && guard.is_some() {
                return Err(io::Error::new(io::ErrorKind::NotConnected, "the connection to LND was closed"));
            }
            let stream = tokio::time::timeout(CONNECT_DEADLINE, endpoint.handshake()).await??;
            // `InspectReader` inspects nothing here. It only keeps the guard alive for as long as the stream exists.
            Ok(TokioIo::new(InspectReader::new(stream, move |_: &[u8]| {
                let _owned = &guard;
            })))
        }
    });
    address.connect_with_connector(connector).await.map_err(|error| {
        if let Some(refused) = certificate_error(&error) {
            return certificate_refusal(endpoint, refused).into();
        }
        unreachable(connect_error::explain(&error, "node or proxy").unwrap_or_else(|| root_cause(&error)))
    })
}

pub(crate) fn causes<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error: &&'a (dyn Error + 'static)| {
        let error: &'a (dyn Error + 'static) = *error;
        error.source()
    })
}

fn root_cause(error: &(dyn Error + 'static)) -> String {
    causes(error).last().map_or_else(String::new, ToString::to_string)
}

fn certificate_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a CertificateError> {
    causes(error).find_map(|cause| {
        let inner = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        let tls = inner.and_then(|inner| inner.downcast_ref::<rustls::Error>());
        match tls.or_else(|| cause.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(refused)) => Some(refused),
            _ => None,
        }
    })
}

fn certificate_refusal(endpoint: &EndpointTls, error: &CertificateError) -> Refusal {
    let (address, path) = (endpoint.address(), endpoint.certificate().to_string().into());
    match describe_refused(error) {
        Some(why) => {
            let reason = format!("it lacks the certificate that {address} presents, which {why}");
            Refusal::CertificateFile { path, reason }
        }
        None => Refusal::Certificate { endpoint: address.to_owned(), path },
    }
}
