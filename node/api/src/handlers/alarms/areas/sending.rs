//! Outgoing payments, the nodes that make them, and their budgets.

use super::*;

entries! {
    // A replica counts a payment after two minutes without confirmation from its front node.
    PAYMENT_IN_DOUBT = Entry::critical(
        "MuxPaymentInDoubt",
        &[Area::Payments],
        "Reconnect the node that the Sending page names. If it is lost for good, use `muxcli payment resolve`.",
    )
    .needs(&[Need::Quorum, Need::Reports])
    .alert(MINUTE, &[], "{job}: an outgoing payment is in doubt")
    .old_query("max by (job, namespace) (mux_outgoing_payments_in_doubt) > 0");

    NODE_CANNOT_PAY = Entry::warning(
        "MuxNodeCannotPay",
        &[Area::Nodes],
        "Check the node's bitcoind or btcd. The node is used again as soon as it responds.",
    )
    .needs(&[Need::Reports])
    .alert(MINUTE, &[], "{job}: a paying node gets no new payments; muxcli status gives the cause")
    .old_query("max by (job, namespace) (mux_outgoing_stalled_nodes) > 0");

    PAYMENT_STUCK = Entry::warning("MuxPaymentStuck", &[Area::Payments], "Find the payment with `muxcli payment list`, and check its front node.")
        .source(Source::Prometheus)
        .alert(5 * MINUTE, &[], "{job}: an outgoing payment has been in flight for more than an hour")
        .query("max by (job, namespace) (mux_outgoing_oldest_in_flight_seconds) > 3600");

    SENDING_NEEDS_RECONCILIATION = Entry::warning(
        "MuxSendingNeedsReconciliation",
        &[Area::Payments],
        "Stop the replicas of the original cluster, and run `muxcli payment reconcile`.",
    )
    .alert(5 * MINUTE, &[], "{job}: sending is off until you reconcile the outgoing payments after the restore")
    .old_query("max by (job, namespace) (mux_outgoing_needs_reconciliation) > 0");

    // A revoked budget has a limit of 0.
    BUDGET_NEARLY_USED = Entry::warning(
        "MuxBudgetNearlyUsed",
        &[Area::Payments],
        "Check its payments on the Sending page. If you expected them, raise the limit with `muxcli budget set`.",
    )
    .needs(&[Need::Quorum])
    .alert(5 * MINUTE, &[Label::RootKey], "{job}: the budget of root key {root_key} has used more than 90% of its limit per day")
    .old_query("max by (job, namespace, root_key) (mux_budget_used_msat / (mux_budget_day_max_msat > 0)) > 0.9");
}

pub(super) const CHECKS: &[Check] = &[
    Check::Metric("mux_outgoing_payments_in_doubt", Condition::Above(0.0), |_, _| {
        PAYMENT_IN_DOUBT.raise("A front node has not confirmed an outgoing payment for two minutes.".into())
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
            let summary =
                format!("The budget of root key {root_key} has used more than 90% of its limit per day.");
            BUDGET_NEARLY_USED.raise(summary).about(Label::RootKey, root_key)
        },
    ),
    Check::Replica(|context, _| of_paying_nodes(context)),
];

fn of_paying_nodes(context: &Context) -> Vec<Finding> {
    let nodes = context.sender.nodes().map_or_else(Vec::new, |nodes| nodes.status(context.consensus.state()));
    let mut found = Vec::new();
    for node in nodes.iter().filter(|node| !node.problem.is_empty()) {
        let summary = format!("{} gets no new outgoing payments, because {}.", node.alias, node.problem);
        found.push(NODE_CANNOT_PAY.raise(summary).about(Label::Node, &node.alias));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use muxd_replica::telemetry::recent::MetricValues;

    #[test]
    fn sending_alarms_cover_payments_in_doubt_reconciliation_and_nearly_used_budgets() {
        let now = MetricValues::parse(
            "mux_outgoing_payments_in_doubt 2\n\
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
            ["MuxPaymentInDoubt", "MuxSendingNeedsReconciliation", "MuxBudgetNearlyUsed"]
        );
        assert_eq!(found[2].alarm.subject["root_key"], "7");
    }
}
