//! One attempt to deliver: HTTP/1.1, to an address that was judged just before.
//!
//! A name is resolved here and the connection made to the very address that was judged, so that a name that means something else a
//! moment later leads nowhere else. Redirects are not followed. Of an answer only its status counts.

use super::allowed::Allowed;
use super::deliveries::Failure;
use super::key::SigningKey;
use super::message::Message;
use super::target::Target;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST, HeaderValue, RETRY_AFTER, USER_AGENT};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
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

/// For name, connection and handshake.
const CONNECT_MAX: Duration = Duration::from_secs(10);

/// For the answer's status.
const ANSWER_MAX: Duration = Duration::from_secs(15);

/// For the rest of the answer: some receivers say 200 and work on.
const REST_MAX: Duration = Duration::from_millis(500);

/// Bytes of an answer that are read: after a longer one the connection is closed.
const ANSWER_BYTES_MAX: usize = 16 << 10;

/// Of an answer's head; the least that hyper takes is 8 KiB.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// A connection is used again for so long: then the name is looked up and judged anew.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(60);

/// Connections of one webhook that are kept for the next delivery.
const IDLE_MAX: usize = 8;

/// Addresses of one name that are tried.
const ADDRESSES_MAX: usize = 4;

/// The way to receivers.
#[async_trait::async_trait]
pub trait Outside: fmt::Debug + Send + Sync + 'static {
    /// A name's addresses, in the order in which they are to be tried.
    ///
    /// # Errors
    /// There is no such name, or nobody knows for now.
    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>>;

    /// Makes a connection.
    ///
    /// # Errors
    /// Nobody listens there, or it cannot be reached.
    async fn connect(&self, address: SocketAddr) -> io::Result<Box<dyn ByteStream>>;
}

/// What bytes go through in both directions, as through a TCP connection.
pub trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> ByteStream for S {}

/// As the operating system has it.
#[derive(Debug)]
pub struct SystemNetwork;

#[async_trait::async_trait]
impl Outside for SystemNetwork {
    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        Ok(tokio::net::lookup_host((host, port)).await?.collect())
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<Box<dyn ByteStream>> {
        let tcp = TcpStream::connect(address).await?;
        // Only costs latency if it fails.
        let _ = tcp.set_nodelay(true);
        Ok(Box::new(tcp))
    }
}

/// Why a target has no address to connect to.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct NoAddress {
    /// For people.
    pub why: String,
    /// It has some, and the operator has to allow them first.
    pub is_forbidden: bool,
}

/// Makes attempts.
pub struct Sender {
    allowed: Allowed,
    outside: Arc<dyn Outside>,
    tls: TlsConnector,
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
    /// Only to public addresses.
    fn default() -> Self {
        Self::new(Allowed::default(), None, Arc::new(SystemNetwork))
            .expect("the built-in authorities are sound")
    }
}

/// An open connection.
struct Connection {
    requests: SendRequest<Full<Bytes>>,
    since: Instant,
    _driver: AbortOnDropHandle<()>,
}

/// Connections of one webhook that wait for the next delivery.
#[derive(Default)]
pub struct Idle(Mutex<Vec<Connection>>);

impl fmt::Debug for Idle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Idle({})", self.0.lock().len())
    }
}

