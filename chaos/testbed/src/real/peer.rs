//! A node of either implementation, as other nodes see it.

use crate::cluster::TcpRelay;
use std::net::SocketAddr;
use std::time::Duration;

/// The identity and addresses of a node.
pub struct Peer {
    /// The alias.
    pub name: &'static str,
    /// The public key, in hex.
    pub pubkey: String,
    /// The address that other nodes connect to.
    pub peers: SocketAddr,
    /// The address without the delay.
    pub listener: SocketAddr,
    _relay: Option<TcpRelay>,
}

impl Peer {
    /// Puts a node's listener behind a network with this round trip. The caller sets the key once the node runs.
    pub async fn at(name: &'static str, listener: SocketAddr, round_trip: Duration) -> std::io::Result<Self> {
        let relay = match round_trip {
            Duration::ZERO => None,
            _ => Some(TcpRelay::delayed(listener, round_trip / 2).await?),
        };
        Ok(Self {
            name,
            pubkey: String::new(),
            peers: relay.as_ref().map_or(listener, TcpRelay::address),
            listener,
            _relay: relay,
        })
    }

    /// Replaces `{name}` and `{address}` in one of this node's flags.
    pub fn expand(&self, flag: &str) -> String {
        flag.replace("{name}", self.name).replace("{address}", &self.peers.to_string())
    }
}
