//! Gathers the facts, runs the checks, and adds their findings to a response.

use super::areas::{self, backups, disks, offers};
use super::catalogue::Severity;
use super::facts::{Check, ClusterFacts, ProbedNode, ProxyProbe, ReplicaFacts, Reports};
use super::finding::Finding;
use super::overview::get_overview;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::replicas::RESPONSE_TIMEOUT;
use futures::future::join_all;
use mux_proto::mux::raft::v1::RelayResponse;
use mux_proto::mux::v1::{FirewallStatus, GetOverviewResponse};
use mux_raft::consensus::HandshakeFailure;
use mux_raft::members::MemberView;
use mux_raft::types::{NodePubkey, ReplicaId};
use muxd_front_node::Dialer;
use muxd_replica::NodeWiring;
use muxd_replica::link::{FrontNodeView, Links};
use muxd_replica::telemetry::recent;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// How long a new alarm is watched before it is reported. Handing over a link or the leadership takes less.
const CONFIRM_TIME: Duration = Duration::from_secs(1);

/// Returns the overview and its findings. Repeats the checks while an alarm is new, but starts none after
/// [`CONFIRM_TIME`], because `muxcli status` waits only three seconds.
pub(in crate::handlers) async fn confirmed_overview(
    context: &Context,
) -> (GetOverviewResponse, Vec<Finding>) {
    let deadline = Instant::now() + CONFIRM_TIME;
    loop {
        let (overview, findings) = Box::pin(get_overview(context)).await;
        let is_new = |one: &Finding| one.severity != Severity::Unchecked && one.age < CONFIRM_TIME;
        if !findings.iter().any(is_new) || Instant::now() >= deadline {
            return (overview, findings);
        }
        sleep_until(deadline.min(Instant::now() + CONFIRM_TIME / 2)).await;
    }
}

/// Adds this replica's own findings to its report, and the facts that the called replica compares.
pub(in crate::handlers) fn add_own_findings(context: &Context, report: &mut RelayResponse) {
    let (now, earlier) = recent::now_and_earlier();
    let id = context.consensus.status().borrow().id;
    let facts = ReplicaFacts { id, now_ms: context.wiring.clock.wall_ms(), now, earlier };
    let mut all = Vec::new();
    for (_, checks) in areas::ALL {
        all.extend(facts.check_metrics(checks));
        for check in *checks {
            if let Check::Replica(run) = check {
                all.extend(run(context, &facts));
            }
        }
    }
    (report.alarms, report.unchecked) = Finding::encode(&all);
    (report.disk_free_bytes, report.disk_size_bytes) = disks::free_and_size(&facts.now).unzip();
    (report.offers_without_path, report.offers_with_one_path) = offers::own_counts(context).unzip();
    report.failing_offer_paths = offers::own_failing_paths(context);
}

/// Adds the disks, the last backup and the findings of the whole cluster, and returns those findings. `members` is the
/// leader's view.
pub(super) async fn add_findings(
    context: &Context,
    overview: &mut GetOverviewResponse,
    reports: &Reports,
    members: &[MemberView],
    firewalls: &BTreeMap<NodePubkey, FirewallStatus>,
) -> Vec<Finding> {
    let mut views = context.running_links.get().map(Links::views).unwrap_or_default();
    views.sort_by(|one, other| one.alias.cmp(&other.alias));
    let nodes = join_all(views.into_iter().map(|view| probe(context, view, firewalls)));
    let (nodes, handshakes, backup_interval_ms) =
        tokio::join!(nodes, test_handshakes(context, reports), backups::schedule::interval_ms());
    overview.checked_at_ms = context.wiring.clock.wall_ms();
    add_storage(overview, reports);
    context.note_backup(overview.last_backup_ms.unwrap_or(0));
    let now = context.wiring.clock.monotonic();
    let mut restarting = context.alarm_history.lock().restarting(&overview.replicas, now);
    restarting.extend(members.iter().filter(|member| member.leaving).map(|member| member.id));

    let facts = ClusterFacts { overview, reports, nodes, restarting, handshakes, backup_interval_ms };
    let mut all = Vec::new();
    for check in areas::ALL.iter().flat_map(|(_, checks)| *checks) {
        if let Check::Cluster(run) = check {
            all.extend(run(context, &facts));
        }
    }
    add_reported(&mut all, reports);
    context.alarm_history.lock().review(&mut all, now);
    all.sort_by_key(|finding| finding.severity);
    (overview.alarms, overview.unchecked) = Finding::encode(&all);
    all
}

