//! `mux.v1.JoinService`.

use super::{access, await_state, check, cltv_delta, configured, find, link_config, policy, pubkey};
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::{Context, deadline, fresh_request};
use crate::handlers::shared::error::ApiError;
use bytes::Bytes;
use futures::future::join_all;
use mux_proto::mux::v1::join_service_server::JoinService;
use mux_proto::mux::v1::{AddFrontNodeRequest, FrontNodeInfo, JoinFrontNodeRequest, JoinFrontNodeResponse};
use mux_raft::machine::Command;
use mux_raft::machine::cluster::definition::DefinitionCommand;
use mux_raft::machine::model::FrontNodeAccess;
use mux_raft::types::NodePubkey;
use muxd_access::audit;
use muxd_common::input::{credential, encoded};
use muxd_common::macaroon::Macaroon;
use muxd_front_node::{CertificateSource, FrontNodeConfig};
use muxd_replica::definition::{JoinRequest, PAYERS_ARE_LISTED};
use muxd_replica::joined::{JoinedMacaroons, reference};
use muxd_replica::sending::not_reconciled;
use muxd_setup::config::FrontNode;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

const MACAROON_BYTES_MAX: usize = 16 * 1024;

/// The implementation of `mux.v1.JoinService`.
pub(crate) struct JoinApi(pub(crate) Arc<Context>);

#[tonic::async_trait]
impl JoinService for JoinApi {
    async fn join_front_node(
        &self,
        request: Request<JoinFrontNodeRequest>,
    ) -> RpcResult<JoinFrontNodeResponse> {
        audit::describe(&request, describe_join);
        let deadline = deadline(request.metadata());
        Box::pin(join(&self.0, request.into_inner(), JoinCaller::Administrator, deadline)).await
    }
}

pub(in crate::handlers) enum JoinCaller {
    Administrator,
    BudgetAdmin { paying_macaroon: Option<Bytes> },
}

/// A join that is allowed, but has not been checked at the node yet.
struct PreparedJoin {
    command: Command,
    /// The link after the join.
    config: FrontNodeConfig,
    access: FrontNodeAccess,
    /// The link's macaroon, and then the paying one if there is one.
    macaroons: Vec<NewMacaroon>,
    is_configured: bool,
    is_certificate_replaced: bool,
}

struct NewMacaroon {
    name: String,
    marker: String,
    bytes: Bytes,
}

pub(in crate::handlers) fn describe_join(join: &JoinFrontNodeRequest) -> String {
    let addresses: Vec<&str> = join.endpoints.iter().map(|one| one.address.as_str()).collect();
    format!("front node {} at {}", hex::encode(&join.pub_key), addresses.join(" "))
}

pub(in crate::handlers) async fn join(
    context: &Context,
    request: JoinFrontNodeRequest,
    caller: JoinCaller,
    deadline: Instant,
) -> RpcResult<JoinFrontNodeResponse> {
    let node = pubkey(&request.pub_key)?;
    let (is_budget_admin, paying) = match caller {
        JoinCaller::Administrator => (false, None),
        JoinCaller::BudgetAdmin { paying_macaroon } => (true, paying_macaroon),
    };
    validate(&request.macaroon, paying.as_deref())?;
    let joined = context
        .joined
        .get()
        .ok_or_else(|| ApiError::Precondition("this server stores no macaroons".into()))?;
    await_state(context, &node).await?;
    let has_paying = paying.is_some();
    let dropped = find(context, &node).and_then(|known| dropped_endpoints(&known, &request));
    let prepared = prepare(context, node, request, is_budget_admin, paying).await?;
    let faults = store_and_check(context, joined, &prepared).await?;
    let renewed = context.read_cluster(|state| state.cluster.front_node(&node).is_some());
    context.submit(prepared.command.clone(), fresh_request(), deadline).await?;
    let alias = &prepared.config.alias;
    tracing::info!(front_node = alias.as_str(), renewed, "front node joined");
    let changed = prepared.macaroons.iter().filter(|one| !reference::is_unchanged(&one.marker));
    let waits: Vec<_> = changed.map(|one| joined.unconfirmed(&one.name)).collect();
    let unconfirmed: BTreeSet<_> = join_all(waits).await.into_iter().flatten().collect();
    let sending = context.read_cluster(|state| context.definition.at(state)).may_pay(&node);
    let warning = if has_paying && context.definition.local().excludes_payer(&node) {
        Some(format!("sending through {alias} stays off, because {PAYERS_ARE_LISTED}"))
    } else if has_paying && !sending {
        Some(format!(
            "sending through {alias} stays off until you run `muxcli front-node sending {alias} on`"
        ))
    } else {
        (sending && context.sender.needs_reconciliation())
            .then(|| format!("no payment can start yet, because {}", not_reconciled()))
    };
    Ok(Response::new(JoinFrontNodeResponse {
        front_node: find(context, &node),
        renewed,
        unconfirmed_replicas: unconfirmed.into_iter().collect(),
        sending,
        certificate_replaced: prepared.is_certificate_replaced,
        warnings: warning.into_iter().chain(dropped).chain(faults).collect(),
    }))
}

