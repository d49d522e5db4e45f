//! Relays to LND every call that the proxy does not serve itself. `event_filter` and `channel_feed` may omit events.

use super::access;
use super::channel_feed::ChannelFeed;
use super::clients::{InterceptorHandler, ReplicaStreamHandler};
use super::event_filter::{
    EventFilter, SUBSCRIBE_HTLC_EVENTS, is_cluster_settlement, is_intermediate, without_events,
};
use super::fence::Fence;
use super::held_calls::{self, HeldCalls};
use super::journal::LogCopy;
use super::listener::ListenerKind;
use super::routing::ClientRole;
use super::slot::{InterceptorSlotHandle, InterceptorSlotStatus};
use super::spending::{SEND_PAYMENT, SpendingCap, refuse_probe, restrict_close};
use super::upstream::UpstreamConnection;
use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::middleware::map_response;
use axum::routing::post;
use http::{HeaderMap, HeaderValue, Request, Response};
use mux_proto::mux::proxy::v1::{CapReport, SitRequest, SitResponse};
use mux_proto::routerrpc::{ForwardHtlcInterceptRequest, ForwardHtlcInterceptResponse};
use mux_raft_io::{ChannelError, InboundConnectionInfo};
use muxd_front_node::{
    ALONE, CAP_REPORT, END_CALL, FEWER_EVENTS, Generation, LOG_INDEX, LndListener, NO_CLUSTER, OTHERS, PROXY,
    REFUSED, Refusal, handshake,
};
use parking_lot::Mutex;
use prost::Message as _;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};
use tokio::sync::watch;
use tonic::Status;
use tonic::metadata::BinaryMetadataValue;
use tonic::transport::server::TlsConnectInfo;
use tonic_prost::ProstCodec;
use tower::{Service as _, ServiceExt as _};

/// The LND method that the proxy serves itself.
const HTLC_INTERCEPTOR: &str = "/routerrpc.Router/HtlcInterceptor";

const SUBSCRIBE_CHANNEL_EVENTS: &str = "/lnrpc.Lightning/SubscribeChannelEvents";

const TRACK_PAYMENT: &str = "/routerrpc.Router/TrackPaymentV2";

const LIST_PAYMENTS: &str = "/lnrpc.Lightning/ListPayments";

/// The calls of a protective force-close.
const FORCE_CLOSE_CALLS: [&str; 2] = ["/lnrpc.Lightning/AddInvoice", "/lnrpc.Lightning/CloseChannel"];

/// The method through which replicas share the interceptor stream.
const SIT: &str = "/mux.proxy.v1.SeatService/Sit";

/// Relays clients' calls to LND. Each client connection gets its own connection to LND, so a client that stops reading
/// blocks no other client.
#[derive(Clone)]
pub(super) struct Passthrough {
    listener: Arc<dyn LndListener>,
    slot_status: watch::Receiver<InterceptorSlotStatus>,
    channel_feed: ChannelFeed,
    pairs: Arc<Mutex<Vec<ConnectionPair>>>,
    pub(super) allows_remote_unlock: bool,
    pub(super) hides_cluster_settlements: bool,
    pub(super) cap: Option<Arc<SpendingCap>>,
    /// Set on the cluster's listener.
    pub(super) cluster: Option<ClusterCalls>,
}

/// What the calls of replicas pass through.
#[derive(Clone)]
pub(super) struct ClusterCalls {
    pub(super) held: HeldCalls,
    pub(super) fence: Arc<Fence>,
    pub(super) log: Option<Arc<LogCopy>>,
    pub(super) slot: InterceptorSlotHandle,
}

impl ClusterCalls {
    /// Holds a payment back until the copy of the Raft log has its entry or a gap, and refuses that of a fenced cluster.
    async fn admit_payment(&self, headers: &HeaderMap) -> Result<(), Status> {
        let caller = Generation::of_caller(headers);
        self.fence.admit(caller)?;
        if let Some(log) = &self.log {
            let index = headers.get(LOG_INDEX).and_then(|index| index.to_str().ok()?.parse().ok());
            log.await_entry(caller, index).await?;
        }
        self.fence.admit(caller)
    }
}

/// A weak reference to a client's connection, and the matching connection to LND.
struct ConnectionPair {
    from: Weak<AtomicUsize>,
    to: UpstreamConnection,
}

impl Passthrough {
    /// Creates a passthrough. `slot_status` must be the slot status for the same LND.
    pub(super) fn new(
        listener: Arc<dyn LndListener>,
        slot_status: watch::Receiver<InterceptorSlotStatus>,
        channel_feed: ChannelFeed,
    ) -> Self {
        Self {
            listener,
            slot_status,
            channel_feed,
            pairs: Arc::default(),
            allows_remote_unlock: false,
            hides_cluster_settlements: false,
            cap: None,
            cluster: None,
        }
    }

