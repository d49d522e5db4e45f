//! Compares the gateway with responses recorded from LND 0.21.2's gateway (`tests/lnd.jsonl`), using the same stub
//! services.

mod services;

use super::connection;
use super::*;
use axum::http::StatusCode;
use futures::{SinkExt as _, StreamExt as _, stream};
use http_body_util::BodyExt as _;
use mux_proto::lnrpc::lightning_server::LightningServer;
use mux_proto::lnrpc::{BlindedPathConfig, Invoice, InvoiceHtlc};
use muxd_setup::config::{Api, ApiAuth};
use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;
use prost::Message as _;
use prost_reflect::DynamicMessage;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::LazyLock;
use tokio_tungstenite::tungstenite;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_util::sync::CancellationToken;

/// A timeout that only a hanging test reaches.
const SOON: Duration = Duration::from_secs(20);

/// A recorded request with LND's response.
#[derive(Deserialize)]
struct RecordedLndExchange {
    method: String,
    path: String,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    #[serde(default)]
    body: String,
    status: u16,
    answer: String,
    /// The WebSocket messages sent to LND. `said` holds those received from it.
    #[serde(default)]
    messages: Vec<String>,
    #[serde(default)]
    said: Vec<String>,
}

fn recorded() -> impl Iterator<Item = RecordedLndExchange> {
    include_str!("tests/lnd.jsonl").lines().map(|line| serde_json::from_str(line).unwrap())
}

fn rest() -> Rest {
    static MADE: LazyLock<Rest> = LazyLock::new(|| Rest::new(services::routes(), Origins::default()));
    MADE.clone()
}

async fn ask(rest: &Rest, request: Request<Body>) -> (StatusCode, HeaderMap, String) {
    let (parts, body) = tokio::time::timeout(SOON, rest.answer(request)).await.unwrap().into_parts();
    let body = tokio::time::timeout(SOON, body.collect()).await.unwrap().unwrap().to_bytes();
    (parts.status, parts.headers, String::from_utf8(body.to_vec()).unwrap())
}

fn get(path: &str) -> Request<Body> {
    Request::get(path).body(Body::empty()).unwrap()
}

fn post(path: &str, body: impl Into<Body>) -> Request<Body> {
    Request::post(path).body(body.into()).unwrap()
}

/// Returns the gRPC code if the response body is an error.
fn code(answer: &str) -> Option<u64> {
    serde_json::from_str::<serde_json::Value>(answer).ok()?.get("code")?.as_u64()
}

