//! The HTTP endpoints that wallets call. Every response is JSON with a CORS header, so that browsers can read it
//! (LUD-01).

use super::addresses::memo;
use crate::config::payees::{PATH, Payee, Payees};
use axum::extract::{Path, Query, Request, State};
use axum::http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_MAX_AGE, CACHE_CONTROL,
};
use axum::http::{Method, StatusCode, Uri};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Json, Router};
use mux_raft::clock::Clock;
use mux_raft::types::{ApplicationId, Msat, Preimage};
use muxd_common::rate::{Rate, RateLimiter};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use subtle::ConstantTimeEq as _;

/// Maximum number of invoices per second. This is a tenth of what one CPU core can sign.
const INVOICES: Rate = Rate::per_second(200, 400);

/// Maximum number of invoices with a comment or a tag per second. Each of them adds an entry to the Raft log.
const STORED: Rate = Rate::per_second(STORED_PER_SECOND, 20);
const STORED_PER_SECOND: u32 = 10;

/// Maximum number of status queries per second. Each of them may read the archive.
const QUERIES: Rate = Rate::per_second(1_000, 2_000);

/// Maximum length of a query string, in bytes. This is enough for an amount and a percent-encoded comment in a
/// non-Latin script.
const URL_BYTES_MAX: usize = 4_096;

/// A payer's request for an invoice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvoiceRequest {
    /// The amount to pay.
    pub amount: Msat,
    /// The SHA-256 hash of the metadata that the wallet received.
    pub description_hash: [u8; 32],
    /// The Lightning address to pay, such as `shop@pay.example` or `shop+table5@pay.example`.
    pub address: String,
    /// The payer's comment and the tagged address, to store with the invoice. If this is empty, the invoice is
    /// stateless.
    pub memo: String,
}

/// The reason why no invoice was issued. Payers see this reason, but no details about the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IssueError {
    /// No invoice can be issued for this amount.
    Amount,
    /// Invoices are temporarily unavailable.
    Now,
}

/// Creates invoices for Lightning addresses.
#[async_trait::async_trait]
pub trait Issuer: Send + Sync + 'static {
    /// Creates an invoice and returns its BOLT 11 payment request.
    ///
    /// # Errors
    /// Returns [`IssueError`] if the amount is invalid or the cluster cannot issue an invoice now.
    async fn issue(&self, order: InvoiceRequest) -> Result<String, IssueError>;

    /// Finds a payee by the name that a payer entered. An issuer may know more addresses than the configured ones.
    fn find_payee(&self, configured: &Payees, typed: &str) -> Option<Payee> {
        configured.find(typed)
    }

    /// Creates an invoice that an application owns, for a payee that has an owner.
    ///
    /// # Errors
    /// Fails like [`Self::issue`], and if the issuer does not support applications.
    async fn issue_for(&self, _owner: ApplicationId, _order: InvoiceRequest) -> Result<String, IssueError> {
        Err(IssueError::Now)
    }

    /// Returns the unguessable part of the URL at which the payer can check an invoice's status (LUD-21), or `None` if
    /// the issuer does not support such queries.
    fn status_token(&self, _payment_request: &str) -> Option<String> {
        None
    }

    /// Returns the preimage of an invoice from [`Self::issue`] if the invoice is SETTLED.
    ///
    /// # Errors
    /// Returns [`IssueError::Now`] if the status is temporarily unavailable.
    async fn settled_preimage(&self, _payment_request: &str) -> Result<Option<Preimage>, IssueError> {
        Err(IssueError::Now)
    }
}

struct EndpointState {
    payees: Payees,
    issuer: Arc<dyn Issuer>,
    clock: Arc<dyn Clock>,
    invoices: Mutex<RateLimiter>,
    stored: Mutex<RateLimiter>,
    queries: Mutex<RateLimiter>,
}

/// Returns the HTTP routes for these payees.
pub fn router(payees: Payees, issuer: Arc<dyn Issuer>, clock: Arc<dyn Clock>) -> Router {
    let (invoices, stored, queries) = Default::default();
    Router::new()
        .route(&format!("{PATH}/{{name}}"), get(describe))
        .route(&format!("{PATH}/{{name}}/invoice"), get(invoice))
        .route(&format!("{PATH}/{{name}}/verify/{{token}}/{{payment_request}}"), get(verify))
        .fallback(async || refused("unknown", StatusCode::NOT_FOUND, "page not found"))
        .layer(middleware::from_fn(answer_preflight))
        .with_state(Arc::new(EndpointState { payees, issuer, clock, invoices, stored, queries }))
}

/// Answers a browser's CORS preflight, on every path so that the wallet can also read an error. The endpoints are public
/// and use no credentials, so any origin and header is allowed.
async fn answer_preflight(request: Request, next: Next) -> Response {
    if request.method() != Method::OPTIONS {
        return next.run(request).await;
    }
    let headers = [
        (ACCESS_CONTROL_ALLOW_ORIGIN, "*"),
        (ACCESS_CONTROL_ALLOW_METHODS, "GET, HEAD"),
        // The wildcard does not cover `Authorization`.
        (ACCESS_CONTROL_ALLOW_HEADERS, "*, authorization"),
        (ACCESS_CONTROL_MAX_AGE, "86400"),
    ];
    (StatusCode::NO_CONTENT, headers).into_response()
}

