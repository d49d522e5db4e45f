use futures::future::BoxFuture;
use muxd_common::backoff::BackoffPolicy;
use muxd_front_node::{LndClient, LndError, LocalLnd, Refusal};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The delay before retrying a failed connection or call to LND.
pub(super) const RETRY: Duration = Duration::from_millis(250);

/// The delays after LND rejects the interceptor stream. LND fails new HTLCs while the slot is empty, but it also logs
/// every rejected attempt. A replica that took the slot while the proxy was down releases it within seconds.
pub(super) const SLOT_BACKOFF: BackoffPolicy = BackoffPolicy {
    min: Duration::from_millis(2),
    soon: Duration::from_millis(40),
    soon_for: Duration::from_secs(10),
    later: RETRY,
    max: RETRY,
};

/// The delay between checks of an LND whose flags make it unusable.
const UNUSABLE_RETRY: Duration = Duration::from_secs(2);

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
            // A restart ends the wait, because LND may then fail forwards until the proxy holds the slot.
            let until_down = async {
                while client.require_active().await.is_ok() {
                    sleep(RETRY).await;
                }
            };
            let _ = timeout(UNUSABLE_RETRY, Box::pin(until_down)).await;
            return Err(Refusal::InterceptorNotRequired.into());
        }
        Ok(client)
    })
}
