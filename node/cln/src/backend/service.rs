//! Authenticates LND's gRPC calls, and routes them to the current session.

use super::Connect;
use super::block_age::UnixClock;
use super::client::{PluginClient, PluginMessages, lost};
use super::session::{Info, Session};
use crate::protocol::{Answer, CallId};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _, TryFutureExt as _};
use http::HeaderValue;
use mux_proto::chainrpc::BlockEpoch;
use mux_proto::lnrpc::{
    ChannelAcceptRequest, ChannelAcceptResponse, CheckMacPermRequest, CheckMacPermResponse, GetStateResponse,
    LookupHtlcResolutionRequest, LookupHtlcResolutionResponse, WalletState,
};
use mux_proto::routerrpc::htlc_event::Event;
use mux_proto::routerrpc::{
    ForwardHtlcInterceptRequest, ForwardHtlcInterceptResponse, HtlcEvent, SubscribedEvent,
};
use muxd_common::task;
use muxd_front_node::{FRONT_NODE_KIND, NodeKind, check_time_caveat};
use muxd_lightning::htlc::HtlcId;
use parking_lot::Mutex;
use prost::Message;
use std::sync::{Arc, Weak};
use subtle::ConstantTimeEq as _;
use tokio::sync::{Semaphore, broadcast, mpsc};
use tokio_stream::wrappers::{BroadcastStream, ReceiverStream, WatchStream};
use tonic::body::Body;
use tonic::server::Grpc;
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;
use tower::service_fn;

/// The maximum number of HTLCs that the proxy has not read yet.
const REQUESTS_QUEUED_MAX: usize = 1 << 17;

/// The maximum number of channel openings that wait for the firewall. Further ones are accepted unchecked.
const OPENINGS_QUEUED_MAX: usize = 1_024;

/// The maximum number of concurrent calls for the routes of onion messages.
const GRAPH_CALLS_MAX: usize = 16;

type Reply<'a> = BoxFuture<'a, http::Response<Body>>;

type Messages<T> = BoxStream<'static, Result<T, Status>>;

pub(super) struct Backend {
    connect: Connect,
    macaroon: Vec<u8>,
    clock: UnixClock,
    session: Mutex<Weak<Session>>,
    /// Held while a session starts. The proxy takes the response to a later call as proof that it intercepts.
    starting: tokio::sync::Mutex<()>,
    pub(super) graph_calls: Arc<Semaphore>,
}

impl Backend {
    pub(super) fn new(connect: Connect, macaroon: Vec<u8>, clock: UnixClock) -> Self {
        Self {
            connect,
            macaroon,
            clock,
            session: Mutex::default(),
            starting: tokio::sync::Mutex::default(),
            graph_calls: Arc::new(Semaphore::new(GRAPH_CALLS_MAX)),
        }
    }

    pub(super) fn macaroon(&self) -> &[u8] {
        &self.macaroon
    }

    pub(super) async fn serve(&self, request: http::Request<Body>) -> http::Response<Body> {
        let mut response = Box::pin(self.route(request)).await.unwrap_or_else(Status::into_http);
        response.headers_mut().insert(FRONT_NODE_KIND, HeaderValue::from_static(NodeKind::Cln.label()));
        response
    }

    async fn route(&self, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        let path = request.uri().path().to_owned();
        if path == "/lnrpc.State/GetState" {
            return Ok(unary(request, |()| self.state()).await);
        }
        let given: Vec<_> = request.headers().get_all("macaroon").iter().collect();
        let [macaroon] = given[..] else {
            return Err(Status::unknown(format!("expected 1 macaroon, got {}", given.len())));
        };
        let macaroon = hex::decode(macaroon.as_bytes()).unwrap_or_default();
        // The replicas read this host's clock by adding an expiry to the macaroon.
        let is_lookup = path == "/lnrpc.Lightning/LookupHtlcResolution";
        let timed =
            is_lookup.then(|| check_time_caveat(&self.macaroon, &macaroon, (self.clock)() * 1_000)).flatten();
        timed.unwrap_or_else(|| self.check(&macaroon))?;
        match &*path {
            "/lnrpc.Lightning/CheckMacaroonPermissions" => {
                let check = async |ask: CheckMacPermRequest| {
                    self.check(&ask.macaroon).map(|()| CheckMacPermResponse { valid: true })
                };
                Ok(unary(request, check).await)
            }
            "/lnrpc.Lightning/ListMacaroonIDs" => Ok(unary(request, async |()| Ok(())).await),
            "/routerrpc.Router/HtlcInterceptor" => {
                Ok(two_way(request, |responses| self.intercept(responses)).await)
            }
            path => {
                drop(self.starting.lock().await);
                route_to_session(self.session().ok_or_else(lost)?, path, request).await
            }
        }
    }

