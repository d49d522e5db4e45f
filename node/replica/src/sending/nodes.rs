//! The front nodes that may pay. Their calls use the links' connections, with the paying macaroons.

use super::core::Candidate;
use crate::link::Links;
use futures::future::{join, join_all};
use mux_proto::lndapi::lnrpc::Payment;
use mux_proto::lndapi::lnrpc::payment::PaymentStatus;
use mux_proto::mux::v1::PayingNode;
use mux_raft::consensus::StateCell;
use mux_raft::machine::State;
use mux_raft::machine::model::FrontNodeMode;
use mux_raft::types::{NodePubkey, PaymentHash};
use muxd_common::input::encoded;
use muxd_common::macaroon::Macaroon;
use muxd_front_node::{LndNet, PaymentClient};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Streaming;

/// A node's record of a payment hash with its later updates, or why the node did not answer.
pub(crate) type NodeRecord = Result<Option<(Payment, Streaming<Payment>)>, String>;

/// The paying nodes of this replica's configuration.
pub(crate) struct PayingNodes {
    links: Links,
    net: Arc<dyn LndNet>,
    macaroons: BTreeMap<NodePubkey, PathBuf>,
    errors: Mutex<BTreeMap<NodePubkey, String>>,
}

impl PayingNodes {
    pub(crate) fn new(links: Links, net: Arc<dyn LndNet>, macaroons: BTreeMap<NodePubkey, PathBuf>) -> Self {
        Self { links, net, macaroons, errors: Mutex::default() }
    }

    /// Returns the paying nodes that were not removed from the cluster.
    pub(super) fn members(&self, state: &State) -> Vec<NodePubkey> {
        self.macaroons.keys().filter(|node| state.front_node(node).is_some()).copied().collect()
    }

    /// Returns a client for a node. The macaroon file is read every time, so rotating it needs no restart.
    pub(crate) async fn client(&self, node: &NodePubkey) -> Result<PaymentClient, String> {
        let path =
            self.macaroons.get(node).ok_or("the front node is not in this replica's [[paying_nodes]]")?;
        let view = self.links.views().into_iter().find(|view| view.node == *node);
        let client = view.and_then(|view| view.client).ok_or("the front node is unreachable")?;
        let unusable = |why: String| format!("cannot use the paying macaroon {}: {why}", path.display());
        let file = self.net.macaroon(path).await.map_err(|error| unusable(error.to_string()))?;
        let macaroon =
            Macaroon::parse(&encoded::macaroon(&file)).map_err(|error| unusable(error.to_string()))?;
        Ok(client.payments(macaroon))
    }

    /// Reads the record of a hash from several nodes at once. Waits for `short` if a node has answered, else for `long`.
    pub(super) async fn records(
        &self,
        nodes: Vec<NodePubkey>,
        hash: &PaymentHash,
        (short, long): (Duration, Duration),
    ) -> Vec<(NodePubkey, NodeRecord)> {
        let answered = &CancellationToken::new();
        let read = |node| async move {
            let track =
                async { self.client(&node).await?.track(hash).await.map_err(|status| describe(&status)) };
            let waited = timeout(long, join(sleep(short), answered.cancelled()));
            let record = tokio::select! {
                biased;
                record = track => record,
                _ = waited => Err("the front node did not answer".into()),
            };
            if record.is_ok() {
                answered.cancel();
            }
            self.note_error(node, record.as_ref().err());
            (node, record)
        };
        join_all(nodes.into_iter().map(read)).await
    }

    /// Returns all paying nodes, including removed ones.
    pub(super) fn configured(&self) -> impl Iterator<Item = NodePubkey> {
        self.macaroons.keys().copied()
    }

    fn note_error(&self, node: NodePubkey, error: Option<&String>) {
        let mut errors = self.errors.lock();
        match error {
            None => drop(errors.remove(&node)),
            Some(error) if errors.insert(node, error.clone()).as_ref() != Some(error) => {
                tracing::warn!(front_node = %node.short(), "the front node cannot pay: {error}");
            }
            Some(_) => {}
        }
    }

    /// Returns the nodes that answered and may get a new attempt.
    pub(super) fn candidates(
        &self,
        cell: &StateCell,
        records: &[(NodePubkey, NodeRecord)],
    ) -> Vec<Candidate> {
        let outbound = self.outbound(cell);
        let candidate = |(node, record): &(NodePubkey, NodeRecord)| {
            let record = record.as_ref().ok()?.as_ref();
            let has_payment = record.is_some_and(|(payment, _)| payment.status() != PaymentStatus::Failed);
            let outbound_msat = outbound.get(node).copied().unwrap_or(0);
            (has_payment || is_enabled(cell, node)).then_some(Candidate {
                node: *node,
                outbound_msat,
                has_payment,
            })
        };
        records.iter().filter_map(candidate).collect()
    }

    /// Returns each front node's balance, less its payments in flight.
    fn outbound(&self, cell: &StateCell) -> BTreeMap<NodePubkey, u64> {
        let links = self.links.status().into_iter();
        let balances =
            links.filter_map(|link| Some((link.node, link.channels?.local_sat.saturating_mul(1_000))));
        let mut outbound: BTreeMap<_, _> = balances.collect();
        cell.read(|state| {
            for payment in state.payments_in_flight() {
                if let Some(left) =
                    payment.open_attempt().and_then(|open| outbound.get_mut(&open.request.node))
                {
                    *left = left.saturating_sub(payment.amount_msat.0);
                }
            }
        });
        outbound
    }

    /// Describes the paying nodes for operators.
    pub(crate) fn status(&self, cell: &StateCell) -> Vec<PayingNode> {
        let (outbound, errors) = (self.outbound(cell), self.errors.lock().clone());
        let views = self.links.views().into_iter().filter(|view| self.macaroons.contains_key(&view.node));
        views
            .map(|view| PayingNode {
                pub_key: view.node.0.to_vec().into(),
                connected: view.client.is_some(),
                disabled: !is_enabled(cell, &view.node),
                outbound_msat: outbound.get(&view.node).copied().unwrap_or(0),
                in_flight: u32::try_from(cell.read(|state| state.open_attempts_at(&view.node)))
                    .unwrap_or(u32::MAX),
                last_error: errors.get(&view.node).cloned().unwrap_or_default(),
                alias: view.alias,
            })
            .collect()
    }
}

fn is_enabled(cell: &StateCell, node: &NodePubkey) -> bool {
    cell.read(|state| state.front_node_mode(node) == FrontNodeMode::Active)
}

/// Formats the error of a call to LND.
pub(super) fn describe(status: &tonic::Status) -> String {
    format!("the front node answered: {}", status.message())
}
