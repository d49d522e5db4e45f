//! Executes membership changes on the leader, and forwards them from followers.
//!
//! The rules that decide which changes are allowed are in `crate::members`.
//!
//! * `addresses`: tracks member addresses.
//! * `leaving`: tracks members that are about to shut down.
//! * `removal`: detects that this replica was removed.
//! * `slots`: lets a replica that is configured by name rejoin with an empty disk.
//! * `desired`: adds desired members automatically.
//! * `wire`: protobuf conversions for changes and members.

mod addresses;
mod desired;
mod leaving;
mod removal;
mod slots;
pub(super) mod wire;

use super::core::LocalReplica;
use super::failure_detector::FailureDetector;
use super::leadership::LeaderTransfer;
use super::peer_status::{ANSWER_MAX, peer_status};
use super::propose::{Proposer, not_processed};
use super::upgrade::check_newcomer;
use crate::consensus::{ProposeError, RaftStatus};
use crate::machine::{Command, State, level};
use crate::members::{
    MemberChange, MemberChanged, MemberError, MemberList, MemberView, Refusal, RefusalKind, judge,
    judge_drain,
};
use crate::raft_types::TypeConfig;
use crate::types::ReplicaId;
pub(crate) use addresses::{AdvertisedAddresses, follow_addresses};
pub(crate) use desired::add_desired_members;
pub(crate) use leaving::{LeavingReplicas, announce_leaving};
use mux_proto::mux::raft::v1 as pb;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{BasicNode, ChangeMembers, Instant as _};
pub(crate) use removal::notice_removal;
pub(crate) use slots::promote_replacements;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use wire::{change_to_pb, outcome_from_pb, view_from_pb};

/// Total deadline of a membership change, including a leadership transfer.
const CHANGE_MAX: Duration = Duration::from_secs(20);
/// Maximum time to wait for one membership entry to be committed.
const COMMIT_MAX: Duration = Duration::from_secs(8);
/// How long a rejected change is retried, because a new leader may not have heard from every member yet.
const RECHECK_FOR: Duration = Duration::from_secs(1);
/// Maximum time that a leader waits to regain contact with a quorum.
const QUORUM_MAX: Duration = Duration::from_secs(5);
/// Time for which the leader retries a new replica that is not listening or cannot vote yet. Usually that replica has
/// only just started.
const NEWCOMER_MAX: Duration = Duration::from_secs(3);
/// Maximum time to wait for the links of a replica to move before it is removed.
const LINKS_MOVE_MAX: Duration = Duration::from_secs(5);
/// Maximum time to wait for the leader's member list.
const LIST_MAX: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(50);

/// The outcome of one attempt to make a membership change on the leader.
#[derive(Debug, derive_more::Display)]
pub(crate) enum ChangeOutcome {
    #[display("done")]
    Made(MemberChanged),
    Failed(MemberError),
    /// Nothing was changed. Retry on the current leader.
    NotLeader(String),
}

/// Converts the error of a no-op proposal. An unknown outcome is safe to retry, because the entry changes nothing.
fn nothing_done(error: ProposeError) -> ChangeOutcome {
    match error {
        ProposeError::Unknown(text) => ChangeOutcome::NotLeader(text),
        error => error.into(),
    }
}

/// Waits until this replica is the leader and a quorum has just acknowledged it. Returns `false` on a timeout or if
/// another replica is the leader.
///
/// On a bad network, contact with a quorum is intermittent. Without this wait, every retry of a membership change could
/// fail, even if that change would fix the problem.
pub(super) async fn leads_with_quorum(mut status: watch::Receiver<RaftStatus>, id: ReplicaId) -> bool {
    let known = status.wait_for(|status| status.leads || status.leader != Some(id));
    // On a timeout, the caller reports the missing quorum.
    timeout(QUORUM_MAX, known).await.is_ok_and(|known| known.is_ok_and(|status| status.leads))
}