    /// The error starts like LND's, which the clients recognize.
    fn check(&self, macaroon: &[u8]) -> Result<(), Status> {
        let refused = || {
            Status::unknown(
                "verification failed: a Core Lightning node accepts only the mux.macaroon of its proxy",
            )
        };
        bool::from(macaroon.ct_eq(&self.macaroon)).then_some(()).ok_or_else(refused)
    }

    fn session(&self) -> Option<Arc<Session>> {
        self.session.lock().upgrade().filter(|session| !session.plugin.closed.is_cancelled())
    }

    pub(super) async fn open_plugin(&self) -> Result<(PluginClient, PluginMessages), Status> {
        let socket = (self.connect)().await.map_err(|error| {
            Status::unavailable(format!(
                "cannot reach Core Lightning's plugin ({error}): start lightningd with important-plugin=PATH/mux-cln-plugin, \
                 or run `muxd setup` to find out why it is not loaded"
            ))
        })?;
        PluginClient::open(socket).await
    }

    pub(super) async fn open(&self) -> Result<(PluginClient, PluginMessages, Info), Status> {
        let (plugin, inbox) = self.open_plugin().await?;
        let info = Info::read(&plugin).await?;
        Ok((plugin, inbox, info))
    }

    async fn state(&self) -> Result<GetStateResponse, Status> {
        if self.session().is_none() {
            self.open().await?;
        }
        Ok(GetStateResponse { state: WalletState::ServerActive.into() })
    }

    async fn intercept(
        &self,
        responses: Streaming<ForwardHtlcInterceptResponse>,
    ) -> Result<Messages<ForwardHtlcInterceptRequest>, Status> {
        let _starting = self.starting.lock().await;
        let (plugin, mut inbox, info) = self.open().await?;
        plugin.intercept(&mut inbox).await?;
        let (requests, unread) = mpsc::channel(REQUESTS_QUEUED_MAX);
        let session = Arc::new(Session::load(plugin, &info, requests, self.clock).await?);
        *self.session.lock() = Arc::downgrade(&session);
        task::spawn(async move {
            let Err(error) = tokio::select! {
                biased;
                () = session.requests.closed() => Err(lost()),
                // Saving comes last, so that an HTLC's request is on its way before its record is encoded.
                ended = session.follow_proxy(responses) => ended,
                ended = session.follow_plugin(inbox) => ended,
                ended = session.keep_checking() => ended,
                ended = session.keep_polling() => ended,
                ended = session.keep_reading_blocks() => ended,
                ended = session.keep_saving() => ended,
            };
            session.plugin.closed.cancel();
            let _ = session.requests.send(Err(error)).await;
        });
        Ok(ReceiverStream::new(unread).boxed())
    }
}

async fn route_to_session(
    session: Arc<Session>,
    path: &str,
    request: http::Request<Body>,
) -> Result<http::Response<Body>, Status> {
    let this = &*session;
    Ok(match path {
        "/lnrpc.Lightning/GetInfo" => unary(request, |()| this.info()).await,
        "/lnrpc.Lightning/ListChannels" => unary(request, |ask| this.open_channels(ask)).await,
        "/lnrpc.Lightning/ClosedChannels" => unary(request, |()| this.closed_channels()).await,
        "/lnrpc.Lightning/GetNodeInfo" => unary(request, |ask| this.node_info(ask)).await,
        "/lnrpc.Lightning/GetChanInfo" => unary(request, |ask| this.channel_info(ask)).await,
        "/lnrpc.Lightning/LookupHtlcResolution" => unary(request, |ask| look_up(this, ask)).await,
        "/lnrpc.Lightning/SubscribeChannelEvents" => {
            subscription(this, request, events(&this.channel_events)).await
        }
        "/routerrpc.Router/SubscribeHtlcEvents" => {
            let first =
                HtlcEvent { event: Some(Event::SubscribedEvent(SubscribedEvent {})), ..HtlcEvent::default() };
            subscription(
                this,
                request,
                futures::stream::iter([Ok(first)]).chain(events(&this.htlc_events)).boxed(),
            )
            .await
        }
        "/chainrpc.ChainNotifier/RegisterBlockEpochNtfn" => {
            let epochs = WatchStream::new(this.block.subscribe()).map(|block| {
                Ok(BlockEpoch {
                    hash: block.hash_at(block.height).into_iter().rev().collect(),
                    height: block.height,
                })
            });
            subscription(this, request, epochs.boxed()).await
        }
        "/lnrpc.Lightning/ChannelAcceptor" => {
            two_way(request, async |verdicts| Ok(accept(Arc::clone(&session), verdicts))).await
        }
        _ => return Err(Status::unimplemented(format!("a Core Lightning front node does not serve {path}"))),
    })
}