impl Idle {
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
    /// `authorities`: PEM of those that are trusted beside the public ones.
    ///
    /// # Errors
    /// They cannot be read.
    pub fn new(
        allowed: Allowed,
        authorities: Option<&[u8]>,
        outside: Arc<dyn Outside>,
    ) -> Result<Self, String> {
        let mut roots = RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() };
        if let Some(pem) = authorities {
            let certificates = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
            let certificates = certificates.map_err(|error| format!("it holds no certificates: {error}"))?;
            if certificates.is_empty() {
                return Err("it holds no certificate".into());
            }
            for certificate in certificates {
                roots
                    .add(certificate)
                    .map_err(|error| format!("a certificate in it cannot be used: {error}"))?;
            }
        }
        let mut config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Self { allowed, outside, tls: TlsConnector::from(Arc::new(config)) })
    }

    /// The addresses that a target has now and may be connected to.
    ///
    /// # Errors
    /// It has none, or none of them is allowed.
    pub async fn addresses(&self, target: &Target) -> Result<Vec<SocketAddr>, NoAddress> {
        let unknown = |why| NoAddress { why, is_forbidden: false };
        let found = match target.address() {
            Some(address) => vec![SocketAddr::new(address, target.port)],
            None => self
                .outside
                .resolve(&target.host, target.port)
                .await
                .map_err(|error| unknown(format!("{} is not found: {error}", target.host)))?,
        };
        let mut refused = None;
        let judged = found.into_iter().filter(|found| {
            let judged = self.allowed.judge(found.ip(), target.is_encrypted);
            judged.map_err(|why| refused = Some(why)).is_ok()
        });
        let allowed: Vec<_> = judged.take(ADDRESSES_MAX).collect();
        if allowed.is_empty() {
            return Err(match refused {
                Some(why) => NoAddress { why, is_forbidden: true },
                None => unknown(format!("{} has no address", target.host)),
            });
        }
        Ok(allowed)
    }

    /// Makes one attempt. `time_s`: now, in seconds since the Unix epoch.
    ///
    /// # Errors
    /// Why the receiver does not have it, as far as is known: he may have it all the same.
    pub async fn send(
        &self,
        target: &Target,
        key: &SigningKey,
        message: &Message,
        time_s: u64,
        idle: &Idle,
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
                .map_err(|error| absent(format!("the URL cannot be asked for: {error}")))
        };
        if let Some(connection) = idle.take()
            && let Ok(answered) = ask(connection, request()?, time_s, idle).await
        {
            return answered;
        }
        // None was left, or the receiver had closed it meanwhile.
        let connection = timeout(CONNECT_MAX, self.connect(target)).await;
        let connection = connection.map_err(|_| absent("it cannot be connected to in time".into()))?;
        match ask(connection.map_err(absent)?, request()?, time_s, idle).await {
            Ok(answered) => answered,
            Err(error) => Err(absent(format!("it closed the connection without an answer: {error}"))),
        }
    }

    async fn connect(&self, target: &Target) -> Result<Connection, String> {
        let mut why = String::new();
        for address in self.addresses(target).await.map_err(|error| error.why)? {
            match self.connect_to(address, target).await {
                Ok(connection) => return Ok(connection),
                Err(error) => why = format!("{address}: {error}"),
            }
        }
        Err(why)
    }

    async fn connect_to(&self, address: SocketAddr, target: &Target) -> io::Result<Connection> {
        let stream = self.outside.connect(address).await?;
        if !target.is_encrypted {
            return open(stream).await;
        }
        let name = ServerName::try_from(target.host.clone()).map_err(io::Error::other)?;
        open(self.tls.connect(name, stream).await?).await
    }
}

async fn open(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> io::Result<Connection> {
    let handshake = http1::Builder::new().max_buf_size(HEAD_BYTES_MAX).handshake(TokioIo::new(stream));
    let (requests, connection) = handshake.await.map_err(io::Error::other)?;
    let driver = tokio::spawn(async move {
        // Whoever waits for an answer hears of it, too.
        let _ = connection.await;
    });
    Ok(Connection { requests, since: Instant::now(), _driver: AbortOnDropHandle::new(driver) })
}

/// # Errors
/// The connection was of no use: another one may be.
async fn ask(
    mut connection: Connection,
    request: Request<Full<Bytes>>,
    time_s: u64,
    idle: &Idle,
) -> Result<Result<StatusCode, Failure>, hyper::Error> {
    let asked = async {
        connection.requests.ready().await?;
        connection.requests.send_request(request).await
    };
    let answer = match timeout(ANSWER_MAX, asked).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(error)) => return Err(error),
        Err(_) => return Ok(Err(absent(format!("no answer within {} seconds", ANSWER_MAX.as_secs())))),
    };
    let judged = judge(&answer, time_s);
    // The status is all that counts. The rest is read so that the connection can be used again, if it comes soon.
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
        retry_after: answer.headers().get(RETRY_AFTER).and_then(|value| patience(value, time_s)),
        // What stands before the receiver says that he is not there.
        is_absent: matches!(
            status,
            StatusCode::BAD_GATEWAY
                | StatusCode::SERVICE_UNAVAILABLE
                | StatusCode::GATEWAY_TIMEOUT
                | StatusCode::TOO_MANY_REQUESTS
        ),
    })
}

/// HTTP has it in seconds or as a date. One that is over asks for none.
fn patience(retry_after: &HeaderValue, time_s: u64) -> Option<Duration> {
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
