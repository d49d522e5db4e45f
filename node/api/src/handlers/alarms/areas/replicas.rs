//! The quorum, the fault tolerance, and the health of each replica.

use super::certificates::RENEW_ALL;
use super::clocks::CORRECT_CLOCK;
use super::*;
use mux_proto::mux::v1::ReplicaOverview;
use mux_raft::consensus::HandshakeFailure;
use mux_raft::machine::State;
use mux_raft::suspension::AWAITS_PROXIES;
use muxd_replica::link::{FrontNodeView, JournalView, LinkStatus};

entries! {
    // The query also fires while a cluster that should exist reports no metrics. The alert keeps itself firing while the
    // cluster's targets are down. The chart records mux:expected_cluster, because the targets of deleted pods vanish.
    NO_QUORUM = Entry::critical("MuxNoQuorum", &[Area::Replicas], "Start the stopped replicas, or repair the network between them.")
        .alert(30, &[], "{job}: the cluster has no quorum and cannot accept new payments")
        .query(
            r#"max by (job, namespace) (mux_raft_has_quorum) == 0
            or (group by (job, namespace) (mux:expected_cluster or up{job="mux"} or last_over_time(mux_raft_has_quorum[1h])
            or last_over_time(ALERTS{alertname="MuxNoQuorum"}[1h]) and on (job, namespace) up == 0)
            or on () label_replace(absent(mux_raft_has_quorum), "job", "mux", "", ""))
            unless on (job, namespace) mux_raft_has_quorum"#,
        );

    REPLICA_MISSING = Entry::warning(
        "MuxReplicaMissing",
        &[Area::Replicas],
        "Check its process and log output. Once it runs and reaches the leader, it catches up by itself.",
    )
    .alert(5 * MINUTE, &[], "{job}: a replica is not ready; another failure may stop the cluster")
    .query("sum by (job, namespace) (mux_ready) < max by (job, namespace) (mux_raft_members)");

    NO_FAULT_TOLERANCE = Entry::warning(
        "MuxNoFaultTolerance",
        &[Area::Replicas, Area::Zones],
        "Add replicas with `muxd add-replica` and `muxcli member add`. If you want no more, list the present ones in \
         `muxcli member want`.",
    )
    .alert(HOUR, &[], "{job}: the restored cluster has fewer than three voters, so one failure would stop it");

    STATE_DIFFERS = Entry::critical(
        "MuxStateDiffers",
        &[Area::Replicas],
        "Keep its data directory as evidence, and replace the replica with one that has an empty disk.",
    )
    .needs(&[Need::Reports])
    .alert(0, &[Label::Replica], "{job}: the state of replica {peer} has diverged, and the leader ordered it to stop");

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
            r#"group by (job, namespace, instance) (mux_build_info)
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
        "Correct the error in the detail line. Check that muxd runs there, and that --rpc and --tls-cert are right.",
    )
    .source(Source::Doctor);

    API_REFUSES = Entry::unchecked(
        "MuxApiRefuses",
        &[Area::Replicas],
        &[],
        "Use this cluster's admin or read-only macaroon.",
    )
    .source(Source::Doctor);

    CLUSTER_UNCHECKED = Entry::unchecked("MuxClusterUnchecked", &[], &[Need::Quorum], "Restore the quorum, and check again.");

    REPLICA_UNCHECKED = Entry::unchecked(
        "MuxReplicaUnchecked",
        &[],
        &[Need::Reports],
        "Make sure that it is running and reachable.",
    );
}

