//! Takeover requests for a front node's interceptor stream. They are used when the Raft log assigns a link to a new
//! owner while another replica still holds the stream.
//!
//! The two replicas learn of the assignment at different times. If the holder released the stream before the new owner
//! tried to connect, LND would have no interceptor. The new owner therefore notifies the holder once it is trying to
//! connect.

use super::core::LocalReplica;
use crate::types::{NodePubkey, ReplicaId};
use mux_proto::mux::raft::v1 as pb;
use std::time::Duration;
use tokio::time::timeout;

/// Timeout of one takeover request. The request is repeated for as long as the replica waits for the stream.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Notifies `holder` that this replica is waiting for the stream of `node`.
pub(super) async fn await_stream(local: &LocalReplica, holder: ReplicaId, node: NodePubkey) {
    let Ok(mut client) = local.gateway_of(holder) else { return };
    let header = Some(local.peers.header(holder));
    let message = pb::AwaitStreamRequest { header, front_node: node.0.to_vec().into() };
    let answer = timeout(ANSWER_TIMEOUT, client.await_stream(message)).await;
    tracing::trace!(?answer, "notified the stream's holder that this replica is waiting to take over");
}
