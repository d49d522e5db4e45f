//! The front nodes, and the replicas' links to them.

use super::*;
use crate::handlers::shared::replicas::links_to;
use mux_proto::mux::raft::v1::LinkReport;
use mux_proto::mux::v1::FrontNodeOverview;
use mux_raft::machine::State;
use mux_raft::machine::model::SESSION_FRESH_MS;
use mux_raft::types::{NodePubkey, ReplicaId};
use muxd_replica::link::FrontNodeView;

/// The problem of a node whose links report no error.
pub(in crate::handlers) const NO_HOLDER: &str = "no replica holds its interceptor stream";

/// The values of `FrontNodeOverview::outage`.
const PROXY_DOWN: &str = "proxy";
pub(super) const NODE_DOWN: &str = "node";

pub(super) const START_NODE: &str =
    "Start the node, and unlock its wallet. If it is running, its proxy's log output gives the cause.";

entries! {
    // The check needs a quorum, so the query covers a cluster without one. Only a leader reports the old query's metric.
    NO_STREAM = Entry::critical(
        "MuxNoStream",
        &[Area::Nodes],
        "Follow the advice in the detail line. Without any, check that the replicas can reach the node and its proxy.",
    )
    .needs(&[Need::Quorum])
    .alert(0, &[Label::Node], "{job}: no replica holds the interceptor stream of LND {node}, so it fails every new HTLC")
    .delay(10)
    .only(r#"node!="""#)
    .query(
        "max by (job, namespace, node) (max_over_time(mux_lnd_stream_up[30s])) == 0
        and on (job, namespace) max by (job, namespace) (mux_raft_has_quorum) == 0
        unless on (job, namespace, node) mux_front_node_removed == 1",
    );

    FRONT_NODE_UNUSED = Entry::warning("MuxFrontNodeUnused", &[Area::Nodes], "Check the node and its chain backend.")
        .needs(&[Need::Quorum])
        .alert(5 * MINUTE, &[Label::Node], "{job}: the route hints of new invoices omit LND {node}");

    NODE_LEFT = Entry::warning(
        "MuxNodeLeftConfiguration",
        &[Area::Nodes],
        "Add the node to the chart's values or to every replica's configuration again, and run `muxcli front-node enable` if \
         it stays disabled. Or remove it for good with `muxcli front-node remove`.",
    )
    .needs(&[Need::Quorum, Need::Reports])
    .alert(MINUTE, &[Label::Node], "{job}: front node {node} has left the configuration; add it again, or remove it");

    LINK_DOWN = Entry::warning(
        "MuxLinkDown",
        &[Area::Nodes],
        "Check that the replica can reach the node's endpoint, and has its current certificate and macaroon.",
    )
    .needs(&[Need::Quorum, Need::Reports, Need::Node])
    .alert(5 * MINUTE, &[Label::Replica, Label::Node], "{job}: replica {peer} cannot use an endpoint of LND {node}");

    NODE_UNCHECKED = Entry::unchecked(
        "MuxNodeUnchecked",
        &[],
        &[Need::Node, Need::Proxy],
        "Check that the node and its proxy are running, and that this replica can reach them.",
    );

    // The query of MuxProxyAway reads this entry's series.
    NODE_IN_MAINTENANCE = Entry::unchecked(
        "MuxNodeInMaintenance",
        &[],
        &[Need::Node, Need::Proxy],
        "When its maintenance is complete, start it, and enable it with `muxcli front-node enable`.",
    )
    .optional();
}

pub(super) const CHECKS: &[Check] = &[
    Check::Cluster(of_streams),
    Check::Cluster(|_, facts| of_links(facts)),
    Check::Cluster(of_endpoints),
    Check::Cluster(|context, facts| {
        let mut cluster = facts.overview.clone();
        cluster.front_nodes.retain(|node| !has_left(context, facts, node));
        unchecked(&cluster, &facts.nodes)
    }),
];

pub(in crate::handlers) fn link_error<'a>(links: &[(ReplicaId, &'a LinkReport)]) -> Option<&'a str> {
    links.iter().map(|&(_, link)| link.last_error.as_str()).find(|error| !error.is_empty())
}

/// Returns whether a join, a link move or a reload of the proxy may explain what a node's links report. They notice a
/// change at different times, so one of them is enough. A node that has just joined has no links yet.
pub(super) fn is_changing(links: &[(ReplicaId, &LinkReport)]) -> bool {
    links.is_empty() || links.iter().any(|(_, link)| link.is_changing)
}

