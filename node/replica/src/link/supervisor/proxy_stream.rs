//! Controls the stream to a front node behind a proxy, which holds LND's interceptor slot for all replicas.
//!
//! Every voter keeps a stream to the proxy open. A replica notifies the proxy when the Raft log assigns it the link,
//! and the proxy then sends HTLCs to it. No replica has to release its stream first, and no HTLC fails during the move.
//! If the active replica disappears, the proxy immediately replays the outstanding HTLCs to the next one, which claims
//! the link.

use super::{CatchUpState, Supervisor};
use crate::link::core::LinkCore;
use crate::link::status::LinkPhase;
use mux_raft::types::{LogIndex, ReplicaId};
use std::time::Duration;
use tokio::time::Instant;

/// If the proxy delivers HTLCs to this replica for this long although another live replica owns the link, this replica
/// claims the link. The owner evidently cannot reach the proxy.
const CLAIM_AFTER: Duration = Duration::from_secs(1);

/// The assignment of a link, as of the log index `at`.
#[derive(Clone, Copy, Debug)]
pub(super) struct LinkAssignment {
    pub(super) at: LogIndex,
    pub(super) is_assigned: bool,
    /// The replica that has the link's session, or else the assigned replica.
    pub(super) owner: Option<ReplicaId>,
}

impl Supervisor {
    pub(super) fn is_shared(&self) -> bool {
        self.client.as_ref().is_some_and(muxd_front_node::LndClient::is_shared)
    }

    /// Opens or closes the stream to the proxy, and notifies the proxy of the assignment.
    pub(super) fn steer_shared(&mut self, whose: LinkAssignment) {
        (self.take_over, self.successor, self.wake_at) = (None, None, None);
        let is_draining = *self.parts.draining.borrow();
        let is_voter = self.raft.members.get(&self.raft.id).is_some_and(|member| member.voter);
        let is_held = self.stream.as_ref().is_some_and(|stream| stream.held);
        if self.raft.quorum {
            self.ask_caught_up();
        }
        // A draining replica keeps its stream until the proxy has switched to another replica.
        let needs_no_stream = !is_voter || (is_draining && !whose.is_assigned && !is_held);
        if needs_no_stream {
            self.close_stream();
        } else if self.stream.is_none() {
            self.open_if_due();
        }
        self.send_claim(whose);
        if is_held && !whose.is_assigned && !is_draining && self.core.may_claim() {
            self.claim_if_due(whose.owner);
        }
        self.set_status(match &self.stream {
            _ if self.client.is_none() => LinkPhase::Disconnected,
            Some(stream) if stream.held && self.core.session().is_some() => LinkPhase::Up,
            Some(stream) if stream.held && !self.raft.quorum => LinkPhase::Degraded,
            Some(stream) if stream.held => LinkPhase::Joining,
            Some(_) if !whose.is_assigned => LinkPhase::Standby,
            None if needs_no_stream => LinkPhase::Standby,
            Some(_) | None => LinkPhase::Opening,
        });
    }

    /// Sends this replica's claim to the proxy, or withdraws it. This requires an up-to-date state, because an outdated
    /// claim would take the stream from the real owner.
    fn send_claim(&mut self, LinkAssignment { at, is_assigned, .. }: LinkAssignment) {
        let is_current = self.raft.quorum && self.catch_up == CatchUpState::Done;
        let Some(stream) = self.stream.as_mut().filter(|_| is_current) else { return };
        let claim = match (is_assigned, stream.claimed) {
            (true, 0) => at,
            // Withdraw the claim only after the proxy has switched to the next replica.
            (false, 1..) if !stream.held => 0,
            _ => return,
        };
        stream.claimed = claim;
        stream.answers.claim(claim);
    }

    fn claim_if_due(&mut self, owner: Option<ReplicaId>) {
        let is_gone = owner.is_none_or(|owner| self.gone.contains(&owner));
        let at = self.held_since.map_or_else(Instant::now, |since| since + CLAIM_AFTER);
        if is_gone || Instant::now() >= at {
            tracing::info!(front_node = %self.parts.front.alias, owner, "claiming the link: the proxy delivers HTLCs to this replica instead of the link owner");
            self.with_core(LinkCore::claim);
        } else {
            self.wake_at = Some(at);
        }
    }
}
