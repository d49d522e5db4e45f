//! The LND calls that a replica makes. `proxy_calls` has the calls that the proxy needs.

mod blocks;
mod channel_points;
mod clock_calls;
mod firewall_calls;
mod graph_calls;
mod journal_calls;
mod macaroon_calls;
mod message_calls;
mod payment_calls;
mod permissions;
mod preimages;
mod proxy_calls;
mod relayed_calls;
mod version_check;

pub(super) use channel_points::ChannelPoints;
pub use clock_calls::check_time_caveat;
pub use journal_calls::JournalReader;
pub use payment_calls::{
    CAP_REPORT, END_CALL, HOLDS_CALL, PROXY_STOPS, PaymentClient, TAG_RECORD, is_refusal, settled_msat,
};
pub use preimages::stores_preimage;

use super::error::{LndError, PROXY_REFUSES, Refusal};
use super::gate;
use super::handshake;
use super::kind::{FRONT_NODE_KIND, NodeKind};
use super::net::LndNet;
use mux_machine::types::NodePubkey;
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
use mux_raft_io::PeerChannel;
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

/// The gRPC header that identifies a proxy. In a proxy's responses, its value is [`ALONE`], [`OTHERS`], [`NO_CLUSTER`]
/// or [`REFUSED`]. In requests that a proxy passes to LND, the value is irrelevant.
pub const PROXY: &str = "mux-proxy";

/// The gRPC header that lets a proxy omit the channel events and HTLC events that a replica does not need.
pub const FEWER_EVENTS: &str = "mux-fewer-events";

/// Value of the `mux-proxy` header: the cluster is the proxy's only interceptor.
pub const ALONE: &str = "alone";

/// Value of the `mux-proxy` header: the proxy serves other interceptors besides the cluster.
pub const OTHERS: &str = "others";

/// Value of the `mux-proxy` header: this port of the proxy is for another interceptor, not for the cluster.
pub const NO_CLUSTER: &str = "no-cluster";

/// Value of the `mux-proxy` header: the proxy cannot intercept until LND's settings or its macaroon are corrected.
pub const REFUSED: &str = "refused";

/// The HTLCs that LND delivers on an interceptor stream.
pub type InterceptorStream = Streaming<ForwardHtlcInterceptRequest>;

/// The maximum response size, equal to LND's own limit. A busy node's lists of open and closed channels exceed gRPC's
/// default of 4 MiB, and a replica needs them to find the final resolutions of HTLCs.
const ANSWER_BYTES_MAX: usize = 200 << 20;

const CALL_DEADLINE: Duration = Duration::from_secs(10);

/// The timeout for a `ListChannels` call that HTLCs are waiting for. The call can take minutes with a busy Postgres
/// database or thousands of channels.
const LIST_DEADLINE: Duration = Duration::from_secs(300);

/// The timeout for LND to accept a subscription. LND sends the response headers with the first message at the latest.
const SUBSCRIBE_DEADLINE: Duration = Duration::from_secs(20);

/// A gRPC interceptor that adds the macaroon to every call. Clones share the macaroon.
#[derive(Clone)]
pub(super) struct Macaroon(Arc<RwLock<MetadataValue<Ascii>>>);

impl Macaroon {
    pub(super) async fn read(net: &dyn LndNet, path: &Path) -> Result<Self, Refusal> {
        let refuse = |reason: String| Refusal::MacaroonFile { path: path.to_owned(), reason };
        let file = net.macaroon(path).await.map_err(|error| refuse(error.to_string()))?;
        let bytes = encoded::macaroon(&file);
        if bytes.is_empty() {
            return Err(refuse("the file is empty".into()));
        }
        let mut value: MetadataValue<Ascii> = hex::encode(encoded::sendable_to_lnd(&bytes))
            .parse()
            .map_err(|_| refuse("the macaroon cannot be encoded as a gRPC header".into()))?;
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

/// What a proxy in front of LND reports about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProxyInfo {
    /// Whether the proxy has interceptors other than the cluster.
    pub(super) serves_others: bool,
    /// The feature level that the proxy has announced.
    level: Option<u16>,
}

/// A connection to the active endpoint of a front node. Cheap to clone; all clones share the connection.
#[derive(Clone)]
pub struct LndClient {
    /// The public key and network that the node must have. `None` accepts any node.
    expected: Option<(NodePubkey, String)>,
    endpoint: String,
    channel: PeerChannel,
    macaroon: Macaroon,
    /// Whether LND has rejected the macaroon for any call.
    is_refused: Arc<AtomicBool>,
    proxied: Arc<OnceLock<ProxyInfo>>,
    kind: Arc<OnceLock<NodeKind>>,
    points: ChannelPoints,
}

impl fmt::Debug for LndClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LndClient")
            .field("expected", &self.expected)
            .field("endpoint", &self.endpoint)
            .finish()
    }
}

