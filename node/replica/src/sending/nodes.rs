//! The front nodes that may pay. Their calls use the links' connections, with the paying macaroons.

use super::probes::Probes;
use super::quotes::{Destination, Quotes};
use crate::definition::{Definition, Effective};
use crate::link::{FenceView, FrontNodeView, Links, ListedChannel};
use futures::future::join_all;
use mux_proto::lndapi::lnrpc::Payment;
use mux_proto::lndapi::lnrpc::payment::PaymentStatus;
use mux_raft::consensus::{Consensus, StateCell};
use mux_raft::machine::State;
use mux_raft::machine::model::FrontNodeMode;
use mux_raft::types::{NodePubkey, PaymentHash};
use muxd_common::input::encoded;
use muxd_common::macaroon::Macaroon;
use muxd_front_node::{LndClient, LndNet, NodeKind, PaymentClient};
use muxd_lightning::keys::JournalKey;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Streaming;

/// How long a lookup waits for the other nodes once one has answered.
pub(super) const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);

/// A node's record of a payment hash with its later updates, or why the node did not answer.
pub type NodeRecord = Result<Option<(Payment, Streaming<Payment>)>, PayingNodeError>;

/// Returns whether a node has reported a payment that is in flight or has succeeded.
pub(super) fn has_payment(record: &NodeRecord) -> bool {
    matches!(record, Ok(Some((payment, _))) if payment.status() != PaymentStatus::Failed)
}

/// The result of asking a node for its record.
pub(super) struct Lookup {
    pub(super) node: NodePubkey,
    pub(super) record: NodeRecord,
    ended_at: Instant,
}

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
    #[error("{}", super::core::UNREACHABLE)]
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
        effective.sending_nodes().filter(|node| state.front_node(node).is_some()).collect()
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

    /// Reads the record of a hash from several nodes at once. Waits until one of `awaited` has answered, all of them
    /// have failed, any node has reported a payment or the wait is `interrupted`, and then [`STRAGGLER_TIMEOUT`] for the
    /// others. Ends `within` in any case.
    pub(super) async fn records(
        &self,
        nodes: Vec<NodePubkey>,
        awaited: &[NodePubkey],
        hash: &PaymentHash,
        within: Duration,
        interrupted: &CancellationToken,
    ) -> Vec<Lookup> {
        let answered = &interrupted.child_token();
        let pending = &AtomicUsize::new(nodes.iter().filter(|node| awaited.contains(node)).count());
        if pending.load(Ordering::Relaxed) == 0 {
            answered.cancel();
        }
        let read = |node| async move {
            let waited = timeout(within, async {
                answered.cancelled().await;
                sleep(STRAGGLER_TIMEOUT).await;
            });
            let record = tokio::select! {
                biased;
                record = self.record(&node, hash) => record,
                _ = waited => Err(PayingNodeError::Silent),
            };
            let ends_wait =
                awaited.contains(&node) && (record.is_ok() || pending.fetch_sub(1, Ordering::Relaxed) == 1);
            if ends_wait || has_payment(&record) {
                answered.cancel();
            }
            self.note_error(node, record.as_ref().err());
            Lookup { node, record, ended_at: Instant::now() }
        };
        join_all(nodes.into_iter().map(read)).await
    }

    /// Repeats the lookups that found no payment and are older than `age_max`, for at most [`STRAGGLER_TIMEOUT`].
    /// During a long wait, a node can reconnect, or another client can start a payment on it.
    pub(super) async fn refresh(
        &self,
        lookups: Vec<Lookup>,
        hash: &PaymentHash,
        age_max: Duration,
    ) -> Vec<(NodePubkey, NodeRecord)> {
        let refresh = |Lookup { node, record, ended_at }| async move {
            if ended_at.elapsed() > age_max
                && !has_payment(&record)
                && let Ok(newer @ Ok(_)) = timeout(STRAGGLER_TIMEOUT, self.record(&node, hash)).await
            {
                self.note_error(node, None);
                return (node, newer);
            }
            (node, record)
        };
        join_all(lookups.into_iter().map(refresh)).await
    }

    async fn record(&self, node: &NodePubkey, hash: &PaymentHash) -> NodeRecord {
        Ok(self.client(node).await?.track(hash).await?)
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

    /// Returns the paying nodes that are enabled and connected. Unlike [`Self::states`], it reads no payments.
    pub(super) fn usable(&self, cell: &StateCell) -> Vec<NodePubkey> {
        let effective = self.effective();
        let connected = self.links.views().into_iter().filter(|view| view.client.is_some());
        let mut nodes: Vec<_> =
            connected.map(|view| view.node).filter(|node| effective.may_pay(node)).collect();
        cell.read(|state| nodes.retain(|node| state.front_node_mode(node) == FrontNodeMode::Active));
        nodes
    }

    /// Returns what this replica knows about each paying node.
    pub(super) fn states(&self, cell: &StateCell) -> Vec<NodeState> {
        let effective = self.effective();
        let views = self.links.views().into_iter().filter(|view| effective.may_pay(&view.node));
        let views: Vec<_> = views.collect();
        let describe = |view: FrontNodeView, state: &State| {
            let here = state
                .payments_in_flight()
                .filter(|one| one.open_attempt().is_some_and(|open| open.request.node == view.node));
            let in_flight_msat = here.map(|payment| payment.amount_msat.0).fold(0, u64::saturating_add);
            let spendable_msat =
                view.channels.iter().map(|one| one.spendable_msat).fold(0, u64::saturating_add);
            NodeState {
                node: view.node,
                is_connected: view.is_compared,
                is_enabled: state.front_node_mode(&view.node) == FrontNodeMode::Active,
                is_exclusive: state.is_exclusive(&view.node),
                is_stalled: view.is_chain_stalled,
                is_fenced: view.fence.refuses(),
                is_cln: view.kind == Some(NodeKind::Cln),
                in_flight_msat,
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
