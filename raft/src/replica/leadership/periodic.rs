use super::{AppliedTime, unresponsive};
use crate::clock::{ClockAgreement, ClockComparison};
use crate::machine::{Command, State};
use crate::members::MemberView;
use crate::replica::core::{LocalReplica, ReplicaCore};
use crate::replica::propose::Proposer;
use crate::types::ReplicaId;
use futures::future::join_all;
use mux_proto::mux::raft::v1 as pb;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Interval at which the leader checks for work.
const STEP: Duration = Duration::from_millis(100);
/// Interval between `Tick` commands while more work is due than one `Tick` can process. At this rate, a million
/// invoices that expire at once are processed within minutes, without blocking other requests.
const BACKLOG_STEP: Duration = Duration::from_millis(20);
/// Maximum interval between Raft log entries. An idle leader proposes a `Tick` to advance log time.
const TICK_EVERY: Duration = Duration::from_secs(1);
/// Interval at which the replicas' acknowledged positions are recorded in the Raft log.
const NOTE_EVERY: Duration = Duration::from_secs(5);
const CLOCKS_EVERY: Duration = Duration::from_secs(1);
const CLOCK_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval at which a persistently wrong clock is logged again.
const REMIND_EVERY: Duration = Duration::from_secs(600);
/// Number of consecutive comparisons in which the leader's clock disagrees with the majority before it transfers
/// leadership.
const OUTVOTED_MAX: u32 = 3;

/// Runs the leader's periodic tasks: heartbeats, clock comparison, ticks and recording of replication progress. Runs on
/// every replica. A follower only watches whether the leader responds.
pub(crate) async fn lead(core: Arc<ReplicaCore>) {
    let clocks = Box::pin(compare_clocks(&core));
    let ticks = Box::pin(tick(&core.proposer));
    let notes = Box::pin(note_logs(&core));
    let heartbeats = Box::pin(send_heartbeats(&core.local));
    let silence = Box::pin(unresponsive::notice(&core.failover));
    let stalls = Box::pin(yield_if_stalled(&core));
    tokio::select! {
        biased;
        () = heartbeats => {}
        () = stalls => {}
        () = clocks => {}
        () = ticks => {}
        () = notes => {}
        () = silence => {}
    }
}

/// Returns the current term if this replica is the leader.
pub(super) fn leads(local: &LocalReplica) -> Option<u64> {
    local.with_metrics(|metrics| (metrics.current_leader == Some(local.id)).then_some(metrics.current_term))
}

