use super::archive_fetch::ArchiveFetcher;
use super::guard::{CallerCredentials, PeerAuthorizer};
use super::incoming_snapshot::IncomingSnapshot;
use super::participation::ParticipationGate;
use crate::archive::state_cell::StateCell;
use crate::blocking::{BlockingRunner, BlockingWork};
use crate::codec::{CodecError, wire};
use crate::fault;
use crate::latch::FatalErrorLatch;
use crate::log::LogStore;
use crate::mutant::{Mutant, planted};
use crate::raft_types::{TypeConfig, log_field};
use crate::snapshot::{Raft, Snapshot};
use crate::snapshot::{SnapshotDirectory, SnapshotError};
use crate::suspension::MarkCause;
use crate::types::ReplicaId;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use mux_proto::mux::raft::v1 as pb;
use mux_proto::mux::raft::v1::raft_transport_server::RaftTransport;
use openraft::raft::{AppendEntriesRequest, AppendError};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

/// Maximum number of rejected leaders and candidates whose addresses [`LeaderContact`] remembers.
const CALLERS_MAX: usize = 16;

/// Records when the leader last contacted this replica, and which leaders and candidates it rejected while it was still
/// verifying its identity.
#[derive(Debug, Default)]
pub(crate) struct LeaderContact {
    last: Mutex<Option<(ReplicaId, Instant)>>,
    turned_away: Mutex<BTreeMap<ReplicaId, String>>,
}

impl LeaderContact {
    fn from(&self, leader: ReplicaId) {
        *self.last.lock() = Some((leader, Instant::now()));
    }

    /// Returns whether a message from `leader`, acting as the leader, arrived within `time`.
    pub(crate) fn within(&self, leader: ReplicaId, time: Duration) -> bool {
        self.since(leader).is_some_and(|silence| silence <= time)
    }

    /// Returns the age of the last message from a leader, if it came from `leader`.
    pub(crate) fn since(&self, leader: ReplicaId) -> Option<Duration> {
        self.last.lock().filter(|(who, _)| *who == leader).map(|(_, when)| when.elapsed())
    }

    fn turned_away(&self, header: Option<&pb::Header>) {
        let Some(header) = header.filter(|header| !header.source_address.is_empty()) else { return };
        let mut callers = self.turned_away.lock();
        if callers.len() < CALLERS_MAX || callers.contains_key(&header.source) {
            callers.insert(header.source, header.source_address.clone());
        }
    }

    /// Returns the ids and addresses of the leaders and candidates that called while this replica was still verifying
    /// its identity. They may be members that joined while this replica was down.
    pub(crate) fn callers(&self) -> BTreeMap<ReplicaId, String> {
        self.turned_away.lock().clone()
    }
}

/// The Raft gRPC service.
#[derive(Clone, Debug)]
pub(crate) struct RaftService {
    pub(crate) raft: Raft,
    pub(crate) log: LogStore,
    pub(crate) cell: Arc<StateCell>,
    /// How long the disk may keep entries waiting before this replica stops responding to heartbeats. openraft would still
    /// respond, and the leader would count on a replica that cannot acknowledge anything.
    pub(crate) disk_stall_max: Duration,
    pub(crate) guard: PeerAuthorizer,
    pub(crate) snapshots: SnapshotDirectory,
    pub(crate) blocking: BlockingRunner,
    pub(crate) archives: ArchiveFetcher,
    pub(crate) heard: Arc<LeaderContact>,
    pub(crate) participation: ParticipationGate,
    pub(crate) latch: FatalErrorLatch,
}

/// The receiving side of a replication stream. Passes requests to openraft and records the error that ended the stream.
struct AppendRequests {
    messages: Streaming<pb::AppendRequest>,
    first: Option<AppendEntriesRequest<TypeConfig>>,
    source: ReplicaId,
    transport: RaftService,
    ended_by: Arc<Mutex<Option<Status>>>,
}

impl AppendRequests {
    async fn next(&mut self) -> Option<AppendEntriesRequest<TypeConfig>> {
        if let Some(first) = self.first.take() {
            return Some(first);
        }
        let next = async {
            let Some(message) = self.messages.message().await? else { return Ok(None) };
            self.transport.guard.check_link(self.source)?;
            self.transport.accept_entries(self.source, message).map(Some)
        };
        match next.await {
            Ok(request) => request,
            Err(status) => {
                *self.ended_by.lock() = Some(status);
                None
            }
        }
    }

    fn into_stream(self) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static {
        futures::stream::unfold(self, |mut this| async move { this.next().await.map(|item| (item, this)) })
    }
}