async fn describe(State(shared): State<Arc<EndpointState>>, Path(name): Path<String>) -> Response {
    let Some(payee) = shared.issuer.find_payee(&shared.payees, &name) else { return unknown_address() };
    answer("described", StatusCode::OK, payee.described())
}

#[derive(Deserialize)]
struct InvoiceQuery {
    amount: Option<String>,
    comment: Option<String>,
}

async fn invoice(
    State(shared): State<Arc<EndpointState>>,
    Path(name): Path<String>,
    uri: Uri,
    params: Result<Query<InvoiceQuery>, axum::extract::rejection::QueryRejection>,
) -> Response {
    let Some(payee) = shared.issuer.find_payee(&shared.payees, &name) else { return unknown_address() };
    let Ok(Query(params)) = params else {
        return refused("refused", StatusCode::OK, "the query parameters are invalid");
    };
    if uri.query().is_some_and(|query| query.len() > URL_BYTES_MAX) {
        return refused("refused", StatusCode::OK, "the request is too long");
    }
    let (amount, comment) = match payee.judge(params.amount.as_deref(), params.comment.as_deref()) {
        Ok(judged) => judged,
        Err(why) => return refused("refused", StatusCode::OK, &why),
    };
    let memo = memo(&payee.address, comment);
    let now = shared.clock.monotonic();
    if !shared.invoices.lock().take(INVOICES, now)
        || (!memo.is_empty() && !shared.stored.lock().take(STORED, now))
    {
        return rate_limited();
    }
    let (description_hash, address) = (payee.description_hash(), payee.address.clone());
    let order = InvoiceRequest { amount, description_hash, address, memo };
    let issued = match payee.owner() {
        Some(owner) => shared.issuer.issue_for(owner, order).await,
        None => shared.issuer.issue(order).await,
    };
    match issued {
        Ok(text) => {
            let mut body = payee.answered(&text);
            if let Some(token) = shared.issuer.status_token(&text) {
                body["verify"] = payee.verify_url(&token, &text).into();
            }
            answer("invoice", StatusCode::OK, body)
        }
        Err(IssueError::Amount) => {
            refused("refused", StatusCode::OK, "this amount cannot be received: try a different amount")
        }
        Err(IssueError::Now) => unavailable(),
    }
}

/// Reports whether an invoice was paid (LUD-21). The URL contains the payment request, because the cluster does not store
/// that of a stateless invoice. The token proves that the invoice was issued for a Lightning address.
async fn verify(
    State(shared): State<Arc<EndpointState>>,
    Path((_name, token, payment_request)): Path<(String, String, String)>,
) -> Response {
    let expected = shared.issuer.status_token(&payment_request);
    if !expected.is_some_and(|expected| expected.as_bytes().ct_eq(token.as_bytes()).into()) {
        return refused("unknown", StatusCode::NOT_FOUND, "Not found");
    }
    if !shared.queries.lock().take(QUERIES, shared.clock.monotonic()) {
        return rate_limited();
    }
    let Ok(preimage) = shared.issuer.settled_preimage(&payment_request).await else { return unavailable() };
    let preimage = preimage.map(|preimage| hex::encode(preimage.0));
    let body =
        json!({ "status": "OK", "settled": preimage.is_some(), "preimage": preimage, "pr": payment_request });
    answer("verified", StatusCode::OK, body)
}

fn rate_limited() -> Response {
    refused("limited", StatusCode::TOO_MANY_REQUESTS, "too many requests: try again later")
}

fn unavailable() -> Response {
    refused(
        "failed",
        StatusCode::SERVICE_UNAVAILABLE,
        "payments are temporarily unavailable: try again later",
    )
}

fn unknown_address() -> Response {
    refused("unknown", StatusCode::NOT_FOUND, "unknown Lightning address")
}

fn refused(result: &'static str, status: StatusCode, reason: &str) -> Response {
    answer(result, status, json!({ "status": "ERROR", "reason": reason }))
}