impl<E: Into<MemberError>> From<E> for ChangeOutcome {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// Changes and lists the members of the cluster.
pub(crate) struct Membership {
    local: Arc<LocalReplica>,
    proposer: Arc<Proposer>,
    transfer: Arc<LeaderTransfer>,
    leaving: Arc<LeavingReplicas>,
    detector: Arc<FailureDetector>,
    pub(super) addresses: AdvertisedAddresses,
    /// The new id that this replica will use after its next start.
    pub(super) comes_back_as: OnceLock<ReplicaId>,
    /// Set once the data directory is marked to be quarantined at the next start.
    pub(super) set_aside: OnceLock<()>,
    /// For each unresponsive replica, the time at which its replacement first requested its member slot. Leader only.
    missed: parking_lot::Mutex<BTreeMap<ReplicaId, Instant>>,
    /// Held during a membership change, and while a drain is reserved.
    changing: tokio::sync::Mutex<()>,
    /// Prevents the feature level from rising while a replica joins, because the replica was checked against the
    /// current level. Held during a join and while a level increase is proposed. A proposed increase may be applied
    /// after the lock is released, so a join first waits for all earlier entries to be applied.
    pub(super) joining: tokio::sync::Mutex<()>,
}

impl Membership {
    pub(crate) fn new(
        local: Arc<LocalReplica>,
        proposer: Arc<Proposer>,
        transfer: Arc<LeaderTransfer>,
        leaving: Arc<LeavingReplicas>,
        detector: Arc<FailureDetector>,
    ) -> Self {
        Self {
            local,
            proposer,
            transfer,
            leaving,
            detector,
            addresses: AdvertisedAddresses::default(),
            comes_back_as: OnceLock::new(),
            set_aside: OnceLock::new(),
            missed: parking_lot::Mutex::default(),
            changing: tokio::sync::Mutex::new(()),
            joining: tokio::sync::Mutex::new(()),
        }
    }

    /// Makes a membership change, forwarding it to the leader if necessary.
    pub(crate) async fn change_members(&self, change: MemberChange) -> Result<MemberChanged, MemberError> {
        let deadline = Instant::now() + CHANGE_MAX;
        loop {
            if let Some(reason) = self.local.latch.reason() {
                return Err(ProposeError::Fatal(reason).into());
            }
            let outcome = match self.local.leader() {
                Some(leader) if leader == self.local.id => self.change_here(&change).await,
                Some(leader) => self.ask_to_change(leader, &change, deadline).await,
                None => ChangeOutcome::NotLeader("no leader is known".into()),
            };
            let reason = match outcome {
                ChangeOutcome::Made(changed) => return Ok(changed),
                ChangeOutcome::Failed(error) => return Err(error),
                ChangeOutcome::NotLeader(reason) => reason,
            };
            if Instant::now() + PAUSE >= deadline {
                return Err(self.local.leader_unavailable(reason).into());
            }
            sleep(PAUSE).await;
        }
    }

    async fn ask_to_change(
        &self,
        leader: ReplicaId,
        change: &MemberChange,
        deadline: Instant,
    ) -> ChangeOutcome {
        let mut client = match self.local.gateway_of(leader) {
            Ok(client) => client,
            Err(status) => return ChangeOutcome::NotLeader(status.message().to_owned()),
        };
        let message = change_to_pb(self.local.peers.header(leader), change);
        match timeout_at(deadline, client.change_members(message)).await {
            Ok(Ok(answer)) => outcome_from_pb(leader, answer.into_inner()),
            Ok(Err(status)) if not_processed(&status) => {
                ChangeOutcome::NotLeader(format!("leader {leader}: {}", status.message()))
            }
            Ok(Err(status)) => ProposeError::Unknown(format!("leader {leader}: {}", status.message())).into(),
            Err(_) => ProposeError::Unknown(format!("leader {leader} did not answer in time")).into(),
        }
    }

    /// Makes a membership change if this replica is the leader and the rules allow it.
    pub(crate) async fn change_here(&self, change: &MemberChange) -> ChangeOutcome {
        match self.make(change).await {
            Ok(changed) => {
                let warnings = mux_raft_io::list(&changed.warnings);
                tracing::info!(change = change.to_string(), warnings, "membership changed");
                ChangeOutcome::Made(changed)
            }
            Err(outcome) => {
                tracing::info!(
                    change = change.to_string(),
                    outcome = outcome.to_string(),
                    "a membership change did not complete"
                );
                outcome
            }
        }
    }

