//! HTTP/1.1 on the API's port: many clients of REST speak nothing else, and a WebSocket needs it.
//!
//! A connection has its place among the API's as every other. One that is waiting for an answer may be silent, since HTTP/1.1 has
//! no sign of life; the operating system then finds out whether anybody is there, and reads.

use super::Rest;
use axum::body::Body;
use axum::http::Request;
use futures::FutureExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use mux_raft::network::Guest;
use std::convert::Infallible;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite};
use tokio_rustls::server::TlsStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::transport::server::Connected as _;

/// For the head of a request, from the end of the one before it.
const HEAD_PATIENCE: Duration = Duration::from_secs(60);

/// Largest head of a request.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// What HTTP/2 begins with.
const HTTP2: &[u8] = b"PRI * HTTP/2.0";

/// Serves those who speak HTTP/1.1. When it is dropped, no connection takes another request.
#[derive(Debug)]
pub struct Http1 {
    rest: Rest,
    stop: CancellationToken,
    _stops: DropGuard,
}

impl Http1 {
    /// For one listener.
    #[must_use]
    pub fn new(rest: Rest) -> Self {
        let stop = CancellationToken::new();
        Self { rest, _stops: stop.clone().drop_guard(), stop }
    }

    /// Serves a connection that has said its first word, or gives it back: it speaks HTTP/2.
    #[must_use]
    pub fn take(&self, mut connection: TlsStream<Guest>) -> Option<TlsStream<Guest>> {
        if speaks_http2(&mut connection) {
            return Some(connection);
        }
        connection.get_mut().0.may_wait_in_silence();
        let about = connection.connect_info();
        self.rest.tasks().spawn(serve(self.rest.clone(), connection, about, self.stop.clone()));
        None
    }
}

/// Answers the requests of a connection until it ends, or `stop` and the last answer. `about`: what calls are told of it.
pub(super) async fn serve<Connection, About>(
    rest: Rest,
    connection: Connection,
    about: About,
    stop: CancellationToken,
) where
    Connection: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    About: Clone + Send + Sync + 'static,
{
    let answer = service_fn(move |request: Request<Incoming>| {
        let (rest, about) = (rest.clone(), about.clone());
        async move {
            let mut request = request.map(Body::new);
            request.extensions_mut().insert(about);
            Ok::<_, Infallible>(rest.answer(request).await)
        }
    });
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(HEAD_PATIENCE).max_buf_size(HEAD_BYTES_MAX);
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
        tracing::debug!(%error, "HTTP/1.1 connection ended");
    }
}

fn speaks_http2(connection: &mut TlsStream<Guest>) -> bool {
    match connection.get_ref().1.alpn_protocol() {
        Some(protocol) => protocol != b"http/1.1",
        None => {
            let said = connection.fill_buf().now_or_never().and_then(Result::ok).unwrap_or_default();
            let heard = said.len().min(HTTP2.len());
            said.get(..heard) == HTTP2.get(..heard)
        }
    }
}
