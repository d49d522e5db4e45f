//! Everything that a replica calls at an LND. `of_others`: what only a proxy does.

mod blocks;
mod channel_points;
mod of_others;
mod preimages;

pub(super) use channel_points::ChannelPoints;

use super::error::{LndError, Refusal};
use super::gate;
use super::net::LndNet;
use mux_proto::chainrpc::{BlockEpoch, chain_notifier_client::ChainNotifierClient};
use mux_proto::lnrpc::lightning_client::LightningClient;
use mux_proto::lnrpc::state_client::StateClient;
use mux_proto::lnrpc::{
    Channel, ChannelCloseSummary, ChannelEventSubscription, ChannelEventUpdate, ChannelPoint,
    CloseChannelRequest, CloseStatusUpdate, ClosedChannelsRequest, GetInfoRequest, GetInfoResponse,
    GetStateRequest, ListChannelsRequest, LookupHtlcResolutionRequest, LookupHtlcResolutionResponse,
    WalletState,
};
use mux_proto::mux::proxy::v1::seat_service_client::SeatServiceClient;
use mux_proto::mux::proxy::v1::{SitRequest, SitResponse};
use mux_proto::routerrpc::router_client::RouterClient;
use mux_proto::routerrpc::{
    ForwardHtlcInterceptRequest, ForwardHtlcInterceptResponse, HtlcEvent, SubscribeHtlcEventsRequest,
};
use mux_raft::network::PeerChannel;
use mux_raft::types::NodePubkey;
use muxd_common::input::encoded;
use parking_lot::RwLock;
use std::fmt;
use std::future::Future;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio_stream::Stream;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::{Interceptor, interceptor::InterceptedService};
use tonic::{Request, Response, Status, Streaming};

/// In the answers of a proxy: [`ALONE`], [`OTHERS`], [`NO_CLUSTER`] or [`REFUSED`]. In what it passes on to LND: anything.
pub const PROXY: &str = "mux-proxy";

/// The cluster is the only one that it lets intercept.
pub const ALONE: &str = "alone";

/// Others intercept, too.
pub const OTHERS: &str = "others";

/// This listener is another interceptor's.
pub const NO_CLUSTER: &str = "no-cluster";

/// LND does not let it intercept.
pub const REFUSED: &str = "refused";

/// What LND sends on an interceptor stream.
pub type InterceptorStream = Streaming<ForwardHtlcInterceptRequest>;

/// LND's own limit. The lists of channels, open and ever closed, of a busy node are longer than the 4 MiB that
/// gRPC allows by default; without them no end of an HTLC would be found out.
const ANSWER_BYTES_MAX: usize = 200 << 20;

/// How long a call that answers once may take.
const CALL_DEADLINE: Duration = Duration::from_secs(10);

/// How long LND may take for a list of its channels that everything waits for: with a busy database (Postgres) or thousands of
/// channels it takes minutes.
const LIST_DEADLINE: Duration = Duration::from_secs(300);

/// How long LND may take to accept a subscription (its headers come with the first message at the latest).
const SUBSCRIBE_DEADLINE: Duration = Duration::from_secs(20);

/// Puts the macaroon on every call. Clones share it.
#[derive(Clone)]
pub(super) struct Macaroon(Arc<RwLock<MetadataValue<Ascii>>>);

impl Macaroon {
    pub(super) async fn read(net: &dyn LndNet, path: &Path) -> Result<Self, Refusal> {
        let refuse = |reason: String| Refusal::MacaroonFile { path: path.to_owned(), reason };
        let file = net.macaroon(path).await.map_err(|error| refuse(error.to_string()))?;
        let bytes = encoded::macaroon(&file);
        if bytes.is_empty() {
            return Err(refuse("is empty".into()));
        }
        let mut value: MetadataValue<Ascii> =
            hex::encode(bytes).parse().map_err(|_| refuse("does not fit into a header".into()))?;
        value.set_sensitive(true);
        Ok(Self(Arc::new(RwLock::new(value))))
    }
}

impl Interceptor for Macaroon {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request.metadata_mut().insert("macaroon", self.0.read().clone());
        Ok(request)
    }
}