    async fn make(&self, change: &MemberChange) -> Result<MemberChanged, ChangeOutcome> {
        if !leads_with_quorum(self.local.status.subscribe(), self.local.id).await
            || self.transfer.is_handing_over()
        {
            return Err(ChangeOutcome::NotLeader(
                "a quorum did not respond to the leader in time, or leadership is moving".into(),
            ));
        }
        if !self.knows_the_log() {
            return Err(ChangeOutcome::NotLeader("the new leader has not applied the Raft log yet".into()));
        }
        let Ok(_one) = self.changing.try_lock() else { return Err(another_change().into()) };
        self.finish_former_change().await?;
        let Some(mut warnings) = self.judge(change).await? else { return Ok(MemberChanged::default()) };
        match change {
            MemberChange::AddLearner { id, address } if self.local.is_member(*id) => {
                self.move_member(*id, address, NEWCOMER_MAX).await?;
            }
            MemberChange::AddLearner { id, address } => self.add_learner(*id, address).await?,
            MemberChange::Promote { id } => {
                self.check_may_vote(*id).await?;
                // Check the rules again: a member may have become unreachable in the meantime.
                let Some(now) = self.judge(change).await? else { return Ok(MemberChanged::default()) };
                warnings = now;
                let voters = ChangeMembers::AddVoterIds(BTreeSet::from([*id]));
                bounded(self.local.raft.change_membership(voters, true)).await?;
            }
            MemberChange::Remove { id, .. } if *id == self.local.id => {
                // A leader must not remove itself, so transfer leadership and let the new leader make the change.
                self.transfer.hand_over_here(None).await?;
                return Err(ChangeOutcome::NotLeader("leadership has moved".into()));
            }
            MemberChange::Remove { id, .. } => warnings.extend(self.remove(*id).await?),
            MemberChange::Want { names, .. } => warnings.extend(self.want(names).await?),
        }
        Ok(MemberChanged { warnings })
    }

    /// Returns whether this replica has applied an entry of the current term. A leader has then applied all earlier
    /// terms, so it knows the removed ids and the holder of each member slot.
    pub(super) fn knows_the_log(&self) -> bool {
        self.local.cell.read(State::applied).term == self.local.metrics().current_term
    }

    /// Completes a joint configuration that an earlier leader left behind in the middle of a change.
    async fn finish_former_change(&self) -> Result<(), ChangeOutcome> {
        let membership = self.local.metrics().membership_config;
        let configurations = membership.membership().get_joint_config();
        match configurations.last() {
            Some(last) if configurations.len() > 1 => {
                let voters = ChangeMembers::ReplaceAllVoters(last.clone());
                bounded(self.local.raft.change_membership(voters, false)).await
            }
            _ => Ok(()),
        }
    }

    async fn judge(&self, change: &MemberChange) -> Result<Option<Vec<String>>, Refusal> {
        let deadline = Instant::now() + RECHECK_FOR;
        loop {
            match judge(&self.member_list(), change) {
                Err(refusal) if may_be_temporary(refusal.kind) && Instant::now() < deadline => {
                    sleep(PAUSE).await;
                }
                judgement => return judgement,
            }
        }
    }

    async fn add_learner(&self, id: ReplicaId, address: &str) -> Result<(), ChangeOutcome> {
        let _level_stands = self.joining.lock().await;
        // Commit a no-op first, so that any feature level increase that is already in the log is applied.
        let term = self.proposer.propose(Command::Tick, None).await.map_err(nothing_done)?.at.term;
        let (deadline, answered) = (Instant::now() + NEWCOMER_MAX, Instant::now() + ANSWER_MAX);
        while let Err(error) = check_newcomer(&self.local, id, address, answered).await {
            match error {
                ProposeError::Unavailable(_) if Instant::now() < deadline => sleep(PAUSE).await,
                ProposeError::Unavailable(text) => {
                    return Err(Refusal::new(RefusalKind::NotYet, text).into());
                }
                error => return Err(error.into()),
            }
        }
        if self.local.metrics().current_term != term {
            // Another leader may have raised the feature level in the meantime.
            return Err(ChangeOutcome::NotLeader("leadership is moving".into()));
        }
        bounded(self.local.raft.add_learner(id, BasicNode::new(address), false)).await
    }

    /// Waits until a learner is able to vote. If it were promoted earlier and the leader that is catching it up failed,
    /// the cluster could lack the vote that it needs for a majority.
    async fn check_may_vote(&self, id: ReplicaId) -> Result<(), ChangeOutcome> {
        let Some(address) = self.local.address_of(id) else { return Ok(()) };
        let deadline = Instant::now() + NEWCOMER_MAX;
        loop {
            let why = match peer_status(&self.local, id, &address).await {
                Ok(peer) if !peer.cannot_vote => return Ok(()),
                Ok(_) => "it has not yet applied the entries that existed when it joined".to_owned(),
                Err(status) => status.message().to_owned(),
            };
            if Instant::now() >= deadline {
                let text = format!("replica {id} cannot vote yet ({why}): try again later");
                return Err(Refusal::new(RefusalKind::NotYet, text).into());
            }
            sleep(PAUSE).await;
        }
    }

    /// Removes a replica: records its id as removed, moves its links to other replicas, then removes it from the Raft
    /// membership.
    async fn remove(&self, id: ReplicaId) -> Result<Option<String>, ChangeOutcome> {
        let warning = self.retire(id).await?;
        self.free_links(id).await;
        let ids = BTreeSet::from([id]);
        let is_voter = self.local.is_voter(id);
        let change =
            if is_voter { ChangeMembers::RemoveVoters(ids) } else { ChangeMembers::RemoveNodes(ids) };
        bounded(self.local.raft.change_membership(change, false)).await?;
        Ok(warning)
    }

