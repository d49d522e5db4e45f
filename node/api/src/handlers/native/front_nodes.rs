//! Lists, adds, disables and removes front nodes at run time.

mod join;

pub(crate) use join::JoinApi;
pub(super) use join::{JoinCaller, describe_join, join};

use super::offers::Dependents;
use crate::handlers::shared::context::{Context, deadline, fresh_request};
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::{RpcResult, view};
use anyhow::anyhow;
use mux_proto::mux::v1 as proto;
use mux_raft::machine::model::{
    FrontNode, FrontNodeAccess, FrontNodeEndpoint, FrontNodeMode, FrontNodePolicy, InvoiceState, Settings,
};
use mux_raft::machine::{Command, State};
use mux_raft::types::{NodePubkey, PaymentHash};
use muxd_access::audit;
use muxd_access::macaroon::PaymentCaller;
use muxd_common::input::address::{Address, GRPC_PORT};
use muxd_common::input::{credential, mask};
use muxd_common::macaroon::Macaroon;
use muxd_front_node::{self as lnd, PinnedCertificates};
use muxd_lightning::invoice::blocks_needed;
use muxd_lightning::keys::policy_version;
use muxd_replica::NodeWiring;
use muxd_replica::definition::{JoinRequest, from_log};
use muxd_replica::joined::reference::{added_path, is_joined};
use muxd_replica::link::LinkStatus;
use muxd_replica::sending::GuardedNet;
use muxd_setup::config::{self, ALIAS_LEN_MAX, wrong_alias};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tonic::metadata::BinaryMetadataValue;
use tonic::{Request, Response, Status};

const ENDPOINTS_MAX: usize = 8;

/// The CLTV delta in a front node's route hints if the request has none, in blocks.
const CLTV_DELTA_DEFAULT: u16 = 80;

/// The timeout for the preflight checks of a new front node.
const CHECK_DEADLINE: Duration = Duration::from_secs(8);

/// `mux.v1.ClusterService/ListFrontNodes`: reads this replica's local state and needs no quorum.
pub(super) fn list_front_nodes(context: &Context) -> Response<proto::ListFrontNodesResponse> {
    let links = (context.links)();
    let front_nodes = context.read_cluster(|state| {
        state.cluster.front_nodes().map(|front| info(context, state, &links, front)).collect()
    });
    Response::new(proto::ListFrontNodesResponse { front_nodes })
}

pub(super) async fn add_front_node(
    context: &Context,
    request: Request<proto::AddFrontNodeRequest>,
) -> RpcResult<proto::AddFrontNodeResponse> {
    audit::describe(&request, |add| {
        let addresses: Vec<&str> = add.endpoints.iter().map(|one| one.address.as_str()).collect();
        let file = audit::path(&add.macaroon_path);
        format!("front node {} with {file} at {}", hex::encode(&add.pub_key), addresses.join(" "))
    });
    let (deadline, is_budget_admin) =
        (deadline(request.metadata()), PaymentCaller::of(&request).is_budget_admin);
    let request = request.into_inner();
    let node = pubkey(&request.pub_key)?;
    let access = access(&request, macaroon_path(&request)?)?;
    let cltv_delta = cltv_delta(context, request.cltv_delta)?;
    await_state(context, &node).await?;
    let policy = policy(context, node, &request, cltv_delta);
    let (known, own) = context
        .read_cluster(|state| (state.cluster.front_node(&node).is_some(), configured(context, state, &node)));
    if known && own.is_some() {
        let why = "this front node is defined in this replica's configuration file, which takes precedence: change \
                   the file on every replica, then do a rolling restart";
        return Err(ApiError::Precondition(why.into()).into());
    }
    let mut config = link_config(context, node, &request.alias, policy, &access);
    let names_file = !is_joined(&access) && own.is_none_or(|own| own.macaroon != config.macaroon);
    if names_file {
        let is_approved =
            is_budget_admin || context.read_cluster(|state| state.cluster.has_unchecked_path(&node, &access));
        vet(context, &config.macaroon, is_approved).await?;
    }
    if let Some(own) = own {
        (config.endpoints, config.macaroon) = (endpoints_of(own), own.macaroon.clone());
    }
    let checked = if request.no_check { Ok(Vec::new()) } else { check(context, config, &access, None).await };
    let warnings =
        checked.map_err(|why| ApiError::Precondition(format!("{why:#} (--no-check adds it anyway)")))?;
    let (alias, is_budget_admin) = (request.alias.clone(), is_budget_admin && names_file);
    let added = JoinRequest { node, alias, policy, access, paying_marker: None, is_budget_admin };
    let command = context.read_cluster(|state| context.definition.add_by_path(state, added));
    context.submit(command, fresh_request(), deadline).await?;
    tracing::info!(front_node = request.alias, "front node added");
    let mut response = Response::new(proto::AddFrontNodeResponse { front_node: find(context, &node) });
    for warning in warnings {
        response
            .metadata_mut()
            .append_bin(lnd::ENDPOINT_WARNING, BinaryMetadataValue::from_bytes(warning.as_bytes()));
    }
    Ok(response)
}

