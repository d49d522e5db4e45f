//! Opens and closes the interceptor stream, and updates the link's status.

use super::handover::first_to_give;
use super::ownership::DesiredStreamState;
use super::proxy_stream::LinkAssignment;
use super::takeover::{AWAIT_AGAIN, AWAITED_FOR, KEEP_FOR, LET_GO_AFTER, TakeoverSchedule, owner_of, place};
use super::{CatchUpState, Supervisor};
use crate::link::core::LinkCore;
use crate::link::status::LinkPhase;
use mux_raft::machine::Command;
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::ReplicaId;
use muxd_front_node::stream::Stream;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a draining replica waits for the leader to move a link before it proposes the move itself. Also the
/// interval between its retries.
const HANDOVER_RETRY: Duration = Duration::from_millis(500);

impl Supervisor {
    /// Opens or closes the stream according to the assignment, the quorum and the liveness of the owner.
    pub(super) fn steer(&mut self) {
        let node = self.parts.front.node;
        let (assigned_to, owner, at) = self.parts.consensus.state().read(|state| {
            let front = state.cluster.front_node(&node);
            let assigned = front.and_then(|front| front.assigned);
            (assigned, front.and_then(owner_of), state.applied().index)
        });
        let assigned = assigned_to == Some(self.raft.id);
        self.assigned_since =
            if assigned { self.assigned_since.or_else(|| Some(Instant::now())) } else { None };
        if self.is_shared() {
            self.steer_shared(LinkAssignment { at, is_assigned: assigned, owner });
            return self.hand_over_if_draining(assigned);
        }
        let voter = self.raft.members.get(&self.raft.id).is_some_and(|member| member.voter);
        // A takeover that started with a quorum continues during an election, because the failed owner may have been
        // the leader.
        let may_follow = voter && !assigned && (self.raft.quorum || self.take_over.is_some());
        // Do not take over before the preflight checks pass if the leader has assigned another live replica: this
        // replica cannot handle HTLCs for the virtual node yet, and the assigned one may be able to.
        let follows = assigned_to.is_some_and(|to| Some(to) != owner && !self.gone.contains(&to));
        let may_follow = may_follow && (self.is_checked || !follows);
        self.watch_owner(owner.filter(|_| may_follow));
        if self.take_over.is_some() && self.core.may_claim() {
            self.with_core(LinkCore::claim);
        }
        // Without a quorum, no successor can start a takeover. Releasing the stream would leave LND without an
        // interceptor until the quorum returns.
        let is_needed =
            !self.raft.quorum && self.core.session().is_some() && !self.is_awaited_by(assigned_to);
        let wants = assigned || is_needed || self.take_over.is_some() || self.core.has_claim();
        let mut desired = self.ownership.desired(wants, voter, self.raft.quorum, self.now());
        if self.raft.quorum {
            self.ask_caught_up();
            if desired == DesiredStreamState::Normal && self.catch_up != CatchUpState::Done {
                desired = DesiredStreamState::Keep;
            }
        }
        if !self.raft.quorum && desired == DesiredStreamState::Closed {
            self.take_over = None;
        }
        // Keep the stream until the successor tries to open it. If the successor has crashed, the leader assigns another.
        let follows = assigned_to.filter(|_| self.raft.quorum);
        self.wake_at = None;
        match (desired, self.stream.is_some()) {
            (DesiredStreamState::Closed, true) => {
                let known = self.successor.filter(|(successor, _)| *successor == follows);
                let (_, since) = *self.successor.insert(known.unwrap_or_else(|| (follows, Instant::now())));
                let at = since + follows.map_or(Duration::ZERO, |successor| self.keeps_for(successor));
                if Instant::now() >= at {
                    tracing::info!(front_node = %self.parts.front.alias, assigned_to, "closing the interceptor stream");
                    self.close_stream();
                } else {
                    self.wake_at = Some(at);
                }
            }
            (DesiredStreamState::Normal | DesiredStreamState::Degraded, false) => self.open_if_due(),
            (DesiredStreamState::Keep, false) if self.take_over.is_some() => self.open_if_due(),
            (
                DesiredStreamState::Closed
                | DesiredStreamState::Keep
                | DesiredStreamState::Normal
                | DesiredStreamState::Degraded,
                _,
            ) => self.successor = None,
        }
        self.set_status(self.phase(desired));
        self.hand_over_if_draining(assigned);
    }

