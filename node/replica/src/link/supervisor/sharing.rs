//! The stream to a front node behind a proxy, which sits in LND's seat for all replicas.
//!
//! Every voter keeps a stream open, and says when the log gives it the link: then the proxy serves it. Nobody lets go for another,
//! and no HTLC is refused meanwhile. If the one who is served vanishes, the next hears at once what is open, and claims the link.

use super::{CatchUp, Supervisor};
use crate::link::core::LinkCore;
use crate::link::status::LinkPhase;
use mux_raft::types::{LogIndex, ReplicaId};
use std::time::Duration;
use tokio::time::Instant;

/// Who is served although the link is another's, who lives, claims it after this time: that one does not reach the proxy.
const CLAIM_AFTER: Duration = Duration::from_secs(1);

/// Whose the link is, by the state as of this log index.
#[derive(Clone, Copy, Debug)]
pub(super) struct Whose {
    pub(super) at: LogIndex,
    pub(super) is_assigned: bool,
    /// Who has its session, or is to have it.
    pub(super) owner: Option<ReplicaId>,
    pub(super) may_claim: bool,
}

impl Supervisor {
    pub(super) fn is_shared(&self) -> bool {
        self.client.as_ref().is_some_and(muxd_front_node::LndClient::is_shared)
    }

    /// Opens the stream, and says whose the link is.
    pub(super) fn steer_shared(&mut self, whose: Whose) {
        (self.take_over, self.successor, self.wake_at) = (None, None, None);
        let is_draining = *self.parts.draining.borrow();
        let is_voter = self.raft.members.get(&self.raft.id).is_some_and(|member| member.voter);
        let is_held = self.stream.as_ref().is_some_and(|stream| stream.held);
        if self.raft.quorum {
            self.ask_caught_up();
        }
        // Whoever stops is served until another one is.
        if !is_voter || (is_draining && !whose.is_assigned && !is_held) {
            self.close_stream();
        } else if self.stream.is_none() {
            self.open_if_due();
        }
        self.tell_claim(whose);
        if is_held && whose.may_claim && !whose.is_assigned && !is_draining && self.core.may_claim() {
            self.claim_if_due(whose.owner);
        }
        self.set_status(match &self.stream {
            _ if self.client.is_none() => LinkPhase::Disconnected,
            Some(stream) if stream.held && self.core.session().is_some() => LinkPhase::Up,
            Some(stream) if stream.held && !self.raft.quorum => LinkPhase::Degraded,
            Some(stream) if stream.held => LinkPhase::Joining,
            Some(_) if !whose.is_assigned => LinkPhase::Standby,
            Some(_) | None => LinkPhase::Opening,
        });
    }

    /// Only by a state that is known to be current: an old one would take the stream from whose it is.
    fn tell_claim(&mut self, Whose { at, is_assigned, .. }: Whose) {
        let is_current = self.raft.quorum && self.catch_up == CatchUp::Done;
        let Some(stream) = self.stream.as_mut().filter(|_| is_current) else { return };
        let claim = match (is_assigned, stream.claimed) {
            (true, 0) => at,
            // Who is served stays so until the next one is there.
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
            tracing::info!(front_node = %self.parts.front.alias, ?owner, "the proxy has nobody else: taking the link");
            self.tell(LinkCore::claim);
        } else {
            self.wake_at = Some(at);
        }
    }
}
