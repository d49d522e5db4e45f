//! Protects against acting on outdated information after a process stall (stopped, swapped out or suspended).
//!
//! After a stall, LND's events are still unread in the socket. A report or an offer could then satisfy the settlement
//! preconditions with HTLCs that LND has already failed. The link therefore first makes a round trip to LND. Earlier
//! events arrive before the response, and are recorded in the Raft log before any report or offer.

use super::{LinkCore, LinkOutput, MonoMs};
use mux_raft::machine::State;

/// Gap between two inputs that counts as a stall. The core normally gets 10 to 20 ticks per second. The value is well
/// below the report age that the settlement preconditions allow.
const STALL_MS: MonoMs = 1_000;

/// Detects a process stall, and blocks reports and offers until the link has caught up with LND.
#[derive(Debug, Default)]
pub(super) struct StallGuard {
    awake_at: MonoMs,
    /// The number of the round trip to LND that is in flight.
    asked: Option<u64>,
    /// Whether the round trip is complete, but resolutions received before it may not be in the Raft log yet.
    telling: bool,
}

impl StallGuard {
    /// Cancels the recovery. A new stream gets a new session, in which no HTLC has been offered yet.
    pub(super) fn stream_changed(&mut self) {
        self.asked = None;
        self.telling = false;
    }

    /// Returns whether no recovery from a stall is in progress.
    pub(super) fn is_over(&self) -> bool {
        self.asked.is_none() && !self.telling
    }
}

impl LinkCore {
    pub(super) fn detect_stall(&mut self, state: &State, now: MonoMs) {
        self.stall.telling &= self.has_unrecorded_resolutions(state);
        let stood_ms = now.saturating_sub(std::mem::replace(&mut self.stall.awake_at, now));
        if stood_ms < STALL_MS || self.stream.is_none() {
            return;
        }
        tracing::warn!(
            front_node = %self.config.node.short(), stood_ms,
            "this replica was stalled; catching up with LND's events before proposing more HTLCs or link reports"
        );
        let number = self.fresh_id();
        self.stall.asked = Some(number);
        self.outputs.push_back(LinkOutput::Hear { number });
    }

    /// Restarts a round trip to LND that failed repeatedly. Retries continue for as long as the stream is open.
    pub(crate) fn not_heard(&mut self, number: u64) {
        if self.stall.asked == Some(number) {
            let number = self.fresh_id();
            self.stall.asked = Some(number);
            self.outputs.push_back(LinkOutput::Hear { number });
        }
    }

    /// Completes the round trip to LND. The caller must first pass all earlier LND events to the core.
    pub(crate) fn heard(&mut self, number: u64, state: &State, now: MonoMs) {
        if self.stall.asked == Some(number) {
            self.stall.asked = None;
            self.stall.telling = true;
        }
        self.pump(state, now);
    }
}
