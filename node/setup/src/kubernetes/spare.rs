//! Delays a pod's shutdown while the cluster cannot spare its replica.
//!
//! The StatefulSet controller ignores the PodDisruptionBudget, so a rollout can delete a pod while an eviction or an
//! earlier rollout has taken another one down. That other pod is usually back within seconds.

use mux_raft::consensus::Consensus;
use mux_raft::members::{MemberView, judge_drain};
use mux_raft::types::ReplicaId;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The variable with which the chart enables the delay.
const ENABLED: &str = "MUXD_WAIT_FOR_SPARE";

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Without a response from a leader within this time, there is no quorum to protect.
const LEADER_MAX: Duration = Duration::from_secs(2);

/// How long the replica must be spare without interruption. A leader that has just exited still counts as reachable
/// for one election timeout, and its successor may never have received its shutdown notice.
const SPARE_FOR: Duration = Duration::from_secs(1);

/// Waits up to half of `grace` until this replica can stop without costing the quorum. Returns the rest of `grace`.
pub async fn await_spare(consensus: &dyn Consensus, grace: Duration) -> Duration {
    if std::env::var_os(ENABLED).is_none() {
        return grace;
    }
    let (started, id) = (Instant::now(), consensus.status().borrow().id);
    let members = |reserves| async move {
        timeout(LEADER_MAX, if reserves { consensus.reserve_drain() } else { consensus.members() })
            .await
            .ok()?
            .ok()
    };
    let _ = timeout(grace / 2, until_spare(id, members)).await;
    grace.saturating_sub(started.elapsed())
}

/// Returns when replica `id` is spare, or when there is no leader. `members` returns the leader's view, if any, and can reserve
/// the drain, so that only one of two replicas that are terminated together goes ahead.
async fn until_spare<F: Future<Output = Option<Vec<MemberView>>>>(
    id: ReplicaId,
    members: impl Fn(bool) -> F,
) {
    let (mut answered_at, mut needed_at) = (Instant::now(), Instant::now());
    let mut is_logged = false;
    loop {
        let is_due = needed_at.elapsed() >= SPARE_FOR;
        let Some(members) = members(is_due).await else {
            if answered_at.elapsed() >= LEADER_MAX {
                return;
            }
            needed_at = Instant::now();
            sleep(POLL_INTERVAL).await;
            continue;
        };
        answered_at = Instant::now();
        if is_needed(&members, id) {
            needed_at = answered_at;
            if !std::mem::replace(&mut is_logged, true) {
                tracing::warn!("another replica is down: delaying the shutdown to keep the quorum");
            }
        } else if is_due {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether stopping `id` costs the quorum now, and waiting for another voter could change that.
fn is_needed(members: &[MemberView], id: ReplicaId) -> bool {
    let is_away =
        |member: &MemberView| member.id != id && member.voter && (!member.reachable || member.leaving);
    members.iter().any(is_away) && judge_drain(members, id, false).is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns three voters, of which `down` is unreachable.
    fn voters(down: Option<ReplicaId>) -> Option<Vec<MemberView>> {
        let voter = |id| MemberView {
            id,
            address: String::new(),
            voter: true,
            leader: id == 3,
            matched: Some(1),
            lag: Some(0),
            heard_ms: Some(0),
            reachable: Some(id) != down,
            leaving: false,
        };
        Some([1, 2, 3].map(voter).into())
    }

    /// Returns how many milliseconds replica `id` waits. `view` gives the leader's response at each time.
    async fn waited_ms(id: ReplicaId, view: impl Fn(u128) -> Option<Vec<MemberView>>) -> u128 {
        let started = Instant::now();
        until_spare(id, |_| std::future::ready(view(started.elapsed().as_millis()))).await;
        started.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn only_one_of_two_replicas_that_are_terminated_together_stops() {
        let members = std::cell::RefCell::new(voters(None).unwrap());
        let wait = |id: ReplicaId| {
            let members = &members;
            let ask = move |reserves: bool| {
                let seen = members.borrow().clone();
                members.borrow_mut()[id as usize - 1].leaving |=
                    reserves && judge_drain(&seen, id, false).is_ok();
                std::future::ready(Some(seen))
            };
            timeout(10 * SPARE_FOR, until_spare(id, ask))
        };
        let (first, second) = tokio::join!(wait(1), wait(2));
        assert_ne!(first.is_ok(), second.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_terminating_replica_waits_until_a_leader_that_just_exited_is_back() {
        // An election, then the old leader still counts as reachable, then it is down for nine seconds.
        let view = |ms| match ms {
            0..300 => None,
            300..900 => voters(None),
            900..10_000 => voters(Some(2)),
            _ => voters(None),
        };
        assert!(waited_ms(1, view).await > 10_000);
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_leader_a_terminating_replica_stops_after_two_seconds() {
        assert_eq!(waited_ms(1, |_| None).await, 2_000);
    }
}
