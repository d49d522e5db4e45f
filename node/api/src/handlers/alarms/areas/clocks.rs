//! The clocks of the replicas and the front nodes, and the cluster's time.

use super::*;
use mux_raft::consensus::HandshakeFailure;
use std::collections::BTreeSet;

pub(super) const CORRECT_CLOCK: &str =
    "Correct the clock on that replica's host, and enable NTP. No restart is needed.";

entries! {
    CLOCK_WRONG = Entry::warning("MuxClockWrong", &[Area::Clocks], CORRECT_CLOCK)
        .needs(&[Need::Quorum, Need::Reports])
        .alert(5 * MINUTE, &[Label::Replica], "{job}: the clock of replica {peer} is wrong");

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
        let summary = format!(
            "Replica {peer} may be unable to send payments or to stay the leader, because its clock differs from the \
             leader's by more than 10 seconds."
        );
        CLOCK_WRONG.raise(summary).about(Label::Replica, peer)
    }),
    Check::Cluster(|_, facts| of_handshakes(facts)),
    Check::Metric("mux_time_ahead_seconds", Condition::Above(30.0), |_, _| {
        let summary = "New invoices and payments may be dated in the future, because the cluster's time is ahead of \
                       the replicas' clocks.";
        TIME_WRONG.raise(summary.into())
    }),
    Check::Metric("mux_time_ahead_seconds", Condition::Below(-30.0), |_, _| {
        let summary = "Invoices may expire late or be refused, because the cluster's time is behind the replicas' \
                       clocks, and the front nodes do not confirm them.";
        TIME_WRONG.raise(summary.into())
    }),
    Check::Metric("mux_front_node_clock_skew_seconds", Condition::Above(30.0), |node, _| {
        let summary = format!(
            "{node} cannot confirm the time after an outage, because its clock differs from the replicas' clocks."
        );
        let remedy = "Correct the clock on its host or on the replicas' hosts, and enable NTP.";
        TIME_WRONG.raise(summary).about(Label::Node, node).remedy(remedy)
    }),
];

/// The leader cannot compare a clock that is so wrong that no connection succeeds.
fn of_handshakes(facts: &ClusterFacts<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    for failure in BTreeSet::from_iter(facts.handshakes.values()) {
        if let HandshakeFailure::WrongClock(id) = *failure {
            let summary = format!(
                "Replica {id} cannot connect to the other replicas, because its clock is so wrong that it refuses their \
                 certificates."
            );
            found.push(CLOCK_WRONG.raise(summary).about_replica(id));
        }
    }
    found
}