/// The events that a subscriber needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventSelection {
    /// Every event that the node sends.
    All,
    /// Lets a proxy omit `forward_event`, `settle_event` and most commitments.
    ForLink,
}

impl EventSelection {
    fn request<T>(self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        if self == Self::ForLink {
            request.metadata_mut().insert(FEWER_EVENTS, tonic::metadata::MetadataValue::from_static("1"));
        }
        request
    }
}

impl LndClient {
    /// Wraps a connection without verifying the node. [`Self::checked_info`] verifies it.
    pub(super) fn new(channel: PeerChannel, endpoint: &str, macaroon: Macaroon) -> Self {
        Self {
            expected: None,
            endpoint: endpoint.to_owned(),
            channel,
            macaroon,
            is_refused: Arc::default(),
            proxied: Arc::default(),
            kind: Arc::default(),
            points: ChannelPoints::default(),
        }
    }

    fn lightning(&self) -> LightningClient<InterceptedService<PeerChannel, Macaroon>> {
        LightningClient::new(self.authorized()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    /// Sets the public key and network that the node must have.
    pub(super) fn expecting(mut self, node: NodePubkey, network: &str) -> Self {
        self.expected = Some((node, network.to_owned()));
        self
    }

    /// Returns the `host:port` that the client is connected to.
    #[must_use]
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Returns whether the endpoint is a proxy, through which replicas share LND's interceptor stream.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        self.proxied.get().is_some()
    }

    /// Returns the node's implementation, which is known once [`Self::require_active`] has succeeded.
    #[must_use]
    pub fn kind(&self) -> NodeKind {
        self.kind.get().copied().unwrap_or_default()
    }

    pub(super) fn proxied(&self) -> Option<ProxyInfo> {
        self.proxied.get().copied()
    }

    /// Returns whether LND has rejected the macaroon for at least one call.
    pub(super) fn is_refused(&self) -> bool {
        self.is_refused.load(Ordering::Acquire)
    }

    /// Switches this client and all its clones to the macaroon `other`, if it differs from the current one and LND
    /// accepts it. Open streams are not interrupted.
    pub(super) async fn exchange_macaroon(&self, other: Macaroon) -> bool {
        let value = other.0.read().clone();
        if *self.macaroon.0.read() == value {
            return false;
        }
        let trial = Self::new(self.channel.clone(), &self.endpoint, other);
        let answered = trial.answers().await;
        // LND checks the macaroon first, so `ResolutionsNotStored` also proves that it was accepted.
        let is_taken = matches!(answered, Ok(()) | Err(LndError::Refused(Refusal::ResolutionsNotStored)));
        if is_taken {
            *self.macaroon.0.write() = value;
            self.is_refused.store(false, Ordering::Release);
        }
        is_taken
    }

    /// Checks that LND serves RPCs. The call needs no macaroon and does not depend on the chain backend.
    ///
    /// # Errors
    /// [`LndError::NotActive`], or the call failed.
    pub async fn require_active(&self) -> Result<(), LndError> {
        let mut client = StateClient::new(self.channel.clone());
        let answer = async {
            let answer = client.get_state(GetStateRequest {}).await?;
            if answer.metadata().get(FRONT_NODE_KIND).is_some_and(|kind| kind == NodeKind::Cln.label()) {
                self.kind.get_or_init(|| NodeKind::Cln);
            }
            let proxy = answer.metadata().get(PROXY).map(|proxy| proxy.as_bytes().to_vec());
            let level = handshake::announced(answer.metadata().as_ref());
            Ok(Response::new((proxy, level, answer.into_inner().state())))
        };
        let (proxy, level, state) = self.once("GetState", answer).await?;
        match proxy {
            Some(kind) if kind == NO_CLUSTER.as_bytes() => {
                return Err(Refusal::InterceptorsPort { endpoint: self.endpoint.clone() }.into());
            }
            Some(kind) if kind == REFUSED.as_bytes() => {
                let reason = PROXY_REFUSES.to_owned();
                return Err(LndError::Unreachable { endpoint: self.endpoint.clone(), reason });
            }
            Some(kind) => {
                self.proxied.get_or_init(|| ProxyInfo { serves_others: kind != ALONE.as_bytes(), level });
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

    /// Checks that LND answers calls with this macaroon. A response also shows that LND has received the earlier calls
    /// on this connection. The call does not depend on the chain backend.
    pub async fn answers(&self) -> Result<(), LndError> {
        // Look up a channel that cannot exist (id 0), because only the response matters.
        self.lookup_htlc(0, 0).await.map(|_| ())
    }

    /// Calls `GetInfo` and runs the preflight checks on the response. LND does not respond while its chain backend is
    /// stalled.
    ///
    /// # Errors
    /// [`LndError::Refused`] if a preflight check fails. Otherwise, the call failed.
    pub async fn checked_info(&self) -> Result<GetInfoResponse, LndError> {
        let mut client = self.lightning();
        let info = self.once("GetInfo", client.get_info(GetInfoRequest {})).await?;
        if let Some((node, network)) = &self.expected {
            gate::check(&info, node, network, &self.endpoint)?;
            // The connection has been restored, to another implementation than the one that the caller knows.
            if crate::NodeRelease::of(&info.version).kind != self.kind() {
                return Err(Refusal::OtherImplementation.into());
            }
        }
        Ok(info)
    }

    /// Lists all open channels, active or not, with their pending HTLCs.
    pub async fn list_channels(&self) -> Result<Vec<Channel>, LndError> {
        let mut client = self.lightning();
        let call = client.list_channels(ListChannelsRequest::default());
        Ok(self.remember_points(self.once("ListChannels", call).await?.channels))
    }

    /// Lists channels like [`Self::list_channels`], but with a timeout of minutes. Waiting is better than retrying,
    /// because each call adds the same load to a busy LND.
    pub async fn list_channels_patiently(&self) -> Result<Vec<Channel>, LndError> {
        let mut client = self.lightning();
        let call = client.list_channels(ListChannelsRequest::default());
        Ok(self.remember_points(self.within("ListChannels", LIST_DEADLINE, call).await?.channels))
    }

    /// Returns whether a channel waits for the confirmation of its closing transaction.
    pub async fn has_unconfirmed_close(&self) -> Result<bool, LndError> {
        let mut client = self.lightning();
        let call = client.pending_channels(mux_proto::lnrpc::PendingChannelsRequest::default());
        Ok(!self.once("PendingChannels", call).await?.waiting_close_channels.is_empty())
    }

    /// Returns whether a channel has begun to close and is not fully resolved.
    pub async fn has_closing_channel(&self) -> Result<bool, LndError> {
        let mut client = self.lightning();
        let call = client.pending_channels(mux_proto::lnrpc::PendingChannelsRequest::default());
        let pending = self.once("PendingChannels", call).await?;
        Ok(!pending.waiting_close_channels.is_empty() || !pending.pending_force_closing_channels.is_empty())
    }

    /// Lists the channels that are closed and fully resolved.
    pub async fn closed_channels(&self) -> Result<Vec<ChannelCloseSummary>, LndError> {
        let mut client = self.lightning();
        let call = client.closed_channels(ClosedChannelsRequest::default());
        Ok(self.once("ClosedChannels", call).await?.channels)
    }

    /// Looks up an HTLC's final resolution. Returns `None` if the HTLC is not final or LND has no record of it.
    pub async fn lookup_htlc(
        &self,
        chan_id: u64,
        htlc_id: u64,
    ) -> Result<Option<LookupHtlcResolutionResponse>, LndError> {
        let mut client = self.lightning();
        let call =
            client.lookup_htlc_resolution(LookupHtlcResolutionRequest { chan_id, htlc_index: htlc_id });
        match self.once("LookupHtlcResolution", call).await {
            Ok(resolution) => Ok(Some(resolution)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Force-closes a channel, and returns as soon as LND has accepted the request.
    ///
    /// # Errors
    /// The call failed, or LND rejected the request.
    pub async fn force_close(&self, channel: ChannelPoint) -> Result<(), LndError> {
        const CALL: &str = "CloseChannel";
        let mut client = self.lightning();
        let call = client.close_channel(CloseChannelRequest { channel_point: Some(channel), force: true });
        let mut updates: Streaming<CloseStatusUpdate> = self.subscribe(CALL, call).await?;
        self.once(CALL, async { updates.message().await.map(Response::new) }).await.map(|_| ())
    }

    /// Returns whether the macaroon permits closing channels. Probes with a `CloseChannel` request that names no
    /// channel: LND checks the macaroon first and then rejects the request, so no channel is closed.
    ///
    /// Retries until LND responds.
    pub async fn may_close_channels(&self) -> bool {
        permissions::is_permitted(|| async {
            let mut client = self.lightning();
            self.subscribe("CloseChannel", client.close_channel(CloseChannelRequest::default())).await
        })
        .await
    }

    /// Subscribes to final resolutions and forwarding events. LND confirms the subscription with a `subscribed_event`.
    pub async fn htlc_events(&self) -> Result<Streaming<HtlcEvent>, LndError> {
        self.htlc_events_of(EventSelection::All).await
    }

    /// Like [`Self::htlc_events`], for a selection of the events.
    pub async fn htlc_events_of(&self, selection: EventSelection) -> Result<Streaming<HtlcEvent>, LndError> {
        let mut client = RouterClient::new(self.authorized());
        let call = client.subscribe_htlc_events(selection.request(SubscribeHtlcEventsRequest {}));
        self.subscribe("SubscribeHtlcEvents", call).await
    }

    /// Subscribes to blocks. LND sends the current tip immediately, and then every new block.
    pub async fn block_epochs(&self) -> Result<Streaming<BlockEpoch>, LndError> {
        let mut client = ChainNotifierClient::new(self.authorized());
        let call = client.register_block_epoch_ntfn(BlockEpoch::default());
        self.subscribe("RegisterBlockEpochNtfn", call).await
    }

    /// Subscribes to channel events. Do not await this with a timeout: LND sends nothing, not even headers, before the
    /// first event.
    pub async fn channel_events(&self) -> Result<Streaming<ChannelEventUpdate>, LndError> {
        self.channel_events_of(EventSelection::All).await
    }

    /// Like [`Self::channel_events`], for a selection of the events.
    pub async fn channel_events_of(
        &self,
        selection: EventSelection,
    ) -> Result<Streaming<ChannelEventUpdate>, LndError> {
        const CALL: &str = "SubscribeChannelEvents";
        let mut client = self.lightning();
        let answer = client.subscribe_channel_events(selection.request(ChannelEventSubscription {})).await;
        answer.map(Response::into_inner).map_err(|status| self.error(CALL, &status))
    }

    /// Opens the interceptor stream. **The future completes only with the first HTLC or an error**, because LND sends
    /// no headers earlier. Treat LND's interceptor slot as held once LND has answered a call that started after the
    /// first poll of this future.
    ///
    /// # Errors
    /// LND rejected the stream; see [`LndError::is_slot_taken`].
    pub async fn intercept(
        &self,
        answers: impl Stream<Item = ForwardHtlcInterceptResponse> + Send + 'static,
    ) -> Result<InterceptorStream, LndError> {
        let mut client = RouterClient::new(self.authorized());
        let answer = client.htlc_interceptor(answers).await;
        answer.map(Response::into_inner).map_err(|status| self.error("HtlcInterceptor", &status))
    }

    /// Opens the `SeatService.Sit` stream, on which a proxy delivers LND's intercepted HTLCs to this replica.
    pub async fn sit(
        &self,
        requests: impl Stream<Item = SitRequest> + Send + 'static,
    ) -> Result<Streaming<SitResponse>, LndError> {
        let mut client = SeatServiceClient::new(self.authorized());
        let mut request = Request::new(requests);
        handshake::announce(request.metadata_mut().as_mut());
        self.subscribe("Sit", client.sit(request)).await
    }

    /// Converts a gRPC status to an [`LndError`], and records whether LND rejected the macaroon.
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
