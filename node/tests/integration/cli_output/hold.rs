//! Tests `muxcli invoice hold` and other invoice options, mostly against a mock server that
//! records its requests.

use super::server::{Server, ServerOptions};
use super::{assert_golden, assert_stderr, bare, muxcli, run, succeeded, text};
use lightning_invoice::{Currency, InvoiceBuilder, PaymentSecret};
use mux_proto::mux::v1 as proto;
use mux_proto::mux::v1::invoice_service_server::{InvoiceService, InvoiceServiceServer};
use mux_raft::types::Preimage;
use parking_lot::Mutex;
use std::path::PathBuf;
use std::process::Output;
use std::sync::Arc;
use std::time::Duration;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::transport::{Identity, ServerTlsConfig};
use tonic::{Request, Response, Status};

type RpcResult<T> = Result<Response<T>, Status>;

#[derive(Default)]
struct RecordedRequests {
    adds: Vec<proto::AddInvoiceRequest>,
    settles: Vec<proto::SettleInvoiceRequest>,
}

#[derive(Clone)]
struct MockInvoiceService {
    asked: Arc<Mutex<RecordedRequests>>,
}

fn payment_request(hash: [u8; 32], fallback: bool) -> String {
    let key = secp256k1::SecretKey::from_slice(&[1; 32]).unwrap();
    let hash = bitcoin::hashes::Hash::from_byte_array(hash);
    let builder = InvoiceBuilder::new(Currency::Regtest)
        .description("tea".into())
        .amount_milli_satoshis(5_000)
        .payment_hash(hash)
        .payment_secret(PaymentSecret([2; 32]))
        .duration_since_epoch(Duration::from_secs(1_700_000_000))
        .min_final_cltv_expiry_delta(80);
    let fallbacks = fallback
        .then_some(lightning_invoice::Fallback::PubKeyHash(bitcoin::hashes::Hash::from_byte_array([3; 20])));
    let builder = fallbacks.into_iter().fold(builder, InvoiceBuilder::fallback);
    builder
        .build_signed(|digest| secp256k1::SECP256K1.sign_ecdsa_recoverable(digest, &key))
        .unwrap()
        .to_string()
}

#[tonic::async_trait]
impl InvoiceService for MockInvoiceService {
    async fn add_invoice(
        &self,
        request: Request<proto::AddInvoiceRequest>,
    ) -> RpcResult<proto::AddInvoiceResponse> {
        let request = request.into_inner();
        let given = [&request.payment_hash, &request.preimage].into_iter().find(|bytes| !bytes.is_empty());
        let hash = match given {
            Some(bytes) if request.preimage.is_empty() => bytes.as_ref().try_into().unwrap(),
            Some(bytes) => Preimage(bytes.as_ref().try_into().unwrap()).payment_hash().0,
            _ => [9; 32],
        };
        let has_fallback = !request.fallback_address.is_empty();
        self.asked.lock().adds.push(request);
        Ok(Response::new(proto::AddInvoiceResponse {
            hash: hash.to_vec().into(),
            payment_request: payment_request(hash, has_fallback),
            add_index: 1,
            expires_at_ms: 1_700_003_600_000,
            ..Default::default()
        }))
    }

    async fn settle_invoice(
        &self,
        request: Request<proto::SettleInvoiceRequest>,
    ) -> RpcResult<proto::SettleInvoiceResponse> {
        self.asked.lock().settles.push(request.into_inner());
        Ok(Response::new(proto::SettleInvoiceResponse { decision_index: 1 }))
    }

    async fn cancel_invoice(
        &self,
        _: Request<proto::CancelInvoiceRequest>,
    ) -> RpcResult<proto::CancelInvoiceResponse> {
        Ok(Response::new(Default::default()))
    }

    async fn get_invoice(
        &self,
        _: Request<proto::GetInvoiceRequest>,
    ) -> RpcResult<proto::GetInvoiceResponse> {
        Err(Status::not_found("none"))
    }

    async fn list_invoices(
        &self,
        _: Request<proto::ListInvoicesRequest>,
    ) -> RpcResult<proto::ListInvoicesResponse> {
        Ok(Response::new(Default::default()))
    }

    type SubscribeEventsStream = ReceiverStream<Result<proto::SubscribeEventsResponse, Status>>;

    async fn subscribe_events(
        &self,
        _: Request<proto::SubscribeEventsRequest>,
    ) -> RpcResult<Self::SubscribeEventsStream> {
        Err(Status::unimplemented("none"))
    }
}

/// A running [`MockInvoiceService`].
struct MockServer {
    asked: Arc<Mutex<RecordedRequests>>,
    address: String,
    cert: PathBuf,
    _dir: tempfile::TempDir,
}

impl MockServer {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let cert = dir.path().join("api.pem");
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        std::fs::write(&cert, made.cert.pem()).unwrap();
        let identity = Identity::from_pem(made.cert.pem(), made.signing_key.serialize_pem());
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mock = MockInvoiceService { asked: Arc::default() };
        let asked = Arc::clone(&mock.asked);
        let mut server = tonic::transport::Server::builder()
            .tls_config(ServerTlsConfig::new().identity(identity))
            .unwrap();
        let serving = server.add_service(InvoiceServiceServer::new(mock));
        // The task stops with the test's runtime.
        tokio::spawn(serving.serve_with_incoming(TcpListenerStream::new(listener)));
        Self { asked, address, cert, _dir: dir }
    }

    async fn muxcli(&self, arguments: &[&str]) -> Output {
        let mut command = bare(arguments);
        command.arg("--rpc").arg(&self.address).arg("--tls-cert").arg(&self.cert);
        run(command).await
    }
}

