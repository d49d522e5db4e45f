use super::core::ReplicaCore;
use super::failure_detector::LivenessStream;
use super::members::wire;
use super::propose::{ProposalOutcome, decode_request};
use super::{divergence, read_rounds, suspension_keeper};
use crate::consensus::Committed;
use crate::network::PeerAuthorizer;
use crate::trace::{self, TraceContext};
use crate::trace_step;
use crate::types::{NodePubkey, ReplicaId};
use mux_proto::mux::raft::v1 as pb;
use mux_proto::mux::raft::v1::leader_gateway_server::LeaderGateway;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Request, Response, Status};
use tracing::Instrument as _;

/// The gRPC service for requests between replicas that are not part of Raft.
#[derive(Clone, Debug)]
pub(crate) struct LeaderGatewayService {
    pub(crate) core: Arc<ReplicaCore>,
    pub(crate) guard: PeerAuthorizer,
}

type HeaderGetter<T> = fn(&T) -> Option<&pb::Header>;

impl LeaderGatewayService {
    /// Authenticates a request, and returns the sender's replica id and the message.
    fn accept<T>(&self, request: Request<T>, header: HeaderGetter<T>) -> Result<(ReplicaId, T), Status> {
        let source = self.guard.check(header(request.get_ref()), &self.guard.caller(&request))?;
        Ok((source, request.into_inner()))
    }
}

#[tonic::async_trait]
impl LeaderGateway for LeaderGatewayService {
    type StayStream = LivenessStream;

    async fn propose(
        &self,
        request: Request<pb::ProposeRequest>,
    ) -> Result<Response<pb::ProposeResponse>, Status> {
        use pb::propose_response::{NotLeader, Outcome, Unknown};
        let traced = request.metadata().get(trace::HEADER).and_then(|header| header.to_str().ok());
        let traced = traced.and_then(TraceContext::parse);
        let (source, message) = self.accept(request, |message| message.header.as_ref())?;
        let (request_id, command) = decode_request(&message.request).ok_or_else(|| {
            Status::invalid_argument("the leader does not know this command; its version may be older")
        })?;
        let requested = Duration::from_millis(u64::from(message.timeout_ms));
        let deadline = Instant::now() + requested.min(self.core.local.timing.propose);
        let span = tracing::debug_span!("forwarded_proposal", replica = source);
        let context = traced.map(|traced| trace::begin(&span, Some(traced)));
        let proposing =
            trace::scope(context, self.core.proposer.propose_here(&command, request_id, deadline));
        let attempt = proposing.instrument(span).await;
        if let ProposalOutcome::Committed(Committed { at, .. }) = &attempt {
            let (term, index) = (at.term, at.index);
            trace_step!(context, replica = source, term, index, "committed a proposal of another replica");
        }
        let outcome = match attempt {
            ProposalOutcome::Committed(committed) => match postcard::to_vec(&committed.reply) {
                Ok(reply) => Outcome::Committed(pb::propose_response::Committed {
                    index: committed.at.index,
                    term: committed.at.term,
                    reply: reply.into(),
                }),
                Err(error) => Outcome::Unknown(Unknown { reason: error.to_string() }),
            },
            ProposalOutcome::NotLeader { leader, reason } => {
                Outcome::NotLeader(NotLeader { leader: leader.unwrap_or(0), reason })
            }
            ProposalOutcome::Refused(reason) => return Err(Status::out_of_range(reason)),
            ProposalOutcome::Unknown(reason) => Outcome::Unknown(Unknown { reason }),
        };
        Ok(Response::new(pb::ProposeResponse { outcome: Some(outcome) }))
    }

    async fn read_index(
        &self,
        request: Request<pb::ReadIndexRequest>,
    ) -> Result<Response<pb::ReadIndexResponse>, Status> {
        use pb::read_index_response::Outcome;
        self.accept(request, |message| message.header.as_ref())?;
        let outcome = match read_rounds::read_index(&self.core.reader).await {
            Ok(index) => Outcome::Index(index),
            Err(failure) => Outcome::Unavailable(failure.reason),
        };
        Ok(Response::new(pb::ReadIndexResponse { outcome: Some(outcome) }))
    }

    async fn hand_over(
        &self,
        request: Request<pb::HandOverRequest>,
    ) -> Result<Response<pb::HandOverResponse>, Status> {
        use pb::hand_over_response::Outcome;
        let (_, message) = self.accept(request, |message| message.header.as_ref())?;
        let target = Some(message.target).filter(|target| *target != 0);
        let outcome = match self.core.transfer.hand_over_here(target).await {
            Ok(leader) => Outcome::Leader(leader),
            Err(error) => Outcome::Unavailable(error.to_string()),
        };
        Ok(Response::new(pb::HandOverResponse { outcome: Some(outcome) }))
    }

    async fn change_members(
        &self,
        request: Request<pb::ChangeMembersRequest>,
    ) -> Result<Response<pb::ChangeMembersResponse>, Status> {
        let (_, message) = self.accept(request, |message| message.header.as_ref())?;
        let change = wire::change_from_pb(message).ok_or_else(|| {
            Status::invalid_argument(
                "the leader does not know this membership change; its version may be older",
            )
        })?;
        let outcome = self.core.membership.change_here(&change).await;
        Ok(Response::new(wire::outcome_to_pb(outcome)))
    }

