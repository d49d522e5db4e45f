//! Serves HTTP/1.1 on the API port. WebSockets need it, and many REST clients support nothing else.
//!
//! These connections count towards the API's connection limit. HTTP/1.1 has no ping, so a silent client may just be
//! waiting for a response. Detecting a client that is down or has stopped reading is left to the operating system.

use super::Rest;
use axum::body::Body;
use axum::http::Request;
use futures::FutureExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use mux_raft::network::InboundConnection;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite};
use tokio_rustls::server::TlsStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::transport::server::Connected as _;

/// The time for a client to send a request's headers, counted from the end of the previous request. It exceeds the idle
/// timeouts of the usual load balancers, which must be the ones that close a connection.
const HEAD_TIMEOUT: Duration = Duration::from_secs(620);

/// The size limit for a request's headers, in bytes.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// The start of the HTTP/2 connection preface.
const HTTP2: &[u8] = b"PRI * HTTP/2.0";

/// Serves HTTP/1.1 connections. After it is dropped, the connections accept no further requests.
#[derive(Debug)]
pub struct Http1 {
    rest: Rest,
    stop: CancellationToken,
    _stops: DropGuard,
}

impl Http1 {
    /// Creates the HTTP/1.1 server for one listener.
    #[must_use]
    pub fn new(rest: Rest) -> Self {
        let stop = CancellationToken::new();
        Self { rest, _stops: stop.clone().drop_guard(), stop }
    }

    /// Serves an HTTP/1.1 connection in a new task, or returns an HTTP/2 connection to the caller. The client's first
    /// bytes must have arrived.
    #[must_use]
    pub fn take(&self, mut connection: TlsStream<InboundConnection>) -> Option<TlsStream<InboundConnection>> {
        if speaks_http2(&mut connection) {
            return Some(connection);
        }
        connection.get_mut().0.may_wait_in_silence();
        connection.get_mut().0.set_idle_timeout(HEAD_TIMEOUT);
        let about = connection.connect_info();
        self.rest.tasks().spawn(serve(self.rest.clone(), connection, about, self.stop.clone()));
        None
    }
}

/// Serves a connection until it closes, or until `stop` is cancelled and the current response is sent. Adds `about`,
/// the connection info, to each request's extensions.
pub(super) async fn serve<Connection, ConnectionInfo>(
    rest: Rest,
    connection: Connection,
    about: ConnectionInfo,
    stop: CancellationToken,
) where
    Connection: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ConnectionInfo: Clone + Send + Sync + 'static,
{
    let answer = service_fn(move |request: Request<Incoming>| {
        let (rest, about) = (rest.clone(), about.clone());
        async move {
            let mut request = request.map(Body::new);
            request.extensions_mut().insert(about);
            Ok::<_, !>(rest.answer(request).await)
        }
    });
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).max_buf_size(HEAD_BYTES_MAX);
    let serve = server.serve_connection(TokioIo::new(connection), answer).with_upgrades();
    tokio::pin!(serve);
    let ended = tokio::select! {
        ended = &mut serve => ended,
        () = stop.cancelled() => {
            serve.as_mut().graceful_shutdown();
            serve.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "HTTP/1.1 connection closed with an error");
    }
}

fn speaks_http2(connection: &mut TlsStream<InboundConnection>) -> bool {
    match connection.get_ref().1.alpn_protocol() {
        Some(protocol) => protocol != b"http/1.1",
        None => {
            let received = connection.fill_buf().now_or_never().and_then(Result::ok).unwrap_or_default();
            let length = received.len().min(HTTP2.len());
            received.get(..length) == HTTP2.get(..length)
        }
    }
}