#[tokio::test]
async fn a_hold_invoice_comes_with_a_preimage_that_settles_it() {
    let mock = MockServer::start().await;
    let made = mock.muxcli(&["invoice", "hold", "5sat", "-d", "tea", "--json"]).await;
    assert_stderr(&made, "keep the preimage");
    let shown: serde_json::Value = serde_json::from_slice(&made.stdout).unwrap();
    let [hash, preimage] = ["hash", "preimage"].map(|name| shown[name].as_str().unwrap().to_owned());
    let bytes: [u8; 32] = hex::decode(&preimage).unwrap().try_into().unwrap();
    assert_eq!(Preimage(bytes).payment_hash().to_string(), hash);
    let request = mock.asked.lock().adds.pop().unwrap();
    assert_eq!(hex::encode(&request.payment_hash), hash);
    assert!(request.preimage.is_empty(), "nobody else has it");
    assert!(!request.idempotency_key.is_empty());

    for arguments in [vec!["--preimage", &preimage], vec![&hash, "--preimage", &preimage]] {
        succeeded(mock.muxcli(&[&["invoice", "settle"], &arguments[..]].concat()).await);
        let request = mock.asked.lock().settles.pop().unwrap();
        assert_eq!(
            (hex::encode(&request.hash), hex::encode(&request.preimage)),
            (hash.clone(), preimage.clone())
        );
    }
    let other = "00".repeat(32);
    let wrong = mock.muxcli(&["invoice", "settle", &other, "--preimage", &preimage]).await;
    assert!(wrong.status.code() == Some(2) && text(&wrong.stderr).contains("has the payment hash"));
    let short = mock.muxcli(&["invoice", "settle", "--preimage", &preimage[1..]]).await;
    assert_eq!(short.status.code(), Some(2));
    assert!(!text(&short.stderr).contains(&preimage[1..]), "{}", text(&short.stderr));
    assert!(mock.asked.lock().settles.is_empty());
}

#[tokio::test]
async fn a_paid_hold_invoice_stays_accepted_until_it_is_settled_with_the_preimage() {
    let server = Server::start_with(ServerOptions { auto_settle: true, ..Default::default() }).await;
    let json = async |arguments: &[&str]| {
        let output = muxcli(&server, &[arguments, &["--json"]].concat()).await;
        assert!(output.status.success(), "{arguments:?}: {}", text(&output.stderr));
        serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap()
    };
    let word = |shown: &serde_json::Value, name: &str| shown[name].as_str().unwrap().to_owned();
    let held = json(&["invoice", "hold", "5sat"]).await;
    let given = json(&["invoice", "add", "5sat", "--preimage", &"07".repeat(32)]).await;
    let (hash, preimage) = (word(&held, "hash"), word(&held, "preimage"));
    server.deliver(1, 1, &word(&held, "payment_request"), 5_000, 5_000);
    server.deliver(1, 2, &word(&given, "payment_request"), 5_000, 5_000);
    let shown = json(&["invoice", "show", &word(&given, "hash")]).await;
    assert_eq!(word(&shown, "state"), "settling", "the cluster has the preimage");
    let shown = json(&["invoice", "show", &hash]).await;
    assert_eq!(word(&shown, "state"), "accepted");
    assert!(
        shown["settle_deadline_height"].as_u64() > Some(0) && shown["settle_deadline_ms"].as_u64() > Some(0)
    );
    for wrong in [vec![&hash[..]], vec![&hash, "--set", &"01".repeat(32), "--preimage", &preimage]] {
        let refused = muxcli(&server, &[&["invoice", "settle"], &wrong[..]].concat()).await;
        assert_eq!(refused.status.code(), Some(1), "{wrong:?}");
    }
    for _ in 0..2 {
        json(&["invoice", "settle", "--preimage", &preimage]).await;
    }
    assert_eq!(word(&json(&["invoice", "show", &hash]).await, "preimage"), preimage);
}

#[tokio::test]
async fn invoice_commands_accept_a_supplied_hash_or_preimage() {
    let mock = MockServer::start().await;
    let (preimage, hash) = ("07".repeat(32), Preimage([7; 32]).payment_hash().to_string());
    let held = mock.muxcli(&["invoice", "hold", "5sat", "--preimage", &preimage]).await;
    assert_golden("invoice_hold.txt", &held);
    assert!(held.stderr.is_empty(), "who gave it has it: {}", text(&held.stderr));
    assert_golden(
        "invoice_hold.json",
        &mock.muxcli(&["invoice", "hold", "5sat", "--hash", &hash, "--json"]).await,
    );
    let added = mock
        .muxcli(&["invoice", "add", "5sat", "--preimage", &preimage, "--fallback-address", "bcrt1x"])
        .await;
    assert!(added.status.success() && text(&added.stdout).contains(&hash), "{}", text(&added.stderr));
    let asked = std::mem::take(&mut mock.asked.lock().adds);
    let given = |at: usize| (hex::encode(&asked[at].payment_hash), hex::encode(&asked[at].preimage));
    assert_eq!(
        [given(0), given(1), given(2)],
        [(hash.clone(), String::new()), (hash, String::new()), (String::new(), preimage)]
    );
    assert_eq!(asked[2].fallback_address, "bcrt1x");
}