pub(super) async fn set_front_node_mode(
    context: &Context,
    request: Request<proto::SetFrontNodeModeRequest>,
) -> RpcResult<proto::SetFrontNodeModeResponse> {
    let deadline = deadline(request.metadata());
    let request = request.into_inner();
    let node = pubkey(&request.pub_key)?;
    let disabled = match request.mode() {
        proto::FrontNodeMode::Active => false,
        proto::FrontNodeMode::Disabled => true,
        proto::FrontNodeMode::Unspecified => return Err(ApiError::Invalid("mode is required".into()).into()),
    };
    if !disabled && context.read_cluster(|state| state.cluster.definition().left_nodes.contains(&node)) {
        let why =
            "no replica defines this front node: add it to the configuration again, which also enables it";
        return Err(ApiError::Precondition(why.into()).into());
    }
    context.submit(Command::SetFrontNodeDisabled { node, disabled }, fresh_request(), deadline).await?;
    tracing::info!(front_node = %node.short(), disabled, "front node enabled or disabled");
    Ok(Response::new(proto::SetFrontNodeModeResponse { front_node: find(context, &node) }))
}

pub(super) async fn remove_front_node(
    context: &Context,
    request: Request<proto::RemoveFrontNodeRequest>,
) -> RpcResult<proto::RemoveFrontNodeResponse> {
    let deadline = deadline(request.metadata());
    let request = request.into_inner();
    let node = pubkey(&request.pub_key)?;
    context.consensus.read_barrier().await.map_err(ApiError::from)?;
    let unresolved = context.read_cluster(|state| state.receiving.unresolved_htlcs(&node).count());
    if unresolved > 0 && !request.force {
        let why = format!(
            "{unresolved} HTLCs on this front node are still unresolved: disable the node and wait until they resolve \
             (`muxcli htlc list --unresolved`), or use --force, which writes off their amounts"
        );
        return Err(ApiError::Precondition(why).into());
    }
    let remove = |state: &State| {
        if !request.force {
            Dependents::of(state, context.scope(), &node).check_removal()?;
        }
        Ok(Command::RemoveFrontNode { node, force: request.force })
    };
    context.submit_derived(remove, deadline).await?;
    let open =
        context.read_cluster(|state| state.invoice_counts().get(&InvoiceState::Open).copied().unwrap_or(0));
    tracing::info!(front_node = %node.short(), force = request.force, unresolved, open_invoices = open, "front node removed");
    Ok(Response::new(proto::RemoveFrontNodeResponse { open_invoices: open }))
}

/// Waits for the current state. A cluster that waits for its proxies may need this very node's new settings to reach one.
async fn await_state(context: &Context, node: &NodePubkey) -> Result<(), ApiError> {
    let consensus = &context.consensus;
    if consensus.state().suspension().get().is_comparing() {
        consensus.unconfirmed_read_barrier().await?;
        if context.read_cluster(|state| state.cluster.front_node(node).is_some()) {
            return Ok(());
        }
    }
    Ok(consensus.read_barrier().await.map(drop)?)
}

/// Returns the node's block in the configuration, unless the Raft log takes precedence.
fn configured<'a>(context: &'a Context, state: &State, node: &NodePubkey) -> Option<&'a config::FrontNode> {
    let own = context.config.front_nodes.iter().find(|own| own.pubkey == *node);
    own.filter(|_| !context.definition.local().is_applied(state, node))
}

fn endpoints_of(own: &config::FrontNode) -> Vec<lnd::EndpointConfig> {
    let endpoint = |one: &config::Endpoint| lnd::EndpointConfig {
        address: one.address.clone(),
        tls_cert: one.tls_cert.clone().into(),
    };
    own.endpoints.iter().map(endpoint).collect()
}

/// Refuses a macaroon file that the replicas must not send to an endpoint of the caller's choice. Each link checks
/// its own replica's file again. An approved file is refused only if no link may use it.
async fn vet(context: &Context, file: &Path, is_approved: bool) -> Result<(), Status> {
    let path = if is_approved { file.to_owned() } else { added_path(file) };
    match context.wiring.lnd.macaroon(&path).await {
        Err(error) if error.kind() == GuardedNet::REFUSED => {
            let id = context.consensus.status().borrow().id;
            Err(Status::permission_denied(format!(
                "replica {id} cannot use this node: {}: {error}",
                mask::path(file)
            )))
        }
        _ => Ok(()),
    }
}