    async fn retire(&self, id: ReplicaId) -> Result<Option<String>, ChangeOutcome> {
        let command = Command::RetireReplica { replica: id };
        let level = self.local.feature_level();
        if command.needs_level() > level {
            let text = format!(
                "the cluster is at feature level {level} and does not record removed ids: never reuse id {id}"
            );
            return Ok(Some(text));
        }
        self.proposer.propose(command, None).await?;
        Ok(None)
    }

    /// Waits until the leader has moved the replica's front node links to other replicas and the replica has received
    /// those entries. It receives nothing after its removal.
    async fn free_links(&self, id: ReplicaId) {
        let deadline = Instant::now() + LINKS_MOVE_MAX;
        while Instant::now() < deadline {
            self.leaving.heard(id);
            let (owns, applied) = self.local.cell.read(|state| {
                (state.cluster.front_nodes().any(|front| front.assigned == Some(id)), state.applied().index)
            });
            let views = self.member_views();
            let view = views.iter().find(|view| view.id == id);
            let hears = view.is_some_and(|view| view.reachable);
            let heard = view.is_some_and(|view| view.matched.is_some_and(|matched| matched >= applied));
            if !owns && (heard || !hears) {
                return;
            }
            sleep(PAUSE).await;
        }
        tracing::warn!(replica = id, "removing a replica although its links have not moved yet");
    }

    /// Lists the members as the leader sees them.
    pub(crate) async fn members(&self, reserves_drain: bool) -> Result<Vec<MemberView>, ProposeError> {
        let unavailable = |reason: String| self.local.leader_unavailable(reason);
        if self.local.status.borrow().leads {
            return self.list_here(reserves_drain.then_some(self.local.id)).await.map_err(unavailable);
        }
        let leader = self.local.metrics().current_leader.filter(|leader| *leader != self.local.id);
        let leader = leader.ok_or_else(|| unavailable("no leader is known".into()))?;
        let failed = |reason: &str| unavailable(format!("leader {leader}: {reason}"));
        let mut client = self.local.gateway_of(leader).map_err(|status| failed(status.message()))?;
        let message =
            pb::ListMembersRequest { header: Some(self.local.peers.header(leader)), reserves_drain };
        match timeout(LIST_MAX, client.list_members(message)).await {
            Ok(Ok(answer)) => {
                let answer = answer.into_inner();
                if !answer.leads {
                    return Err(failed("it is no longer the leader"));
                }
                Ok(answer.members.into_iter().map(view_from_pb).collect())
            }
            Ok(Err(status)) => Err(failed(status.message())),
            Err(_) => Err(failed("the request timed out")),
        }
    }

    /// Lists the members on the leader, and then counts `draining` as leaving if they can spare it.
    pub(crate) async fn list_here(&self, draining: Option<ReplicaId>) -> Result<Vec<MemberView>, String> {
        let Some(id) = draining else { return Ok(self.member_views()) };
        let alone = timeout(LIST_MAX / 2, self.changing.lock())
            .await
            .ok()
            .filter(|_| self.local.status.borrow().leads);
        let _alone = alone.ok_or("the members or the leader are changing")?;
        let members = self.member_views();
        if judge_drain(&members, id, false).is_ok() {
            self.leaving.heard(id);
        }
        Ok(members)
    }

    /// Lists the members from the local replication state. Meaningful only on the leader.
    pub(crate) fn member_views(&self) -> Vec<MemberView> {
        let metrics = self.local.metrics();
        let voters: BTreeSet<ReplicaId> = metrics.membership_config.voter_ids().collect();
        let leaving = self.leaving.known(self.local.id);
        let last = metrics.last_log_index.unwrap_or(0);
        let view = |(id, node): (&ReplicaId, &BasicNode)| {
            let me = *id == self.local.id;
            let matched = metrics.replication.as_ref().and_then(|peers| peers.get(id).copied().flatten());
            let matched = if me { Some(last) } else { matched.map(|matched| matched.index) };
            let heard = metrics.heartbeat.as_ref().and_then(|peers| peers.get(id).copied().flatten());
            let heard = if me { Some(Duration::ZERO) } else { heard.map(|heard| heard.elapsed()) };
            MemberView {
                id: *id,
                address: node.addr.clone(),
                voter: voters.contains(id),
                leader: me,
                matched,
                lag: matched.map(|matched| last.saturating_sub(matched)),
                heard_ms: heard.map(|heard| u64::try_from(heard.as_millis()).unwrap_or(u64::MAX)),
                // A follower whose log is stalled does not respond.
                reachable: heard.is_some_and(|heard| heard <= self.local.timing.election_max)
                    && !(me && self.local.log.is_stalled()),
                leaving: leaving.contains(id),
            }
        };
        metrics.membership_config.nodes().map(view).collect()
    }

