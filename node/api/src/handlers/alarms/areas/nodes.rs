//! The front nodes, and the replicas' links to them.

use super::*;
use mux_proto::mux::v1::FrontNodeOverview;

/// The problem of a node whose links report no error.
pub(in crate::handlers) const NO_HOLDER: &str = "no replica holds its interceptor stream";

entries! {
    // The check needs a quorum, so the query covers a cluster without one. Only a leader reports the old query's metric.
    NO_STREAM = Entry::critical(
        "MuxNoStream",
        &[Area::Nodes],
        "Follow the advice in the link's error. If it has none, check that the node and its proxy are running and \
         reachable, and that its wallet is unlocked.",
    )
    .needs(&[Need::Quorum])
    .alert(0, &[Label::Node], "{job}: no replica holds the interceptor stream of LND {node}, so it fails every new HTLC")
    .delay(10)
    .only(r#"node!="""#)
    .query(
        "max by (job, namespace, node) (max_over_time(mux_lnd_stream_up[30s])) == 0
        and on (job, namespace) max by (job, namespace) (mux_raft_has_quorum) == 0
        unless on (job, namespace, node) mux_front_node_removed == 1",
    )
    .old_query(
        "max by (job, namespace, node) (mux_lnd_stream_missing_seconds) > 10 unless on (job, namespace, node) mux_front_node_removed == 1",
    );

    FRONT_NODE_UNUSED = Entry::warning("MuxFrontNodeUnused", &[Area::Nodes], "Check this LND and its chain backend.")
        .needs(&[Need::Quorum])
        .alert(5 * MINUTE, &[Label::Node], "{job}: the route hints of new invoices omit LND {node}")
        .old_query(
            "max by (job, namespace, node) (mux_front_node_healthy) == 0 unless on (job, namespace, node) mux_front_node_removed == 1",
        );

    LINK_DOWN = Entry::warning(
        "MuxLinkDown",
        &[Area::Nodes],
        "Check that the replica can reach the node's endpoint, and has its current certificate and macaroon.",
    )
    .needs(&[Need::Quorum, Need::Reports, Need::Node])
    .alert(5 * MINUTE, &[Label::Replica, Label::Node], "{job}: replica {peer} cannot use LND {node}");

    NODE_UNCHECKED = Entry::unchecked(
        "MuxNodeUnchecked",
        &[],
        &[Need::Node, Need::Proxy],
        "Check that the node and its proxy are running, and that this replica can reach them.",
    );
}

pub(super) const CHECKS: &[Check] = &[
    Check::Cluster(|_, facts| of_streams(facts.overview)),
    Check::Cluster(|_, facts| of_links(facts)),
    Check::Cluster(|_, facts| unchecked(facts.overview, &facts.nodes)),
];

fn of_streams(cluster: &GetOverviewResponse) -> Vec<Finding> {
    // Without a quorum, the replicas release their streams on purpose.
    if !cluster.quorum {
        return Vec::new();
    }
    let mut found = Vec::new();
    if cluster.front_nodes.iter().all(|node| node.disabled) {
        let summary = "The cluster cannot create invoices, because no front node is registered and enabled.";
        found.push(NO_STREAM.raise(summary.into()).remedy("Add or enable one with `muxcli front-node`."));
    }
    for node in &cluster.front_nodes {
        found.extend(of_stream(node).map(|finding| finding.about(Label::Node, &node.alias)));
    }
    found
}

fn of_stream(node: &FrontNodeOverview) -> Option<Finding> {
    let (alias, problem) = (&node.alias, &node.problem);
    if node.link_owner == 0 {
        let finding = NO_STREAM.raise(format!("{alias} cannot receive payments, because {NO_HOLDER}."));
        Some(if problem == NO_HOLDER { finding } else { finding.detail(problem) })
    } else if node.disabled {
        let summary = format!("New invoices have no route hint for {alias}, because it is disabled.");
        let remedy = "When its maintenance is complete, enable it with `muxcli front-node enable`.";
        Some(FRONT_NODE_UNUSED.raise(summary).remedy(remedy).expected(true))
    } else {
        let summary = format!("New invoices have no route hint for {alias}, because {problem}.");
        (!problem.is_empty()).then(|| FRONT_NODE_UNUSED.raise(summary))
    }
}

/// Reports the failing links to each node, unless the overview already shows that the node has no link at all.
fn of_links(facts: &ClusterFacts<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    for node in &facts.nodes {
        let registered = facts.overview.front_nodes.iter().find(|front| front.pub_key[..] == node.node.0);
        if !facts.overview.quorum || registered.is_some_and(|front| front.link_owner == 0) {
            continue;
        }
        for (id, report) in facts.reports {
            let links = report.links.iter().filter(|link| link.front_node[..] == node.node.0);
            for link in
                links.filter(|link| !link.holds_stream && !link.is_standby && !link.last_error.is_empty())
            {
                let finding = LINK_DOWN.raise(format!("Replica {id} cannot use {}.", node.alias));
                let finding = finding.about_replica(*id).about(Label::Node, &node.alias);
                found.push(finding.detail(&link.last_error).critical(registered.is_none()));
            }
        }
    }
    found
}

fn unchecked(cluster: &GetOverviewResponse, probed: &[ProbedNode]) -> Vec<Finding> {
    let mut found = Vec::new();
    for ProbedNode { alias, proxy, .. } in probed {
        if let ProxyProbe::Failed(why) = proxy {
            let summary =
                format!("The proxy, channels, permissions and journal of {alias} were not checked.");
            found.push(NODE_UNCHECKED.raise(summary).about(Label::Node, alias).detail(why));
        }
    }
    for front in &cluster.front_nodes {
        if !probed.iter().any(|one| front.pub_key[..] == one.node.0) {
            let summary = format!("{} was not checked, because this replica has no link to it.", front.alias);
            let remedy = "Give this replica the node's join file or configuration, or query another replica.";
            found.push(NODE_UNCHECKED.raise(summary).about(Label::Node, &front.alias).remedy(remedy));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::types::NodePubkey;
    use muxd_replica::link::JournalView;

    #[test]
    fn the_error_of_a_node_without_a_link_is_the_detail_and_the_remedy_defers_to_it() {
        let node = FrontNodeOverview { problem: "correct the pubkey".into(), ..Default::default() };
        let found = of_stream(&node).unwrap().alarm;
        assert!(found.detail == "correct the pubkey" && !found.summary.contains("pubkey"), "{found:?}");
        assert!(found.remedy.starts_with("Follow the advice"), "{found:?}");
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
        };
        assert!(unchecked(&cluster, &[direct]).is_empty());
    }
}
