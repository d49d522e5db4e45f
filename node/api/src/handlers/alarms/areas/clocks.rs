//! The clocks of the replicas and the front nodes, and the cluster's time.

use super::*;

entries! {
    CLOCK_WRONG = Entry::warning("MuxClockWrong", &[Area::Clocks], "Check the time synchronization on its host.")
        .needs(&[Need::Quorum, Need::Reports])
        .alert(5 * MINUTE, &[Label::Replica], "{job}: the clock of replica {peer} is wrong")
        .old_query(
            "(max by (job, namespace, peer) (mux_raft_clock_differs) > 0)
            * on (job, namespace, peer) group_left (instance) topk by (job, namespace, peer) (1, last_over_time(mux_replica_info[1d]))
            or on (job, namespace, peer) (max by (job, namespace, peer) (mux_raft_clock_differs) > 0)",
        );

    TIME_WRONG = Entry::warning(
        "MuxTimeWrong",
        &[Area::Clocks],
        "Correct the replicas' clocks if they are wrong. Otherwise, run `muxcli cluster confirm-time`.",
    )
    .needs(&[Need::Quorum, Need::Reports])
    .alert(2 * MINUTE, &[], "{job}: the replicas' clocks differ from the cluster's time or a front node's clock");
}

pub(super) const CHECKS: &[Check] = &[
    Check::Metric("mux_raft_clock_differs", Condition::Above(0.0), |peer, _| {
        CLOCK_WRONG.raise(format!("The clock of replica {peer} is wrong.")).about(Label::Replica, peer)
    }),
    Check::Metric("mux_time_ahead_seconds", Condition::Above(30.0), |_, _| {
        let summary = "The cluster's time is ahead of the replicas' clocks. If they are right, new invoices and \
                       payments are dated in the future.";
        TIME_WRONG.raise(summary.into())
    }),
    Check::Metric("mux_time_ahead_seconds", Condition::Below(-30.0), |_, _| {
        let summary = "The replicas' clocks are ahead of the cluster's time, which does not follow them, because \
                       the front nodes do not confirm them.";
        TIME_WRONG.raise(summary.into())
    }),
    Check::Metric("mux_front_node_clock_skew_seconds", Condition::Above(30.0), |node, _| {
        let finding = TIME_WRONG.raise(format!("The clock of {node} differs from the replicas' clocks."));
        let remedy = "Check the time synchronization on its host and on the replicas' hosts.";
        finding.about(Label::Node, node).remedy(remedy)
    }),
];
