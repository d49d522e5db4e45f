use super::core::LocalReplica;
use super::group_commit::{Urgency, WriteQueue};
use super::leadership::{AppliedTime, LeaderTransfer};
use super::upgrade::held_back_by;
use crate::consensus::{Committed, ProposeError};
use crate::floor;
use crate::machine::command::COMMAND_FORMAT;
use crate::machine::level::FLOOR;
use crate::machine::restore::history::TermId;
use crate::machine::{Command, Envelope, LogPosition, RequestId};
use crate::mutant::{Mutant, planted};
use crate::raft_types::LoggedCommand;
use crate::suspension::AWAITS_PROXIES;
use crate::trace;
use crate::trace_step;
use crate::types::ReplicaId;
use bytes::Bytes;
use mux_proto::mux::raft::v1 as pb;
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Code, Request, Status};
use tracing::Instrument as _;

/// Delay between attempts while no leader accepts the proposal.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// A proposal is not retried if less than this remains until its deadline, as its outcome could be unknown.
const LAST_TRY: Duration = Duration::from_millis(200);
/// Poll interval while a new leader cannot timestamp entries yet.
const CLOCK_PAUSE: Duration = Duration::from_millis(10);
/// Maximum size of an encoded command, in bytes. The store splits entries into pieces, but a whole entry must fit in
/// one batch.
const COMMAND_BYTES_MAX: usize = 128 << 10;
/// Maximum number of proposals in flight on this replica. Further proposals wait.
const PROPOSALS_MAX: usize = 8_192;

/// The outcome of one attempt to commit a command.
#[derive(Debug)]
pub(crate) enum ProposalOutcome {
    Committed(Committed),
    /// The command is definitely not in the Raft log. Another replica may accept it.
    NotLeader {
        leader: Option<ReplicaId>,
        reason: String,
    },
    /// The command is definitely not in the Raft log, and a retry will not help.
    Refused(String),
    /// The command may or may not be in the Raft log.
    Unknown(String),
}

impl std::fmt::Display for ProposalOutcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Committed(Committed { reply: crate::machine::Reply::Rejected(why), .. }) => {
                write!(f, "rejected: {why}")
            }
            Self::Committed(_) => f.write_str("committed"),
            Self::NotLeader { reason, .. } | Self::Refused(reason) => write!(f, "not proposed: {reason}"),
            Self::Unknown(reason) => write!(f, "outcome unknown: {reason}"),
        }
    }
}

/// A guard that counts a proposal as in flight until it is dropped, including on cancellation.
struct PendingProposal(metrics::Gauge);

impl PendingProposal {
    fn begin() -> Self {
        let gauge = metrics::gauge!("mux_raft_proposals_pending");
        gauge.increment(1.0);
        Self(gauge)
    }
}

impl Drop for PendingProposal {
    fn drop(&mut self) {
        self.0.decrement(1.0);
    }
}

/// Encodes a command that a follower forwards to the leader.
pub(crate) fn encode_request(
    command: &Command,
    request_id: Option<RequestId>,
) -> Result<Bytes, impl std::error::Error + use<>> {
    postcard::to_vec(&(command.level(), request_id, command)).map(Bytes::from)
}

/// Decodes the output of [`encode_request`]. Returns `None` for an unknown format or invalid data.
pub(crate) fn decode_request(bytes: &[u8]) -> Option<(Option<RequestId>, Command)> {
    let (format, rest) = postcard::take_from_bytes::<u16>(bytes).ok()?;
    if format > COMMAND_FORMAT {
        return None;
    }
    postcard::from_bytes_exact(rest).ok()
}

/// Commits commands to the Raft log, on this replica or through the leader.
pub(crate) struct Proposer {
    pub(super) local: Arc<LocalReplica>,
    pub(super) transfer: Arc<LeaderTransfer>,
    proposals: Semaphore,
    pub(super) writes: WriteQueue,
    #[cfg(feature = "mutants")]
    early_answer: super::early_answer::ReplyPredictor,
}

