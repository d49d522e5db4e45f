//! Creates an offer, and chooses the front nodes that carry its requests.

use super::registry;
use super::view::{self, NO_PUBLIC_CHANNEL};
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::hints;
use crate::handlers::shared::identifiers::idempotency_key;
use mux_proto::mux::v1::{CreateOfferRequest, CreateOfferResponse, Offer, OfferPath, OfferState};
use mux_raft::machine::State;
use mux_raft::machine::applications::ApplicationCommand;
use mux_raft::machine::applications::offers::{OfferRecord, PATHS_MAX};
use mux_raft::machine::model::FrontNode;
use mux_raft::types::{ApplicationId, Msat, NodePubkey};
use muxd_common::input::{description, identifier::parse_identifier};
use muxd_offers::offer::{self, OfferSpec};
use muxd_replica::link::Visibility;
use tokio::time::Instant;
use tonic::Request;

/// With more paths, an offer's QR code is hard to scan.
const PATHS_DEFAULT: usize = 3;

const EXPIRY_YEARS_MAX: u64 = 50;

/// The difference between an offer's stored lifetime and the requested one that a slow commit can explain.
const LIFETIME_SLACK_S: u64 = 30;

const QUANTITY_WARNING: &str = "wallets that cannot choose a quantity, such as Core Lightning's xpay, cannot pay this \
                                offer: create one without a maximum quantity for them";

/// `expires_at_ms` replaces the request's `expiry_seconds`.
pub(crate) async fn create(
    context: &Context,
    request: CreateOfferRequest,
    expires_at_ms: Option<u64>,
    deadline: Instant,
) -> Result<CreateOfferResponse, ApiError> {
    check_limits(&request)?;
    let owner = context.requested_owner(&request.application).await?;
    context.consensus.read_barrier().await?;
    let named = context.read_cluster(|state| named_nodes(state, &request.front_nodes))?;
    let nonce = nonce(context, &request.idempotency_key);
    let earlier = context.read_cluster(|state| state.applications.offer_with_nonce(owner, &nonce).cloned());
    let (offer, is_new) = match view::checked(context, earlier.as_slice(), deadline).await.pop() {
        Some(offer) => (offer, false),
        None => {
            // Refuse invalid terms before any proxy has to connect.
            record(context, &request, expires_at_ms, owner, nonce, vec![context.keys.node_pubkey()])?;
            let mut nodes = choose_nodes(context, &named, deadline).await?;
            // The best is first, because Core Lightning tries only one.
            nodes.sort_by_cached_key(|node| audience(&context.offer_path(node)));
            let record = record(context, &request, expires_at_ms, owner, nonce, nodes)?;
            let offer =
                registry::commit(context, ApplicationCommand::PutOffer(record.clone()), &record, deadline)
                    .await?;
            let is_new = offer.id[..] == record.id.0;
            (offer, is_new)
        }
    };
    if !is_new && !is_same(&request, expires_at_ms, &named, &offer) {
        return Err(ApiError::Exists(
            "the idempotency key was already used for an offer with different parameters".into(),
        ));
    }
    let mut warnings = warnings(&offer);
    if named.is_empty() {
        warnings.extend(left_out(context, &offer));
    }
    Ok(CreateOfferResponse { warnings, offer: Some(offer) })
}

/// Takes the idempotency key from the metadata if the message has none, because REST clients put it there for invoices.
pub(crate) fn with_header_key(call: Request<CreateOfferRequest>) -> Result<CreateOfferRequest, ApiError> {
    let (metadata, _, mut request) = call.into_parts();
    request.idempotency_key = idempotency_key(&request.idempotency_key, &metadata)?;
    Ok(request)
}

fn check_limits(request: &CreateOfferRequest) -> Result<(), ApiError> {
    Err(ApiError::Invalid(if request.front_nodes.len() > PATHS_MAX {
        format!("front_nodes: an offer has at most {PATHS_MAX}")
    } else if request.expiry_seconds > EXPIRY_YEARS_MAX * 366 * 86_400 {
        format!(
            "expiry_seconds exceeds {EXPIRY_YEARS_MAX} years: pass a duration, or 0 for an offer that never expires"
        )
    } else {
        return Ok(());
    }))
}

/// The nonce is part of the offer, so it must not reveal the key. The result for a key must never change.
fn nonce(context: &Context, key: &str) -> [u8; 12] {
    if key.is_empty() {
        return rand::random();
    }
    let derived = context.keys.offer_key("idempotency key", key.as_bytes()).secret_bytes();
    std::array::from_fn(|at| derived[at])
}

fn record(
    context: &Context,
    request: &CreateOfferRequest,
    expires_at_ms: Option<u64>,
    owner: Option<ApplicationId>,
    nonce: [u8; 12],
    front_nodes: Vec<NodePubkey>,
) -> Result<OfferRecord, ApiError> {
    description::check(&request.description)?;
    let now_s = context.read_cluster(State::date_ms).div_ceil(1_000);
    let spec = OfferSpec {
        nonce,
        owner,
        amount_msat: Msat(request.amount_msat),
        description: request.description.clone(),
        expires_at_ms: expires_at_ms
            .or_else(|| (request.expiry_seconds > 0).then(|| (now_s + request.expiry_seconds) * 1_000)),
        quantity_max: Some(request.quantity_max).filter(|most| *most > 1),
        front_nodes,
    };
    offer::create(&context.keys, context.config.network, &spec)
        .map_err(|error| ApiError::Invalid(error.to_string()))
}