    /// Returns the client's connection to LND, and opens one if there is none or it has closed.
    async fn upstream_for(&self, client: &Weak<AtomicUsize>) -> Result<UpstreamConnection, Status> {
        let known = |pairs: &mut Vec<ConnectionPair>| {
            pairs.retain(|pair| {
                pair.to.is_open() && (pair.from.strong_count() > 0 || pair.from.ptr_eq(client))
            });
            pairs.iter().find(|pair| pair.from.ptr_eq(client)).map(|pair| pair.to.clone())
        };
        if let Some(to) = known(&mut self.pairs.lock()) {
            return Ok(to);
        }
        let to = UpstreamConnection::connect(&*self.listener).await?;
        let mut pairs = self.pairs.lock();
        // A concurrent call from the same client may have connected first.
        if let Some(to) = known(&mut pairs) {
            return Ok(to);
        }
        pairs.push(ConnectionPair { from: client.clone(), to: to.clone() });
        Ok(to)
    }

    async fn pass(&self, mut request: Request<Body>) -> Result<Response<Body>, Status> {
        access::refuse_bound(request.headers())?;
        if let InterceptorSlotStatus::Refused(why @ Refusal::NoMacaroons) = &*self.slot_status.borrow() {
            return Err(Status::failed_precondition(why.to_string()));
        }
        if request.headers_mut().insert(PROXY, HeaderValue::from_static("passed")).is_some() {
            return Err(Status::failed_precondition(
                "this call already passed through a proxy: set that proxy's lnd.address to LND itself",
            ));
        }
        let connection = request.extensions().get::<TlsConnectInfo<InboundConnectionInfo>>();
        let connection = connection.map(TlsConnectInfo::get_ref);
        if !self.allows_remote_unlock {
            access::refuse_remote_unlock(request.uri().path(), connection.and_then(|info| info.address))?;
        }
        let client = connection.map(|info| info.calls.connection()).unwrap_or_default();
        if let (Some(cluster), Some(caller)) = (&self.cluster, Generation::of_caller(request.headers()))
            && FORCE_CLOSE_CALLS.contains(&request.uri().path())
        {
            cluster.fence.admit(Some(caller))?;
        }
        if let Some(cluster) = self.cluster.as_ref().filter(|_| request.uri().path() == SEND_PAYMENT)
            && let Some(tag) = held_calls::tag_of(&mut request).await?
        {
            cluster.admit_payment(request.headers()).await?;
            let (this, upstream) = (self.clone(), self.upstream_for(&client).await?);
            let connection = upstream.clone();
            return cluster
                .held
                .hold(tag, async move { Box::pin(this.call(request, upstream)).await }, connection)
                .await;
        }
        let upstream = self.upstream_for(&client).await?;
        if may_share_events(&request) {
            return self.channel_feed.serve(Box::pin(self.call(request, upstream))).await;
        }
        if let Some(cluster) = self.cluster.as_ref().filter(|_| request.uri().path() == LIST_PAYMENTS)
            && request.headers().contains_key(CAP_REPORT)
        {
            return Box::pin(self.call_and_report(request, upstream, &cluster.slot)).await;
        }
        let ends_call =
            request.headers().get(END_CALL).filter(|_| request.uri().path() == TRACK_PAYMENT).cloned();
        let response = self.call(request, upstream).await?;
        // A response without a status shows that LND has accepted the macaroon.
        if let Some((cluster, tag)) = self.cluster.as_ref().zip(ends_call)
            && !response.headers().contains_key(Status::GRPC_STATUS)
        {
            cluster.held.end(&tag);
        }
        Ok(response)
    }

    /// Relays a call, and adds the [`CapReport`] to the response unless LND has refused the call.
    async fn call_and_report(
        &self,
        request: Request<Body>,
        upstream: UpstreamConnection,
        slot: &InterceptorSlotHandle,
    ) -> Result<Response<Body>, Status> {
        let headers = request.headers().clone();
        let mut response = self.call(request, upstream.clone()).await?;
        if response.headers().contains_key(Status::GRPC_STATUS) {
            return Ok(response);
        }
        let report = match &self.cap {
            Some(cap) => cap.report(&headers, &upstream, slot).await,
            None => CapReport::default(),
        };
        let encoded = BinaryMetadataValue::from_bytes(&report.encode_to_vec());
        if let Ok(value) = HeaderValue::from_bytes(encoded.as_encoded_bytes()) {
            response.headers_mut().insert(CAP_REPORT, value);
        }
        Ok(response)
    }

