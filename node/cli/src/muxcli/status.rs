//! `muxcli status` and `muxcli transfer-leader`.

use super::connect::Client;
use super::failure::Failure;
use super::finding;
use super::gaps;
use super::headline;
use super::output::{health, json, node_name, pairs, render, table};
use anyhow::anyhow;
use mux_proto::mux::v1::{
    FrontNodeStatus, GetOverviewRequest, GetOverviewResponse, GetStatusRequest, GetStatusResponse, Member,
    RestorationStatus, TransferLeaderRequest,
};
use mux_raft::machine::level::version_of;
use muxd_api::handlers::alarms::areas::backups::RESTORE_INCOMPLETE;
use muxd_api::handlers::alarms::areas::guarantees::GUARANTEE_OFF;
use muxd_api::handlers::alarms::areas::sending::NODE_CANNOT_PAY;
use muxd_api::handlers::alarms::{Area, Finding, Severity};
use muxd_common::input::shown;
use muxd_common::time::format_ms;
use serde_json::{Value, json as value};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Default time that the front nodes have to become healthy.
const FRONT_NODES_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The time for the reports of the other replicas. The queried replica waits less than a second for each.
const OVERVIEW_TIMEOUT: Duration = Duration::from_secs(3);

/// What the queried replica learned from the other replicas, or the reason why that is unknown.
struct ClusterReport(anyhow::Result<GetOverviewResponse>);

impl ClusterReport {
    /// Never fails, because `status` must also work with a narrow macaroon.
    async fn fetch(client: &Client) -> Self {
        let request = client.request(GetOverviewRequest {});
        Self(match timeout(OVERVIEW_TIMEOUT, client.console().get_overview(request)).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(anyhow!("GetOverview failed: {} ({:?})", status.message(), status.code())),
            Err(_) => Err(anyhow!("GetOverview timed out")),
        })
    }

    fn is_reachable(&self, id: u64) -> Option<bool> {
        let replicas = &self.0.as_ref().ok()?.replicas;
        replicas.iter().find(|replica| replica.id == id).map(|replica| replica.reachable)
    }

    fn findings_text(&self) -> String {
        let all = match &self.0 {
            Ok(overview) => Finding::all_of(overview),
            Err(why) => {
                return format!("\nCannot check the alarms, or which replicas are reachable: {why:#}\n");
            }
        };
        let (mut text, mut unchecked) = (String::new(), BTreeSet::new());
        for one in &all {
            match one.severity {
                Severity::Unchecked if !one.alarm.expected => {
                    unchecked.extend(one.alarm.areas.iter().map(String::as_str))
                }
                Severity::Warning if one.is(&GUARANTEE_OFF) => {
                    text += &finding::text_after("GUARANTEE OFF", one)
                }
                Severity::Warning => text += &finding::text_after(&format!("ALARM {}", one.alarm.name), one),
                _ => text += &finding::to_text(one),
            }
        }
        if !unchecked.is_empty() {
            let areas = Vec::from_iter(unchecked).join(", ");
            text += &format!("\nNot fully checked: {}. `muxcli doctor` says why.\n", shown::line(&areas));
        }
        text
    }

    fn findings_json(&self, is_wanted: fn(&Finding) -> bool) -> Option<Vec<Value>> {
        let all = Finding::all_of(self.0.as_ref().ok()?);
        Some(all.iter().filter(|one| is_wanted(one)).map(finding::to_json).collect())
    }
}

fn is_alarm(finding: &Finding) -> bool {
    finding.severity != Severity::Unchecked
}

pub(super) async fn status(client: &mut Client, as_json: bool) -> Result<String, Failure> {
    let request = client.request(GetStatusRequest {});
    let status = client.cluster().get_status(request).await.map_err(Failure::of_read)?.into_inner();
    let report = ClusterReport::fetch(client).await;
    Ok(if as_json { json(&to_json(&status, &report)) } else { to_text(&status, &report) })
}

