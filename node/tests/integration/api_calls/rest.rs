use super::server::{Server, soon};
use base64::Engine as _;
use http_body_util::BodyExt as _;
use mux_proto::mux::v1::GetStatusRequest;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tower::{Service as _, ServiceExt as _};

async fn ask_over_http1(server: &Server, protocols: &[&str], request: &str) -> String {
    let mut connection = server.connect(protocols).await;
    connection.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    soon(connection.read_to_end(&mut answer)).await.unwrap();
    String::from_utf8(answer).unwrap()
}

#[tokio::test]
async fn rest_and_grpc_share_a_port_over_http_1_and_http_2() {
    let server = Server::start().await;
    let request = "GET /openapi.json HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    // Some clients offer no ALPN protocol.
    for protocols in [&["http/1.1"][..], &[]] {
        let answer = ask_over_http1(&server, protocols, request).await;
        assert!(answer.starts_with("HTTP/1.1 200 OK"), "{answer:.200}");
        assert!(answer.contains("application/json") && answer.contains("/v1/invoices"), "{answer:.200}");
    }
    // A client that offers both protocols gets HTTP/2.
    let both = server.connect(&["http/1.1", "h2"]).await;
    assert_eq!(both.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));

    let mut channel = server.channel().await;
    let request = http::Request::get("/v1/nothing").body(tonic::body::Body::empty()).unwrap();
    let answer = channel.ready().await.unwrap().call(request).await.unwrap();
    assert_eq!(answer.status(), 404);
    let body = answer.into_body().collect().await.unwrap().to_bytes();
    assert_eq!(body, r#"{"code":5,"message":"Not Found","details":[]}"#);
    server.cluster().await.get_status(GetStatusRequest {}).await.unwrap();
}

#[tokio::test]
async fn an_idle_http_connection_does_not_block_the_shutdown() {
    let server = Server::start().await;
    let mut connection = server.connect(&["http/1.1"]).await;
    connection.write_all(b"GET /openapi.json HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    soon(connection.read_u8()).await.unwrap();
    soon(server.api.stop()).await;
    let mut rest = Vec::new();
    soon(connection.read_to_end(&mut rest)).await.unwrap();
}

/// Calls an endpoint with `invoice.macaroon`. Returns the only line of the response once it has ended.
pub(crate) async fn only_line(server: &Server, method: &str, path: &str, body: &str) -> Value {
    let macaroon = hex::encode(std::fs::read(&server.files.lnd_macaroons[1]).unwrap());
    let request =
        http::Request::builder().method(method).uri(path).header("grpc-metadata-macaroon", macaroon);
    let request = request.body(tonic::body::Body::new(body.to_owned())).unwrap();
    let response = server.channel().await.oneshot(request).await.unwrap();
    assert_eq!(response.status(), 200, "{path}");
    serde_json::from_slice(&soon(response.into_body().collect()).await.unwrap().to_bytes()).unwrap()
}

/// Sends a request as LND's REST clients do. Returns the response's status and JSON body.
async fn call(server: &Server, method: &str, path: &str, headers: &str, body: &str) -> (u16, Value) {
    let length = body.len();
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}Content-Length: {length}\r\n\r\n{body}"
    );
    let answer = ask_over_http1(server, &["http/1.1"], &request).await;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, serde_json::from_str(body).unwrap())
}

#[tokio::test]
async fn an_lnd_client_adds_looks_up_and_lists_invoices_over_rest() {
    let server = Server::start().await;
    let macaroon = hex::encode(std::fs::read(&server.files.admin_macaroon).unwrap());
    let macaroon = format!("Grpc-Metadata-macaroon: {macaroon}\r\n");

    let (status, info) = call(&server, "GET", "/v1/getinfo", &macaroon, "").await;
    assert_eq!((status, &info["chains"][0]["network"]), (200, &json!("regtest")), "{info}");

    let once = format!("{macaroon}Idempotency-Key: order-17\r\n");
    let asked = r#"{"value":"2500","memo":"tea"}"#;
    let (status, made) = call(&server, "POST", "/v1/invoices", &once, asked).await;
    assert_eq!(status, 200, "{made}");
    let (_, again) = call(&server, "POST", "/v1/invoices", &once, asked).await;
    assert_eq!(again, made, "the same key makes one invoice");

    let hash = base64::engine::general_purpose::STANDARD.decode(made["r_hash"].as_str().unwrap()).unwrap();
    let (status, found) =
        call(&server, "GET", &format!("/v1/invoice/{}", hex::encode(hash)), &macaroon, "").await;
    assert_eq!((status, &found["memo"], &found["value_msat"]), (200, &json!("tea"), &json!("2500000")));
    let (_, all) = call(&server, "GET", "/v1/invoices?num_max_invoices=5", &macaroon, "").await;
    assert_eq!(all["invoices"].as_array().unwrap().len(), 1, "{all}");
}