/// Returns what is down at a node without a link owner. One response from a proxy shows that it runs.
pub(in crate::handlers) fn outage(links: &[(ReplicaId, &LinkReport)], has_proxy: bool) -> &'static str {
    let is_unreachable = !links.is_empty() && links.iter().all(|(_, link)| link.is_unreachable);
    if is_unreachable && has_proxy {
        PROXY_DOWN
    } else if is_unreachable || links.iter().any(|(_, link)| link.is_node_down) {
        NODE_DOWN
    } else {
        ""
    }
}

pub(in crate::handlers) fn outage_cause(outage: &str, has_proxy: bool) -> Option<&'static str> {
    match outage {
        PROXY_DOWN => Some("no replica can reach its proxy"),
        NODE_DOWN if has_proxy => Some("its proxy is running but cannot use the node"),
        NODE_DOWN => Some("the node is unreachable, locked or starting"),
        _ => None,
    }
}

/// The version comes from `GetInfo`, which every link's macaroon permits, and which a proxy passes on.
pub(in crate::handlers) fn version_notes(views: &[FrontNodeView]) -> Vec<String> {
    let note = |view: &FrontNodeView| {
        let (alias, version) = (&view.alias, view.release.as_ref()?.untested()?);
        Some(format!(
            "{alias} runs {version}. The guarantees depend on how the node replays HTLCs, and are not tested there: see \
             docs/promises.md#backends."
        ))
    };
    let without_holds = |view: &FrontNodeView| {
        let release =
            view.release.as_ref().filter(|release| release.is_supported() && !release.carries_holds())?;
        Some(format!("Hold invoices through {} need {}.", view.alias, release.needed_for_holds()))
    };
    views.iter().flat_map(|view| [note(view), without_holds(view)]).flatten().collect()
}

fn of_streams(context: &Context, facts: &ClusterFacts<'_>) -> Vec<Finding> {
    // Without a quorum, the replicas release their streams on purpose.
    if !facts.overview.quorum {
        return Vec::new();
    }
    let mut found = Vec::new();
    if facts.overview.front_nodes.iter().all(|node| node.disabled) {
        let summary = "The cluster cannot create invoices, because no front node is registered and enabled.";
        found.push(NO_STREAM.raise(summary.into()).remedy("Add or enable one with `muxcli front-node`."));
    }
    let named = context.offers.get().map(|messenger| messenger.named_nodes()).unwrap_or_default();
    for node in &facts.overview.front_nodes {
        if has_left(context, facts, node) {
            found.push(left(node));
            continue;
        }
        // Every election interrupts the sessions, without a change of the links.
        let (has_session, is_interrupted) = context.read_cluster(|state| {
            let is_interrupted =
                state.nodes().interrupted_front_nodes().any(|front| node.pub_key[..] == front.node.0);
            (has_fresh_session(state, &node.pub_key), is_interrupted)
        });
        let finding = of_stream(node, &links_to(facts.reports, &node.pub_key), has_session, is_interrupted);
        // A disabled node that runs still has a use while an active offer names it.
        let serves_offers =
            node.disabled && node.link_owner != 0 && named.iter().any(|one| node.pub_key[..] == one.0);
        let finding = finding.filter(|finding| !(serves_offers && finding.is(&FRONT_NODE_UNUSED)));
        found.extend(finding.map(|finding| finding.about(Label::Node, &node.alias)));
    }
    found
}

/// Returns whether no replica has a link to a disabled node that was never joined.
fn has_left(context: &Context, facts: &ClusterFacts<'_>, node: &FrontNodeOverview) -> bool {
    let key = NodePubkey::try_from(&*node.pub_key);
    let is_joined =
        key.is_ok_and(|key| context.read_cluster(|state| state.cluster.front_node_access(&key).is_some()));
    node.disabled && !is_joined && links_to(facts.reports, &node.pub_key).is_empty()
}

/// The alarm is critical while an HTLC, an invoice or an offer needs the node.
fn left(node: &FrontNodeOverview) -> Finding {
    let effect =
        if node.in_maintenance { "is disabled" } else { "is disabled and cannot complete its payments" };
    let summary = format!("{} {effect}, because it has left the configuration.", node.alias);
    NODE_LEFT.raise(summary).about(Label::Node, &node.alias).critical(!node.in_maintenance)
}

/// Ignores the session's term, as `mux_lnd_stream_missing_seconds` does.
fn has_fresh_session(state: &State, key: &[u8]) -> bool {
    let front = state.cluster.front_nodes().find(|front| front.node.0[..] == *key);
    let session = front.and_then(|front| front.session.as_ref());
    session.is_some_and(|session| state.time_ms().saturating_sub(session.heard_at_ms) <= SESSION_FRESH_MS)
}

