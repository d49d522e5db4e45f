//! The quorum, and the health of each replica.

use super::*;

entries! {
    // The query's second clause fires if replicas reported metrics within the last hour, but none does now.
    NO_QUORUM = Entry::critical("MuxNoQuorum", &[Area::Replicas], "Start the stopped replicas, or repair the network between them.")
        .alert(30, &[], "{job}: the cluster has no quorum and cannot accept new payments")
        .query(
            "max by (job, namespace) (mux_raft_has_quorum) == 0
            or group by (job, namespace) (last_over_time(mux_raft_has_quorum[1h])) unless group by (job, namespace) (mux_raft_has_quorum)",
        );

    // Older versions do not report mux_raft_members. For them, the query counts the peers of a replica and adds one.
    REPLICA_MISSING = Entry::warning(
        "MuxReplicaMissing",
        &[Area::Replicas],
        "Check its process and log output. Once it runs and reaches the leader, it catches up by itself.",
    )
    .alert(5 * MINUTE, &[], "{job}: a replica is not ready; another failure may stop the cluster")
    .query(
        "sum by (job, namespace) (mux_ready) < (max by (job, namespace) (mux_raft_members)
        or 1 + max by (job, namespace) (count by (job, namespace, instance) (mux_raft_replication_lag_entries)))",
    );

    STATE_DIFFERS = Entry::critical(
        "MuxStateDiffers",
        &[Area::Replicas],
        "Keep its data directory as evidence, and replace the replica with one that has an empty disk.",
    )
    .needs(&[Need::Reports])
    .alert(0, &[Label::Replica], "{job}: the state of replica {peer} has diverged, and the leader ordered it to stop")
    .old_query(
        "(max by (job, namespace, peer) (mux_state_differs) > 0)
        * on (job, namespace, peer) group_left (instance) topk by (job, namespace, peer) (1, last_over_time(mux_replica_info[1d]))
        or on (job, namespace, peer) (max by (job, namespace, peer) (mux_state_differs) > 0)",
    );

    // The query covers the proxies.
    LOG_LINES_DROPPED = Entry::warning(
        "MuxLogLinesDropped",
        &[Area::Replicas],
        "Check the program that collects its log output, and the free disk space for the logs.",
    )
    .needs(&[Need::Reports])
    .alert_of_each_replica(0, "{job}: {instance} dropped {kind} lines")
    .query("increase(mux_dropped_log_lines_total[10m]) > 0 unless on (job, namespace, instance) mux_ready");

    CHECKS_STOPPED = Entry::warning("MuxChecksStopped", &[Area::Replicas], "Keep the replica's log output, and restart it.")
        .source(Source::Prometheus)
        .alert(5 * MINUTE, &[], "{job}: {instance} does not run its checks, so alerts may be missing")
        .query(
            r#"group by (job, namespace, instance) (mux_build_info{version!~"0[.][0-8][.].*"})
            unless on (job, namespace, instance) changes(mux_alarm_checks_total[5m]) > 0"#,
        );

    // Like LND, the LND-compatible services return Unknown for invalid requests, so that code is not counted for them.
    API_FAILS = Entry::warning("MuxApiFails", &[Area::Replicas], "Find the failing methods and codes on the Payments dashboard.")
        .source(Source::Prometheus)
        .alert(5 * MINUTE, &[], "{job}: {{ $value | humanizePercentage }} of API calls are failing")
        .query(
            r#"sum by (job, namespace) (
            rate(mux_grpc_server_handled_total{code=~"Unavailable|Aborted|Internal|DataLoss|DeadlineExceeded"}[5m])
            or rate(mux_grpc_server_handled_total{code="Unknown",method!~"(lnrpc|invoicesrpc)[.].*"}[5m]))
            / sum by (job, namespace) (rate(mux_grpc_server_handled_total{code!="Cancelled"}[5m])) > 0.05"#,
        );

    // Each of these conditions delays responses and can cause leader elections.
    SLOW = Entry::warning("MuxSlow", &[Area::Replicas], "Give the replica a faster disk or network.")
        .source(Source::Prometheus)
        .alert(10 * MINUTE, &[], "{job}: Raft commits are delayed by the {what} ({peer})")
        .query(
            r#"label_replace(histogram_quantile(0.99, sum by (job, namespace, instance, le) (rate(mux_log_fsync_duration_seconds_bucket[5m]))) > 0.5, "what", "disk", "", "")
            or label_replace((histogram_quantile(0.99, sum by (job, namespace, peer, le) (rate(mux_raft_peer_round_trip_seconds_bucket[5m]))) > 0.15)
            * on (job, namespace, peer) group_left (instance) topk by (job, namespace, peer) (1, last_over_time(mux_replica_info[1d]))
            or on (job, namespace, peer) (histogram_quantile(0.99, sum by (job, namespace, peer, le) (rate(mux_raft_peer_round_trip_seconds_bucket[5m]))) > 0.15),
            "what", "network", "", "")
            or label_replace(max by (job, namespace) (increase(mux_raft_elections_total[15m])) > 5, "what", "elections", "", "")"#,
        );

    API_UNREACHABLE = Entry::warning(
        "MuxApiUnreachable",
        &[Area::Replicas],
        "Check that muxd runs there, and read its log output. Check the address and --tls-cert, and list every replica in --rpc.",
    )
    .source(Source::Doctor);

    API_REFUSES = Entry::unchecked(
        "MuxApiRefuses",
        &[Area::Replicas],
        &[],
        "Use this cluster's admin or read-only macaroon, and a replica at version 0.8.0 or later.",
    )
    .source(Source::Doctor);

    CLUSTER_UNCHECKED = Entry::unchecked("MuxClusterUnchecked", &[], &[Need::Quorum], "Restore the quorum, and check again.");

    REPLICA_UNCHECKED = Entry::unchecked(
        "MuxReplicaUnchecked",
        &[],
        &[Need::Reports],
        "Make sure that it is running, reachable, and at version 0.8.0 or later.",
    );
}

