//! Detects state divergence: the leader periodically compares its state hash after one entry with those of all members.
//!
//! Hashes are only compared at the same entry. A replica returns no hash if it has none for that entry (it restarted or
//! installed a snapshot since) or if its version is too old for the request. It is queried again in the next round.

use super::core::LocalReplica;
use crate::archive::recent_hashes::StateHash;
use crate::types::{LogIndex, ReplicaId};
use futures::future::join_all;
use mux_proto::mux::raft::v1 as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

const COMPARE_EVERY: Duration = Duration::from_secs(2);
/// Maximum time that a replica waits to apply the entry whose hash was requested.
const APPLY_WAIT: Duration = Duration::from_millis(1_000);
const ANSWER_TIMEOUT: Duration = Duration::from_millis(2_000);

/// Operator advice for a replica whose state has diverged.
const ADVICE: &str = "the replica states have diverged: keep this data directory for investigation, and let \
                      the replica join again under a new id with an empty one; if the state matches after a restart, suspect \
                      faulty RAM";

/// The result of a hash comparison: which replicas have diverged.
#[derive(Debug, PartialEq, Eq)]
enum DivergedReplicas {
    /// The leader has diverged: a majority of the voters has this other hash.
    Leader(StateHash),
    /// The replicas whose hash differs from the leader's. Usually empty.
    Others(Vec<ReplicaId>),
}

/// Decides which replicas have diverged. The hash of a majority of the voters is correct. Without a majority the
/// leader's hash wins, because replicas with different states must not keep running.
fn judge(
    leader: ReplicaId,
    own: StateHash,
    answers: &BTreeMap<ReplicaId, StateHash>,
    voters: &BTreeSet<ReplicaId>,
) -> DivergedReplicas {
    let mut votes: BTreeMap<StateHash, usize> = BTreeMap::new();
    for (id, hash) in answers.iter().map(|(id, hash)| (*id, *hash)).chain([(leader, own)]) {
        if voters.contains(&id) {
            let count = votes.entry(hash).or_default();
            *count = count.saturating_add(1);
        }
    }
    let majority = voters.len() / 2 + 1;
    match votes.into_iter().find(|(_, count)| *count >= majority) {
        Some((hash, _)) if hash != own => DivergedReplicas::Leader(hash),
        _ => DivergedReplicas::Others(
            answers.iter().filter(|(_, hash)| **hash != own).map(|(id, _)| *id).collect(),
        ),
    }
}

/// Compares the members' states while this replica is the leader.
pub(crate) async fn compare_states(local: Arc<LocalReplica>) {
    let mut shown = BTreeSet::new();
    loop {
        local.beat.next(COMPARE_EVERY).await;
        if local.leader() != Some(local.id) || local.cell.suspension().awaits_proxies() {
            // A leader whose state may be outdated must not judge the others. Reset its divergence gauges.
            shown.iter().for_each(|id| show_difference(*id, false));
            shown.clear();
        } else if let Some((index, own)) = local.cell.hashes().newest() {
            compare_once(&local, index, own, &mut shown).await;
        }
    }
}

/// Runs one comparison. `shown` holds the members for which the divergence gauge is exported.
async fn compare_once(
    local: &LocalReplica,
    index: LogIndex,
    own: StateHash,
    shown: &mut BTreeSet<ReplicaId>,
) {
    let membership = local.metrics().membership_config;
    let voters: BTreeSet<ReplicaId> = membership.voter_ids().collect();
    let members = local.other_members();
    let requests = members.iter().map(|(id, address)| async move {
        Some((*id, hash_of(local, *id, address, index, own, false).await?))
    });
    let answers: BTreeMap<ReplicaId, StateHash> = join_all(requests).await.into_iter().flatten().collect();
    match judge(local.id, own, &answers, &voters) {
        DivergedReplicas::Leader(other) => local.latch.trip(format!(
            "after entry {index} the local state hash is {}, but that of a majority is {}: {ADVICE}",
            hex::encode(own),
            hex::encode(other)
        )),
        DivergedReplicas::Others(differ) => {
            for id in answers.keys() {
                show_difference(*id, differ.contains(id));
                shown.insert(*id);
            }
            // Reset the gauge of a removed member, or its alert would fire forever.
            for id in shown.extract_if(.., |id| !members.iter().any(|(member, _)| member == id)) {
                show_difference(id, false);
            }
            for (id, address) in members.iter().filter(|(id, _)| differ.contains(id)) {
                tracing::error!(
                    replica = id,
                    index,
                    "a replica's state has diverged from the leader's: ordering it to stop"
                );
                hash_of(local, *id, address, index, own, true).await;
            }
        }
    }
}

