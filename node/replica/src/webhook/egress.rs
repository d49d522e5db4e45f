//! The egress proxy in `webhooks.proxy`, which opens tunnels with HTTP's `CONNECT`.

use super::sender::{ByteStream, WebhookNetwork};
use anyhow::{Context as _, ensure};
use base64::Engine as _;
use http::header::{HOST, PROXY_AUTHORIZATION};
use http::{Request, Uri};
use http_body_util::Empty;
use hyper_util::rt::TokioIo;
use mux_raft_io::connect::race;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

#[derive(Clone, PartialEq, Eq)]
pub struct EgressProxy {
    host: String,
    port: u16,
    /// `user:password`, or empty.
    credentials: Vec<u8>,
}

impl FromStr for EgressProxy {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let uri = text.trim().parse::<Uri>().map_err(|_| "this is not a URL")?;
        if uri.scheme_str().is_some_and(|scheme| scheme != "http") {
            return Err("only http:// proxies are supported, which still carry https:// webhooks encrypted");
        }
        let authority =
            uri.authority().filter(|_| matches!(uri.path(), "" | "/")).ok_or("a proxy's URL has no path")?;
        let port = authority.port_u16().ok_or("the port is missing")?;
        let credentials = authority.as_str().rsplit_once('@').map_or("", |(user, _)| user);
        let credentials = percent_encoding::percent_decode_str(credentials).collect();
        Ok(Self { host: authority.host().to_owned(), port, credentials })
    }
}

/// Omits the credentials.
impl fmt::Display for EgressProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = if self.credentials.is_empty() { "" } else { "(masked)@" };
        write!(f, "http://{user}{}:{}", self.host, self.port)
    }
}

impl fmt::Debug for EgressProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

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
