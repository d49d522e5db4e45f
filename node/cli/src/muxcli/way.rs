//! The way to one replica's API, and what it must show there.

use super::failure::Failure;
use http::Uri;
use hyper_util::rt::TokioIo;
use muxd_common::input::address::Address;
use muxd_front_node::{EndpointConfig, EndpointTls};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Error};

/// For one replica; the next is tried then.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Whoever waits for days notices with these that the other end is gone, and what is between the two that it is not.
const PING_INTERVAL: Duration = Duration::from_secs(20);
const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// What a replica must show.
#[derive(Clone, Debug)]
pub(super) enum Trust {
    /// One of these certificates (PEM), or what they issued, for the address that is called.
    Issuers(Vec<u8>),
    /// The certificate in this file, whatever its names: the file is the replica's own.
    Exactly(PathBuf),
}

/// See the module.
pub(super) struct Way {
    endpoint: Endpoint,
    /// `None`: the endpoint knows whom to trust.
    pinned: Option<Arc<EndpointTls>>,
}

impl Way {
    pub(super) fn new(address: &Address, trust: &Trust) -> Result<Self, Failure> {
        let wrong =
            |error: Error| Failure::Usage(format!("--rpc {address}: {}", super::connect::chain(&error)));
        let uri = format!("https://{address}");
        let (endpoint, pinned) = match trust {
            Trust::Issuers(pem) => {
                let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(pem));
                (Endpoint::from_shared(uri).and_then(|endpoint| endpoint.tls_config(tls)), None)
            }
            Trust::Exactly(file) => {
                let config = EndpointConfig { address: address.to_string(), tls_cert: file.clone().into() };
                // For an https address tonic would insist on doing TLS itself.
                let endpoint = Endpoint::from_shared(format!("http://{address}"));
                let origin = uri.parse::<Uri>().map_err(|error| Failure::Usage(format!("--rpc: {error}")))?;
                (endpoint.map(|endpoint| endpoint.origin(origin)), Some(Arc::new(EndpointTls::new(config))))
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

    /// `host:port`.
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
