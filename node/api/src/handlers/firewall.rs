//! `mux.v1.FirewallService`: the rules are in the Raft log, and the status and history come from the proxies.

use super::RpcResult;
use super::context::{Context, deadline, fresh_request};
use super::error::ApiError;
use futures::future::join_all;
use mux_proto::mux::v1 as proto;
use mux_proto::mux::v1::firewall_service_server::FirewallService;
use mux_raft::machine::{Command, FirewallChange};
use mux_raft::types::NodePubkey;
use muxd_common::input::identifier::parse_identifier;
use muxd_firewall::rules::{Rules, Scope};
use muxd_firewall::store::PAGE_MAX;
use muxd_firewall::{raft_log, text};
use muxd_front_node::{LndClient, LndError};
use muxd_replica::audit;
use muxd_replica::link::{FrontNodeView, Links};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Request, Response};

/// The time for one proxy's status, so that an unresponsive proxy does not hide the others.
const STATUS_TIMEOUT: Duration = Duration::from_secs(4);

/// The state of a firewall that this replica cannot query.
pub(super) const UNREACHABLE: &str = "unreachable";

/// The warning for a proxy whose rules are older than the cluster's.
pub(super) const OLD_RULES: &str = "the proxy has not received the latest rules yet";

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

/// Asks a front node's proxy for its status, and sets its `state` even if that fails.
pub(super) async fn proxy_status(
    view: &FrontNodeView,
    with_peers: bool,
    revision: u64,
    limit: Duration,
) -> proto::FirewallStatus {
    let call =
        async { proxy_of(view)?.firewall_status(with_peers).await.map_err(|error| failed(view, &error)) };
    let status = timeout(limit, call).await;
    match status.unwrap_or_else(|_| Err(ApiError::Unavailable("its proxy did not respond in time".into()))) {
        Ok(status) => completed(status, revision),
        Err(error) => proto::FirewallStatus {
            state: if is_direct(view) { "absent" } else { UNREACHABLE }.into(),
            error: error.to_string(),
            ..Default::default()
        },
    }
}

/// Adds the state, and a warning if the proxy's rules are older than `revision`.
fn completed(mut status: proto::FirewallStatus, revision: u64) -> proto::FirewallStatus {
    status.state = text::state_name(status.enforcing).into();
    if status.revision < revision {
        status.warnings.push(OLD_RULES.into());
    }
    status
}

fn is_direct(view: &FrontNodeView) -> bool {
    view.client.as_ref().is_some_and(|client| !client.is_shared())
}

fn aliases(views: &[FrontNodeView]) -> String {
    views.iter().map(|view| view.alias.as_str()).collect::<Vec<_>>().join(", ")
}

fn proxy_of(view: &FrontNodeView) -> Result<&LndClient, ApiError> {
    match &view.client {
        Some(client) if client.is_shared() => Ok(client),
        Some(_) => Err(ApiError::Precondition(format!(
            "{} has no firewall: run `muxd proxy` next to its LND",
            view.alias
        ))),
        None => Err(ApiError::Unavailable(format!("this replica is not connected to {}", view.alias))),
    }
}

fn failed(view: &FrontNodeView, error: &LndError) -> ApiError {
    ApiError::Unavailable(format!("the call to the proxy of {} failed: {error}", view.alias))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_with_older_rules_gets_a_warning() {
        let status = |revision| completed(proto::FirewallStatus { revision, ..Default::default() }, 5);
        assert_eq!([4, 5, 6].map(|revision| status(revision).warnings.len()), [1, 0, 0]);
        assert_eq!(status(5).state, "observes");
    }
}
