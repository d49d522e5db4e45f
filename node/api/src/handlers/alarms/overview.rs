//! Combines the replicas' reports into one picture of the cluster.

use super::areas::{nodes, offers};
use super::collect::add_findings;
use super::finding::Finding;
use super::maintenance::needed_nodes;
use super::receiving;
use crate::handlers::shared::availability;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::proxies::{UNREACHABLE, proxy_status};
use crate::handlers::shared::replicas::{RESPONSE_TIMEOUT, call_all, links_to};
use crate::handlers::shared::view::bytes;
use futures::future::join_all;
use mux_proto::mux::raft::v1::RelayResponse;
use mux_proto::mux::v1::{FirewallStatus, FrontNodeOverview, GetOverviewResponse, ReplicaOverview};
use mux_raft::machine::State;
use mux_raft::machine::model::{FrontNode, FrontNodeMode};
use mux_raft::members::MemberView;
use mux_raft::types::{NodePubkey, ReplicaId};
use muxd_replica::link::{FrontNodeView, Links};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::timeout;

/// The number of entries by which a replica may lag and still count as ready, as for its readiness probe.
const LAG_MAX: u64 = 1_000;

/// Returns the overview, and the findings that it lists.
pub(super) async fn get_overview(context: &Context) -> (GetOverviewResponse, Vec<Finding>) {
    let views = context.running_links.get().map(Links::views).unwrap_or_default();
    let revision = context.read_cluster(|state| state.cluster.firewall_revision());
    let (reports, leaders_view, proxies, needed) = tokio::join!(
        call_all(context, context.report_call(context.last_backup_ms().unwrap_or(0))),
        timeout(RESPONSE_TIMEOUT, context.consensus.members()),
        proxy_statuses(&views, revision),
        Box::pin(needed_nodes(context))
    );
    let leaders_view = leaders_view.ok().and_then(Result::ok).unwrap_or_default();
    let raft = context.consensus.status().borrow().clone();
    let zones = context.zones.get().map(|zones| context.read_cluster(|state| zones.of_members(&raft, state)));
    let zones = zones.unwrap_or_default();
    let replicas = raft.members.iter().map(|(id, member)| ReplicaOverview {
        id: *id,
        zone: zones.get(id).cloned().unwrap_or_default(),
        voter: member.voter,
        leader: raft.quorum && raft.leader == Some(*id),
        reachable: reports.contains_key(id)
            || leaders_view.iter().any(|view| view.id == *id && view.reachable),
        ready: leaders_view
            .iter()
            .find(|view| view.id == *id)
            .map_or_else(|| reports.contains_key(id), is_ready),
        version: member.program.as_ref().map(|program| program.version.clone()).unwrap_or_default(),
        ..Default::default()
    });
    let replicas: Vec<_> = replicas.collect();
    let mut front_nodes: Vec<_> = context.read_cluster(|state| {
        let nodes = state.cluster.front_nodes().map(|front| {
            front_node(state, front, &views, &reports, proxies.get(&front.node), &needed, raft.quorum)
        });
        nodes.collect()
    });
    front_nodes.sort_by(|one, other| one.alias.cmp(&other.alias));
    let mut overview = GetOverviewResponse {
        quorum: raft.quorum,
        spare_replicas: spare_without(&replicas, None).filter(|_| raft.quorum).unwrap_or(0),
        critical_zones: critical_zones(&replicas),
        replicas,
        front_nodes,
        state_time_ms: context.read_cluster(State::date_ms),
        notes: [nodes::version_notes(&views), offers::notes(context)].concat(),
        sending: Some(availability::headline(context)),
        ..Default::default()
    };
    let findings = add_findings(context, &mut overview, &reports, &leaders_view, &proxies).await;
    overview.receiving = Some(receiving::headline(context, &overview, &findings));
    (overview, findings)
}

async fn proxy_statuses(views: &[FrontNodeView], revision: u64) -> BTreeMap<NodePubkey, FirewallStatus> {
    let statuses =
        join_all(views.iter().map(|view| proxy_status(view, false, revision, RESPONSE_TIMEOUT))).await;
    views.iter().map(|view| view.node).zip(statuses).collect()
}

fn is_ready(view: &MemberView) -> bool {
    view.reachable && !view.leaving && view.lag.is_some_and(|lag| lag <= LAG_MAX)
}

