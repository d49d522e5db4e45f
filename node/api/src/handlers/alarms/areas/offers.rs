//! The paths through which payers reach the active offers.

use super::nodes::is_changing;
use super::*;
use crate::handlers::shared::replicas::links_to;
use crate::handlers::shared::view::bytes;
use bytes::Bytes;
use mux_proto::mux::v1::OfferPath;
use mux_raft::machine::model::FrontNodeMode;

const FOLLOW_ADVICE: &str =
    "Follow the advice in the detail line. `muxcli offer list` shows the affected offers.";

entries! {
    OFFER_UNREACHABLE = Entry::critical("MuxOfferUnreachable", &[Area::Nodes], FOLLOW_ADVICE)
        .alert(5 * MINUTE, &[], "{job}: payers cannot reach an active offer");

    OFFER_SINGLE_PATH = Entry::warning("MuxOfferSinglePath", &[Area::Nodes], FOLLOW_ADVICE)
        .alert(30 * MINUTE, &[], "{job}: only one path works for an active offer");

    OFFER_PATH_FAILS = Entry::warning("MuxOfferPathFails", &[Area::Nodes], FOLLOW_ADVICE)
        .needs(&[Need::Quorum])
        .alert(30 * MINUTE, &[Label::Node], "{job}: {node} carries no requests for the active offers that name it");
}

pub(super) const CHECKS: &[Check] = &[Check::Cluster(of_cluster), Check::Cluster(of_nodes)];

/// Returns the numbers of offers without a working path and with one, if this replica can answer requests.
pub(in crate::handlers::alarms) fn own_counts(context: &Context) -> Option<(u32, u32)> {
    let health = context.offers.get()?.health();
    let has_quorum = context.consensus.status().borrow().quorum;
    has_quorum.then_some((health.none, health.one))
}

/// Returns the nodes of active offers whose paths are down for this replica.
pub(in crate::handlers::alarms) fn own_failing_paths(context: &Context) -> Vec<Bytes> {
    let Some(messenger) = context.offers.get() else { return Vec::new() };
    messenger.down_nodes().iter().map(|node| bytes(&node.0)).collect()
}

/// Returns what keeps some payers from using the paths of the active offers, and which of their nodes are disabled.
pub(in crate::handlers) fn notes(context: &Context) -> Vec<String> {
    let mut notes = Vec::new();
    for node in context.offers.get().map(|messenger| messenger.named_nodes()).unwrap_or_default() {
        let OfferPath { alias, warnings, .. } = context.offer_path(&node);
        notes.extend(warnings.iter().map(|why| format!("BOLT 12 offers through {alias}: {why}")));
        if context.read_cluster(|state| state.cluster.front_node_mode(&node)) == FrontNodeMode::Disabled {
            notes.push(format!(
                "{alias} is disabled, so it only carries the requests for BOLT 12 offers. To receive through it again, run \
                 `muxcli front-node enable`."
            ));
        }
    }
    notes
}

/// Returns whether the node with this public key is in maintenance, or may just have returned from it.
fn is_excused(facts: &ClusterFacts<'_>, key: &[u8]) -> bool {
    let front = facts.overview.front_nodes.iter().find(|front| front.pub_key[..] == *key);
    front.is_some_and(|front| {
        front.in_maintenance || (front.link_owner != 0 && is_changing(&links_to(facts.reports, key)))
    })
}

/// One replica with a quorum is enough to answer, so the best view counts.
fn of_cluster(context: &Context, facts: &ClusterFacts<'_>) -> Vec<Finding> {
    let Some(own) = context.offers.get().map(|messenger| messenger.health()) else { return Vec::new() };
    let views =
        facts.reports.values().filter_map(|one| one.offers_without_path.zip(one.offers_with_one_path));
    let down: Vec<_> = own.down.iter().map(|node| context.offer_path(node)).collect();
    let is_expected = !down.is_empty() && down.iter().all(|path| is_excused(facts, &path.node));
    let (none, one) = views.min().unwrap_or((own.none, own.one));
    of_paths(none, one, &down, is_expected)
}