/// What a proxy that stands before LND is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Proxied {
    /// It lets others intercept than the cluster.
    pub(super) serves_others: bool,
}

/// A connection to the active endpoint of a front node. Cheap to clone; all clones share the connection.
#[derive(Clone)]
pub struct LndClient {
    /// Identity and network that the node must have. `None`: whichever it is is right.
    expected: Option<(NodePubkey, String)>,
    endpoint: String,
    channel: PeerChannel,
    macaroon: Macaroon,
    /// LND did not accept the macaroon, for this call or that.
    is_refused: Arc<AtomicBool>,
    proxied: Arc<OnceLock<Proxied>>,
    points: ChannelPoints,
    lightning: LightningClient<InterceptedService<PeerChannel, Macaroon>>,
    router: RouterClient<InterceptedService<PeerChannel, Macaroon>>,
    chain: ChainNotifierClient<InterceptedService<PeerChannel, Macaroon>>,
    seat: SeatServiceClient<InterceptedService<PeerChannel, Macaroon>>,
    state: StateClient<PeerChannel>,
}

impl fmt::Debug for LndClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LndClient")
            .field("expected", &self.expected)
            .field("endpoint", &self.endpoint)
            .finish()
    }
}

impl LndClient {
    /// Around a connection. The node is not checked yet; see [`Self::checked_info`].
    pub(super) fn new(channel: PeerChannel, endpoint: &str, macaroon: Macaroon) -> Self {
        let state = StateClient::new(channel.clone());
        let service = InterceptedService::new(channel.clone(), macaroon.clone());
        Self {
            expected: None,
            endpoint: endpoint.to_owned(),
            channel,
            macaroon,
            is_refused: Arc::default(),
            proxied: Arc::default(),
            points: ChannelPoints::default(),
            lightning: LightningClient::new(service.clone()).max_decoding_message_size(ANSWER_BYTES_MAX),
            router: RouterClient::new(service.clone()),
            chain: ChainNotifierClient::new(service.clone()),
            seat: SeatServiceClient::new(service),
            state,
        }
    }

    /// For the node that has this identity, on this network.
    pub(super) fn expecting(mut self, node: NodePubkey, network: &str) -> Self {
        self.expected = Some((node, network.to_owned()));
        self
    }