fn malformed(error: CodecError) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Logs and rejects a snapshot that fails verification. The local state is unchanged, and the sender will retry.
fn refused(source: ReplicaId, error: SnapshotError) -> Status {
    let reason = match error {
        SnapshotError::Damaged { reason, .. } => reason,
        other => other.to_string(),
    };
    tracing::error!(
        source,
        reason,
        "rejected a received snapshot: it was corrupted in transit or on the sender"
    );
    metrics::counter!("mux_snapshots_refused_total").increment(1);
    Status::data_loss(format!("snapshot rejected: {reason}"))
}

fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("this replica has stopped: {error}"))
}

impl RaftService {
    /// Checks the sender and that this replica may accept entries. Returns the sender's id.
    fn check_append(
        &self,
        header: Option<&pb::Header>,
        caller: &CallerCredentials,
    ) -> Result<ReplicaId, Status> {
        let source = self.guard.check(header, caller)?;
        self.participation.check_append().inspect_err(|_| self.heard.turned_away(header))?;
        self.require_unmarked().map(|()| source)
    }

    fn require_unmarked(&self) -> Result<(), Status> {
        let mark = self.cell.suspension().mark().filter(|_| !planted(Mutant::FollowsOlderLeader));
        mark.map_or(Ok(()), |mark| Err(Status::unavailable(mark.reason)))
    }

    /// Decodes a request, and suspends the cluster if its leader lacks committed entries. openraft assumes that none does.
    fn accept_entries(
        &self,
        source: ReplicaId,
        message: pb::AppendRequest,
    ) -> Result<AppendEntriesRequest<TypeConfig>, Status> {
        let request = wire::append_from_pb(message).map_err(malformed)?;
        let ids = request.prev_log_id.into_iter().chain(request.entries.iter().map(|entry| entry.log_id));
        if self.log.is_contradicted(request.vote.leader_id.term, ids) {
            let reason = format!(
                "this cluster's data is outdated: replica {source} was elected without entries that another replica has \
                 committed, so a data directory was rolled back"
            );
            let suspension = self.cell.suspension();
            suspension.suspend(suspension.revision(), MarkCause::Outdated, reason);
        }
        self.require_unmarked().map(|()| request)
    }

    /// Checks the sender and that this replica may vote.
    fn check_vote(&self, header: Option<&pb::Header>, caller: &CallerCredentials) -> Result<(), Status> {
        self.guard.check(header, caller)?;
        self.participation.check_vote().inspect_err(|_| self.heard.turned_away(header))?;
        self.require_unmarked()
    }
}

#[tonic::async_trait]
impl RaftTransport for RaftService {
    type StreamAppendStream = BoxStream<'static, Result<pb::AppendResponse, Status>>;

    async fn stream_append(
        &self,
        request: Request<Streaming<pb::AppendRequest>>,
    ) -> Result<Response<Self::StreamAppendStream>, Status> {
        let caller = self.guard.caller(&request);
        let transport = self.clone();
        // Return the response headers immediately, because the first request may arrive later.
        let answers = async_stream(transport, caller, request.into_inner());
        Ok(Response::new(answers.boxed()))
    }

    async fn append(
        &self,
        request: Request<pb::AppendRequest>,
    ) -> Result<Response<pb::AppendResponse>, Status> {
        let caller = self.guard.caller(&request);
        let message = request.into_inner();
        let source = self.check_append(message.header.as_ref(), &caller)?;
        let request = self.accept_entries(source, message)?;
        let result = self.raft.append_entries(request).await.map_err(stopped)?;
        self.log.await_progress(self.disk_stall_max).await;
        if !matches!(result, Err(AppendError::HigherVote(_))) {
            self.heard.from(source);
        }
        Ok(Response::new(wire::appended_to_pb(result)))
    }

    async fn vote(&self, request: Request<pb::VoteRequest>) -> Result<Response<pb::VoteResponse>, Status> {
        self.check_vote(request.get_ref().header.as_ref(), &self.guard.caller(&request))?;
        let own = self.raft.with_raft_state(|state| *state.vote_ref()).await.map_err(stopped)?;
        let request = wire::vote_request_from_pb(request.into_inner(), Some(own)).map_err(malformed)?;
        let response = self.raft.vote(request).await.map_err(stopped)?;
        Ok(Response::new(wire::voted_to_pb(&response)))
    }

