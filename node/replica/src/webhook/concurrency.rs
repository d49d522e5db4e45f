//! Adapts the number of concurrent deliveries to what a receiver can take.
//!
//! Each success raises the limit by one, and a failure lowers it by a quarter and holds it for a while. It never exceeds the number of requests that the
//! receiver, at its recent rate, completes in twice its usual time. More would only wait in the receiver's queue.

use std::time::Duration;

/// The most concurrent deliveries of one feed. At 200 ms each, they carry 800 events per second. It is below the number of
/// undelivered events that a checkpoint can list.
const DELIVERIES_MAX: usize = 160;

/// The connections that all feeds share, if that gives each more than its lowest limit. They count towards the open files.
const CONNECTIONS_MAX: usize = 256;

/// The number of successes after a failure until the limit rises again. A receiver may refuse every request above it.
const HOLD_SUCCESSES: u32 = 100;

/// A moving average, in which the latest value counts for an eighth.
#[derive(Debug, Default)]
struct Average(Option<f64>);

impl Average {
    fn add(&mut self, value: f64) -> f64 {
        *self.0.insert(self.0.map_or(value, |mean| mean + (value - mean) / 8.0))
    }
}

#[derive(Debug, Default)]
pub(super) struct Concurrency {
    lowest: usize,
    limit: usize,
    feeds: usize,
    /// The number of successes until the limit may rise.
    held: u32,
    /// The number of open requests and the response time in seconds, of recent deliveries.
    open: Average,
    time: Average,
    /// The response time with at most `lowest` open requests.
    usual_time: Average,
}

impl Concurrency {
    pub(super) fn new(lowest: usize) -> Self {
        Self { lowest, limit: lowest, ..Self::default() }
    }

    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    pub(super) fn share_with(&mut self, feeds: usize) {
        self.feeds = feeds;
        self.set(self.limit);
    }

    /// Notes a successful delivery. `open` is the number of open requests at its start, including itself.
    pub(super) fn delivered(&mut self, took: Duration, open: usize) {
        let took = took.max(Duration::from_millis(1)).as_secs_f64();
        if open <= self.lowest {
            self.usual_time.add(took);
        }
        let per_s = self.open.add(open as f64) / self.time.add(took);
        let most = 2.0 * self.usual_time.0.unwrap_or(took) * per_s;
        self.held = self.held.saturating_sub(1);
        self.set(self.limit.saturating_add((self.held == 0).into()).min(most as usize));
    }

    pub(super) fn failed(&mut self) {
        self.held = HOLD_SUCCESSES;
        self.set(self.limit.saturating_mul(3) / 4);
    }

    fn set(&mut self, limit: usize) {
        self.limit = limit.min(DELIVERIES_MAX).min(CONNECTIONS_MAX / self.feeds.max(1)).max(self.lowest);
    }
}
