//! A stranger's LNURL-pay server on loopback. The name in the path selects how it behaves.

use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::{Json, Router, routing::get};
use bitcoin::bech32::{Bech32, Hrp, encode_upper};
use bitcoin::hashes::{Hash as _, sha256};
use lightning_invoice::{Currency, InvoiceBuilder, PaymentSecret};
use mux_testbed::lndsim::payee::{ForeignInvoice, RouteResult};
use parking_lot::Mutex;
use rustls::pki_types::PrivateKeyDer;
use secp256k1::{SECP256K1, SecretKey};
use serde_json::{Value, json};
use std::{collections::HashMap, io, net::SocketAddr, sync::Arc, time::Duration};
use tempfile::NamedTempFile;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Barrier;
use tokio_rustls::{TlsAcceptor, server::TlsStream};

pub(super) struct LnurlServer {
    http: SocketAddr,
    https: SocketAddr,
    certificate: NamedTempFile,
    /// Listens outside the network that the cluster may reach.
    forbidden: std::net::TcpListener,
    issued: Mutex<Vec<ForeignInvoice>>,
    /// The name `race` answers only when three replicas are asking.
    race: Barrier,
}

impl LnurlServer {
    pub(super) async fn start() -> Arc<Self> {
        let plain = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let forbidden = std::net::TcpListener::bind("127.0.0.2:0").unwrap();
        forbidden.set_nonblocking(true).unwrap();
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let certificate = NamedTempFile::new().unwrap();
        std::fs::write(certificate.path(), made.cert.pem()).unwrap();
        let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
        let config = rustls::ServerConfig::builder_with_provider(Arc::new(mux_raft_io::crypto_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![made.cert.der().clone()], key)
            .unwrap();
        let (http, https) = (plain.local_addr().unwrap(), tcp.local_addr().unwrap());
        let (issued, race) = (Mutex::default(), Barrier::new(3));
        let this = Arc::new(Self { http, https, certificate, forbidden, issued, race });
        let router = Router::new()
            .route("/.well-known/lnurlp/{name}", get(terms))
            .route("/invoice/{name}", get(invoice))
            .with_state(Arc::clone(&this));
        let secure = TlsListener { tcp, acceptor: TlsAcceptor::from(Arc::new(config)) };
        tokio::spawn(axum::serve(plain, router.clone()).into_future());
        tokio::spawn(axum::serve(secure, router).into_future());
        this
    }

    /// Returns the file with the certificate of the server's addresses.
    pub(super) fn certificate(&self) -> &std::path::Path {
        self.certificate.path()
    }

    pub(super) fn address(&self, name: &str) -> String {
        format!("{name}@{}", self.https)
    }

    pub(super) fn lnurl(&self, name: &str) -> String {
        encode(&format!("http://{}/.well-known/lnurlp/{name}", self.http))
    }

    /// Returns an LNURL and an address of the listener that the cluster must not reach.
    pub(super) fn forbidden_destinations(&self) -> [String; 2] {
        [encode(&self.forbidden_url()), format!("tips@{}", self.forbidden.local_addr().unwrap())]
    }

    fn forbidden_url(&self) -> String {
        format!("http://{}/", self.forbidden.local_addr().unwrap())
    }

    pub(super) fn was_forbidden_reached(&self) -> bool {
        self.forbidden.accept().is_ok()
    }

    /// Returns the regtest invoices that the server has given out.
    pub(super) fn issued(&self) -> Vec<ForeignInvoice> {
        self.issued.lock().clone()
    }
}

fn encode(url: &str) -> String {
    encode_upper::<Bech32>(Hrp::parse("lnurl").unwrap(), url.as_bytes()).unwrap()
}

async fn terms(State(server): State<Arc<LnurlServer>>, Path(name): Path<String>) -> Response {
    let mut terms = json!({
        "tag": "payRequest",
        "minSendable": 1_000,
        "maxSendable": 5_000_000,
        "metadata": "[[\"text/plain\",\"tips\"]]",
        "callback": format!("http://{}/invoice/{name}?session=1", server.http),
    });
    match name.as_str() {
        "moved" => return Redirect::temporary("/.well-known/lnurlp/tips").into_response(),
        "circle" => return Redirect::temporary("/.well-known/lnurlp/circle").into_response(),
        "forbidden-redirect" => return Redirect::temporary(&server.forbidden_url()).into_response(),
        "forbidden-callback" => terms["callback"] = server.forbidden_url().into(),
        "huge" => terms["metadata"] = "x".repeat(256 << 10).into(),
        "small" => terms["maxSendable"] = 2_000.into(),
        "withdrawal" => terms["tag"] = "withdrawRequest".into(),
        _ => {}
    }
    Json(terms).into_response()
}

async fn invoice(
    State(server): State<Arc<LnurlServer>>,
    Path(name): Path<String>,
    Query(query): Query<HashMap<String, String>>,
) -> Json<Value> {
    let amount_msat: u64 = query["amount"].parse().unwrap();
    let mut invoice = ForeignInvoice::fresh(amount_msat);
    match name.as_str() {
        "closed" => return Json(json!({ "status": "ERROR", "reason": "the account is closed" })),
        "mainnet" => return Json(json!({ "pr": on_mainnet(&invoice) })),
        "greedy" => invoice.amount_msat = Some(amount_msat + 1),
        "any-amount" => invoice.amount_msat = None,
        "first-again" => invoice = server.issued().remove(0),
        "refusing" => invoice.behavior = RouteResult::Refuse.into(),
        "race" => {
            server.race.wait().await;
        }
        _ => {}
    }
    let answer = json!({ "pr": invoice.encode() });
    server.issued.lock().push(invoice);
    Json(answer)
}

fn on_mainnet(invoice: &ForeignInvoice) -> String {
    let key = SecretKey::from_slice(&[7; 32]).unwrap();
    let signed = InvoiceBuilder::new(Currency::Bitcoin)
        .description("tips".to_owned())
        .payment_hash(sha256::Hash::from_byte_array(invoice.hash().0))
        .payment_secret(PaymentSecret(invoice.secret))
        .duration_since_epoch(Duration::from_secs(invoice.created_s))
        .min_final_cltv_expiry_delta(40)
        .amount_milli_satoshis(invoice.amount_msat.unwrap())
        .build_signed(|message| SECP256K1.sign_ecdsa_recoverable(message, &key));
    signed.unwrap().to_string()
}

struct TlsListener {
    tcp: TcpListener,
    acceptor: TlsAcceptor,
}

impl axum::serve::Listener for TlsListener {
    type Io = TlsStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        loop {
            let (stream, address) = self.tcp.accept().await.unwrap();
            if let Ok(stream) = self.acceptor.accept(stream).await {
                return (stream, address);
            }
        }
    }

    fn local_addr(&self) -> io::Result<Self::Addr> {
        self.tcp.local_addr()
    }
}
