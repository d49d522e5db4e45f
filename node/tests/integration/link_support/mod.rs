//! A scripted LND over real gRPC and TLS, with just enough behaviour to test the links' transport. Like LND, it
//! withholds the response headers of an interceptor stream until the first HTLC, refuses a second interceptor
//! immediately, and presents a self-signed certificate that is marked as a CA.

#![allow(dead_code, unreachable_pub, reason = "each test binary uses a part of it")]
#![allow(clippy::unwrap_used, clippy::panic, missing_docs, reason = "a test's support may panic like a test")]

pub mod payments;

use futures::Stream;
use mux_proto::chainrpc::{BlockEpoch, chain_notifier_server as chain};
use mux_proto::lnrpc::lightning_server::{Lightning, LightningServer};
use mux_proto::lnrpc::state_server::{State as StateService, StateServer};
use mux_proto::lnrpc::{self, GetInfoResponse, LookupHtlcResolutionResponse, WalletState};
use mux_proto::routerrpc::router_server::{Router, RouterServer};
use mux_proto::routerrpc::{self, ForwardHtlcInterceptRequest, ForwardHtlcInterceptResponse, HtlcEvent};
use mux_raft::machine::model::FrontNodePolicy;
use mux_raft::types::NodePubkey;
use muxd::link::LinksConfig;
use muxd::lnd::{EndpointConfig, FrontNodeConfig};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::net::TcpListener;
use tokio::sync::{broadcast, mpsc};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::{BroadcastStream, TcpListenerStream};
use tonic::transport::{Identity, Server, ServerTlsConfig};
use tonic::{Request, Response, Status, Streaming};

/// The macaroon that the fake LND accepts.
pub const MACAROON: &[u8] = b"\x02 a macaroon that permits every call";

/// A macaroon that permits everything except the interceptor.
pub const NARROW_MACAROON: &[u8] = b"\x02 a macaroon that lacks one permission";

/// The public key of the fake LND.
pub const NODE: NodePubkey = NodePubkey([2; 33]);

/// Test certificates expire one day from now, or expired one day ago.
const DAY: Duration = Duration::from_secs(86_400);

/// Timeout for every wait in a test.
pub const PATIENCE: Duration = Duration::from_secs(20);

/// The flow-control window of a stream. It is smaller than LND's 64 KiB, so that a few responses fill it.
pub const ANSWERS_WINDOW_BYTES: u32 = 1_024;

type RpcResult<T> = Result<Response<T>, Status>;
type BoxStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The behaviour and recorded calls of the fake LND. A test can change it at any time.
#[derive(Default)]
pub struct FakeLndState {
    pub info: GetInfoResponse,
    pub wallet: WalletState,
    /// Whether [`MACAROON`] is rejected.
    pub is_revoked: bool,
    /// Whether another client holds the interceptor slot.
    pub slot_taken: bool,
    /// Whether `GetInfo` calls block.
    pub info_withheld: bool,
    pub infos_asked: usize,
    /// Whether `ListChannels` calls block.
    pub channels_withheld: bool,
    /// Whether `LookupHtlcResolution` calls block.
    pub lookups_withheld: bool,
    pub lookups_asked: usize,
    /// Whether interceptor responses are left unread. The client can then send at most [`ANSWERS_WINDOW_BYTES`].
    pub answers_unread: bool,
    /// The sender for HTLCs on the interceptor stream. Dropping it ends the stream.
    pub offers: Option<mpsc::UnboundedSender<Result<ForwardHtlcInterceptRequest, Status>>>,
    /// All interceptor responses received so far.
    pub answers: Vec<ForwardHtlcInterceptResponse>,
    pub streams_opened: usize,
    pub streams_refused: usize,
    /// The results of `LookupHtlcResolution`, by channel and HTLC index.
    pub records: BTreeMap<(u64, u64), LookupHtlcResolutionResponse>,
    pub channels: Vec<lnrpc::Channel>,
    /// The intercepted HTLCs that `ListChannels` reports as pending. Their channels are reported as active, unless
    /// `channels` overrides them.
    pub pending: BTreeMap<(u64, u64), lnrpc::Htlc>,
}

/// A fake LND node with one or more listeners.
#[derive(Clone)]
pub struct FakeLnd {
    pub script: Arc<Mutex<FakeLndState>>,
    pub events: broadcast::Sender<HtlcEvent>,
    pub blocks: broadcast::Sender<BlockEpoch>,
}

