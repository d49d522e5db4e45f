use futures::future::BoxFuture;
use muxd_front_node::{LndClient, LndError, LocalLnd, Refusal};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The delay before retrying a failed connection or call to LND.
pub(super) const RETRY: Duration = Duration::from_millis(250);

/// The initial retry delay, doubled each time LND rejects the interceptor stream. It is short because LND may release
/// the slot at any moment.
const RETRY_MIN: Duration = Duration::from_millis(2);

/// For this long after the first failed attempt to take LND's interceptor slot, the retry delay is capped at
/// [`RETRY_SOON`]. A replica that took the slot while the proxy was down releases it within seconds.
const RETURN_MAX: Duration = Duration::from_secs(10);
const RETRY_SOON: Duration = Duration::from_millis(40);

/// The delay between checks of an LND whose flags make it unusable.
const UNUSABLE_RETRY: Duration = Duration::from_secs(2);

/// The backoff for requesting LND's interceptor slot.
pub(super) struct InterceptorSlotBackoff {
    pause: Duration,
    /// The time of the first failed attempt since the proxy last held the slot.
    refused: Option<Instant>,
}

impl InterceptorSlotBackoff {
    pub(super) const fn new() -> Self {
        Self { pause: RETRY_MIN, refused: None }
    }

    /// Returns the delay before the next attempt. LND fails new HTLCs while the slot is empty, but it also logs every
    /// rejected attempt.
    pub(super) fn next(&mut self, was_held: bool) -> Duration {
        if was_held {
            *self = Self::new();
            return Duration::ZERO;
        }
        let since = self.refused.get_or_insert_with(Instant::now);
        let longest = if since.elapsed() < RETURN_MAX { RETRY_SOON } else { RETRY };
        let pause = self.pause;
        self.pause = longest.min(pause.saturating_mul(2));
        pause
    }
}

/// Connects to LND after a delay, and checks that it requires macaroons. `lacked_interceptor_flag` means that LND ran without
/// `--requireinterceptor`, so it must first report that the flag is now set.
pub(super) fn connect(
    lnd: LocalLnd,
    after: Duration,
    lacked_interceptor_flag: bool,
) -> BoxFuture<'static, Result<LndClient, LndError>> {
    Box::pin(async move {
        sleep(after).await;
        let client = lnd.connect().await?;
        let asks = client.asks_for_macaroons().await;
        if matches!(asks, Err(LndError::Refused(_))) {
            sleep(UNUSABLE_RETRY).await;
        }
        asks?;
        if lacked_interceptor_flag && !client.checked_info().await?.require_htlc_interceptor {
            sleep(UNUSABLE_RETRY).await;
            return Err(Refusal::InterceptorNotRequired.into());
        }
        Ok(client)
    })
}
