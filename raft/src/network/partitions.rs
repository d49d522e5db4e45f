use crate::types::ReplicaId;
use parking_lot::RwLock;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;

/// Simulated network partitions between replicas in one process. Nothing is blocked initially. The replicas of a test
/// share one instance and check it before they send a message and before they accept one.
#[derive(Clone, Debug, Default)]
pub struct Partitions {
    blocked: Arc<RwLock<BTreeSet<(ReplicaId, ReplicaId)>>>,
    /// The replicas whose incoming archive transfers are paused.
    held: Arc<watch::Sender<BTreeSet<ReplicaId>>>,
}

impl Partitions {
    /// Returns whether messages from `from` reach `to`.
    #[must_use]
    pub fn pass(&self, from: ReplicaId, to: ReplicaId) -> bool {
        !self.blocked.read().contains(&(from, to))
    }

    pub(super) fn check(&self, from: ReplicaId, to: ReplicaId) -> Result<(), tonic::Status> {
        let blocked = || tonic::Status::unavailable("blocked by a simulated network partition");
        self.pass(from, to).then_some(()).ok_or_else(blocked)
    }

    /// Blocks messages from `from` to `to`, in that direction only.
    pub fn block(&self, from: ReplicaId, to: ReplicaId) {
        self.blocked.write().insert((from, to));
    }

    /// Blocks all messages between `id` and `others`, in both directions.
    pub fn isolate(&self, id: ReplicaId, others: impl IntoIterator<Item = ReplicaId>) {
        let mut blocked = self.blocked.write();
        for other in others {
            blocked.insert((id, other));
            blocked.insert((other, id));
        }
    }

    /// Pauses every archive transfer to this replica after its first chunk, leaving the stream open.
    pub fn hold_transfers(&self, to: ReplicaId) {
        self.held.send_modify(|held| {
            held.insert(to);
        });
    }

    /// Waits until archive transfers to this replica are no longer paused.
    pub(super) async fn wait_while_paused(&self, to: ReplicaId) {
        // The sender lives as long as `self`.
        let _ = self.held.subscribe().wait_for(|held| !held.contains(&to)).await;
    }

    /// Removes all partitions and resumes all transfers.
    pub fn heal(&self) {
        self.blocked.write().clear();
        self.held.send_modify(BTreeSet::clear);
    }
}
