//! The list of replicas that clients can call. It changes when members are replaced.

use crate::cluster::{Cluster, ReplicaClient};
use parking_lot::RwLock;
use rand::{RngExt as _, rngs::StdRng};
use std::sync::Arc;

/// The replica list that all clients share. It includes replicas that are down.
#[derive(Clone, Default)]
pub(crate) struct ReplicaList {
    clients: Arc<RwLock<Vec<(u64, ReplicaClient)>>>,
}

impl ReplicaList {
    pub(crate) fn of(clients: Vec<(u64, ReplicaClient)>) -> Self {
        Self { clients: Arc::new(RwLock::new(clients)) }
    }

    /// Replaces the list with the cluster's current replicas.
    pub(crate) fn set(&self, cluster: &Cluster) {
        *self.clients.write() =
            cluster.replicas.iter().map(|replica| (replica.id, replica.client.clone())).collect();
    }

    /// Returns a client for a random replica. The list is never empty.
    pub(crate) fn any(&self, rng: &mut StdRng) -> ReplicaClient {
        let clients = self.clients.read();
        clients[rng.random_range(0..clients.len())].1.clone()
    }

    pub(crate) fn all(&self) -> Vec<(u64, ReplicaClient)> {
        self.clients.read().clone()
    }
}
