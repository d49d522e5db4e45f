//! Tests the sender on loopback only, with fictitious host names and servers that the tests start.

use super::*;
use axum::Router;
use axum::body::Bytes as Posted;
use axum::http::HeaderMap;
use axum::response::Redirect;
use axum::routing::post;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

/// A network that resolves every host name to this address, and counts the connections.
#[derive(Debug)]
struct FixedResolver(SocketAddr, AtomicUsize);

#[async_trait::async_trait]
impl WebhookNetwork for FixedResolver {
    async fn resolve(&self, _host: &str, _port: u16) -> io::Result<Vec<SocketAddr>> {
        Ok(vec![self.0])
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<Box<dyn ByteStream>> {
        self.1.fetch_add(1, Relaxed);
        SystemNetwork.connect(address).await
    }
}

/// One minute after the current time that [`post_to`] uses.
const UNTIL: &str = "Tue, 14 Nov 2023 22:14:20 GMT";

type ReceivedRequest = (HeaderMap, Posted);

/// Returns a response body that never ends.
fn silence() -> futures::stream::Pending<io::Result<Bytes>> {
    futures::stream::pending()
}

async fn receiver() -> (SocketAddr, mpsc::Receiver<ReceivedRequest>) {
    let (to, got) = mpsc::channel(16);
    let hook = move |headers: HeaderMap, body: Posted| {
        let to = to.clone();
        async move { to.send((headers, body)).await.unwrap() }
    };
    let router = Router::new()
        .route("/hook", post(hook))
        .route("/moved", post(async || Redirect::permanent("/hook")))
        .route("/busy", post(async || (StatusCode::SERVICE_UNAVAILABLE, [(RETRY_AFTER, "7")])))
        .route("/until", post(async || (StatusCode::TOO_MANY_REQUESTS, [(RETRY_AFTER, UNTIL)])))
        .route("/works-on", post(async || axum::body::Body::from_stream(silence())))
        .route("/long", post(async || "x".repeat(10 * ANSWER_BYTES_MAX)));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, router).await });
    (address, got)
}

fn sender(address: SocketAddr, allow: &[&str]) -> Sender {
    counting_sender(address, allow).0
}

fn counting_sender(address: SocketAddr, allow: &[&str]) -> (Sender, Arc<FixedResolver>) {
    let allowed = AllowedNetworks(allow.iter().map(|network| network.parse().unwrap()).collect());
    let network = Arc::new(FixedResolver(address, AtomicUsize::new(0)));
    (Sender::new(allowed, None, Arc::clone(&network) as _).unwrap(), network)
}

async fn post_to(sender: &Sender, url: &str, idle: &ConnectionPool) -> Result<StatusCode, Failure> {
    let (key, message) = (SigningKey::new([7; 32]), Message::test(1, 1_700_000_000_000));
    sender.send(&Target::parse(url).unwrap(), &key, &message, 1_700_000_000, idle).await
}

