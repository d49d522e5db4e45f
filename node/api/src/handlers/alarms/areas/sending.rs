//! Outgoing payments, the nodes that make them, and their budgets.

use super::*;
use crate::handlers::shared::availability::total_failure;
use mux_raft::types::{ApplicationId, Scope};
use muxd_replica::sending::{Availability, Obstacle, Payer};

entries! {
    // The alert waits as long as for a disabled node. A fault raises the alert of its cause sooner.
    CANNOT_SEND = Entry::critical(
        "MuxCannotSend",
        &[Area::Payments],
        "Run `muxcli payment status` for the cause at each paying node.",
    )
    .needs(&[Need::Quorum])
    .alert(5 * MINUTE, &[], "{job}: outgoing payments fail, because no paying node can pay; muxcli status gives the cause");

    // A replica counts a payment after two minutes without confirmation from its front node.
    PAYMENT_IN_DOUBT = Entry::critical(
        "MuxPaymentInDoubt",
        &[Area::Payments],
        "Run `muxcli payment status` for the front node and the reason, and start or restart that node.",
    )
    .needs(&[Need::Quorum, Need::Reports])
    .alert(MINUTE, &[], "{job}: an outgoing payment is in doubt");

    NODE_CANNOT_PAY = Entry::warning(
        "MuxNodeCannotPay",
        &[Area::Nodes, Area::Payments],
        "Check the node's bitcoind or btcd. The node is used again as soon as it responds.",
    )
    .needs(&[Need::Reports])
    .alert(MINUTE, &[], "{job}: a paying node gets no new payments; muxcli status gives the cause");

    PAYMENT_STUCK = Entry::warning(
        "MuxPaymentStuck",
        &[Area::Payments],
        "Find it with `muxcli payment list --state in-flight`. If its front node still has the HTLC, wait until that is resolved.",
    )
    .needs(&[Need::Quorum])
    .alert(5 * MINUTE, &[], "{job}: an outgoing payment has been in flight for more than an hour");

    SENDING_NEEDS_RECONCILIATION = Entry::warning(
        "MuxSendingNeedsReconciliation",
        &[Area::Payments],
        "Stop the replicas of the original cluster, and run `muxcli payment reconcile`.",
    )
    .alert(5 * MINUTE, &[], "{job}: sending is off until you reconcile the outgoing payments after the restore");

    // A revoked budget has a limit of 0.
    BUDGET_NEARLY_USED = Entry::warning(
        "MuxBudgetNearlyUsed",
        &[Area::Payments],
        "If you expected its payments, raise the limit with `muxcli budget set`.",
    )
    .needs(&[Need::Quorum])
    .alert(5 * MINUTE, &[Label::RootKey], "{job}: the budget of root key {root_key} has used more than 90% of its limit per day");

    SENDABLE_LOW = Entry::warning(
        "MuxSendableLow",
        &[Area::Liquidity, Area::Payments],
        "Add outbound liquidity to a paying node, which `muxcli hints` shows, or lower the budget's limit per payment.",
    )
    .needs(&[Need::Quorum])
    .alert(5 * MINUTE, &[], "{job}: no paying node has the outbound liquidity for two payments that a budget allows");

    SENDING_UNCHECKED = Entry::unchecked(
        "MuxSendingUnchecked",
        &[Area::Payments],
        &[],
        "Check again in a few seconds.",
    );
}