pub(super) fn pubkey(bytes: &[u8]) -> Result<NodePubkey, ApiError> {
    let node = NodePubkey::try_from(bytes).map_err(|error| ApiError::Invalid(format!("pub_key: {error}")))?;
    secp256k1::PublicKey::from_slice(&node.0)
        .map_err(|_| ApiError::Invalid("pub_key: not a valid secp256k1 public key".into()))?;
    Ok(node)
}

fn policy(
    context: &Context,
    node: NodePubkey,
    request: &proto::AddFrontNodeRequest,
    cltv_delta: u16,
) -> FrontNodePolicy {
    context.read_cluster(|state| {
        let version = policy_version(request.fee_base_msat, request.fee_ppm, cltv_delta);
        let taken = |scid| {
            state.cluster.all_front_nodes().any(|other| other.node != node && other.policy_of(scid).is_some())
        };
        let scid = context.keys.virtual_scid(&node, version, &taken);
        FrontNodePolicy { scid, fee_base_msat: request.fee_base_msat, fee_ppm: request.fee_ppm, cltv_delta }
    })
}

fn macaroon_path(request: &proto::AddFrontNodeRequest) -> Result<String, ApiError> {
    let invalid = |why: String| Err(ApiError::Invalid(why));
    if request.macaroon_path.is_empty() {
        return invalid("macaroon_path is required".into());
    }
    // A macaroon that is passed instead of its path would stay in every replica's Raft log forever.
    if mask::is_secret(&request.macaroon_path) {
        let why = "macaroon_path: expected a path, got a macaroon: save it in a file on every replica, and pass the path";
        return invalid(why.into());
    }
    if credential::split(Path::new(&request.macaroon_path)).1.is_some() {
        let why = "macaroon_path: a join file's macaroon goes only to that file's endpoints: use `muxcli front-node join`";
        return invalid(why.into());
    }
    Ok(request.macaroon_path.clone())
}

fn access(request: &proto::AddFrontNodeRequest, macaroon: String) -> Result<FrontNodeAccess, ApiError> {
    let invalid = |why: String| Err(ApiError::Invalid(why));
    if let Some(wrong) = wrong_alias(&request.alias) {
        return invalid(format!("alias: {wrong}: use 1 to {ALIAS_LEN_MAX} bytes of printable text"));
    }
    if request.endpoints.is_empty() || request.endpoints.len() > ENDPOINTS_MAX {
        return invalid(format!("endpoints: specify 1 to {ENDPOINTS_MAX} endpoints"));
    }
    let mut endpoints = Vec::new();
    for endpoint in &request.endpoints {
        let address = match Address::parse(&endpoint.address, Some(GRPC_PORT)) {
            Ok(address) => address.to_string(),
            Err(error) => return invalid(format!("endpoint: {error}")),
        };
        if let Err(error) = PinnedCertificates::from_pem(endpoint.tls_cert.as_bytes()) {
            return invalid(format!("the certificate of {address} cannot be used: it {error}"));
        }
        endpoints.push(FrontNodeEndpoint { address, tls_cert: endpoint.tls_cert.clone() });
    }
    Ok(FrontNodeAccess { endpoints, macaroon, zone: request.zone.clone() })
}

/// Validates the requested CLTV delta. With too small a delta, HTLCs would be rejected on arrival for having too few
/// blocks left.
fn cltv_delta(context: &Context, requested: u32) -> Result<u16, ApiError> {
    let delta = if requested == 0 { Ok(CLTV_DELTA_DEFAULT) } else { u16::try_from(requested) };
    let delta =
        delta.map_err(|_| ApiError::Invalid(format!("cltv_delta: {requested} blocks is too large")))?;
    let given = u32::from(delta) + u32::from(context.config.invoices.min_final_cltv);
    if given < blocks_needed(Settings::default().margin_blocks) {
        return Err(ApiError::Invalid(format!("cltv_delta: {delta} blocks is too small; the default is 80")));
    }
    Ok(delta)
}

fn link_config(
    context: &Context,
    node: NodePubkey,
    alias: &str,
    policy: FrontNodePolicy,
    access: &FrontNodeAccess,
) -> lnd::FrontNodeConfig {
    let front = FrontNode {
        node,
        alias: alias.to_owned(),
        policy,
        former_policies: Vec::new(),
        assigned: None,
        assigned_at_ms: 0,
        last_session: 0,
        session: None,
        tip: None,
        height_flagged: false,
    };
    from_log(&front, access, &context.config.dir)
}

