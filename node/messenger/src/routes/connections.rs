//! The connections that the front node opens to nodes without a route.

use super::graph::{AnnouncedNode, Graph};
use super::limits::Limits;
use mux_machine::types::NodePubkey;
use muxd_common::public_ip::{is_public, reached};
use std::collections::VecDeque;
use std::net::SocketAddr;
use tokio::sync::Mutex;
use tonic::Status;

pub(super) const CONNECTIONS_MAX: usize = 16;

/// The length of a Tor v3 address without `.onion`.
const ONION_NAME_BYTES: usize = 56;

/// The nodes that the front node was asked to connect to, oldest first.
#[derive(Default)]
pub(super) struct Connections(Mutex<VecDeque<NodePubkey>>);

impl Connections {
    pub(super) async fn open(
        &self,
        graph: &dyn Graph,
        target: NodePubkey,
        limits: &Limits,
    ) -> Result<(), Status> {
        limits.nodes.take()?;
        let node = graph.node(target).await?;
        let address = choose_address(&node).map_err(|why| {
            Status::not_found(format!("found no nodes that relay onion messages to {target}, which {why}"))
        })?;
        limits.connections.take()?;
        // Record first, because the node goes on connecting if this request is cancelled.
        self.record(graph, target).await?;
        let connected = graph.connect(target, address).await;
        connected
            .map_err(|status| Status::not_found(format!("cannot connect to {target}: {}", status.message())))
    }

    async fn record(&self, graph: &dyn Graph, target: NodePubkey) -> Result<(), Status> {
        let mut nodes = self.0.lock().await;
        nodes.retain(|node| *node != target);
        if nodes.len() >= CONNECTIONS_MAX {
            graph.release(nodes[0]).await?;
            nodes.pop_front();
        }
        nodes.push_back(target);
        Ok(())
    }
}

/// Prefers IPv4, then IPv6, then Tor. All addresses must be public, because CLN tries every one. A host name could
/// resolve to any address.
fn choose_address(node: &AnnouncedNode) -> Result<&str, &'static str> {
    let rank = |address: &str| match address.parse::<SocketAddr>() {
        Ok(address) => is_public(reached(address.ip())).then_some(u8::from(address.is_ipv6())),
        Err(_) => is_onion(address).then_some(2),
    };
    match node.addresses.iter().map(|address| (rank(address), address.as_str())).min() {
        None => Err("announces no address"),
        Some((None, _)) => Err("announces a private address or a host name"),
        Some(_) if !node.relays => Err("does not announce support for them"),
        Some((_, address)) => Ok(address),
    }
}

fn is_onion(address: &str) -> bool {
    address.split_once(".onion:").is_some_and(|(name, port)| {
        let is_base32 = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'2'..=b'7'));
        name.len() == ONION_NAME_BYTES && is_base32 && port.parse::<u16>().is_ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(addresses: &[&str]) -> Option<String> {
        let node =
            AnnouncedNode { relays: true, addresses: addresses.iter().map(ToString::to_string).collect() };
        choose_address(&node).ok().map(str::to_owned)
    }

    #[test]
    fn only_a_node_whose_addresses_are_all_public_is_chosen() {
        let onion = format!("{}.onion:9735", "a".repeat(ONION_NAME_BYTES));
        let public = [onion.as_str(), "[2a00::1]:9735", "11.0.0.1:9735"];
        for count in 1..=public.len() {
            assert_eq!(choose(&public[..count]).as_deref(), Some(public[count - 1]));
        }
        for other in [
            "127.0.0.1:1",
            "10.0.0.1:1",
            "[::ffff:10.0.0.1]:1",
            "[fe80::1]:1",
            "a.example:1",
            "a.onion:1",
            "",
        ] {
            assert_eq!(choose(&[public[2], other]), None, "{other}");
        }
    }
}
