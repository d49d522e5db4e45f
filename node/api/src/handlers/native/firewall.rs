//! `mux.v1.FirewallService`: the rules are in the Raft log, and the status and history come from the proxies.

use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::{Context, deadline, fresh_request};
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::proxies::{failed, is_direct, proxy_of, proxy_status};
use futures::future::join_all;
use mux_proto::mux::v1 as proto;
use mux_proto::mux::v1::firewall_service_server::FirewallService;
use mux_raft::machine::{Command, FirewallChange};
use mux_raft::types::NodePubkey;
use muxd_access::audit;
use muxd_common::input::identifier::parse_identifier;
use muxd_firewall::rules::{Rules, Scope};
use muxd_firewall::store::PAGE_MAX;
use muxd_firewall::{raft_log, text};
use muxd_replica::link::{FrontNodeView, Links};
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response};

/// The time for one proxy's status, so that an unresponsive proxy does not hide the others.
const STATUS_TIMEOUT: Duration = Duration::from_secs(4);

/// The implementation of `mux.v1.FirewallService`.
#[derive(Clone)]
pub(crate) struct FirewallApi(pub(crate) Arc<Context>);

#[tonic::async_trait]
impl FirewallService for FirewallApi {
    async fn get_firewall_rules(
        &self,
        _: Request<proto::GetFirewallRulesRequest>,
    ) -> RpcResult<proto::GetFirewallRulesResponse> {
        self.0.consensus.read_barrier().await.map_err(ApiError::from)?;
        Ok(Response::new(proto::GetFirewallRulesResponse { rules: Some(self.rules()?) }))
    }

    async fn update_firewall_rules(
        &self,
        request: Request<proto::UpdateFirewallRulesRequest>,
    ) -> RpcResult<proto::UpdateFirewallRulesResponse> {
        audit::describe(&request, summary);
        let changes =
            raft_log::changes(request.get_ref()).map_err(|error| ApiError::Invalid(error.to_string()))?;
        if changes.is_empty() {
            return Err(ApiError::Invalid("the request contains no changes".into()).into());
        }
        if !FirewallChange::fit_in_one_entry(&changes) {
            return Err(ApiError::Invalid(format!(
                "{} changes are too many for one request: send at most 25",
                changes.len()
            ))
            .into());
        }
        self.0
            .submit(Command::ChangeFirewall { changes }, fresh_request(), deadline(request.metadata()))
            .await?;
        let warning = |view: FrontNodeView| {
            format!("front node {} has no proxy, so the rules do not apply to it", view.alias)
        };
        let warnings = self.views("")?.into_iter().filter(is_direct).map(warning).collect();
        Ok(Response::new(proto::UpdateFirewallRulesResponse { rules: Some(self.rules()?), warnings }))
    }

    async fn get_firewall_status(
        &self,
        request: Request<proto::GetFirewallStatusRequest>,
    ) -> RpcResult<proto::GetFirewallStatusResponse> {
        let proto::GetFirewallStatusRequest { front_node, with_peers } = request.into_inner();
        let revision = self.0.read_cluster(|state| state.cluster.firewall_revision());
        let status_of = async |view: FrontNodeView| {
            let status = proxy_status(&view, with_peers, revision, STATUS_TIMEOUT).await;
            proto::FirewallStatus { kind: self.0.kind_of(&view.node), front_node: view.alias, ..status }
        };
        let front_nodes = join_all(self.views(&front_node)?.into_iter().map(status_of)).await;
        Ok(Response::new(proto::GetFirewallStatusResponse { front_nodes }))
    }

    async fn list_firewall_peers(
        &self,
        request: Request<proto::ListFirewallPeersRequest>,
    ) -> RpcResult<proto::ListFirewallPeersResponse> {
        let view = &self.one_view(&request.get_ref().front_node)?;
        let peers = proxy_of(view)?.list_firewall_peers(request.into_inner()).await;
        Ok(Response::new(peers.map_err(|error| failed(view, &error))?))
    }

