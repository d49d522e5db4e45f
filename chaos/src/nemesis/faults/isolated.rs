//! Injects one fault at a time and determines which LND nodes it affects, so that payment downtime can be attributed to
//! it.

use super::{
    FaultSchedule,
    engine::{FaultEngine, POLL_INTERVAL},
};
use crate::{
    cluster::ClusterError,
    ledger::unix_ms,
    nemesis::{clients::probe::SettlementTimes, waits::AFTEREFFECT_MS},
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultTarget {
    All,
    Replica(u64),
    /// One LND node, by index.
    Lnd(usize),
    /// The connection between a replica and an LND node.
    Link {
        replica: u64,
        lnd: usize,
    },
}

impl FaultTarget {
    /// Returns whether the target is this LND node or the whole cluster.
    pub(super) fn is_lnd(self, lnd: usize) -> bool {
        matches!(self, Self::All) || self == Self::Lnd(lnd)
    }
}

/// The leader and the link owners just before a fault.
#[derive(Clone, Debug, Default)]
pub(super) struct ClusterRoles {
    leader: Option<u64>,
    /// The link owner of each LND node, by index.
    owners: Vec<Option<u64>>,
}

impl ClusterRoles {
    /// Returns the indexes of the LND nodes whose payers must wait if the fault hits this target.
    pub(super) fn concerned(&self, target: FaultTarget) -> BTreeSet<usize> {
        let all = 0..self.owners.len();
        match target {
            FaultTarget::All => all.collect(),
            // Without a leader, no payment is decided at any node.
            FaultTarget::Replica(id) if self.leader == Some(id) => all.collect(),
            FaultTarget::Replica(id) => all.filter(|lnd| self.owners[*lnd] == Some(id)).collect(),
            FaultTarget::Lnd(lnd) => all.filter(|one| *one == lnd).collect(),
            FaultTarget::Link { replica, lnd } => {
                all.filter(|one| *one == lnd && self.owners[*one] == Some(replica)).collect()
            }
        }
    }
}

/// Returns whether the probe payer of every LND node has settled a payment since the fault's after-effects ended.
fn is_recovered(settle_times: &[Vec<u64>], ended_ms: u64, now_ms: u64) -> bool {
    let from_ms = ended_ms.saturating_add(AFTEREFFECT_MS);
    now_ms > from_ms
        && settle_times.iter().all(|settle_times| settle_times.last().is_some_and(|last| *last > from_ms))
}

impl FaultEngine {
    /// Returns the current leader and link owners. While a fault is active, returns empty roles instead: downtime could
    /// not be attributed to the next fault anyway, and the affected replica may not respond.
    pub(super) async fn current_roles(&mut self) -> ClusterRoles {
        if !self.active.is_empty() {
            return ClusterRoles::default();
        }
        let leader = self.cluster.leader().await.map(|at| self.cluster.replicas[at].id);
        let nodes: Vec<_> = self.cluster.lnds.iter().map(|lnd| lnd.node).collect();
        let mut owners = Vec::new();
        for node in nodes {
            owners.push(self.cluster.owner_of(node).await.map(|at| self.cluster.replicas[at].id));
        }
        ClusterRoles { leader, owners }
    }

    /// Works like [`FaultEngine::inject`], but starts each fault only after payments through all nodes have recovered. A
    /// fault that is not possible at its turn is skipped.
    pub(crate) async fn inject_isolated(
        &mut self,
        schedule: &mut FaultSchedule,
        duration: Duration,
        settle_times: &[SettlementTimes],
    ) -> Result<(), ClusterError> {
        let end = Instant::now() + duration;
        let mut next = schedule.next_isolated();
        let mut quiet_since = None;
        while Instant::now() < end {
            self.update_version_timer();
            let last_ms = self.happened.iter().map(|one| one.ended_ms.max(one.began_ms)).max().unwrap_or(0);
            let settle_times: Vec<Vec<u64>> =
                settle_times.iter().map(|settle_times| settle_times.lock().clone()).collect();
            if !self.active.is_empty() || !is_recovered(&settle_times, last_ms, unix_ms()) {
                quiet_since = None;
            } else if let Some(planned) = next
                && quiet_since.get_or_insert_with(Instant::now).elapsed() >= planned.after
            {
                if !self.begin(planned).await? {
                    *self.skipped.entry(planned.fault().name()).or_default() += 1;
                }
                next = schedule.next_isolated();
                quiet_since = None;
            }
            self.advance_faults().await?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.pause_version_timer();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_fault_affects_its_links_and_a_leader_fault_affects_all() {
        let standing = ClusterRoles { leader: Some(3), owners: vec![Some(1), Some(3), None] };
        let concerned = |target| standing.concerned(target).into_iter().collect::<Vec<_>>();
        assert_eq!(concerned(FaultTarget::All), [0, 1, 2]);
        assert_eq!(concerned(FaultTarget::Replica(3)), [0, 1, 2]);
        assert_eq!(concerned(FaultTarget::Replica(1)), [0]);
        assert_eq!(concerned(FaultTarget::Replica(2)), [] as [usize; 0]);
        assert_eq!(concerned(FaultTarget::Lnd(1)), [1]);
        assert_eq!(concerned(FaultTarget::Link { replica: 1, lnd: 0 }), [0]);
        assert_eq!(concerned(FaultTarget::Link { replica: 1, lnd: 1 }), [] as [usize; 0]);
        assert!(ClusterRoles::default().concerned(FaultTarget::All).is_empty(), "the roles are unknown");
    }

    #[test]
    fn recovery_needs_a_payment_at_every_node_after_the_aftereffects() {
        let settle_times = |first, second| [vec![1, first], vec![second]];
        let felt = 10_000 + AFTEREFFECT_MS;
        assert!(is_recovered(&settle_times(felt + 1, felt + 2), 10_000, felt + 3));
        assert!(!is_recovered(&settle_times(felt + 1, felt), 10_000, felt + 3));
        assert!(!is_recovered(&[Vec::new()], 10_000, felt + 3), "no payment has settled yet");
        assert!(!is_recovered(&[], 10_000, felt), "the after-effects have not ended");
    }
}