/// Sends the leader's heartbeats on the shared tick, so that they need no wake-up of their own. openraft's timer would also
/// limit the time for a response to one interval.
async fn send_heartbeats(local: &LocalReplica) {
    loop {
        local.beat.next(local.timing.heartbeat).await;
        // Triggering a heartbeat fails only after Raft has stopped, which another task reports.
        if leads(local).is_some() && local.raft.trigger().heartbeat().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Transfers leadership while the leader's log is stalled. A follower whose log is stalled too is not chosen, because it
/// acknowledges nothing.
async fn yield_if_stalled(core: &ReplicaCore) {
    loop {
        core.local.beat.next(STEP).await;
        let is_healthy_follower = |view: &MemberView| view.voter && view.reachable && !view.leader;
        if core.local.log.is_stalled()
            && leads(&core.local).is_some()
            && core.membership.member_views().iter().any(is_healthy_follower)
        {
            tracing::warn!("transferring leadership, because the disk does not sync the Raft log");
            if let Err(error) = core.transfer.hand_over_here(None).await {
                tracing::warn!(%error, "failed to transfer leadership");
                tokio::time::sleep(TICK_EVERY).await;
            }
        }
    }
}

async fn tick(proposer: &Proposer) {
    let (mut is_behind, mut last) = (false, Instant::now());
    loop {
        proposer.local.beat.next(if is_behind { BACKLOG_STEP } else { STEP }).await;
        // A suspended cluster keeps its data, so nothing may expire.
        let Some(term) = leads(&proposer.local).filter(|_| proposer.local.may_act()) else {
            is_behind = false;
            continue;
        };
        // One tick processes everything that became due since the previous tick, unless the backlog is large.
        let is_due = last.elapsed() >= TICK_EVERY && proposer.local.cell.read(State::has_backlog);
        let widens = proposer.local.cell.read(|state| state.sets().awaits_wide_margin());
        if is_behind || is_due || widens || proposer.local.time.idle_for(term, TICK_EVERY) {
            let deadline = Instant::now() + proposer.local.timing.propose;
            let attempt = proposer
                .propose_here(&if widens { Command::WidenMargin } else { Command::Tick }, None, deadline)
                .await;
            tracing::trace!(?attempt, "proposed a Tick command to advance log time");
            last = Instant::now();
            is_behind = proposer.local.cell.read(State::has_backlog);
        }
    }
}

/// Records in the Raft log which entries each replica has acknowledged. An outdated disk is then detected even after a
/// restart of the whole cluster.
async fn note_logs(core: &ReplicaCore) {
    loop {
        core.local.beat.next(NOTE_EVERY).await;
        if leads(&core.local).is_none() || !core.local.may_act() {
            continue;
        }
        let ends = core.confirmed.unnoted_ends(&core.local.cell);
        if !ends.is_empty() {
            let deadline = Instant::now() + core.local.timing.propose;
            let attempt = core.proposer.propose_here(&Command::NoteLogs { ends }, None, deadline).await;
            tracing::trace!(?attempt, "recording the replicas' acknowledged log positions");
        }
    }
}

async fn compare_clocks(core: &ReplicaCore) {
    let mut compared: Option<(u64, Instant)> = None;
    let mut logged = LoggedClockSkew::default();
    let mut shown = Vec::new();
    loop {
        core.local.beat.next(STEP).await;
        let Some(term) = leads(&core.local) else {
            if compared.take().is_some() {
                // This replica is no longer the leader, so reset its clock gauges.
                shown.drain(..).for_each(|id| show_difference(id, false));
                metrics::gauge!("mux_raft_clock_outvoted").set(0.0);
            }
            continue;
        };
        let due = compared.is_none_or(|(of, when)| of != term || when.elapsed() >= CLOCKS_EVERY);
        // After a restart, the state has the last log time only once an entry of this term is applied.
        if (due || core.local.time.is_awaited()) && core.local.cell.read(|state| state.applied().term) >= term
        {
            compared = Some((term, Instant::now()));
            let voters: Vec<_> = core.local.other_voters().into_iter().map(|(id, _)| id).collect();
            shown.iter().filter(|id| !voters.contains(id)).for_each(|id| show_difference(*id, false));
            shown = voters;
            compare_once(core, term, &mut logged).await;
        }
    }
}

/// The replicas whose clocks were last logged as wrong, and the time of that log line.
#[derive(Default)]
struct LoggedClockSkew {
    differ: Vec<ReplicaId>,
    at: Option<Instant>,
}

impl LoggedClockSkew {
    /// Returns whether to log the result, because it has changed or a reminder is due.
    fn should_log(&mut self, judgement: &ClockComparison) -> bool {
        let remind = self.at.is_none_or(|at| at.elapsed() >= REMIND_EVERY);
        let differ = judgement.differ.to_vec();
        let is_new = differ != self.differ || (!differ.is_empty() && remind);
        if is_new {
            *self = Self { differ, at: Some(Instant::now()) };
        }
        is_new
    }
}

async fn compare_once(core: &ReplicaCore, term: u64, logged: &mut LoggedClockSkew) {
    let voters = core.local.other_voters();
    let answers = voters.iter().map(|(id, address)| async move {
        (*id, timeout(CLOCK_TIMEOUT, clock_of(&core.local, *id, address)).await.ok().flatten())
    });
    let walls: BTreeMap<ReplicaId, Option<u64>> = join_all(answers).await.into_iter().collect();
    let applied = core.local.cell.read(AppliedTime::of);
    let (judgement, outvoted) = core.local.time.judge(term, applied, &walls);
    for id in walls.keys() {
        show_difference(*id, judgement.differ.contains(id));
    }
    metrics::gauge!("mux_raft_clock_outvoted").set(f64::from(outvoted));
    // Log time starts at 0 in a new cluster, so its first jump to wall-clock time needs no warning.
    if let Some(stepped_ms) = judgement.stepped_ms.filter(|_| applied.time_ms > 0) {
        tracing::warn!(
            stepped_ms,
            "log time jumped forward, as far as the clocks of the replicas and front nodes agree"
        );
    }
    let is_new = logged.should_log(&judgement);
    match judgement.agreement {
        ClockAgreement::Majority | ClockAgreement::Unknown if !is_new => {}
        ClockAgreement::Majority | ClockAgreement::Unknown if judgement.differ.is_empty() => {
            tracing::info!("the replicas' wall clocks agree again");
        }
        ClockAgreement::Majority => {
            tracing::error!(
                replicas = %mux_raft_io::list(&judgement.differ),
                "wall clocks are wrong on these replicas: log time does not follow them; correct them (check NTP)"
            );
        }
        ClockAgreement::Unknown => {
            tracing::error!(
                replicas = %mux_raft_io::list(&judgement.differ),
                "wall clocks differ and no majority agrees: log time follows this leader's monotonic clock; correct \
                 the clocks (check NTP)"
            );
        }
        ClockAgreement::Outvoted => {
            tracing::error!(
                outvoted,
                "this leader's wall clock is wrong: it differs from a majority of the replicas, so leadership will move; \
                 correct the clock (check NTP)"
            );
            if outvoted >= OUTVOTED_MAX
                && let Err(error) = core.transfer.hand_over_here(None).await
            {
                tracing::error!(%error, "failed to transfer leadership");
            }
        }
    }
}

fn show_difference(id: ReplicaId, differs: bool) {
    metrics::gauge!("mux_raft_clock_differs", "peer" => id.to_string()).set(f64::from(differs));
}

/// Queries a peer's wall clock and adds half of the round-trip time.
pub(super) async fn clock_of(local: &LocalReplica, id: ReplicaId, address: &str) -> Option<u64> {
    let mut client = local.gateway_at(id, address).ok()?;
    let message = pb::ClockRequest { header: Some(local.peers.header(id)) };
    let sent_at = Instant::now();
    let answer = client.clock(message).await.ok()?.into_inner();
    let round_trip = sent_at.elapsed();
    let peer = id.to_string();
    metrics::histogram!("mux_raft_peer_round_trip_seconds", "peer" => peer).record(round_trip.as_secs_f64());
    let half = round_trip / 2;
    Some(answer.wall_ms.saturating_add(u64::try_from(half.as_millis()).unwrap_or(0)))
}