/// One listening socket of a fake LND.
pub struct Listener {
    pub address: SocketAddr,
    pub cert: PathBuf,
    /// A dedicated runtime. Dropping it closes every connection, as a crash would.
    runtime: Option<tokio::runtime::Runtime>,
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl FakeLnd {
    pub fn new(height: u32) -> Self {
        let info = GetInfoResponse {
            identity_pubkey: NODE.to_string(),
            block_height: height,
            block_hash: "ab".repeat(32),
            synced_to_chain: true,
            version: "0.21.2-beta commit=v0.21.2-beta".into(),
            chains: vec![lnrpc::Chain { chain: "bitcoin".into(), network: "regtest".into() }],
            require_htlc_interceptor: true,
            store_final_htlc_resolutions: true,
            ..GetInfoResponse::default()
        };
        let script = FakeLndState { info, wallet: WalletState::ServerActive, ..FakeLndState::default() };
        let (events, blocks) = (broadcast::Sender::new(1_024), broadcast::Sender::new(16));
        Self { script: Arc::new(Mutex::new(script)), events, blocks }
    }

    /// Listens with a new certificate, written to `name` in `dir`.
    pub async fn listen(&self, dir: &Path, name: &str) -> Listener {
        self.listen_at(dir, name, SocketAddr::from(([127, 0, 0, 1], 0))).await
    }

    pub async fn listen_at(&self, dir: &Path, name: &str, address: SocketAddr) -> Listener {
        self.listen_until(dir, name, address, SystemTime::now() + DAY).await
    }

    /// Listens with an expired certificate.
    pub async fn listen_expired(&self, dir: &Path, name: &str) -> Listener {
        self.listen_until(dir, name, SocketAddr::from(([127, 0, 0, 1], 0)), SystemTime::now() - DAY).await
    }

    async fn listen_until(&self, dir: &Path, name: &str, address: SocketAddr, until: SystemTime) -> Listener {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.not_after = until.into();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).unwrap().pem();
        let cert = dir.join(name);
        std::fs::write(&cert, &pem).unwrap();
        let identity = Identity::from_pem(pem, key.serialize_pem());
        let listener = bind(address).await.into_std().unwrap();
        let address = listener.local_addr().unwrap();
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let services = Server::builder()
            // Limit only the stream window, not the connection window, so that other calls continue.
            .initial_stream_window_size(ANSWERS_WINDOW_BYTES)
            .tls_config(ServerTlsConfig::new().identity(identity))
            .unwrap()
            .add_service(LightningServer::new(self.clone()))
            .add_service(RouterServer::new(self.clone()))
            .add_service(StateServer::new(self.clone()))
            .add_service(chain::ChainNotifierServer::new(self.clone()));
        runtime.spawn(async move {
            let listener = TcpListener::from_std(listener).unwrap();
            services.serve_with_incoming(TcpListenerStream::new(listener)).await
        });
        Listener { address, cert, runtime: Some(runtime) }
    }

    /// Sends an HTLC to the client that holds the stream.
    pub fn offer(&self, request: ForwardHtlcInterceptRequest) {
        let mut script = self.script.lock();
        let key = request.incoming_circuit_key.unwrap();
        let htlc = lnrpc::Htlc {
            incoming: true,
            locked_in: true,
            hash_lock: request.payment_hash.clone(),
            htlc_index: key.htlc_id,
            ..lnrpc::Htlc::default()
        };
        script.pending.insert((key.chan_id, key.htlc_id), htlc);
        script.offers.as_ref().expect("a client holds the stream").send(Ok(request)).unwrap();
    }

    /// Replays an HTLC that is no longer pending.
    pub fn offer_ghost(&self, request: ForwardHtlcInterceptRequest) {
        let key = request.incoming_circuit_key.unwrap();
        // Hold the lock until the HTLC is removed from `pending`, so that `ListChannels` never reports it.
        let mut script = self.script.lock();
        script.offers.as_ref().expect("a client holds the stream").send(Ok(request)).unwrap();
        script.pending.remove(&(key.chan_id, key.htlc_id));
    }

    /// Ends the stream with the error that LND returns for an invalid response.
    pub fn kill_stream(&self) {
        let offers = self.script.lock().offers.take();
        let _ =
            offers.unwrap().send(Err(Status::unknown("forward does not exist: (Chan ID=0:0:0, HTLC ID=0)")));
    }

    pub fn is_held(&self) -> bool {
        self.script.lock().offers.is_some()
    }

    /// Returns the HTLC index and action of each response so far.
    pub fn actions(&self) -> Vec<(u64, routerrpc::ResolveHoldForwardAction)> {
        let script = self.script.lock();
        script
            .answers
            .iter()
            .map(|answer| (answer.incoming_circuit_key.unwrap().htlc_id, answer.action()))
            .collect()
    }

