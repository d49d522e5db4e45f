//! Starts each kind of fault.

use super::{
    FaultKind, FaultScope,
    engine::{ActiveFault, FaultEngine, FaultRecord, FaultState, POLL_INTERVAL, RestartStep},
    full_disk::FullDiskStep,
    isolated::FaultTarget,
    lnd,
    replacement::MemberReplacement,
    schedule::PlannedFault,
};
use crate::{
    cluster::{ClusterError, Host},
    ledger::unix_ms,
    nemesis::net::{Direction, NetworkCondition, both},
};
use std::time::Duration;
use tokio::time::Instant;

/// Range of one-way delays, in milliseconds. The longest round trip is close to an election timeout.
const DELAY_MS: std::ops::Range<u64> = 10..140;

/// Wall-clock offsets, in milliseconds. A leader accepts a small jump of its own clock, but a large jump only if a
/// majority confirms it. The offsets cover both cases.
const SKEWS_MS: [i64; 6] = [-600_000, -40_000, -5_000, 5_000, 40_000, 600_000];

/// A started fault's description, target and state at each process, or `None` if the fault is not possible now.
pub(super) type StartedFault = Option<(String, FaultTarget, Vec<FaultState>)>;

pub(super) fn added_latency(chance: u64) -> Duration {
    Duration::from_millis(DELAY_MS.start + chance % (DELAY_MS.end - DELAY_MS.start))
}

impl FaultEngine {
    /// Starts a fault. Returns `false` if it is not possible now.
    pub(super) async fn begin(&mut self, planned: PlannedFault) -> Result<bool, ClusterError> {
        let standing = self.current_roles().await;
        let began_ms = unix_ms();
        let lasts = planned.lasts;
        let Some((what, target, mut stages)) = self.try_begin(planned).await? else {
            return Ok(false);
        };
        self.progress.say(format!("{}: {what}", planned.fault().name()));
        stages.retain(|stage| !matches!(stage, FaultState::Dead(ids) if ids.is_empty()));
        let ended_ms = if stages.is_empty() { unix_ms() } else { 0 };
        let concerns = standing.concerned(target);
        let hits = (0..self.cluster.lnds.len()).filter(|lnd| target.is_lnd(*lnd)).collect();
        let PlannedFault { number, kind, scope, .. } = planned;
        self.happened.push(FaultRecord { number, kind, scope, what, began_ms, ended_ms, concerns, hits });
        let due = Instant::now() + if lasts.is_zero() { POLL_INTERVAL } else { lasts };
        self.active.extend(stages.into_iter().map(|stage| ActiveFault { planned, due, stage }));
        Ok(true)
    }

    async fn try_begin(&mut self, planned: PlannedFault) -> Result<StartedFault, ClusterError> {
        if planned.scope != FaultScope::One {
            return self.begin_at_all(planned).await;
        }
        // A fault of one process needs a cluster that works.
        if self.has_active(FaultScope::AllReplicas) {
            return Ok(None);
        }
        match planned.kind {
            FaultKind::Kill | FaultKind::Pause => self.stop_one(planned).await,
            FaultKind::Rolling => Ok(self.rolling_restart(planned.kind)),
            FaultKind::OtherVersion => Ok(self.change_version(planned).await),
            FaultKind::Partition | FaultKind::OneWay | FaultKind::MinorityLeader => {
                self.partition(planned).await
            }
            FaultKind::LndCut | FaultKind::Delay | FaultKind::HalfOpen | FaultKind::Reset => {
                self.disturb(planned).await
            }
            FaultKind::FullDisk => self.fill(),
            FaultKind::SlowDisk => self.slow(planned).await,
            FaultKind::SkewedClock => self.skew(planned).await,
            FaultKind::Outage => self.kill_all().await,
            FaultKind::Replace => self.begin_replacing(planned).await,
            FaultKind::LndRestart
            | FaultKind::LndKill
            | FaultKind::StreamCut
            | FaultKind::ReplayStorm
            | FaultKind::LostSettle
            | FaultKind::ForceClose
            | FaultKind::Block => {
                let at = usize::try_from(planned.chance).unwrap_or(usize::MAX) % self.cluster.lnds.len();
                self.begin_lnd_fault(planned, at).await
            }
        }
    }

