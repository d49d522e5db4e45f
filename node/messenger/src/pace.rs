//! Paces outgoing messages. Times come from a monotonic clock.

use muxd_common::rate::{Rate, RateLimiter};
use std::time::Duration;

/// The bytes of an `onion_message` before its packet: the type, the path key and the length.
const HEADER_BYTES: usize = 37;

/// How long an answer to a stranger may wait for its turn. It is shorter than the delay before a redelivery.
const ANSWER_WAIT_MAX: Duration = Duration::from_millis(500);

/// How long a client's message may wait. Strangers cannot take the turns beyond [`ANSWER_WAIT_MAX`].
const CLIENT_WAIT_MAX: Duration = Duration::from_secs(2);

/// Allows bursts of 20, because LND starts to drop when 40 messages of one peer are waiting.
const MESSAGES: Rate = Rate::per_second(400, 20);

/// Keeps outgoing messages below the limits at which a node silently drops them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SendPace {
    byte_rate: Rate,
    bytes: RateLimiter,
    messages: RateLimiter,
}

impl SendPace {
    pub(crate) fn new(bytes_per_second: u32) -> Self {
        let byte_rate = Rate::per_second(bytes_per_second, 3 * u64::from(bytes_per_second));
        Self { byte_rate, bytes: RateLimiter::default(), messages: RateLimiter::default() }
    }

    /// Returns whether so much is waiting that the answer to another request would probably get no turn.
    pub(crate) fn is_backlogged(&self, now: Duration) -> bool {
        self.bytes.wait(self.byte_rate, 0, now) > ANSWER_WAIT_MAX / 4
    }

    /// Reserves a turn for a packet, and returns how long to wait for it.
    pub(crate) fn reserve(&mut self, bytes: usize, is_for_client: bool, now: Duration) -> Option<Duration> {
        let wait_max = if is_for_client { CLIENT_WAIT_MAX } else { ANSWER_WAIT_MAX };
        let mut after = *self;
        let for_bytes = after.bytes.reserve(self.byte_rate, (HEADER_BYTES + bytes) as u64, wait_max, now)?;
        let for_message = after.messages.reserve(MESSAGES, 1, wait_max, now)?;
        *self = after;
        Some(for_bytes.max(for_message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_responses_obeys_the_rate_limit_and_leaves_capacity_for_clients() {
        let (mut pace, mut sent) = (SendPace::new(50_000), 0);
        for now in (0..10_000).map(Duration::from_millis) {
            if let Some(wait) = pace.reserve(2_000 - HEADER_BYTES, false, now) {
                sent += 2_000;
                assert!(sent <= 150_000 + 50 * (now + wait).as_millis());
            }
        }
        assert!(sent >= 650_000, "{sent}");
        let now = Duration::from_secs(10);
        assert_eq!(pace.reserve(32_834, false, now), None);
        assert!(pace.reserve(32_834, true, now).is_some());
    }

    #[test]
    fn every_request_admitted_during_a_flood_has_send_capacity_for_its_response() {
        let (mut pace, mut answers) = (SendPace::new(50_000), 0);
        for now in (0..10_000).map(Duration::from_millis) {
            if !pace.is_backlogged(now) {
                assert!(pace.reserve(2_000 - HEADER_BYTES, false, now).is_some());
                answers += 1;
            }
        }
        assert!((325..=330).contains(&answers), "{answers}");
    }

    #[test]
    fn a_burst_of_small_messages_is_spread_out() {
        let mut pace = SendPace::new(50_000);
        let waits = (0..60).map(|_| pace.reserve(100, false, Duration::ZERO).unwrap());
        assert_eq!(waits.filter(Duration::is_zero).count(), 20);
    }
}
