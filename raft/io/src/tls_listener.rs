//! A TLS listener whose certificate can be replaced while it runs.
//!
//! Existing connections keep their certificate; new connections use the current one.

use super::inbound::{ConnectionLimiter, InboundConnection};
use crate::text_file::why_no_pem;
use anyhow::{Context as _, anyhow};
use futures::FutureExt as _;
use parking_lot::RwLock;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncBufReadExt as _;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;

/// The log target of failed handshakes, which docs/security.md names.
const LOG_TARGET: &str = "mux_raft::network::tls_listener";

/// Maximum number of connections that have completed the handshake and wait for the server to take them.
const READY_MAX: usize = 64;

/// When the listener's list of handshake tasks reaches this length, it removes the finished tasks from the list.
const PENDING_KEPT: usize = 256;

/// Time that a new connection gets to make its first call when the listener shuts down. The server then sends GOAWAY to
/// all clients, which would fail a first call that has not been sent yet.
const FIRST_CALL: Duration = Duration::from_millis(100);

/// A listener's TLS configuration: its certificate and its requirements for clients. Clones share it.
// `Debug` omits the private key.
#[derive(Clone, derive_more::Debug)]
#[debug("ServerTls")]
pub struct ServerTls(Arc<RwLock<LoadedTls>>);

struct LoadedTls {
    config: Arc<ServerConfig>,
    cert: Vec<u8>,
    client_ca: Vec<u8>,
}

impl LoadedTls {
    fn new(config: ServerConfig, cert: &[u8], client_ca: Option<&[u8]>) -> Self {
        Self {
            config: Arc::new(config),
            cert: cert.to_vec(),
            client_ca: client_ca.unwrap_or_default().to_vec(),
        }
    }
}

impl ServerTls {
    /// Builds the configuration from PEM data: a certificate chain, its key and, to require client certificates, their
    /// CA.
    ///
    /// # Errors
    /// A message that explains which input is unusable and why.
    pub fn new(cert: &[u8], key: &[u8], client_ca: Option<&[u8]>) -> Result<Self, String> {
        let config = config(cert, key, client_ca).map_err(|error| format!("{error:#}"))?;
        Ok(Self(Arc::new(RwLock::new(LoadedTls::new(config, cert, client_ca)))))
    }

    /// Also accepts HTTP/1.1 clients. HTTP/2 is still preferred.
    #[must_use]
    pub fn with_http1(self) -> Self {
        let mut config = ServerConfig::clone(&self.current());
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        self.0.write().config = Arc::new(config);
        self
    }

    /// Replaces the certificate, key and client CA for new connections.
    ///
    /// # Errors
    /// As for [`ServerTls::new`]. The previous configuration then stays in use.
    pub fn replace(&self, cert: &[u8], key: &[u8], client_ca: Option<&[u8]>) -> Result<(), String> {
        let mut config = config(cert, key, client_ca).map_err(|error| format!("{error:#}"))?;
        config.alpn_protocols.clone_from(&self.current().alpn_protocols);
        *self.0.write() = LoadedTls::new(config, cert, client_ca);
        Ok(())
    }

    /// Returns the PEM data of the certificate chain and of the client CA that new connections use.
    #[must_use]
    pub fn certificates(&self) -> (Vec<u8>, Vec<u8>) {
        let loaded = self.0.read();
        (loaded.cert.clone(), loaded.client_ca.clone())
    }

    fn current(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.0.read().config)
    }
}

fn config(cert: &[u8], key: &[u8], client_ca: Option<&[u8]>) -> anyhow::Result<ServerConfig> {
    let chain = certificates(cert).context("certificate")?;
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|error| anyhow!("key: {}", why_no_pem(&error)))?;
    let provider = Arc::new(crate::crypto_provider());
    let builder =
        ServerConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions()?;
    let builder = match client_ca {
        None => builder.with_no_client_auth(),
        Some(ca) => {
            let mut roots = RootCertStore::empty();
            for certificate in certificates(ca).context("CA certificate")? {
                roots.add(certificate).context("CA certificate")?;
            }
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
            builder.with_client_cert_verifier(verifier.context("CA certificate")?)
        }
    };
    let mut config = builder.with_single_cert(chain, key)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

fn certificates(pem: &[u8]) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match chain {
        Ok(chain) if chain.is_empty() => Err(anyhow!("no PEM certificate found")),
        Ok(chain) => Ok(chain),
        Err(error) => Err(anyhow!(why_no_pem(&error))),
    }
}

/// Returns a stream of the connections that complete the TLS handshake and send their first bytes within `handshake`.
/// Dropping the stream closes the listener.
#[must_use]
pub fn tls_incoming(
    listener: TcpListener,
    tls: ServerTls,
    limiter: ConnectionLimiter,
    handshake: Duration,
) -> ReceiverStream<io::Result<TlsStream<InboundConnection>>> {
    tls_incoming_until(listener, tls, limiter, handshake, std::future::pending(), Duration::ZERO)
}

/// Accepts connections like [`tls_incoming`] until `stopped` completes, then closes the listener. Handshakes in
/// progress may continue for the duration `latecomers`, so that those clients' first calls are not lost. The stream
/// ends when these handshakes are done.
#[must_use]
pub fn tls_incoming_until(
    listener: TcpListener,
    tls: ServerTls,
    limiter: ConnectionLimiter,
    handshake: Duration,
    stopped: impl Future<Output = ()> + Send + 'static,
    latecomers: Duration,
) -> ReceiverStream<io::Result<TlsStream<InboundConnection>>> {
    let (ready, taken) = mpsc::channel(READY_MAX);
    tokio::spawn(async move {
        let pending = accept(listener, tls, limiter, handshake, ready, stopped).await;
        tokio::time::sleep(latecomers).await;
        pending.iter().for_each(AbortHandle::abort);
    });
    ReceiverStream::new(taken)
}

