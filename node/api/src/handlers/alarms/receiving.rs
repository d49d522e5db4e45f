//! The headline that says whether the cluster can receive payments.

use super::areas::{backups, disks, liquidity, offers, proxies};
use super::{Entry, Finding, Label, Severity};
use crate::handlers::shared::context::Context;
use mux_proto::mux::v1::{GetOverviewResponse, Headline};
use mux_raft::machine::State;
use mux_raft::machine::books::disk_space::DiskStage;

/// The alarms under which some payments fail, with that effect.
const LIMITS: [(&Entry, &str); 6] = [
    (&disks::DISK_RESERVE, "some new invoices are refused for lack of disk space"),
    (&backups::RESTORE_INCOMPLETE, "some invoices from before the restore cannot be paid yet"),
    (&liquidity::RECEIVABLE_LOW, "inbound liquidity is low"),
    (&proxies::CHANNEL_JAMMED, "a channel is jammed"),
    (&offers::OFFER_UNREACHABLE, "an offer is unreachable"),
    (&offers::OFFER_PATH_FAILS, "some payers cannot reach an offer"),
];

pub(super) fn headline(context: &Context, overview: &GetOverviewResponse, findings: &[Finding]) -> Headline {
    let is_full = context.read_cluster(|state| state.books.disk_stage()) == DiskStage::NoPayments;
    let is_below_floor = overview.quorum && !context.read_cluster(State::takes_new_work);
    let cause =
        is_below_floor.then_some(mux_raft::floor::CAUSE).or_else(|| is_full.then_some("disk space is low"));
    let refusal = context.consensus.suspension().or_else(|| cause.map(str::to_owned));
    let (state, text) = judge(overview, findings, refusal.as_deref());
    Headline { state: state.to_owned(), text }
}

/// Returns the state and the text. `refusal` is why the cluster takes no new payments, if it does not.
fn judge(
    overview: &GetOverviewResponse,
    findings: &[Finding],
    refusal: Option<&str>,
) -> (&'static str, String) {
    let down = |cause: &str| ("down", format!("No new payment can arrive, because {cause}."));
    let nodes = &overview.front_nodes;
    let healthy: Vec<_> = nodes.iter().filter(|node| node.healthy).collect();
    if let Some(cause) = refusal {
        return down(cause);
    }
    if !overview.quorum {
        return ("down", "This replica cannot receive payments, because it has no quorum.".to_owned());
    }
    let has = |entry: &Entry| findings.iter().any(|finding| finding.is(entry));
    let voters = overview.replicas.iter().filter(|replica| replica.voter);
    if has(&disks::DISK_STALLED) && voters.clone().filter(|voter| voter.ready).count() * 2 <= voters.count() {
        return down("too few replicas have a disk that responds");
    }
    if has(&liquidity::NO_PEERS) {
        return down("every peer of every healthy front node is offline");
    }
    if nodes.is_empty() {
        return down("there is no front node yet");
    }
    if healthy.is_empty() {
        return down("no front node is both healthy and enabled");
    }
    if healthy.iter().all(|node| node.reachable_msat == Some(0)) {
        return down("no healthy front node has inbound liquidity that payers can reach");
    }
    let usable = healthy.iter().filter(|node| node.reachable_msat.is_some_and(|msat| msat > 0)).count();
    if usable == 0 {
        return ("unchecked", "It is unknown whether a front node has inbound liquidity.".to_owned());
    }
    // A disabled node has a problem only if it is down while payments depend on it.
    let unhealthy = nodes.iter().filter(|node| !node.healthy && (!node.disabled || !node.problem.is_empty()));
    let mut limits: Vec<_> = unhealthy.map(|node| format!("{} is unhealthy", node.alias)).collect();
    // Liquidity that would be low after a loss limits nothing now.
    let applies = |finding: &Finding| {
        finding.severity != Severity::Unchecked
            && finding.alarm.subject.get(Label::When.name()).is_none_or(|when| when == liquidity::NOW)
    };
    for (entry, effect) in LIMITS {
        if findings.iter().any(|finding| finding.is(entry) && applies(finding)) {
            limits.push(effect.to_owned());
        }
    }
    let plural = if nodes.len() == 1 { "" } else { "s" };
    let text = format!("Payments can arrive through {usable} of {} front node{plural}", nodes.len());
    if limits.is_empty() {
        ("ok", format!("{text}."))
    } else {
        ("degraded", format!("{text}, but {}.", limits.join(", and ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::mux::v1::FrontNodeOverview;

    /// Each letter is a node: healthy, with zero or unknown liquidity, failing, disabled, or disabled but needed.
    fn cluster(nodes: &str) -> GetOverviewResponse {
        let node = |letter: char| FrontNodeOverview {
            alias: letter.into(),
            healthy: "hzu".contains(letter),
            disabled: "dn".contains(letter),
            problem: if letter == 'n' { "it is down".into() } else { String::new() },
            reachable_msat: (letter != 'u').then_some(u64::from(letter != 'z')),
            ..Default::default()
        };
        GetOverviewResponse {
            quorum: true,
            front_nodes: nodes.chars().map(node).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn receiving_is_ok_only_if_a_healthy_node_has_known_liquidity_and_no_enabled_node_fails() {
        for (nodes, state, part) in [
            ("hh", "ok", "through 2 of 2 front nodes."),
            ("hdz", "ok", "through 1 of 3 front nodes."),
            ("hf", "degraded", "through 1 of 2 front nodes, but f is unhealthy."),
            ("hn", "degraded", "but n is unhealthy."),
            ("uz", "unchecked", "unknown"),
            ("zf", "down", "inbound liquidity"),
            ("fd", "down", "both healthy and enabled"),
            ("", "down", "no front node yet"),
        ] {
            let found = judge(&cluster(nodes), &[], None);
            assert!(found.0 == state && found.1.contains(part), "{nodes}: {found:?}");
        }
    }

    #[test]
    fn healthy_nodes_do_not_hide_a_lost_quorum_a_refusal_or_an_alarm_that_fails_payments() {
        assert_eq!(judge(&GetOverviewResponse { quorum: false, ..cluster("h") }, &[], None).0, "down");
        assert_eq!(judge(&cluster("h"), &[], Some("this cluster is fenced")).0, "down");
        for (when, state) in [(liquidity::NOW, "degraded"), ("after losing one front node", "ok")] {
            let low = liquidity::RECEIVABLE_LOW.raise(String::new()).about(Label::When, when);
            assert_eq!(judge(&cluster("hh"), &[low], None).0, state);
        }
    }
}
