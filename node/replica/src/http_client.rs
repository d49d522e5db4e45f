//! The HTTP/1.1 client for webhooks, their egress proxy and the Kubernetes API.

use bytes::Bytes;
use futures::TryFutureExt as _;
use http::Uri;
use http_body_util::Full;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::client::legacy::{Client, Error};
use hyper_util::rt::{TokioExecutor, TokioIo};
use muxd_common::error_chain::chain;
use std::io;
use tokio::io::{AsyncRead, AsyncWrite};
use tower::util::BoxCloneSyncService;

/// Maximum size of the response headers, in bytes. hyper requires at least 8 KiB.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// Maximum number of idle connections per client. A busy webhook's responses arrive in bursts.
const IDLE_MAX: usize = 64;

/// A bidirectional byte stream, such as a TCP connection.
pub trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> ByteStream for S {}

impl Connection for Box<dyn ByteStream + '_> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

/// A client that follows no redirects and reads no proxy from the environment.
pub type HttpClient = Client<BoxCloneSyncService<Uri, TokioIo<Box<dyn ByteStream>>, io::Error>, Full<Bytes>>;

/// Returns a client that opens all of its connections, including their TLS, with `connect`. It keeps idle connections
/// until it is dropped.
pub fn http_client<F>(connect: impl Fn(Uri) -> F + Clone + Send + Sync + 'static) -> HttpClient
where
    F: Future<Output = io::Result<Box<dyn ByteStream>>> + Send + 'static,
{
    let connector = tower::service_fn(move |uri| connect(uri).map_ok(TokioIo::new));
    Client::builder(TokioExecutor::new())
        .http1_max_buf_size(HEAD_BYTES_MAX)
        .pool_max_idle_per_host(IDLE_MAX)
        .pool_idle_timeout(None)
        .build(BoxCloneSyncService::new(connector))
}

/// Returns why a request failed, without the client's own prefix.
pub fn cause(error: &Error) -> String {
    chain(std::error::Error::source(error).unwrap_or(error))
}