    fn check<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let given = request.metadata().get("macaroon").and_then(|value| hex::decode(value.as_bytes()).ok());
        let is_revoked = self.script.lock().is_revoked;
        match given {
            None => Err(Status::unknown("expected 1 macaroon, got 0")),
            Some(value) if value == NARROW_MACAROON || (value == MACAROON && !is_revoked) => {
                match self.script.lock().wallet {
                    WalletState::ServerActive | WalletState::RpcActive => Ok(()),
                    _ => Err(Status::unknown("waiting to start, RPC services not available")),
                }
            }
            Some(_) => Err(Status::unknown("verification failed: signature mismatch")),
        }
    }
}

/// Returns the configuration of a link to these listeners. Writes [`MACAROON`] to `dir` unless it has a macaroon.
pub fn links_config(dir: &Path, listeners: &[&Listener]) -> LinksConfig {
    let macaroon = dir.join("macaroon");
    if !macaroon.exists() {
        std::fs::write(&macaroon, MACAROON).unwrap();
    }
    let endpoint =
        |at: &&Listener| EndpointConfig { address: at.address.to_string(), tls_cert: at.cert.clone().into() };
    let front = FrontNodeConfig {
        node: NODE,
        alias: "fake".into(),
        endpoints: listeners.iter().map(endpoint).collect(),
        macaroon,
        zone: String::new(),
        policy: FrontNodePolicy { scid: payments::SCID, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 },
    };
    LinksConfig { front_nodes: vec![front], network: "regtest".into(), ..LinksConfig::default() }
}

