//! `mux.v1.DefinitionService`.

use super::front_nodes::{self, JoinCaller};
use super::sending::{reconcile, require_budget_admin};
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::{Context, deadline, fresh_request};
use crate::handlers::shared::error::ApiError;
use mux_proto::mux::v1 as proto;
use mux_proto::mux::v1::definition_service_server::DefinitionService;
use mux_raft::machine::cluster::definition::{DefinitionCommand, NAME_BYTES_MAX, NETWORKS_MAX};
use muxd_access::audit;
use muxd_replica::config::Lnurl;
use muxd_replica::definition::{self, PAYERS_ARE_LISTED, SET_UP_SENDING};
use muxd_replica::lnurl::Payees;
use muxd_replica::webhook::Network;
use std::sync::Arc;
use tonic::{Request, Response};

/// The implementation of `mux.v1.DefinitionService`.
pub(crate) struct DefinitionApi(pub(crate) Arc<Context>);

#[tonic::async_trait]
impl DefinitionService for DefinitionApi {
    async fn get_definition(
        &self,
        _: Request<proto::GetDefinitionRequest>,
    ) -> RpcResult<proto::ClusterDefinition> {
        Ok(Response::new(view(&self.0)))
    }

    async fn update_definition(
        &self,
        request: Request<proto::UpdateDefinitionRequest>,
    ) -> RpcResult<proto::ClusterDefinition> {
        let (context, deadline) = (&*self.0, deadline(request.metadata()));
        let request = request.into_inner();
        context.consensus.read_barrier().await.map_err(ApiError::from)?;
        let mut changes = Vec::new();
        if let Some(domain) = request.lnurl_domain {
            changes.push((format!("set lnurl_domain to {domain:?}"), set_domain(context, domain)?));
        }
        for change in &request.zones {
            let text = format!("set the zone of replica {} to {:?}", change.replica_id, change.zone.trim());
            changes.push((text, set_zone(context, change)?));
        }
        for (text, command) in changes {
            context.submit(command.into(), fresh_request(), deadline).await?;
            tracing::info!(command = text, "changed the cluster's definition");
        }
        Ok(Response::new(view(context)))
    }

    async fn set_webhook_networks(
        &self,
        request: Request<proto::SetWebhookNetworksRequest>,
    ) -> RpcResult<proto::ClusterDefinition> {
        require_budget_admin(&request)?;
        let (context, deadline) = (&*self.0, deadline(request.metadata()));
        let networks = networks(context, &request.get_ref().networks)?;
        let listed = networks.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        audit::describe(&request, |_| format!("networks {listed}"));
        context.consensus.read_barrier().await.map_err(ApiError::from)?;
        let command = context.read_cluster(|state| context.definition.set_webhook_networks(state, &networks));
        context.submit(command.into(), fresh_request(), deadline).await?;
        tracing::info!(networks = listed, "changed webhooks.allow");
        Ok(Response::new(view(context)))
    }

    async fn join_paying_node(
        &self,
        request: Request<proto::JoinPayingNodeRequest>,
    ) -> RpcResult<proto::JoinFrontNodeResponse> {
        audit::describe(&request, |join| {
            join.node.as_ref().map(front_nodes::describe_join).unwrap_or_default()
        });
        require_budget_admin(&request)?;
        let deadline = deadline(request.metadata());
        let proto::JoinPayingNodeRequest { node, paying_macaroon } = request.into_inner();
        let caller =
            JoinCaller::BudgetAdmin { paying_macaroon: Some(paying_macaroon).filter(|one| !one.is_empty()) };
        Box::pin(front_nodes::join(&self.0, node.unwrap_or_default(), caller, deadline)).await
    }

    async fn set_sending(
        &self,
        request: Request<proto::SetSendingRequest>,
    ) -> RpcResult<proto::SetSendingResponse> {
        require_budget_admin(&request)?;
        let (context, deadline) = (&*self.0, deadline(request.metadata()));
        let (node, enabled) = (front_nodes::pubkey(&request.get_ref().pub_key)?, request.get_ref().enabled);
        audit::describe(&request, |_| format!("front node {node}, sending {enabled}"));
        context.consensus.read_barrier().await.map_err(ApiError::from)?;
        let (is_configured, command) = context.read_cluster(|state| {
            let definition = &context.definition;
            (
                definition.local().paying_file(state, &node).is_some(),
                definition.set_sending(state, node, enabled),
            )
        });
        let refuse = |why: String| Err(ApiError::Precondition(why).into());
        match command {
            _ if is_configured && enabled => {}
            _ if is_configured => {
                return refuse(
                    "muxd.toml lets this node pay, which takes precedence: on every replica, add `initial = true` to the \
                     block of its current join file, or remove its paying macaroon from the configuration"
                        .into(),
                );
            }
            _ if enabled && context.definition.local().excludes_payer(&node) => {
                return refuse(PAYERS_ARE_LISTED.into());
            }
            None if enabled => return refuse(format!("the node has no paying macaroon: {SET_UP_SENDING}")),
            None => {}
            Some(command) => {
                context.submit(command.into(), fresh_request(), deadline).await?;
                tracing::info!(front_node = %node.short(), enabled, "changed a front node's right to pay");
            }
        }
        Ok(Response::new(proto::SetSendingResponse {}))
    }