#[tokio::test]
async fn rest_responses_match_lnds_recorded_responses_byte_for_byte() {
    let rest = rest();
    let mut wrong = Vec::new();
    for asked in recorded().filter(|asked| asked.method != "WS") {
        let mut request = Request::builder().method(asked.method.as_str()).uri(&asked.path);
        for (name, value) in &asked.headers {
            request = request.header(name, value);
        }
        let (status, _, answer) = ask(&rest, request.body(asked.body.clone().into()).unwrap()).await;
        // Our messages for invalid JSON or base64 may differ from LND's.
        let unreadable = asked.method == "POST" || asked.answer.contains("illegal base64 data");
        let own_words = unreadable && code(&asked.answer) == Some(3) && code(&answer) == Some(3);
        if status != asked.status || (answer != asked.answer && !own_words && asked.method != "HEAD") {
            let (method, path, body) = (asked.method, asked.path, asked.body);
            wrong.push(format!(
                "{method} {path} {body}\n  LND {}: {}\n  own {status}: {answer}",
                asked.status, asked.answer
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn web_socket_messages_match_lnds_recorded_messages() {
    for asked in recorded().filter(|asked| asked.method == "WS") {
        let (client, server) = tokio::io::duplex(1 << 16);
        tokio::spawn(connection::serve(rest(), server, (), CancellationToken::new()));
        let mut request = format!("ws://lnd{}", asked.path).into_client_request().unwrap();
        for (name, value) in &asked.headers {
            let name = HeaderName::try_from(name).unwrap();
            request.headers_mut().insert(name, value.parse().unwrap());
        }
        let (mut socket, _) = tokio_tungstenite::client_async(request, client).await.unwrap();
        for message in &asked.messages {
            socket.send(tungstenite::Message::text(message)).await.unwrap();
        }
        let mut said = Vec::new();
        while let Some(message) = tokio::time::timeout(SOON, socket.next()).await.unwrap() {
            match message.unwrap() {
                tungstenite::Message::Text(text) => said.push(text.to_string()),
                other => assert!(matches!(other, tungstenite::Message::Close(Some(_))), "{other:?}"),
            }
        }
        // Our messages for invalid input may differ from LND's.
        let own_words = asked.said.last().is_some_and(|last| code(last) == Some(3));
        let (own, lnds) =
            (said.last().and_then(|last| code(last)), asked.said.last().and_then(|last| code(last)));
        assert!(
            said == asked.said || own_words && own == lnds,
            "{} {:?}: {said:?}",
            asked.path,
            asked.messages
        );
    }
}

#[tokio::test]
async fn an_oversized_or_deeply_nested_request_is_refused_immediately() {
    let rest = rest();
    let refused = async |request, wanted: u16| {
        let (status, _, answer) = ask(&rest, request).await;
        assert_eq!(status, wanted, "{answer:.200}");
        assert!(code(&answer).is_some(), "{answer:.200}");
    };
    let mut announced =
        post("/v1/invoices", Body::from_stream(stream::pending::<Result<Bytes, std::io::Error>>()));
    announced.headers_mut().insert("content-length", "1048577".parse().unwrap());
    refused(announced, 413).await;
    let endless = stream::repeat_with(|| Ok::<_, std::io::Error>(Bytes::from_static(&[b' '; 4_096])));
    refused(post("/v1/invoices", Body::from_stream(endless)), 413).await;
    refused(post("/v1/invoices", "{\"route_hints\":[{\"hop_hints\":".repeat(9_000)), 400).await;
    refused(post("/v1/invoices", format!("{{\"x\":{}", "[".repeat(100_000))), 400).await;
    refused(get(&format!("/v1/payreq/{}", "x".repeat(17_000))), 414).await;
    refused(get(&format!("/v1/invoices?{}", "a=1&".repeat(101))), 400).await;
    // A body just under the size limit is parsed quickly, even if every three bytes create a message.
    let many = format!("{{\"route_hints\":[{}{{}}]}}", "{},".repeat(349_000));
    let (status, _, answer) = ask(&rest, post("/v1/invoices", many)).await;
    assert!(status == 200 && answer.contains(",349001\""), "{answer:.200}");
}

#[tokio::test(start_paused = true)]
async fn a_request_whose_body_never_completes_times_out() {
    let begun = stream::iter([Ok::<_, std::io::Error>(Bytes::from_static(b"{"))]).chain(stream::pending());
    let answer = rest().answer(post("/v1/invoices", Body::from_stream(begun))).await;
    assert_eq!(answer.status(), StatusCode::REQUEST_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn a_subscription_returns_its_headers_before_the_first_event() {
    let answer = rest().answer(get("/v1/invoices/subscribe?add_index=10")).await;
    assert_eq!(answer.status(), StatusCode::OK);
    assert_eq!(answer.headers()["content-type"], "application/json");
    assert_eq!(answer.headers()["x-accel-buffering"], "no");
}

#[tokio::test]
async fn an_unauthenticated_request_is_refused_without_reading_its_body() {
    let refuse = |_: tonic::Request<()>| Err(tonic::Status::unauthenticated("no macaroon"));
    let service = LightningServer::with_interceptor(services::StubServices, refuse);
    let rest = Rest::new(Routes::new(service), Origins::default());
    let body = Body::from_stream(stream::pending::<Result<Bytes, std::io::Error>>());
    let (status, headers, answer) = ask(&rest, post("/v1/invoices", body)).await;
    assert_eq!(status, StatusCode::UNAUTHORIZED);
    assert_eq!(headers["www-authenticate"], "no macaroon");
    assert_eq!(answer, r#"{"code":16,"message":"no macaroon","details":[]}"#);
}

#[tokio::test]
async fn a_node_specific_lnd_call_returns_not_implemented() {
    let (status, _, answer) = ask(&rest(), get("/v1/newaddress")).await;
    assert_eq!((status, code(&answer)), (StatusCode::NOT_IMPLEMENTED, Some(12)));
}

#[tokio::test]
async fn cross_origin_requests_are_allowed_only_from_configured_origins() {
    let shop = "https://shop.example";
    let asked = async |allowed: &[&str], auth, method: &str, origin: Option<&str>| {
        let rest_cors = allowed.iter().map(|origin| (*origin).to_owned()).collect();
        let (listen, tls) = ("127.0.0.1:0".parse().unwrap(), std::path::PathBuf::new());
        let api = Api { listen, tls_cert: tls.clone(), tls_key: tls, auth, rest_cors };
        let rest = Rest::new(services::routes(), Origins::of(&api));
        let mut request = Request::builder().method(method).uri("/v1/state");
        if let Some(origin) = origin {
            request = request.header("origin", origin);
        }
        let (status, headers, _) = ask(&rest, request.body(Body::empty()).unwrap()).await;
        let allowed =
            headers.get("access-control-allow-origin").map(|origin| origin.to_str().unwrap().to_owned());
        (status.as_u16(), headers.contains_key("access-control-allow-methods"), allowed)
    };
    let (macaroon, open) = (ApiAuth::Macaroon, ApiAuth::None);
    assert_eq!(asked(&[], macaroon, "GET", Some(shop)).await, (200, false, None));
    assert_eq!(asked(&[shop], macaroon, "GET", None).await, (200, false, None));
    assert_eq!(asked(&[shop], macaroon, "GET", Some(shop)).await, (200, true, Some(shop.into())));
    assert_eq!(asked(&["*"], macaroon, "OPTIONS", Some(shop)).await, (200, true, Some(shop.into())));
    assert_eq!(asked(&[shop], macaroon, "OPTIONS", Some("https://other.example")).await, (200, true, None));
    // Without authentication, only the origin check stops a web page from calling the API.
    assert_eq!(asked(&[], open, "GET", Some(shop)).await, (403, false, None));
    assert_eq!(asked(&[shop], open, "GET", Some(shop)).await, (200, true, Some(shop.into())));
    assert_eq!(asked(&[], open, "GET", None).await, (200, false, None));
}

#[test]
fn without_authentication_only_the_consoles_own_origin_may_call() {
    let (listen, tls) = ("127.0.0.1:0".parse().unwrap(), std::path::PathBuf::new());
    let api = Api { listen, tls_cert: tls.clone(), tls_key: tls, auth: ApiAuth::None, rest_cors: Vec::new() };
    for (site, is_refused) in [("same-origin", false), ("same-site", true), ("cross-site", true)] {
        let request =
            Request::post("/").header("origin", "https://mux.example").header("sec-fetch-site", site);
        assert_eq!(Origins::of(&api).refuse(request.headers_ref().unwrap()), is_refused, "{site}");
    }
}

#[tokio::test]
async fn every_reference_in_the_openapi_document_resolves() {
    let (status, _, answer) = ask(&rest(), get(OPENAPI)).await;
    assert_eq!(status, StatusCode::OK);
    let document: serde_json::Value = serde_json::from_str(&answer).unwrap();
    for reference in answer.split("\"$ref\":\"#").skip(1) {
        let (pointer, _) = reference.split_once('"').unwrap();
        assert!(document.pointer(pointer).is_some_and(|there| !there.is_null()), "{pointer}");
    }
    let invoices = &document["paths"]["/v1/invoices"];
    assert!(invoices["get"]["parameters"].as_array().unwrap().len() == 6, "{invoices}");
    assert!(
        invoices["post"]["description"].as_str().unwrap().starts_with("Creates an invoice"),
        "{invoices}"
    );
    assert_eq!(document["paths"]["/v1/state"]["get"]["security"], serde_json::json!([]));
}

/// Generates invoices with fields of every type.
fn any_invoice() -> impl Strategy<Value = Invoice> {
    let htlc = (any::<u64>(), any::<i32>(), btree_map(any::<u64>(), vec(any::<u8>(), 0..9), 0..4));
    let blinded = option::of((option::of(any::<u32>()), vec(any::<u64>(), 0..3)));
    let one = (
        any::<String>(),
        vec(any::<u8>(), 0..40),
        any::<i64>(),
        any::<bool>(),
        0..4,
        vec(htlc, 0..4),
        blinded,
    );
    one.prop_map(|(memo, r_hash, value, private, state, htlcs, blinded)| {
        let htlc = |(chan_id, accept_height, records): (u64, i32, BTreeMap<u64, Vec<u8>>)| InvoiceHtlc {
            chan_id,
            accept_height,
            custom_records: records.into_iter().map(|(key, value)| (key, value.into())).collect(),
            ..InvoiceHtlc::default()
        };
        Invoice {
            memo,
            r_hash: r_hash.into(),
            value,
            private,
            state,
            htlcs: htlcs.into_iter().map(htlc).collect(),
            blinded_path_config: blinded.map(|(num_hops, incoming_channel_list)| BlindedPathConfig {
                num_hops,
                incoming_channel_list,
                ..BlindedPathConfig::default()
            }),
            ..Invoice::default()
        }
    })
}

proptest! {
    #[test]
    fn any_invoice_round_trips_through_json(invoice in any_invoice(), escaped: bool) {
        let messages = &*super::MESSAGES;
        let kind = messages.pool.get_message_by_name("lnrpc.Invoice").unwrap();
        let message = DynamicMessage::decode(kind.clone(), invoice.encode_to_vec().as_slice()).unwrap();
        let mut text = String::new();
        messages.write(&message, if escaped { HtmlEscaping::Escaped } else { HtmlEscaping::Plain }, &mut text);
        let read = read::read(&kind, text.as_bytes()).unwrap();
        prop_assert_eq!(Invoice::decode(read.encode_to_vec().as_slice()).unwrap(), invoice);
    }

    #[test]
    fn arbitrary_requests_never_cause_an_internal_server_error(
        post: bool,
        path in "/v[12]/(invoice|invoices|invoices/subscribe|macaroon|payreq)(/[ -~]{0,8})?",
        query in "([a-z_]{1,12}=[ -~]{0,6}&){0,3}",
        body in prop_oneof![
            vec(any::<u8>(), 0..64),
            "\\{(\"(memo|value|r_hash|state|private|htlcs|features)\":(\"[ -~]{0,5}\"|-?[0-9]{1,25}|null|\\[\\{\\}\\]|1e999),?){0,4}\\}"
                .prop_map(String::into_bytes),
        ],
    ) {
        let Ok(uri) = format!("{path}?{query}").parse::<http::Uri>() else { return Ok(()) };
        let method = if post { "POST" } else { "GET" };
        let request = Request::builder().method(method).uri(uri).body(Body::from(body)).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let (status, _, answer) = runtime.block_on(ask(&rest(), request));
        // LND responds with 501 if the path exists only for another HTTP method.
        prop_assert!(!status.is_server_error() || status == StatusCode::NOT_IMPLEMENTED, "{status} {answer}");
    }
}
