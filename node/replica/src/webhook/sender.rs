//! Makes one delivery attempt over HTTP/1.1.
//!
//! The sender resolves the host name, validates the address, and connects to exactly that address, which prevents DNS
//! rebinding. It does not follow redirects, and ignores the response body.

use super::allowed::AllowedNetworks;
use super::deliveries::Failure;
use super::key::SigningKey;
use super::message::Message;
use super::target::Target;
use crate::egress_proxy::EgressProxy;
use crate::ip_network::Network;
use crate::joined::reference::digest;
use anyhow::anyhow;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST, HeaderValue, RETRY_AFTER, USER_AGENT};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use mux_raft_io::connect::{alternate, race};
use muxd_common::public_ip::{is_public, reached};
use muxd_common::task;
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

/// The timeout for the DNS lookup, TCP connection and TLS handshake together.
const CONNECT_MAX: Duration = Duration::from_secs(10);

/// The timeout for the response status.
const ANSWER_MAX: Duration = Duration::from_secs(15);

/// The timeout for the response body. Some receivers send status 200 and then keep processing.
const REST_MAX: Duration = Duration::from_millis(500);

/// Maximum number of response body bytes to read. After a longer body, the connection is closed.
const ANSWER_BYTES_MAX: usize = 16 << 10;

/// Maximum size of the response headers, in bytes. hyper requires at least 8 KiB.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// Maximum age at which a connection is reused. After that, the host name is resolved and validated again.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(60);

/// Maximum number of idle connections per webhook.
const IDLE_MAX: usize = 8;

/// Maximum number of addresses to try per host name.
const ADDRESSES_MAX: usize = 4;

/// The network through which webhook receivers are reached.
#[async_trait::async_trait]
pub trait WebhookNetwork: fmt::Debug + Send + Sync + 'static {
    /// Resolves a host name to addresses, in the order in which to try them.
    ///
    /// # Errors
    /// Fails if the name does not exist or the lookup fails.
    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>>;

    /// Opens a connection.
    ///
    /// # Errors
    /// Fails if the connection is refused or the address is unreachable.
    async fn connect(&self, address: SocketAddr) -> io::Result<Box<dyn ByteStream>>;
}

/// A bidirectional byte stream, such as a TCP connection.
pub trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> ByteStream for S {}

/// The operating system's resolver and TCP stack.
#[derive(Debug)]
pub struct SystemNetwork;

#[async_trait::async_trait]
impl WebhookNetwork for SystemNetwork {
    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        // Not a remembered address, which may now be another host's: without TLS, nothing would notice.
        Ok(tokio::net::lookup_host((host, port)).await?.collect())
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<Box<dyn ByteStream>> {
        let tcp = TcpStream::connect(address).await?;
        // A failure only increases latency.
        let _ = tcp.set_nodelay(true);
        Ok(Box::new(tcp))
    }
}

/// The error for a target that has no usable address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct ResolveError {
    /// A human-readable reason.
    pub why: String,
    /// Whether the target has addresses, but the operator has not allowed any of them.
    pub is_forbidden: bool,
}

/// The HTTP client for webhook deliveries.
pub struct Sender {
    pub(super) allowed: AllowedNetworks,
    outside: Arc<dyn WebhookNetwork>,
    tls: TlsConnector,
    proxy: Option<EgressProxy>,
    /// Identifies the additional CAs.
    pub(super) authorities: String,
}

impl fmt::Debug for Sender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sender")
            .field("allowed", &self.allowed)
            .field("outside", &self.outside)
            .finish_non_exhaustive()
    }
}

impl Default for Sender {
    /// Returns a sender that connects only to public addresses.
    fn default() -> Self {
        Self::new(AllowedNetworks::default(), None, Arc::new(SystemNetwork))
            .expect("the built-in root certificates should be valid")
    }
}

struct Connection {
    requests: SendRequest<Full<Bytes>>,
    since: Instant,
    _driver: AbortOnDropHandle<()>,
}

/// The pool of idle connections for one webhook.
#[derive(Default)]
pub struct ConnectionPool(Mutex<Vec<Connection>>);

impl fmt::Debug for ConnectionPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Idle({})", self.0.lock().len())
    }
}

impl ConnectionPool {
    fn take(&self) -> Option<Connection> {
        let mut idle = self.0.lock();
        idle.retain(|one| !one.requests.is_closed() && one.since.elapsed() < CONNECTION_AGE_MAX);
        idle.pop()
    }

    fn keep(&self, connection: Connection) {
        let mut idle = self.0.lock();
        if idle.len() < IDLE_MAX {
            idle.push(connection);
        }
    }
}