/// Connects to the front node, runs the same preflight checks as a link, and tries the paying macaroon. Returns a
/// warning for each other endpoint that fails.
async fn check(
    context: &Context,
    config: lnd::FrontNodeConfig,
    access: &FrontNodeAccess,
    paying: Option<Macaroon>,
) -> anyhow::Result<Vec<String>> {
    let NodeWiring { lnd, met, .. } = &context.wiring;
    // A node of the cluster must still get a new certificate or macaroon.
    let is_new = context.read_cluster(|state| state.cluster.front_node(&config.node).is_none());
    let dialer =
        lnd::Dialer::new(config.clone(), context.config.network.name(), Arc::clone(lnd), met.clone());
    let checked = async {
        let connected = dialer.connect().await;
        let (client, info) = connected.map_err(|error| with_address_hints(error.to_string(), access))?;
        if is_new {
            lnd::NodeRelease::of(&info.version).check().map_err(|error| format!("{error:#}"))?;
        }
        if let Some(links) = context.running_links.get()
            && let Err(error) = Box::pin(links.compare_with(&config)).await
            && is_new
        {
            return Err(format!("{error:#}"));
        }
        let Some(payments) = paying.map(|macaroon| client.payments(macaroon)) else { return Ok(()) };
        match payments.track(&PaymentHash([0; 32])).await.err().filter(lnd::is_refusal) {
            Some(status) => Err(format!("it refuses the paying macaroon: {}", status.message())),
            None => Ok(()),
        }
    };
    let id = context.consensus.status().borrow().id;
    let (checked, faults) = tokio::join!(
        tokio::time::timeout(CHECK_DEADLINE, Box::pin(checked)),
        dialer.faulty_endpoints(None, CHECK_DEADLINE)
    );
    // The cause may quote the endpoint, and must fit into a header.
    let warning = |(address, why): (String, String)| {
        format!("replica {id} could not fail over to {address}: {why:.600}")
    };
    let why = match checked {
        Ok(Ok(())) => return Ok(faults.into_iter().map(warning).collect()),
        Ok(Err(why)) => why,
        Err(_) => with_address_hints(format!("no response within {} s", CHECK_DEADLINE.as_secs()), access),
    };
    Err(anyhow!("replica {id} cannot use this node: {why}"))
}

/// Appends a hint to the error `why` for each endpoint address that probably does not belong to LND's gRPC API.
fn with_address_hints(why: String, access: &FrontNodeAccess) -> String {
    let addresses =
        access.endpoints.iter().filter_map(|endpoint| Address::parse(&endpoint.address, None).ok());
    addresses
        .filter_map(|address| address.doubt_as_lnd())
        .fold(why, |why, (wrong, remedy)| format!("{why}; {wrong}: {remedy}"))
}

fn find(context: &Context, node: &NodePubkey) -> Option<proto::FrontNodeInfo> {
    let links = (context.links)();
    context
        .read_cluster(|state| state.cluster.front_node(node).map(|front| info(context, state, &links, front)))
}

fn info(context: &Context, state: &State, links: &[LinkStatus], front: &FrontNode) -> proto::FrontNodeInfo {
    let own = configured(context, state, &front.node);
    let logged = state.cluster.front_node_access(&front.node);
    let endpoint = |address: &String, tls_cert: &str| proto::FrontNodeEndpoint {
        address: address.clone(),
        tls_cert: tls_cert.to_owned(),
    };
    let (endpoints, macaroon_path, zone) = match (own, logged) {
        (Some(own), _) => (
            own.endpoints.iter().map(|known| endpoint(&known.address, "")).collect(),
            own.macaroon.display().to_string(),
            own.zone.clone(),
        ),
        (None, Some(access)) => (
            access.endpoints.iter().map(|known| endpoint(&known.address, &known.tls_cert)).collect(),
            if is_joined(access) { String::new() } else { mask::given(&access.macaroon) },
            access.zone.clone(),
        ),
        (None, None) => (Vec::new(), String::new(), String::new()),
    };
    let unresolved = state.receiving.unresolved_htlcs(&front.node).count();
    proto::FrontNodeInfo {
        pub_key: view::bytes(&front.node.0),
        alias: front.alias.clone(),
        disabled: state.cluster.front_node_mode(&front.node) == FrontNodeMode::Disabled,
        from_configuration: own.is_some(),
        endpoints,
        macaroon_path,
        zone,
        scid: front.policy.scid,
        fee_base_msat: front.policy.fee_base_msat,
        fee_ppm: front.policy.fee_ppm,
        cltv_delta: front.policy.cltv_delta.into(),
        assigned_replica: front.assigned.unwrap_or(0),
        unresolved_htlcs: u64::try_from(unresolved).unwrap_or(u64::MAX),
        healthy: state.nodes().healthy_front_nodes().any(|healthy| healthy.node == front.node),
        link_state: links
            .iter()
            .find(|link| link.node == front.node)
            .map_or_else(String::new, LinkStatus::text),
        kind: context.kind_of(&front.node),
        offer_warning: Dependents::of(state, context.scope(), &front.node).warning(),
        left_configuration: state.cluster.definition().left_nodes.contains(&front.node),
    }
}
