use super::channel::{ChannelSettings, SimChannel};
use super::port::{CallerIdentityHook, NetEndpoint};
use crate::sim::host::HostId;
use mux_raft::network::{CallerId, PeerChannel, PeerNetwork, TrafficClass};
use mux_raft::types::ReplicaId;
use std::sync::Arc;
use tonic::Status;

/// A replica's connections to the other replicas.
#[derive(Clone, Debug)]
pub struct SimRaftConnector {
    port: NetEndpoint,
}

impl SimRaftConnector {
    /// Creates the connector for a host.
    #[must_use]
    pub fn new(port: NetEndpoint) -> Self {
        Self { port }
    }

    /// Returns a hook that identifies the calling replica by its host, in place of a TLS certificate.
    #[must_use]
    pub fn admit(
        replica_on: impl Fn(HostId) -> Option<ReplicaId> + Send + Sync + 'static,
    ) -> CallerIdentityHook {
        Arc::new(move |host, extensions| {
            if let Some(replica) = replica_on(host) {
                extensions.insert(CallerId(replica));
            }
        })
    }
}

impl PeerNetwork for SimRaftConnector {
    /// Creates a channel. The replica calls this once per traffic class (`TrafficClass`), so each class gets its own
    /// connection.
    fn channel(&self, _target: ReplicaId, address: &str, _lane: TrafficClass) -> Result<PeerChannel, Status> {
        Ok(PeerChannel::new(SimChannel::new(self.port.clone(), address, ChannelSettings::REPLICAS)))
    }
}
