//! The proxy's backend for CLN: an in-process gRPC service with the calls that the proxy and the replicas make to LND.
//!
//! * `service` authenticates and routes the calls. `client` is the connection to the plugin.
//! * `session` lasts as long as the proxy's interceptor stream. `interceptor` passes its HTLCs and answers.
//! * `ledger` derives each HTLC's final resolution, which CLN does not record. `books` feeds and saves it.
//! * `channel_ids` gives each channel an id that never changes. `channels` and `graph` convert CLN's lists.
//! * `polling` reports the changes for which CLN sends no notification.
//! * `block_age` reads the time of CLN's last block.
//! * `messages` carries onion messages, and `message_graph` reads what their routes need.
//! * `store` keeps the ledger and the ids in CLN's datastore, so the proxy needs no state of its own.

mod block_age;
mod books;
mod channel_ids;
mod channels;
mod client;
mod graph;
mod interceptor;
mod ledger;
mod message_graph;
mod messages;
mod polling;
mod service;
mod session;
mod store;

use crate::frames::Socket;
use crate::inspect::in_time;
use anyhow::anyhow;
use futures::future::BoxFuture;
use mux_raft_io::{ChannelError, PeerChannel};
use muxd_front_node::{EndpointConfig, LndError, LndListener, LndNet};
use service::Backend;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;
use tokio::net::UnixStream;

/// A function that connects to the plugin.
type Connect = Box<dyn Fn() -> BoxFuture<'static, io::Result<Socket>> + Send + Sync>;

/// Checks that the plugin at `socket` answers, and that CLN's version is supported. It does not ask for HTLCs, so a
/// running proxy is unaffected.
///
/// # Errors
/// A message with the problem and the remedy.
pub async fn check_plugin(socket: &Path) -> anyhow::Result<()> {
    let stream = UnixStream::connect(socket).await.map_err(|error| {
        anyhow!(
            "cannot reach {}: {error}: start Core Lightning with mux-cln-plugin, or correct cln.socket",
            socket.display()
        )
    })?;
    let check = async {
        let (plugin, _messages) = client::PluginClient::open(Box::new(stream)).await?;
        session::Info::read(&plugin).await.map(drop)
    };
    in_time(check).await?.map_err(|status| anyhow!("{}", status.message()))
}

/// The transport from a proxy to its CLN. Clones share one backend. It also carries and routes onion messages.
#[derive(Clone, derive_more::Debug)]
#[debug("ClnNet")]
pub struct ClnNet(Arc<Backend>);

impl ClnNet {
    /// Creates a backend for the plugin at `socket`. It accepts only calls with this macaroon.
    #[must_use]
    pub fn at(socket: PathBuf, macaroon: Vec<u8>) -> Self {
        let clock = || UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let connect = move || {
            let socket = socket.clone();
            async move {
                let explain =
                    |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", socket.display()));
                Ok(Box::new(UnixStream::connect(&socket).await.map_err(explain)?) as Socket)
            }
        };
        Self(Arc::new(Backend::new(Box::new(move || Box::pin(connect())), macaroon, clock)))
    }

    /// Creates a backend that reaches the plugin through `connect`, for a simulated chain whose blocks do not age.
    pub fn new<F>(connect: impl Fn() -> F + Send + Sync + 'static, macaroon: Vec<u8>) -> Self
    where
        F: Future<Output = io::Result<Socket>> + Send + 'static,
    {
        Self(Arc::new(Backend::new(Box::new(move || Box::pin(connect())), macaroon, || 0)))
    }
}

#[async_trait::async_trait]
impl LndNet for ClnNet {
    fn listener(&self, _: &EndpointConfig) -> Arc<dyn LndListener> {
        Arc::new(self.clone())
    }

    async fn macaroon(&self, _: &Path) -> io::Result<Vec<u8>> {
        Ok(self.0.macaroon().to_vec())
    }
}

#[async_trait::async_trait]
impl LndListener for ClnNet {
    async fn connect(&self) -> Result<PeerChannel, LndError> {
        let backend = Arc::clone(&self.0);
        Ok(PeerChannel::new(tower::service_fn(move |request| {
            let backend = Arc::clone(&backend);
            async move { Ok::<_, ChannelError>(backend.serve(request).await) }
        })))
    }
}
