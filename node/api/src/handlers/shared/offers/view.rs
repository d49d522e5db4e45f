//! Describes offers and their paths.

use crate::handlers::shared::context::Context;
use crate::handlers::shared::hints::report_refusal;
use crate::handlers::shared::view::bytes;
use mux_proto::mux::v1::{Offer, OfferPath, OfferState};
use mux_raft::machine::State;
use mux_raft::machine::applications::offers::StoredOffer;
use mux_raft::types::NodePubkey;
use muxd_replica::link::Visibility;
use muxd_replica::offers::PathStatus;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The longest wait for a proxy's first test of its node.
const CHECK_WAIT_MAX: Duration = Duration::from_secs(15);

/// The same wait for a call that only shows the result.
const SHOW_WAIT_MAX: Duration = Duration::from_secs(1);

/// The problem of a path that has no other.
pub(super) const NO_PUBLIC_CHANNEL: &str =
    "the node has no public channel, so payers other than its peers cannot find it: open one";

const NOT_ANNOUNCED: &str = "its public channels are not announced yet, so payers other than its peers cannot find it until they have six confirmations";

const REMOVED: &str = "the node is no longer a front node: add it again (a disabled node carries requests too), or replace the offer";

impl Context {
    pub(super) fn visibility(&self, node: &NodePubkey) -> Visibility {
        self.offers.get().map(|messenger| messenger.visibility(node)).unwrap_or_default()
    }

    /// Waits for the status of these paths, but leaves a quarter of the time until `deadline`.
    pub(crate) async fn check_offer_paths(&self, mut nodes: Vec<NodePubkey>, deadline: Instant) {
        let Some(messenger) = self.offers.get() else { return };
        self.read_cluster(|state| nodes.retain(|node| state.cluster.front_node(node).is_some()));
        let wait = deadline.saturating_duration_since(Instant::now()) * 3 / 4;
        messenger.check(&nodes, Instant::now() + wait.min(CHECK_WAIT_MAX)).await;
    }

    pub(crate) fn offer_path(&self, node: &NodePubkey) -> OfferPath {
        self.describe_path(node, self.path_status(node))
    }

    /// Describes a path for the selection of a new offer's nodes. That selection is permanent, so strangers must not be
    /// able to exclude a node by displacing its probe requests.
    pub(super) fn candidate_path(&self, node: &NodePubkey) -> OfferPath {
        self.describe_path(node, self.path_status(node).map(PathStatus::with_failed_trip_as_warning))
    }

    fn path_status(&self, node: &NodePubkey) -> Option<PathStatus> {
        self.offers.get()?.path(node)
    }

    fn describe_path(&self, node: &NodePubkey, status: Option<PathStatus>) -> OfferPath {
        let (alias, is_member) = self.read_cluster(|state| {
            let known = state.cluster.all_front_nodes().find(|front| front.node == *node);
            (
                known.map_or_else(|| node.to_string(), |front| front.alias.clone()),
                state.cluster.front_node(node).is_some(),
            )
        });
        let (problem, warnings) = match status {
            _ if !is_member => (REMOVED.into(), Vec::new()),
            Some(status) => (status.problem, status.warnings),
            None => ("the path is not in use, so it has not been tested".into(), Vec::new()),
        };
        let mut path = OfferPath { node: bytes(&node.0), alias, problem, warnings };
        let facts = self.node_facts();
        self.read_cluster(|state| report_refusal(state, &facts, node, &mut path));
        match self.visibility(node) {
            Visibility::Announced => {}
            Visibility::Pending => path.warnings.push(NOT_ANNOUNCED.into()),
            Visibility::Private if path.problem.is_empty() => path.problem = NO_PUBLIC_CHANNEL.into(),
            Visibility::Private => path.warnings.push(NO_PUBLIC_CHANNEL.into()),
        }
        path
    }
}

/// Describes offers. This replica may not have attached yet for a new one, so it first waits briefly for their paths.
pub(crate) async fn checked(context: &Context, offers: &[StoredOffer], deadline: Instant) -> Vec<Offer> {
    let now_ms = context.read_cluster(State::date_ms);
    let mut nodes = BTreeSet::new();
    for offer in offers.iter().filter(|offer| offer.is_active(now_ms)) {
        nodes.extend(offer.record.front_nodes.iter().copied());
    }
    context.check_offer_paths(Vec::from_iter(nodes), deadline.min(Instant::now() + SHOW_WAIT_MAX)).await;
    let mut known = BTreeMap::new();
    let mut path = |node: &NodePubkey| known.entry(*node).or_insert_with(|| context.offer_path(node)).clone();
    offers.iter().map(|offer| describe(context, offer, now_ms, &mut path)).collect()
}

fn describe(
    context: &Context,
    offer: &StoredOffer,
    now_ms: u64,
    path: impl FnMut(&NodePubkey) -> OfferPath,
) -> Offer {
    let record = &offer.record;
    let state = match (offer.is_active(now_ms), offer.is_disabled) {
        (true, _) => OfferState::Active,
        (false, true) => OfferState::Disabled,
        (false, false) => OfferState::Expired,
    };
    Offer {
        id: bytes(&record.id.0),
        offer: muxd_offers::offer::text(&record.encoded),
        state: state.into(),
        amount_msat: record.amount_msat.0,
        description: record.description.clone(),
        created_at_ms: offer.created_at_ms,
        expires_at_ms: record.expires_at_ms.unwrap_or(0),
        quantity_max: record.quantity_max.unwrap_or(0),
        application: context.application_name(record.owner),
        paths: record.front_nodes.iter().map(path).collect(),
    }
}
