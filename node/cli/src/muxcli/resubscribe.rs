//! Keeps an event subscription open, by resuming it on another replica when its stream breaks.

use super::connect::Client;
use super::failure::Failure;
use super::output;
use muxd_api::handlers::AFTER_SEQUENCE;
use std::time::{Duration, Instant};
use tonic::Code;

/// Pause between attempts to reach a replica.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Pause before resubscribing after a working stream ended.
const RESUME_PAUSE: Duration = Duration::from_millis(50);

/// Default time for which the client retries while no replica accepts the subscription.
const RETRY_TIMEOUT: Duration = Duration::from_secs(600);

/// Calls `subscribe` and `follow` until `follow` returns `Ok`. Both advance `request`, so that no event is missed.
pub(super) async fn resubscribing<R, S>(
    mut client: Client,
    mut request: R,
    subscribe: impl AsyncFn(&Client, &mut R) -> Result<S, Failure>,
    follow: impl AsyncFn(&Client, S, &mut R) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let retry_for = client.timeout_or(RETRY_TIMEOUT);
    // The time since which no replica has accepted the subscription. Proxies and restarts often end streams, so an
    // ended stream is not reported as long as resubscribing succeeds.
    let mut failing_since: Option<Instant> = None;
    loop {
        let failure = match subscribe(&client, &mut request).await {
            Ok(events) => {
                failing_since = None;
                match follow(&client, events, &mut request).await {
                    Ok(()) => return Ok(()),
                    Err(failure) => failure,
                }
            }
            Err(failure @ Failure::Unavailable(_)) if failing_since.is_none() => {
                output::note(&format!("muxcli: {failure}; resuming as soon as a replica is available"));
                failing_since = Some(Instant::now());
                failure
            }
            Err(failure) => failure,
        };
        let is_over = failing_since.is_some_and(|since| since.elapsed() >= retry_for);
        if is_over || !matches!(failure, Failure::Unavailable(_)) {
            return Err(failure);
        }
        tokio::time::sleep(if failing_since.is_some() { RETRY_PAUSE } else { RESUME_PAUSE }).await;
        // If reconnecting fails, the next iteration reports the error.
        let _ = client.reconnect().await;
    }
}

/// Returns the sequence number after which a subscription starts.
pub(super) fn start_position<T>(response: &tonic::Response<T>) -> Option<u64> {
    response.metadata().get(AFTER_SEQUENCE)?.to_str().ok()?.parse().ok()
}

/// Classifies the error of a subscription.
pub(super) fn stream_failure(status: tonic::Status) -> Failure {
    // If a load balancer ends the stream within an event, tonic reports this instead of the stream's status.
    let is_truncated = status.code() == Code::Internal && status.message().starts_with("Unexpected EOF");
    if status.code() == Code::Unknown || is_truncated {
        Failure::Unavailable(status.message().into())
    } else {
        Failure::of_read(status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::codec::Codec as _;

    #[tokio::test]
    async fn a_stream_that_ends_within_an_event_is_resumed() {
        let decoder = tonic_prost::ProstCodec::<(), ()>::default().decoder();
        let truncated = String::from("\0\0\0\0\x09half");
        let mut events = tonic::Streaming::new_response(decoder, truncated, http::StatusCode::OK, None, None);
        assert!(matches!(stream_failure(events.message().await.unwrap_err()), Failure::Unavailable(_)));
        assert!(matches!(stream_failure(tonic::Status::internal("a bug")), Failure::Refused(_)));
    }
}
