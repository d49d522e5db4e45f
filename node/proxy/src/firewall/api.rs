//! The firewall's gRPC services. A caller needs a macaroon with which LND would let it intercept HTLCs.

use super::{Component, FirewallHandle};
use crate::access;
use crate::slot::LACKS_EVENTS;
use axum::Router;
use mux_proto::mux::proxy::v1::rules_service_server::{RulesService, RulesServiceServer};
use mux_proto::mux::proxy::v1::{ClusterRules, SetRulesResponse};
use mux_proto::mux::v1 as proto;
use mux_proto::mux::v1::firewall_service_server::{FirewallService, FirewallServiceServer};
use muxd_common::task;
use muxd_firewall::peer_list;
use muxd_firewall::rules::Rules;
use muxd_front_node::Generation;
use std::time::Duration;
use tonic::{Request, Response, Status};

/// The time for looking up aliases in a call for the whole status, and in the calls that the console repeats.
const STATUS_LOOKUPS: Duration = Duration::from_secs(2);
const PAGE_LOOKUPS: Duration = Duration::from_millis(100);

impl FirewallHandle {
    /// Returns the routes of the read-only API. With `takes_rules`, replicas can also send the cluster's rules.
    pub(crate) fn routes(&self, takes_rules: bool) -> Router {
        let routes = Router::new()
            .route_service("/mux.v1.FirewallService/{method}", FirewallServiceServer::new(self.clone()));
        if !takes_rules {
            return routes;
        }
        routes.route_service("/mux.proxy.v1.RulesService/{method}", RulesServiceServer::new(self.clone()))
    }

    /// Checks the caller's macaroon with LND, and returns the request's message.
    pub(crate) async fn admit<T>(&self, request: Request<T>) -> Result<T, Status> {
        let (metadata, _, message) = request.into_parts();
        access::check(&self.0.slot.lnd()?, &metadata.into_headers()).await?;
        Ok(message)
    }
}

#[tonic::async_trait]
impl RulesService for FirewallHandle {
    async fn set_rules(&self, request: Request<ClusterRules>) -> Result<Response<SetRulesResponse>, Status> {
        let caller = Generation::of_caller(request.metadata().as_ref());
        let (new, this) = (self.admit(request).await?, self.clone());
        self.0.slot.fence.admit(caller)?;
        // In its own task, so that a caller that disconnects cannot interrupt the update.
        let is_current = task::spawn(async move { this.update(new).await }).await;
        let is_current = is_current.map_err(|error| Status::internal(error.to_string()))??;
        Ok(Response::new(SetRulesResponse { is_current }))
    }
}

impl FirewallHandle {
    /// Applies and saves the cluster's rules, unless newer ones are known. Returns whether they are in force.
    async fn update(&self, new: ClusterRules) -> Result<bool, Status> {
        let shared = &self.0;
        let mut known = shared.known.lock().await;
        let is_same = (new.revision, &new.rules) == (known.revision, &known.rules);
        if !is_same && (new.read_at_ms, new.revision) < (known.read_at_ms, known.revision) {
            return Ok(false);
        }
        if !is_same {
            let rules = Rules::try_from(&new.rules.clone().unwrap_or_default());
            let rules =
                rules.map_err(|error| Status::invalid_argument(format!("{error}, or upgrade the proxy")))?;
            tracing::info!(
                revision = new.revision,
                enforce = rules.enforce,
                "applying the cluster's firewall rules"
            );
            let has_channel_policy = rules.channel_policy;
            shared.slot.with_firewall(|firewall, now| firewall.set_rules(now, rules)).await?;
            shared.has_channel_policy.send_replace(has_channel_policy);
        }
        // A cluster that never had rules leaves no file.
        let needs_saving = !is_same && new.revision.max(known.revision) > 0;
        *known = ClusterRules { read_at_ms: new.read_at_ms.max(known.read_at_ms), ..new };
        if needs_saving || shared.has_warning(Component::RulesFile) {
            let rules = known.clone();
            let error = shared.with_store(move |store| store.save_rules(&rules)).await.err();
            let warning = error.map(|error| {
                format!("the firewall rules will not survive a restart of the proxy: {error:#}")
            });
            shared.report(Component::RulesFile, warning);
        }
        Ok(true)
    }
}

