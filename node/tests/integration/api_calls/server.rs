//! A test server with a replica's real API, but without Raft and LND.

#![allow(dead_code)] // Not every test binary uses all helpers.

use http_body_util::BodyExt as _;
use hyper_util::rt::TokioIo;
use lightning_invoice::{Description, SignedRawBolt11Invoice, TaggedField};
use mux_proto::invoicesrpc::invoices_client::InvoicesClient;
use mux_proto::lnmux::service_client::ServiceClient;
use mux_proto::lnrpc::lightning_client::LightningClient;
use mux_proto::mux::v1::cluster_service_client::ClusterServiceClient;
use mux_proto::mux::v1::invoice_service_client::InvoiceServiceClient;
use mux_proto::mux::v1::{AddInvoiceRequest, AddInvoiceResponse, GetInvoiceRequest, Invoice};
use mux_raft::clock::Clock;
use mux_raft::consensus::Consensus;
use mux_raft::local::LocalConsensus;
use mux_raft::machine::command::{ChainTip, Command, FinalOutcome, HtlcFinal, NewInvoice, ProposedHtlc};
use mux_raft::machine::model::{FrontNodePolicy, Settings};
use mux_raft::machine::{Reply, RequestId, State};
use mux_raft::types::{BlockHeight, Msat, NodePubkey, PaymentHash};
use muxd_access::macaroon::Admission;
use muxd_api::handlers::{ApiConfig, Context, DrainOrder, DrainReport};
use muxd_api::rest::Origins;
use muxd_lightning::invoice;
use muxd_lightning::keys::{ClusterKeys, ClusterSeed, Network};
use muxd_replica::NodeWiring;
use muxd_replica::config::Lnurl;
use muxd_replica::lnurl::{self, Issuer, Payees};
use muxd_replica::macaroon::Bakery;
use muxd_replica::webhook::{self, AllowedNetworks, Sender, SystemNetwork};
use muxd_server::server::{ApiRoutes, ApiServer, ApiTls};
use muxd_setup::config::Invoices;
use muxd_setup::init::{ClusterFiles, ClusterPlan, write_cluster};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use secp256k1::SECP256K1;
use sha2::{Digest as _, Sha256};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};
use tonic::{Code, Request, Status};
use tower::ServiceExt as _;

pub(crate) const NOW_MS: u64 = 1_700_000_000_000;
pub(crate) const HEIGHT: BlockHeight = 800_000;
pub(crate) const EXPIRY: BlockHeight = HEIGHT + 160;

/// A timeout that only a hanging test reaches.
pub(crate) const DEADLINE: Duration = Duration::from_secs(20);

struct FixedClock;

/// The id of a revoked root key.
pub(crate) const REVOKED_KEY: u64 = 13;

impl Clock for FixedClock {
    fn wall_ms(&self) -> u64 {
        NOW_MS
    }

    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }
}

/// A gRPC interceptor that adds the macaroon to each request.
#[derive(Clone)]
pub(crate) struct Bearer(pub(crate) MetadataValue<Ascii>);

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, tonic::Status> {
        request.metadata_mut().insert("macaroon", self.0.clone());
        Ok(request)
    }
}

pub(crate) type AuthenticatedChannel = InterceptedService<Channel, Bearer>;

pub(crate) struct Server {
    pub(crate) consensus: Arc<LocalConsensus>,
    pub(crate) keys: Arc<ClusterKeys>,
    pub(crate) files: ClusterFiles,
    pub(crate) address: SocketAddr,
    pub(crate) routes: ApiRoutes,
    pub(crate) api: ApiServer,
    pub(crate) streams: CancellationToken,
    pub(crate) context: Arc<Context>,
    payees: Payees,
    bearer: Bearer,
    _dir: tempfile::TempDir,
}

/// One replica's API on a free port.
pub(crate) struct ReplicaApi {
    context: Arc<Context>,
    routes: ApiRoutes,
    pub(crate) api: ApiServer,
    pub(crate) streams: CancellationToken,
}

