//! Records in the Raft log that an HTLC is refused, before the link gives it up for a reason that can pass.
//!
//! [`mux_raft::machine::receiving::refusals`] explains why. The refusals are part of the periodic link report, so a flood of HTLCs
//! adds no entry to the Raft log. Until its refusal is applied, an HTLC is held.

use super::{HtlcId, LinkCore};
use mux_raft::machine::State;
use mux_raft::machine::receiving::refusals::{REFUSALS_PER_ENTRY_MAX, RefusedHtlc};
use muxd_front_node::ReplayScope;

impl LinkCore {
    /// Returns whether an HTLC that the state lacks may be given up now. If not, the next link report refuses it.
    pub(super) fn ensure_refused(&mut self, htlc: HtlcId, state: &State) -> bool {
        let is_needed =
            self.backend.replays == ReplayScope::AnyHtlc && !state.receiving.is_refused(&self.key(htlc));
        let Some(entry) = self.stream.as_mut().and_then(|stream| stream.outstanding.get_mut(&htlc)) else {
            return false;
        };
        entry.awaits_refusal = is_needed && !entry.is_gone;
        !entry.awaits_refusal
    }

    /// Returns the refusals for a link report, oldest first, so that a flood on one channel cannot starve the others.
    pub(super) fn due_refusals(&self) -> Vec<RefusedHtlc> {
        let outstanding = self.stream.iter().flat_map(|stream| &stream.outstanding);
        let mut due: Vec<_> = outstanding
            .filter(|(_, entry)| entry.awaits_refusal && !entry.proposed)
            .map(|(htlc, entry)| (entry.since, *htlc, entry.request.incoming_expiry))
            .collect();
        due.sort_unstable();
        due.into_iter()
            .take(REFUSALS_PER_ENTRY_MAX)
            .map(|(_, HtlcId { chan_id, htlc_id }, incoming_expiry)| RefusedHtlc {
                chan_id,
                htlc_id,
                incoming_expiry,
            })
            .collect()
    }
}