/// Aborts the oldest pending handshake, so that idle clients cannot lock others out. Returns whether there was one.
fn make_room(pending: &mut VecDeque<AbortHandle>) -> bool {
    pending.retain(|task| !task.is_finished());
    let oldest = pending.pop_front();
    oldest.inspect(AbortHandle::abort).is_some()
}

/// Accepts connections until stopped, and returns the handshakes that are still in progress.
async fn accept(
    listener: TcpListener,
    tls: ServerTls,
    limiter: ConnectionLimiter,
    handshake: Duration,
    ready: mpsc::Sender<io::Result<TlsStream<InboundConnection>>>,
    stopped: impl Future<Output = ()>,
) -> VecDeque<AbortHandle> {
    let mut pending: VecDeque<AbortHandle> = VecDeque::new();
    let let_in = |inbound| {
        let acceptor = TlsAcceptor::from(tls.current());
        tokio::spawn(complete_handshake(inbound, acceptor, handshake, ready.clone())).abort_handle()
    };
    tokio::pin!(stopped);
    loop {
        let inbound = tokio::select! {
            () = ready.closed() => return VecDeque::new(),
            () = &mut stopped => break,
            inbound = limiter.next(&listener, || make_room(&mut pending)) => inbound,
        };
        if pending.len() >= PENDING_KEPT {
            pending.retain(|task| !task.is_finished());
        }
        pending.push_back(let_in(inbound));
    }
    // Also serve the connections that the operating system has already accepted.
    while let Some(inbound) = limiter.next(&listener, || false).now_or_never() {
        pending.push_back(let_in(inbound));
    }
    pending
}

async fn complete_handshake(
    inbound: InboundConnection,
    acceptor: TlsAcceptor,
    within: Duration,
    ready: mpsc::Sender<io::Result<TlsStream<InboundConnection>>>,
) {
    let first_bytes = async {
        let mut stream = acceptor.accept(inbound).await?;
        // In HTTP/2 the client sends first. `fill_buf` leaves the bytes in the buffer for the server.
        let received = stream.fill_buf().await?.len();
        Ok::<_, io::Error>((received > 0).then_some(stream))
    };
    match tokio::time::timeout(within, first_bytes).await {
        Ok(Ok(None)) => {}
        Ok(Ok(Some(stream))) => {
            // If the receiver is gone, the server has stopped.
            if ready.send(Ok(stream)).await.is_ok() {
                tokio::spawn(async move {
                    tokio::time::sleep(FIRST_CALL).await;
                    drop(ready);
                });
            }
        }
        Ok(Err(error)) => tracing::debug!(target: LOG_TARGET, %error, "TLS handshake failed"),
        Err(_) => {
            tracing::debug!(target: LOG_TARGET, "timed out waiting for the TLS handshake and the client's first bytes")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpStream;
    use tokio_stream::StreamExt as _;
    use tokio_util::sync::CancellationToken;

    /// A timeout that is reached only if the test hangs.
    const SOON: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn at_shutdown_only_clients_that_have_already_connected_are_accepted() {
        let key = rcgen::KeyPair::generate().unwrap();
        let cert = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        let cert = cert.self_signed(&key).unwrap();
        let tls = ServerTls::new(cert.pem().as_bytes(), key.serialize_pem().as_bytes(), None).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        let stopped = stop.clone().cancelled_owned();
        let limiter = ConnectionLimiter::new("test", 2, SOON);
        let mut incoming = tls_incoming_until(listener, tls, limiter, SOON, stopped, SOON);

        let early = TcpStream::connect(address).await.unwrap();
        stop.cancel();
        while TcpStream::connect(address).await.is_ok() {}

        let mut roots = RootCertStore::empty();
        roots.add(cert.der().clone()).unwrap();
        let config = rustls::ClientConfig::builder_with_provider(Arc::new(crate::crypto_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        let mut client = connector.connect("localhost".try_into().unwrap(), early).await.unwrap();
        client.write_all(b"PRI").await.unwrap();
        let mut let_in = 0;
        while let Some(connection) = tokio::time::timeout(SOON, incoming.next()).await.unwrap() {
            connection.unwrap();
            let_in += 1;
        }
        assert_eq!(let_in, 1);
    }

    #[tokio::test]
    async fn the_oldest_pending_handshake_is_aborted_for_a_new_connection() {
        let silent = |_| tokio::spawn(std::future::pending::<()>());
        let tasks: Vec<_> = (0..3).map(silent).collect();
        let mut pending: VecDeque<_> = tasks.iter().map(tokio::task::JoinHandle::abort_handle).collect();
        assert!(make_room(&mut pending));
        assert_eq!(pending.len(), 2);
        let mut tasks = tasks.into_iter();
        assert!(tasks.next().unwrap().await.unwrap_err().is_cancelled(), "the oldest handshake is aborted");
        assert!(tasks.all(|task| !task.is_finished()), "the other handshakes keep running");
        assert!(!make_room(&mut VecDeque::new()));
    }
}