pub(super) const CHECKS: &[Check] = &[
    Check::Metric("mux_outgoing_payments_in_doubt", Condition::Above(0.0), |_, _| {
        let summary = "An outgoing payment stays in flight, because its front node has not confirmed it for two minutes.";
        PAYMENT_IN_DOUBT.raise(summary.into())
    }),
    Check::Metric("mux_outgoing_oldest_in_flight_seconds", Condition::Above(3_600.0), |_, _| {
        let summary =
            "Funds stay locked, because an outgoing payment has been in flight for more than an hour.";
        PAYMENT_STUCK.raise(summary.into())
    }),
    Check::Metric("mux_outgoing_needs_reconciliation", Condition::Above(0.0), |_, _| {
        let summary =
            "Sending is off, because the cluster was restored from a backup that may lack payments.";
        SENDING_NEEDS_RECONCILIATION.raise(summary.into())
    }),
    Check::Metric(
        "mux_budget_used_msat",
        Condition::ShareOf("mux_budget_day_max_msat", 0.9),
        |root_key, _| {
            let payer = match root_key.parse().ok().and_then(ApplicationId::of_budget_key) {
                Some(id) => format!("application {id}"),
                None => format!("root key {root_key}"),
            };
            let summary = format!(
                "Payments of {payer} may fail, because its budget has used more than 90% of its limit per day."
            );
            BUDGET_NEARLY_USED.raise(summary).about(Label::RootKey, root_key)
        },
    ),
    Check::Replica(|context, _| {
        context.sender.availability(Scope::Cluster).payers.iter().filter_map(of_payer).collect()
    }),
    Check::Cluster(|context, _| {
        let has_paid = context.read_cluster(|state| state.sending.sending_totals().succeeded > 0);
        of_cluster(&context.sender.availability(Scope::Cluster), has_paid)
    }),
];

/// Reports a node that answers calls, but cannot pay.
fn of_payer(payer: &Payer) -> Option<Finding> {
    let (alias, obstacle) = (&payer.node.alias, payer.obstacle?);
    // The first three have alarms of their own. The others are limits, which matter only if no other node can pay.
    let others = [
        Obstacle::Disabled,
        Obstacle::Unreachable,
        Obstacle::Fenced,
        Obstacle::CapReached,
        Obstacle::NoLiquidity,
    ];
    if others.contains(&obstacle) {
        return None;
    }
    let finding =
        NODE_CANNOT_PAY.raise(format!("{alias} gets no new outgoing payments, because {obstacle}."));
    let finding = finding.about(Label::Node, alias).detail(&payer.error);
    Some(finding.remedy(remedy(obstacle)).expected(payer.is_routine))
}

/// Reports what the headline says, unless another alarm names the cause. Until its first payment, a cluster may still be
/// waiting for its outbound liquidity.
fn of_cluster(availability: &Availability, has_paid: bool) -> Vec<Finding> {
    let (payers, mut found) = (&availability.payers, Vec::new());
    if availability.halt.is_some() {
        return found;
    }
    let is_new = !has_paid && payers.iter().all(|payer| payer.obstacle == Some(Obstacle::NoLiquidity));
    let first = payers.iter().min_by_key(|payer| payer.is_routine);
    if !is_new
        && let Some(summary) = total_failure(payers)
        && let Some(Payer { obstacle: Some(obstacle), is_routine, error, .. }) = first
    {
        found.push(CANNOT_SEND.raise(summary).detail(error).remedy(remedy(*obstacle)).expected(*is_routine));
    }
    if let Some(msat) = availability.low_liquidity_msat() {
        found.push(SENDABLE_LOW.raise(format!(
            "Outgoing payments may soon fail, because no paying node has more than {} sat of outbound liquidity, and a budget \
             allows {} sat in two payments.",
            msat / 1_000,
            availability.demand_msat / 1_000
        )));
    }
    for Payer { node, error, .. } in payers.iter().filter(|payer| payer.is_unchecked()) {
        let summary = format!("The paying macaroon and the cap of {} were not checked.", node.alias);
        found.push(SENDING_UNCHECKED.raise(summary).about(Label::Node, &node.alias).detail(error));
    }
    found
}