    async fn stop_one(&mut self, planned: PlannedFault) -> Result<StartedFault, ClusterError> {
        let Some((id, name)) = self.chosen(planned.chance, true, &[]).await else { return Ok(None) };
        let Some(at) = self.place(id) else { return Ok(None) };
        let process = &mut self.cluster.replicas[at].process;
        let stage = if planned.kind == FaultKind::Kill {
            process.kill().await?;
            FaultState::Dead(vec![id])
        } else {
            process.pause()?;
            FaultState::Paused(id)
        };
        Ok(Some((format!("{name}, for {:?}", planned.lasts), FaultTarget::Replica(id), vec![stage])))
    }

    /// Chooses the replica that a fault will target. Returns its id and its name, which is marked if the replica is the
    /// leader. See [`FaultEngine::choose_except`].
    async fn chosen(&mut self, chance: u64, costs: bool, but: &[u64]) -> Option<(u64, String)> {
        let id = self.choose_except(chance, costs, but).await?;
        let at = self.place(id)?;
        let leads = self.cluster.leader().await == Some(at);
        let name = &self.cluster.replicas[at].name;
        Some((id, if leads { format!("{name} (leader)") } else { name.clone() }))
    }

    pub(super) fn is_active(&self, kinds: &[FaultKind]) -> bool {
        self.active.iter().any(|active| kinds.contains(&active.planned.kind))
    }

    fn rolling_restart(&mut self, kind: FaultKind) -> StartedFault {
        if self.is_active(&[kind, FaultKind::Replace, FaultKind::OtherVersion]) {
            return None;
        }
        let all = self.cluster.replicas.iter().map(|replica| replica.id).collect();
        let stage = FaultState::Cycle { left: all, at: RestartStep::Between };
        Some(("all replicas, one at a time".into(), FaultTarget::All, vec![stage]))
    }

    async fn partition(&mut self, planned: PlannedFault) -> Result<StartedFault, ClusterError> {
        let chance = if planned.kind == FaultKind::MinorityLeader { 0 } else { planned.chance };
        let Some((id, name)) = self.chosen(chance, true, &[]).await else { return Ok(None) };
        let leads = name.ends_with("(leader)");
        if planned.kind == FaultKind::MinorityLeader && !leads {
            return Ok(None);
        }
        let own = Host::Replica(id);
        let mut others = self.others(id);
        if planned.kind == FaultKind::Partition {
            others.extend(self.lnds());
        }
        let (directions, how): (Vec<Direction>, _) = match (planned.kind, planned.chance % 2) {
            (FaultKind::OneWay, 0) => (others.iter().map(|other| (own, *other)).collect(), "cannot send"),
            (FaultKind::OneWay, _) => (others.iter().map(|other| (*other, own)).collect(), "cannot receive"),
            _ => (others.iter().flat_map(|other| both(own, *other)).collect(), "is isolated"),
        };
        self.net.impose(planned.number, directions, NetworkCondition::Severed)?;
        let what = format!("{name} {how}, for {:?}", planned.lasts);
        Ok(Some((what, FaultTarget::Replica(id), vec![FaultState::Network(Some(id))])))
    }

    pub(super) fn others(&self, id: u64) -> Vec<Host> {
        let others = self.cluster.replicas.iter().map(|replica| replica.id).filter(|other| *other != id);
        others.map(Host::Replica).collect()
    }

    pub(super) fn lnds(&self) -> Vec<Host> {
        (1..).take(self.cluster.lnds.len()).map(Host::Lnd).collect()
    }

