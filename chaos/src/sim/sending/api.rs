use super::SendingWorkload;
use crate::check::sending::STARTS_WITHIN_MS;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use http::HeaderValue;
use muxd_replica::macaroon::{AdminToken, METADATA_KEY};
use tonic::service::Routes;

/// The header with a send call's index in the history.
pub(super) const CALL_HEADER: &str = "simulated-call";

impl SendingWorkload {
    /// Wraps a replica's API. Sending requires authentication, so a call without a macaroon gets the admin token.
    #[must_use]
    pub fn wrap_api(&self, routes: Routes) -> Routes {
        let token = hex::encode(AdminToken::derive(&self.keys).to_file_bytes());
        let token = HeaderValue::try_from(token).expect("hexadecimal digits should be a valid header");
        routes.into_axum_router().layer(from_fn_with_state((self.clone(), token), observe)).into()
    }
}

async fn observe(
    State((workload, token)): State<(SendingWorkload, HeaderValue)>,
    mut request: Request,
    next: Next,
) -> Response {
    request.headers_mut().entry(METADATA_KEY).or_insert(token);
    let call = request.headers().get(CALL_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
    let _handling = call.map(|call| SendCallInProgress::begin(workload, call));
    next.run(request).await
}

/// A send call that a replica is handling. It is dropped when the replica answers, notices a cancellation or crashes.
struct SendCallInProgress {
    workload: SendingWorkload,
    call: usize,
}

impl SendCallInProgress {
    fn begin(workload: SendingWorkload, call: usize) -> Self {
        let now_ms = workload.now_ms();
        workload.state.lock().history.calls[call].handled_ms = Some(now_ms..=now_ms + STARTS_WITHIN_MS);
        Self { workload, call }
    }
}

impl Drop for SendCallInProgress {
    fn drop(&mut self) {
        let now_ms = self.workload.now_ms();
        if let Some(handled) = &mut self.workload.state.lock().history.calls[self.call].handled_ms {
            *handled = *handled.start()..=now_ms.min(*handled.end());
        }
    }
}
