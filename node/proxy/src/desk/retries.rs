use futures::future::BoxFuture;
use muxd_front_node::{LndClient, LndError, Neighbour, Refusal};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Pauses between tries to reach LND, and for a list that it did not give.
pub(super) const RETRY: Duration = Duration::from_millis(250);

/// The first of them after LND has refused the seat: who has it may let go at any moment. Then they double.
const RETRY_MIN: Duration = Duration::from_millis(2);

/// A replica that has taken the seat while the proxy was away gives it back within some seconds: so long it is asked for this often.
const RETURN_MAX: Duration = Duration::from_secs(10);
const RETRY_SOON: Duration = Duration::from_millis(40);

/// Between two looks at an LND that must not be used as it is.
const UNUSABLE_RETRY: Duration = Duration::from_secs(2);

/// When LND is asked for the seat again.
pub(super) struct Retries {
    pause: Duration,
    /// Since when it has refused that.
    refused: Option<Instant>,
}

impl Retries {
    pub(super) const fn new() -> Self {
        Self { pause: RETRY_MIN, refused: None }
    }

    /// LND fails every new HTLC meanwhile. But it writes a line for each try that it refuses.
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

/// To an LND that asks for macaroons. `is_doubted`: LND ran without `--requireinterceptor`, and must say first that it does not any more.
pub(super) fn connect(
    lnd: Neighbour,
    after: Duration,
    is_doubted: bool,
) -> BoxFuture<'static, Result<LndClient, LndError>> {
    Box::pin(async move {
        sleep(after).await;
        let client = lnd.connect().await?;
        let asks = client.asks_for_macaroons().await;
        if matches!(asks, Err(LndError::Refused(_))) {
            sleep(UNUSABLE_RETRY).await;
        }
        asks?;
        if is_doubted && !client.checked_info().await?.require_htlc_interceptor {
            sleep(UNUSABLE_RETRY).await;
            return Err(Refusal::InterceptorNotRequired.into());
        }
        Ok(client)
    })
}
