//! Opens tunnels through the egress proxy with HTTP's `CONNECT`.

use super::sender::WebhookNetwork;
use crate::egress_proxy::EgressProxy;
use crate::http_client::{ByteStream, cause, http_client};
use anyhow::{anyhow, ensure};
use base64::Engine as _;
use http::Request;
use http::header::{HOST, PROXY_AUTHORIZATION};
use http_body_util::Full;
use hyper_util::rt::TokioIo;
use mux_raft_io::connect::race;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

impl EgressProxy {
    /// Opens a tunnel to `host:port`.
    pub(super) async fn tunnel(
        &self,
        network: &Arc<dyn WebhookNetwork>,
        destination: &str,
    ) -> io::Result<Box<dyn ByteStream>> {
        self.open(network, destination)
            .await
            .map_err(|error| io::Error::other(format!("webhooks.proxy: {error:#}")))
    }

    async fn open(
        &self,
        network: &Arc<dyn WebhookNetwork>,
        destination: &str,
    ) -> anyhow::Result<Box<dyn ByteStream>> {
        let addresses = match self.host.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(literal) => vec![SocketAddr::new(literal, self.port)],
            Err(_) => network.resolve(&self.host, self.port).await?,
        };
        let network = Arc::clone(network);
        let client = http_client(move |_| {
            let (network, addresses) = (Arc::clone(&network), addresses.clone());
            async move { race(addresses, |address| network.connect(address)).await }
        });
        let mut request = Request::connect(destination).header(HOST, destination);
        if !self.credentials.is_empty() {
            let encoded = base64::engine::general_purpose::STANDARD.encode(&self.credentials);
            request = request.header(PROXY_AUTHORIZATION, format!("Basic {encoded}"));
        }
        let answer =
            client.request(request.body(Full::default())?).await.map_err(|error| anyhow!(cause(&error)))?;
        ensure!(answer.status().is_success(), "it answered {} to CONNECT {destination}", answer.status());
        Ok(Box::new(TokioIo::new(hyper::upgrade::on(answer).await?)))
    }
}
