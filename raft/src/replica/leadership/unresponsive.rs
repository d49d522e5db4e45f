//! Detects unresponsive members: a stalled process, or a host that vanished without closing its connections.
//!
//! `failure_detector` detects an exited process immediately by its closed connections. Unresponsive members show only
//! through unanswered heartbeats. A slow disk can also delay heartbeat responses, so the leader confirms with a request
//! that needs no disk access.

use super::periodic::{clock_of, leads};
use crate::replica::core::ReplicaCore;
use crate::types::ReplicaId;
use futures::future::join_all;
use openraft::Instant as _;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time without a heartbeat response after which a member is probed.
const SUSPECT_AFTER: Duration = Duration::from_millis(400);
/// Interval between probes of a member that still does not respond to heartbeats.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// Keeps [`RaftStatus::silent`](crate::consensus::RaftStatus::silent) up to date while this replica is the leader.
pub(super) async fn notice(core: &ReplicaCore) {
    let mut probed_at: BTreeMap<ReplicaId, Instant> = BTreeMap::new();
    loop {
        core.beat.next(POLL_INTERVAL).await;
        let suspects = if leads(core).is_some() { suspects(core) } else { BTreeMap::new() };
        probed_at.retain(|id, _| suspects.contains_key(id));
        core.silent.send_if_modified(|silent| {
            let before = silent.len();
            silent.retain(|id| suspects.contains_key(id));
            silent.len() != before
        });
        let due = suspects
            .iter()
            .filter(|(id, _)| probed_at.get(id).is_none_or(|at| at.elapsed() >= ASK_AGAIN))
            .map(|(id, address)| async move { (*id, clock_of(core, *id, address).await.is_some()) });
        for (id, answers) in join_all(due).await {
            probed_at.insert(id, Instant::now());
            core.silent
                .send_if_modified(|silent| if answers { silent.remove(&id) } else { silent.insert(id) });
        }
    }
}

/// Returns the members that have not responded to a heartbeat recently, with their addresses.
fn suspects(core: &ReplicaCore) -> BTreeMap<ReplicaId, String> {
    core.with_metrics(|metrics| {
        let Some(heartbeats) = &metrics.heartbeat else { return BTreeMap::new() };
        let answered = |id: &ReplicaId| {
            heartbeats.get(id).copied().flatten().is_some_and(|answered| answered.elapsed() < SUSPECT_AFTER)
        };
        let members = metrics.membership_config.nodes();
        members
            .filter(|(id, _)| **id != core.id && !answered(id))
            .map(|(id, node)| (*id, node.addr.clone()))
            .collect()
    })
}