impl Sender {
    /// Creates a sender. `authorities` contains PEM certificates of CAs to trust in addition to the public CAs.
    ///
    /// # Errors
    /// Fails if `authorities` contains no certificate or an invalid one.
    pub fn new(
        allowed: AllowedNetworks,
        authorities: Option<&[u8]>,
        outside: Arc<dyn WebhookNetwork>,
    ) -> Result<Self, String> {
        let mut roots = RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() };
        let mut added = BTreeSet::new();
        if let Some(pem) = authorities {
            let certificates = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
            let certificates = certificates.map_err(|error| format!("the file is not valid PEM: {error}"))?;
            if certificates.is_empty() {
                return Err("the file contains no certificate".into());
            }
            for certificate in certificates {
                added.insert(certificate.to_vec());
                roots
                    .add(certificate)
                    .map_err(|error| format!("a certificate in the file cannot be used: {error}"))?;
            }
        }
        let mut config = ClientConfig::builder_with_provider(Arc::new(mux_raft_io::crypto_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        let authorities = digest(added.iter().map(Vec::as_slice));
        Ok(Self { allowed, outside, tls: TlsConnector::from(Arc::new(config)), proxy: None, authorities })
    }

    /// Returns a sender that reaches public addresses through this proxy.
    #[must_use]
    pub fn through(self, proxy: Option<EgressProxy>) -> Self {
        Self { proxy, ..self }
    }

    /// Returns a sender that may reach the networks of the cluster's definition instead of its own.
    #[must_use]
    pub fn allowing(&self, networks: &[Network]) -> Self {
        Self {
            allowed: AllowedNetworks(networks.to_vec()),
            outside: Arc::clone(&self.outside),
            tls: self.tls.clone(),
            proxy: self.proxy.clone(),
            authorities: self.authorities.clone(),
        }
    }

    /// Resolves a target and returns its allowed addresses.
    ///
    /// # Errors
    /// Fails if the target has no address, or if none of its addresses is allowed.
    pub async fn addresses(&self, target: &Target) -> Result<Vec<SocketAddr>, ResolveError> {
        Ok(self.resolve(target).await?.0)
    }

    /// Also returns whether all addresses of the name are public.
    async fn resolve(&self, target: &Target) -> Result<(Vec<SocketAddr>, bool), ResolveError> {
        let unknown = |why| ResolveError { why, is_forbidden: false };
        let found = match target.address() {
            Some(address) => vec![SocketAddr::new(address, target.port)],
            None => self
                .outside
                .resolve(&target.host, target.port)
                .await
                .map_err(|error| unknown(format!("{} is not found: {error}", target.host)))?,
        };
        let (mut refused, is_external) = (None, found.iter().all(is_external));
        let judged = alternate(found).into_iter().filter(|found| {
            let judged = self.allowed.judge(found.ip(), target.is_encrypted);
            judged.map_err(|why| refused = Some(why)).is_ok()
        });
        let allowed: Vec<_> = judged.take(ADDRESSES_MAX).collect();
        if allowed.is_empty() {
            return Err(match refused {
                Some(why) => ResolveError { why, is_forbidden: true },
                None => unknown(format!("{} has no address", target.host)),
            });
        }
        Ok((allowed, is_external))
    }

    /// Makes one delivery attempt. `time_s` is the current time, in seconds since the Unix epoch.
    ///
    /// # Errors
    /// Fails unless the receiver responds with a 2xx status. The receiver may still have processed the message.
    pub async fn send(
        &self,
        target: &Target,
        key: &SigningKey,
        message: &Message,
        time_s: u64,
        idle: &ConnectionPool,
    ) -> Result<StatusCode, Failure> {
        let request = || {
            Request::post(&target.path)
                .header(HOST, &target.authority)
                .header(CONTENT_TYPE, "application/json")
                .header(USER_AGENT, concat!("muxd/", env!("CARGO_PKG_VERSION")))
                .header("webhook-id", &message.id)
                .header("webhook-timestamp", time_s)
                .header("webhook-signature", key.sign(&message.id, time_s, &message.body))
                .body(Full::new(Bytes::copy_from_slice(&message.body)))
                .map_err(|error| absent(format!("cannot build a request for the URL: {error}")))
        };
        if let Some(connection) = idle.take()
            && let Ok(answered) = send_request(connection, request()?, time_s, idle).await
        {
            return answered;
        }
        // There was no idle connection, or the receiver had closed it.
        let connection = timeout(CONNECT_MAX, self.connect(target)).await;
        let connection = connection.map_err(|_| absent("timed out connecting to the receiver".into()))?;
        let connection = connection.map_err(|error| absent(format!("{error:#}")))?;
        match send_request(connection, request()?, time_s, idle).await {
            Ok(answered) => answered,
            Err(error) => {
                Err(absent(format!("the receiver closed the connection without a response: {error}")))
            }
        }
    }

    async fn connect(&self, target: &Target) -> anyhow::Result<Connection> {
        let (addresses, is_all_external) = self.resolve(target).await.map_err(|error| anyhow!(error.why))?;
        // Many proxies allow only names. If one resolves the name differently, TLS keeps the request from another host.
        if let Some(proxy) = self
            .proxy
            .as_ref()
            .filter(|_| is_all_external && target.is_encrypted && target.address().is_none())
        {
            let tunnel = proxy.tunnel(&*self.outside, &format!("{}:{}", target.host, target.port)).await?;
            return Ok(self.secure(tunnel, target).await?);
        }
        let attempt = |address| async move {
            self.connect_to(address, target)
                .await
                .map_err(|error| io::Error::other(format!("{address}: {error}")))
        };
        Ok(race(addresses, attempt).await?)
    }

    async fn connect_to(&self, address: SocketAddr, target: &Target) -> io::Result<Connection> {
        let stream = match self.proxy.as_ref().filter(|_| is_external(&address)) {
            Some(proxy) => proxy.tunnel(&*self.outside, &address.to_string()).await?,
            None => self.outside.connect(address).await?,
        };
        self.secure(stream, target).await
    }

    async fn secure(&self, stream: Box<dyn ByteStream>, target: &Target) -> io::Result<Connection> {
        if !target.is_encrypted {
            return open(stream).await;
        }
        let name = ServerName::try_from(target.host.clone()).map_err(io::Error::other)?;
        open(self.tls.connect(name, stream).await?).await
    }
}

fn is_external(address: &SocketAddr) -> bool {
    is_public(reached(address.ip()))
}

async fn open(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> io::Result<Connection> {
    let handshake = http1::Builder::new().max_buf_size(HEAD_BYTES_MAX).handshake(TokioIo::new(stream));
    let (requests, connection) = handshake.await.map_err(io::Error::other)?;
    let driver = task::spawn(async move {
        // The pending request also receives any connection error.
        let _ = connection.await;
    });
    Ok(Connection { requests, since: Instant::now(), _driver: AbortOnDropHandle::new(driver) })
}

/// Sends a request on a connection, and returns the receiver's result.
///
/// # Errors
/// Fails if the connection is broken. The request may succeed on another connection.
async fn send_request(
    mut connection: Connection,
    request: Request<Full<Bytes>>,
    time_s: u64,
    idle: &ConnectionPool,
) -> Result<Result<StatusCode, Failure>, hyper::Error> {
    let sending = async {
        connection.requests.ready().await?;
        connection.requests.send_request(request).await
    };
    let answer = match timeout(ANSWER_MAX, sending).await {
        Ok(answer) => answer?,
        Err(_) => return Ok(Err(absent(format!("no answer within {} seconds", ANSWER_MAX.as_secs())))),
    };
    let judged = judge(&answer, time_s);
    // Only the status matters. If the body arrives quickly, read it so that the connection can be reused.
    let rest = Limited::new(answer.into_body(), ANSWER_BYTES_MAX).collect();
    if matches!(timeout(REST_MAX, rest).await, Ok(Ok(_))) {
        idle.keep(connection);
    }
    Ok(judged)
}

fn judge(answer: &Response<Incoming>, time_s: u64) -> Result<StatusCode, Failure> {
    let status = answer.status();
    if status.is_success() {
        return Ok(status);
    }
    let hint =
        if status.is_redirection() { " (redirects are not followed: register where it leads)" } else { "" };
    Err(Failure {
        error: format!("it answered {status}{hint}"),
        retry_after: answer.headers().get(RETRY_AFTER).and_then(|value| parse_retry_after(value, time_s)),
        // With these statuses, a reverse proxy or load balancer reports that the receiver is unavailable.
        is_absent: matches!(
            status,
            StatusCode::BAD_GATEWAY
                | StatusCode::SERVICE_UNAVAILABLE
                | StatusCode::GATEWAY_TIMEOUT
                | StatusCode::TOO_MANY_REQUESTS
        ),
    })
}

/// Parses a `Retry-After` header, which holds seconds or a date. Returns `None` for a date in the past.
fn parse_retry_after(retry_after: &HeaderValue, time_s: u64) -> Option<Duration> {
    let text = retry_after.to_str().ok()?.trim();
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let now = UNIX_EPOCH.checked_add(Duration::from_secs(time_s))?;
    httpdate::parse_http_date(text).ok()?.duration_since(now).ok()
}

fn absent(error: String) -> Failure {
    Failure { error, retry_after: None, is_absent: true }
}

#[cfg(test)]
mod tests;
