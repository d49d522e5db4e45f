//! The replicas' zones, versions and settings.

use super::*;
use mux_raft::types::ReplicaId;
use std::collections::{BTreeMap, BTreeSet};

entries! {
    ZONE_MAJORITY = Entry::warning("MuxZoneMajority", &[Area::Zones], "Move a replica to another zone.")
        .needs(&[Need::Quorum])
        .alert(5 * MINUTE, &[Label::Zone], "{job}: zone {zone} holds a majority of the voters, so losing it would stop the cluster");

    ZONES_UNSET = Entry::unchecked("MuxZonesUnset", &[Area::Zones], &[], "Set the zone of each replica with `muxcli settings --zone ID=ZONE`.")
        .optional();

    MARGIN_NARROW = Entry::unchecked(
        "MuxMarginNarrow",
        &[Area::Configuration],
        &[],
        "Give every front node a cltv_delta of at least 31, wait until the earlier invoices have expired, and run \
         `muxcli settings --margin-blocks 18`.",
    )
    .optional();

    VERSIONS_DIFFER = Entry::warning("MuxVersionsDiffer", &[Area::Versions], "Finish the upgrade, or roll it back.")
        .needs(&[Need::Reports])
        .alert(4 * HOUR, &[], "{job}: replicas have been running different versions for 4 hours");

    // The wait covers a rolling restart.
    CONFIGURATION_DIFFERS = Entry::warning(
        "MuxConfigurationDiffers",
        &[Area::Configuration],
        "Make the key equal on all replicas. `muxd check-config --print-config` shows its value and its source.",
    )
    .needs(&[Need::Reports])
    .alert(15 * MINUTE, &[Label::Setting], "{job}: {key} differs between the replicas; muxcli status names them");

    // The wait covers an upgrade whose file has a key that the running version does not know.
    CONFIG_INVALID = Entry::warning(
        "MuxConfigInvalid",
        &[Area::Configuration],
        "Correct the file before the next restart. `muxd check-config` or `muxd proxy --check` names the error.",
    )
    .needs(&[Need::Reports])
    .alert(10 * MINUTE, &[Label::Replica, Label::Node], "{job}: a replica or a proxy would not start with its configuration file");

    TIMEOUTS_SHORT = Entry::warning("MuxTimeoutsShort", &[Area::Configuration], "Raise the timeouts in [raft] on every replica.")
        .needs(&[Need::Reports])
        .alert(30 * MINUTE, &[], "{job}: the Raft timeouts are too short for the network or the disks");

    DEFINITION_REJECTED = Entry::critical(
        "MuxDefinitionRejected",
        &[Area::Configuration],
        "The backup that was restored may have been changed. Check the front nodes and the budgets, and write the record \
         again with `muxcli front-node join` or `muxcli settings --webhooks-allow`.",
    )
    .alert(0, &[], "{job}: a privileged record in the Raft log has a wrong MAC, and is ignored");
}

pub(super) const CHECKS: &[Check] = &[
    Check::Cluster(|_, facts| of_zones(facts.overview)),
    Check::Cluster(|context, _| of_versions(context)),
    Check::Cluster(|_, facts| of_settings(facts.reports)),
    Check::Replica(|context, _| of_records(context)),
    Check::Replica(|_, facts| Vec::from_iter(of_timeouts(facts))),
    Check::Metric("mux_config_invalid", Condition::Above(0.0), |_, id| {
        CONFIG_INVALID
            .raise(format!("Replica {id} would not start again, because its configuration file is invalid."))
            .about_replica(id)
    }),
    Check::Cluster(|context, _| {
        let margin = context.read_cluster(|state| state.sets().narrow_margin());
        let raise = |margin| {
            MARGIN_NARROW.raise(format!(
                "A late settle has {margin} blocks to reach its node, where LND's own invoices have 18."
            ))
        };
        Vec::from_iter(margin.map(raise))
    }),
];

/// Compares the election timeout with the means of the last ten minutes. Only a leader measures round trips.
fn of_timeouts(facts: &ReplicaFacts) -> Option<Finding> {
    const SAMPLES_MIN: f64 = 30.0;
    let slowest_ms = |histogram: &str| {
        let (sum, count) = (format!("{histogram}_sum"), format!("{histogram}_count"));
        let rise =
            |name, label| Some(facts.now.get(name, label)? - facts.earlier.get(name, label).unwrap_or(0.0));
        let mean = |(label, _)| {
            Some(1_000.0 * rise(&sum, label)? / rise(&count, label).filter(|count| *count >= SAMPLES_MIN)?)
        };
        facts.now.series(&count).filter_map(mean).fold(0.0, f64::max)
    };
    let (trip_ms, sync_ms) =
        (slowest_ms("mux_raft_peer_round_trip_seconds"), slowest_ms("mux_log_fsync_duration_seconds"));
    let timeout_ms = 1_000.0 * facts.now.get("mux_raft_election_timeout_seconds", "")?;
    if timeout_ms >= (4.0 * trip_ms).max(2.0 * sync_ms) {
        return None;
    }
    let heartbeat = ((10.0 * trip_ms).max(5.0 * sync_ms) / 300.0).ceil().min(50.0) as u64 * 100;
    let (least, most) = (3 * heartbeat, 6 * heartbeat);
    let summary = format!(
        "A short delay can cause an election, because the timeouts of replica {} are too short.",
        facts.id
    );
    let remedy = format!(
        "On every replica, set heartbeat_ms = {heartbeat}, election_min_ms = {least} and election_max_ms = {most} in [raft], and \
         quorum_lost_after_ms to at least {} in [links].",
        2 * most
    );
    let detail =
        format!("round trip {trip_ms:.0} ms, sync {sync_ms:.0} ms, election_min_ms = {timeout_ms:.0}");
    let mut finding = TIMEOUTS_SHORT.raise(summary).detail(&detail);
    finding.alarm.remedy = remedy;
    Some(finding)
}