impl Proposer {
    pub(crate) fn new(local: Arc<LocalReplica>, transfer: Arc<LeaderTransfer>) -> Self {
        Self {
            local,
            transfer,
            proposals: Semaphore::new(PROPOSALS_MAX),
            writes: WriteQueue::new(),
            #[cfg(feature = "mutants")]
            early_answer: Default::default(),
        }
    }

    /// Rejects all further proposals.
    pub(crate) fn close(&self) {
        self.proposals.close();
    }

    /// Commits a command, forwarding it to the leader if necessary, and waits until it is applied on this replica.
    pub(crate) async fn propose(
        &self,
        command: Command,
        request_id: Option<RequestId>,
    ) -> Result<Committed, ProposeError> {
        let started = Instant::now();
        let deadline = started + self.local.timing.propose;
        let pending = PendingProposal::begin();
        let span = tracing::debug_span!("proposal");
        let context = trace::current().map(|caller| trace::begin(&span, Some(caller)));
        let proposing = trace::scope(context, self.propose_until(command, request_id, deadline));
        let result = proposing.instrument(span).await;
        drop(pending);
        match &result {
            Ok(Committed { at, .. }) => {
                trace_step!(context, term = at.term, index = at.index, "proposal committed and applied");
            }
            Err(error) => trace_step!(context, %error, "proposal failed"),
        }
        let failed = match &result {
            Ok(_) => None,
            Err(ProposeError::Unavailable(_)) => Some("unavailable"),
            Err(ProposeError::Unknown(_)) => Some("unknown"),
            Err(ProposeError::Fatal(_)) => Some("fatal"),
        };
        match failed {
            None => metrics::counter!("mux_raft_proposals_committed_total").increment(1),
            Some(outcome) => {
                metrics::counter!("mux_raft_proposals_failed_total", "outcome" => outcome).increment(1);
            }
        }
        metrics::histogram!("mux_raft_proposal_duration_seconds").record(started.elapsed().as_secs_f64());
        result
    }

