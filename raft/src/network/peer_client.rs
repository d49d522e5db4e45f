use super::MESSAGE_BYTES_MAX;
use super::append_stream::{AppendStream, STALL};
use super::heartbeat_stream::HeartbeatStream;
use super::net::TrafficClass;
use super::peers::PeerConnections;
use crate::blocking::BlockingWork;
use crate::codec::{CodecError, wire};
use crate::raft_types::{TypeConfig, Vote};
use crate::snapshot::Snapshot;
use crate::snapshot::SnapshotFile;
use crate::types::ReplicaId;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use mux_proto::mux::raft::v1 as pb;
use mux_proto::mux::raft::v1::raft_transport_client::RaftTransportClient;
use mux_raft_io::PeerChannel;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RPCTypes, RaftNetworkV2};
use std::future::Future;
use std::time::Duration;
use tonic::{Code, Status};

const CHUNK_BYTES: usize = 256 << 10;

/// Delay between attempts to send a snapshot, each of which reads the whole file.
const SNAPSHOT_RETRY: Duration = Duration::from_millis(500);

type Error = RPCError<TypeConfig>;

/// The client through which openraft calls one peer.
#[derive(Debug)]
pub(crate) struct PeerClient {
    peers: PeerConnections,
    target: ReplicaId,
    address: String,
    lane: TrafficClass,
    heartbeats: bool,
    /// The open heartbeat stream, kept between heartbeats.
    heartbeat_stream: Option<HeartbeatStream>,
}

impl PeerClient {
    pub(super) fn new(
        peers: PeerConnections,
        target: ReplicaId,
        address: String,
        lane: TrafficClass,
    ) -> Self {
        Self { peers, target, address, lane, heartbeats: false, heartbeat_stream: None }
    }

    /// Configures the client for heartbeats, which are sent one at a time without pipelining.
    pub(super) fn for_heartbeats(self) -> Self {
        Self { heartbeats: true, ..self }
    }

