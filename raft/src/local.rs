//! Single-process consensus for tests of links and APIs. The real state machine applies each command immediately, in
//! memory.
//!
//! Tests can simulate the failures of a real cluster: loss of quorum, and an unknown outcome for an entry that was
//! committed.

use crate::consensus::{Committed, Consensus, Member, ProposeError, RaftStatus, SoftwareVersion, StateCell};
use crate::machine::command::COMMAND_FORMAT;
use crate::machine::{Command, Envelope, LogPosition, Reply, RequestId, level};
use crate::members::{MemberChange, MemberChanged, MemberError, MemberList, MemberView, judge, not_there};
use crate::types::{LogIndex, LogTimeMs, NodePubkey, ReplicaId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::watch;

const IN_ORDER: &str = "local entries are created in order and in the current format";

/// The simulated outcome of proposals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SimulatedOutcome {
    /// Proposals are committed and return their reply.
    Fair,
    /// Proposals are rejected because there is no quorum.
    NoQuorum,
    /// Proposals are committed, but return [`ProposeError::Unknown`].
    AnswerLost,
    /// Proposals are committed, but do not return until the test selects another mode.
    AnswerLate,
}

/// An in-memory [`Consensus`] for tests, which commits and applies each command immediately.
#[derive(Debug)]
pub struct LocalConsensus {
    cell: StateCell,
    inner: Mutex<LocalClusterState>,
    status: watch::Sender<RaftStatus>,
}

#[derive(Debug)]
struct LocalClusterState {
    outcome: SimulatedOutcome,
    term: u64,
    time_ms: LogTimeMs,
}

impl LocalConsensus {
    /// Creates a cluster whose only member is `id`, starting at log time `time_ms`.
    #[must_use]
    pub fn new(id: ReplicaId, time_ms: LogTimeMs) -> Self {
        let program =
            SoftwareVersion { version: env!("CARGO_PKG_VERSION").into(), feature_level_max: COMMAND_FORMAT };
        let member = Member { address: "local".into(), voter: true, program: Some(program), reached: None };
        let members = BTreeMap::from([(id, member)]);
        let (status, _) = watch::channel(RaftStatus {
            id,
            term: 1,
            leader: Some(id),
            leads: true,
            quorum: true,
            members,
            feature_level: level::FIRST,
            ..RaftStatus::default()
        });
        let inner = Mutex::new(LocalClusterState { outcome: SimulatedOutcome::Fair, term: 1, time_ms });
        Self { cell: StateCell::default(), inner, status }
    }

    /// Selects the simulated outcome of subsequent proposals.
    pub fn set_weather(&self, outcome: SimulatedOutcome) {
        self.inner.lock().outcome = outcome;
        self.status.send_modify(|status| status.quorum = outcome != SimulatedOutcome::NoQuorum);
    }

    /// Advances log time and commits a [`Command::Tick`], so that the state machine sees the new time.
    pub fn advance(&self, by_ms: LogTimeMs) {
        let mut inner = self.inner.lock();
        inner.time_ms = inner.time_ms.saturating_add(by_ms);
        drop(inner);
        self.commit(Command::Tick, None);
    }

    /// Starts a new term, as after a leader election.
    pub fn next_term(&self) {
        let term = {
            let mut inner = self.inner.lock();
            inner.term = inner.term.saturating_add(1);
            inner.term
        };
        self.status.send_modify(|status| status.term = term);
        self.cell.write(|state| {
            let index = state.applied().index.saturating_add(1);
            let archive = self.cell.archive();
            let applied = state.apply(LogPosition { term, index }, None, archive.as_ref()).expect(IN_ORDER);
            archive.append(applied.archived).expect(IN_ORDER);
        });
    }

    /// Commits a command, ignoring any simulated failure.
    pub fn commit(&self, command: Command, request_id: Option<RequestId>) -> Committed {
        let (term, time_ms) = {
            let inner = self.inner.lock();
            (inner.term, inner.time_ms)
        };
        let envelope = Envelope { format: command.level(), time_ms, request_id, command };
        let (at, reply) = self.cell.write(|state| {
            let at = LogPosition { term, index: state.applied().index.saturating_add(1) };
            let archive = self.cell.archive();
            let applied = state.apply(at, Some(&envelope), archive.as_ref()).expect(IN_ORDER);
            archive.append(applied.archived).expect(IN_ORDER);
            (at, applied.reply)
        });
        self.status.send_modify(|status| {
            status.applied = at.index;
            status.committed = at.index;
            status.last_log_index = at.index;
        });
        Committed { at, reply: reply.unwrap_or(Reply::Done) }
    }
}