fn answer(result: &'static str, status: StatusCode, body: Value) -> Response {
    metrics::counter!("mux_lnurl_requests_total", "result" => result).increment(1);
    (status, [(ACCESS_CONTROL_ALLOW_ORIGIN, "*"), (CACHE_CONTROL, "no-store")], Json(body)).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Lnurl;
    use crate::config::payees::tests::shop;
    use axum::body::Body;
    use axum::http::Request;
    use http_body_util::BodyExt as _;
    use mux_raft::clock::SystemClock;
    use tower::ServiceExt as _;

    struct RecordingIssuer(Mutex<Vec<InvoiceRequest>>);

    #[async_trait::async_trait]
    impl Issuer for RecordingIssuer {
        async fn issue(&self, order: InvoiceRequest) -> Result<String, IssueError> {
            let outcome = match order.amount.0 {
                2_000 => Err(IssueError::Amount),
                3_000 => Err(IssueError::Now),
                _ => Ok("lnbc1".to_owned()),
            };
            self.0.lock().push(order);
            outcome
        }
    }

    async fn get(router: &Router, path: &str) -> (StatusCode, Value) {
        let request = Request::get(path).body(Body::empty()).unwrap();
        let answer = router.clone().oneshot(request).await.unwrap();
        assert_eq!(answer.headers()[ACCESS_CONTROL_ALLOW_ORIGIN], "*");
        let status = answer.status();
        let body = answer.into_body().collect().await.unwrap().to_bytes();
        (status, serde_json::from_slice(&body).unwrap())
    }

    fn pages() -> (Router, Arc<RecordingIssuer>) {
        let (payees, _) =
            Payees::of(&Lnurl { domain: "pay.example".into(), names: vec![shop()], ..Lnurl::default() });
        let book = Arc::new(RecordingIssuer(Mutex::default()));
        (router(payees, Arc::clone(&book) as Arc<dyn Issuer>, Arc::new(SystemClock::new())), book)
    }

    #[tokio::test]
    async fn a_wallet_resolves_a_name_and_gets_an_invoice_from_the_callback() {
        let (router, book) = pages();
        let (_, described) = get(&router, "/.well-known/lnurlp/Shop%20").await;
        let callback = described["callback"].as_str().unwrap().strip_prefix("https://pay.example").unwrap();
        let (status, answer) = get(&router, &format!("{callback}?amount=5000&comment=gr%C3%BCn")).await;
        assert_eq!((status, &answer["pr"], &answer["routes"]), (StatusCode::OK, &json!("lnbc1"), &json!([])));
        let order = book.0.lock().pop().unwrap();
        assert_eq!((order.amount, order.memo.as_str()), (Msat(5_000), "gr\u{fc}n"));
        assert_eq!(order.address, "shop@pay.example");
        use sha2::Digest as _;
        let hash: [u8; 32] = sha2::Sha256::digest(described["metadata"].as_str().unwrap()).into();
        assert_eq!(order.description_hash, hash);
    }

    #[tokio::test]
    async fn a_browsers_preflight_is_answered_and_issues_nothing() {
        let (router, book) = pages();
        for path in ["shop", "nobody", "shop/invoice?amount=5000", "shop/verify/token/lnbc1", "shop/other"] {
            let request = Request::options(format!("{PATH}/{path}"))
                .header("origin", "https://wallet.example")
                .header("access-control-request-method", "GET")
                .header("access-control-request-headers", "content-type");
            let answer = router.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
            assert_eq!(answer.status(), StatusCode::NO_CONTENT, "{path}");
            assert_eq!(answer.headers()[ACCESS_CONTROL_ALLOW_ORIGIN], "*");
            assert_eq!(answer.headers()[ACCESS_CONTROL_ALLOW_HEADERS], "*, authorization");
        }
        assert!(book.0.lock().is_empty());
    }

    #[tokio::test]
    async fn refusals_are_json_with_a_reason() {
        let (router, book) = pages();
        for (path, status) in [
            ("/", 404),
            ("/.well-known/lnurlp/nobody", 404),
            ("/.well-known/lnurlp/nobody/invoice?amount=5000", 404),
            ("/.well-known/lnurlp/shop/invoice", 200),
            ("/.well-known/lnurlp/shop/invoice?amount=1", 200),
            ("/.well-known/lnurlp/shop/invoice?amount=1&amount=2", 200),
            ("/.well-known/lnurlp/shop/invoice?amount=5000&comment=toolong", 200),
            ("/.well-known/lnurlp/shop/invoice?amount=2000", 200),
            ("/.well-known/lnurlp/shop/invoice?amount=3000", 503),
        ] {
            let (code, answer) = get(&router, path).await;
            assert_eq!((code.as_u16(), &answer["status"]), (status, &json!("ERROR")), "{path}");
            assert!(!answer["reason"].as_str().unwrap().is_empty());
        }
        assert_eq!(book.0.lock().len(), 2);
    }

    #[tokio::test]
    async fn requests_for_stored_invoices_are_rate_limited_but_stateless_invoices_are_not() {
        for flood in ["shop/invoice?amount=5000&comment=hi", "shop+table5/invoice?amount=5000"] {
            let (router, _) = pages();
            let mut last = StatusCode::OK;
            for _ in 0..3 * STORED_PER_SECOND {
                last = get(&router, &format!("/.well-known/lnurlp/{flood}")).await.0;
            }
            assert_eq!(last, StatusCode::TOO_MANY_REQUESTS);
            assert_eq!(get(&router, "/.well-known/lnurlp/shop/invoice?amount=5000").await.0, StatusCode::OK);
        }
    }
}