    async fn add_front_node_as_budget_admin(
        &self,
        request: Request<proto::AddFrontNodeRequest>,
    ) -> RpcResult<proto::AddFrontNodeResponse> {
        require_budget_admin(&request)?;
        front_nodes::add_front_node(&self.0, request).await
    }

    async fn reconcile_named_payers(
        &self,
        request: Request<proto::ReconcileNamedPayersRequest>,
    ) -> RpcResult<proto::ReconcilePaymentsResponse> {
        require_budget_admin(&request)?;
        audit::describe(&request, |request| format!("payers {:?}", request.payers));
        let proto::ReconcileNamedPayersRequest { former_replicas_stopped, payers } = request.into_inner();
        Ok(Response::new(reconcile(&self.0, former_replicas_stopped, &payers).await?))
    }
}

fn overridden(key: &str) -> ApiError {
    ApiError::Precondition(format!(
        "this replica's configuration sets {key}, which takes precedence: change it there on every replica, or remove it"
    ))
}

fn set_domain(context: &Context, domain: String) -> Result<DefinitionCommand, ApiError> {
    if domain.len() > NAME_BYTES_MAX {
        return Err(ApiError::Invalid(format!("lnurl_domain: use at most {NAME_BYTES_MAX} bytes")));
    }
    let (payees, problems) = Payees::of(&Lnurl { domain, ..Lnurl::default() });
    if let Some(problem) = problems.first() {
        return Err(ApiError::Invalid(format!("lnurl_domain: {}: {}", problem.wrong, problem.remedy)));
    }
    let configured = context.definition.local().domain.as_deref();
    if configured.is_some() && configured != payees.domain() {
        return Err(overridden("lnurl.domain"));
    }
    Ok(DefinitionCommand::SetDomain(payees.domain().unwrap_or_default().to_owned()))
}

fn set_zone(context: &Context, change: &proto::ReplicaZone) -> Result<DefinitionCommand, ApiError> {
    let (id, zone) = (change.replica_id, change.zone.trim().to_owned());
    if zone.len() > NAME_BYTES_MAX || zone.contains(char::is_control) {
        return Err(ApiError::Invalid(format!("zone: use at most {NAME_BYTES_MAX} bytes of printable text")));
    }
    if !context.consensus.status().borrow().members.contains_key(&id) {
        return Err(ApiError::NotFound(format!("replica {id} is not a member: see `muxcli member list`")));
    }
    let seat = context.read_cluster(|state| state.cluster.members.seat_of(id));
    if context.definition.local().zones.get(&seat).is_some_and(|configured| *configured != zone) {
        return Err(overridden(&format!("cluster.zones.{seat}")));
    }
    Ok(DefinitionCommand::SetZone { seat, zone, is_initial: false })
}

fn networks(context: &Context, texts: &[String]) -> Result<Vec<Network>, ApiError> {
    if texts.len() > NETWORKS_MAX {
        return Err(ApiError::Invalid(format!("networks: list at most {NETWORKS_MAX}")));
    }
    let networks = texts.iter().map(|text| text.parse::<Network>()).collect::<Result<Vec<_>, _>>();
    let networks = networks.map_err(|error| ApiError::Invalid(format!("networks: {error}")))?;
    let has_all = |one: &[Network], other: &[Network]| other.iter().all(|network| one.contains(network));
    match &context.definition.local().webhook_networks {
        Some(own) if !has_all(own, &networks) || !has_all(&networks, own) => {
            Err(overridden("webhooks.allow"))
        }
        _ => Ok(networks),
    }
}

fn view(context: &Context) -> proto::ClusterDefinition {
    let local = context.definition.local();
    let members: Vec<_> = context.consensus.status().borrow().members.keys().copied().collect();
    let configured = [
        ("lnurl.domain", local.domain.is_some()),
        ("webhooks.allow", local.webhook_networks.is_some()),
        ("cluster.zones", !local.zones.is_empty()),
    ];
    context.read_cluster(|state| {
        let zones = definition::zones(&local.zones, state);
        let zone_of = |replica_id| {
            Some(proto::ReplicaZone {
                replica_id,
                zone: zones.get(&state.cluster.members.seat_of(replica_id))?.clone(),
            })
        };
        let effective = context.definition.at(state);
        proto::ClusterDefinition {
            lnurl_domain: definition::domain(local.domain.as_deref(), state).to_owned(),
            webhook_networks: effective.webhook_networks.iter().map(ToString::to_string).collect(),
            zones: members.into_iter().filter_map(zone_of).collect(),
            configured_keys: configured
                .iter()
                .filter(|(_, is_set)| *is_set)
                .map(|(key, _)| (*key).to_owned())
                .collect(),
        }
    })
}