/// Waits until every enabled front node is healthy.
pub(super) async fn await_front_nodes(client: &Client) -> Result<(), Failure> {
    let deadline = Instant::now() + client.timeout_or(FRONT_NODES_MAX);
    loop {
        let request = client.request(GetStatusRequest {});
        let status = client.cluster().get_status(request).await.map_err(Failure::of_read)?.into_inner();
        let unhealthy = status.front_nodes.iter().filter(|node| !node.healthy && !node.disabled);
        let unhealthy: Vec<String> =
            unhealthy.map(|node| format!("{} ({})", node.alias, node.link_state)).collect();
        if unhealthy.is_empty() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(Failure::Unavailable(format!(
                "these front nodes cannot receive payments: {}; check that the replicas can reach their endpoints, including \
                 the port, and see `muxcli status`",
                unhealthy.join(", ")
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn transfer_leader(
    client: &mut Client,
    target: Option<u64>,
    as_json: bool,
) -> Result<String, Failure> {
    let request = client.request(TransferLeaderRequest { target: target.unwrap_or(0) });
    let answer = client.cluster().transfer_leader(request).await.map_err(Failure::of_write)?.into_inner();
    let text = format!("replica {} is the leader\n", answer.leader);
    Ok(render(as_json, &value!({ "leader": answer.leader }), &text))
}

fn to_text(status: &GetStatusResponse, report: &ClusterReport) -> String {
    let leader = match status.leader {
        0 => "none".to_owned(),
        leader => format!("replica {leader}"),
    };
    let mut head = vec![
        ("Cluster", format!("{} ({})", status.cluster_name, status.network)),
        ("Node", hex::encode(&status.pub_key)),
        ("Queried", format!("replica {}, version {}", status.replica_id, status.version)),
        ("Leader", leader),
        ("Quorum", if status.quorum { "in contact" } else { "NOT IN CONTACT" }.to_owned()),
        ("Feature level", feature_level(status)),
        (
            "Rollback",
            rollback_version(status)
                .map_or_else(|| "to no earlier version".into(), |version| format!("possible, to {version}")),
        ),
        ("Log time", format_ms(status.log_time_ms)),
        ("Invoices", counts(status)),
        ("Settle", settle_mode(status).to_owned()),
    ];
    head.extend(report.0.iter().flat_map(headline::rows));
    let head = pairs(head) + &restoration(status);
    let members = table(
        &["REPLICA", "ADDRESS", "ROLE", "LAG", "VERSION"],
        status.members.iter().map(|member| member_row(member, report)),
    );
    let mut text = format!("{head}\n{members}");
    if status.front_nodes.is_empty() {
        text.push_str("\nNo front node is registered.\n");
    } else {
        let header = ["FRONT NODE", "HEALTHY", "REPLICA", "HEIGHT", "HELD", "UNRESOLVED", "LOCAL LINK"];
        text.push('\n');
        text.push_str(&table(&header, status.front_nodes.iter().map(|node| node_row(node, status.quorum))));
    }
    text + &report.findings_text()
}

/// Formats the progress of a restore. Returns an empty string if the cluster was not restored from a backup.
fn restoration(status: &GetStatusResponse) -> String {
    let Some(restored) = &status.restoration else { return String::new() };
    let mut text = format!(
        "\nRestored from a backup at log time {}: {} HTLCs were undetermined, {} still are, {} differ, {} abandoned\n",
        format_ms(restored.backup_log_time_ms),
        restored.asked,
        restored.in_doubt.len(),
        restored.differences.len(),
        restored.given_up.len(),
    );
    for htlc in &restored.in_doubt {
        text.push_str(&format!("  undetermined  {htlc}\n"));
    }
    for difference in &restored.differences {
        text.push_str(&format!("  differs   {}: {}\n", difference.htlc, difference.what));
    }
    for htlc in &restored.given_up {
        text.push_str(&format!("  abandoned {htlc}\n"));
    }
    if !restored.gaps.is_empty() {
        let state = if restored.gaps_accepted { "accepted" } else { "NOT ACCEPTED" };
        text.push_str(&format!("Gaps in which payments may be missing ({state}):\n"));
        text.push_str(&gaps::to_text(&restored.gaps));
    }
    text
}

fn settle_mode(status: &GetStatusResponse) -> &'static str {
    match status.settings.as_ref().and_then(|settings| settings.auto_settle) {
        Some(true) => "automatically, when a payment is complete",
        Some(false) => "when the application requests it",
        None => "unknown",
    }
}

fn counts(status: &GetStatusResponse) -> String {
    const ORDER: [&str; 7] = ["open", "accepted", "settling", "settled", "partial", "canceled", "expired"];
    let count = |state: &str| status.invoices_by_state.get(state).copied().unwrap_or(0);
    ORDER.map(|state| format!("{} {state}", count(state))).join(", ")
}

fn member_row(member: &Member, report: &ClusterReport) -> Vec<String> {
    let role = match (member.leader, member.voter) {
        _ if report.is_reachable(member.id) == Some(false) => "unreachable",
        (true, _) => "leader",
        (false, true) => "follower",
        (false, false) => "learner",
    };
    let lag = member.lag_entries.map_or_else(|| "-".to_owned(), |lag| lag.to_string());
    let version = if member.feature_level_max == 0 { "-" } else { &member.version };
    vec![member.id.to_string(), member.address.clone(), role.to_owned(), lag, version.to_owned()]
}

/// Formats the feature level, and lists the members that must be upgraded before it can rise.
fn feature_level(status: &GetStatusResponse) -> String {
    let level = status.feature_level;
    let newest = status.members.iter().map(|member| member.feature_level_max).max().unwrap_or(0);
    let old = |member: &&Member| member.feature_level_max != 0 && member.feature_level_max < newest;
    let old: Vec<String> = status.members.iter().filter(old).map(|member| member.id.to_string()).collect();
    let holds = |member: &&Member| (1..=level).contains(&member.feature_level_hold);
    let holders: Vec<String> =
        status.members.iter().filter(holds).map(|member| member.id.to_string()).collect();
    if newest > level && !holders.is_empty() {
        return format!("{level}; held by replica {}", holders.join(", "));
    }
    if old.is_empty() && level < newest && level + 1 == u32::from(mux_raft::machine::level::SINCE.hold_nodes)
    {
        return format!(
            "{level}; rises to {newest} when every enabled front node is reachable and new enough"
        );
    }
    if newest <= level || old.is_empty() {
        return level.to_string();
    }
    format!("{level}; rises to {newest} when replica {} is upgraded", old.join(", "))
}

/// Returns the oldest version that can read the cluster's data, if a member runs a later one.
fn rollback_version(status: &GetStatusResponse) -> Option<&'static str> {
    let version = |level: u32| version_of(u16::try_from(level).unwrap_or(u16::MAX));
    let newest = status.members.iter().map(|member| member.feature_level_max).max()?;
    let oldest = version(status.feature_level);
    (newest > status.feature_level && version(newest) != oldest).then_some(oldest)
}

fn node_row(node: &FrontNodeStatus, has_quorum: bool) -> Vec<String> {
    let dash_0 = |number: u64| if number == 0 { "-".to_owned() } else { number.to_string() };
    let height = match (node.block_height, node.synced, node.height_flagged) {
        (0, _, _) => "-".to_owned(),
        (height, true, false) => height.to_string(),
        (height, false, _) => format!("{height} (not synced)"),
        (height, true, true) => format!("{height} (implausible)"),
    };
    vec![
        node_name(&node.alias, &node.kind),
        health(has_quorum.then_some(node.healthy), node.disabled),
        dash_0(node.assigned_replica),
        height,
        node.held_htlcs.to_string(),
        node.unresolved_htlcs.to_string(),
        node.link_state.clone(),
    ]
}

fn to_json(status: &GetStatusResponse, report: &ClusterReport) -> Value {
    let invoices: BTreeMap<_, _> = status.invoices_by_state.iter().collect();
    let overview = report.0.as_ref().ok();
    value!({
        "cluster_id": hex::encode(&status.cluster_id),
        "cluster_name": status.cluster_name,
        "network": status.network,
        "pub_key": hex::encode(&status.pub_key),
        "replica_id": status.replica_id,
        "version": status.version,
        "leader": status.leader,
        "term": status.term,
        "quorum": status.quorum,
        "commit_index": status.commit_index,
        "applied_index": status.applied_index,
        "feature_level": status.feature_level,
        "rollback_version": rollback_version(status),
        "log_time_ms": status.log_time_ms,
        "state_hash": hex::encode(&status.state_hash),
        "event_sequence": status.event_sequence,
        "invoices_by_state": invoices,
        "settings": super::settings::to_json(&status.settings.unwrap_or_default()),
        "members": status.members.iter().map(|member| member_json(member, report)).collect::<Vec<_>>(),
        "front_nodes": status.front_nodes.iter().map(|node| node_json(node, status.quorum)).collect::<Vec<_>>(),
        "receiving": headline::to_json(overview.and_then(|overview| overview.receiving.as_ref())),
        "sending": headline::to_json(overview.and_then(|overview| overview.sending.as_ref())),
        "disabled_guarantees": report.findings_json(|one| one.is(&GUARANTEE_OFF)),
        "alarms": report.findings_json(is_alarm),
        "unchecked": report.findings_json(|one| !is_alarm(one)),
        "journal_alarms": report
            .findings_json(|one| is_alarm(one) && (one.concerns(Area::Journals) || one.is(&RESTORE_INCOMPLETE))),
        "sending_alarms": report.findings_json(|one| is_alarm(one) && one.is(&NODE_CANNOT_PAY)),
        "restoration": status.restoration.as_ref().map(restoration_json),
    })
}

fn restoration_json(restored: &RestorationStatus) -> Value {
    let differences = restored.differences.iter().map(|difference| {
        value!({
            "htlc": difference.htlc,
            "hash": hex::encode(&difference.hash),
            "what": difference.what,
        })
    });
    value!({
        "backup_index": restored.backup_index,
        "backup_log_time_ms": restored.backup_log_time_ms,
        "asked": restored.asked,
        "in_doubt": restored.in_doubt,
        "differences": differences.collect::<Vec<_>>(),
        "given_up": restored.given_up,
        "gaps": gaps::to_json(&restored.gaps),
        "gaps_accepted": restored.gaps_accepted,
    })
}

fn member_json(member: &Member, report: &ClusterReport) -> Value {
    value!({
        "id": member.id,
        "address": member.address,
        "voter": member.voter,
        "leader": member.leader,
        "reachable": report.is_reachable(member.id),
        "lag_entries": member.lag_entries,
        "version": member.version,
        "feature_level_max": member.feature_level_max,
        "feature_level_hold": (member.feature_level_hold > 0).then_some(member.feature_level_hold),
    })
}

fn node_json(node: &FrontNodeStatus, has_quorum: bool) -> Value {
    value!({
        "pub_key": hex::encode(&node.pub_key),
        "alias": node.alias,
        "scid": node.scid,
        "fee_base_msat": node.fee_base_msat,
        "fee_ppm": node.fee_ppm,
        "cltv_delta": node.cltv_delta,
        "assigned_replica": node.assigned_replica,
        "session": node.session,
        "session_confirmed": node.session_confirmed,
        "block_height": node.block_height,
        "synced": node.synced,
        "height_flagged": node.height_flagged,
        "held_htlcs": node.held_htlcs,
        "unresolved_htlcs": node.unresolved_htlcs,
        "link_state": node.link_state,
        "healthy": has_quorum && node.healthy,
        "disabled": node.disabled,
        "kind": node.kind,
    })
}
