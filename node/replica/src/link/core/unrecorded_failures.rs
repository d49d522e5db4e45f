//! Remembers the HTLCs that this link failed back without a decision in the Raft log, and fails their replays too.
//!
//! LND can replay an HTLC whose FAIL it has already accepted: if the peer reconnects just as the FAIL arrives, or because
//! of its renumbering bug (see [`NewHtlcTracker`](muxd_front_node::NewHtlcTracker)). It lists that HTLC as pending for as
//! long as the peer withholds its revocation. If the cause of the failure has passed by then, the replay would count
//! towards a payment, although its payer gets it back.

use super::{HtlcId, LinkCore};
use mux_raft::machine::State;
use mux_raft::types::BlockHeight;
use muxd_front_node::ReplayScope;
use std::collections::BTreeMap;

/// The expiry of each such HTLC. An entry outlasts its stream, and ends with the HTLC's final event or its expiry.
pub(super) type UnrecordedFailures = BTreeMap<HtlcId, BlockHeight>;

impl LinkCore {
    /// Remembers that the HTLC was failed back, unless the state has it or the node never replays it.
    pub(super) fn remember_failure(&mut self, htlc: HtlcId, expiry: BlockHeight, state: &State) {
        if self.backend.replays == ReplayScope::AnyHtlc && state.htlc(&self.key(htlc)).is_none() {
            self.unrecorded_failures.insert(htlc, expiry);
        }
    }

    /// Returns whether this link has failed the HTLC back, and no other replica has recorded it since.
    pub(super) fn was_failed(&self, htlc: HtlcId, state: &State) -> bool {
        self.unrecorded_failures.contains_key(&htlc) && state.htlc(&self.key(htlc)).is_none()
    }

    /// Drops the expired HTLCs, whose final events were missed. The state machine refuses their replays.
    pub(super) fn forget_expired_failures(&mut self, height: BlockHeight) {
        self.unrecorded_failures.retain(|_, expiry| *expiry > height);
    }
}
