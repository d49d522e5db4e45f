//! Submits commands that replace a whole record, without undoing a concurrent change of it.

use super::{ApiError, Context, fresh_request};
use mux_raft::machine::{Command, State};
use tokio::time::Instant;

impl Context {
    /// Submits the command that `derive` makes of the state, and derives it again if another command came in between.
    pub(crate) async fn submit_derived(
        &self,
        derive: impl Fn(&State) -> Result<Command, ApiError>,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let current =
            || self.read_cluster(|state| derive(state).map(|command| state.unless_changed(command)));
        loop {
            let command = current()?;
            let outcome = Box::pin(self.submit(command.clone(), fresh_request(), deadline)).await.map(drop);
            if !matches!(outcome, Err(ApiError::Rejected(_))) {
                return outcome;
            }
            self.consensus.read_barrier().await?;
            if current()? == command {
                return outcome;
            }
        }
    }
}