#[tokio::test]
async fn a_message_arrives_signed_and_the_connection_is_used_again() {
    let (address, mut got) = receiver().await;
    let ((sender, network), idle) = (counting_sender(address, &["127.0.0.0/8"]), ConnectionPool::default());
    for _ in 0..2 {
        assert_eq!(post_to(&sender, "http://shop.example/hook", &idle).await.unwrap(), StatusCode::OK);
        assert_eq!(network.1.load(Relaxed), 1);
        let (headers, body) = got.recv().await.unwrap();
        let header = |name: &str| headers[name].to_str().unwrap();
        let signature = SigningKey::new([7; 32]).sign(header("webhook-id"), 1_700_000_000, &body);
        assert_eq!(header("webhook-signature"), signature);
        assert_eq!(header("webhook-timestamp"), "1700000000");
        assert_eq!(header("host"), "shop.example");
        assert!(body.starts_with(br#"{"type":"webhook.test""#));
    }
    tokio::time::pause();
    tokio::time::advance(CONNECTION_AGE_MAX).await;
    tokio::time::resume();
    post_to(&sender, "http://shop.example/hook", &idle).await.unwrap();
    assert_eq!(network.1.load(Relaxed), 2, "the name is resolved and validated again");
}

#[tokio::test]
async fn only_a_2xx_status_is_a_delivery_and_redirects_are_not_followed() {
    let (address, mut got) = receiver().await;
    let (sender, idle) = (sender(address, &["127.0.0.1"]), ConnectionPool::default());
    let moved = post_to(&sender, "http://shop.example/moved", &idle).await.unwrap_err();
    assert!(moved.error.contains("308") && !moved.is_absent, "{moved:?}");
    assert!(got.try_recv().is_err());
    let busy = post_to(&sender, "http://shop.example/busy", &idle).await.unwrap_err();
    assert_eq!((busy.retry_after, busy.is_absent), (Some(Duration::from_secs(7)), true));
    let until = post_to(&sender, "http://shop.example/until", &idle).await.unwrap_err();
    assert_eq!(until.retry_after, Some(Duration::from_secs(60)));
    let early = post_to(&sender, "http://shop.example/works-on", &idle).await;
    assert_eq!(early.unwrap(), StatusCode::OK, "who says so at once and works on has it");
    let unknown = post_to(&sender, "http://shop.example/nowhere", &idle).await.unwrap_err();
    assert!(unknown.error.contains("404"), "{unknown:?}");
    assert_eq!(post_to(&sender, "http://shop.example/long", &idle).await.unwrap(), StatusCode::OK);
}

#[test]
fn retry_after_is_parsed_as_seconds_or_as_an_http_date() {
    let noon = 1_767_268_800; // 2026-01-01 12:00
    let asked = |text| parse_retry_after(&HeaderValue::from_static(text), noon).map(|delay| delay.as_secs());
    assert_eq!(asked(" 120 "), Some(120));
    for date in
        ["Thu, 01 Jan 2026 12:02:00 GMT", "Thursday, 01-Jan-26 12:02:00 GMT", "Thu Jan  1 12:02:00 2026"]
    {
        assert_eq!(asked(date), Some(120), "{date}");
    }
    assert!(asked("Fri, 31 Dec 9999 23:59:59 GMT").is_some(), "who tries again caps it");
    for none in ["Thu, 01 Jan 2026 11:59:59 GMT", "", "soon", "-5", "Thu, 32 Jan 2026 12:02:00 GMT"] {
        assert_eq!(asked(none), None, "{none}");
    }
}

/// Addresses are validated before connecting, so this test needs no server.
#[tokio::test]
async fn a_host_name_is_validated_by_the_address_that_it_resolves_to() {
    let inside: SocketAddr = "127.0.0.1:9".parse().unwrap();
    let closed = sender(inside, &[]);
    for url in
        ["https://shop.example", "http://shop.example", "https://127.0.0.1", "https://[::ffff:127.0.0.1]"]
    {
        let why = closed.addresses(&Target::parse(url).unwrap()).await.unwrap_err();
        assert!(why.is_forbidden && why.why.contains("webhooks.allow"), "{url}: {why}");
    }
    let open = sender(inside, &["127.0.0.0/8"]);
    assert_eq!(open.addresses(&Target::parse("http://shop.example").unwrap()).await.unwrap(), [inside]);
}

#[tokio::test]
async fn a_receiver_that_restarts_gets_the_next_message_over_a_new_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, idle) = (sender(address, &["127.0.0.1"]), ConnectionPool::default());
    let answer_once = async || {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let (mut tcp, _) = listener.accept().await.unwrap();
        let mut read = Vec::new();
        while !read.ends_with(b"}}") {
            tcp.read_buf(&mut read).await.unwrap();
        }
        tcp.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
        // The connection closes here without a `Connection: close` header.
    };
    for _ in 0..3 {
        let (sent, ()) = tokio::join!(post_to(&sender, "http://shop.example/", &idle), answer_once());
        assert_eq!(sent.unwrap(), StatusCode::NO_CONTENT);
    }
}

/// A network in which names are public, and only the proxy can be reached.
#[derive(Debug)]
struct BehindProxy;

#[async_trait::async_trait]
impl WebhookNetwork for BehindProxy {
    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        Ok(vec![(if host == "internal.example" { [10, 0, 0, 1] } else { [11, 0, 0, 1] }, port).into()])
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<Box<dyn ByteStream>> {
        assert!(address.ip().is_loopback(), "the proxy was bypassed");
        SystemNetwork.connect(address).await
    }
}

#[tokio::test]
async fn only_allowed_destinations_reach_the_egress_proxy_and_only_with_tls_by_name() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let ((address, mut got), listener) = (receiver().await, TcpListener::bind("127.0.0.1:0").await.unwrap());
    let proxy = format!("http://me:p%40ss@{}", listener.local_addr().unwrap()).parse().unwrap();
    let allowed = AllowedNetworks(vec!["11.0.0.0/8".parse().unwrap()]);
    let sender = Sender::new(allowed, None, Arc::new(BehindProxy)).unwrap().through(Some(proxy));
    let serve = tokio::spawn(async move {
        let mut heads = Vec::new();
        for status in ["403 Forbidden", "200 OK"] {
            let ((mut client, _), mut head) = (listener.accept().await.unwrap(), String::new());
            while !head.ends_with("\r\n\r\n") {
                head.push(client.read_u8().await.unwrap().into());
            }
            heads.push(head);
            client.write_all(format!("HTTP/1.1 {status}\r\n\r\n").as_bytes()).await.unwrap();
            let mut server = TcpStream::connect(address).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
        heads
    });
    let idle = ConnectionPool::default();
    let error = async |url| post_to(&sender, url, &idle).await.unwrap_err().error;
    assert!(error("https://internal.example/hook").await.contains("not a public address"));
    assert!(error("https://shop.example/hook").await.contains("webhooks.proxy: it answered 403"));
    assert_eq!(post_to(&sender, "http://shop.example/hook", &idle).await.unwrap(), StatusCode::OK);
    assert!(got.recv().await.is_some());
    let heads = serve.await.unwrap();
    assert!(heads[0].starts_with("CONNECT shop.example:443 ") && heads[0].contains("Basic bWU6cEBzcw=="));
    assert!(heads[1].starts_with("CONNECT 11.0.0.1:80 "), "{heads:?}");
}