fn of_stream(
    node: &FrontNodeOverview,
    links: &[(ReplicaId, &LinkReport)],
    has_session: bool,
    is_interrupted: bool,
) -> Option<Finding> {
    let (alias, problem) = (&node.alias, &node.problem);
    if node.link_owner == 0 && !node.in_maintenance {
        return Some(
            no_stream(node).detail(link_error(links).unwrap_or_default()).expected(is_changing(links)),
        );
    }
    if !has_session && !node.in_maintenance {
        let summary = format!(
            "{alias} cannot receive payments, because replica {} holds its interceptor stream without a session.",
            node.link_owner
        );
        let remedy = "If no other alarm names the cause, check that the node's chain backend responds.";
        return Some(NO_STREAM.raise(summary).remedy(remedy).expected(is_interrupted || is_changing(links)));
    }
    if node.disabled {
        let summary = format!("New invoices have no route hint for {alias}, because it is disabled.");
        let remedy = "When its maintenance is complete, enable it with `muxcli front-node enable`.";
        return Some(FRONT_NODE_UNUSED.raise(summary).remedy(remedy).expected(true));
    }
    let summary = format!("New invoices have no route hint for {alias}, because {problem}.");
    (!problem.is_empty())
        .then(|| FRONT_NODE_UNUSED.raise(summary).expected(is_interrupted || is_changing(links)))
}

fn no_stream(node: &FrontNodeOverview) -> Finding {
    let cause = outage_cause(&node.outage, node.has_proxy).unwrap_or(NO_HOLDER);
    let effect = if node.disabled { "cannot settle or receive payments" } else { "cannot receive payments" };
    let finding = NO_STREAM.raise(format!("{} {effect}, because {cause}.", node.alias));
    match node.outage.as_str() {
        PROXY_DOWN => finding
            .remedy("Start `muxd proxy` on the node's machine. If it is running, repair the network to it."),
        NODE_DOWN if node.has_proxy => finding.remedy(START_NODE),
        NODE_DOWN => finding
            .remedy("Start the node, and unlock its wallet. If it is running, repair the network to it."),
        _ => finding,
    }
}

/// Reports the failing links to each node, unless the overview already shows that the node has no link at all.
fn of_links(facts: &ClusterFacts<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    for ProbedNode { node, alias, .. } in &facts.nodes {
        let registered = facts.overview.front_nodes.iter().find(|front| front.pub_key[..] == node.0);
        if !facts.overview.quorum || registered.is_some_and(|front| front.link_owner == 0) {
            continue;
        }
        let links = links_to(facts.reports, &node.0);
        let is_expected = is_changing(&links) || registered.is_some_and(|front| front.in_maintenance);
        for (id, link) in &links {
            if link.holds_stream || link.is_standby || link.last_error.is_empty() {
                continue;
            }
            let summary = if registered.is_some() {
                format!(
                    "Replica {id} could not take over the link to {alias}, because it cannot use that node."
                )
            } else {
                format!("{alias} receives no payments yet, because replica {id} cannot use it.")
            };
            let finding = LINK_DOWN.raise(summary).about_replica(*id).about(Label::Node, alias);
            found.push(finding.detail(&link.last_error).critical(registered.is_none()).expected(is_expected));
        }
    }
    found
}

/// Reports the endpoints to which the called replica could not fail over.
fn of_endpoints(context: &Context, facts: &ClusterFacts<'_>) -> Vec<Finding> {
    let id = context.consensus.status().borrow().id;
    let mut found = Vec::new();
    for ProbedNode { alias, faulty_endpoints, .. } in &facts.nodes {
        for (address, why) in faulty_endpoints {
            let summary = format!(
                "Replica {id} could not follow a failover of {alias}, because it cannot use the endpoint {address}."
            );
            found.push(LINK_DOWN.raise(summary).about_replica(id).about(Label::Node, alias).detail(why));
        }
    }
    found
}