/// Adds each reported finding once. A copy that its replica does not expect takes precedence.
fn add_reported(all: &mut Vec<Finding>, reports: &Reports) {
    let mut reported: Vec<_> =
        reports.values().flat_map(|report| Finding::decode(&report.alarms, &report.unchecked)).collect();
    reported.sort_by_key(|finding| finding.alarm.expected);
    for new in reported {
        if !all.iter().any(|one| one.alarm.name == new.alarm.name && one.alarm.summary == new.alarm.summary) {
            all.push(new);
        }
    }
}

fn add_storage(overview: &mut GetOverviewResponse, reports: &Reports) {
    let mut backup_times = Vec::new();
    for replica in &mut overview.replicas {
        let report = reports.get(&replica.id);
        replica.disk_free_bytes = report.and_then(|report| report.disk_free_bytes);
        replica.disk_size_bytes = report.and_then(|report| report.disk_size_bytes);
        backup_times.push(report.and_then(|report| report.last_backup_ms));
    }
    overview.last_backup_ms = backups::latest(&backup_times);
}

async fn test_handshakes(context: &Context, reports: &Reports) -> BTreeMap<ReplicaId, HandshakeFailure> {
    let mut silent: Vec<_> = context.consensus.status().borrow().members.keys().copied().collect();
    silent.retain(|id| !reports.contains_key(id));
    let tests: Vec<_> = silent.iter().map(|id| context.consensus.test_handshake(*id)).collect();
    let failures = join_all(tests).await;
    silent.into_iter().zip(failures).filter_map(|(id, failure)| Some((id, failure?))).collect()
}

async fn probe(
    context: &Context,
    view: FrontNodeView,
    firewalls: &BTreeMap<NodePubkey, FirewallStatus>,
) -> ProbedNode {
    let (proxy, faulty_endpoints) =
        tokio::join!(probe_proxy(&view, firewalls), Box::pin(probe_endpoints(context, &view)));
    ProbedNode { node: view.node, alias: view.alias, journal: view.journal, proxy, faulty_endpoints }
}

/// Checks the endpoints that a connected link does not use. A link without a connection reports its own error.
async fn probe_endpoints(context: &Context, view: &FrontNodeView) -> Vec<(String, String)> {
    let fronts = context.running_links.get().map(Links::front_nodes).unwrap_or_default();
    let front = fronts.into_iter().find(|front| front.node == view.node && front.endpoints.len() > 1);
    let (Some(front), Some(client)) = (front, &view.client) else { return Vec::new() };
    let NodeWiring { lnd, met, .. } = &context.wiring;
    let dialer = Dialer::new(front, context.config.network.name(), Arc::clone(lnd), met.clone());
    dialer.faulty_endpoints(Some(client.endpoint()), RESPONSE_TIMEOUT).await
}

async fn probe_proxy(view: &FrontNodeView, firewalls: &BTreeMap<NodePubkey, FirewallStatus>) -> ProxyProbe {
    match view.client.as_ref().zip(firewalls.get(&view.node)) {
        None => ProxyProbe::Failed("this replica is not connected to it".into()),
        Some((client, _)) if !client.is_shared() => ProxyProbe::Absent,
        Some((_, status)) if !status.error.is_empty() => ProxyProbe::Failed(status.error.clone()),
        Some((client, status)) => match timeout(RESPONSE_TIMEOUT, client.list_channel_slots()).await {
            Ok(Ok(slots)) => {
                ProxyProbe::Responded { channels: slots.channels, warnings: status.warnings.clone() }
            }
            Ok(Err(error)) => ProxyProbe::Failed(error.to_string()),
            Err(_) => ProxyProbe::Failed("its proxy did not respond in time".into()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::mux::v1::Alarm;

    #[test]
    fn an_unknown_finding_counts_and_a_shared_one_is_listed_once() {
        let bare = |name: &str| Alarm { name: name.into(), critical: true, ..Alarm::default() };
        let report = |alarms| RelayResponse { alarms, ..RelayResponse::default() };
        let own = [disks::DATA_LOST.raise(String::new()).about_replica(2)];
        let reports = [
            (1, report([Finding::encode(&own).0, vec![bare("MuxUnknown")]].concat())),
            (2, report(Finding::encode(&own).0)),
        ];
        let mut all = Vec::new();
        add_reported(&mut all, &Reports::from(reports));
        let found: Vec<_> =
            all.iter().map(|one| (one.alarm.name.as_str(), one.alarm.subject.len())).collect();
        assert_eq!(found, [("MuxDataLost", 1), ("MuxUnknown", 0)]);
        assert!(all.iter().all(|one| one.severity == Severity::Critical));
    }
}