pub(super) const CHECKS: &[Check] = &[
    Check::Cluster(|_, facts| of_cluster(facts)),
    Check::Metric("mux_state_differs", Condition::Above(0.0), |peer, _| {
        let summary = format!("The leader ordered replica {peer} to stop, because its state has diverged.");
        STATE_DIFFERS.raise(summary).about(Label::Replica, peer)
    }),
    Check::Metric("mux_dropped_log_lines_total", Condition::Rose, |kind, id| {
        let summary =
            format!("Replica {id} dropped {kind} lines, because its standard error did not accept them.");
        LOG_LINES_DROPPED.raise(summary).about_replica(id).about(Label::Kind, kind)
    }),
];

fn of_cluster(facts: &ClusterFacts<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    if !facts.overview.quorum {
        found.push(NO_QUORUM.raise("This replica cannot decide payments, because it has no quorum.".into()));
        let summary =
            "Clocks, front nodes, liquidity, payments and webhooks cannot be checked without a quorum.";
        found.push(CLUSTER_UNCHECKED.raise(summary.into()));
    }
    for replica in &facts.overview.replicas {
        let id = replica.id;
        if !replica.ready {
            let state = if replica.reachable { "not ready" } else { "unreachable" };
            let finding = REPLICA_MISSING.raise(format!("Replica {id} is {state}.")).about_replica(id);
            found.push(finding.expected(facts.restarting.contains(&id)));
        }
        // Every complete report has the free disk space.
        if replica.disk_free_bytes.is_none() {
            let summary =
                format!("Replica {id} sent no complete report on its disk, certificates and permissions.");
            found.push(REPLICA_UNCHECKED.raise(summary).about_replica(id));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::mux::v1::ReplicaOverview;

    #[test]
    fn a_missing_replica_is_expected_only_if_it_is_restarting() {
        let replicas =
            [1, 2].map(|id| ReplicaOverview { id, disk_free_bytes: Some(1), ..Default::default() });
        let overview = GetOverviewResponse { quorum: true, replicas: replicas.into(), ..Default::default() };
        let reports = Reports::new();
        let facts = ClusterFacts {
            overview: &overview,
            reports: &reports,
            nodes: Vec::new(),
            restarting: [2].into(),
        };
        let found: Vec<_> =
            of_cluster(&facts).iter().map(|one| (one.is(&REPLICA_MISSING), one.alarm.expected)).collect();
        assert_eq!(found, [(true, false), (true, true)]);
    }
}
