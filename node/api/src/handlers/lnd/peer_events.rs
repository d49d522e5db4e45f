//! Streams the changes of the front nodes' peers.
//!
//! The events come from polling `ListPeers`, which all subscribers share. LND's own events would need another permission
//! in each front node's macaroon, and would report a peer as offline that another front node is still connected to.

use super::silent::{self, EventStream};
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::lnd_state::{PeerLists, Peers};
use crate::handlers::shared::{RpcResult, relay};
use mux_proto::lnrpc::peer_event::EventType;
use mux_proto::lnrpc::{ListPeersRequest, ListPeersResponse, PeerEvent};
use mux_raft::types::Scope;
use muxd_common::task;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Response, Status};

const POLL_INTERVAL: Duration = Duration::from_secs(3);

impl PeerLists {
    /// Keeps the earlier list of a front node that did not respond, because its peers are not known to be offline.
    /// Fails if a front node's macaroon lacks the permission.
    fn update(&mut self, responses: Vec<(String, Result<ListPeersResponse, Status>)>) -> Result<(), Status> {
        let mut lists = BTreeMap::new();
        for (alias, response) in responses {
            let peers: Peers = match response {
                Ok(response) => response.peers.into_iter().map(|peer| peer.pub_key).collect(),
                Err(status) if status.code() == Code::FailedPrecondition => return Err(status),
                Err(_) => self.by_alias.get(&alias).cloned().unwrap_or_default(),
            };
            lists.insert(alias, peers);
        }
        self.by_alias = lists;
        Ok(())
    }

    fn online(&self) -> Peers {
        self.by_alias.values().flatten().cloned().collect()
    }
}

/// An application's stream stays open without events, because it sees no peers.
pub(super) async fn subscribe(context: &Arc<Context>) -> RpcResult<EventStream<PeerEvent>> {
    if context.scope() != Scope::Cluster {
        return silent::subscribe(context);
    }
    let known = online_peers(context).await?;
    let ((sender, receiver), context) = (mpsc::channel(1), Arc::clone(context));
    task::spawn(async move { context.serve_subscription(&sender, deliver(&context, known, &sender)).await });
    Ok(Response::new(ReceiverStream::new(receiver)))
}

async fn deliver(
    context: &Context,
    mut known: Peers,
    sender: &mpsc::Sender<Result<PeerEvent, Status>>,
) -> Result<(), ApiError> {
    loop {
        sleep(POLL_INTERVAL).await;
        let online = match online_peers(context).await {
            Ok(online) => online,
            Err(status) => {
                // Sending fails if the subscriber has disconnected.
                let _ = sender.send(Err(status)).await;
                return Ok(());
            }
        };
        for event in changes(&known, &online) {
            if sender.send(Ok(event)).await.is_err() {
                return Ok(());
            }
        }
        known = online;
    }
}

async fn online_peers(context: &Context) -> Result<Peers, Status> {
    let mut lists = context.relay.peers.0.lock().await;
    if lists.polled_at.is_none_or(|at| at.elapsed() >= POLL_INTERVAL) {
        let request = ListPeersRequest { latest_error: true };
        let responses = relay::call_each(context, "/lnrpc.Lightning/ListPeers", request).await;
        lists.update(responses)?;
        lists.polled_at = Some(Instant::now());
    }
    Ok(lists.online())
}

fn changes(known: &Peers, online: &Peers) -> Vec<PeerEvent> {
    let event = |peer: &String| {
        let kind = if online.contains(peer) { EventType::PeerOnline } else { EventType::PeerOffline };
        PeerEvent { pub_key: peer.clone(), r#type: kind.into() }
    };
    known.symmetric_difference(online).map(event).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::lnrpc::Peer;

    /// Applies one poll, in which `None` is a front node that does not respond, and returns the events.
    fn poll(lists: &mut PeerLists, nodes: &[(&str, Option<&str>)]) -> Vec<String> {
        let response = |names: &str| ListPeersResponse {
            peers: names
                .split_whitespace()
                .map(|name| Peer { pub_key: name.into(), ..Peer::default() })
                .collect(),
        };
        let responses = nodes.iter().map(|&(alias, names)| {
            (alias.to_owned(), names.map(response).ok_or_else(|| Status::unavailable("unreachable")))
        });
        let known = lists.online();
        lists.update(responses.collect()).unwrap();
        let events = changes(&known, &lists.online());
        events.iter().map(|event| format!("{} {}", event.pub_key, event.r#type().as_str_name())).collect()
    }

    #[test]
    fn a_peer_goes_offline_only_when_no_front_node_is_known_to_have_it() {
        let lists = &mut PeerLists::default();
        assert_eq!(
            poll(lists, &[("alice", Some("a b")), ("bob", Some("b"))]),
            ["a PEER_ONLINE", "b PEER_ONLINE"]
        );
        assert_eq!(poll(lists, &[("alice", Some("")), ("bob", None)]), ["a PEER_OFFLINE"]);
        assert_eq!(poll(lists, &[("alice", Some("c"))]), ["b PEER_OFFLINE", "c PEER_ONLINE"]);
    }

    #[test]
    fn a_poll_that_a_front_nodes_macaroon_does_not_permit_fails() {
        let denied = relay::denied("alice", "/lnrpc.Lightning/ListPeers");
        let error = PeerLists::default().update(vec![("alice".into(), Err(denied))]).unwrap_err();
        assert!(error.message().contains("uri:/lnrpc.Lightning/ListPeers"), "{error}");
    }
}