    /// Degrades the connections of one replica. A replica that is only delayed or cut off from LND still counts toward
    /// the quorum.
    async fn disturb(&mut self, planned: PlannedFault) -> Result<StartedFault, ClusterError> {
        let chance = planned.chance;
        let costs = !matches!(planned.kind, FaultKind::LndCut | FaultKind::Delay);
        let Some((id, name)) = self.chosen(chance, costs, &[]).await else { return Ok(None) };
        let own = Host::Replica(id);
        let lnds = self.lnds();
        let lnd_at = usize::try_from(chance / 8).unwrap_or(0) % lnds.len();
        let lnd = lnds[lnd_at];
        let everybody: Vec<_> = self.others(id).into_iter().chain(lnds).collect();
        let all = || everybody.iter().flat_map(|other| both(own, *other)).collect::<Vec<_>>();
        let mut target = FaultTarget::Replica(id);
        let (directions, wire, out, how) = match planned.kind {
            FaultKind::LndCut => {
                target = FaultTarget::Link { replica: id, lnd: lnd_at };
                let how = format!("and {lnd} are partitioned");
                (both(own, lnd).to_vec(), NetworkCondition::Severed, None, how)
            }
            FaultKind::Delay => {
                let delay = added_latency(chance);
                (all(), NetworkCondition::Delayed(delay), None, format!("has {delay:?} of added latency"))
            }
            FaultKind::HalfOpen => {
                let other = everybody[usize::try_from(chance / 8).unwrap_or(0) % everybody.len()];
                let direction = if chance.is_multiple_of(2) { (own, other) } else { (other, own) };
                let out = matches!(other, Host::Replica(_)).then_some(id);
                if let Some(lnd) = self.lnds().iter().position(|lnd| *lnd == other) {
                    target = FaultTarget::Link { replica: id, lnd };
                }
                let how = format!("and {other}: no traffic from {} to {}", direction.0, direction.1);
                (vec![direction], NetworkCondition::Stalled, out, how)
            }
            _ => (all(), NetworkCondition::Cut, Some(id), "has all connections reset".to_owned()),
        };
        self.net.impose(planned.number, directions, wire)?;
        Ok(Some((format!("{name} {how}, for {:?}", planned.lasts), target, vec![FaultState::Network(out)])))
    }

    fn fill(&mut self) -> Result<StartedFault, ClusterError> {
        let free = self.unimpaired();
        let id = self.net.small_disks().into_iter().find(|id| free.contains(id) && self.may_lose(*id));
        let Some((id, at)) = id.and_then(|id| Some((id, self.place(id)?))) else { return Ok(None) };
        Ok(Some((format!("replica-{id}"), FaultTarget::Replica(id), vec![self.fill_disk(at)?])))
    }

    pub(super) fn fill_disk(&self, at: usize) -> std::io::Result<FaultState> {
        let replica = &self.cluster.replicas[at];
        let log_from = std::fs::metadata(replica.process.log())?.len();
        let step = FullDiskStep::Filled { has_ballast: self.net.has_ballast(replica.id) };
        self.net.fill(Host::Replica(replica.id), true)?;
        Ok(FaultState::Full { id: replica.id, step, log_from })
    }

    pub(super) fn slow_down(&self, planned: PlannedFault, pid: u32) -> std::io::Result<FaultState> {
        let slow = self.resources.slow.as_ref().ok_or_else(|| std::io::Error::other("no disk throttle"))?;
        slow.impose(planned.number, pid).map(|()| FaultState::Slow)
    }

    async fn slow(&mut self, planned: PlannedFault) -> Result<StartedFault, ClusterError> {
        let in_memory = self.net.small_disks();
        let chosen = self.chosen(planned.chance, false, &in_memory).await;
        let Some((id, name)) = chosen else { return Ok(None) };
        let Some(at) = self.place(id) else { return Ok(None) };
        let stage = self.slow_down(planned, self.cluster.replicas[at].process.pid())?;
        Ok(Some((format!("{name}, for {:?}", planned.lasts), FaultTarget::Replica(id), vec![stage])))
    }

