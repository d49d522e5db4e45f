use super::peers::PeerConnections;
use crate::codec::wire;
use crate::raft_types::TypeConfig;
use crate::types::ReplicaId;
use futures::{Stream, StreamExt as _};
use mux_proto::mux::raft::v1 as pb;
use mux_proto::mux::raft::v1::raft_transport_client::RaftTransportClient;
use mux_raft_io::PeerChannel;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Status, Streaming};

/// Time without a response, while one is outstanding, after which the stream is closed and reopened. The value is
/// generous because a response waits for the peer's disk.
pub(super) const STALL: Duration = Duration::from_secs(2);

/// The sending side of pipelined replication. Requests are sent as openraft produces them, and responses arrive in
/// order. The stream fails if a response is outstanding for too long.
#[derive(Debug)]
pub(super) struct AppendStream {
    peers: PeerConnections,
    target: ReplicaId,
    owed: Arc<Mutex<OutstandingResponses>>,
}

#[derive(Debug, Default)]
struct OutstandingResponses {
    count: u64,
    /// When the current wait for a response began: at the last response, or at the oldest unanswered request if later.
    since: Option<Instant>,
}

impl OutstandingResponses {
    fn sent(&mut self) {
        self.count = self.count.saturating_add(1);
        self.since.get_or_insert_with(Instant::now);
    }

    fn answered(&mut self) {
        self.count = self.count.saturating_sub(1);
        self.since = (self.count > 0).then(Instant::now);
    }

    fn stalled(&self) -> bool {
        self.since.is_some_and(|since| since.elapsed() >= STALL)
    }
}

impl AppendStream {
    pub(super) fn new(peers: PeerConnections, target: ReplicaId) -> Self {
        Self { peers, target, owed: Arc::default() }
    }

    /// Opens the stream. The response stream ends when the input ends, after the first unsuccessful response, or on an
    /// error.
    pub(super) async fn open<S>(
        self,
        mut client: RaftTransportClient<PeerChannel>,
        input: S,
    ) -> Result<impl Stream<Item = Result<pb::AppendResponse, Status>> + Send + 'static, Status>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let owed = Arc::clone(&self.owed);
        let (peers, target) = (self.peers.clone(), self.target);
        let mut header = Some(peers.header(target));
        let requests = input.map(move |request| {
            let message = wire::append_to_pb(&request, header.take());
            if message.is_ok() {
                owed.lock().sent();
            }
            message
        });
        // An entry that cannot be encoded could not have been appended locally either, so simply end the stream there.
        let requests = requests.take_while(|message| std::future::ready(message.is_ok()));
        let requests = requests.filter_map(|message| std::future::ready(message.ok()));
        let answers = client.stream_append(requests).await?.into_inner();
        Ok(futures::stream::unfold(Some((self, answers)), |state| async move {
            let (this, mut answers) = state?;
            match this.next(&mut answers).await {
                Some(Ok(answer)) => Some((Ok(answer), Some((this, answers)))),
                Some(Err(status)) => Some((Err(status), None)),
                None => None,
            }
        }))
    }

    async fn next(
        &self,
        answers: &mut Streaming<pb::AppendResponse>,
    ) -> Option<Result<pb::AppendResponse, Status>> {
        loop {
            if let Err(status) = self.peers.check_link(self.target) {
                return Some(Err(status));
            }
            match tokio::time::timeout(STALL / 8, answers.message()).await {
                Ok(Ok(answer)) => {
                    self.owed.lock().answered();
                    return answer.map(Ok);
                }
                Ok(Err(status)) => return Some(Err(status)),
                Err(_) if self.owed.lock().stalled() => {
                    return Some(Err(Status::deadline_exceeded(
                        "timed out waiting for the peer to acknowledge entries",
                    )));
                }
                Err(_) => {}
            }
        }
    }
}
