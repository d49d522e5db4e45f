//! Finds out whether the macaroon permits a call.

use super::{LndError, Refusal};
use std::time::Duration;
use tonic::Code;

const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// The codes with which a call can fail before LND has checked its macaroon.
const INCONCLUSIVE: [Code; 6] = [
    Code::Unavailable,
    Code::DeadlineExceeded,
    Code::Cancelled,
    Code::Aborted,
    Code::ResourceExhausted,
    Code::Internal,
];

/// Repeats a call without effects until LND either refuses the macaroon or handles the request.
pub(super) async fn is_permitted<T, Call>(mut probe: impl FnMut() -> Call) -> bool
where
    Call: Future<Output = Result<T, LndError>>,
{
    let mut pause = RETRY_MIN;
    loop {
        match probe().await {
            Ok(_) => return true,
            Err(LndError::Refused(Refusal::Macaroon { .. })) => return false,
            Err(LndError::Rpc { code, .. }) if !INCONCLUSIVE.contains(&code) => return true,
            Err(error) => tracing::debug!(%error, "cannot check a permission of the macaroon; retrying"),
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(RETRY_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Status;

    #[tokio::test(start_paused = true)]
    async fn a_timeout_or_an_outage_does_not_count_as_permitted() {
        let error = |status| LndError::from_status("CloseChannel", "a:1", &status);
        for (answer, expected) in [("permission denied", false), ("must specify channel point", true)] {
            let mut errors = [
                LndError::Deadline { call: "CloseChannel", deadline_ms: 1 },
                error(Status::unavailable("connection refused")),
                error(Status::unknown("server is still in the process of starting")),
                error(Status::unknown(answer)),
            ]
            .into_iter();
            let probe = || std::future::ready(Err::<(), _>(errors.next().unwrap()));
            assert_eq!(is_permitted(probe).await, expected);
            assert_eq!(errors.len(), 0);
        }
    }
}
