//! Makes one delivery attempt over HTTP/1.1.
//!
//! The sender resolves the host name, validates the address, and connects to exactly that address, which prevents DNS
//! rebinding. It does not follow redirects, and ignores the response body.

use super::allowed::{AllowedNetworks, is_refused_destination};
use super::deliveries::Failure;
use super::key::SigningKey;
use super::message::Message;
use super::target::Target;
use crate::egress_proxy::EgressProxy;
use crate::http_client::{ByteStream, HttpClient, cause, http_client};
use crate::ip_network::Network;
use crate::joined::reference::digest;
use anyhow::anyhow;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST, HeaderValue, RETRY_AFTER, USER_AGENT};
use http::{Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper_util::client::legacy::{self, connect::capture_connection};
use mux_raft_io::connect::{alternate, race};
use muxd_common::public_ip::{is_public, reached};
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
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;

/// The timeout for the DNS lookup, TCP connection and TLS handshake together.
const CONNECT_MAX: Duration = Duration::from_secs(10);

/// The timeout for the response status.
const ANSWER_MAX: Duration = Duration::from_secs(15);

/// The timeout for the response body. Some receivers send status 200 and then keep processing.
const REST_MAX: Duration = Duration::from_millis(500);

/// Maximum number of response body bytes to read. After a longer body, the connection is closed.
const ANSWER_BYTES_MAX: usize = 16 << 10;

/// Maximum age at which a connection is reused. After that, the host name is resolved and validated again.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(60);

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
#[derive(Clone, derive_more::Debug)]
pub struct Sender {
    pub(super) allowed: AllowedNetworks,
    outside: Arc<dyn WebhookNetwork>,
    #[debug(skip)]
    tls: TlsConnector,
    proxy: Option<EgressProxy>,
    /// Identifies the additional CAs.
    pub(super) authorities: String,
}

impl Default for Sender {
    /// Returns a sender that connects only to public addresses.
    fn default() -> Self {
        Self::new(AllowedNetworks::default(), None, Arc::new(SystemNetwork))
            .expect("the built-in root certificates should be valid")
    }
}

/// The connections of one webhook: their client, and the time of its creation.
#[derive(Debug, Default)]
pub struct ConnectionPool(Mutex<Option<(HttpClient, Instant)>>);

impl ConnectionPool {
    /// Returns the client, unless its connections may be too old.
    fn current(&self) -> Option<HttpClient> {
        self.0
            .lock()
            .clone()
            .filter(|(_, since)| since.elapsed() < CONNECTION_AGE_MAX)
            .map(|(client, _)| client)
    }

    fn renew(&self, sender: &Sender) -> HttpClient {
        let sender = Arc::new(sender.clone());
        let client = http_client(move |uri| Arc::clone(&sender).connect_in_time(uri));
        *self.0.lock() = Some((client.clone(), Instant::now()));
        client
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
        Self { allowed: AllowedNetworks(networks.to_vec()), ..self.clone() }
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
            Request::post(target.url())
                .header(HOST, &target.authority)
                .header(CONTENT_TYPE, "application/json")
                .header(USER_AGENT, concat!("muxd/", env!("CARGO_PKG_VERSION")))
                .header("webhook-id", &message.id)
                .header("webhook-timestamp", time_s)
                .header("webhook-signature", key.sign(&message.id, time_s, &message.body))
                .body(Full::new(Bytes::copy_from_slice(&message.body)))
                .map_err(|error| absent(format!("cannot build a request for the URL: {error}")))
        };
        if let Some(client) = idle.current() {
            match send_request(&client, request()?, time_s).await {
                // The receiver may have closed an idle connection.
                Err(error) if !error.is_connect() => {}
                outcome => return outcome.map_err(unanswered)?,
            }
        }
        send_request(&idle.renew(self), request()?, time_s).await.map_err(unanswered)?
    }

    /// Makes a GET request to a stranger's URL by the same rules, and returns the response with its whole body.
    ///
    /// # Errors
    /// Fails if the destination is not allowed or not reachable, or if the body exceeds `bytes_max`.
    pub async fn get(&self, target: &Target, bytes_max: usize) -> anyhow::Result<Response<Bytes>> {
        let request = Request::get(target.url()).header(HOST, &target.authority).header(USER_AGENT, "muxd");
        let client = ConnectionPool::default().renew(self);
        let answer =
            client.request(request.body(Full::default())?).await.map_err(|error| match cause(&error) {
                // The remedy for a webhook would open the network to strangers.
                why if is_refused_destination(&why) => {
                    anyhow!("it is not a public address, or does not use https://")
                }
                why => anyhow!(why),
            })?;
        let (head, body) = answer.into_parts();
        let body = Limited::new(body, bytes_max).collect().await;
        let body = body.map_err(|_| anyhow!("the response is incomplete, or exceeds {bytes_max} bytes"))?;
        Ok(Response::from_parts(head, body.to_bytes()))
    }

    async fn connect_in_time(self: Arc<Self>, uri: Uri) -> io::Result<Box<dyn ByteStream>> {
        let target = Target::parse(&uri.to_string()).map_err(io::Error::other)?;
        let stream = timeout(CONNECT_MAX, self.connect(&target)).await;
        stream.map_err(|_| io::Error::other("timed out connecting to the receiver"))?
    }

    async fn connect(&self, target: &Target) -> io::Result<Box<dyn ByteStream>> {
        let (addresses, is_all_external) = self.resolve(target).await.map_err(io::Error::other)?;
        // Many proxies allow only names. If one resolves the name differently, TLS keeps the request from another host.
        if let Some(proxy) = self
            .proxy
            .as_ref()
            .filter(|_| is_all_external && target.is_encrypted && target.address().is_none())
        {
            let tunnel = proxy.tunnel(&self.outside, &format!("{}:{}", target.host, target.port)).await?;
            return self.secure(tunnel, target).await;
        }
        let attempt = |address| async move {
            self.connect_to(address, target)
                .await
                .map_err(|error| io::Error::other(format!("{address}: {error}")))
        };
        race(addresses, attempt).await
    }

    async fn connect_to(&self, address: SocketAddr, target: &Target) -> io::Result<Box<dyn ByteStream>> {
        let stream = match self.proxy.as_ref().filter(|_| is_external(&address)) {
            Some(proxy) => proxy.tunnel(&self.outside, &address.to_string()).await?,
            None => self.outside.connect(address).await?,
        };
        self.secure(stream, target).await
    }

    async fn secure(&self, stream: Box<dyn ByteStream>, target: &Target) -> io::Result<Box<dyn ByteStream>> {
        if !target.is_encrypted {
            return Ok(stream);
        }
        let name = ServerName::try_from(target.host.clone()).map_err(io::Error::other)?;
        Ok(Box::new(self.tls.connect(name, stream).await?))
    }
}

