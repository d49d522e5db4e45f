//! Polls for a condition with a timeout, instead of sleeping for a fixed time.

use std::time::Duration;
use tokio::time::Instant;

/// Bounds of the polling interval. It is a twentieth of the time waited so far, so that a long wait costs little CPU time.
const INTERVAL_MIN: Duration = Duration::from_millis(20);
const INTERVAL_MAX: Duration = Duration::from_millis(200);

/// A condition was not met in time.
#[derive(Clone, Debug, thiserror::Error)]
#[error("timed out after {within:?} waiting until {what}{because}")]
pub struct WaitError {
    what: String,
    within: Duration,
    because: String,
}

impl WaitError {
    /// Adds the last observed state to the error.
    pub(crate) fn because(mut self, seen: &str) -> Self {
        self.because = format!(" (last seen: {seen})");
        self
    }
}

/// Polls `look` until it returns a value.
///
/// # Errors
/// [`WaitError`] if that takes longer than `within`.
pub async fn until<T, F, Look>(what: &str, within: Duration, mut look: Look) -> Result<T, WaitError>
where
    F: Future<Output = Option<T>>,
    Look: FnMut() -> F,
{
    let began = Instant::now();
    let deadline = began + within;
    loop {
        if let Ok(Some(found)) = tokio::time::timeout_at(deadline, look()).await {
            return Ok(found);
        }
        if Instant::now() >= deadline {
            return Err(WaitError { what: what.to_owned(), within, because: String::new() });
        }
        tokio::time::sleep((began.elapsed() / 20).clamp(INTERVAL_MIN, INTERVAL_MAX)).await;
    }
}