fn of_zones(cluster: &GetOverviewResponse) -> Vec<Finding> {
    let voters: Vec<_> = cluster.replicas.iter().filter(|replica| replica.voter).collect();
    let mut found = Vec::new();
    for zone in voters.iter().map(|replica| replica.zone.as_str()).collect::<BTreeSet<_>>() {
        let in_zone = voters.iter().filter(|replica| replica.zone == zone).count();
        if zone.is_empty() {
            let summary =
                "The effect of losing a zone was not checked, because not every voter has a known zone.";
            found.push(ZONES_UNSET.raise(summary.into()));
        } else if voters.len() > 1 && in_zone * 2 > voters.len() {
            let summary = format!(
                "Losing zone {zone} would stop the cluster, because it holds a majority of the voters."
            );
            found.push(ZONE_MAJORITY.raise(summary).about(Label::Zone, zone));
        }
    }
    found
}

/// Two builds with the same version number differ if they support different feature levels.
fn of_versions(context: &Context) -> Vec<Finding> {
    let members = context.consensus.status().borrow().members.clone();
    let versions: Vec<_> = members.into_values().filter_map(|member| member.program).collect();
    let differ = versions.iter().any(|version| Some(version) != versions.first());
    let summary = "New features and checks are off, because the replicas run different versions.";
    Vec::from_iter(differ.then(|| VERSIONS_DIFFER.raise(summary.into()).expected(true)))
}

/// Compares only replicas that have applied the same definition from the Raft log. Every change begins with a difference,
/// so each is expected at first.
fn of_settings(reports: &Reports) -> Vec<Finding> {
    let mut keys: BTreeMap<(&str, u64), BTreeMap<u64, Vec<ReplicaId>>> = BTreeMap::new();
    for (id, report) in reports {
        for setting in &report.settings {
            let values = keys.entry((setting.key.as_str(), report.log_fingerprint)).or_default();
            values.entry(setting.fingerprint).or_default().push(*id);
        }
    }
    let describe = |((key, _), values): ((&str, u64), BTreeMap<u64, Vec<ReplicaId>>)| {
        let mut groups: Vec<_> = values.into_values().collect();
        groups.sort();
        let list =
            |group: &Vec<ReplicaId>| group.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let groups: Vec<_> = groups.iter().map(list).collect();
        let summary = format!(
            "The replicas behave differently, because {key} has one value on replica {}.",
            groups.join(" and another on replica ")
        );
        CONFIGURATION_DIFFERS.raise(summary).about(Label::Setting, key).expected(true)
    };
    keys.into_iter().filter(|(_, values)| values.len() > 1).map(describe).collect()
}

fn of_records(context: &Context) -> Vec<Finding> {
    let raise = |key: &String| {
        DEFINITION_REJECTED.raise(format!(
            "The replicas ignore the record {key} in the Raft log, because it has a wrong MAC."
        ))
    };
    context.read_cluster(|state| context.definition.at(state)).rejected.iter().map(raise).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::mux::raft::v1::{RelayResponse, SettingFingerprint};

    fn report(log_fingerprint: u64, allow: u64) -> RelayResponse {
        let settings = [("lnurl.domain", 1), ("webhooks.allow", allow)];
        let settings = settings.map(|(key, fingerprint)| SettingFingerprint { key: key.into(), fingerprint });
        RelayResponse { settings: settings.into(), log_fingerprint, ..RelayResponse::default() }
    }

    #[test]
    fn timeouts_that_are_short_for_the_measured_round_trips_get_values_to_set() {
        let remedy = |timeout_s: f64| {
            let now = muxd_replica::telemetry::recent::MetricValues::parse(&format!(
                "mux_raft_election_timeout_seconds {timeout_s}\nmux_raft_peer_round_trip_seconds_sum{{peer=\"2\"}} 6\n\
                 mux_raft_peer_round_trip_seconds_count{{peer=\"2\"}} 60\n"
            ));
            of_timeouts(&ReplicaFacts { now, ..Default::default() }).map(|found| found.alarm.remedy)
        };
        assert!(remedy(0.3).unwrap().contains("heartbeat_ms = 400, election_min_ms = 1200"));
        assert_eq!(remedy(1.2), None);
    }

    #[test]
    fn a_difference_names_the_key_and_the_replicas_but_not_one_that_lags() {
        let reports = [(1, report(7, 5)), (2, report(7, 4)), (3, report(7, 5)), (4, report(6, 3))];
        let summaries: Vec<_> =
            of_settings(&Reports::from(reports)).into_iter().map(|found| found.alarm.summary).collect();
        let cause = "because webhooks.allow has one value on replica 1, 3 and another on replica 2.";
        assert!(summaries.len() == 1 && summaries[0].ends_with(cause), "{summaries:?}");
    }
}
