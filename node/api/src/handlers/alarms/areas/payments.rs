//! The incoming payments that need an operator.

use super::*;
use mux_raft::machine::State;
use muxd_replica::telemetry::recent::REPLAYED;

entries! {
    MONEY_AT_STAKE = Entry::critical(
        "MuxMoneyAtStake",
        &[Area::Payments],
        "Search the replicas' log output for ALARM, which names the HTLC, and check that HTLC on its front node.",
    )
    // The check cannot tell a new alarm from a replayed one while the replica starts.
    .query("sum by (job, namespace, alarm) (increase(mux_alarms_total[10m])) > 0")
    .needs(&[Need::Quorum, Need::Reports])
    .alert(0, &[Label::Alarm, Label::Node], "{job}: funds are at risk and a payment needs an operator ({alarm} {node})")
    .only(r#"alarm!="in_doubt""#);

    PAYMENT_NEAR_DEADLINE = Entry::critical(
        "MuxPaymentNearDeadline",
        &[Area::Payments],
        "If `muxcli invoice list --state accepted --oldest-first` shows an invoice, settle or cancel it now.",
    )
    .needs(&[Need::Quorum])
    .alert(MINUTE, &[Label::Node], "{job}: a held payment will fail within ten blocks");
}

pub(super) const CHECKS: &[Check] = &[
    Check::Cluster(|context, _| Vec::from_iter(context.read_cluster(of_restore))),
    Check::Metric(REPLAYED, Condition::Rose, |alarm, _| {
        at_stake(alarm, format!("Funds are at risk, because {} in the last ten minutes.", event(alarm)))
    }),
    Check::Metric("mux_htlc_rescue_alarms_total", Condition::Rose, |node, _| {
        let summary = format!(
            "A payment may be lost, because a settled HTLC at {node} is not final and about to expire."
        );
        let remedy = "Search the replicas' log output for CRITICAL, and follow the advice in that line.";
        at_stake("rescue", summary).about(Label::Node, node).remedy(remedy)
    }),
    Check::Metric("mux_htlc_unconfirmed", Condition::Above(0.0), |node, _| {
        let summary = format!(
            "An invoice cannot finish, because the final resolution of its HTLC at {node} is unknown."
        );
        let remedy = "Find out in LND whether it was paid, and record the result with `muxcli htlc resolve`.";
        at_stake("unconfirmed", summary).about(Label::Node, node).remedy(remedy)
    }),
    Check::Metric("mux_link_unoffered_htlcs", Condition::Above(0.0), |node, _| {
        let summary = format!(
            "A pending HTLC cannot be settled or failed, because {node} no longer delivers it to the interceptor."
        );
        let remedy = "Search the replicas' log output for ALARM, and follow the advice in that line.";
        at_stake("unoffered", summary).about(Label::Node, node).remedy(remedy)
    }),
    Check::Metric("mux_htlc_min_blocks_to_deadline", Condition::Below(10.0), |node, _| {
        let summary = format!(
            "A payment may fail within ten blocks, because an HTLC at {node} is still unresolved near its deadline."
        );
        PAYMENT_NEAR_DEADLINE.raise(summary).about(Label::Node, node)
    }),
    // The cluster fails an undecided set `margin_blocks` before LND would, so the check above may come too late for it.
    Check::Metric("mux_set_min_blocks_to_deadline", Condition::Below(4.0), |_, _| {
        let summary =
            "The cluster cancels a held payment within three blocks, because it is still undecided.";
        PAYMENT_NEAR_DEADLINE.raise(summary.to_owned())
    }),
];

/// Describes a label value of [`REPLAYED`].
fn event(alarm: &str) -> &'static str {
    match alarm {
        "settled_without_decision" => "a front node settled an HTLC without the cluster's decision",
        "decided_part_lost" => "an HTLC of a decided payment or of an accepted hold invoice was lost",
        "unconfirmed" => "the cluster could not prove the final resolution of an HTLC",
        "contradicting_final" => "a front node reported two different final resolutions for one HTLC",
        _ => "a replica logged an alarm about an HTLC",
    }
}

fn at_stake(alarm: &str, summary: String) -> Finding {
    MONEY_AT_STAKE.raise(summary).about(Label::Alarm, alarm)
}

/// This cause fires no alert, because every restore has it for a moment. If it lasts, no replica becomes ready.
fn of_restore(state: &State) -> Option<Finding> {
    let in_doubt = state.restore.restored().map_or(0, |restored| restored.in_doubt.len());
    let summary = format!("Payments wait, because {in_doubt} HTLCs are undetermined after a restore.");
    let remedy = "Connect all front nodes. If one is lost for good, run `muxcli restore accept`.";
    (in_doubt > 0).then(|| at_stake("in_doubt", summary).remedy(remedy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use muxd_replica::telemetry::recent::MetricValues;

    #[test]
    fn gauges_raise_an_alarm_by_their_value_and_counters_by_their_increase() {
        let now = MetricValues::parse(
            "# TYPE mux_htlc_unconfirmed gauge\n\
             mux_htlc_unconfirmed{node=\"alice\"} 1\n\
             mux_htlc_unconfirmed{node=\"bob\"} 0\n\
             mux_htlc_min_blocks_to_deadline{node=\"bob\"} inf\n\
             mux_alarms_total{alarm=\"unconfirmed\"} 4\n\
             mux_alarms_total{alarm=\"decided_part_lost\"} 1\n\
             mux_htlc_rescue_alarms_total{node=\"bob\"} 1\n",
        );
        let earlier = MetricValues::parse("mux_alarms_total{alarm=\"unconfirmed\"} 4");
        let found = ReplicaFacts { now, earlier, ..Default::default() }.check_metrics(CHECKS);
        let subjects =
            found.iter().map(|one| ["alarm", "node"].map(|label| one.alarm.subject[label].as_str()));
        assert_eq!(subjects.collect::<Vec<_>>(), [["rescue", "bob"], ["unconfirmed", "alice"]]);
    }

    #[test]
    fn an_undecided_set_raises_the_alarm_before_its_own_deadline_although_lnds_is_far() {
        for (blocks, is_raised) in [("inf", false), ("4", false), ("3", true)] {
            let now = MetricValues::parse(&format!(
                "mux_set_min_blocks_to_deadline {blocks}\nmux_htlc_min_blocks_to_deadline{{node=\"bob\"}} 21"
            ));
            let found = ReplicaFacts { now, ..Default::default() }.check_metrics(CHECKS);
            assert_eq!(found.iter().any(|one| one.is(&PAYMENT_NEAR_DEADLINE)), is_raised, "{blocks}");
        }
    }
}
