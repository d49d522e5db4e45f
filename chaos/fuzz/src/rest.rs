//! The translation of REST paths, query strings and JSON bodies to gRPC.

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode};
use muxd_api::rest::{Origins, Rest};
use std::sync::LazyLock;
use tokio::runtime::{Builder, Runtime};
use tonic::Status;

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().enable_time().build().expect("the runtime should start"));

/// The REST gateway under test. Its stub gRPC backend reads each request and returns `ALREADY_EXISTS`.
static REST: LazyLock<Rest> = LazyLock::new(|| {
    let services = Router::new().fallback(|body: Body| async {
        let status = match to_bytes(body, usize::MAX).await {
            Ok(_) => Status::already_exists("translated"),
            Err(error) => Status::invalid_argument(error.to_string()),
        };
        status.into_http::<Body>()
    });
    Rest::new(services.into(), Origins::default())
});

/// Sends `data`, which has the form `METHOD URI BODY`, as a request. No input may cause an internal error.
pub fn run(data: &[u8]) {
    assert_ne!(send(data), Some(StatusCode::INTERNAL_SERVER_ERROR));
}

/// Requests with each kind of parameter.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let requests = [
        r#"POST /v1/invoices {"memo":"tea","value":"21","private":true,"route_hints":[{"hop_hints":[{"chan_id":1}]}]}"#,
        r#"POST /v2/invoices/cancel {"payment_hash":"BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc="}"#,
        "GET /v1/invoices?pending_only=true&index_offset=7 ",
        "GET /v1/payreq/lnbc%31 ",
    ];
    requests.map(Vec::from).into()
}

/// Returns `None` if the HTTP library rejects the method or the URI.
fn send(data: &[u8]) -> Option<StatusCode> {
    let mut parts = data.splitn(3, |byte| *byte == b' ');
    let request = Request::builder().method(parts.next()?).uri(parts.next()?);
    let request = request.body(Body::from(parts.next()?.to_vec())).ok()?;
    Some(RUNTIME.block_on(REST.answer(request)).status())
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_seed_reaches_a_service() {
        for seed in super::seeds() {
            assert_eq!(super::send(&seed), Some(super::StatusCode::CONFLICT));
        }
    }
}
