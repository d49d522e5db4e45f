//! The dates that the APIs show.

use super::context::Context;
use super::error::ApiError;
use mux_raft::machine::cluster::clock::Calendar;

impl Context {
    /// Returns the conversion from log time to dates. Reads the state, so do not call it inside [`Self::read`].
    pub(crate) fn calendar(&self) -> Calendar {
        self.read_cluster(|state| state.cluster.calendar().clone())
    }

    /// Returns the date for a new invoice, and how far log time is ahead of it, both in seconds.
    pub(super) fn invoice_time(&self) -> Result<(u64, u64), ApiError> {
        let (cluster_ms, offset_ms) =
            self.read_cluster(|state| (state.date_ms(), state.cluster.calendar().offset_ms()));
        let date_ms = match self.clocks.get() {
            Some(clocks) => clocks.date_ms().map_err(|error| ApiError::Unavailable(format!("{error:#}")))?,
            None if cluster_ms > 0 && self.consensus.status().borrow().quorum => cluster_ms,
            None => cluster_ms.max(self.wiring.clock.wall_ms()),
        };
        Ok((date_ms / 1_000, offset_ms / 1_000))
    }
}
