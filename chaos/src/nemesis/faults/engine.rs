//! Starts faults, advances them, and ends them.

use super::{
    Fault, FaultKind, FaultScope,
    disk::SlowDisk,
    full_disk::FullDiskStep,
    replacement::MemberReplacement,
    schedule::PlannedFault,
    versions::{MixedVersionStopwatch, UpgradePhase},
};
use crate::{
    cluster::{Cluster, ClusterError, Host},
    ledger::{check::Violation, unix_ms},
    nemesis::{clients::roster::ReplicaList, net::TestNetwork},
    progress::ProgressLog,
};
use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Timeout for a replica's graceful shutdown: `shutdown.grace_secs` plus a margin for a busy machine.
const GRACE_MAX: Duration = Duration::from_secs(30);

/// Timeout for all active faults to end, including membership changes.
const FINISH_MAX: Duration = Duration::from_secs(120);

/// Number of log lines shown for a replica that exited unexpectedly.
const LAST_LINES: usize = 4;

/// The record of a fault that has started.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct FaultRecord {
    /// Sequence number of the fault in the run.
    pub(crate) number: u64,
    pub(crate) kind: FaultKind,
    pub(crate) scope: FaultScope,
    /// Description of the target and the effect.
    pub(crate) what: String,
    /// Start time, in Unix milliseconds.
    pub(crate) began_ms: u64,
    /// End time, in Unix milliseconds, or 0 while the fault is active.
    pub(crate) ended_ms: u64,
    /// Indexes of the LND nodes at which this fault delays payments. Empty if the fault overlapped another at its
    /// start, because the delay then has no single cause.
    pub(crate) concerns: BTreeSet<usize>,
    /// Indexes of the LND nodes that the fault targets directly, or all of them if it targets all replicas.
    pub(crate) hits: BTreeSet<usize>,
}

impl FaultRecord {
    pub(crate) fn fault(&self) -> Fault {
        Fault { kind: self.kind, scope: self.scope }
    }

    /// Returns until when the nodes in `hits` may be unavailable, or `None` if they must stay available.
    pub(crate) fn closes_until_ms(&self) -> Option<u64> {
        let ended_ms = if self.ended_ms == 0 { u64::MAX } else { self.ended_ms.max(self.began_ms) };
        Some(ended_ms.saturating_add(self.fault().closes_for_ms()?))
    }
}

/// Optional resources that some faults need.
#[derive(Debug, Default)]
pub(crate) struct FaultResources {
    /// An older `muxd` binary. Without one, this build runs at the previous feature level instead.
    pub(crate) previous: Option<PathBuf>,
    /// The disk throttle, if the host supports it.
    pub(crate) slow: Option<SlowDisk>,
}

