//! Heartbeats over one long-lived stream. One call per heartbeat would cost twice as much, and heartbeats are the only
//! traffic in an idle cluster.

use super::append_stream::AppendStream;
use crate::raft_types::TypeConfig;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use mux_proto::mux::raft::v1 as pb;
use mux_proto::mux::raft::v1::raft_transport_client::RaftTransportClient;
use mux_raft_io::PeerChannel;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::Status;

type Request = AppendEntriesRequest<TypeConfig>;

/// An open append stream for heartbeats, with at most one request in flight.
#[derive(derive_more::Debug)]
#[debug("HeartbeatStream")]
pub(super) struct HeartbeatStream {
    requests: mpsc::Sender<Request>,
    /// The response stream. The mutex is never locked; it only makes this type `Sync`.
    answers: Mutex<BoxStream<'static, Result<pb::AppendResponse, Status>>>,
}

impl HeartbeatStream {
    pub(super) async fn open(
        stream: AppendStream,
        client: RaftTransportClient<PeerChannel>,
    ) -> Result<Self, Status> {
        let (requests, mut queued) = mpsc::channel(1);
        let input = futures::stream::poll_fn(move |context| queued.poll_recv(context));
        let answers = stream.open(client, input).await?.boxed();
        Ok(Self { requests, answers: Mutex::new(answers) })
    }

    /// Sends a heartbeat and waits for the response. The stream is unusable after an error or if this future is
    /// dropped.
    ///
    /// # Errors
    /// The status of the failed call, or UNAVAILABLE if the peer closed the stream.
    pub(super) async fn beat(&mut self, request: Request) -> Result<pb::AppendResponse, Status> {
        let ended = || Status::unavailable("the peer closed the heartbeat stream");
        self.requests.send(request).await.map_err(|_| ended())?;
        self.answers.get_mut().next().await.ok_or_else(ended)?
    }
}