    /// Collects the input of the membership rules on the leader.
    fn member_list(&self) -> MemberList {
        let seats = self.local.cell.read(|state| state.cluster.members.seats().clone());
        MemberList { members: self.member_views(), retired: self.retired(), seats }
    }

    /// Returns the ids of removed members. The Raft log records them from level [`level::SINCE.archive`] on. Below that
    /// level, an up-to-date leader assumes that any initial member missing from the membership was removed. That is
    /// wrong for a replica that is configured before it is added.
    pub(crate) fn retired(&self) -> BTreeSet<ReplicaId> {
        let (mut retired, level, applied) = self.local.cell.read(|state| {
            (state.cluster.members.retired_replicas().clone(), state.feature_level(), state.applied())
        });
        let metrics = self.local.metrics();
        let knows = self.local.status.borrow().leads && applied.term == metrics.current_term;
        if level < level::SINCE.archive && knows {
            let membership = metrics.membership_config;
            retired.extend(self.local.initial_members.keys().filter(|id| membership.get_node(id).is_none()));
        }
        retired
    }
}

/// Returns whether a rejection may be temporary, unlike an operator's mistake. A new leader's view is still incomplete,
/// and openraft may confirm an addition just before its metrics show the new member.
fn may_be_temporary(kind: RefusalKind) -> bool {
    !matches!(kind, RefusalKind::Invalid | RefusalKind::Exists)
}

fn another_change() -> Refusal {
    let text = "another membership change is in progress; try again when it is done (muxcli member list)";
    Refusal::new(RefusalKind::NotYet, text)
}

type WriteResult<T> = Result<T, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>;

async fn bounded<T>(change: impl Future<Output = WriteResult<T>>) -> Result<(), ChangeOutcome> {
    match timeout(COMMIT_MAX, Box::pin(change)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(RaftError::Fatal(error))) => Err(ProposeError::Fatal(error.to_string()).into()),
        Ok(Err(RaftError::APIError(error))) => Err(failed(error)),
        Err(_) => Err(ProposeError::Unknown("the change is not committed yet".into()).into()),
    }
}

fn failed(error: ClientWriteError<TypeConfig>) -> ChangeOutcome {
    match error {
        ClientWriteError::LogEntryDiscarded(_) => {
            ProposeError::Unknown("the leader changed before the change was committed".into()).into()
        }
        ClientWriteError::ForwardToLeader(_) => ChangeOutcome::NotLeader("leadership is moving".into()),
        ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
        ) => another_change().into(),
        error => ProposeError::Unavailable(error.to_string()).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(leader: ReplicaId, leads: bool) -> RaftStatus {
        RaftStatus { leader: Some(leader), leads, ..RaftStatus::default() }
    }

    #[test]
    fn a_not_found_refusal_may_be_temporary_but_an_exists_refusal_is_not() {
        assert!(may_be_temporary(RefusalKind::NotFound) && !may_be_temporary(RefusalKind::Exists));
    }

    #[tokio::test(start_paused = true)]
    async fn leads_with_quorum_waits_only_on_a_leader_without_a_quorum_and_times_out() {
        assert!(leads_with_quorum(watch::channel(status(1, true)).1, 1).await);
        // Calls that should return immediately must do so within this time.
        let soon = Duration::from_millis(10);
        let follower = watch::channel(status(2, false));
        assert!(
            !timeout(soon, leads_with_quorum(follower.1, 1)).await.expect("a follower returns immediately")
        );

        for (later, leads) in [(status(1, true), true), (status(2, false), false)] {
            let (now, known) = watch::channel(status(1, false));
            let waiting = tokio::spawn(leads_with_quorum(known, 1));
            sleep(QUORUM_MAX / 2).await;
            assert!(!waiting.is_finished(), "the call must wait for a quorum");
            now.send_replace(later);
            assert_eq!(
                timeout(soon, waiting).await.expect("the call returns once the status changes").unwrap(),
                leads
            );
        }

        let (_now, known) = watch::channel(status(1, false));
        let started = Instant::now();
        assert!(!leads_with_quorum(known, 1).await);
        assert_eq!(started.elapsed(), QUORUM_MAX);
    }
}
