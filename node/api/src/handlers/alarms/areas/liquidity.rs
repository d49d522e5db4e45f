//! The largest payment that the cluster can receive.

use super::*;
use muxd_lightning::invoice::Receivable;
use muxd_replica::link::{Links, NO_CHANNEL, PEERS_OFFLINE};
use std::cmp::Reverse;

/// The value of the label `when` for a payment that would fail at present.
pub(in crate::handlers) const NOW: &str = "now";

entries! {
    // The chart replaces the old query's threshold with monitoring.minReceivableSat.
    RECEIVABLE_LOW = Entry::warning(
        "MuxReceivableLow",
        &[Area::Liquidity],
        "Open or rebalance a channel at a node for which `muxcli hints` shows too little. A new channel may not count until it \
         is announced, after six confirmations.",
    )
    .needs(&[Need::Quorum])
    .alert(30 * MINUTE, &[Label::When], "{job}: the largest receivable payment is below the threshold {when}");

    NO_PEERS = Entry::critical(
        "MuxNoPeers",
        &[Area::Liquidity],
        "Check the front nodes' network and their Lightning port, and `lncli listpeers`.",
    )
    .needs(&[Need::Quorum])
    .alert(2 * MINUTE, &[], "{job}: no payment can arrive, because every peer of every front node is offline");

    LIQUIDITY_UNCHECKED = Entry::unchecked(
        "MuxLiquidityUnchecked",
        &[Area::Liquidity],
        &[],
        "Check again when the node is healthy and has listed its channels.",
    );
}

pub(super) const CHECKS: &[Check] = &[
    Check::Cluster(|context, facts| {
        if has_lost_all_peers(context, facts.overview) {
            let summary =
                "No payment can arrive or leave, because every peer of every healthy front node is offline.";
            return vec![NO_PEERS.raise(summary.into())];
        }
        let min_sat = context.monitoring.get().copied().unwrap_or_default().min_receivable_sat;
        Vec::from_iter(of_liquidity(facts.overview, context.config.invoices.hints, min_sat))
    }),
    Check::Cluster(|_, facts| unchecked(facts.overview)),
];

fn has_lost_all_peers(context: &Context, cluster: &GetOverviewResponse) -> bool {
    let views = context.running_links.get().map(Links::views).unwrap_or_default();
    let reach_of = |key: &[u8]| views.iter().find(|view| view.node.0 == key)?.reach.as_ref();
    let healthy = cluster.front_nodes.iter().filter(|node| cluster.quorum && node.healthy);
    let obstacles: Option<Vec<_>> = healthy.map(|node| reach_of(&node.pub_key)?.obstacle).collect();
    obstacles.is_some_and(|all| {
        all.contains(&PEERS_OFFLINE) && all.iter().all(|one| [PEERS_OFFLINE, NO_CHANNEL].contains(one))
    })
}

/// Checks what an invoice with this many route hints can receive, if the liquidity of every healthy node is known.
fn of_liquidity(cluster: &GetOverviewResponse, hints: usize, min_sat: u64) -> Option<Finding> {
    let healthy = cluster.front_nodes.iter().filter(|node| cluster.quorum && node.healthy);
    let mut amounts = healthy.map(|node| node.reachable_msat).collect::<Option<Vec<u64>>>()?;
    amounts.sort_by_key(|msat| Reverse(*msat));
    let receivable = Receivable::of(amounts.iter().copied().take(hints));
    let cases = [(receivable.all_msat, NOW), (receivable.after_loss_msat, "after losing one front node")];
    // The first case needs one healthy node, and the second needs two.
    let (msat, when) = cases.into_iter().take(amounts.len()).find(|(msat, _)| msat / 1_000 < min_sat)?;
    let summary = format!(
        "The largest receivable payment is {} sat {when}, because payers can reach too little inbound liquidity.",
        msat / 1_000
    );
    Some(RECEIVABLE_LOW.raise(summary).about(Label::When, when))
}

fn unchecked(cluster: &GetOverviewResponse) -> Vec<Finding> {
    let mut found = Vec::new();
    for node in cluster.front_nodes.iter().filter(|node| cluster.quorum && !node.disabled) {
        if !node.healthy || node.reachable_msat.is_none() {
            let cause = if node.healthy { "its channels were not listed" } else { "it is unhealthy" };
            let summary = format!("The amount that {} can receive is unknown, because {cause}.", node.alias);
            found.push(LIQUIDITY_UNCHECKED.raise(summary).about(Label::Node, &node.alias));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::mux::v1::FrontNodeOverview;

    #[test]
    fn known_liquidity_below_the_threshold_raises_an_alarm() {
        let found = |amounts: &[Option<u64>], hints, min_sat| {
            let nodes = amounts.iter().map(|msat| FrontNodeOverview {
                healthy: true,
                reachable_msat: *msat,
                ..Default::default()
            });
            let cluster =
                GetOverviewResponse { quorum: true, front_nodes: nodes.collect(), ..Default::default() };
            of_liquidity(&cluster, hints, min_sat).map(|found| found.alarm.summary)
        };
        assert_eq!(found(&[Some(100_000)], 3, 100), None);
        assert_eq!(found(&[Some(0), None], 3, 100), None);
        assert_eq!(found(&[Some(0)], 3, 0), None);
        assert!(found(&[Some(5_000)], 3, 100).unwrap().contains(" 5 sat now,"));
        assert!(found(&[Some(5_000), Some(100_000)], 3, 100).unwrap().contains("5 sat after losing"));
        assert!(found(&[Some(100_000), Some(100_000)], 1, 100).unwrap().contains(" 0 sat after losing"));
    }
}