    async fn list_members(
        &self,
        request: Request<pb::ListMembersRequest>,
    ) -> Result<Response<pb::ListMembersResponse>, Status> {
        let (source, message) = self.accept(request, |message| message.header.as_ref())?;
        let (leads, draining) =
            (self.core.local.status.borrow().leads, message.reserves_drain.then_some(source));
        let members = if leads {
            self.core.membership.list_here(draining).await.map_err(Status::unavailable)?
        } else {
            Vec::new()
        };
        let members = members.into_iter().map(wire::view_to_pb).collect();
        Ok(Response::new(pb::ListMembersResponse { leads, members }))
    }

    async fn leaving(
        &self,
        request: Request<pb::LeavingRequest>,
    ) -> Result<Response<pb::LeavingResponse>, Status> {
        let (source, _) = self.accept(request, |message| message.header.as_ref())?;
        self.core.leaving.heard(source);
        Ok(Response::new(pb::LeavingResponse {}))
    }

    async fn clock(&self, request: Request<pb::ClockRequest>) -> Result<Response<pb::ClockResponse>, Status> {
        self.accept(request, |message| message.header.as_ref())?;
        Ok(Response::new(pb::ClockResponse { wall_ms: self.core.local.time.wall_ms() }))
    }

    async fn standing(
        &self,
        request: Request<pb::StandingRequest>,
    ) -> Result<Response<pb::StandingResponse>, Status> {
        let caller = self.guard.caller(&request);
        let message = request.into_inner();
        if let Some((seat, store)) = self.guard.check_nameless(message.header.as_ref(), &caller)? {
            return self.core.status_for_seat(seat, store).await.map(Response::new);
        }
        let source = self.guard.check(message.header.as_ref(), &caller)?;
        self.core.membership.addresses.heard(message.header.as_ref());
        suspension_keeper::note_history(&self.core.local, source, message.history.as_ref());
        self.core.status_for(source).await.map(Response::new)
    }

    async fn take_seat(
        &self,
        request: Request<pb::TakeSeatRequest>,
    ) -> Result<Response<pb::TakeSeatResponse>, Status> {
        use pb::take_seat_response::Outcome;
        let caller = self.guard.caller(&request);
        let message = request.into_inner();
        let nameless = self.guard.check_nameless(message.header.as_ref(), &caller)?;
        let (seat, store) =
            nameless.ok_or_else(|| Status::invalid_argument("the caller already has a replica id"))?;
        let outcome = match self.core.membership.take_seat_here(seat, store).await {
            Ok(id) => Outcome::Id(id),
            Err(why) => Outcome::Refused(format!("{why:#}")),
        };
        Ok(Response::new(pb::TakeSeatResponse { outcome: Some(outcome) }))
    }

    async fn compare_states(
        &self,
        request: Request<pb::CompareStatesRequest>,
    ) -> Result<Response<pb::CompareStatesResponse>, Status> {
        let (source, message) = self.accept(request, |message| message.header.as_ref())?;
        let theirs = message.state_hash.as_ref().try_into().ok();
        let own =
            divergence::compare_here(&self.core.local, source, message.index, theirs, message.judged).await;
        let state_hash = own.map_or_else(Default::default, |own| own.to_vec().into());
        Ok(Response::new(pb::CompareStatesResponse { state_hash }))
    }

    async fn stay(&self, request: Request<pb::StayRequest>) -> Result<Response<Self::StayStream>, Status> {
        let (_, message) = self.accept(request, |message| message.header.as_ref())?;
        self.core.membership.addresses.heard(message.header.as_ref());
        self.core.detector.stay().map(Response::new)
    }

    async fn await_stream(
        &self,
        request: Request<pb::AwaitStreamRequest>,
    ) -> Result<Response<pb::AwaitStreamResponse>, Status> {
        let (source, message) = self.accept(request, |message| message.header.as_ref())?;
        let node = NodePubkey::try_from(message.front_node.as_ref());
        let node = node.map_err(|error| Status::invalid_argument(error.to_string()))?;
        // Ignore unknown front nodes, whose entries would only use up memory.
        if self.core.local.cell.read(|state| state.cluster.front_node(&node).is_some()) {
            self.core.awaited.send_modify(|awaited| {
                awaited.insert(node, (source, Instant::now()));
            });
        }
        Ok(Response::new(pb::AwaitStreamResponse {}))
    }

    async fn lost_leader(
        &self,
        request: Request<pb::LostLeaderRequest>,
    ) -> Result<Response<pb::LostLeaderResponse>, Status> {
        let (source, message) = self.accept(request, |message| message.header.as_ref())?;
        let lost = self.core.failover.lost_leader(source, message.leader, message.term).await;
        let last_log_id =
            lost.flatten().map(|last| pb::LogId { term: last.leader_id.term, index: last.index });
        Ok(Response::new(pb::LostLeaderResponse { lost: lost.is_some(), last_log_id }))
    }
}
