//! Opens tunnels through the egress proxy with HTTP's `CONNECT`.

use super::sender::{ByteStream, WebhookNetwork};
use crate::egress_proxy::EgressProxy;
use anyhow::{Context as _, ensure};
use base64::Engine as _;
use http::Request;
use http::header::{HOST, PROXY_AUTHORIZATION};
use http_body_util::Empty;
use hyper_util::rt::TokioIo;
use mux_raft_io::connect::race;
use std::io;
use std::net::{IpAddr, SocketAddr};

impl EgressProxy {
    /// Opens a tunnel to `host:port`.
    pub(super) async fn tunnel(
        &self,
        network: &dyn WebhookNetwork,
        destination: &str,
    ) -> io::Result<Box<dyn ByteStream>> {
        self.open(network, destination)
            .await
            .map_err(|error| io::Error::other(format!("webhooks.proxy: {error:#}")))
    }

    async fn open(
        &self,
        network: &dyn WebhookNetwork,
        destination: &str,
    ) -> anyhow::Result<Box<dyn ByteStream>> {
        let addresses = match self.host.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(literal) => vec![SocketAddr::new(literal, self.port)],
            Err(_) => network.resolve(&self.host, self.port).await?,
        };
        let stream = race(addresses, |address| network.connect(address)).await?;
        let (mut requests, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let mut request = Request::connect(destination).header(HOST, destination);
        if !self.credentials.is_empty() {
            let encoded = base64::engine::general_purpose::STANDARD.encode(&self.credentials);
            request = request.header(PROXY_AUTHORIZATION, format!("Basic {encoded}"));
        }
        let opened = async {
            let answer = requests.send_request(request.body(Empty::<bytes::Bytes>::new())?).await?;
            ensure!(answer.status().is_success(), "it answered {} to CONNECT {destination}", answer.status());
            Ok(hyper::upgrade::on(answer).await?)
        };
        let (tunnel, ()) = tokio::try_join!(opened, async {
            connection.with_upgrades().await.context("the connection failed")
        })?;
        Ok(Box::new(TokioIo::new(tunnel)))
    }
}