fn offers(count: u32) -> String {
    if count == 1 { "1 offer".to_owned() } else { format!("{count} offers") }
}

/// An unreachable offer is a fault even during maintenance.
fn of_paths(none: u32, one: u32, down: &[OfferPath], is_expected: bool) -> Vec<Finding> {
    let mut found = Vec::new();
    if none > 0 {
        found.push(
            OFFER_UNREACHABLE.raise(format!("Payers cannot reach {}, because no path works.", offers(none))),
        );
    }
    if one > 0 {
        let summary =
            format!("The loss of a front node would stop {}, because only one path works.", offers(one));
        found.push(OFFER_SINGLE_PATH.raise(summary).expected(is_expected));
    }
    let causes: Vec<_> = down.iter().map(|path| format!("{}: {}", path.alias, path.problem)).collect();
    let replace =
        "An offer's front nodes cannot change. Replace it with an offer that has several, and disable it.";
    let remedy = if down.is_empty() { replace } else { FOLLOW_ADVICE };
    found.into_iter().map(|finding| finding.detail(&causes.join("; ")).remedy(remedy)).collect()
}

/// Checks the nodes that an active offer names. One that was removed or has no link counts only if payers still try it first.
fn of_nodes(context: &Context, facts: &ClusterFacts<'_>) -> Vec<Finding> {
    let Some(messenger) = context.offers.get().filter(|_| facts.overview.quorum) else { return Vec::new() };
    let (down, blocked, mut found) = (messenger.down_nodes(), messenger.blocked_offers(), Vec::new());
    for node in messenger.named_nodes() {
        let path = context.offer_path(&node);
        let front = facts.overview.front_nodes.iter().find(|front| front.pub_key == path.node);
        let mut views = facts.reports.values().filter(|one| one.offers_without_path.is_some());
        let is_down = front.is_none()
            || (down.contains(&node) && views.all(|one| one.failing_offer_paths.contains(&path.node)));
        // The messages pass, but payers cannot find the node, or their payments would not pass.
        let is_useless =
            messenger.path(&node).is_some_and(|own| own.problem.is_empty()) && !path.problem.is_empty();
        let has_link = front.is_some_and(|front| front.link_owner != 0);
        let (alias, blocked) = (&path.alias, blocked.get(&node).filter(|_| is_down));
        let summary = match blocked {
            Some(count) => format!(
                "Core Lightning payers cannot reach {}, because they try only the path through {alias}, which fails.",
                offers(*count)
            ),
            None if has_link && (is_down || is_useless) => {
                format!("Some payers get no invoice for an offer, because its path through {alias} fails.")
            }
            None => continue,
        };
        let finding = OFFER_PATH_FAILS.raise(summary).about(Label::Node, alias).detail(&path.problem);
        found.push(finding.critical(blocked.is_some()).expected(is_excused(facts, &path.node)));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offers_with_fewer_than_two_paths_raise_an_alarm_and_maintenance_excuses_only_a_single_path() {
        assert!(of_paths(0, 0, &[], false).is_empty());
        let down = [OfferPath { alias: "bob".into(), problem: "no proxy".into(), ..Default::default() }];
        let found = of_paths(1, 2, &down, true);
        assert_eq!(
            found.iter().map(|one| (one.alarm.summary.as_str(), one.alarm.expected)).collect::<Vec<_>>(),
            [
                ("Payers cannot reach 1 offer, because no path works.", false),
                ("The loss of a front node would stop 2 offers, because only one path works.", true),
            ]
        );
        assert!(found[0].is(&OFFER_UNREACHABLE) && found[1].is(&OFFER_SINGLE_PATH));
        assert_eq!(found[0].alarm.detail, "bob: no proxy");
    }
}