    async fn propose_until(
        &self,
        command: Command,
        request_id: Option<RequestId>,
        deadline: Instant,
    ) -> Result<Committed, ProposeError> {
        let unavailable = |reason: &str| ProposeError::Unavailable(reason.to_owned());
        let _place = timeout_at(deadline, self.proposals.acquire())
            .await
            .map_err(|_| unavailable("too many proposals are in flight"))?
            .map_err(|_| {
                ProposeError::Fatal(
                    self.local.latch.reason().unwrap_or_else(|| "shutdown was requested".into()),
                )
            })?;
        if (self.local.feature_level() + 1..=FLOOR).contains(&command.needs_level()) {
            // If the level stays low, the leader refuses the command, and names the replicas that hold the level back.
            let _ = floor::reach(&self.local.cell, deadline).await;
        }
        let mut hint = None;
        loop {
            if let Some(reason) = self.local.latch.reason() {
                return Err(ProposeError::Fatal(reason));
            }
            let attempt = match hint.take().or_else(|| self.local.leader()) {
                Some(leader) if leader == self.local.id || self.is_too_new_for(leader, &command) => {
                    self.propose_here(&command, request_id, deadline).await
                }
                Some(leader) => match encode_request(&command, request_id) {
                    Ok(request) => self.forward(leader, request, deadline).await,
                    Err(error) => ProposalOutcome::Refused(error.to_string()),
                },
                None => ProposalOutcome::NotLeader { leader: None, reason: "no leader is known".into() },
            };
            let reason = match attempt {
                ProposalOutcome::Committed(committed) => return self.applied_here(committed, deadline).await,
                ProposalOutcome::Refused(reason) => return Err(ProposeError::Unavailable(reason)),
                ProposalOutcome::Unknown(reason) => return Err(ProposeError::Unknown(reason)),
                ProposalOutcome::NotLeader { leader, reason } => {
                    hint = leader;
                    reason
                }
            };
            tracing::trace!(%reason, leader = ?hint, "no leader accepted the proposal");
            if Instant::now() + LAST_TRY >= deadline {
                return Err(self.local.leader_unavailable(reason));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns whether this replica must refuse a command itself. An older leader cannot decode it, and so cannot say
    /// which replicas need an upgrade.
    fn is_too_new_for(&self, leader: ReplicaId, command: &Command) -> bool {
        let needed = command.needs_level();
        needed > self.local.feature_level()
            && self.local.known_peers.program_of(leader).is_some_and(|its| its.feature_level_max < needed)
    }

    /// Waits until a committed entry is applied on this replica, so that the caller can read its own write.
    async fn applied_here(&self, committed: Committed, deadline: Instant) -> Result<Committed, ProposeError> {
        let index = if planted(Mutant::AnswerBeforeApply) { 0 } else { committed.at.index };
        let stopped = self.local.latch.tripped();
        tokio::select! {
            biased;
            applied = self.local.applied(index, deadline) => if applied { Ok(committed) } else {
                Err(ProposeError::Unknown(format!("committed as entry {index}, but not applied on this replica yet")))
            },
            // Do not return `Fatal`, which callers may read as "nothing happened". The entry is committed.
            reason = stopped => Err(ProposeError::Unknown(format!("committed as entry {index}; {reason}"))),
        }
    }

    /// Timestamps and appends a command if this replica is the leader, and waits until the entry is applied.
    pub(crate) async fn propose_here(
        &self,
        command: &Command,
        request_id: Option<RequestId>,
        deadline: Instant,
    ) -> ProposalOutcome {
        let level = self.local.feature_level();
        if command.needs_level() > level {
            let (needed, why) = (command.needs_level(), held_back_by(&self.local, level));
            return ProposalOutcome::Refused(format!(
                "this operation needs feature level {needed}, but the cluster is at {level}: {why}"
            ));
        }
        let (term, time_ms) = loop {
            let (leader, term) =
                self.local.with_metrics(|metrics| (metrics.current_leader, metrics.current_term));
            if leader != Some(self.local.id) || self.transfer.is_handing_over() {
                let leader = leader.filter(|leader| *leader != self.local.id);
                return ProposalOutcome::NotLeader { leader, reason: "leadership is moving".into() };
            }
            if self.local.cell.suspension().awaits_proxies() {
                return ProposalOutcome::NotLeader { leader: None, reason: AWAITS_PROXIES.into() };
            }
            if let Some(time_ms) = self.local.time.stamp(term, self.local.cell.read(AppliedTime::of), command)
            {
                break (term, time_ms);
            }
            if Instant::now() + CLOCK_PAUSE >= deadline {
                let reason =
                    "the leader cannot timestamp entries yet: waiting for a majority of wall clocks to agree";
                return ProposalOutcome::Refused(reason.into());
            }
            sleep(CLOCK_PAUSE).await;
        };
        if self.local.time.refuses(command) {
            let reason = "no majority of the replicas' clocks shows this time: correct them, and try again";
            return ProposalOutcome::Refused(reason.into());
        }
        let mut logged = command.clone();
        if self.local.cell.read(|state| state.lacks_term_id(term)) {
            logged = logged.with_term_id(TermId(rand::random()));
        }
        let envelope = Envelope { format: logged.level(), time_ms, request_id, command: logged };
        #[cfg(feature = "mutants")]
        let early = {
            let (term, last) =
                self.local.with_metrics(|metrics| (metrics.current_term, metrics.last_log_index));
            self.early_answer.foretell(&self.local.cell, term, last, &envelope)
        };
        let urgency = Urgency::of(command);
        let command = match LoggedCommand::new(envelope) {
            Ok(command) if command.bytes().len() <= COMMAND_BYTES_MAX => command,
            Ok(command) => return ProposalOutcome::Refused(format!("{command} is too large")),
            Err(error) => return ProposalOutcome::Refused(error.to_string()),
        };
        #[cfg(feature = "mutants")]
        if let Some(committed) = early {
            let raft = self.local.raft.clone();
            tokio::spawn(async move { raft.client_write(command).await });
            return ProposalOutcome::Committed(committed);
        }
        self.writes.write(command, urgency, deadline).await
    }

    async fn forward(&self, leader: ReplicaId, request: Bytes, deadline: Instant) -> ProposalOutcome {
        let nobody = |reason: String| ProposalOutcome::NotLeader { leader: None, reason };
        let mut client = match self.local.gateway_of(leader) {
            Ok(client) => client,
            Err(status) => return nobody(status.message().to_owned()),
        };
        let remaining = deadline.saturating_duration_since(Instant::now());
        let message = pb::ProposeRequest {
            header: Some(self.local.peers.header(leader)),
            request,
            timeout_ms: u32::try_from(remaining.as_millis()).unwrap_or(u32::MAX),
        };
        let mut call = Request::new(message);
        if let Some(context) = trace::current()
            && let Ok(header) = context.header().parse()
        {
            call.metadata_mut().insert(trace::HEADER, header);
        }
        let response = tokio::select! {
            biased;
            response = timeout_at(deadline, client.propose(call)) => response,
            () = self.local.replaced(leader) => {
                return ProposalOutcome::Unknown("the leader was replaced before it answered".into());
            }
        };
        match response {
            Err(_) => ProposalOutcome::Unknown("the leader did not answer in time".into()),
            Ok(Ok(response)) => forwarded(response.into_inner().outcome),
            Ok(Err(status)) if status.code() == Code::OutOfRange => {
                ProposalOutcome::Refused(status.message().to_owned())
            }
            Ok(Err(status)) if not_processed(&status) => {
                nobody(format!("leader {leader}: {}", status.message()))
            }
            Ok(Err(status)) => ProposalOutcome::Unknown(format!("leader {leader}: {}", status.message())),
        }
    }
}

fn forwarded(outcome: Option<pb::propose_response::Outcome>) -> ProposalOutcome {
    use pb::propose_response::Outcome;
    match outcome {
        Some(Outcome::Committed(committed)) => match postcard::from_bytes(&committed.reply) {
            Ok(reply) => ProposalOutcome::Committed(Committed {
                at: LogPosition { term: committed.term, index: committed.index },
                reply,
            }),
            Err(_) => ProposalOutcome::Unknown(
                "committed, but this replica cannot decode the leader's reply".into(),
            ),
        },
        Some(Outcome::NotLeader(answer)) => ProposalOutcome::NotLeader {
            leader: Some(answer.leader).filter(|id| *id != 0),
            reason: answer.reason,
        },
        Some(Outcome::Unknown(answer)) => ProposalOutcome::Unknown(answer.reason),
        None => ProposalOutcome::Unknown("the leader's response is empty".into()),
    }
}

/// Returns whether the peer definitely did not process the request, because it rejected it or was never reached.
pub(super) fn not_processed(status: &Status) -> bool {
    if matches!(
        status.code(),
        Code::PermissionDenied
            | Code::FailedPrecondition
            | Code::InvalidArgument
            | Code::Unauthenticated
            | Code::AlreadyExists
    ) {
        return true;
    }
    let mut source = status.source();
    while let Some(error) = source {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        source = error.source();
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forwarded_command_round_trips_and_later_formats_are_refused() {
        let request_id = Some(RequestId([3; 16]));
        let bytes = encode_request(&Command::Tick, request_id).unwrap();
        assert_eq!(decode_request(&bytes), Some((request_id, Command::Tick)));
        let later = postcard::to_vec(&(COMMAND_FORMAT + 1, request_id, Command::Tick)).unwrap();
        assert_eq!(decode_request(&later), None);
        assert_eq!(decode_request(&[bytes.as_ref(), &[0]].concat()), None);
    }
}