/// The state of an active fault: what remains to be done or undone.
#[derive(Debug)]
pub(super) enum FaultState {
    /// Killed replicas that must be restarted.
    Dead(Vec<u64>),
    /// A paused replica that must be resumed.
    Paused(u64),
    /// A network fault, with the replica that it cuts off from its peers, if any.
    Network(Option<u64>),
    /// A full disk. `log_from` is the size of the replica's text log when the fault started.
    Full { id: u64, step: FullDiskStep, log_from: u64 },
    /// A throttled disk.
    Slow,
    /// A replica with a wrong wall clock.
    Skewed(u64),
    /// An LND node, by index, that withholds HTLC resolutions. It restarts when the fault ends.
    Limited(usize),
    /// A rolling restart of the replicas in `left`.
    Cycle { left: VecDeque<u64>, at: RestartStep },
    /// A member replacement.
    MemberReplacement(MemberReplacement),
    /// The killed proxy of the node with this index.
    ProxyDead(usize),
    /// The paused proxy of the node with this index.
    ProxyPaused(usize),
    /// The full disk of this node's proxy.
    ProxyFull(Host),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RestartStep {
    /// Waiting to restart the next replica.
    Between,
    /// This replica received SIGTERM at this time.
    Ending(u64, Instant),
    /// This replica is starting.
    Starting(u64),
}

/// A fault at one of its processes. A fault that hits several has one for each.
#[derive(Debug)]
pub(super) struct ActiveFault {
    pub(super) planned: PlannedFault,
    /// The time of the fault's next step.
    pub(super) due: Instant,
    pub(super) stage: FaultState,
}

/// The fault injector. It owns the cluster and tracks the active faults.
pub(crate) struct FaultEngine {
    pub(super) net: Arc<TestNetwork>,
    pub(super) roster: ReplicaList,
    pub(super) resources: FaultResources,
    pub(super) progress: ProgressLog,
    pub(super) active: Vec<ActiveFault>,
    pub(super) next_id: u64,
    /// Whether replicas of the old version are kept or upgraded.
    pub(crate) upgrade: UpgradePhase,
    pub(super) side_by_side: MixedVersionStopwatch,
    /// Faults that are due, but whose preconditions do not hold yet.
    waiting: VecDeque<PlannedFault>,
    /// All faults so far.
    pub(crate) happened: Vec<FaultRecord>,
    /// Number of skipped faults by name. A fault is skipped if another of its kind is still waiting, or if it is an
    /// isolated fault that is not possible at its turn.
    pub(crate) skipped: BTreeMap<String, u64>,
    /// Misbehavior that no injected fault explains.
    pub(crate) violations: Vec<Violation>,
    /// The cluster's processes. Declared last so that it is dropped last, because other fields have mounts in its
    /// directory.
    pub(crate) cluster: Cluster,
}

impl FaultEngine {
    pub(crate) fn new(
        cluster: Cluster,
        net: Arc<TestNetwork>,
        roster: ReplicaList,
        resources: FaultResources,
        progress: ProgressLog,
    ) -> Self {
        let next_id = cluster.replicas.iter().map(|replica| replica.id).max().unwrap_or(0) + 1;
        Self {
            net,
            roster,
            resources,
            progress,
            active: Vec::new(),
            next_id,
            upgrade: UpgradePhase::default(),
            side_by_side: MixedVersionStopwatch::default(),
            waiting: VecDeque::new(),
            happened: Vec::new(),
            skipped: BTreeMap::new(),
            violations: Vec::new(),
            cluster,
        }
    }

    /// Keeps the data and logs after the run, for inspection.
    pub(crate) fn keep_files(&mut self) {
        self.cluster.keep_files();
        if let Err(error) = self.net.keep_small() {
            eprintln!("nemesis: cannot save a tmpfs data directory: {error}");
        }
    }

