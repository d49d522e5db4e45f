//! The front nodes that may pay. Their calls use the links' connections, with the paying macaroons.

use super::probes::Probes;
use super::quotes::{Destination, Quotes};
use crate::definition::{Definition, Effective};
use crate::link::{FenceView, FrontNodeView, Links, ListedChannel};
use mux_proto::lnrpc::Payment;
use mux_raft::consensus::{Consensus, StateCell};
use mux_raft::machine::State;
use mux_raft::machine::model::FrontNodeMode;
use mux_raft::machine::sending::Cause;
use mux_raft::types::{NodePubkey, PaymentHash};
use muxd_common::input::encoded;
use muxd_common::macaroon::Macaroon;
use muxd_front_node::{LndClient, LndNet, NodeKind, PaymentClient};
use muxd_lightning::keys::JournalKey;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};
use tonic::Streaming;

/// A node's record of a payment hash with its later updates, or why the node did not answer.
pub type NodeRecord = Result<Option<(Payment, Streaming<Payment>)>, PayingNodeError>;

/// Why a call to a paying node failed.
// Not `anyhow`, which may capture a backtrace: every payment meets this error while one of the nodes is down.
#[derive(Debug, thiserror::Error)]
pub enum PayingNodeError {
    /// This replica has no paying nodes.
    #[error("sending is off on this replica")]
    SendingOff,
    /// This replica has no paying macaroon for the node.
    #[error("this replica has no paying macaroon for the front node")]
    NotConfigured,
    /// The link to the node is down.
    #[error("{}", Cause::Unreachable.failure().detail)]
    Unreachable,
    /// The paying macaroon cannot be read or parsed.
    #[error("cannot use the paying macaroon {}: {why}", .path.display())]
    Macaroon {
        /// The macaroon's file.
        path: PathBuf,
        /// The cause.
        why: String,
    },
    /// The call timed out.
    #[error("the front node did not answer")]
    Silent,
    /// The node returned an error.
    #[error("{}", describe(.0))]
    Status(Box<tonic::Status>),
}

impl From<tonic::Status> for PayingNodeError {
    fn from(status: tonic::Status) -> Self {
        Self::Status(Box::new(status))
    }
}

/// Why a node that is connected cannot start payments.
pub(super) const STALLED: &str = "its chain backend does not respond";

/// The paying nodes of the cluster's definition. A node whose right to pay was withdrawn still reports its payments.
pub struct PayingNodes {
    pub(super) links: Links,
    net: Arc<dyn LndNet>,
    pub(super) definition: Arc<Definition>,
    consensus: Arc<dyn Consensus>,
    /// The latest error of a call with the paying macaroon, until a call succeeds.
    pub(super) errors: Mutex<BTreeMap<NodePubkey, String>>,
    pub(super) probes: Mutex<Probes>,
    pub(super) quotes: Quotes,
    /// Signs the tags of attempts.
    pub(super) key: JournalKey,
}

impl PayingNodes {
    /// Creates the handle. It follows every change of the definition.
    pub fn new(
        links: Links,
        net: Arc<dyn LndNet>,
        definition: Arc<Definition>,
        consensus: Arc<dyn Consensus>,
        key: JournalKey,
    ) -> Self {
        let (errors, probes) = (Mutex::default(), Mutex::default());
        Self { links, net, definition, consensus, errors, probes, quotes: Quotes::default(), key }
    }

    /// Takes the state's lock, so the caller must not hold it.
    pub(super) fn effective(&self) -> Arc<Effective> {
        self.consensus.state().read(|state| self.definition.at(state))
    }

    /// Returns the nodes that may pay and were not removed from the cluster.
    pub(super) fn members(&self, state: &State) -> Vec<NodePubkey> {
        let effective = self.definition.at(state);
        effective.sending_nodes().filter(|node| state.cluster.front_node(node).is_some()).collect()
    }

    /// Returns a client for a node. The macaroon file is read every time, so rotating it needs no restart.
    pub async fn client(&self, node: &NodePubkey) -> Result<PaymentClient, PayingNodeError> {
        let effective = self.effective();
        let path = &effective.paying.get(node).ok_or(PayingNodeError::NotConfigured)?.path;
        // A link follows a change with a delay, and may still be connected to an address that nobody has approved.
        let client = effective.fronts.get(node).and_then(|front| self.links.client_of(front));
        let client = client.ok_or(PayingNodeError::Unreachable)?;
        let unusable = |why: String| PayingNodeError::Macaroon { path: path.clone(), why };
        let file = self.net.macaroon(path).await.map_err(|error| unusable(error.to_string()))?;
        let macaroon =
            Macaroon::parse(&encoded::macaroon(&file)).map_err(|error| unusable(error.to_string()))?;
        Ok(client.payments(macaroon))
    }

