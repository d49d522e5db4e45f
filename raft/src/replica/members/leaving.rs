use crate::replica::core::LocalReplica;
use crate::types::ReplicaId;
use mux_proto::mux::raft::v1 as pb;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// Interval at which the shutdown notice is repeated, so that a new leader receives it too.
const REPEAT: Duration = Duration::from_millis(250);
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// Time after which a shutdown notice expires. A replica that stops repeating it has exited or restarted.
const FORGET: Duration = Duration::from_secs(3);

/// The replicas that are about to shut down. This is not stored in the Raft log, because only the current leader needs
/// it and it must expire automatically when the replica restarts.
#[derive(Debug, Default)]
pub(crate) struct LeavingReplicas {
    here: watch::Sender<bool>,
    others: Mutex<BTreeMap<ReplicaId, Instant>>,
}

impl LeavingReplicas {
    /// Marks this replica as about to shut down.
    pub(crate) fn leave(&self) {
        self.here.send_replace(true);
    }

    /// Records that another replica is about to shut down or to be removed.
    pub(crate) fn heard(&self, id: ReplicaId) {
        self.others.lock().insert(id, Instant::now());
    }

    /// Returns all replicas that are known to be leaving, including this one.
    pub(crate) fn known(&self, me: ReplicaId) -> BTreeSet<ReplicaId> {
        let mut others = self.others.lock();
        others.retain(|_, heard| heard.elapsed() < FORGET);
        others.keys().copied().chain(self.here.borrow().then_some(me)).collect()
    }
}

/// Waits until this replica starts leaving, then notifies the leader repeatedly.
pub(crate) async fn announce_leaving(local: Arc<LocalReplica>, leaving: Arc<LeavingReplicas>) {
    let mut leaves = leaving.here.subscribe();
    if leaves.wait_for(|leaves| *leaves).await.is_err() {
        return;
    }
    loop {
        let leader = local.leader().filter(|leader| *leader != local.id);
        if let Some(Ok(mut client)) = leader.map(|leader| local.gateway_of(leader)) {
            let message = pb::LeavingRequest { header: leader.map(|leader| local.peers.header(leader)) };
            let answer = timeout(ANSWER_TIMEOUT, client.leaving(message)).await;
            tracing::trace!(?answer, "notified the leader that this replica is shutting down");
        }
        sleep(REPEAT).await;
    }
}