    /// Injects overlapping faults for `duration`. Faults that are active at the end stay active.
    pub(crate) async fn inject(
        &mut self,
        schedule: &mut super::FaultSchedule,
        duration: Duration,
    ) -> Result<(), ClusterError> {
        let end = Instant::now() + duration;
        let mut next = schedule.next_fault();
        let mut at = Instant::now() + next.map_or(duration, |planned| planned.after);
        while Instant::now() < end {
            self.update_version_timer();
            if let Some(planned) = next.filter(|_| Instant::now() >= at) {
                self.take_turn(planned).await?;
                next = schedule.next_fault();
                at = Instant::now() + next.map_or(duration, |planned| planned.after);
            }
            self.advance_faults().await?;
            self.try_waiting().await?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.pause_version_timer();
        Ok(())
    }

    /// Starts a fault, or queues it until its preconditions hold, such as a working majority or a leader.
    async fn take_turn(&mut self, planned: PlannedFault) -> Result<(), ClusterError> {
        if self.waiting.iter().any(|waiting| waiting.fault() == planned.fault()) {
            *self.skipped.entry(planned.fault().name()).or_default() += 1;
        } else if !self.begin(planned).await? {
            self.waiting.push_back(planned);
        }
        Ok(())
    }

    /// Retries the longest-waiting fault, and moves it to the back of the queue if it is still not possible.
    async fn try_waiting(&mut self) -> Result<(), ClusterError> {
        if let Some(planned) = self.waiting.pop_front()
            && !self.begin(planned).await?
        {
            self.waiting.push_back(planned);
        }
        Ok(())
    }

    /// Ends all faults.
    pub(crate) async fn finish(&mut self) -> Result<(), ClusterError> {
        let now = Instant::now();
        for active in &mut self.active {
            active.due = now;
        }
        while !self.active.is_empty() {
            if now.elapsed() > FINISH_MAX {
                let what: Vec<_> = self.active.iter().map(|active| format!("{:?}", active.stage)).collect();
                self.violate("fault_does_not_end", what.join("; "));
                self.active.clear();
            }
            self.advance_faults().await?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(super) fn violate(&mut self, rule: &'static str, evidence: String) {
        self.progress.say(format!("VIOLATION {rule}: {evidence}"));
        self.violations.push(Violation { rule, evidence });
    }

    /// Advances the faults that are due, and checks for replicas that exited unexpectedly.
    pub(super) async fn advance_faults(&mut self) -> Result<(), ClusterError> {
        let now = Instant::now();
        let due = self.active.iter().filter(|active| active.due <= now);
        for number in due.map(|active| active.planned.number).collect::<Vec<_>>() {
            let is_due = |active: &ActiveFault| active.planned.number == number && active.due <= now;
            let Some(at) = self.active.iter().position(is_due) else { continue };
            // Remove only this fault from `self.active`. The other active faults must stay there, because they
            // determine which replicas this step may stop.
            let mut active = self.active.remove(at);
            if self.advance(&mut active).await? {
                self.active.push(active);
            } else if let Some(happened) = self.happened.iter_mut().find(|one| one.number == number) {
                happened.ended_ms = unix_ms();
            }
        }
        self.detect_exits()
    }

    /// Advances a fault by one step. Returns `false` when the fault is over.
    async fn advance(&mut self, active: &mut ActiveFault) -> Result<bool, ClusterError> {
        let number = active.planned.number;
        match &mut active.stage {
            FaultState::Dead(ids) => {
                for id in std::mem::take(ids) {
                    self.start(id)?;
                }
                Ok(false)
            }
            FaultState::Paused(id) => {
                if let Some(at) = self.place(*id) {
                    self.cluster.replicas[at].process.resume()?;
                }
                Ok(false)
            }
            FaultState::Network(_) => self.net.lift(number).map(|()| false).map_err(ClusterError::from),
            FaultState::Full { id, step, log_from } => {
                let next_in = self.advance_full_disk(*id, step, *log_from).await?;
                active.due = Instant::now() + next_in.unwrap_or_default();
                Ok(next_in.is_some())
            }
            FaultState::Slow => {
                if let Some(slow) = &self.resources.slow {
                    slow.lift(number)?;
                }
                Ok(false)
            }
            FaultState::Skewed(id) => self.restart_with_offset(*id, 0).await.map(|()| false),
            FaultState::Limited(at) => {
                super::lnd::lose_answers(&self.cluster.lnds[*at]).await;
                Ok(false)
            }
            FaultState::Cycle { left, at } => {
                active.due = Instant::now() + POLL_INTERVAL;
                self.cycle(left, at).await
            }
            FaultState::MemberReplacement(replacing) => {
                active.due = Instant::now() + POLL_INTERVAL;
                self.replace(replacing).await
            }
            FaultState::ProxyDead(at) => self.cluster.restart_proxy(*at).await.map(|()| false),
            FaultState::ProxyPaused(at) => {
                self.cluster.lnds[*at].proxy.iter_mut().for_each(|proxy| proxy.resume());
                Ok(false)
            }
            FaultState::ProxyFull(host) => Ok(self.net.fill(*host, false).map(|()| false)?),
        }
    }

    async fn cycle(&mut self, left: &mut VecDeque<u64>, at: &mut RestartStep) -> Result<bool, ClusterError> {
        match *at {
            RestartStep::Between => {
                let Some(id) = left.front().copied() else { return Ok(false) };
                let Some(place) = self.place(id) else {
                    left.pop_front();
                    return Ok(true);
                };
                if self.cluster.replicas[place].is_up() && self.may_stop(id) {
                    left.pop_front();
                    self.cluster.replicas[place].process.ask_to_end()?;
                    *at = RestartStep::Ending(id, Instant::now());
                }
            }
            RestartStep::Ending(id, since) => {
                let Some(place) = self.place(id) else { return Ok(true) };
                let replica = &mut self.cluster.replicas[place];
                if !replica.process.is_running() {
                    self.start(id)?;
                    *at = RestartStep::Starting(id);
                } else if since.elapsed() > GRACE_MAX {
                    let name = replica.name.clone();
                    replica.process.kill().await?;
                    self.violate(
                        "does_not_end",
                        format!("{name} is still running {GRACE_MAX:?} after SIGTERM"),
                    );
                }
            }
            RestartStep::Starting(id) => {
                let client = self.place(id).map(|place| self.cluster.replicas[place].client.clone());
                let knows = match client {
                    Some(client) => client.status().await.is_ok_and(|status| status.leader != 0),
                    None => true,
                };
                if knows {
                    *at = RestartStep::Between;
                }
            }
        }
        Ok(true)
    }

    /// Returns the current index of a replica in the cluster.
    pub(super) fn place(&self, id: u64) -> Option<usize> {
        self.cluster.replicas.iter().position(|replica| replica.id == id)
    }

    /// Starts a replica again, unless it was removed meanwhile.
    pub(super) fn start(&mut self, id: u64) -> Result<(), ClusterError> {
        self.place(id).map_or(Ok(()), |at| self.cluster.restart_replica(at))
    }

    pub(super) async fn restart_with_offset(
        &mut self,
        id: u64,
        wall_offset_ms: i64,
    ) -> Result<(), ClusterError> {
        let Some(at) = self.place(id) else { return Ok(()) };
        if self.cluster.replicas[at].process.is_running() {
            self.cluster.replicas[at].process.kill().await?;
        }
        self.cluster.replicas[at].start_as.wall_offset_ms = wall_offset_ms;
        self.cluster.restart_replica(at)
    }

    /// Records a violation for each replica that exited unexpectedly, and restarts it.
    fn detect_exits(&mut self) -> Result<(), ClusterError> {
        let excused = self.excused();
        let mut ended = Vec::new();
        for replica in &mut self.cluster.replicas {
            if !excused.contains(&replica.id) && !replica.process.is_running() {
                let log = std::fs::read_to_string(replica.process.log()).unwrap_or_default();
                ended.push((replica.id, format!("{}: …\n{}", replica.name, last_lines(&log))));
            }
        }
        for (id, evidence) in ended {
            self.violate("replica_ended_by_itself", evidence);
            self.start(id)?;
        }
        Ok(())
    }

    /// Returns the replicas that an active fault allows to be down.
    fn excused(&self) -> BTreeSet<u64> {
        let mut excused = BTreeSet::new();
        for active in &self.active {
            match &active.stage {
                FaultState::Dead(ids) => excused.extend(ids.iter().copied()),
                FaultState::Full { id, .. } => excused.extend([*id]),
                FaultState::Cycle { at: RestartStep::Ending(id, _), .. } => excused.extend([*id]),
                FaultState::MemberReplacement(replacing) => excused.extend(replacing.leaving_replica()),
                _ => {}
            }
        }
        excused
    }
}

pub(super) fn last_lines(log: &str) -> String {
    let lines: Vec<_> = log.lines().collect();
    lines[lines.len().saturating_sub(LAST_LINES)..].join("\n")
}
