use super::core::{LocalReplica, ReplicaCore};
use crate::consensus::{Member, RaftStatus};
use crate::machine::level;
use crate::raft_types::{LogId, StoredMembership, TypeConfig, Vote};
use crate::suspension::AWAITS_PROXIES;
use crate::types::{LogIndex, ReplicaId};
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::metrics::RaftServerMetrics;
use openraft::{BasicNode, Instant as _, RaftMetrics, ServerState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

/// Interval at which the status is polled. Polling is needed because openraft emits no event when quorum is lost.
const REFRESH: Duration = Duration::from_millis(100);
/// The same interval during [`SETTLING`] after a change of the [`Roles`], when a failover may wait for the status.
const QUICK_REFRESH: Duration = Duration::from_millis(10);
const SETTLING: Duration = Duration::from_secs(1);

/// Interval at which the status is rebuilt even if no change was detected.
const REPUBLISH: Duration = Duration::from_secs(1);

/// Keeps the status and the gauges up to date until `stop` is cancelled. An update wakes many tasks, so the progress of
/// the log is published only every [`REFRESH`]. Other changes are published when they are noticed.
pub(crate) async fn keep_status(core: Arc<ReplicaCore>, stop: CancellationToken) {
    let mut changes = core.local.raft.server_metrics();
    let mut role = role_of(&changes.borrow_watched());
    let mut applied = core.local.cell.watch();
    let mut silent = core.failover.silent.subscribe();
    let mut suspension = core.local.cell.suspension().subscribe();
    let mut published: Option<(Instant, StatusInputs)> = None;
    let (mut poll_at, mut roles_changed_at) = (Instant::now(), Instant::now());
    let mut writes_ahead = false;
    loop {
        let is_poll = Instant::now() >= poll_at;
        core.local.with_metrics(|metrics| core.confirmed.note(metrics));
        let basis = StatusInputs::of(&core);
        // The store keeps its format until the level has risen, so that a refused upgrade changes nothing.
        if !writes_ahead && basis.roles.feature_level >= level::FLOOR {
            writes_ahead = core.local.log.try_write_ahead();
        }
        if published.as_ref().is_none_or(|(_, before)| before.roles != basis.roles) {
            roles_changed_at = Instant::now();
        }
        poll_at = core.local.beat.upcoming(if roles_changed_at.elapsed() < SETTLING {
            QUICK_REFRESH
        } else {
            REFRESH
        });
        let same = |(at, before): &(Instant, StatusInputs)| {
            at.elapsed() < REPUBLISH
                && before.roles == basis.roles
                && before.compacted == basis.compacted
                && (!is_poll || before.progress == basis.progress)
        };
        if !published.as_ref().is_some_and(same) {
            let metrics = core.local.metrics();
            if !stop.is_cancelled() {
                stop_if_raft_failed(&core.local, &metrics);
            }
            publish(&core, &metrics);
            published = Some((Instant::now(), basis));
        }
        // The server metrics also change with every message from the leader.
        let role_changed = async {
            while changes.changed().await.is_ok() {
                let next = role_of(&changes.borrow_watched());
                if std::mem::replace(&mut role, next) != next {
                    return true;
                }
            }
            false
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            is_running = role_changed => if !is_running {
                if !stop.is_cancelled() {
                    stop_if_raft_failed(&core.local, &core.local.metrics());
                    core.local.latch.trip("the Raft task exited unexpectedly");
                }
                return;
            },
            Ok(()) = applied.changed() => {}
            Ok(()) = silent.changed() => {}
            Ok(()) = suspension.changed() => published = None,
            () = sleep_until(poll_at) => {}
        }
    }
}

fn role_of(metrics: &RaftServerMetrics<TypeConfig>) -> (Vote, ServerState, Option<ReplicaId>, Option<LogId>) {
    (metrics.vote, metrics.state, metrics.current_leader, *metrics.membership_config.log_id())
}

fn stop_if_raft_failed(local: &LocalReplica, metrics: &RaftMetrics<TypeConfig>) {
    if let Err(error) = &metrics.running_state {
        local.latch.trip(format!("consensus stopped: {error}"));
    }
}

/// The values whose change triggers a rebuild of the status.
struct StatusInputs {
    roles: Roles,
    /// The last snapshotted and purged log ids.
    compacted: [Option<LogId>; 2],
    progress: LogProgress,
}

/// What the replicas are and may do.
#[derive(PartialEq)]
struct Roles {
    term: u64,
    state: ServerState,
    leader: Option<ReplicaId>,
    membership: Arc<StoredMembership>,
    feature_level: u16,
    quorum: bool,
    stopped: bool,
    leaving: BTreeSet<ReplicaId>,
    silent: BTreeSet<ReplicaId>,
    removed: bool,
}

#[derive(PartialEq)]
struct LogProgress {
    last_log_index: Option<LogIndex>,
    committed: Option<LogId>,
    matched: Option<BTreeMap<ReplicaId, Option<LogId>>>,
    applied: LogIndex,
}

impl StatusInputs {
    fn of(core: &ReplicaCore) -> Self {
        // Read the state outside of `with_metrics`: waiting for the state lock there would block openraft.
        let (applied, feature_level) =
            core.local.cell.read(|state| (state.applied().index, state.feature_level()));
        let (leaving, silent) = (core.leaving.known(core.local.id), core.failover.silent.borrow().clone());
        core.local.with_metrics(|metrics| Self {
            roles: Roles {
                term: metrics.current_term,
                state: metrics.state,
                leader: metrics.current_leader,
                membership: Arc::clone(&metrics.membership_config),
                feature_level,
                quorum: has_quorum(&core.local, metrics),
                stopped: metrics.running_state.is_err() || core.local.latch.reason().is_some(),
                leaving,
                silent,
                removed: core.local.removed.get().is_some(),
            },
            compacted: [metrics.snapshot, metrics.purged],
            progress: LogProgress {
                last_log_index: metrics.last_log_index,
                committed: metrics.local_committed,
                matched: metrics.replication.clone(),
                applied,
            },
        })
    }
}

/// Returns whether this replica appears to be in contact with a quorum, and is not suspended.
fn has_quorum(local: &LocalReplica, metrics: &RaftMetrics<TypeConfig>) -> bool {
    local.may_act() && hears_quorum(local, metrics)
}

fn hears_quorum(local: &LocalReplica, metrics: &RaftMetrics<TypeConfig>) -> bool {
    if metrics.state == ServerState::Leader {
        let acked =
            metrics.last_quorum_acked.is_some_and(|acked| acked.elapsed() <= local.timing.election_max);
        acked || metrics.membership_config.voter_ids().eq([local.id])
    } else {
        metrics.current_leader.is_some_and(|leader| local.heard.within(leader, local.timing.election_max * 2))
    }
}

pub(super) fn publish(core: &ReplicaCore, metrics: &RaftMetrics<TypeConfig>) {
    // Prefer the configured address: an operator who moves a replica updates its configuration.
    if let Some(own) = core.local.initial_members.get(&core.local.seat) {
        core.local.peers.set_address(own, true);
    } else if let Some(node) = metrics.membership_config.get_node(&core.local.id) {
        core.local.peers.set_address(&node.addr, false);
    }
    core.local
        .peers
        .set_logged(metrics.membership_config.nodes().map(|(id, node)| (*id, node.addr.clone())).collect());
    let status = status_of(core, metrics);
    export(&status, &core.local);
    crate::disk_waits::export(core.local.log.is_stalled());
    metrics::gauge!("mux_raft_election_timeout_seconds").set(core.local.timing.election_min.as_secs_f64());
    core.local.status.send_if_modified(|current| {
        let changed = *current != status;
        if changed {
            if current.leader != status.leader {
                let unknown = if status.leader.is_none() { ": no leader is known" } else { "" };
                tracing::info!(term = status.term, leader = status.leader, "the leader changed{unknown}");
                metrics::counter!("mux_raft_leader_changes_total").increment(1);
            }
            // Count each new term as one election, except for the first term seen after startup.
            if current.term != 0 {
                let began = status.term.saturating_sub(current.term);
                metrics::counter!("mux_raft_elections_total").increment(began);
            }
            // A gauge cannot be deleted, so clear the lag of a removed member.
            for peer in current.members.keys().filter(|peer| !status.members.contains_key(peer)) {
                metrics::gauge!("mux_raft_replication_lag_entries", "peer" => peer.to_string()).set(0.0);
            }
            *current = status;
        }
        changed
    });
}

fn index_of(id: &Option<LogId>) -> LogIndex {
    id.map_or(0, |id| id.index)
}

fn status_of(core: &ReplicaCore, metrics: &RaftMetrics<TypeConfig>) -> RaftStatus {
    let voters: Vec<ReplicaId> = metrics.membership_config.voter_ids().collect();
    let members: BTreeMap<ReplicaId, Member> = metrics
        .membership_config
        .nodes()
        .map(|(id, node)| (*id, member(&core.local, *id, node, voters.contains(id))))
        .collect();
    let loss = core.local.latch.loss();
    let leader = metrics.current_leader.filter(|_| loss.is_none());
    let is_leader = metrics.state == ServerState::Leader;
    let quorum = has_quorum(&core.local, metrics);
    let matched = metrics
        .replication
        .iter()
        .flatten()
        .filter(|(id, _)| **id != core.local.id)
        .map(|(id, matched)| (*id, index_of(matched)))
        .collect();
    let applied = core.local.cell.read(|state| state.applied().index);
    let (last_log_index, committed) = ends(metrics, applied);
    let silent = if is_leader { core.failover.silent.borrow().clone() } else { BTreeSet::new() };
    let alive = core.local.latch.reason().is_none() && core.local.removed.get().is_none();
    let comparing = (core.local.cell.suspension().awaits_proxies() && hears_quorum(&core.local, metrics))
        .then(|| AWAITS_PROXIES.to_owned());
    RaftStatus {
        id: core.local.id,
        term: metrics.current_term,
        leader,
        leads: is_leader && quorum && alive,
        quorum: quorum && alive,
        last_log_index,
        committed,
        applied,
        snapshot: index_of(&metrics.snapshot),
        purged: index_of(&metrics.purged),
        members,
        matched,
        feature_level: core.local.feature_level(),
        leaving: core.leaving.known(core.local.id),
        silent,
        refusals: refusals(&core.local, metrics),
        waits: loss
            .or_else(|| core.local.suspension_reason())
            .or_else(|| core.founding.waits())
            .or(comparing),
        removed: core.local.removed.get().cloned(),
        fatal: core.local.latch.exit_reason(),
    }
}

/// Returns the last log index and the commit index. `applied` is read after openraft's metrics and may be ahead of
/// them, so both are raised to it: an applied entry is committed, and a committed entry is in the log or in its
/// snapshot.
fn ends(metrics: &RaftMetrics<TypeConfig>, applied: LogIndex) -> (LogIndex, LogIndex) {
    let committed = index_of(&metrics.local_committed).max(applied);
    (metrics.last_log_index.unwrap_or(0).max(committed), committed)
}

/// Returns the rejections from the replicas that are current or initial members.
fn refusals(local: &LocalReplica, metrics: &RaftMetrics<TypeConfig>) -> BTreeMap<ReplicaId, String> {
    let mut refusals = local.known_peers.refusals();
    refusals.retain(|id, _| {
        metrics.membership_config.get_node(id).is_some() || local.initial_members.contains_key(id)
    });
    refusals
}

fn member(local: &LocalReplica, id: ReplicaId, node: &BasicNode, voter: bool) -> Member {
    let (program, reached) = (local.known_peers.program_of(id), local.known_peers.reached_by(id));
    Member { address: node.addr.clone(), voter, program, reached }
}

#[allow(clippy::cast_precision_loss, reason = "gauges are floats")]
fn export(status: &RaftStatus, local: &LocalReplica) {
    metrics::gauge!("mux_raft_is_leader").set(f64::from(status.leads));
    metrics::gauge!("mux_raft_has_leader").set(f64::from(status.leader.is_some()));
    metrics::gauge!("mux_data_files_lost").set(f64::from(local.latch.loss().is_some()));
    metrics::gauge!("mux_raft_has_quorum").set(f64::from(status.quorum));
    metrics::gauge!("mux_replica_info", "peer" => status.id.to_string()).set(1.0);
    let voters = status.members.values().filter(|member| member.voter).count();
    metrics::gauge!("mux_raft_voters").set(voters as f64);
    metrics::gauge!("mux_raft_members").set(status.members.len() as f64);
    metrics::gauge!("mux_raft_term").set(status.term as f64);
    metrics::gauge!("mux_raft_commit_index").set(status.committed as f64);
    metrics::gauge!("mux_raft_applied_index").set(status.applied as f64);
    metrics::gauge!("mux_raft_last_log_index").set(status.last_log_index as f64);
    // Only the leader knows the lag. A former leader reports 0 instead of stale values.
    for peer in status.members.keys().filter(|peer| **peer != status.id) {
        let matched = status.matched.get(peer).copied();
        let lag = matched.map_or(0, |matched| status.last_log_index.saturating_sub(matched));
        metrics::gauge!("mux_raft_replication_lag_entries", "peer" => peer.to_string()).set(lag as f64);
    }
    // Export 48 bits of the state hash, which fit a float exactly. Replicas at the same applied index must agree.
    let [a, b, c, d, e, f, ..] = local.cell.read(crate::machine::State::chain_hash);
    metrics::gauge!("mux_state_hash").set(u64::from_be_bytes([0, 0, a, b, c, d, e, f]) as f64);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft_types::log_id;

    #[test]
    fn the_reported_commit_and_last_log_indexes_never_lag_the_applied_index() {
        let mut metrics = RaftMetrics::<TypeConfig>::new_initial(1);
        assert_eq!(ends(&metrics, 0), (0, 0));
        (metrics.last_log_index, metrics.local_committed) = (Some(210), Some(log_id(4, 205)));
        assert_eq!(ends(&metrics, 200), (210, 205));
        assert_eq!(ends(&metrics, 208), (210, 208));
        assert_eq!(ends(&metrics, 215), (215, 215));
    }
}