#[tokio::test]
async fn rest_errors_have_lnds_status_codes_and_format() {
    let server = Server::start().await;
    let (status, refused) = call(&server, "GET", "/v1/getinfo", "", "").await;
    assert_eq!((status, &refused["message"]), (500, &json!("expected 1 macaroon, got 0")));
    let (status, _) = call(&server, "GET", "/v1/state", "", "").await;
    assert_eq!(status, 200, "needs none");
    let macaroon = hex::encode(std::fs::read(&server.files.admin_macaroon).unwrap());
    let macaroon = format!("Grpc-Metadata-macaroon: {macaroon}\r\n");
    let (status, refused) = call(&server, "GET", "/v1/newaddress", &macaroon, "").await;
    assert_eq!(status, 501);
    assert!(refused["message"].as_str().unwrap().contains("NewAddress is not served here"), "{refused}");
    let (status, refused) = call(&server, "POST", "/v1/invoices", &macaroon, r#"{"valu":1}"#).await;
    assert_eq!((status, &refused["code"]), (400, &json!(3)), "{refused}");
}

fn admin_header(server: &Server) -> String {
    let macaroon = hex::encode(std::fs::read(&server.files.admin_macaroon).unwrap());
    format!("Grpc-Metadata-macaroon: {macaroon}\r\n")
}

#[tokio::test]
async fn a_route_honours_an_idempotency_key_or_refuses_it_unless_repeating_it_is_harmless() {
    let server = Server::start().await;
    let once = admin_header(&server) + "Idempotency-Key: order-17\r\n";
    let asked = r#"{"amount_msat":"2500","reference":"order-17","metadata":{"table":"4"}}"#;
    let (status, made) = call(&server, "POST", "/mux/v1/invoices", &once, asked).await;
    assert_eq!(status, 200, "{made}");
    assert_eq!(call(&server, "POST", "/mux/v1/invoices", &once, asked).await.1["hash"], made["hash"]);
    let (_, listed) = call(&server, "GET", "/mux/v1/invoices?reference=order-17", &once, "").await;
    let [found] = listed["invoices"].as_array().unwrap().as_slice() else { panic!("{listed}") };
    assert_eq!((&found["hash"], &found["metadata"]), (&made["hash"], &json!({ "table": "4" })));
    let cancel = json!({ "hash": made["hash"] }).to_string();
    assert_eq!(call(&server, "POST", "/mux/v1/invoice/cancel", &once, &cancel).await.0, 200);

    for path in ["/mux/v1/offers/fetch", "/v2/router/send"] {
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{once}Content-Length: 2\r\n\r\n{{}}"
        );
        let answer = ask_over_http1(&server, &["http/1.1"], &request).await;
        assert!(answer.starts_with("HTTP/1.1 400") && answer.contains("cannot honour"), "{answer}");
    }
}

#[tokio::test]
async fn a_hash_is_accepted_in_hexadecimal_and_in_base64_with_an_unescaped_plus() {
    let server = Server::start().await;
    let (macaroon, in_hex) = (admin_header(&server), hex::encode([0xfb; 32]));
    let in_base64 = base64::engine::general_purpose::STANDARD.encode([0xfb; 32]);
    assert!(in_base64.starts_with("+/"));
    let hold = json!({ "amount_msat": "2500", "payment_hash": in_hex }).to_string();
    let (status, made) = call(&server, "POST", "/mux/v1/invoices", &macaroon, &hold).await;
    assert_eq!((status, &made["hash"]), (200, &json!(in_base64)), "{made}");
    for hash in [&in_hex, &in_hex.to_uppercase(), &in_base64] {
        let (_, found) = call(&server, "GET", &format!("/mux/v1/invoice?hash={hash}"), &macaroon, "").await;
        assert_eq!(found["invoice"]["hash"], made["hash"], "{hash}: {found}");
        let path = format!("/v2/invoices/lookup?payment_hash={hash}");
        assert_eq!(call(&server, "GET", &path, &macaroon, "").await.1["r_hash"], made["hash"], "{hash}");
    }
}
