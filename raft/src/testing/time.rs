use crate::clock::{Clock, SystemClock};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The timeout for waiting on a condition. It is reached only if something is broken.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits until a condition holds.
pub async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < WAIT_TIMEOUT, "timed out waiting until: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Runs a future on one thread, with a clock that advances only when all tasks are idle. Panics if the runtime started
/// a thread.
pub fn simulate<T>(body: impl Future<Output = T>) -> T {
    let threads = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&threads);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .on_thread_start(move || {
            counted.fetch_add(1, Ordering::Relaxed);
        })
        .build()
        .expect("a runtime without I/O should start");
    let result = runtime.block_on(body);
    assert_eq!(threads.load(Ordering::Relaxed), 0, "threads were started");
    result
}

/// A clock that starts at the system's time and then follows tokio's, which a test can pause.
#[derive(Clone, Copy)]
pub struct TokioClock {
    started: Instant,
    started_ms: u64,
}

impl TokioClock {
    /// Starts the clock.
    #[allow(clippy::new_without_default, reason = "it reads the time")]
    pub fn new() -> Self {
        Self { started: Instant::now(), started_ms: SystemClock::new().wall_ms() }
    }
}

impl Clock for TokioClock {
    fn wall_ms(&self) -> u64 {
        self.started_ms.saturating_add(self.monotonic().as_millis().try_into().unwrap_or(u64::MAX))
    }

    fn monotonic(&self) -> Duration {
        self.started.elapsed()
    }
}
