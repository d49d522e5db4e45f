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

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Without a response from a leader within this time, there is no quorum to protect.
const LEADER_MAX: Duration = Duration::from_secs(2);

/// Waits up to half of `grace` until this replica can stop without costing the quorum. Returns the rest of `grace`.
pub(crate) async fn await_spare(consensus: &dyn Consensus, grace: Duration) -> Duration {
    if std::env::var_os(ENABLED).is_none() {
        return grace;
    }
    let (started, id) = (Instant::now(), consensus.status().borrow().id);
    let is_needed = async || match timeout(LEADER_MAX, consensus.members()).await {
        Ok(Ok(members)) => is_needed(&members, id),
        Ok(Err(_)) | Err(_) => false,
    };
    if is_needed().await {
        tracing::warn!("another replica is down: delaying the shutdown to keep the quorum");
        while started.elapsed() + LEADER_MAX < grace / 2 && is_needed().await {
            sleep(POLL_INTERVAL).await;
        }
    }
    grace.saturating_sub(started.elapsed())
}

/// Returns whether stopping `id` costs the quorum now, and waiting for another voter could change that.
fn is_needed(members: &[MemberView], id: ReplicaId) -> bool {
    let is_away =
        |member: &MemberView| member.id != id && member.voter && (!member.reachable || member.leaving);
    members.iter().any(is_away) && judge_drain(members, id, false).is_err()
}