    /// `host:port` it is connected to.
    #[must_use]
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// There is a proxy before LND, by which replicas share its interceptor stream.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        self.proxied.get().is_some()
    }

    pub(super) fn proxied(&self) -> Option<Proxied> {
        self.proxied.get().copied()
    }

    /// LND has refused the macaroon, if only for one call.
    pub(super) fn is_refused(&self) -> bool {
        self.is_refused.load(Ordering::Acquire)
    }

    /// From now on all clones use this macaroon, if it is another one and LND takes it. Streams go on.
    pub(super) async fn exchange_macaroon(&self, other: Macaroon) -> bool {
        let value = other.0.read().clone();
        if *self.macaroon.0.read() == value {
            return false;
        }
        let trial = Self::new(self.channel.clone(), &self.endpoint, other);
        let answered = trial.answers().await;
        // It looks at the macaroon first.
        let is_taken = matches!(answered, Ok(()) | Err(LndError::Refused(Refusal::ResolutionsNotStored)));
        if is_taken {
            *self.macaroon.0.write() = value;
            self.is_refused.store(false, Ordering::Release);
        }
        is_taken
    }

    /// LND serves calls. Answered whatever its chain backend does, and without a macaroon.
    ///
    /// # Errors
    /// [`LndError::NotActive`], or why there was no answer.
    pub async fn require_active(&self) -> Result<(), LndError> {
        let mut client = self.state.clone();
        let answer = async {
            let answer = client.get_state(GetStateRequest {}).await?;
            let proxy = answer.metadata().get(PROXY).map(|proxy| proxy.as_bytes().to_vec());
            Ok(Response::new((proxy, answer.into_inner().state())))
        };
        let (proxy, state) = self.once("GetState", answer).await?;
        match proxy {
            Some(kind) if kind == NO_CLUSTER.as_bytes() => {
                return Err(Refusal::InterceptorsPort { endpoint: self.endpoint.clone() }.into());
            }
            Some(kind) if kind == REFUSED.as_bytes() => {
                let reason = "LND refuses the proxy there: its log says why".to_owned();
                return Err(LndError::Unreachable { endpoint: self.endpoint.clone(), reason });
            }
            Some(kind) => {
                self.proxied.get_or_init(|| Proxied { serves_others: kind != ALONE.as_bytes() });
            }
            None => {}
        }
        match state {
            WalletState::RpcActive | WalletState::ServerActive => Ok(()),
            WalletState::NonExisting
            | WalletState::Locked
            | WalletState::Unlocked
            | WalletState::WaitingToStart => {
                Err(LndError::NotActive { endpoint: self.endpoint.clone(), state: state.as_str_name() })
            }
        }
    }

    /// LND answers calls with this macaroon: what it was asked before on this connection it has heard. It needs no chain
    /// backend for it.
    ///
    /// # Errors
    /// Why there was no answer.
    pub async fn answers(&self) -> Result<(), LndError> {
        // No channel has this number.
        self.lookup_htlc(0, 0).await.map(|_| ())
    }

    /// `GetInfo`, and the gate: an answer means that this is the node it should be, as it must be. LND waits for its chain
    /// backend with it, for ever if need be.
    ///
    /// # Errors
    /// [`LndError::Refused`] by the gate, or why there was no answer.
    pub async fn checked_info(&self) -> Result<GetInfoResponse, LndError> {
        let mut client = self.lightning.clone();
        let info = self.once("GetInfo", client.get_info(GetInfoRequest {})).await?;
        if let Some((node, network)) = &self.expected {
            gate::check(&info, node, network, &self.endpoint)?;
        }
        Ok(info)
    }

    /// All channels, active or not, with their pending HTLCs.
    ///
    /// # Errors
    /// Why there was no answer.
    pub async fn list_channels(&self) -> Result<Vec<Channel>, LndError> {
        let mut client = self.lightning.clone();
        let call = client.list_channels(ListChannelsRequest::default());
        Ok(self.remember_points(self.once("ListChannels", call).await?.channels))
    }

    /// The same, however busy LND is. Each list costs LND as much again: who asks for one waits for it.
    ///
    /// # Errors
    /// Why there was no answer within minutes.
    pub async fn list_channels_patiently(&self) -> Result<Vec<Channel>, LndError> {
        let mut client = self.lightning.clone();
        let call = client.list_channels(ListChannelsRequest::default());
        Ok(self.remember_points(self.within("ListChannels", LIST_DEADLINE, call).await?.channels))
    }

    /// Channels that are closed and fully resolved.
    ///
    /// # Errors
    /// Why there was no answer.
    pub async fn closed_channels(&self) -> Result<Vec<ChannelCloseSummary>, LndError> {
        let mut client = self.lightning.clone();
        let call = client.closed_channels(ClosedChannelsRequest::default());
        Ok(self.once("ClosedChannels", call).await?.channels)
    }

    /// How an HTLC ended; `None`: it is not final, or LND has no record of it.
    ///
    /// # Errors
    /// Why there was no answer.
    pub async fn lookup_htlc(
        &self,
        chan_id: u64,
        htlc_id: u64,
    ) -> Result<Option<LookupHtlcResolutionResponse>, LndError> {
        let mut client = self.lightning.clone();
        let call =
            client.lookup_htlc_resolution(LookupHtlcResolutionRequest { chan_id, htlc_index: htlc_id });
        match self.once("LookupHtlcResolution", call).await {
            Ok(resolution) => Ok(Some(resolution)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Force-closes a channel; returns as soon as LND took it on.
    ///
    /// # Errors
    /// Why LND did not.
    pub async fn force_close(&self, channel: ChannelPoint) -> Result<(), LndError> {
        const CALL: &str = "CloseChannel";
        let mut client = self.lightning.clone();
        let call = client.close_channel(CloseChannelRequest { channel_point: Some(channel), force: true });
        let mut updates: Streaming<CloseStatusUpdate> = self.subscribe(CALL, call).await?;
        self.once(CALL, async { updates.message().await.map(Response::new) }).await.map(|_| ())
    }

    /// Whether the macaroon permits to close channels. No channel is named, so that none is closed: LND looks at the
    /// macaroon first.
    pub async fn may_close_channels(&self) -> bool {
        let mut client = self.lightning.clone();
        let call = client.close_channel(CloseChannelRequest::default());
        let answer = self.subscribe("CloseChannel", call).await;
        !matches!(answer, Err(LndError::Refused(Refusal::Macaroon { .. })))
    }

    /// Final resolutions and forwarding events. LND confirms with a first `subscribed_event`.
    ///
    /// # Errors
    /// Why LND did not.
    pub async fn htlc_events(&self) -> Result<Streaming<HtlcEvent>, LndError> {
        let mut client = self.router.clone();
        let call = client.subscribe_htlc_events(SubscribeHtlcEventsRequest {});
        self.subscribe("SubscribeHtlcEvents", call).await
    }

    /// The tip at once, then every block.
    ///
    /// # Errors
    /// Why LND did not.
    pub async fn block_epochs(&self) -> Result<Streaming<BlockEpoch>, LndError> {
        let mut client = self.chain.clone();
        let call = client.register_block_epoch_ntfn(BlockEpoch::default());
        self.subscribe("RegisterBlockEpochNtfn", call).await
    }

    /// Changes of channels. Nothing, not even headers, comes before the first change, so that this must
    /// not be awaited with a deadline.
    ///
    /// # Errors
    /// Why LND did not.
    pub async fn channel_events(&self) -> Result<Streaming<ChannelEventUpdate>, LndError> {
        const CALL: &str = "SubscribeChannelEvents";
        let mut client = self.lightning.clone();
        let answer = client.subscribe_channel_events(ChannelEventSubscription {}).await;
        answer.map(Response::into_inner).map_err(|status| self.error(CALL, &status))
    }

    /// Opens the interceptor stream. **Ends only with the first HTLC or a refusal**: LND sends no headers
    /// before it has something to say. Take the stream as held when a call that was started after the
    /// first poll of this future has been answered.
    ///
    /// # Errors
    /// Why LND refused it; see [`LndError::is_slot_taken`].
    pub async fn intercept(
        &self,
        answers: impl Stream<Item = ForwardHtlcInterceptResponse> + Send + 'static,
    ) -> Result<InterceptorStream, LndError> {
        let mut client = self.router.clone();
        let answer = client.htlc_interceptor(answers).await;
        answer.map(Response::into_inner).map_err(|status| self.error("HtlcInterceptor", &status))
    }

    /// Shares LND's interceptor stream through its proxy.
    ///
    /// # Errors
    /// Why the proxy refused it.
    pub async fn sit(
        &self,
        words: impl Stream<Item = SitRequest> + Send + 'static,
    ) -> Result<Streaming<SitResponse>, LndError> {
        let mut client = self.seat.clone();
        self.subscribe("Sit", client.sit(words)).await
    }

    /// Sorts a status from one of the streams.
    #[must_use]
    pub fn error(&self, call: &'static str, status: &Status) -> LndError {
        let error = LndError::from_status(call, &self.endpoint, status);
        if matches!(error, LndError::Refused(Refusal::Macaroon { .. })) {
            self.is_refused.store(true, Ordering::Release);
        }
        error
    }

    async fn once<T>(
        &self,
        call: &'static str,
        answer: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, LndError> {
        self.within(call, CALL_DEADLINE, answer).await
    }

    async fn subscribe<T>(
        &self,
        call: &'static str,
        answer: impl Future<Output = Result<Response<Streaming<T>>, Status>>,
    ) -> Result<Streaming<T>, LndError> {
        self.within(call, SUBSCRIBE_DEADLINE, answer).await
    }

    async fn within<T>(
        &self,
        call: &'static str,
        deadline: Duration,
        answer: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, LndError> {
        let deadline_ms = u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX);
        match tokio::time::timeout(deadline, answer).await {
            Err(_) => Err(LndError::Deadline { call, deadline_ms }),
            Ok(Err(status)) => Err(self.error(call, &status)),
            Ok(Ok(response)) => Ok(response.into_inner()),
        }
    }
}