    async fn pre_vote(
        &self,
        request: Request<pb::VoteRequest>,
    ) -> Result<Response<pb::VoteResponse>, Status> {
        self.check_vote(request.get_ref().header.as_ref(), &self.guard.caller(&request))?;
        let request = wire::vote_request_from_pb(request.into_inner(), None).map_err(malformed)?;
        let response = self.raft.pre_vote(request).await.map_err(stopped)?;
        Ok(Response::new(wire::voted_to_pb(&response)))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> Result<Response<pb::TransferLeaderResponse>, Status> {
        self.check_vote(request.get_ref().header.as_ref(), &self.guard.caller(&request))?;
        let request = wire::transfer_from_pb(request.into_inner()).map_err(malformed)?;
        let response = self.raft.handle_transfer_leader(request).await.map_err(stopped)?;
        Ok(Response::new(wire::transferred_to_pb(response)))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotChunk>>,
    ) -> Result<Response<pb::SnapshotResponse>, Status> {
        let caller = self.guard.caller(&request);
        let mut chunks = request.into_inner();
        let first =
            chunks.message().await?.ok_or_else(|| Status::invalid_argument("the snapshot is empty"))?;
        let source = self.check_append(first.header.as_ref(), &caller)?;
        let sender = first.header.as_ref().map(|header| header.source_address.clone());
        let vote = wire::vote_from_pb(first.vote).map_err(malformed)?;
        let mut incoming =
            IncomingSnapshot::create(&self.snapshots, self.blocking.clone(), self.latch.clone()).await?;
        let snapshot = incoming.receive(first, &mut chunks).await?;
        let (file, cluster_id) = (snapshot.clone(), *self.snapshots.cluster_id());
        let verified = self.blocking.run(BlockingWork::Snapshot, move || file.verify(&cluster_id));
        let (meta, tip) = verified
            .await
            .map_err(|error| Status::internal(error.to_string()))?
            .map_err(|error| refused(source, error))?;
        fault::point("install.received");
        tracing::info!(last = log_field(meta.last_log_id), from = source, "received a snapshot");
        let members = meta.last_membership.membership();
        let address = |id: ReplicaId| members.get_node(&id).map(|node| (id, node.addr.clone()));
        // Try the sender's advertised address first: the snapshot may predate the sender's membership, and all members
        // that it lists may be gone.
        let sender = sender.filter(|address| !address.is_empty()).map(|address| (source, address));
        let others = members.nodes().map(|(id, _)| *id).filter(|id| *id != source).filter_map(address);
        let sources = sender.or_else(|| address(source)).into_iter().chain(others);
        let index = meta.last_log_id.map_or(0, |id| id.index);
        self.archives.complete(index, tip, sources.collect::<Vec<_>>()).await?;
        fault::point("fetch.complete");
        incoming.taken();
        let response =
            self.raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await.map_err(stopped)?;
        self.heard.from(source);
        Ok(Response::new(pb::SnapshotResponse { vote: Some(wire::vote_to_pb(&response.vote)) }))
    }
}

/// Returns the responses to a replication stream, in order. The stream ends with a failed append or the error that
/// closed it.
fn async_stream(
    transport: RaftService,
    caller: CallerCredentials,
    mut messages: Streaming<pb::AppendRequest>,
) -> impl Stream<Item = Result<pb::AppendResponse, Status>> + Send + 'static {
    let start = async move {
        let Some(first) = messages.message().await? else { return Ok(None) };
        let source = transport.check_append(first.header.as_ref(), &caller)?;
        let first = Some(transport.accept_entries(source, first)?);
        let ended_by = Arc::new(Mutex::new(None));
        let (raft, heard) = (transport.raft.clone(), Arc::clone(&transport.heard));
        let (log, disk_stall_max) = (transport.log.clone(), transport.disk_stall_max);
        let requests = AppendRequests { messages, first, source, transport, ended_by: Arc::clone(&ended_by) };
        let answers = raft.stream_append(requests.into_stream()).then(move |answer| {
            let log = log.clone();
            async move {
                log.await_progress(disk_stall_max).await;
                answer
            }
        });
        let answers = answers.map(move |answer| match answer {
            Ok(result) => {
                if !matches!(result, Err(AppendError::HigherVote(_))) {
                    heard.from(source);
                }
                Ok(wire::appended_to_pb(result))
            }
            Err(fatal) => Err(stopped(fatal)),
        });
        let end = futures::stream::once(async move { ended_by.lock().take() })
            .filter_map(|status| std::future::ready(status.map(Err)));
        Ok::<_, Status>(Some(answers.chain(end).boxed()))
    };
    futures::stream::once(start).flat_map(|started| match started {
        Ok(Some(answers)) => answers,
        Ok(None) => futures::stream::empty().boxed(),
        Err(status) => futures::stream::once(std::future::ready(Err(status))).boxed(),
    })
}
