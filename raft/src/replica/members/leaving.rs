use crate::replica::core::LocalReplica;
use crate::types::ReplicaId;
use futures::future::join_all;
use mux_proto::mux::raft::v1 as pb;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// Interval at which the shutdown notice is repeated.
const REPEAT: Duration = Duration::from_millis(250);
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// Time after which a shutdown notice expires. A replica that stops repeating it has exited or restarted.
const FORGET: Duration = Duration::from_secs(3);

/// The replicas that are about to shut down. This is not stored in the Raft log, because it must expire
/// automatically when the replica restarts.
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

/// Waits until this replica starts leaving, then notifies all members repeatedly. The next leader must know it from its first
/// moment, or it would allow another drain.
pub(crate) async fn announce_leaving(local: Arc<LocalReplica>, leaving: Arc<LeavingReplicas>) {
    let mut leaves = leaving.here.subscribe();
    if leaves.wait_for(|leaves| *leaves).await.is_err() {
        return;
    }
    loop {
        let notices = local.other_members().into_iter().filter_map(|(id, _)| {
            let (mut client, header) = (local.gateway_of(id).ok()?, Some(local.peers.header(id)));
            Some(async move { timeout(ANSWER_TIMEOUT, client.leaving(pb::LeavingRequest { header })).await })
        });
        join_all(notices).await;
        sleep(REPEAT).await;
    }
}
