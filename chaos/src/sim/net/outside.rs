use super::channel::{ChannelSettings, SimChannel};
use super::conditions::KeepAlive;
use super::port::NetEndpoint;
use http_body_util::BodyExt as _;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use muxd_replica::webhook::{ByteStream, WebhookNetwork};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tonic::body::Body;
use tower::Service as _;

/// Settings with a very slow keep-alive. Real webhook connections have none, because each request has its own timeout.
const SETTINGS: ChannelSettings = ChannelSettings {
    connect_timeout: Duration::from_secs(10),
    client: KeepAlive { interval: Duration::from_secs(60), timeout: Duration::from_secs(60) },
    server: KeepAlive { interval: Duration::from_secs(60), timeout: Duration::from_secs(60) },
};

/// The size of the buffer between the HTTP client and the simulated network, in bytes.
const BUFFER_BYTES: usize = 16 << 10;

/// A replica's connector to webhook receivers. The replica speaks real HTTP/1.1 to a local bridge, which sends the
/// requests over the simulated network.
#[derive(Debug)]
pub struct SimWebhookConnector(pub NetEndpoint);

#[async_trait::async_trait]
impl WebhookNetwork for SimWebhookConnector {
    async fn resolve(&self, host: &str, _port: u16) -> io::Result<Vec<SocketAddr>> {
        Err(io::Error::new(
            io::ErrorKind::NotFound,
            format!("cannot resolve {host}: the simulation has no DNS"),
        ))
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<Box<dyn ByteStream>> {
        let channel = SimChannel::new(self.0.clone(), &address.to_string(), SETTINGS);
        let (near, far) = tokio::io::duplex(BUFFER_BYTES);
        let carry = service_fn(move |request: Request<Incoming>| {
            let mut channel = channel.clone();
            // An error closes the connection, as a real network failure would.
            async move { channel.call(request.map(|body| Body::new(body.map_err(io::Error::other)))).await }
        });
        tokio::spawn(async move {
            // The client notices when the connection closes, so the error can be ignored.
            let _ = http1::Builder::new().serve_connection(TokioIo::new(far), carry).await;
        });
        Ok(Box::new(near))
    }
}