#[tonic::async_trait]
impl FirewallService for FirewallHandle {
    async fn get_firewall_rules(
        &self,
        request: Request<proto::GetFirewallRulesRequest>,
    ) -> Result<Response<proto::GetFirewallRulesResponse>, Status> {
        self.admit(request).await?;
        let rules = self.0.slot.with_firewall(|firewall, _| firewall.rules().into()).await?;
        Ok(Response::new(proto::GetFirewallRulesResponse { rules: Some(rules) }))
    }

    async fn update_firewall_rules(
        &self,
        request: Request<proto::UpdateFirewallRulesRequest>,
    ) -> Result<Response<proto::UpdateFirewallRulesResponse>, Status> {
        self.admit(request).await?;
        Err(Status::failed_precondition(match self.0.has_cluster {
            true => "this proxy gets its rules from the cluster: call a replica",
            false => "this proxy reads its rules from proxy.toml: edit that file, and reload the proxy",
        }))
    }

    async fn get_firewall_status(
        &self,
        request: Request<proto::GetFirewallStatusRequest>,
    ) -> Result<Response<proto::GetFirewallStatusResponse>, Status> {
        let (with_peers, shared) = (self.admit(request).await?.with_peers, &self.0);
        let read = shared
            .slot
            .with_firewall(move |firewall, now| (firewall.status(now, with_peers), firewall.lacks_events()));
        let (mut status, lacks_events) = read.await?;
        status.revision = shared.known.lock().await.revision;
        status.warnings.extend(lacks_events.then(|| LACKS_EVENTS.to_owned()));
        status.warnings.extend(shared.warnings.lock().values().cloned());
        if with_peers {
            shared.aliases.fill(&shared.slot.lnd()?, STATUS_LOOKUPS, aliases_of(&mut status.peers)).await;
        }
        Ok(Response::new(proto::GetFirewallStatusResponse { front_nodes: vec![status] }))
    }

    async fn list_firewall_peers(
        &self,
        request: Request<proto::ListFirewallPeersRequest>,
    ) -> Result<Response<proto::ListFirewallPeersResponse>, Status> {
        let (request, shared) = (self.admit(request).await?, &self.0);
        let read = shared
            .slot
            .with_firewall(|firewall, now| (firewall.status(now, true).peers, firewall.rules().into()));
        let (mut peers, rules) = read.await?;
        shared.aliases.fill(&shared.slot.lnd()?, PAGE_LOOKUPS, aliases_of(&mut peers)).await;
        let (peers, total) = peer_list::select(peers, &request);
        let rules = Some(peer_list::rules_for(rules, &peers));
        Ok(Response::new(proto::ListFirewallPeersResponse { peers, total, rules }))
    }

    async fn list_channel_slots(
        &self,
        request: Request<proto::ListChannelSlotsRequest>,
    ) -> Result<Response<proto::ListChannelSlotsResponse>, Status> {
        self.admit(request).await?;
        let mut slots = self.0.slot.with_firewall(|firewall, _| firewall.channel_slots()).await?;
        let peers = slots.channels.iter_mut().flat_map(|channel| {
            let holders = channel.forwards.iter_mut().map(|holder| (&holder.peer[..], &mut holder.alias));
            holders.chain([(&channel.peer[..], &mut channel.alias)])
        });
        self.0.aliases.fill(&self.0.slot.lnd()?, PAGE_LOOKUPS, peers.collect()).await;
        Ok(Response::new(slots))
    }

    async fn list_forwards(
        &self,
        request: Request<proto::ListForwardsRequest>,
    ) -> Result<Response<proto::ListForwardsResponse>, Status> {
        let request = self.admit(request).await?;
        let forwards = self.0.with_store(move |store| store.list_history(&request)).await;
        let mut forwards = forwards.map_err(|error| Status::failed_precondition(format!("{error:#}")))?;
        let peers = forwards.iter_mut().flat_map(|one| {
            [
                (&one.incoming_peer[..], &mut one.incoming_alias),
                (&one.outgoing_peer[..], &mut one.outgoing_alias),
            ]
        });
        self.0.aliases.fill(&self.0.slot.lnd()?, PAGE_LOOKUPS, peers.collect()).await;
        Ok(Response::new(proto::ListForwardsResponse { forwards }))
    }
}

fn aliases_of(peers: &mut [proto::FirewallPeer]) -> Vec<(&[u8], &mut String)> {
    peers.iter_mut().map(|peer| (&peer.peer[..], &mut peer.alias)).collect()
}
