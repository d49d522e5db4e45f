//! How often an idle node is asked for something that costs it time for each channel.

use std::time::Duration;

const PER_CHANNEL: Duration = Duration::from_millis(1_200);
const IDLE_MAX: Duration = Duration::from_secs(600);

/// Stretches the `usual` interval, so that the cost does not grow with the number of channels.
#[must_use]
pub fn idle_interval(usual: Duration, channels: usize) -> Duration {
    PER_CHANNEL.saturating_mul(u32::try_from(channels).unwrap_or(u32::MAX)).min(IDLE_MAX).max(usual)
}