/// Returns how many ready voters exceed a majority after the loss of a zone, or `None` if too few remain.
fn spare_without(replicas: &[ReplicaOverview], zone: Option<&str>) -> Option<u32> {
    let voters = replicas.iter().filter(|replica| replica.voter);
    let majority = voters.clone().count() / 2 + 1;
    let remaining = voters.filter(|replica| replica.ready && Some(replica.zone.as_str()) != zone).count();
    u32::try_from(remaining.checked_sub(majority)?).ok()
}

fn critical_zones(replicas: &[ReplicaOverview]) -> Vec<String> {
    let voters = replicas.iter().filter(|replica| replica.voter && replica.ready && !replica.zone.is_empty());
    let zones: BTreeSet<_> = voters.map(|replica| replica.zone.clone()).collect();
    zones.into_iter().filter(|zone| spare_without(replicas, Some(zone)).is_none()).collect()
}

fn front_node(
    state: &State,
    front: &FrontNode,
    views: &[FrontNodeView],
    reports: &BTreeMap<ReplicaId, RelayResponse>,
    proxy: Option<&FirewallStatus>,
    needed: &BTreeSet<NodePubkey>,
    has_quorum: bool,
) -> FrontNodeOverview {
    let links = links_to(reports, &front.node.0);
    // The state names the owner if that replica did not report its links.
    let did_not_report = |id: &ReplicaId| reports.get(id).is_none_or(|report| report.links.is_empty());
    let logged = front
        .assigned
        .filter(|id| has_quorum && state.nodes().is_link_live(&front.node) && did_not_report(id));
    let owner = links.iter().find(|(_, link)| link.holds_stream).map(|(id, _)| *id).or(logged);
    let disabled = state.cluster.front_node_mode(&front.node) == FrontNodeMode::Disabled;
    let healthy = has_quorum
        && owner.is_some()
        && state.nodes().healthy_front_nodes().any(|one| one.node == front.node);
    let has_proxy = links.iter().any(|(_, link)| link.has_proxy);
    let outage = if owner.is_none() { nodes::outage(&links, has_proxy) } else { "" };
    let in_maintenance = state.sets().is_in_maintenance(&front.node) && !needed.contains(&front.node);
    let problem = match owner {
        _ if healthy || in_maintenance => "",
        None => nodes::outage_cause(outage, has_proxy)
            .or_else(|| nodes::link_error(&links))
            .unwrap_or(nodes::NO_HOLDER),
        Some(_) if disabled || !has_quorum => "",
        Some(_) if front.height_flagged => "its block height differs from that of the other front nodes",
        Some(_) if front.tip.is_none_or(|tip| !tip.synced) => "it is not synced to the chain",
        Some(_) => "its link has not been confirmed recently",
    };
    let view = views.iter().find(|view| view.node == front.node);
    FrontNodeOverview {
        pub_key: bytes(&front.node.0),
        alias: front.alias.clone(),
        zone: view.map(|view| view.zone.clone()).unwrap_or_default(),
        healthy,
        disabled,
        link_owner: owner.unwrap_or(0),
        standbys: links.iter().filter(|(_, link)| link.is_standby).map(|(id, _)| *id).collect(),
        has_proxy,
        outage: outage.to_owned(),
        in_maintenance,
        kind: view.and_then(|view| view.kind).map(|kind| kind.label().to_owned()).unwrap_or_default(),
        problem: problem.to_owned(),
        block_height: front.tip.map_or(0, |tip| tip.height),
        firewall: proxy.map_or(UNREACHABLE, |status| status.state.as_str()).to_owned(),
        proxy_htlcs: proxy.and_then(|status| status.receiving).map(|receiving| receiving.pending),
        held_htlcs: state.receiving.held_count(&front.node),
        reachable_msat: view.and_then(|view| view.reach).map(|reach| reach.liquidity_msat),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replicas(zones: &str, down: usize) -> Vec<ReplicaOverview> {
        let replica = |(at, zone): (usize, char)| ReplicaOverview {
            zone: zone.into(),
            voter: true,
            ready: at >= down,
            ..Default::default()
        };
        zones.chars().enumerate().map(replica).collect()
    }

    #[test]
    fn a_zone_is_critical_if_the_ready_voters_elsewhere_are_no_majority() {
        for (zones, down, spare, critical) in [
            ("abc", 0, Some(1), ""),
            ("abc", 1, Some(0), "bc"),
            ("aab", 0, Some(1), "a"),
            ("abbcc", 1, Some(1), "bc"),
            ("abc", 2, None, "c"),
        ] {
            let replicas = replicas(zones, down);
            assert_eq!(spare_without(&replicas, None), spare, "{zones}");
            assert_eq!(critical_zones(&replicas).concat(), critical, "{zones}");
        }
    }
}