fn named_nodes(state: &State, names: &[String]) -> Result<Vec<NodePubkey>, ApiError> {
    let mut nodes = Vec::new();
    for name in names {
        let key = parse_identifier::<NodePubkey>(name).ok();
        let mut found =
            state.cluster.front_nodes().filter(|front| front.alias == name.trim() || Some(front.node) == key);
        match (found.next(), found.next()) {
            (Some(front), None) if nodes.contains(&front.node) => {}
            (Some(front), None) => nodes.push(front.node),
            (Some(_), Some(_)) => {
                return Err(ApiError::Invalid(format!(
                    "several front nodes are called {name:?}: use the public key"
                )));
            }
            (None, _) => {
                let shown: String = name.chars().take(66).collect();
                return Err(ApiError::NotFound(format!(
                    "unknown front node {shown:?}: `muxcli status` lists them"
                )));
            }
        }
    }
    Ok(nodes)
}

/// A path through a node without a public channel serves that node's peers, and everybody once it has such a channel.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Audience {
    Everybody,
    Peers,
    Nobody,
}

fn audience(path: &OfferPath) -> Audience {
    match path.problem.as_str() {
        "" => Audience::Everybody,
        NO_PUBLIC_CHANNEL => Audience::Peers,
        _ => Audience::Nobody,
    }
}

/// Returns the named nodes or else a selection.
async fn choose_nodes(
    context: &Context,
    named: &[NodePubkey],
    deadline: Instant,
) -> Result<Vec<NodePubkey>, ApiError> {
    let mut nodes = named.to_vec();
    if nodes.is_empty() {
        nodes = context
            .read_cluster(|state| state.cluster.active_front_nodes().map(|front| front.node).collect());
    }
    context.check_offer_paths(nodes.clone(), deadline).await;
    let mut paths: Vec<_> = nodes.into_iter().map(|node| (node, context.candidate_path(&node))).collect();
    let best = paths.iter().map(|(_, path)| audience(path)).min().unwrap_or(Audience::Nobody);
    if best == Audience::Nobody {
        let causes: Vec<_> =
            paths.iter().map(|(_, path)| format!("{}: {}", path.alias, path.problem)).collect();
        let causes = if causes.is_empty() {
            "add or enable one with `muxcli front-node`".into()
        } else {
            causes.join("; ")
        };
        return Err(ApiError::Precondition(format!(
            "no front node can carry the offer's requests: {causes}"
        )));
    }
    if !named.is_empty() {
        return Ok(named.to_vec());
    }
    paths.retain(|(_, path)| audience(path) == best);
    let facts = context.node_facts();
    Ok(context.read_cluster(|state| {
        let tiers: [Vec<&FrontNode>; 2] = [true, false].map(|is_flawless| {
            let tier = paths.iter().filter(|(_, path)| path.warnings.is_empty() == is_flawless);
            tier.filter_map(|(node, _)| state.cluster.front_node(node)).collect()
        });
        // With the smallest amount, diversity counts more than today's liquidity.
        hints::fill(tiers, &facts, Msat(1), PATHS_DEFAULT, 0).iter().map(|front| front.node).collect()
    }))
}

fn is_same(
    request: &CreateOfferRequest,
    expires_at_ms: Option<u64>,
    named: &[NodePubkey],
    offer: &Offer,
) -> bool {
    let lifetime_s = offer.expires_at_ms.saturating_sub(offer.created_at_ms) / 1_000;
    let has_lifetime = (offer.expires_at_ms == 0) == (request.expiry_seconds == 0)
        && lifetime_s.abs_diff(request.expiry_seconds) <= LIFETIME_SLACK_S;
    let has_node = |node: &NodePubkey| offer.paths.iter().any(|path| path.node[..] == node.0);
    (offer.amount_msat, &offer.description) == (request.amount_msat, &request.description)
        && offer.quantity_max.max(1) == request.quantity_max.max(1)
        && expires_at_ms.map_or(has_lifetime, |at_ms| at_ms == offer.expires_at_ms)
        && (named.is_empty() || (named.len() == offer.paths.len() && named.iter().all(has_node)))
}

fn warnings(offer: &Offer) -> Vec<String> {
    if offer.state() != OfferState::Active {
        return vec![
            "the offer is disabled or has expired: use another idempotency key to create a new one".into(),
        ];
    }
    let mut warnings = Vec::new();
    if offer.quantity_max > 0 {
        warnings.push(QUANTITY_WARNING.into());
    }
    if let [only] = offer.paths.as_slice() {
        warnings.push(format!(
            "the offer has only one front node, so it cannot be paid while {} is down, and no node can be added later",
            only.alias
        ));
    }
    for path in &offer.paths {
        let texts = [&path.problem].into_iter().chain(&path.warnings).filter(|text| !text.is_empty());
        warnings.extend(texts.map(|text| format!("{}: {text}", path.alias)));
    }
    warnings
}

/// Explains why the selection has omitted the enabled nodes without a public channel.
fn left_out(context: &Context, offer: &Offer) -> Vec<String> {
    let mut others: Vec<_> = context.read_cluster(|state| {
        state.cluster.active_front_nodes().map(|front| (front.node, front.alias.clone())).collect()
    });
    others.retain(|(node, _)| {
        offer.paths.iter().all(|path| path.node[..] != node.0)
            && context.visibility(node) == Visibility::Private
    });
    others.iter().map(|(_, alias)| format!("{alias} is left out: {NO_PUBLIC_CHANNEL}")).collect()
}