impl ReplicaApi {
    pub(crate) async fn start(
        files: &ClusterFiles,
        keys: &Arc<ClusterKeys>,
        consensus: Arc<dyn Consensus>,
        return_preimage: bool,
        payees: Payees,
    ) -> Self {
        let dir = files.replicas[0].dir.clone();
        let tls = ApiTls::read(&dir.join("api.pem"), &dir.join("api.key")).unwrap();
        let config = ApiConfig {
            cluster_name: "mux".into(),
            cluster_id: keys.cluster_id("mux", Network::Regtest),
            network: Network::Regtest,
            invoices: Invoices::default(),
            return_preimage,
            payees,
            front_nodes: Vec::new(),
            dir,
        };
        let streams = CancellationToken::new();
        let wiring =
            NodeWiring { clock: Arc::new(FixedClock), webhooks: to_loopback(), ..NodeWiring::default() };
        let context =
            Context::new(config, consensus, Arc::clone(keys), Arc::new(Vec::new), wiring, streams.clone());
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let is_revoked = Arc::new(|id| id == REVOKED_KEY);
        let admission = Admission::by_macaroon(Bakery::new(keys), is_revoked, Arc::new(FixedClock));
        let routes = ApiRoutes::new(Arc::clone(&context), admission).await.unwrap();
        let api = ApiServer::start(&routes, listener, &tls, None, 64, Origins::default()).unwrap();
        Self { context, routes, api, streams }
    }
}

/// The options of the test server.
pub(crate) struct ServerOptions {
    pub(crate) front_nodes: u8,
    pub(crate) auto_settle: bool,
    pub(crate) return_preimage: bool,
    /// Whether the server starts with an empty Raft log.
    pub(crate) is_new: bool,
    pub(crate) lnurl: Lnurl,
}

impl Default for ServerOptions {
    fn default() -> Self {
        Self {
            front_nodes: 1,
            auto_settle: false,
            return_preimage: false,
            is_new: false,
            lnurl: Lnurl::default(),
        }
    }
}

impl Server {
    pub(crate) async fn start() -> Self {
        Self::start_with(ServerOptions::default()).await
    }

