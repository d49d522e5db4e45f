//! Starts a fault at all replicas, all proxies or all front nodes at once.

use super::{
    Fault, FaultKind, FaultScope,
    begin::{StartedFault, added_latency},
    engine::{FaultEngine, FaultState, RestartStep},
    isolated::FaultTarget,
    schedule::PlannedFault,
};
use crate::{
    cluster::{ClusterError, Host},
    nemesis::net::{Direction, NetworkCondition},
};
use futures::future::try_join_all;
use std::time::Duration;
use tokio::time::Instant;

const HOUR_MS: i64 = 3_600_000;

/// The errors of a time server that all replicas follow, in milliseconds.
const CLOCK_ERRORS_MS: [i64; 4] = [-8 * HOUR_MS, 600_000, 8 * HOUR_MS, 30 * 24 * HOUR_MS];

/// Timeout for a proxy's hot restart.
const HAND_OVER_MAX: Duration = Duration::from_secs(60);

impl FaultEngine {
    pub(super) async fn begin_at_all(&mut self, planned: PlannedFault) -> Result<StartedFault, ClusterError> {
        let Fault { kind, scope } = planned.fault();
        if !self.is_free(scope).await {
            return Ok(None);
        }
        let started = match (self.network_condition(planned), scope) {
            (Some((directions, wire)), _) => {
                self.net.impose(planned.number, directions, wire)?;
                Some((format!("{wire:?}, "), vec![FaultState::Network(None)]))
            }
            (None, FaultScope::AllReplicas) => self.begin_at_all_replicas(planned).await?,
            (None, FaultScope::AllProxies) => {
                Some((String::new(), self.begin_at_all_proxies(planned).await?))
            }
            (None, _) => {
                let mut stages = Vec::new();
                for at in 0..self.cluster.lnds.len() {
                    stages.extend(self.begin_lnd_fault(planned, at).await?.into_iter().flat_map(|one| one.2));
                }
                (!stages.is_empty()).then(|| (String::new(), stages))
            }
        };
        let lasts =
            if kind.lasts_ms().1 == 0 { "at once".into() } else { format!("for {:?}", planned.lasts) };
        Ok(started.map(|(how, stages)| (format!("{how}{lasts}"), FaultTarget::All, stages)))
    }

    /// Returns whether no other fault controls a process of this group, and whether the replicas have recovered from
    /// the previous one.
    async fn is_free(&mut self, scope: FaultScope) -> bool {
        match scope {
            FaultScope::AllReplicas => {
                !self.has_active(scope)
                    && !self.is_active(&[FaultKind::Rolling, FaultKind::Replace, FaultKind::OtherVersion])
                    && self.unimpaired().len() == self.cluster.replicas.len()
                    && self.cluster.leader().await.is_some()
            }
            _ => !self.has_active(scope),
        }
    }

    pub(super) fn has_active(&self, scope: FaultScope) -> bool {
        self.active.iter().any(|active| active.planned.scope == scope)
    }

    /// Returns the directions and the condition of a network fault, or `None` for other kinds.
    fn network_condition(&self, planned: PlannedFault) -> Option<(Vec<Direction>, NetworkCondition)> {
        let (wire, is_one_way) = match planned.kind {
            FaultKind::Partition | FaultKind::LndCut => (NetworkCondition::Severed, false),
            FaultKind::OneWay => (NetworkCondition::Severed, true),
            FaultKind::HalfOpen => (NetworkCondition::Stalled, true),
            FaultKind::Delay => (NetworkCondition::Delayed(added_latency(planned.chance)), false),
            FaultKind::Reset => (NetworkCondition::Cut, false),
            _ => return None,
        };
        let mut directions = Vec::new();
        for replica in &self.cluster.replicas {
            let own = Host::Replica(replica.id);
            let others = match planned.scope {
                FaultScope::AllReplicas => self.others(replica.id),
                _ => self.lnds(),
            };
            directions.extend(others.into_iter().flat_map(|other| [(own, other), (other, own)]));
        }
        directions.retain(|(from, to)| !is_one_way || (from < to) == planned.chance.is_multiple_of(2));
        Some((directions, wire))
    }

    async fn begin_at_all_replicas(
        &mut self,
        planned: PlannedFault,
    ) -> Result<Option<(String, Vec<FaultState>)>, ClusterError> {
        let offset_ms = CLOCK_ERRORS_MS[usize::try_from(planned.chance % 4).unwrap_or(0)];
        let how = match planned.kind {
            // An external binary does not support the clock offset.
            FaultKind::SkewedClock
                if self.cluster.replicas.iter().any(|one| one.start_as.binary.is_some()) =>
            {
                return Ok(None);
            }
            FaultKind::SkewedClock => format!("by {offset_ms} ms, "),
            FaultKind::OtherVersion => match self.change_all_versions() {
                Some(version) => format!("to {version}, "),
                None => return Ok(None),
            },
            _ => String::new(),
        };
        let mut stages = Vec::new();
        for at in 0..self.cluster.replicas.len() {
            let replica = &mut self.cluster.replicas[at];
            let (id, process) = (replica.id, &mut replica.process);
            stages.push(match planned.kind {
                FaultKind::Kill => process.kill().await.map(|()| FaultState::Dead(vec![id]))?,
                FaultKind::Pause => process.pause().map(|()| FaultState::Paused(id))?,
                FaultKind::Rolling | FaultKind::OtherVersion => {
                    process.ask_to_end()?;
                    FaultState::Cycle { left: [].into(), at: RestartStep::Ending(id, Instant::now()) }
                }
                FaultKind::FullDisk => self.fill_disk(at)?,
                FaultKind::SlowDisk => {
                    let pid = process.pid();
                    self.slow_down(planned, pid)?
                }
                FaultKind::SkewedClock => {
                    self.restart_with_offset(id, offset_ms).await.map(|()| FaultState::Skewed(id))?
                }
                kind => unreachable!("{kind:?} cannot hit all replicas"),
            });
        }
        Ok(Some((how, stages)))
    }

    async fn begin_at_all_proxies(&mut self, planned: PlannedFault) -> Result<Vec<FaultState>, ClusterError> {
        if planned.kind == FaultKind::Rolling {
            let proxies = self.cluster.lnds.iter_mut().filter_map(|lnd| lnd.proxy.as_mut());
            try_join_all(proxies.map(|proxy| async move {
                proxy.wait_for_standby(HAND_OVER_MAX).await?;
                proxy.find_active();
                proxy.hand_over(HAND_OVER_MAX).await
            }))
            .await?;
            return Ok(vec![FaultState::Dead(Vec::new())]);
        }
        let mut stages = Vec::new();
        for (at, host) in self.lnds().into_iter().enumerate() {
            let Some(proxy) = &mut self.cluster.lnds[at].proxy else { continue };
            proxy.find_active();
            stages.push(match planned.kind {
                FaultKind::Kill => proxy.kill_all().await.map(|()| FaultState::ProxyDead(at))?,
                FaultKind::Pause => proxy.pause().map(|()| FaultState::ProxyPaused(at))?,
                FaultKind::FullDisk => self.net.fill(host, true).map(|()| FaultState::ProxyFull(host))?,
                FaultKind::SlowDisk => {
                    let pid = proxy.pid();
                    self.slow_down(planned, pid)?
                }
                kind => unreachable!("{kind:?} cannot hit all proxies"),
            });
        }
        Ok(stages)
    }
}