    fn client(&self) -> Result<RaftTransportClient<PeerChannel>, Status> {
        self.peers.check_link(self.target)?;
        let channel = self.peers.channel(self.target, &self.address, self.lane)?;
        Ok(RaftTransportClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    async fn call<T>(
        &self,
        action: RPCTypes,
        deadline: Duration,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Error> {
        match tokio::time::timeout(deadline, call).await {
            Ok(Ok(answer)) => {
                self.peers.reached(self.target);
                Ok(answer)
            }
            Ok(Err(status)) => Err(self.failed(action, &status)),
            Err(_) => Err(self.timed_out(action, deadline)),
        }
    }

    fn timed_out(&self, action: RPCTypes, timeout: Duration) -> Error {
        Timeout { action, id: self.peers.id(), target: self.target, timeout }.into()
    }

    fn failed(&self, action: RPCTypes, status: &Status) -> Error {
        let text = format!("{action} to replica {}: {}", self.target, status.message());
        self.peers.stores().stop_if_duplicate(self.target, status);
        match status.code() {
            Code::PermissionDenied | Code::FailedPrecondition | Code::AlreadyExists => {
                self.peers.refused(self.target, status);
                Unreachable::from_string(text).into()
            }
            Code::Unavailable | Code::Unknown | Code::Cancelled => {
                self.peers.not_reached(self.target, &self.address, status);
                Unreachable::from_string(text).into()
            }
            _ => NetworkError::from_string(text).into(),
        }
    }

    fn malformed(&self, error: &CodecError) -> Error {
        NetworkError::from_string(format!("replica {}: {error}", self.target)).into()
    }

    /// Sends a heartbeat on the open stream, or on a new stream if the old one has closed.
    async fn beat(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        deadline: Duration,
    ) -> Result<AppendResult<TypeConfig>, Error> {
        let mut stream = self.heartbeat_stream.take();
        let beating = async {
            if let Some(opened) = &mut stream
                && let Ok(answer) = opened.beat(request.clone()).await
            {
                return Ok(answer);
            }
            let new =
                HeartbeatStream::new(AppendStream::new(self.peers.clone(), self.target), self.client()?);
            stream.insert(new).beat(request).await
        };
        let answer = match self.client() {
            Ok(_) => self.call(RPCTypes::AppendEntries, deadline, beating).await,
            Err(status) => return Err(self.failed(RPCTypes::AppendEntries, &status)),
        };
        let result =
            answer.and_then(|answer| wire::appended_from_pb(answer).map_err(|error| self.malformed(&error)));
        // The peer closes the stream after any unsuccessful response.
        self.heartbeat_stream = stream.filter(|_| matches!(result, Ok(Ok(_)) | Err(RPCError::Timeout(_))));
        result
    }

    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: SnapshotFile,
    ) -> Result<pb::SnapshotResponse, Status> {
        let mut client = self.client()?;
        let read = self.peers.blocking().run(BlockingWork::Snapshot, move || snapshot.read_all());
        let bytes = read
            .await
            .map_err(|error| Status::internal(error.to_string()))?
            .map_err(|error| Status::internal(error.to_string()))?;
        let bytes = Bytes::from(bytes);
        let count = bytes.len().div_ceil(CHUNK_BYTES).max(1);
        let (header, vote) = (self.peers.header(self.target), wire::vote_to_pb(&vote));
        let chunks = (0..count).map(move |number| {
            let start = number.saturating_mul(CHUNK_BYTES).min(bytes.len());
            let data = bytes.slice(start..start.saturating_add(CHUNK_BYTES).min(bytes.len()));
            let first = number == 0;
            pb::SnapshotChunk {
                header: first.then(|| header.clone()),
                vote: first.then_some(vote),
                crc: crc32c::crc32c(&data),
                data,
                last: number.saturating_add(1) == count,
            }
        });
        Ok(client.install_snapshot(futures::stream::iter(chunks)).await?.into_inner())
    }
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotFile;

    fn backoff(&self) -> Option<Backoff> {
        (self.lane == TrafficClass::Snapshot).then(|| Backoff::new(std::iter::repeat(SNAPSHOT_RETRY)))
    }

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, Error> {
        let request = wire::append_to_pb(&rpc, Some(self.peers.header(self.target)))
            .map_err(|error| self.malformed(&error))?;
        let call = async { Ok(self.client()?.append(request).await?.into_inner()) };
        let answer = self.call(RPCTypes::AppendEntries, option.soft_ttl(), call).await?;
        wire::appended_from_pb(answer).map_err(|error| self.malformed(&error))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, Error>>, Error>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.heartbeats {
            let one_by_one = futures::stream::unfold((self, input), move |(this, mut input)| {
                let deadline = option.soft_ttl();
                async move {
                    let request = input.next().await?;
                    Some((this.beat(request, deadline).await, (this, input)))
                }
            });
            return Box::pin(std::future::ready(Ok(one_by_one.boxed())));
        }
        Box::pin(async move {
            let action = RPCTypes::AppendEntries;
            let stream = AppendStream::new(self.peers.clone(), self.target);
            let client = self.client().map_err(|status| self.failed(action, &status))?;
            let answers = self.call(action, STALL, stream.open(client, input)).await?;
            let this: &'s Self = self;
            let answers = answers.map(move |answer| match answer {
                Ok(answer) => wire::appended_from_pb(answer).map_err(|error| this.malformed(&error)),
                Err(status) if status.code() == Code::DeadlineExceeded => Err(this.timed_out(action, STALL)),
                Err(status) => Err(this.failed(action, &status)),
            });
            Ok(answers.boxed())
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Error> {
        let request = wire::vote_request_to_pb(&rpc, self.peers.header(self.target));
        let call = async { Ok(self.client()?.vote(request).await?.into_inner()) };
        let answer = self.call(RPCTypes::Vote, option.soft_ttl(), call).await?;
        wire::voted_from_pb(answer).map_err(|error| self.malformed(&error))
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Error> {
        let request = wire::vote_request_to_pb(&rpc, self.peers.header(self.target));
        let call = async { Ok(self.client()?.pre_vote(request).await?.into_inner()) };
        let answer = self.call(RPCTypes::Vote, option.soft_ttl(), call).await?;
        wire::voted_from_pb(answer).map_err(|error| self.malformed(&error))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let action = RPCTypes::InstallSnapshot;
        let sending = self.call(action, option.soft_ttl(), self.send_snapshot(vote, snapshot.snapshot));
        let answer = tokio::select! {
            biased;
            answer = sending => answer?,
            closed = cancel => return Err(closed.into()),
        };
        let vote = wire::vote_from_pb(answer.vote).map_err(|error| self.malformed(&error))?;
        Ok(SnapshotResponse::new(vote))
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Error> {
        let request = wire::transfer_to_pb(&req, self.peers.header(self.target));
        let call = async { Ok(self.client()?.transfer_leader(request).await?.into_inner()) };
        let answer = self.call(RPCTypes::TransferLeader, option.soft_ttl(), call).await?;
        wire::transferred_from_pb(answer, &req).map_err(|error| self.malformed(&error))
    }
}
