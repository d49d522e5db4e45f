use crate::sim::random;
use rand::rngs::StdRng;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The delays and fault probabilities for one direction between two hosts.
#[derive(Clone, Debug, PartialEq)]
pub struct NetConditions {
    /// The normal message delay, in milliseconds. It is never shorter than the driver's tick.
    pub delay_ms: RangeInclusive<u64>,
    /// The probability that a message is delayed by `slow_ms` instead.
    pub slow: f64,
    /// The delay of a slow message, in milliseconds.
    pub slow_ms: RangeInclusive<u64>,
    /// The probability that a unary request arrives twice.
    pub duplicate: f64,
    /// The probability that a response is lost and its connection breaks, so the caller does not know the outcome.
    pub lose: f64,
    /// The probability of a stray request, which arrives long after its caller lost the connection. The caller may
    /// retry on another connection in the meantime.
    pub stray: f64,
    /// The additional delay of a stray request, in milliseconds.
    pub stray_ms: RangeInclusive<u64>,
    /// Whether all streams of a connection are delivered in order, as on a plain TCP connection.
    pub in_order: bool,
}

impl Default for NetConditions {
    fn default() -> Self {
        Self {
            delay_ms: 5..=7,
            slow: 0.0,
            slow_ms: 50..=200,
            duplicate: 0.0,
            lose: 0.0,
            stray: 0.0,
            stray_ms: 100..=2_500,
            in_order: false,
        }
    }
}

impl NetConditions {
    pub(super) fn delay(&self, rng: &mut StdRng) -> Duration {
        let range = if random::chance(rng, self.slow) { &self.slow_ms } else { &self.delay_ms };
        random::time_in(rng, range)
    }

    /// Returns whether a random delay can exceed `longer_than`.
    pub(super) fn can_take(&self, longer_than: Duration) -> bool {
        self.slow > 0.0 && Duration::from_millis(*self.slow_ms.end()) > longer_than
    }

    /// Stops the random loss of responses and the random late arrival of requests.
    pub(super) fn calm(&mut self) {
        (self.lose, self.stray) = (0.0, 0.0);
    }
}

/// The keep-alive settings that determine when one end closes a silent connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeepAlive {
    /// The interval between pings.
    pub interval: Duration,
    /// The time limit for the reply to a ping.
    pub timeout: Duration,
}

impl KeepAlive {
    /// Draws how long a connection may be silent before this end closes it: a random time until the next ping (at most
    /// `interval`), plus `timeout`.
    pub(super) fn detection_time(self, rng: &mut StdRng) -> Duration {
        let interval = u64::try_from(self.interval.as_millis()).unwrap_or(u64::MAX);
        self.timeout + random::time_in(rng, &(0..=interval))
    }
}
