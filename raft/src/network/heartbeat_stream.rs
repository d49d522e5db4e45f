//! Heartbeats over one long-lived stream. One call per heartbeat would cost twice as much, and heartbeats are the only
//! traffic in an idle cluster.

use super::append_stream::{AppendStream, STALL};
use crate::raft_types::TypeConfig;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use mux_proto::mux::raft::v1 as pb;
use mux_proto::mux::raft::v1::raft_transport_client::RaftTransportClient;
use mux_raft_io::PeerChannel;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::Status;

type Request = AppendEntriesRequest<TypeConfig>;

/// The number of heartbeats that can wait while the stream opens.
const QUEUED_MAX: usize = 64;

/// An append stream for heartbeats. It outlives a missed deadline, because reopening it would need more time than a
/// heartbeat has.
#[derive(derive_more::Debug)]
#[debug("HeartbeatStream")]
pub(super) struct HeartbeatStream {
    requests: mpsc::Sender<Request>,
    /// The response stream. The mutex is never locked; it only makes this type `Sync`.
    answers: Mutex<BoxStream<'static, Result<pb::AppendResponse, Status>>>,
    unanswered: usize,
}

impl HeartbeatStream {
    /// Creates a stream that opens with its first heartbeat.
    pub(super) fn new(stream: AppendStream, client: RaftTransportClient<PeerChannel>) -> Self {
        let (requests, mut queued) = mpsc::channel(QUEUED_MAX);
        let input = futures::stream::poll_fn(move |context| queued.poll_recv(context));
        let opened = futures::stream::once(async move {
            let opened = tokio::time::timeout(STALL, stream.open(client, input)).await;
            opened.map_err(|_| Status::deadline_exceeded("timed out opening the heartbeat stream"))?
        });
        Self { requests, answers: Mutex::new(opened.try_flatten().boxed()), unanswered: 0 }
    }

    /// Sends a heartbeat and waits for its own response: an earlier one must not extend the leader's lease. The future
    /// may be dropped.
    ///
    /// # Errors
    /// The status of the failed call, or UNAVAILABLE if the peer closed the stream. The stream is then unusable.
    pub(super) async fn beat(&mut self, request: Request) -> Result<pb::AppendResponse, Status> {
        let ended = || Status::unavailable("the peer closed the heartbeat stream");
        self.requests.try_send(request).map_err(|_| ended())?;
        self.unanswered = self.unanswered.saturating_add(1);
        loop {
            let answer = self.answers.get_mut().next().await.ok_or_else(ended)??;
            self.unanswered = self.unanswered.saturating_sub(1);
            if self.unanswered == 0 {
                return Ok(answer);
            }
        }
    }
}