/// Returns a warning if the join takes endpoints from a node, because `muxd setup` writes only its own machine's.
fn dropped_endpoints(known: &FrontNodeInfo, join: &JoinFrontNodeRequest) -> Option<String> {
    let is_kept = |address: &&str| join.endpoints.iter().any(|one| one.address == **address);
    let dropped: Vec<_> =
        known.endpoints.iter().map(|one| one.address.as_str()).filter(|one| !is_kept(one)).collect();
    (!known.from_configuration && join.endpoints.len() < known.endpoints.len()).then(|| {
        format!(
            "the replicas no longer use {}: if the node can fail over to it, add it to the join file's [[endpoints]], and \
             join again",
            dropped.join(" and ")
        )
    })
}

fn validate(link: &[u8], paying: Option<&[u8]>) -> Result<(), ApiError> {
    let is_macaroon = |bytes: &[u8]| encoded::is_of_lnd(bytes) && bytes.len() <= MACAROON_BYTES_MAX;
    if !is_macaroon(link) {
        return Err(ApiError::Invalid("macaroon: expected a front node's binary macaroon".into()));
    }
    if paying.is_some_and(|paying| paying == link || !is_macaroon(paying) || Macaroon::parse(paying).is_err())
    {
        return Err(ApiError::Invalid(
            "paying_macaroon: expected a second binary macaroon of the front node".into(),
        ));
    }
    Ok(())
}

async fn prepare(
    context: &Context,
    node: NodePubkey,
    request: JoinFrontNodeRequest,
    is_budget_admin: bool,
    paying: Option<Bytes>,
) -> Result<PreparedJoin, Status> {
    let definition = &context.definition;
    let (own, paying_file) = context.read_cluster(|state| {
        let paying_file = definition.local().paying_file(state, &node).cloned();
        (configured(context, state, &node), paying_file)
    });
    let settings = settings(context, &node, own, &request)?;
    let policy = policy(context, node, &settings, cltv_delta(context, settings.cltv_delta)?);
    let replaced = match own {
        Some(own) => Some(context.wiring.lnd.macaroon(&own.macaroon).await.unwrap_or_default()),
        None => None,
    };
    let marker = reference::marker(&request.macaroon, replaced.as_deref());
    let access = access(&settings, marker.clone())?;
    let mut macaroons =
        vec![NewMacaroon { name: reference::name(&node, &access), marker, bytes: request.macaroon }];
    if let Some(bytes) = paying {
        let replaced = match paying_file {
            Some(file) => Some(credential::read_async(&file).await.unwrap_or_default()),
            None => None,
        };
        let marker = reference::marker(&bytes, replaced.as_deref());
        macaroons.push(NewMacaroon { name: reference::paying_name(&node, &marker), marker, bytes });
    }
    let mut config = link_config(context, node, &settings.alias, policy, &access);
    let alias = settings.alias;
    let paying_marker = macaroons.get(1).map(|paying| paying.marker.clone());
    let request = JoinRequest { node, alias, policy, access: access.clone(), paying_marker, is_budget_admin };
    let join = context.read_cluster(|state| definition.join(state, request));
    let join = join.map_err(|denied| Status::permission_denied(denied.to_string()))?;
    // The API never changes the address of a configured node.
    let endpoints = context.read_cluster(|state| definition.configured_endpoints(state, &join));
    let command = DefinitionCommand::Join(Box::new(join)).into();
    let is_certificate_replaced =
        endpoints.iter().flatten().any(|endpoint| matches!(endpoint.tls_cert, CertificateSource::Log(_)));
    if let Some(endpoints) = endpoints {
        config.endpoints = endpoints;
    }
    Ok(PreparedJoin {
        command,
        config,
        access,
        macaroons,
        is_configured: own.is_some(),
        is_certificate_replaced,
    })
}