    /// Returns a client with the link's macaroon, if the node is connected.
    pub(super) fn link_client(&self, node: &NodePubkey) -> Option<LndClient> {
        self.links.views().into_iter().find(|view| view.node == *node)?.client
    }

    /// Returns whether this replica is connected to the node through a proxy whose fence admits this cluster.
    pub(super) fn is_behind_fence(&self, node: &NodePubkey) -> bool {
        let is_served =
            |view: &FrontNodeView| matches!(view.fence, FenceView::Present(_)) && !view.fence.refuses();
        self.links.views().iter().any(|view| view.node == *node && is_served(view))
    }

    /// Returns a node's channels as they were last listed.
    pub(super) fn channels(&self, node: &NodePubkey) -> Arc<[ListedChannel]> {
        self.links
            .views()
            .into_iter()
            .find(|view| view.node == *node)
            .map(|view| view.channels)
            .unwrap_or_default()
    }

    /// Reads a node's record of a hash by `end`.
    pub(super) async fn record(
        &self,
        node: NodePubkey,
        hash: &PaymentHash,
        end: Instant,
    ) -> (NodePubkey, NodeRecord) {
        let read = async { Ok(self.client(&node).await?.track(hash).await?) };
        let record = timeout_at(end, read).await.unwrap_or(Err(PayingNodeError::Silent));
        self.note_error(node, record.as_ref().err());
        (node, record)
    }

    fn note_error(&self, node: NodePubkey, error: Option<&PayingNodeError>) {
        let error = error.map(ToString::to_string);
        let mut errors = self.errors.lock();
        match &error {
            None => drop(errors.remove(&node)),
            Some(error) if errors.insert(node, error.clone()).as_ref() != Some(error) => {
                tracing::warn!(front_node = %node.short(), "the front node cannot pay: {error}");
            }
            Some(_) => {}
        }
    }

    /// Returns what this replica knows about each paying node.
    pub(super) fn states(&self, cell: &StateCell) -> Vec<NodeState> {
        let effective = self.effective();
        let views = self.links.views().into_iter().filter(|view| effective.may_pay(&view.node));
        let views: Vec<_> = views.collect();
        let describe = |view: FrontNodeView, state: &State| {
            let here = state
                .sending
                .payments_in_flight()
                .filter(|one| one.open_attempt().is_some_and(|open| open.request.is_at(&view.node)));
            let in_flight_msat = here.map(|payment| payment.amount_msat.0).fold(0, u64::saturating_add);
            let spendable_msat =
                view.channels.iter().map(|one| one.spendable_msat).fold(0, u64::saturating_add);
            NodeState {
                node: view.node,
                is_connected: view.is_compared,
                is_enabled: state.cluster.front_node_mode(&view.node) == FrontNodeMode::Active,
                is_exclusive: state.sending.is_exclusive(&view.node),
                is_stalled: view.is_chain_stalled,
                is_fenced: view.fence.refuses(),
                is_cln: view.kind == Some(NodeKind::Cln),
                in_flight_msat,
                spendable_msat,
                sendable_msat: spendable_msat.saturating_sub(in_flight_msat),
                channels: view.channels,
                alias: view.alias,
            }
        };
        cell.read(|state| views.into_iter().map(|view| describe(view, state)).collect())
    }
}

/// What this replica knows about a paying node without calling it.
pub(super) struct NodeState {
    pub(super) node: NodePubkey,
    pub(super) alias: String,
    pub(super) is_connected: bool,
    pub(super) is_enabled: bool,
    pub(super) is_exclusive: bool,
    pub(super) is_stalled: bool,
    pub(super) is_fenced: bool,
    pub(super) is_cln: bool,
    pub(super) in_flight_msat: u64,
    pub(super) spendable_msat: u64,
    pub(super) sendable_msat: u64,
    channels: Arc<[ListedChannel]>,
}

impl NodeState {
    /// Returns whether a channel to the payee can carry the payment, so that it costs no fee.
    pub(super) fn can_pay_directly(&self, destination: &Destination) -> bool {
        let mut direct = self.channels.iter().filter(|one| Some(one.channel.peer) == destination.payee);
        direct.any(|one| one.spendable_msat >= destination.amount_msat)
    }
}

/// Formats the error of a call to LND.
pub(super) fn describe(status: &tonic::Status) -> String {
    format!("the front node answered: {}", status.message())
}