fn is_external(address: &SocketAddr) -> bool {
    is_public(reached(address.ip()))
}

/// Sends a request, and returns the receiver's result.
///
/// # Errors
/// Fails if there is no connection, or if it breaks.
async fn send_request(
    client: &HttpClient,
    mut request: Request<Full<Bytes>>,
    time_s: u64,
) -> Result<Result<StatusCode, Failure>, legacy::Error> {
    let mut connection = capture_connection(&mut request);
    let deadline = async {
        drop(connection.wait_for_connection_metadata().await);
        sleep(ANSWER_MAX).await;
    };
    let answer = tokio::select! {
        biased;
        answer = client.request(request) => answer?,
        () = deadline => return Ok(Err(absent(format!("no answer within {} seconds", ANSWER_MAX.as_secs())))),
    };
    let judged = judge(&answer, time_s);
    // Only the status matters. If the body arrives quickly, read it so that the connection can be reused.
    let _ = timeout(REST_MAX, Limited::new(answer.into_body(), ANSWER_BYTES_MAX).collect()).await;
    Ok(judged)
}

fn unanswered(error: legacy::Error) -> Failure {
    let prefix =
        if error.is_connect() { "" } else { "the receiver closed the connection without a response: " };
    absent(format!("{prefix}{}", cause(&error)))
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
