//! The way to LND for everything that the proxy does not do itself: calls go through as they come, streams and errors too.

use super::access;
use super::clients::{Intercept, Sit};
use super::desk::{Desk, Standing};
use super::seat::Role;
use super::service::Side;
use super::upstream::Upstream;
use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::middleware::map_response;
use axum::routing::post;
use http::{HeaderValue, Request, Response};
use mux_proto::mux::proxy::v1::{SitRequest, SitResponse};
use mux_proto::routerrpc::{ForwardHtlcInterceptRequest, ForwardHtlcInterceptResponse};
use mux_raft::network::{ChannelError, GuestInfo};
use muxd_front_node::{ALONE, LndError, LndListener, NO_CLUSTER, OTHERS, PROXY, REFUSED, Refusal};
use parking_lot::Mutex;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};
use tokio::sync::watch;
use tonic::Status;
use tonic::transport::server::TlsConnectInfo;
use tonic_prost::ProstCodec;
use tower::{Service as _, ServiceExt as _};

/// The call of LND's that the proxy answers.
const HTLC_INTERCEPTOR: &str = "/routerrpc.Router/HtlcInterceptor";

/// The same for replicas.
const SIT: &str = "/mux.proxy.v1.SeatService/Sit";

/// LND, for calls of others. Each who connects has a connection of his own there: one who does not read holds up nobody else.
#[derive(Clone)]
pub(super) struct Passage {
    listener: Arc<dyn LndListener>,
    standing: watch::Receiver<Standing>,
    ways: Arc<Mutex<Vec<Way>>>,
    pub(super) allows_remote_unlock: bool,
}

/// A client's connection, as long as it is there, and that to LND.
struct Way {
    from: Weak<AtomicUsize>,
    to: Upstream,
}

impl Passage {
    /// `standing`: of the desk at the same LND.
    pub(super) fn new(listener: Arc<dyn LndListener>, standing: watch::Receiver<Standing>) -> Self {
        Self { listener, standing, ways: Arc::default(), allows_remote_unlock: false }
    }

    /// The client's connection to LND, or a new one if that has closed.
    async fn way_from(&self, client: &Weak<AtomicUsize>) -> Result<Upstream, Status> {
        let known = |ways: &mut Vec<Way>| {
            ways.retain(|way| way.to.is_open() && (way.from.strong_count() > 0 || way.from.ptr_eq(client)));
            ways.iter().find(|way| way.from.ptr_eq(client)).map(|way| way.to.clone())
        };
        if let Some(to) = known(&mut self.ways.lock()) {
            return Ok(to);
        }
        let to = Upstream::connect(&*self.listener).await?;
        let mut ways = self.ways.lock();
        // Another call of the same client may have been faster.
        if let Some(to) = known(&mut ways) {
            return Ok(to);
        }
        ways.push(Way { from: client.clone(), to: to.clone() });
        Ok(to)
    }

    async fn pass(&self, mut request: Request<Body>) -> Result<Response<Body>, Status> {
        access::refuse_bound(request.headers())?;
        if let Standing::Refused(why) = &*self.standing.borrow()
            && *why == LndError::from(Refusal::NoMacaroons).to_string()
        {
            return Err(Status::failed_precondition(why));
        }
        if request.headers_mut().insert(PROXY, HeaderValue::from_static("passed")).is_some() {
            return Err(Status::failed_precondition(
                "a proxy calls this proxy, or itself: correct its lnd.address",
            ));
        }
        let guest = request.extensions().get::<TlsConnectInfo<GuestInfo>>();
        if !self.allows_remote_unlock {
            access::refuse_remote_unlock(
                request.uri().path(),
                guest.and_then(|guest| guest.get_ref().address),
            )?;
        }
        let client = guest.map(|guest| guest.get_ref().calls.connection()).unwrap_or_default();
        let mut upstream = self.way_from(&client).await?;
        if access::needs_macaroon(request.uri().path()) {
            upstream.require_macaroons().await?;
        }
        let ready = upstream.channel.ready().await.map_err(broken)?;
        let answer = ready.call(request.map(tonic::body::Body::new)).await.map_err(broken)?;
        Ok(answer.map(Body::new))
    }
}

fn broken(error: ChannelError) -> Status {
    let error: Box<dyn std::error::Error + Send + Sync> = error.into();
    Status::unavailable(format!("the proxy's connection to LND: {error}"))
}

/// What one listener serves. `serves_others`: there are interceptors beside the cluster.
pub(super) fn router(desk: Desk, (side, serves_others): (Side, bool), passage: Passage) -> Router {
    let role = match side {
        Side::Cluster => Role::Alone,
        Side::Interceptor(place) => Role::Interceptor(place),
    };
    let intercept = Intercept { desk: desk.clone(), role };
    let intercepted = move |request: Request<Body>| async move {
        let codec = ProstCodec::<ForwardHtlcInterceptRequest, ForwardHtlcInterceptResponse>::default();
        let answer = tonic::server::Grpc::new(codec).streaming(intercept, request).await;
        answer.map(Body::new)
    };
    let router = Router::new().route(HTLC_INTERCEPTOR, post(intercepted)).fallback(pass).with_state(passage);
    let standing = desk.standing();
    let seated = move |request: Request<Body>| async move {
        let codec = ProstCodec::<SitResponse, SitRequest>::default();
        let answer = tonic::server::Grpc::new(codec).streaming(Sit { desk }, request).await;
        answer.map(Body::new)
    };
    let kind = HeaderValue::from_static(match side {
        Side::Interceptor(_) => NO_CLUSTER,
        Side::Cluster if serves_others => OTHERS,
        Side::Cluster => ALONE,
    });
    // By this replicas know that they can share the seat.
    let introduce = move |mut answer: Response<Body>| {
        let is_refused = side == Side::Cluster && matches!(*standing.borrow(), Standing::Refused(_));
        let kind = if is_refused { HeaderValue::from_static(REFUSED) } else { kind.clone() };
        answer.headers_mut().insert(PROXY, kind);
        std::future::ready(answer)
    };
    let router = if side == Side::Cluster { router.route(SIT, post(seated)) } else { router };
    router.layer(map_response(introduce))
}

async fn pass(State(passage): State<Passage>, request: Request<Body>) -> Response<Body> {
    passage.pass(request).await.unwrap_or_else(|status| status.into_http())
}