    async fn skew(&mut self, planned: PlannedFault) -> Result<StartedFault, ClusterError> {
        // An external binary does not support the clock offset.
        let others = self.cluster.replicas.iter().filter(|replica| replica.start_as.binary.is_some());
        let others: Vec<u64> = others.map(|replica| replica.id).collect();
        let Some((id, name)) = self.chosen(planned.chance, true, &others).await else { return Ok(None) };
        let at = usize::try_from(planned.chance / 3).unwrap_or(0) % SKEWS_MS.len();
        self.restart_with_offset(id, SKEWS_MS[at]).await?;
        let what = format!("{name}, by {} ms", SKEWS_MS[at]);
        Ok(Some((what, FaultTarget::Replica(id), vec![FaultState::Skewed(id)])))
    }

    async fn kill_all(&mut self) -> Result<StartedFault, ClusterError> {
        if self.is_active(&[FaultKind::Replace]) {
            return Ok(None);
        }
        let free = self.unimpaired();
        // Skip this fault if other faults already impair so many replicas that no majority works.
        if free.len() * 2 <= self.cluster.replicas.len() {
            return Ok(None);
        }
        for id in &free {
            if let Some(at) = self.place(*id) {
                self.cluster.replicas[at].process.kill().await?;
            }
        }
        Ok(Some((format!("replicas {free:?}"), FaultTarget::All, vec![FaultState::Dead(free)])))
    }

    async fn begin_replacing(&mut self, planned: PlannedFault) -> Result<StartedFault, ClusterError> {
        if self.is_active(&[FaultKind::Rolling, FaultKind::Replace, FaultKind::OtherVersion]) {
            return Ok(None);
        }
        let id = self.next_id;
        self.next_id += 1;
        let (_, address) = Box::pin(self.cluster.start_another(id, &[])).await?;
        // Clients may call the new replica immediately. It must not answer them from its empty state.
        self.roster.set(&self.cluster);
        let replacing = MemberReplacement::begin(id, address, planned.chance, &self.roster);
        Ok(Some((
            format!("adding replica-{id}"),
            FaultTarget::All,
            vec![FaultState::MemberReplacement(replacing)],
        )))
    }

    pub(super) async fn begin_lnd_fault(
        &mut self,
        planned: PlannedFault,
        at: usize,
    ) -> Result<StartedFault, ClusterError> {
        let alias = self.cluster.lnds[at].alias.clone();
        let over = FaultState::Dead(Vec::new());
        if planned.kind == FaultKind::LndKill {
            self.cluster.restart_lnd(at).await?;
            return Ok(Some((alias, FaultTarget::Lnd(at), vec![over])));
        }
        let lnd = &self.cluster.lnds[at];
        let done = match planned.kind {
            FaultKind::LndRestart => lnd::restart(lnd, planned.chance).await,
            FaultKind::StreamCut => lnd::cut_streams(lnd, planned.chance).await,
            FaultKind::ReplayStorm => lnd::storm(lnd).await,
            FaultKind::LostSettle => lnd::hold_answers(lnd, planned.chance).await,
            FaultKind::ForceClose => {
                let outages = self.happened.iter().filter(|one| one.scope != FaultScope::One);
                let until_ms = outages.filter_map(FaultRecord::closes_until_ms).max().unwrap_or(0);
                lnd::force_close(lnd, planned.chance, until_ms).await
            }
            _ => lnd::mine(&self.cluster.lnds, 1).await,
        };
        let stage = if planned.kind == FaultKind::LostSettle { FaultState::Limited(at) } else { over };
        Ok(done.map(|what| (format!("{alias}{what}"), FaultTarget::Lnd(at), vec![stage])))
    }
}