fn remedy(obstacle: Obstacle) -> &'static str {
    match obstacle {
        Obstacle::Disabled => {
            "When its maintenance is complete, enable the node with `muxcli front-node enable`."
        }
        Obstacle::Unreachable => "Start the node and its proxy, or repair the network to them.",
        Obstacle::NotLnd => "Remove the node's [[paying_nodes]] block from muxd.toml on every replica.",
        Obstacle::Fenced => "Stop the cluster that you do not want.",
        Obstacle::Stalled => NODE_CANNOT_PAY.remedy,
        Obstacle::ClockAhead => "Check the time synchronization on the hosts of the node and the replicas.",
        Obstacle::MacaroonUnreadable | Obstacle::MacaroonRefused => {
            "Unless you stopped the payouts on purpose, run `muxd setup` on the node's machine, and pass its join file \
             to `muxcli front-node join`. With a [[paying_nodes]] block, replace the file that it names instead."
        }
        Obstacle::NoPayingProxy => {
            "Run `muxd setup --sending` on the node's machine, reload its proxy, and pass the join file to \
             `muxcli front-node join`."
        }
        Obstacle::ProxyMacaroonRefused => {
            "Unless you stopped the payouts on purpose, run `muxd setup` on the node's machine, which bakes a new one."
        }
        Obstacle::CapReached => {
            "If you expected the payments, raise the cap in the node's proxy.toml, and reload the proxy."
        }
        Obstacle::NoLiquidity => "Open or rebalance a channel of the node.",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use muxd_replica::telemetry::recent::MetricValues;

    #[test]
    fn sending_alarms_cover_doubtful_and_stuck_payments_reconciliation_and_nearly_used_budgets() {
        let now = MetricValues::parse(
            "mux_outgoing_payments_in_doubt 2\n\
             mux_outgoing_oldest_in_flight_seconds 3601\n\
             mux_outgoing_needs_reconciliation 1\n\
             mux_budget_used_msat{root_key=\"7\"} 901\n\
             mux_budget_day_max_msat{root_key=\"7\"} 1000\n\
             mux_budget_used_msat{root_key=\"8\"} 900\n\
             mux_budget_day_max_msat{root_key=\"8\"} 1000\n\
             mux_budget_used_msat{root_key=\"9\"} 900\n\
             mux_budget_day_max_msat{root_key=\"9\"} 0\n",
        );
        let found = ReplicaFacts { now, ..Default::default() }.check_metrics(CHECKS);
        assert_eq!(
            found.iter().map(|one| one.alarm.name.as_str()).collect::<Vec<_>>(),
            ["MuxPaymentInDoubt", "MuxPaymentStuck", "MuxSendingNeedsReconciliation", "MuxBudgetNearlyUsed"]
        );
        assert_eq!(found[3].alarm.subject["root_key"], "7");
    }

    fn payer(obstacle: Option<Obstacle>, is_routine: bool) -> Payer {
        Payer { obstacle, is_routine, is_probed: true, ..Default::default() }
    }

    #[test]
    fn a_node_that_refuses_its_macaroon_raises_an_alarm_and_a_disabled_or_stopped_one_none_of_its_own() {
        let refused =
            Payer { error: "verification failed".into(), ..payer(Some(Obstacle::MacaroonRefused), false) };
        let found = of_payer(&refused).unwrap().alarm;
        assert!(found.detail == "verification failed" && !found.expected, "{found:?}");
        assert!(found.remedy.contains("on purpose, run `muxd setup`"), "{found:?}");
        for obstacle in [None, Some(Obstacle::Disabled), Some(Obstacle::Unreachable)] {
            assert_eq!(of_payer(&payer(obstacle, false)), None);
        }
    }

    #[test]
    fn sending_fails_only_if_no_node_can_pay_and_a_fault_takes_precedence_over_maintenance() {
        let (ready, unprobed) = (payer(None, false), Payer::default());
        let disabled = payer(Some(Obstacle::Disabled), true);
        let stopped = payer(Some(Obstacle::Unreachable), false);
        let unfunded = payer(Some(Obstacle::NoLiquidity), true);
        for (payers, has_paid, expected) in [
            (vec![], true, None),
            (vec![&ready, &stopped], true, None),
            (vec![&unfunded], false, None),
            (vec![&unfunded], true, Some(("MuxCannotSend", true, "Open"))),
            (vec![&disabled], true, Some(("MuxCannotSend", true, "When"))),
            (vec![&disabled, &stopped], false, Some(("MuxCannotSend", false, "Start"))),
            (vec![&stopped, &unprobed], true, Some(("MuxSendingUnchecked", false, "Check"))),
        ] {
            let availability =
                Availability { payers: payers.into_iter().cloned().collect(), ..Default::default() };
            let all = of_cluster(&availability, has_paid);
            let found = all.first().map(|Finding { alarm, .. }| {
                (alarm.name.as_str(), alarm.expected, alarm.remedy.split(' ').next().unwrap())
            });
            assert_eq!(found, expected, "{availability:?}");
        }
    }
}
