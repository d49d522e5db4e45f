//! Checks that a healthy leader is not replaced. A broken connection must not be mistaken for a crashed process.

use super::environment::Environment;
use crate::sim::{host::HostId, swarm::QUICK_SYNC_MS, time::SimTime};
use std::time::Duration;

/// An election counts as a violation only if the cluster has been healthy for this long, because a recent fault can
/// still cause one.
const CALM: Duration = Duration::from_secs(4);

/// The last observed leader, and the time since which the cluster has been healthy.
#[derive(Debug, Default)]
pub(super) struct LeaderStability {
    /// The leader's host and term.
    leader: Option<(HostId, u64)>,
    calm_since: SimTime,
}

impl LeaderStability {
    /// Records an event that may legitimately cause an election.
    pub(super) fn record_disturbance(&mut self, now: SimTime) {
        self.calm_since = now;
    }

    /// Checks for an unjustified leader change. `majority` lists the healthy replicas that can reach each other.
    pub(super) fn check(&mut self, env: &Environment, majority: &[HostId]) {
        // Skip runs in which random delays can cause elections.
        let network = &env.swarm.network;
        let by_chance = network.slow > 0.0 || network.lose > 0.0 || network.stray > 0.0;
        if by_chance || *env.swarm.disk.sync_ms.end() > QUICK_SYNC_MS {
            return;
        }
        let leading = env.leader().map(|at| &env.hosts[at]);
        let leading = leading.and_then(|host| Some((host.host_id(), host.replica()?.status.borrow().term)));
        let before = self.leader;
        // A leader with a wrong clock transfers leadership, even if the clock was wrong before its election.
        let is_right = |leader: HostId| env.replica_at(leader).is_some_and(|host| host.wall_offset_ms() == 0);
        // A disconnected replica may start an election when it reconnects, so all must be in the majority.
        let is_well = before.is_some_and(|(leader, _)| majority.contains(&leader) && is_right(leader))
            && majority.len() == env.hosts.len();
        if !is_well {
            self.record_disturbance(env.now);
        }
        let (Some((leader, term)), Some((now_leads, new_term))) = (before, leading) else {
            // A leader that has restarted must be elected again, which long timeouts can delay beyond `CALM`.
            self.leader = leading.or_else(|| before.filter(|(leader, _)| majority.contains(leader)));
            return;
        };
        if new_term > term && env.now.since(self.calm_since) > CALM {
            env.violated(format!(
                "{now_leads:?} became leader in term {new_term} although {leader:?}, the leader of term {term}, was healthy"
            ));
        }
        if new_term > term {
            self.record_disturbance(env.now);
        }
        self.leader = leading;
    }
}
