//! A rolling upgrade under load. Replicas that support only the previous feature level are restarted one by one with
//! the current version.

use super::{replica_host::ReplicaHost, supervisor::Supervisor};
use crate::sim::{coverage::Condition, host::CrashKind, swarm::FaultKind};
use mux_raft::machine::command::COMMAND_FORMAT;
use rand::RngExt as _;

/// Upgrades a random replica that has the old version.
pub(super) fn upgrade_one(supervisor: &mut Supervisor<'_>) -> bool {
    let old = supervisor.env.hosts_where(is_old);
    if old.is_empty() || may_bootstrap(supervisor) {
        return false;
    }
    let at = old[supervisor.faults.rng.random_range(0..old.len())];
    if old.len() < supervisor.env.hosts.len() && supervisor.env.leader().is_some() {
        supervisor.env.coverage.met(Condition::VersionsMixed);
    }
    upgrade(supervisor, at);
    true
}

/// Upgrades all replicas that have the old version at the same time, under load.
pub(super) fn upgrade_at_once(supervisor: &mut Supervisor<'_>) -> bool {
    let can_upgrade = supervisor.env.hosts.iter().any(is_old) && !may_bootstrap(supervisor);
    if can_upgrade {
        upgrade_all(supervisor);
    }
    can_upgrade
}

/// A cluster that new versions bootstrap without an old initial member rightly excludes that member.
fn may_bootstrap(supervisor: &Supervisor<'_>) -> bool {
    supervisor.env.swarm.has(FaultKind::FoundedShort) && supervisor.env.leader().is_none()
}

pub(super) fn upgrade_all(supervisor: &mut Supervisor<'_>) {
    let old = supervisor.env.hosts_where(is_old);
    for at in &old {
        upgrade(supervisor, *at);
    }
    if old.len() > 1 {
        supervisor.takeovers.clear_orphans();
    }
}

fn is_old(host: &ReplicaHost) -> bool {
    host.feature_level_max() < COMMAND_FORMAT
}

fn upgrade(supervisor: &mut Supervisor<'_>, at: usize) {
    if supervisor.env.hosts[at].is_up() {
        supervisor.end_process(at, CrashKind::Killed);
    }
    supervisor.env.log_replica(at, format_args!("is upgraded to the new version"));
    supervisor.env.hosts[at].set_feature_level_max(COMMAND_FORMAT);
    supervisor.faults.restart_later(supervisor.env.now, at);
}