pub(super) const CHECKS: &[Check] = &[
    Check::Cluster(of_quorum),
    Check::Cluster(|context, facts| {
        let voters = facts.overview.replicas.iter().filter(|replica| replica.voter).count();
        let (is_restored, desired) = context
            .read_cluster(|state| (state.restore.restored().is_some(), state.cluster.members.wanted().len()));
        Vec::from_iter(of_voters(voters, is_restored, desired))
    }),
    Check::Cluster(of_members),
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

/// Returns whether this replica has not joined the cluster yet, or is being removed from it.
fn is_outside(context: &Context, facts: &ClusterFacts<'_>) -> bool {
    let id = context.consensus.status().borrow().id;
    facts.overview.replicas.is_empty()
        || context.read_cluster(|state| state.cluster.members.retired_replicas().contains(&id))
}

fn of_quorum(context: &Context, facts: &ClusterFacts<'_>) -> Vec<Finding> {
    if facts.overview.quorum {
        return Vec::new();
    }
    let raise =
        |cause: &str| NO_QUORUM.raise(format!("This replica cannot decide payments, because {cause}."));
    let waits = context.consensus.status().borrow().waits.clone().unwrap_or_default();
    let finding = if context.consensus.lost_files().is_some() {
        raise("it has lost its files").remedy("Do not stop it yet, and follow the remedy of MuxDataLost.")
    } else if context.consensus.state().suspension().mark().is_some() {
        raise("the cluster is suspended")
            .remedy("Follow the remedy of MuxClusterOutdated or MuxClusterFenced.")
    } else if waits == AWAITS_PROXIES {
        raise("it does not know yet whether its data is the newest")
            .detail(&waits)
            .remedy("Start a front node with its proxy. If its certificate, address or macaroon has changed, repeat its `muxcli front-node join`.")
    } else if let Some(reason) = context.consensus.suspension() {
        raise(&reason).remedy("If two clusters use the node, stop the one that you do not want.")
    } else if let Some(failure) = facts.handshakes.values().min() {
        let (cause, remedy) = explain(*failure);
        raise(&format!("it has no quorum: {cause}")).remedy(remedy)
    } else if is_outside(context, facts) {
        let remedy = "If it is new, start the other replicas, or add it with `muxcli member add`.";
        raise("it is not a member of a cluster").remedy(remedy).detail(&waits).expected(true)
    } else {
        raise("it has no quorum").detail(&waits)
    };
    let summary = "Clocks, front nodes, liquidity, payments and webhooks cannot be checked without a quorum.";
    let deadline = context.read_cluster(earliest_hold_deadline).map(|height| {
        NO_QUORUM.raise(format!("An accepted hold invoice must be settled before block {height}.")).remedy(
            "If the quorum cannot return by then, restore from this replica: see \"A majority of the disks\" in the runbook.",
        )
    });
    let links = if waits == AWAITS_PROXIES { of_awaited_links(context) } else { Vec::new() };
    [finding]
        .into_iter()
        .chain(links)
        .chain(deadline)
        .chain([CLUSTER_UNCHECKED.raise(summary.into())])
        .collect()
}

/// Says why each front node's proxy has not confirmed the cluster's data.
fn of_awaited_links(context: &Context) -> Vec<Finding> {
    let Some(links) = context.running_links.get() else { return Vec::new() };
    let explain = |(status, view): (LinkStatus, FrontNodeView)| {
        let why = match (status.last_error, view.journal, view.client) {
            (Some(error), ..) | (None, JournalView::Failing(error), _) => error,
            (None, _, Some(_)) => "it has shown no record of this cluster".into(),
            (None, _, None) => "the replica is still connecting".into(),
        };
        let summary = format!("The proxy of {} has not confirmed the cluster's data.", view.alias);
        NO_QUORUM.raise(summary).detail(&why).remedy("Correct the error in the detail line.")
    };
    links.status().into_iter().zip(links.views()).map(explain).collect()
}

fn earliest_hold_deadline(state: &State) -> Option<u32> {
    let sets = state
        .receiving
        .accepted_sets()
        .filter(|invoice| invoice.needs_preimage())
        .flat_map(|invoice| &invoice.set);
    sets.flat_map(|set| &set.parts)
        .filter_map(|key| Some(state.sets().htlc_deadline(state.receiving.htlc(key)?)))
        .min()
}

fn of_members(context: &Context, facts: &ClusterFacts<'_>) -> Vec<Finding> {
    let (mut found, is_outside) = (Vec::new(), is_outside(context, facts));
    for replica in &facts.overview.replicas {
        let id = replica.id;
        if !replica.ready {
            let is_routine = is_outside || facts.restarting.contains(&id);
            found.push(missing(replica, facts.handshakes.get(&id).copied(), is_routine).about_replica(id));
        }
        // Every complete report has the free disk space.
        if replica.disk_free_bytes.is_none() {
            let summary = format!(
                "The disk, certificates and permissions of replica {id} were not checked, because it sent no complete \
                 report."
            );
            found.push(REPLICA_UNCHECKED.raise(summary).about_replica(id));
        }
    }
    found
}

/// A failed handshake shows that the replica runs again, so no restart explains it.
fn missing(replica: &ReplicaOverview, handshake: Option<HandshakeFailure>, is_routine: bool) -> Finding {
    let id = replica.id;
    if let Some((cause, remedy)) = handshake.map(explain) {
        let summary = format!("This replica cannot connect to replica {id}, because {cause}.");
        return REPLICA_MISSING.raise(summary).remedy(remedy);
    }
    let state = if replica.reachable { "catching up or shutting down" } else { "unreachable" };
    // No quorum depends on a learner, and one that replays the log may be too busy to respond.
    let is_joining = !replica.voter;
    // This replica still gets the leader's heartbeats, so only the report is late. A lost leader soon loses its role.
    let is_late = replica.leader && !replica.reachable;
    let summary = format!("The cluster cannot rely on replica {id}, because it is {state}.");
    REPLICA_MISSING.raise(summary).expected(is_routine || is_joining || is_late)
}

/// Returns the cause and the remedy.
fn explain(failure: HandshakeFailure) -> (String, &'static str) {
    match failure {
        HandshakeFailure::Expired(id) => {
            (format!("the Raft certificate of replica {id} has expired"), RENEW_ALL)
        }
        HandshakeFailure::NotValidYet(id) => (
            format!("the Raft certificate of replica {id} is not valid yet"),
            "Correct the clock of the machine that issued the certificate, and issue it again.",
        ),
        HandshakeFailure::WrongClock(id) => (format!("the clock of replica {id} is wrong"), CORRECT_CLOCK),
        HandshakeFailure::OtherCa => (
            "the replicas' Raft certificates are from different CAs".to_owned(),
            "Give every replica the same raft.tls_ca, and a raft.tls_cert from that CA.",
        ),
    }
}

/// An operator chose the size of any cluster but a restored one. A restore also clears the desired members.
fn of_voters(voters: usize, is_restored: bool, desired: usize) -> Option<Finding> {
    let size = match voters {
        1 => "one voter",
        2 => "two voters",
        _ => return None,
    };
    let summary = format!(
        "The loss of a single replica would stop the cluster, because it was restored and has only {size}."
    );
    (is_restored && desired != voters).then(|| NO_FAULT_TOLERANCE.raise(summary))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_replica_is_expected_only_if_it_is_restarting_or_joining_and_no_handshake_fails() {
        for (voter, reachable, handshake, is_routine, is_expected) in [
            (true, false, None, false, false),
            (true, true, None, false, false),
            (true, false, None, true, true),
            (true, false, Some(HandshakeFailure::WrongClock(2)), true, false),
            (false, true, None, false, true),
            (false, false, None, false, true),
            (false, false, Some(HandshakeFailure::OtherCa), false, false),
        ] {
            let replica = ReplicaOverview { id: 2, voter, reachable, ..Default::default() };
            let found = missing(&replica, handshake, is_routine);
            assert_eq!(found.alarm.expected, is_expected, "{replica:?} {handshake:?} {is_routine}");
        }
    }

    #[test]
    fn a_replica_without_a_report_is_expected_only_while_it_still_leads() {
        for leader in [true, false] {
            let replica = ReplicaOverview { id: 1, voter: true, leader, ..Default::default() };
            assert_eq!(missing(&replica, None, false).alarm.expected, leader);
        }
    }

    #[test]
    fn too_few_voters_are_a_warning_after_a_restore_unless_they_are_the_desired_members() {
        for (voters, is_restored, desired, name) in [
            (1, true, 0, "MuxNoFaultTolerance"),
            (2, true, 3, "MuxNoFaultTolerance"),
            (1, true, 1, ""),
            (1, false, 0, ""),
            (3, true, 0, ""),
        ] {
            let found = of_voters(voters, is_restored, desired).map(|found| found.alarm.name);
            assert_eq!(found.unwrap_or_default(), name, "{voters} {is_restored} {desired}");
        }
    }
}