    fn hand_over_if_draining(&mut self, assigned: bool) {
        if assigned && self.raft.quorum && *self.parts.draining.borrow() {
            self.hand_over();
        }
    }

    /// Returns whether `successor` recently reported that it is trying to open the stream.
    fn is_awaited_by(&self, successor: Option<ReplicaId>) -> bool {
        let awaited = self.parts.consensus.awaited().borrow().get(&self.parts.front.node).copied();
        awaited.is_some_and(|(by, at)| Some(by) == successor && at.elapsed() < AWAITED_FOR)
    }

    /// Returns how long to keep the stream after the link was assigned to `successor`.
    fn keeps_for(&self, successor: ReplicaId) -> Duration {
        if self.is_awaited_by(Some(successor)) {
            return Duration::ZERO;
        }
        let announces_attempts =
            self.raft.members.get(&successor).is_some_and(|member| member.reached.is_some());
        // The successor can ask this replica to release the stream only if the Raft log has this replica's session.
        if announces_attempts && self.core.session().is_some() { KEEP_FOR } else { LET_GO_AFTER }
    }

    /// Asks the previous owner to release the stream, after this replica found LND's interceptor slot occupied.
    pub(super) fn await_stream(&mut self) {
        let notified_recently = self.awaits_since.is_some_and(|since| since.elapsed() < AWAIT_AGAIN);
        if self.assigned_since.is_none() || notified_recently {
            return;
        }
        let node = self.parts.front.node;
        let holder =
            self.parts.consensus.state().read(|state| state.cluster.front_node(&node).and_then(owner_of));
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
        self.metrics.opening();
        if !client.is_shared() {
            self.empty_since.get_or_insert_with(Instant::now);
        }
        self.stream = Some(Stream::open(client, Arc::clone(&self.lock)));
    }

    /// Starts a takeover as soon as the owner's process has exited, without waiting for the Raft log. `owner` is `None`
    /// if this replica must not take over.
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
            self.parts.consensus.state().read(|state| place(state, &self.raft, &self.gone, &node, owner));
        self.take_over = place.map(|place| TakeoverSchedule::new(owner, place, self.started.elapsed()));
        if let Some(take_over) = &self.take_over {
            self.open_at = self.started + take_over.due();
            self.empty_since = Some(Instant::now());
            tracing::info!(front_node = %self.parts.front.alias, owner, place, "the link owner is down; taking over its interceptor stream");
        }
    }

    /// Starts a read barrier after this replica regains the quorum, because its view of the link assignment may be
    /// outdated. The replica opens no stream until the barrier completes. This causes no delay after an election,
    /// because the new leader's assignments arrive much later.
    pub(super) fn ask_caught_up(&mut self) {
        if self.catch_up != CatchUpState::Needed {
            return;
        }
        self.catch_up = CatchUpState::Asked;
        self.jobs.catch_up();
    }

    fn phase(&self, desired: DesiredStreamState) -> LinkPhase {
        let held = self.stream.as_ref().map(|stream| stream.held);
        match (desired, held, self.client.is_some()) {
            (_, _, false) if self.parts.status.read().phase == LinkPhase::Refused => LinkPhase::Refused,
            (_, _, false) => LinkPhase::Disconnected,
            (DesiredStreamState::Degraded, Some(true), true) => LinkPhase::Degraded,
            (_, Some(true), true) if self.core.session().is_some() => LinkPhase::Up,
            (_, Some(true), true) => LinkPhase::Joining,
            (DesiredStreamState::Closed | DesiredStreamState::Keep, None, true) if self.raft.quorum => {
                LinkPhase::Standby
            }
            (DesiredStreamState::Closed | DesiredStreamState::Keep, None, true) => LinkPhase::Yielding,
            (_, Some(false), true) | (_, None, true) => LinkPhase::Opening,
        }
    }

    pub(super) fn set_status(&self, phase: LinkPhase) {
        let mut status = self.parts.status.write();
        status.phase = phase;
        status.session = self.core.session();
        status.held = self.core.held();
    }

    /// Proposes to move the link to the next voter that can reach the node. The leader has better liveness information,
    /// so it gets time to move the link first. Without a candidate, this replica keeps the stream.
    ///
    /// Links move one at a time, because a payer that one front node refuses immediately tries the next.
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
        tracing::info!(front_node = %self.parts.front.alias, to = next, "transferring the link to another replica");
        self.jobs.try_propose(command);
    }
}
