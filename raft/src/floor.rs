//! The serving floor: below [`crate::machine::level::FLOOR`], a cluster takes no new invoices or payments.
//!
//! A new cluster, and one that was upgraded from an old release, stays below it until every member has reported its version.
//! That normally takes about a second, so calls wait instead of failing.

use crate::consensus::{ProposeError, StateCell};
use crate::machine::State;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Why a cluster below the floor takes no new work, and the remedy.
pub const CAUSE: &str =
    "the feature level is too low: start every replica with this version, or remove those that are gone";

const WAIT_MAX: Duration = Duration::from_secs(3);

/// Waits briefly until the cluster takes new work.
///
/// # Errors
/// [`ProposeError::Unavailable`] if it does not by then, or by `deadline`.
pub async fn reach(cell: &StateCell, deadline: Instant) -> Result<(), ProposeError> {
    let (mut applied, deadline) = (cell.watch(), deadline.min(Instant::now() + WAIT_MAX));
    while !cell.read(State::takes_new_work) {
        if !matches!(timeout_at(deadline, applied.changed()).await, Ok(Ok(()))) {
            return Err(ProposeError::Unavailable(format!(
                "the cluster takes no new invoices or payments, because {CAUSE}"
            )));
        }
    }
    Ok(())
}