async fn look_up(
    session: &Session,
    ask: LookupHtlcResolutionRequest,
) -> Result<LookupHtlcResolutionResponse, Status> {
    // Clients use channel 0 as a ping, which must not wait for a busy CLN.
    let outcome = match ask.chan_id {
        0 => None,
        chan_id => session.look_up(HtlcId { chan_id, htlc_id: ask.htlc_index }).await?,
    };
    let outcome = outcome.ok_or_else(|| Status::not_found("htlc unknown"))?;
    Ok(LookupHtlcResolutionResponse { settled: outcome.is_settled(), offchain: outcome.is_off_chain() })
}

/// Sends channel openings to the firewall. CLN's hook cannot set a channel's minimum HTLC.
fn accept(
    session: Arc<Session>,
    mut verdicts: Streaming<ChannelAcceptResponse>,
) -> Messages<ChannelAcceptRequest> {
    let (sender, openings) = mpsc::channel(OPENINGS_QUEUED_MAX);
    *session.acceptor.lock() = Some(sender);
    let closed = session.plugin.closed.clone();
    let ended = closed.clone().cancelled_owned();
    task::spawn(closed.run_until_cancelled_owned(async move {
        while let Ok(Some(verdict)) = verdicts.message().await {
            if let Ok(call) = verdict.pending_chan_id[..].try_into() {
                let answer = if verdict.accept { Answer::Continue } else { Answer::Reject(verdict.error) };
                session.plugin.answer(CallId(u64::from_be_bytes(call)), answer);
            }
        }
    }));
    ReceiverStream::new(openings).map(Ok).take_until(ended).boxed()
}

fn events<T: Clone + Send + 'static>(sender: &broadcast::Sender<T>) -> Messages<T> {
    let missed = |_| Status::resource_exhausted("the client did not read its events in time");
    BroadcastStream::new(sender.subscribe()).map(move |event| event.map_err(missed)).boxed()
}

/// Serves a stream that ends with the session.
fn subscription<T, S>(session: &Session, request: http::Request<Body>, messages: S) -> Reply<'static>
where
    T: Message + Default + 'static,
    S: Stream<Item = Result<T, Status>> + Send + 'static,
{
    let mut messages = Some(messages.take_until(session.plugin.closed.clone().cancelled_owned()));
    let service = service_fn(move |_: Request<()>| {
        std::future::ready(messages.take().map(Response::new).ok_or_else(lost))
    });
    Box::pin(async move { Grpc::new(ProstCodec::default()).server_streaming(service, request).await })
}

fn unary<'a, In, Out, F>(request: http::Request<Body>, call: impl Fn(In) -> F + Send + 'a) -> Reply<'a>
where
    In: Message + Default + 'static,
    Out: Message + 'static,
    F: Future<Output = Result<Out, Status>> + Send + 'a,
{
    let service = service_fn(move |request: Request<In>| call(request.into_inner()).map_ok(Response::new));
    Box::pin(async move { Grpc::new(ProstCodec::default()).unary(service, request).await })
}

fn two_way<'a, In, Out, S, F>(
    request: http::Request<Body>,
    call: impl Fn(Streaming<In>) -> F + Send + 'a,
) -> Reply<'a>
where
    In: Message + Default + 'static,
    Out: Message + 'static,
    S: Stream<Item = Result<Out, Status>> + Send + 'static,
    F: Future<Output = Result<S, Status>> + Send + 'a,
{
    let service =
        service_fn(move |request: Request<Streaming<In>>| call(request.into_inner()).map_ok(Response::new));
    Box::pin(async move { Grpc::new(ProstCodec::default()).streaming(service, request).await })
}
