//! Downgrades and upgrades replicas during a run.

use super::{
    begin::StartedFault,
    engine::{FaultEngine, FaultState, RestartStep},
    isolated::FaultTarget,
    kind::FaultKind,
    schedule::PlannedFault,
};
use crate::cluster::Replica;
use mux_raft::machine::level::FLOOR;
use std::{collections::BTreeSet, time::Duration};
use tokio::time::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TargetVersion {
    New,
    Old,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum UpgradePhase {
    /// Replicas are upgraded and downgraded. At least one keeps the old version, so that two versions run side by side.
    #[default]
    Mixed,
    /// Old replicas are upgraded or removed, so that features of a higher feature level are tested too.
    Completes,
}

impl UpgradePhase {
    /// Returns the upgrade phase at time `over` into a run of length `whole`. Each phase takes half of the run.
    pub(crate) fn at(over: Duration, whole: Duration) -> Self {
        if over * 2 < whole { Self::Mixed } else { Self::Completes }
    }

    /// Returns the candidates that may be removed. `of` lists each candidate's id and whether it runs the old version,
    /// and `old` is the number of old replicas in the cluster.
    pub(super) fn removable(self, of: &[(u64, bool)], old: usize) -> Vec<u64> {
        let spared = |is_old| match self {
            Self::Mixed => is_old && old == 1,
            Self::Completes => !is_old && old > 0,
        };
        of.iter().filter(|(_, is_old)| !spared(*is_old)).map(|(id, _)| *id).collect()
    }
}

/// Returns the version that a replica may switch to, in a cluster with `old` old replicas.
///
/// After the last old replica is gone, the feature level rises at a time that the reachable replicas may not know yet.
/// From then on no replica is downgraded, which operators must not do either.
fn next(upgrade: UpgradePhase, is_old: bool, old: usize) -> Option<TargetVersion> {
    match (upgrade, is_old, old) {
        (_, _, 0) | (UpgradePhase::Mixed, true, 1) | (UpgradePhase::Completes, false, _) => None,
        (_, true, _) => Some(TargetVersion::New),
        (UpgradePhase::Mixed, false, _) => Some(TargetVersion::Old),
    }
}

/// Accumulates the time during which two versions were observed running side by side.
#[derive(Debug, Default)]
pub(super) struct MixedVersionStopwatch {
    so_far: Duration,
    since: Option<Instant>,
}

impl MixedVersionStopwatch {
    /// Records whether two versions run from `now` on.
    fn record(&mut self, do_they: bool, now: Instant) {
        if let Some(since) = self.since.take() {
            self.so_far += now.saturating_duration_since(since);
        }
        self.since = do_they.then_some(now);
    }
}

impl FaultEngine {
    /// Returns the number of replicas that are configured to run the old version.
    pub(super) fn old(&self) -> usize {
        self.cluster.replicas.iter().filter(|replica| replica.start_as.is_old()).count()
    }

    /// Accumulates mixed-version time between successive calls, until [`FaultEngine::pause_version_timer`].
    pub(super) fn update_version_timer(&mut self) {
        let all = self.cluster.replicas.iter_mut();
        let running: BTreeSet<bool> = all.filter_map(Replica::runs_old).collect();
        self.side_by_side.record(running.len() > 1, Instant::now());
    }

    pub(super) fn pause_version_timer(&mut self) {
        self.side_by_side.record(false, Instant::now());
    }

    /// Returns how long two versions ran side by side during fault injection.
    pub(crate) fn mixed_versions(&self) -> Duration {
        self.side_by_side.so_far
    }

    /// Restarts one replica with the other version.
    pub(super) async fn change_version(&mut self, planned: PlannedFault) -> StartedFault {
        if self.is_active(&[FaultKind::Rolling, FaultKind::Replace, FaultKind::OtherVersion]) {
            return None;
        }
        let (old, upgrade) = (self.old(), self.upgrade);
        let fixed =
            self.cluster.replicas.iter().filter(|one| next(upgrade, one.start_as.is_old(), old).is_none());
        let fixed: Vec<u64> = fixed.map(|replica| replica.id).collect();
        let id = self.choose_except(planned.chance, true, &fixed).await?;
        let at = self.place(id)?;
        let version = self.set_version(at, next(upgrade, self.cluster.replicas[at].start_as.is_old(), old)?);
        let what = format!("{} switches to {version}", self.cluster.replicas[at].name);
        let stage = FaultState::Cycle { left: [id].into(), at: RestartStep::Between };
        Some((what, FaultTarget::Replica(id), vec![stage]))
    }

    /// Configures all replicas for the old version, or in the second phase for the new one. Returns the version's
    /// description, or `None` if the upgrade is complete.
    pub(super) fn change_all_versions(&mut self) -> Option<&'static str> {
        let version = match self.upgrade {
            _ if self.old() == 0 => return None,
            UpgradePhase::Mixed => TargetVersion::Old,
            UpgradePhase::Completes => TargetVersion::New,
        };
        (0..self.cluster.replicas.len()).fold(None, |_, at| Some(self.set_version(at, version)))
    }

    /// Sets the version with which a replica starts next, and returns its description.
    fn set_version(&mut self, at: usize, version: TargetVersion) -> &'static str {
        let replica = &mut self.cluster.replicas[at];
        match version {
            TargetVersion::New => {
                replica.start_as.binary = None;
                replica.start_as.feature_level_max = None;
                "this version"
            }
            TargetVersion::Old if self.resources.previous.is_some() => {
                replica.start_as.binary.clone_from(&self.resources.previous);
                "the previous binary"
            }
            TargetVersion::Old => {
                replica.start_as.feature_level_max = Some(FLOOR);
                "this version at the previous release's feature level"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_old_replica_remains_and_a_complete_upgrade_is_not_reverted() {
        let next = |is_old, old| next(UpgradePhase::Mixed, is_old, old);
        assert_eq!(next(true, 3), Some(TargetVersion::New));
        assert_eq!(next(true, 1), None, "the feature level would rise");
        assert_eq!(next(false, 1), Some(TargetVersion::Old));
        assert_eq!(next(false, 0), None, "the feature level may already have risen");
    }

    #[test]
    fn old_replicas_are_upgraded_one_by_one_in_the_second_half() {
        let whole = Duration::from_secs(180);
        let at = |seconds| UpgradePhase::at(Duration::from_secs(seconds), whole);
        assert_eq!(
            [at(0), at(60), at(90), at(120)].map(|at| at == UpgradePhase::Mixed),
            [true, true, false, false]
        );
        let next = |is_old, old| next(UpgradePhase::Completes, is_old, old);
        assert_eq!([next(true, 3), next(true, 1)], [Some(TargetVersion::New); 2]);
        assert_eq!([next(false, 2), next(false, 0)], [None; 2]);
    }

    #[test]
    fn the_last_old_replica_is_not_removed_before_the_upgrade_completes() {
        let two = [(1, true), (2, true), (3, false)];
        assert_eq!(UpgradePhase::Mixed.removable(&two, 2), [1, 2, 3]);
        let one = [(2, true), (3, false), (4, false)];
        assert_eq!(UpgradePhase::Mixed.removable(&one, 1), [3, 4]);
        assert_eq!(UpgradePhase::Mixed.removable(&one[..1], 1), [0; 0], "the last old replica must stay");
        assert_eq!(UpgradePhase::Completes.removable(&one, 1), [2]);
        let none = [(3, false), (4, false)];
        for upgrade in [UpgradePhase::Mixed, UpgradePhase::Completes] {
            assert_eq!(upgrade.removable(&none, 0), [3, 4], "all replicas run the same version");
        }
    }

    #[test]
    fn the_stopwatch_counts_only_intervals_that_start_with_mixed_versions() {
        let (mut time, from) = (MixedVersionStopwatch::default(), Instant::now());
        for (second, two) in [(0, false), (1, true), (2, true), (4, false), (9, true), (10, false)] {
            time.record(two, from + Duration::from_secs(second));
        }
        assert_eq!(time.so_far, Duration::from_secs(4));
    }
}
