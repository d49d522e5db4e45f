//! Whether the stream is open, and what is shown of it.

use super::giving::first_to_give;
use super::ownership::Desired;
use super::sharing::Whose;
use super::takeover::{AWAIT_AGAIN, AWAITED_FOR, KEEP_FOR, LET_GO_AFTER, TakeOver, owner_of, place};
use super::{CatchUp, Supervisor};
use crate::link::core::LinkCore;
use crate::link::status::LinkPhase;
use mux_raft::machine::Command;
use mux_raft::machine::level::CLAIMS;
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::ReplicaId;
use muxd_front_node::stream::Stream;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How soon handing over is tried again, and how long the leader has for it first.
const HANDOVER_RETRY: Duration = Duration::from_millis(500);

impl Supervisor {
    /// Opens or closes the stream as the assignment, the quorum and the end of its owner demand.
    pub(super) fn steer(&mut self) {
        let node = self.parts.front.node;
        let (assigned_to, owner, level, at) = self.parts.consensus.state().read(|state| {
            let front = state.front_node(&node);
            let assigned = front.and_then(|front| front.assigned);
            (assigned, front.and_then(owner_of), state.feature_level(), state.applied().index)
        });
        let assigned = assigned_to == Some(self.raft.id);
        self.assigned_since =
            if assigned { self.assigned_since.or_else(|| Some(Instant::now())) } else { None };
        if self.is_shared() {
            self.steer_shared(Whose { at, is_assigned: assigned, owner, may_claim: level >= CLAIMS });
            return self.hand_over_if_draining(assigned);
        }
        let voter = self.raft.members.get(&self.raft.id).is_some_and(|member| member.voter);
        // Whoever began with a quorum goes on while a leader is elected: it may be the same process that died.
        let may_follow =
            voter && !assigned && level >= CLAIMS && (self.raft.quorum || self.take_over.is_some());
        // Without knowing who the node is nothing of ours can be dealt with: whom the leader has named may know.
        let follows = assigned_to.is_some_and(|to| Some(to) != owner && !self.gone.contains(&to));
        let may_follow = may_follow && (self.is_checked || !follows);
        self.watch_owner(owner.filter(|_| may_follow));
        if self.take_over.is_some() && self.core.may_claim() {
            self.tell(LinkCore::claim);
        }
        // Nobody follows while there is no quorum: who lets go now leaves the node alone until there is one.
        let is_needed =
            !self.raft.quorum && self.core.session().is_some() && !self.is_awaited_by(assigned_to);
        let wants = assigned || is_needed || self.take_over.is_some() || self.core.has_claim();
        let mut desired = self.ownership.desired(wants, voter, self.raft.quorum, self.now());
        if self.raft.quorum {
            self.ask_caught_up();
            if desired == Desired::Normal && self.catch_up != CatchUp::Done {
                desired = Desired::Keep;
            }
        }
        if !self.raft.quorum && desired == Desired::Closed {
            self.take_over = None;
        }
        // Whoever follows knocks. (One of a version before that does not.) If he has died the leader names another.
        let follows = assigned_to.filter(|_| self.raft.quorum && level >= CLAIMS);
        self.wake_at = None;
        match (desired, self.stream.is_some()) {
            (Desired::Closed, true) => {
                let known = self.successor.filter(|(successor, _)| *successor == follows);
                let (_, since) = *self.successor.insert(known.unwrap_or_else(|| (follows, Instant::now())));
                let at = since + follows.map_or(Duration::ZERO, |successor| self.keeps_for(successor));
                if Instant::now() >= at {
                    tracing::info!(front_node = %self.parts.front.alias, ?assigned_to, "closing the stream");
                    self.close_stream();
                } else {
                    self.wake_at = Some(at);
                }
            }
            (Desired::Normal | Desired::Degraded, false) => self.open_if_due(),
            (Desired::Keep, false) if self.take_over.is_some() => self.open_if_due(),
            (Desired::Closed | Desired::Keep | Desired::Normal | Desired::Degraded, _) => {
                self.successor = None
            }
        }
        self.set_status(self.phase(desired));
        self.hand_over_if_draining(assigned);
    }

    fn hand_over_if_draining(&mut self, assigned: bool) {
        if assigned && self.raft.quorum && *self.parts.draining.borrow() {
            self.hand_over();
        }
    }

    /// This replica has knocked at LND a moment ago.
    fn is_awaited_by(&self, successor: Option<ReplicaId>) -> bool {
        let awaited = self.parts.consensus.awaited().borrow().get(&self.parts.front.node).copied();
        awaited.is_some_and(|(by, at)| Some(by) == successor && at.elapsed() < AWAITED_FOR)
    }

