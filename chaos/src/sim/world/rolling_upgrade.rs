//! A rolling upgrade under load. Replicas that support only the previous feature level are restarted one by one with
//! the current version.

use super::World;
use crate::sim::coverage::Condition;
use crate::sim::host::CrashKind;
use crate::sim::swarm::FaultKind;
use mux_raft::machine::command::COMMAND_FORMAT;
use rand::Rng as _;

impl World {
    /// Upgrades a random replica that has the old version.
    pub(super) fn upgrade_one(&mut self) -> bool {
        let old: Vec<usize> = (0..self.hosts.len()).filter(|at| self.is_old(*at)).collect();
        // A cluster that new versions bootstrap without an old initial member rightly excludes that member.
        let may_bootstrap = self.swarm.has(FaultKind::FoundedShort) && self.leader().is_none();
        if old.is_empty() || may_bootstrap {
            return false;
        }
        let at = old[self.faults.rng.random_range(0..old.len())];
        if old.len() < self.hosts.len() && self.leader().is_some() {
            self.coverage.met(Condition::VersionsMixed);
        }
        self.upgrade(at);
        true
    }

    pub(super) fn upgrade_all(&mut self) {
        let old: Vec<usize> = (0..self.hosts.len()).filter(|at| self.is_old(*at)).collect();
        for at in &old {
            self.upgrade(*at);
        }
        if old.len() > 1 {
            self.expects_no_takeovers();
        }
    }

    fn is_old(&self, at: usize) -> bool {
        self.hosts[at].feature_level_max() < COMMAND_FORMAT
    }

    fn upgrade(&mut self, at: usize) {
        if self.hosts[at].is_up() {
            self.end_process(at, CrashKind::Killed);
        }
        self.log_replica(at, format_args!("is upgraded to the new version"));
        self.hosts[at].set_feature_level_max(COMMAND_FORMAT);
        self.faults.starts_again(self.now, at);
    }
}
