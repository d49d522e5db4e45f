use crate::sim::host::HostId;
use crate::sim::net::{ChannelSettings, KeepAlive, NetEndpoint, SimChannel};
use crate::sim::sending::SendRequestHold;
use async_trait::async_trait;
use mux_raft::network::PeerChannel;
use muxd_front_node::{EndpointConfig, LndError, LndListener, LndNet};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The settings of the real LND client, with the LND keep-alive flags that docs/getting-started.md requires.
const SETTINGS: ChannelSettings = ChannelSettings {
    connect_timeout: Duration::from_secs(5),
    client: KeepAlive { interval: Duration::from_secs(10), timeout: Duration::from_secs(5) },
    server: KeepAlive { interval: Duration::from_secs(5), timeout: Duration::from_secs(5) },
};

/// A replica's connections to the simulated LND nodes.
#[derive(Clone, Debug)]
pub struct SimLndConnector {
    port: NetEndpoint,
    macaroons: Arc<BTreeMap<PathBuf, Vec<u8>>>,
    trap: Option<(HostId, SendRequestHold)>,
}

impl SimLndConnector {
    /// Creates the connector for a host. `macaroons` maps file names to their contents.
    #[must_use]
    pub fn new(port: NetEndpoint, macaroons: Arc<BTreeMap<PathBuf, Vec<u8>>>) -> Self {
        Self { port, macaroons, trap: None }
    }

    /// Installs a trap, if there is one, on all connections of this host.
    #[must_use]
    pub fn with_trap(self, host: HostId, trap: Option<SendRequestHold>) -> Self {
        Self { trap: trap.map(|trap| (host, trap)), ..self }
    }
}

#[async_trait]
impl LndNet for SimLndConnector {
    fn listener(&self, endpoint: &EndpointConfig) -> Arc<dyn LndListener> {
        Arc::new(Listener {
            port: self.port.clone(),
            address: endpoint.address.clone(),
            trap: self.trap.clone(),
        })
    }

    async fn macaroon(&self, file: &Path) -> io::Result<Vec<u8>> {
        self.macaroons.get(file).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

struct Listener {
    port: NetEndpoint,
    address: String,
    trap: Option<(HostId, SendRequestHold)>,
}

#[async_trait]
impl LndListener for Listener {
    async fn connect(&self) -> Result<PeerChannel, LndError> {
        let channel = PeerChannel::new(SimChannel::new(self.port.clone(), &self.address, SETTINGS));
        Ok(match &self.trap {
            Some((host, trap)) => trap.install(*host, channel),
            None => channel,
        })
    }
}