    /// How long a stream is kept that has become another replica's.
    fn keeps_for(&self, successor: ReplicaId) -> Duration {
        if self.is_awaited_by(Some(successor)) {
            return Duration::ZERO;
        }
        let says = self.raft.members.get(&successor).is_some_and(|member| member.reached.is_some());
        // Without a session the successor does not know whom to tell.
        if says && self.core.session().is_some() { KEEP_FOR } else { LET_GO_AFTER }
    }

    /// LND has said that somebody has the stream that is this replica's. So that one may let go.
    pub(super) fn await_stream(&mut self) {
        let told = self.awaits_since.is_some_and(|since| since.elapsed() < AWAIT_AGAIN);
        if self.assigned_since.is_none() || told {
            return;
        }
        let node = self.parts.front.node;
        let holder = self.parts.consensus.state().read(|state| state.front_node(&node).and_then(owner_of));
        if let Some(holder) = holder.filter(|holder| *holder != self.raft.id) {
            self.awaits_since = Some(Instant::now());
            self.jobs.await_stream(holder, node);
        }
    }

    pub(super) fn open_if_due(&mut self) {
        let Some(client) = self.client.clone() else { return };
        if Instant::now() < self.open_at {
            self.wake_at = Some(self.open_at);
            return;
        }
        self.measure.opening();
        if !client.is_shared() {
            self.empty_since.get_or_insert_with(Instant::now);
        }
        self.stream = Some(Stream::open(client, Arc::clone(&self.seat)));
    }

    /// The owner of a stream whose process has died is followed at once, before the log hears of it. `owner`: whom this
    /// replica may follow.
    fn watch_owner(&mut self, owner: Option<ReplicaId>) {
        let gone = owner.filter(|owner| *owner != self.raft.id && self.gone.contains(owner));
        let may_follow = !*self.parts.draining.borrow() && !planted(Mutant::WaitsForLog);
        let Some(owner) = gone.filter(|_| may_follow) else {
            self.take_over = None;
            return;
        };
        if self.take_over.as_ref().is_some_and(|take_over| take_over.owner == owner) {
            return;
        }
        let node = self.parts.front.node;
        let place =
            self.parts.consensus.state().read(|state| place(state, &self.raft, &self.gone, (&node, owner)));
        self.take_over = place.map(|place| TakeOver::new(owner, place, self.started.elapsed()));
        if let Some(take_over) = &self.take_over {
            self.open_at = self.started + take_over.due();
            self.empty_since = Some(Instant::now());
            tracing::info!(front_node = %self.parts.front.alias, owner, place, "the stream's owner is gone: taking it");
        }
    }

    /// A replica that comes back may have a stale idea of whose the link is. It finds out before it opens a
    /// stream, and long before an assignment that follows an election reaches it.
    pub(super) fn ask_caught_up(&mut self) {
        if self.catch_up != CatchUp::Needed {
            return;
        }
        self.catch_up = CatchUp::Asked;
        self.jobs.catch_up();
    }

    fn phase(&self, desired: Desired) -> LinkPhase {
        let held = self.stream.as_ref().map(|stream| stream.held);
        match (desired, held, self.client.is_some()) {
            (_, _, false) if self.parts.status.read().phase == LinkPhase::Refused => LinkPhase::Refused,
            (_, _, false) => LinkPhase::Disconnected,
            (Desired::Degraded, Some(true), true) => LinkPhase::Degraded,
            (_, Some(true), true) if self.core.session().is_some() => LinkPhase::Up,
            (_, Some(true), true) => LinkPhase::Joining,
            (Desired::Closed | Desired::Keep, None, true) if self.raft.quorum => LinkPhase::Standby,
            (Desired::Closed | Desired::Keep, None, true) => LinkPhase::Yielding,
            (_, Some(false), true) | (_, None, true) => LinkPhase::Opening,
        }
    }

    pub(super) fn set_status(&self, phase: LinkPhase) {
        let mut status = self.parts.status.write();
        status.phase = phase;
        status.session = self.core.session();
        status.held = self.core.held();
    }

    /// Gives the link to the next voter that reaches the node, unless the leader, who knows better which one lives, was faster.
    /// If there is none it stays: any stream is better than none. The others of this replica's wait for their turn: a payer whom
    /// one front node refuses tries the next one at once.
    fn hand_over(&mut self) {
        let node = self.parts.front.node;
        let first = self.parts.consensus.state().read(|state| first_to_give(state, &self.raft));
        let Some((_, next)) = first.filter(|(first, _)| *first == node) else {
            self.handover_at = None;
            return;
        };
        let at = *self.handover_at.get_or_insert_with(Instant::now);
        if at.elapsed() < HANDOVER_RETRY {
            return;
        }
        self.handover_at = Some(Instant::now());
        let command = Command::AssignLink { node, replica: Some(next) };
        tracing::info!(front_node = %self.parts.front.alias, to = next, "handing the link over");
        self.jobs.try_propose(command);
    }
}