    pub(crate) async fn start_with(options: ServerOptions) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let files = write_cluster(&ClusterPlan::loopback(dir.path().join("cluster"), 1)).unwrap();
        let keys = Arc::new(ClusterKeys::derive(&ClusterSeed::load(&files.seed).unwrap()));
        let consensus = Arc::new(LocalConsensus::new(1, NOW_MS));
        let (payees, problems) = Payees::of(&options.lnurl);
        assert_eq!(problems, []);
        let ReplicaApi { context, routes, api, streams } = ReplicaApi::start(
            &files,
            &keys,
            Arc::clone(&consensus) as _,
            options.return_preimage,
            payees.clone(),
        )
        .await;
        let macaroon = hex::encode(std::fs::read(&files.admin_macaroon).unwrap());
        let (address, bearer) = (api.address(), Bearer(macaroon.parse().unwrap()));
        let server = Self {
            consensus,
            keys,
            files,
            address,
            routes,
            api,
            streams,
            context,
            payees,
            bearer,
            _dir: dir,
        };
        if options.is_new {
            return server;
        }
        server.run(Command::raise_feature_level());
        server.run(Command::Configure(Settings { auto_settle: options.auto_settle, ..Settings::default() }));
        (1..=options.front_nodes).for_each(|number| server.connect_front_node(number));
        server
    }

    /// Requests an LNURL endpoint and returns its JSON response.
    pub(crate) async fn lnurl(&self, path: &str) -> serde_json::Value {
        let issuer = Arc::clone(&self.context) as Arc<dyn Issuer>;
        let pages = lnurl::router(self.payees.clone(), issuer, Arc::new(FixedClock));
        let request = http::Request::get(path).body(axum::body::Body::empty()).unwrap();
        let answer = pages.oneshot(request).await.unwrap();
        serde_json::from_slice(&answer.into_body().collect().await.unwrap().to_bytes()).unwrap()
    }

    /// Responds to one drain request with `report`, and returns the timeout that the client requested.
    pub(crate) fn drains(&self, report: DrainReport) -> impl Future<Output = Duration> + use<> {
        let mut orders = self.context.drain_orders();
        async move {
            let DrainOrder { timeout, report: to } = orders.recv().await.unwrap();
            to.send(report).unwrap();
            timeout
        }
    }

    /// Opens a TLS connection that offers these ALPN protocols.
    pub(crate) async fn connect(&self, protocols: &[&str]) -> TlsStream<TcpStream> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(&self.files.api_cert).unwrap()).unwrap();
        let provider = Arc::new(mux_raft_io::crypto_provider());
        let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let mut config = config.unwrap().with_root_certificates(roots).with_no_client_auth();
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
        let tcp = TcpStream::connect(self.address).await.unwrap();
        let name = "localhost".try_into().unwrap();
        TlsConnector::from(Arc::new(config)).connect(name, tcp).await.unwrap()
    }

    /// Returns a TLS endpoint that trusts the certificate from `muxd init`.
    fn endpoint(&self) -> Endpoint {
        let cert = Certificate::from_pem(std::fs::read(&self.files.api_cert).unwrap());
        let endpoint = Endpoint::from_shared(format!("https://{}", self.address)).unwrap();
        endpoint.tls_config(ClientTlsConfig::new().ca_certificate(cert)).unwrap()
    }

    pub(crate) async fn channel(&self) -> Channel {
        self.endpoint().connect().await.unwrap()
    }

    /// Returns a client on an existing TCP connection. The TLS handshake starts with the first call.
    pub(crate) fn invoices_over(&self, tcp: TcpStream) -> InvoiceServiceClient<AuthenticatedChannel> {
        let mut tcp = Some(tcp);
        let connector = tower::service_fn(move |_: http::Uri| {
            let once = tcp.take().map(TokioIo::new).ok_or(std::io::ErrorKind::ConnectionRefused);
            async move { once.map_err(std::io::Error::from) }
        });
        let channel = self.endpoint().connect_with_connector_lazy(connector);
        InvoiceServiceClient::with_interceptor(channel, self.bearer.clone())
    }

    /// Returns an authenticated channel, for requests that the generated clients cannot send.
    pub(crate) async fn link(&self) -> AuthenticatedChannel {
        InterceptedService::new(self.channel().await, self.bearer.clone())
    }

    pub(crate) async fn invoices(&self) -> InvoiceServiceClient<AuthenticatedChannel> {
        InvoiceServiceClient::with_interceptor(self.channel().await, self.bearer.clone())
    }

    pub(crate) async fn cluster(&self) -> ClusterServiceClient<AuthenticatedChannel> {
        ClusterServiceClient::with_interceptor(self.channel().await, self.bearer.clone())
    }

    pub(crate) async fn lnmux(&self) -> ServiceClient<AuthenticatedChannel> {
        ServiceClient::with_interceptor(self.channel().await, self.bearer.clone())
    }

    /// Returns a client for `lnrpc.Lightning`.
    pub(crate) async fn lightning(&self) -> LightningClient<AuthenticatedChannel> {
        LightningClient::with_interceptor(self.channel().await, self.bearer.clone())
    }

    /// Returns a client for `invoicesrpc.Invoices`, which handles hold invoices.
    pub(crate) async fn lnd_invoices(&self) -> InvoicesClient<AuthenticatedChannel> {
        InvoicesClient::with_interceptor(self.channel().await, self.bearer.clone())
    }

    pub(crate) async fn add(&self, amount_msat: u64) -> AddInvoiceResponse {
        let request = AddInvoiceRequest { amount_msat, ..Default::default() };
        self.invoices().await.add_invoice(request).await.unwrap().into_inner()
    }

    /// Stores an invoice for 1,000 msat as version 0.10.0 did, with an idempotency key and any description, which comes first.
    pub(crate) fn add_as_0_10_0(&self, description: &str, key: &str) -> invoice::IssuedInvoice {
        let (node, policy) = self.consensus.state().read(|state| {
            state.cluster.front_nodes().map(|front| (front.node, front.policy)).next().unwrap()
        });
        let spec = invoice::InvoiceSpec {
            hash: invoice::InvoiceHash::Stored,
            amount_msat: Msat(1_000),
            description: invoice::InvoiceDescription::Plain(String::new()),
            label: None,
            expiry_s: 3_600,
            min_final_cltv: 80,
            fallback: None,
            hints: vec![invoice::Hint { node, policy }],
        };
        let mut issued =
            invoice::create(&self.keys, Network::Regtest, &spec, NOW_MS / 1_000, &mut rand::rng()).unwrap();
        let (mut raw, ..) = issued.payment_request.parse::<SignedRawBolt11Invoice>().unwrap().into_parts();
        raw.data.tagged_fields[1] =
            TaggedField::Description(Description::new(description.into()).unwrap()).into();
        raw.data.tagged_fields.swap(0, 1);
        let sign =
            |digest: &_| Ok::<_, ()>(SECP256K1.sign_ecdsa_recoverable(digest, self.keys.node_secret()));
        issued.payment_request = raw.sign(sign).unwrap().to_string();
        let invoice::IssuedInvoice { payment_request, hash, secret, terms } = issued.clone();
        let description = description.into();
        let new = NewInvoice { hash, secret, terms, payment_request, description, description_hash: None };
        let request = Sha256::digest(format!("idempotency key v1{key}"))[..16].try_into().unwrap();
        self.consensus.commit(Command::AddInvoice(Box::new(new)), Some(RequestId(request)));
        issued
    }

    /// Adds an invoice for 1,000 msat and pays it with HTLC 1 of front node 1.
    pub(crate) async fn add_and_pay(&self) -> AddInvoiceResponse {
        let made = self.add(1_000).await;
        self.deliver(1, 1, &made.payment_request, 1_000, 1_000);
        made
    }

    /// Waits until the replicated state satisfies `condition`.
    pub(crate) async fn wait_for(&self, condition: impl Fn(&State) -> bool) {
        let mut applied = self.consensus.state().watch();
        while !self.consensus.state().read(&condition) {
            soon(applied.changed()).await.unwrap();
        }
    }

    pub(crate) async fn get(&self, hash: &[u8]) -> Invoice {
        let request = GetInvoiceRequest { hash: hash.to_vec().into(), consistency: 0 };
        self.invoices().await.get_invoice(request).await.unwrap().into_inner().invoice.unwrap()
    }

    /// Commits a command directly, as a link would.
    pub(crate) fn run(&self, command: Command) -> Reply {
        self.consensus.commit(command, None).reply
    }

    pub(crate) fn connect_front_node(&self, number: u8) {
        let node = front_node(number);
        let policy =
            FrontNodePolicy { scid: u64::from(number), fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
        self.run(Command::PutFrontNode { node, alias: format!("n{number}"), policy });
        self.run(Command::AssignLink { node, replica: Some(1) });
        self.run(Command::LinkUp { node, replica: 1, stream: RequestId([number; 16]) });
        self.report(number, Vec::new());
    }

    /// Commits a link's status report. Channel 7, which carries all test HTLCs, is active unless it is in
    /// `inactive_channels`.
    pub(crate) fn report(&self, number: u8, inactive_channels: Vec<u64>) {
        let tip = Some(ChainTip { height: HEIGHT, hash: [1; 32], synced: true });
        self.run(Command::LinkReport { node: front_node(number), session: 1, tip, inactive_channels });
    }

    /// Starts a front node's second session, in which LND replays these HTLCs.
    pub(crate) fn reconnect(&self, number: u8, parts: Vec<ProposedHtlc>) {
        let (node, session) = (front_node(number), 2);
        self.run(Command::LinkUp { node, replica: 1, stream: RequestId([!number; 16]) });
        let tip = Some(ChainTip { height: HEIGHT, hash: [1; 32], synced: true });
        self.run(Command::LinkReport { node, session, tip, inactive_channels: Vec::new() });
        self.run(Command::OfferHtlcs { node, session, offers: parts });
    }

    /// Commits an intercepted HTLC that pays part of an invoice.
    pub(crate) fn deliver(
        &self,
        number: u8,
        htlc_id: u64,
        text: &str,
        part_msat: u64,
        total_msat: u64,
    ) -> Reply {
        let parts = vec![self.part(htlc_id, text, part_msat, total_msat)];
        self.run(Command::OfferHtlcs { node: front_node(number), session: 1, offers: parts })
    }

    /// Builds an HTLC on channel 7 for this payment request.
    pub(crate) fn part(&self, htlc_id: u64, text: &str, part_msat: u64, total_msat: u64) -> ProposedHtlc {
        let own = invoice::parse(&self.keys, Network::Regtest, text).unwrap();
        ProposedHtlc {
            chan_id: 7,
            htlc_id,
            hash: own.hash,
            secret: own.secret,
            terms: own.terms,
            total_msat: Msat(total_msat),
            outgoing_amount_msat: Msat(part_msat),
            incoming_amount_msat: Msat(part_msat),
            outgoing_expiry: EXPIRY - 80,
            incoming_expiry: EXPIRY,
            auto_fail_height: EXPIRY - 19,
            on_chain: false,
        }
    }

    /// Commits the final resolution of an HTLC on channel 7.
    pub(crate) fn finish(&self, number: u8, htlc_id: u64, outcome: FinalOutcome) {
        let finals = vec![HtlcFinal { chan_id: 7, htlc_id, outcome }];
        self.run(Command::HtlcFinals { node: front_node(number), finals });
    }
}

