//! Replaces a member as an operator would: adds a new replica, then removes an old one.

use super::engine::FaultEngine;
use crate::{cluster::ClusterError, nemesis::clients::roster::ReplicaList};
use rand::{SeedableRng as _, rngs::StdRng};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// Timeout for one add-member call, which waits until the member is a voter.
const ADD_MAX: Duration = Duration::from_secs(30);

/// Delay before a refused call is retried.
const RETRY_DELAY: Duration = Duration::from_millis(300);

/// Timeout for a removed replica to learn of its removal and exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
enum ReplacementStep {
    /// The new replica catches up with the Raft log and becomes a voter.
    Adding(AbortOnDropHandle<()>),
    /// The old replica is being removed.
    Removing(u64, AbortOnDropHandle<()>),
    /// The removed replica must exit on its own.
    Ending(u64, Instant),
}

#[derive(Debug)]
pub(super) struct MemberReplacement {
    new: u64,
    chance: u64,
    step: ReplacementStep,
}

impl MemberReplacement {
    /// Starts adding the new replica, which listens at `address`.
    pub(super) fn begin(new: u64, address: String, chance: u64, roster: &ReplicaList) -> Self {
        let roster = roster.clone();
        let adding = tokio::spawn(async move {
            let mut rng = StdRng::seed_from_u64(chance);
            // The call is refused while a precondition fails, and is safe to repeat if its response was lost.
            while roster.any(&mut rng).add_member(new, &address, ADD_MAX).await.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        });
        Self { new, chance, step: ReplacementStep::Adding(AbortOnDropHandle::new(adding)) }
    }

    /// Returns the replica that is being removed, which is allowed to exit.
    pub(super) fn leaving_replica(&self) -> Option<u64> {
        match self.step {
            ReplacementStep::Adding(_) => None,
            ReplacementStep::Removing(id, _) | ReplacementStep::Ending(id, _) => Some(id),
        }
    }
}

impl FaultEngine {
    /// Advances the replacement by one step. Returns `false` when it is complete.
    pub(super) async fn replace(&mut self, replacing: &mut MemberReplacement) -> Result<bool, ClusterError> {
        match &replacing.step {
            ReplacementStep::Adding(adding) => {
                if !adding.is_finished() {
                    return Ok(true);
                }
                let others = self.removable(replacing.new);
                if others.is_empty() {
                    return Ok(true);
                }
                let id = others[usize::try_from(replacing.chance).unwrap_or(0) % others.len()];
                self.progress.say(format!("replica-{} is a voter; removing replica-{id}", replacing.new));
                let removing = self.remove(id, replacing.chance);
                replacing.step = ReplacementStep::Removing(id, removing);
                Ok(true)
            }
            ReplacementStep::Removing(id, removing) => {
                if removing.is_finished() {
                    replacing.step = ReplacementStep::Ending(*id, Instant::now());
                }
                Ok(true)
            }
            ReplacementStep::Ending(id, since) => {
                let (id, since) = (*id, *since);
                let Some(at) = self.place(id) else { return Ok(false) };
                let runs = self.cluster.replicas[at].process.is_running();
                if runs && since.elapsed() < EXIT_TIMEOUT {
                    return Ok(true);
                }
                if runs {
                    self.violate(
                        "removed_replica_runs_on",
                        format!("replica-{id} is still running {EXIT_TIMEOUT:?} after its removal"),
                    );
                }
                self.cluster.forget(at);
                self.net.forget(id);
                self.roster.set(&self.cluster);
                Ok(false)
            }
        }
    }

    /// Returns the replicas that the new one can replace. Excludes replicas that a fault affects, that the quorum
    /// needs, or that must stay because of their version.
    fn removable(&mut self, new: u64) -> Vec<u64> {
        let mut free = self.unimpaired();
        free.retain(|id| *id != new && self.may_lose(*id));
        let all = self.cluster.replicas.iter().filter(|replica| free.contains(&replica.id));
        let versions: Vec<_> = all.map(|replica| (replica.id, replica.start_as.is_old())).collect();
        self.upgrade.removable(&versions, self.old())
    }

    fn remove(&self, id: u64, chance: u64) -> AbortOnDropHandle<()> {
        let roster = self.roster.clone();
        AbortOnDropHandle::new(tokio::spawn(async move {
            let mut rng = StdRng::seed_from_u64(chance);
            while roster.any(&mut rng).remove_member(id, false).await.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }))
    }
}