    async fn call(
        &self,
        mut request: Request<Body>,
        mut upstream: UpstreamConnection,
    ) -> Result<Response<Body>, Status> {
        if access::needs_macaroon(request.uri().path()) {
            upstream.require_macaroons().await?;
        }
        let filter: Option<EventFilter> = match request.uri().path() {
            SUBSCRIBE_HTLC_EVENTS if request.headers().contains_key(FEWER_EVENTS) => Some(is_intermediate),
            SUBSCRIBE_HTLC_EVENTS if self.hides_cluster_settlements => Some(is_cluster_settlement),
            _ => None,
        };
        if self.cluster.is_some() {
            restrict_close(&mut request).await?;
            refuse_probe(&mut request).await?;
        }
        let charged = match self.cap.as_ref().filter(|_| request.uri().path() == SEND_PAYMENT) {
            Some(cap) => cap.authorize(&mut request, &upstream).await?.map(|tag| (cap, tag)),
            None => None,
        };
        let ready = upstream.channel.ready().await.map_err(broken)?;
        let answer = ready.call(request.map(tonic::body::Body::new)).await.map_err(broken)?;
        if let Some((cap, tag)) = charged {
            cap.note_response(&tag, answer.headers());
        }
        let answer = answer.map(Body::new);
        Ok(match filter {
            Some(filter) => answer.map(|body| without_events(body, filter)),
            None => answer,
        })
    }
}

fn may_share_events(request: &Request<Body>) -> bool {
    request.uri().path() == SUBSCRIBE_CHANNEL_EVENTS
        && request.headers().contains_key(FEWER_EVENTS)
        && !access::has_custom_caveat(request.headers())
}

fn broken(error: ChannelError) -> Status {
    let error: Box<dyn std::error::Error + Send + Sync> = error.into();
    Status::unavailable(format!("the proxy's connection to LND failed: {error}"))
}

/// Builds the routes for one listener. `serves_others` is true if there are interceptors other than the cluster.
pub(super) fn router(
    slot: InterceptorSlotHandle,
    side: ListenerKind,
    serves_others: bool,
    passthrough: Passthrough,
) -> Router {
    let role = match side {
        ListenerKind::Cluster => ClientRole::Exclusive,
        ListenerKind::Interceptor(place) => ClientRole::Interceptor(place),
    };
    let intercept = InterceptorHandler { slot: slot.clone(), role };
    let intercepted = move |request: Request<Body>| async move {
        let codec = ProstCodec::<ForwardHtlcInterceptRequest, ForwardHtlcInterceptResponse>::default();
        let answer = tonic::server::Grpc::new(codec).streaming(intercept, request).await;
        answer.map(Body::new)
    };
    let router =
        Router::new().route(HTLC_INTERCEPTOR, post(intercepted)).fallback(pass).with_state(passthrough);
    let slot_status = slot.slot_status();
    let replica_stream = move |request: Request<Body>| async move {
        let codec = ProstCodec::<SitResponse, SitRequest>::default();
        let answer = tonic::server::Grpc::new(codec).streaming(ReplicaStreamHandler { slot }, request).await;
        answer.map(Body::new)
    };
    let kind = HeaderValue::from_static(match side {
        ListenerKind::Interceptor(_) => NO_CLUSTER,
        ListenerKind::Cluster if serves_others => OTHERS,
        ListenerKind::Cluster => ALONE,
    });
    // This response header tells replicas that they are connected to a proxy and must use the `Sit` RPC.
    let introduce = move |mut answer: Response<Body>| {
        let is_refused = side == ListenerKind::Cluster
            && matches!(*slot_status.borrow(), InterceptorSlotStatus::Refused(_));
        let kind = if is_refused { HeaderValue::from_static(REFUSED) } else { kind.clone() };
        answer.headers_mut().insert(PROXY, kind);
        handshake::announce(answer.headers_mut());
        std::future::ready(answer)
    };
    let router = if side == ListenerKind::Cluster { router.route(SIT, post(replica_stream)) } else { router };
    router.layer(map_response(introduce))
}

async fn pass(State(passthrough): State<Passthrough>, request: Request<Body>) -> Response<Body> {
    passthrough.pass(request).await.unwrap_or_else(|status| status.into_http())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_channel_events_need_the_opt_in_header_and_a_macaroon_without_custom_caveats() {
        let may_serve = |header: &str, macaroon: &str| {
            let request = Request::post(SUBSCRIBE_CHANNEL_EVENTS).header(header, "1");
            may_share_events(&request.header("macaroon", hex::encode(macaroon)).body(Body::empty()).unwrap())
        };
        assert!(may_serve(FEWER_EVENTS, "plain"));
        assert!(!may_serve("other", "plain"));
        assert!(!may_serve(FEWER_EVENTS, "lnd-custom account 1"));
    }
}