/// Binds the address with retries, because a recently used port may not be free yet.
async fn bind(address: SocketAddr) -> TcpListener {
    let deadline = tokio::time::Instant::now() + PATIENCE;
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return listener,
            Err(error) => assert!(tokio::time::Instant::now() < deadline, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Waits until `condition` is true, and panics after [`PATIENCE`].
pub async fn until(what: &str, condition: impl Fn() -> bool) {
    let deadline = tokio::time::Instant::now() + PATIENCE;
    while !condition() {
        assert!(tokio::time::Instant::now() < deadline, "timed out: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tonic::async_trait]
impl StateService for FakeLnd {
    type SubscribeStateStream = BoxStream<lnrpc::SubscribeStateResponse>;

    async fn subscribe_state(
        &self,
        _: Request<lnrpc::SubscribeStateRequest>,
    ) -> RpcResult<Self::SubscribeStateStream> {
        Err(Status::unimplemented("not scripted"))
    }

    async fn get_state(&self, _: Request<lnrpc::GetStateRequest>) -> RpcResult<lnrpc::GetStateResponse> {
        Ok(Response::new(lnrpc::GetStateResponse { state: self.script.lock().wallet.into() }))
    }
}

#[tonic::async_trait]
impl chain::ChainNotifier for FakeLnd {
    type RegisterBlockEpochNtfnStream = BoxStream<BlockEpoch>;

    async fn register_block_epoch_ntfn(
        &self,
        request: Request<BlockEpoch>,
    ) -> RpcResult<Self::RegisterBlockEpochNtfnStream> {
        self.check(&request)?;
        let info = self.script.lock().info.clone();
        // All bytes of the hash are equal, so the byte order does not matter.
        let tip =
            BlockEpoch { height: info.block_height, hash: hex::decode(&info.block_hash).unwrap().into() };
        let later = BroadcastStream::new(self.blocks.subscribe()).filter_map(Result::ok);
        Ok(Response::new(Box::pin(tokio_stream::once(tip).chain(later).map(Ok))))
    }
}

#[tonic::async_trait]
impl Router for FakeLnd {
    type HtlcInterceptorStream = BoxStream<ForwardHtlcInterceptRequest>;
    type SubscribeHtlcEventsStream = BoxStream<HtlcEvent>;

    async fn htlc_interceptor(
        &self,
        request: Request<Streaming<ForwardHtlcInterceptResponse>>,
    ) -> RpcResult<Self::HtlcInterceptorStream> {
        self.check(&request)?;
        if request.metadata().get("macaroon").unwrap().as_bytes() == hex::encode(NARROW_MACAROON).as_bytes() {
            return Err(Status::unknown("permission denied"));
        }
        let (offers, mut offered) = mpsc::unbounded_channel();
        let number = {
            let mut script = self.script.lock();
            if script.slot_taken || script.offers.is_some() {
                script.streams_refused += 1;
                return Err(Status::unknown("interceptor already exists"));
            }
            script.streams_opened += 1;
            script.offers = Some(offers);
            script.streams_opened
        };
        let mut answers = request.into_inner();
        let script = Arc::clone(&self.script);
        tokio::spawn(async move {
            loop {
                while script.lock().answers_unread {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                let Ok(Some(answer)) = answers.message().await else { break };
                script.lock().answers.push(answer);
            }
            let mut script = script.lock();
            if script.streams_opened == number {
                script.offers = None;
            }
        });
        // Like LND, send the response headers only with the first HTLC.
        let first = offered.recv().await.ok_or_else(|| Status::unavailable("EOF"))?;
        let rest = futures::stream::unfold(offered, |mut offered| async {
            offered.recv().await.map(|request| (request, offered))
        });
        Ok(Response::new(Box::pin(tokio_stream::once(first).chain(rest))))
    }

    async fn subscribe_htlc_events(
        &self,
        request: Request<routerrpc::SubscribeHtlcEventsRequest>,
    ) -> RpcResult<Self::SubscribeHtlcEventsStream> {
        self.check(&request)?;
        let first = HtlcEvent {
            event: Some(routerrpc::htlc_event::Event::SubscribedEvent(routerrpc::SubscribedEvent {})),
            ..HtlcEvent::default()
        };
        let later = BroadcastStream::new(self.events.subscribe()).filter_map(Result::ok);
        Ok(Response::new(Box::pin(tokio_stream::once(first).chain(later).map(Ok))))
    }
}

#[tonic::async_trait]
impl Lightning for FakeLnd {
    type SubscribeChannelEventsStream = BoxStream<lnrpc::ChannelEventUpdate>;
    type CloseChannelStream = BoxStream<lnrpc::CloseStatusUpdate>;

    async fn get_info(&self, request: Request<lnrpc::GetInfoRequest>) -> RpcResult<GetInfoResponse> {
        self.check(&request)?;
        self.script.lock().infos_asked += 1;
        while self.script.lock().info_withheld {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(Response::new(self.script.lock().info.clone()))
    }

    async fn check_macaroon_permissions(
        &self,
        _request: Request<lnrpc::CheckMacPermRequest>,
    ) -> RpcResult<lnrpc::CheckMacPermResponse> {
        Err(Status::unimplemented("no link asks for it"))
    }

    async fn list_macaroon_i_ds(
        &self,
        _request: Request<lnrpc::ListMacaroonIDsRequest>,
    ) -> RpcResult<lnrpc::ListMacaroonIDsResponse> {
        Err(Status::unimplemented("no link asks for it"))
    }

    async fn list_channels(
        &self,
        request: Request<lnrpc::ListChannelsRequest>,
    ) -> RpcResult<lnrpc::ListChannelsResponse> {
        self.check(&request)?;
        while self.script.lock().channels_withheld {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let script = self.script.lock();
        let mut channels = script.channels.clone();
        for ((chan_id, _), htlc) in &script.pending {
            if !channels.iter().any(|channel| channel.chan_id == *chan_id) {
                channels.push(lnrpc::Channel { chan_id: *chan_id, active: true, ..Default::default() });
            }
            let channel = channels.iter_mut().find(|channel| channel.chan_id == *chan_id).unwrap();
            if !channel.pending_htlcs.iter().any(|known| known.htlc_index == htlc.htlc_index) {
                channel.pending_htlcs.push(htlc.clone());
            }
        }
        Ok(Response::new(lnrpc::ListChannelsResponse { channels }))
    }

    async fn get_chan_info(&self, _: Request<lnrpc::ChanInfoRequest>) -> RpcResult<lnrpc::ChannelEdge> {
        Err(Status::not_found("edge not found"))
    }

    async fn subscribe_channel_events(
        &self,
        request: Request<lnrpc::ChannelEventSubscription>,
    ) -> RpcResult<Self::SubscribeChannelEventsStream> {
        self.check(&request)?;
        std::future::pending().await
    }

    async fn lookup_htlc_resolution(
        &self,
        request: Request<lnrpc::LookupHtlcResolutionRequest>,
    ) -> RpcResult<LookupHtlcResolutionResponse> {
        self.check(&request)?;
        self.script.lock().lookups_asked += 1;
        while self.script.lock().lookups_withheld {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let request = request.into_inner();
        let record = self.script.lock().records.get(&(request.chan_id, request.htlc_index)).copied();
        record.map(Response::new).ok_or_else(|| Status::not_found("htlc unknown"))
    }

    async fn pending_channels(
        &self,
        _: Request<lnrpc::PendingChannelsRequest>,
    ) -> RpcResult<lnrpc::PendingChannelsResponse> {
        Ok(Response::new(lnrpc::PendingChannelsResponse::default()))
    }

    async fn closed_channels(
        &self,
        _: Request<lnrpc::ClosedChannelsRequest>,
    ) -> RpcResult<lnrpc::ClosedChannelsResponse> {
        Ok(Response::new(lnrpc::ClosedChannelsResponse::default()))
    }

    async fn close_channel(
        &self,
        _: Request<lnrpc::CloseChannelRequest>,
    ) -> RpcResult<Self::CloseChannelStream> {
        Err(Status::unimplemented("not scripted"))
    }
}