/// Returns a webhook setup that allows loopback, where the test receivers listen.
fn to_loopback() -> webhook::WebhookConfig {
    let allowed = AllowedNetworks(vec!["127.0.0.1".parse().unwrap()]);
    let sender = Sender::new(allowed, None, Arc::new(SystemNetwork)).unwrap();
    webhook::WebhookConfig { sender: Arc::new(sender), ..webhook::WebhookConfig::default() }
}

pub(crate) fn front_node(number: u8) -> NodePubkey {
    let key = secp256k1::SecretKey::from_slice(&[number; 32]).unwrap();
    NodePubkey(key.public_key(secp256k1::SECP256K1).serialize())
}

/// Returns whether the preimage matches the payment hash.
pub(crate) fn pays(preimage: &[u8], hash: &[u8]) -> bool {
    let preimage = mux_raft::types::Preimage(preimage.try_into().unwrap());
    preimage.payment_hash() == PaymentHash::try_from(hash).unwrap()
}

/// Awaits a future, and fails the test if it hangs.
pub(crate) async fn soon<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, what).await.expect("it takes too long")
}

/// Returns the error that the server sends shortly before the client's `deadline`. Retries if the transport times out
/// first, which can happen on a busy machine.
pub(crate) async fn error_by_deadline<Q: Clone, A: std::fmt::Debug>(
    deadline: Duration,
    message: &Q,
    mut call: impl AsyncFnMut(Request<Q>) -> Result<A, Status>,
) -> Status {
    soon(async {
        loop {
            let mut request = Request::new(message.clone());
            request.set_timeout(deadline);
            let error = call(request).await.expect_err("it cannot be answered in time");
            if !matches!(error.code(), Code::Cancelled | Code::DeadlineExceeded) {
                return error;
            }
        }
    })
    .await
}
