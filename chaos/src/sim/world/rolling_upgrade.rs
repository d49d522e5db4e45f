//! A rolling upgrade under load. Replicas that support only the previous feature level are restarted one by one with
//! the current version.

use super::{replica_host::ReplicaHost, supervisor::Supervisor};
use crate::sim::{coverage::Condition, host::CrashKind, swarm::FaultKind};
use mux_raft::machine::command::COMMAND_FORMAT;
use rand::Rng as _;

/// Upgrades a random replica that has the old version.
pub(super) fn upgrade_one(supervisor: &mut Supervisor<'_>) -> bool {
    let old = supervisor.env.hosts_where(is_old);
    // A cluster that new versions bootstrap without an old initial member rightly excludes that member.
    let may_bootstrap =
        supervisor.env.swarm.has(FaultKind::FoundedShort) && supervisor.env.leader().is_none();
    if old.is_empty() || may_bootstrap {
        return false;
    }
    let at = old[supervisor.faults.rng.random_range(0..old.len())];
    if old.len() < supervisor.env.hosts.len() && supervisor.env.leader().is_some() {
        supervisor.env.coverage.met(Condition::VersionsMixed);
    }
    upgrade(supervisor, at);
    true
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