/// Stores the macaroons, and removes the new ones again unless the node accepts them. Returns the check's warnings.
async fn store_and_check(
    context: &Context,
    joined: &JoinedMacaroons,
    join: &PreparedJoin,
) -> Result<Vec<String>, ApiError> {
    let new: Vec<_> = join.macaroons.iter().filter(|one| !joined.store.has(&one.name)).collect();
    for NewMacaroon { name, bytes, .. } in &join.macaroons {
        joined.store.put(name, bytes).await.map_err(|error| {
            ApiError::Unavailable(format!("cannot store the macaroon in the data directory: {error}"))
        })?;
    }
    let paying = join.macaroons.get(1).and_then(|paying| Macaroon::parse(&paying.bytes).ok());
    let why = match check(context, join.config.clone(), &join.access, paying).await {
        Ok(warnings) => return Ok(warnings),
        Err(why) => why,
    };
    for macaroon in new {
        joined.store.remove(&macaroon.name).await;
    }
    let hint = match (join.is_configured, join.is_certificate_replaced) {
        (false, _) => "",
        (true, false) => " (the address and certificate come from the replica's configuration)",
        (true, true) => " (the address comes from the replica's configuration)",
    };
    Err(ApiError::Precondition(format!("{why:#}{hint}")))
}

/// Completes the request with the node's current settings.
fn settings(
    context: &Context,
    node: &NodePubkey,
    own: Option<&FrontNode>,
    request: &JoinFrontNodeRequest,
) -> Result<AddFrontNodeRequest, ApiError> {
    let JoinFrontNodeRequest { fee_base_msat, fee_ppm, cltv_delta, .. } = *request;
    if own.is_some() && (request.zone.is_some() || fee_base_msat.or(fee_ppm).or(cltv_delta).is_some()) {
        let why = "this front node's zone, fees and CLTV delta come from muxd.toml: change them there, on every replica";
        return Err(ApiError::Precondition(why.into()));
    }
    let known = find(context, node).unwrap_or_default();
    Ok(AddFrontNodeRequest {
        alias: own.map_or(&request.alias, |own| &own.alias).clone(),
        endpoints: request.endpoints.clone(),
        zone: request.zone.clone().unwrap_or(known.zone),
        fee_base_msat: fee_base_msat.unwrap_or(known.fee_base_msat),
        fee_ppm: fee_ppm.unwrap_or(known.fee_ppm),
        cltv_delta: cltv_delta.unwrap_or(known.cltv_delta),
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::mux::v1::FrontNodeEndpoint;

    #[test]
    fn a_join_warns_if_it_drops_a_standbys_endpoint_but_not_if_it_moves_the_node() {
        let endpoints = |addresses: &[&str]| -> Vec<_> {
            let endpoint =
                |one: &&str| FrontNodeEndpoint { address: (*one).to_owned(), ..Default::default() };
            addresses.iter().map(endpoint).collect()
        };
        let warning = |before: &[&str], from_configuration| {
            let known =
                FrontNodeInfo { endpoints: endpoints(before), from_configuration, ..Default::default() };
            dropped_endpoints(
                &known,
                &JoinFrontNodeRequest { endpoints: endpoints(&["a:1"]), ..Default::default() },
            )
        };
        assert!(warning(&["a:1", "b:1"], false).unwrap().contains("no longer use b:1:"));
        assert_eq!([warning(&["a:1", "b:1"], true), warning(&["b:1"], false)], [None, None]);
    }
}