#[async_trait::async_trait]
impl Consensus for LocalConsensus {
    async fn propose(
        &self,
        command: Command,
        request_id: Option<RequestId>,
    ) -> Result<Committed, ProposeError> {
        let outcome = self.inner.lock().outcome;
        match outcome {
            SimulatedOutcome::Fair => Ok(self.commit(command, request_id)),
            SimulatedOutcome::NoQuorum => Err(ProposeError::Unavailable("no quorum".into())),
            SimulatedOutcome::AnswerLost => {
                self.commit(command, request_id);
                Err(ProposeError::Unknown("the response was lost".into()))
            }
            SimulatedOutcome::AnswerLate => {
                let mut changes = self.status.subscribe();
                let committed = self.commit(command, request_id);
                while self.inner.lock().outcome == SimulatedOutcome::AnswerLate {
                    // The sender lives as long as `self`.
                    let _ = changes.changed().await;
                }
                Ok(committed)
            }
        }
    }

    async fn read_barrier(&self) -> Result<LogIndex, ProposeError> {
        let outcome = self.inner.lock().outcome;
        match outcome {
            SimulatedOutcome::Fair | SimulatedOutcome::AnswerLate => {
                Ok(self.cell.read(|state| state.applied().index))
            }
            SimulatedOutcome::NoQuorum | SimulatedOutcome::AnswerLost => {
                Err(ProposeError::Unavailable("no quorum".into()))
            }
        }
    }

    fn state(&self) -> &StateCell {
        &self.cell
    }

    fn status(&self) -> watch::Receiver<RaftStatus> {
        self.status.subscribe()
    }

    async fn transfer_leader(&self, _target: Option<ReplicaId>) -> Result<ReplicaId, ProposeError> {
        Err(ProposeError::Unavailable("there is no other replica to transfer leadership to".into()))
    }

    async fn members(&self) -> Result<Vec<MemberView>, ProposeError> {
        if self.inner.lock().outcome == SimulatedOutcome::NoQuorum {
            return Err(ProposeError::Unavailable("no leader is known".into()));
        }
        let status = self.status.borrow();
        let view = |(id, member): (&ReplicaId, &Member)| MemberView {
            id: *id,
            address: member.address.clone(),
            voter: member.voter,
            leader: status.leader == Some(*id),
            matched: Some(status.last_log_index),
            lag: Some(0),
            heard_ms: Some(0),
            reachable: true,
            leaving: status.leaving.contains(id),
        };
        Ok(status.members.iter().map(view).collect())
    }

    /// Applies the real membership rules. The other members exist only as entries in the status.
    async fn change_members(&self, change: MemberChange) -> Result<MemberChanged, MemberError> {
        let (retired, seats) = self.cell.read(|state| {
            (state.cluster.members.retired_replicas().clone(), state.cluster.members.seats().clone())
        });
        let list = MemberList { members: self.members().await?, retired, seats };
        let Some(warnings) = judge(&list, &change)? else { return Ok(MemberChanged::default()) };
        if let MemberChange::AddLearner { id, address } = &change
            && list.members.iter().any(|member| member.id == *id)
        {
            return Err(not_there(&list, *id, address, "local consensus has no network").into());
        }
        match &change {
            MemberChange::Remove { id, .. } => {
                self.commit(Command::RetireReplica { replica: *id }, None);
            }
            MemberChange::Want { names, .. } => {
                self.commit(Command::WantReplicas { names: names.clone() }, None);
            }
            MemberChange::AddLearner { .. } | MemberChange::Promote { .. } => {}
        }
        self.status.send_modify(|status| match change {
            MemberChange::AddLearner { id, address } => {
                status.members.insert(id, Member { address, ..Member::default() });
            }
            MemberChange::Promote { id } => {
                status.members.entry(id).and_modify(|member| member.voter = true);
            }
            MemberChange::Remove { id, .. } => {
                status.members.remove(&id);
            }
            // Local consensus has no other processes, so desired members never join.
            MemberChange::Want { .. } => {}
        });
        Ok(MemberChanged { warnings })
    }

    fn reaches(&self, node: NodePubkey, reached: bool) {
        self.status.send_if_modified(|status| {
            let Some(own) = status.members.get_mut(&status.id) else { return false };
            let nodes = own.reached.get_or_insert_default();
            if reached { nodes.insert(node) } else { nodes.remove(&node) }
        });
    }

    fn leave(&self) {
        self.status.send_modify(|status| {
            status.leaving.insert(status.id);
        });
    }
}