fn show_difference(id: ReplicaId, differs: bool) {
    metrics::gauge!("mux_state_differs", "peer" => id.to_string()).set(f64::from(differs));
}

/// Sends the leader's state hash after entry `index` to a member, and returns the member's hash. If `judged` is set,
/// the leader's hash has been established as correct, and a member with a different hash must stop.
async fn hash_of(
    local: &LocalReplica,
    id: ReplicaId,
    address: &str,
    index: LogIndex,
    own: StateHash,
    judged: bool,
) -> Option<StateHash> {
    let mut client = local.gateway_at(id, address).ok()?;
    let state_hash = own.to_vec().into();
    let message =
        pb::CompareStatesRequest { header: Some(local.peers.header(id)), index, state_hash, judged };
    let answer = timeout(ANSWER_TIMEOUT, client.compare_states(message)).await.ok()?.ok()?.into_inner();
    StateHash::try_from(answer.state_hash.as_ref()).ok()
}

/// Handles the leader's hash request, and stops this replica if the leader has determined that it diverged.
pub(super) async fn compare_here(
    local: &LocalReplica,
    leader: ReplicaId,
    index: LogIndex,
    theirs: Option<StateHash>,
    judged: bool,
) -> Option<StateHash> {
    if local.leader() != Some(leader) || local.cell.suspension().mark().is_some() {
        return None;
    }
    if !judged {
        local.applied(index, Instant::now() + APPLY_WAIT).await;
        return local.cell.hashes().report(index);
    }
    let own = local.cell.hashes().reported(index)?;
    if let Some(theirs) = theirs.filter(|theirs| *theirs != own) {
        local.latch.trip(format!(
            "after entry {index} the local state hash is {}, but that of the leader (replica {leader}) is {}: {ADVICE}",
            hex::encode(own),
            hex::encode(theirs)
        ));
    }
    Some(own)
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: StateHash = [0xa; 32];
    const B: StateHash = [0xb; 32];
    const C: StateHash = [0xc; 32];

    fn judged(own: StateHash, answers: &[(ReplicaId, StateHash)], voters: u64) -> DivergedReplicas {
        judge(1, own, &answers.iter().copied().collect(), &(1..=voters).collect())
    }

    #[test]
    fn the_reference_state_hash_is_that_of_a_voter_majority_or_else_the_leaders() {
        assert_eq!(judged(A, &[(2, A), (3, A)], 3), DivergedReplicas::Others(vec![]));
        assert_eq!(judged(A, &[(2, A), (3, B)], 3), DivergedReplicas::Others(vec![3]));
        assert_eq!(judged(A, &[(2, B), (3, B)], 3), DivergedReplicas::Leader(B));
        assert_eq!(
            judged(A, &[(2, B)], 3),
            DivergedReplicas::Others(vec![2]),
            "no majority: the leader's hash wins"
        );
        assert_eq!(judged(A, &[(2, B), (3, C)], 3), DivergedReplicas::Others(vec![2, 3]));
        assert_eq!(judged(A, &[(2, B), (3, B)], 5), DivergedReplicas::Others(vec![2, 3]));
        assert_eq!(
            judged(A, &[(4, B), (5, B)], 3),
            DivergedReplicas::Others(vec![4, 5]),
            "learners do not vote"
        );
        assert_eq!(judged(A, &[], 3), DivergedReplicas::Others(vec![]), "a missing hash is not a divergence");
    }
}
