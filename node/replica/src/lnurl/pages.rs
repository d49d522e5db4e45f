//! What wallets ask for. Every answer is JSON that a browser may read, too (LUD-01).

use super::addresses::memo;
use super::payees::{PATH, Payees};
use super::rate::Rate;
use axum::extract::{Path, Query, State};
use axum::http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, CACHE_CONTROL};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Json, Router};
use mux_raft::clock::Clock;
use mux_raft::types::Msat;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;

/// Invoices a second: a tenth of what a core can sign.
const INVOICES_PER_SECOND: u32 = 200;

/// Of those, the ones with a comment or a tag: each is an entry in the log of every replica.
const STORED_PER_SECOND: u32 = 10;

/// Longest request that is read: a name, an amount and a comment in other scripts fit in.
const URL_BYTES_MAX: usize = 4_096;

/// An invoice for a payer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order {
    /// How much.
    pub amount: Msat,
    /// Of the metadata that his wallet has.
    pub description_hash: [u8; 32],
    /// Whom he pays: `shop@pay.example`, or `shop+table5@pay.example`.
    pub address: String,
    /// What has to be kept: his comment and the tag. Empty: nothing, and then nothing is stored.
    pub memo: String,
}

/// Why there is no invoice. Payers are told which, but nothing of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotIssued {
    /// Not of this amount.
    Amount,
    /// Not now.
    Now,
}

/// Makes invoices.
#[async_trait::async_trait]
pub trait Issuer: Send + Sync + 'static {
    /// Returns the BOLT 11 text.
    ///
    /// # Errors
    /// [`NotIssued`]
    async fn issue(&self, order: Order) -> Result<String, NotIssued>;
}

struct Shared {
    payees: Payees,
    issuer: Arc<dyn Issuer>,
    clock: Arc<dyn Clock>,
    invoices: Mutex<Rate>,
    stored: Mutex<Rate>,
}

/// The pages of these payees.
pub fn router(payees: Payees, issuer: Arc<dyn Issuer>, clock: Arc<dyn Clock>) -> Router {
    let rate = |per_second| Mutex::new(Rate::new(per_second));
    let (invoices, stored) = (rate(INVOICES_PER_SECOND), rate(STORED_PER_SECOND));
    Router::new()
        .route(&format!("{PATH}/{{name}}"), get(describe))
        .route(&format!("{PATH}/{{name}}/invoice"), get(invoice))
        .fallback(async || refused("unknown", StatusCode::NOT_FOUND, "there is no such page"))
        .with_state(Arc::new(Shared { payees, issuer, clock, invoices, stored }))
}

async fn describe(State(shared): State<Arc<Shared>>, Path(name): Path<String>) -> Response {
    match shared.payees.find(&name) {
        Some(payee) => answer("described", StatusCode::OK, payee.described()),
        None => nobody(),
    }
}

/// Of the query.
#[derive(Deserialize)]
struct Asked {
    amount: Option<String>,
    comment: Option<String>,
}

async fn invoice(
    State(shared): State<Arc<Shared>>,
    Path(name): Path<String>,
    uri: Uri,
    asked: Result<Query<Asked>, axum::extract::rejection::QueryRejection>,
) -> Response {
    let Some(payee) = shared.payees.find(&name) else { return nobody() };
    let Ok(Query(asked)) = asked else {
        return refused("refused", StatusCode::OK, "the request cannot be read");
    };
    if uri.query().is_some_and(|query| query.len() > URL_BYTES_MAX) {
        return refused("refused", StatusCode::OK, "the request is too long");
    }
    let (amount, comment) = match payee.judge(asked.amount.as_deref(), asked.comment.as_deref()) {
        Ok(judged) => judged,
        Err(why) => return refused("refused", StatusCode::OK, &why),
    };
    let memo = memo(&payee.address, comment);
    let now = shared.clock.monotonic();
    if !shared.invoices.lock().take(now) || (!memo.is_empty() && !shared.stored.lock().take(now)) {
        return refused("limited", StatusCode::TOO_MANY_REQUESTS, "too many ask at the moment: try again");
    }
    let (description_hash, address) = (payee.description_hash(), payee.address.clone());
    match shared.issuer.issue(Order { amount, description_hash, address, memo }).await {
        Ok(text) => answer("invoice", StatusCode::OK, payee.answered(&text)),
        Err(NotIssued::Amount) => {
            refused("refused", StatusCode::OK, "this amount cannot be received: try another one")
        }
        Err(NotIssued::Now) => refused(
            "failed",
            StatusCode::SERVICE_UNAVAILABLE,
            "payments cannot be taken at the moment: try again",
        ),
    }
}

fn nobody() -> Response {
    refused("unknown", StatusCode::NOT_FOUND, "there is nobody of this name")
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
    use super::super::payees::tests::shop;
    use super::*;
    use crate::config::Lnurl;
    use axum::body::Body;
    use axum::http::Request;
    use http_body_util::BodyExt as _;
    use mux_raft::clock::SystemClock;
    use tower::ServiceExt as _;

    struct Book(Mutex<Vec<Order>>);

    #[async_trait::async_trait]
    impl Issuer for Book {
        async fn issue(&self, order: Order) -> Result<String, NotIssued> {
            let outcome = match order.amount.0 {
                2_000 => Err(NotIssued::Amount),
                3_000 => Err(NotIssued::Now),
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

    fn pages() -> (Router, Arc<Book>) {
        let (payees, _) =
            Payees::of(&Lnurl { domain: "pay.example".into(), names: vec![shop()], ..Lnurl::default() });
        let book = Arc::new(Book(Mutex::default()));
        (router(payees, Arc::clone(&book) as Arc<dyn Issuer>, Arc::new(SystemClock::new())), book)
    }

    #[tokio::test]
    async fn a_wallet_gets_from_a_name_to_an_invoice() {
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
    async fn a_flood_of_what_is_stored_is_refused_and_payments_without_it_are_not() {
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