fn unchecked(cluster: &GetOverviewResponse, probed: &[ProbedNode]) -> Vec<Finding> {
    let is_resting = |front: &FrontNodeOverview| front.in_maintenance && front.link_owner == 0;
    let mut found = Vec::new();
    for ProbedNode { node, alias, proxy, .. } in probed {
        if let ProxyProbe::Failed(why) = proxy
            && !cluster.front_nodes.iter().any(|front| front.pub_key[..] == node.0 && is_resting(front))
        {
            let summary = format!(
                "The proxy, channels, permissions and journal of {alias} were not checked, because this replica cannot \
                 query them."
            );
            found.push(NODE_UNCHECKED.raise(summary).about(Label::Node, alias).detail(why));
        }
    }
    for front in &cluster.front_nodes {
        let alias = &front.alias;
        if is_resting(front) {
            let summary = format!("{alias} was not checked, because it is down for maintenance.");
            let finding = NODE_IN_MAINTENANCE.raise(summary).about(Label::Node, alias);
            let may_have_running_proxy = front.has_proxy && front.outage != PROXY_DOWN;
            found.push(if may_have_running_proxy {
                finding.about(Label::Cause, "behind_proxy")
            } else {
                finding
            });
        } else if !probed.iter().any(|one| front.pub_key[..] == one.node.0) {
            let summary = format!("{alias} was not checked, because this replica has no link to it.");
            let remedy = "Give this replica the node's join file or configuration, or query another replica.";
            found.push(NODE_UNCHECKED.raise(summary).about(Label::Node, alias).remedy(remedy));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use muxd_replica::link::JournalView;

    fn failing() -> LinkReport {
        LinkReport { last_error: "GetState failed".into(), ..Default::default() }
    }

    #[test]
    fn a_node_without_a_link_names_what_is_down_and_has_the_error_as_its_detail() {
        let unreachable = LinkReport { is_unreachable: true, ..failing() };
        let node_down = LinkReport { is_node_down: true, ..failing() };
        for (second, has_proxy, cause, remedy) in [
            (&unreachable, true, "no replica can reach its proxy.", "Start `muxd proxy`"),
            (&node_down, true, "its proxy is running but cannot use the node.", "Start the node"),
            (&unreachable, false, "the node is unreachable, locked or starting.", "Start the node"),
            (&failing(), true, "no replica holds its interceptor stream.", "Follow the advice"),
        ] {
            let links = [(1, &unreachable), (2, second)];
            let node = FrontNodeOverview {
                has_proxy,
                outage: outage(&links, has_proxy).into(),
                ..Default::default()
            };
            let found = of_stream(&node, &links, false, false).unwrap().alarm;
            assert!(found.summary.ends_with(cause) && found.remedy.starts_with(remedy), "{found:?}");
            assert!(found.detail == "GetState failed" && !found.expected, "{found:?}");
        }
    }

    #[test]
    fn a_missing_stream_is_expected_while_any_link_is_changing() {
        let (old, new) = (failing(), LinkReport { is_changing: true, ..Default::default() });
        assert!(
            of_stream(&FrontNodeOverview::default(), &[(1, &old), (2, &new)], false, false)
                .unwrap()
                .alarm
                .expected
        );
    }

    #[test]
    fn a_stream_that_is_held_without_a_session_counts_as_missing() {
        let holder = LinkReport { holds_stream: true, ..Default::default() };
        for (disabled, has_session, is_interrupted, entry) in [
            (false, false, false, &NO_STREAM),
            (true, false, false, &NO_STREAM),
            (false, false, true, &NO_STREAM),
            (false, true, false, &FRONT_NODE_UNUSED),
        ] {
            let problem = "it is not synced to the chain".into();
            let node = FrontNodeOverview { link_owner: 1, disabled, problem, ..Default::default() };
            let found = of_stream(&node, &[(1, &holder)], has_session, is_interrupted).unwrap();
            assert!(found.is(entry) && found.alarm.expected == is_interrupted, "{found:?}");
        }
    }

    #[test]
    fn a_disabled_node_that_is_down_is_a_fault_unless_it_is_in_maintenance() {
        for in_maintenance in [false, true] {
            let node =
                FrontNodeOverview { disabled: true, in_maintenance, has_proxy: true, ..Default::default() };
            let found = of_stream(&node, &[(1, &failing())], false, false).unwrap();
            assert_eq!((found.is(&NO_STREAM), found.alarm.expected), (!in_maintenance, in_maintenance));
            let cluster = GetOverviewResponse { front_nodes: vec![node], ..Default::default() };
            let skipped = unchecked(&cluster, &[]).remove(0);
            assert_eq!(skipped.is(&NODE_IN_MAINTENANCE), in_maintenance);
            assert_eq!(skipped.alarm.subject.contains_key("cause"), in_maintenance);
        }
    }

    #[test]
    fn a_registered_node_without_a_link_at_this_replica_is_unchecked() {
        let front = FrontNodeOverview { pub_key: vec![2_u8; 33].into(), ..Default::default() };
        let cluster = GetOverviewResponse { front_nodes: vec![front], ..Default::default() };
        assert!(unchecked(&cluster, &[])[0].is(&NODE_UNCHECKED));
        let direct = ProbedNode {
            node: NodePubkey([2; 33]),
            alias: "alice".into(),
            journal: JournalView::Absent,
            proxy: ProxyProbe::Absent,
            faulty_endpoints: Vec::new(),
        };
        assert!(unchecked(&cluster, &[direct]).is_empty());
    }
}