    async fn list_channel_slots(
        &self,
        request: Request<proto::ListChannelSlotsRequest>,
    ) -> RpcResult<proto::ListChannelSlotsResponse> {
        let view = &self.one_view(&request.get_ref().front_node)?;
        Ok(Response::new(proxy_of(view)?.list_channel_slots().await.map_err(|error| failed(view, &error))?))
    }

    async fn list_forwards(
        &self,
        request: Request<proto::ListForwardsRequest>,
    ) -> RpcResult<proto::ListForwardsResponse> {
        let request = request.into_inner();
        if request.limit > PAGE_MAX {
            return Err(ApiError::Invalid(format!(
                "limit: use at most {PAGE_MAX}, and before_ns for the next page"
            ))
            .into());
        }
        let view = &self.one_view(&request.front_node)?;
        let forwards = proxy_of(view)?.list_forwards(request).await.map_err(|error| failed(view, &error))?;
        Ok(Response::new(proto::ListForwardsResponse { forwards }))
    }
}

impl FirewallApi {
    /// Returns the applied rules, with the default for each setting that was never changed.
    fn rules(&self) -> Result<proto::FirewallRules, ApiError> {
        let rules = Rules::try_from(&self.0.read_cluster(raft_log::rules_in));
        Ok((&rules
            .map_err(|error| ApiError::Internal(format!("a stored firewall rule is invalid: {error}")))?)
            .into())
    }

    /// Returns the front node with this name, or the only one if `name` is empty.
    fn one_view(&self, name: &str) -> Result<FrontNodeView, ApiError> {
        match &self.views(name)?[..] {
            [view] => Ok(view.clone()),
            views => Err(ApiError::Invalid(format!("front_node: choose one of {}", aliases(views)))),
        }
    }

    /// Returns the front node with this alias or public key, or all of them if `name` is empty.
    fn views(&self, name: &str) -> Result<Vec<FrontNodeView>, ApiError> {
        let mut all = self.0.running_links.get().map(Links::views).unwrap_or_default();
        all.sort_by(|one, other| one.alias.cmp(&other.alias));
        if name.is_empty() {
            return Ok(all);
        }
        let key = parse_identifier::<NodePubkey>(name).ok();
        match all.iter().find(|view| view.alias == name || Some(view.node) == key) {
            Some(view) => Ok(vec![view.clone()]),
            None => Err(ApiError::NotFound(format!(
                "there is no front node {name:?}: choose one of {}",
                aliases(&all)
            ))),
        }
    }
}

fn aliases(views: &[FrontNodeView]) -> String {
    views.iter().map(|view| view.alias.as_str()).collect::<Vec<_>>().join(", ")
}

/// Describes an update for the audit log.
fn summary(request: &proto::UpdateFirewallRulesRequest) -> String {
    let set = request.set.clone().unwrap_or_default();
    let scope = |scope: &proto::FirewallScope| {
        let [from, to] = Scope::try_from(scope).map(text::peers_of).unwrap_or_default();
        let sides = [from.map(|from| format!("from {from}")), to.map(|to| format!("to {to}"))];
        sides.into_iter().flatten().collect::<Vec<_>>().join(" ")
    };
    let limit = |limit: &proto::FirewallLimit| {
        format!(
            "limit {} ({})",
            limit.scope.as_ref().map(scope).unwrap_or_default(),
            text::mode_name(limit.mode())
        )
    };
    let listed = |entry: &proto::ListedPeer| {
        format!("{} {}", if entry.allowed { "allow" } else { "deny" }, hex::encode(&entry.peer))
    };
    let settings = text::settings_of(&set.settings.unwrap_or_default())
        .into_iter()
        .map(|(name, value)| format!("{name}={value}"));
    let cleared = request.clear_limits.iter().map(|one| format!("clear {}", scope(one)));
    let unlisted = request.unlist_peers.iter().map(|peer| format!("unlist {}", hex::encode(peer)));
    let all = settings.chain(set.limits.iter().map(limit)).chain(set.listed_peers.iter().map(listed));
    all.chain(cleared).chain(unlisted).collect::<Vec<_>>().join(", ")
}
