//! The RPCs that the proxy serves itself: LND's `HtlcInterceptor`, and `SeatService.Sit`, through which replicas share
//! the interceptor stream.

use super::access;
use super::routing::{ClientRole, SharedRequest};
use super::slot::{ClientMessage, ClientSession, InterceptorSlotHandle, ResponseSender};
use futures::future::BoxFuture;
use futures::stream::{BoxStream, StreamExt as _, unfold};
use http::HeaderMap;
use mux_proto::mux::proxy::v1::{SitRequest, SitResponse, sit_request, sit_response};
use mux_proto::routerrpc::{ForwardHtlcInterceptRequest, ForwardHtlcInterceptResponse};
use muxd_common::task;
use muxd_front_node::Generation;
use muxd_front_node::adapter::{request_to_lnd, resolution_from_lnd};
use muxd_front_node::handshake::{self, PeerVersion};
use std::sync::{Arc, Once};
use tokio_util::task::AbortOnDropHandle;
use tonic::server::StreamingService;
use tonic::{Request, Response, Status, Streaming};

/// The handler of `routerrpc.Router/HtlcInterceptor` on one listener.
#[derive(Clone)]
pub(super) struct InterceptorHandler {
    pub(super) slot: InterceptorSlotHandle,
    pub(super) role: ClientRole,
}

/// The handler of `mux.proxy.v1.SeatService/Sit`, the stream on which the proxy delivers HTLCs to a replica.
#[derive(Clone)]
pub(super) struct ReplicaStreamHandler {
    pub(super) slot: InterceptorSlotHandle,
}

type StreamingResponse<T> =
    BoxFuture<'static, Result<Response<BoxStream<'static, Result<T, Status>>>, Status>>;

impl StreamingService<ForwardHtlcInterceptResponse> for InterceptorHandler {
    type Response = ForwardHtlcInterceptRequest;
    type ResponseStream = BoxStream<'static, Result<ForwardHtlcInterceptRequest, Status>>;
    type Future = StreamingResponse<ForwardHtlcInterceptRequest>;

    fn call(&mut self, request: Request<Streaming<ForwardHtlcInterceptResponse>>) -> Self::Future {
        let Self { slot, role } = self.clone();
        Box::pin(async move {
            let (metadata, _, mut answers) = request.into_parts();
            let session = attach(&slot, role, metadata.into_headers()).await?;
            let to = session.answers();
            let reading = async move {
                while let Ok(Some(answer)) = answers.message().await {
                    to.send(resolution_from_lnd(answer), (None, None)).await;
                }
            };
            let to_request = |message| match message {
                ClientMessage::Deliver(request) => Some(owned(request)),
                ClientMessage::Served(_) => None,
            };
            Ok(Response::new(serve(session, reading, to_request).boxed()))
        })
    }
}

impl StreamingService<SitRequest> for ReplicaStreamHandler {
    type Response = SitResponse;
    type ResponseStream = BoxStream<'static, Result<SitResponse, Status>>;
    type Future = StreamingResponse<SitResponse>;

    fn call(&mut self, request: Request<Streaming<SitRequest>>) -> Self::Future {
        let Self { slot } = self.clone();
        Box::pin(async move {
            let (metadata, _, requests) = request.into_parts();
            let session = attach(&slot, ClientRole::Replica { claim: 0 }, metadata.into_headers()).await?;
            let reading = read_replica_messages(requests, session.answers());
            let convert = |message| {
                let was_failed_back =
                    matches!(&message, ClientMessage::Deliver(request) if request.was_failed_back);
                let word = match message {
                    ClientMessage::Deliver(request) => sit_response::Word::Offer(owned(request)),
                    ClientMessage::Served(is_served) => sit_response::Word::IsServed(is_served),
                };
                Some(SitResponse { word: Some(word), was_failed_back })
            };
            Ok(Response::new(serve(session, reading, convert).boxed()))
        })
    }
}

async fn attach(
    slot: &InterceptorSlotHandle,
    role: ClientRole,
    headers: HeaderMap,
) -> Result<ClientSession, Status> {
    let (lnd, caller) = (slot.lnd()?, Generation::of_caller(&headers));
    if !matches!(role, ClientRole::Interceptor(_)) {
        // The slot task decides. This only spares LND the checks for a fenced replica's retries.
        slot.fence.admit(caller)?;
    }
    let records = async {
        match role {
            ClientRole::Replica { .. } => access::require_records(&lnd).await,
            ClientRole::Exclusive | ClientRole::Interceptor(_) => Ok(()),
        }
    };
    tokio::try_join!(access::check(&lnd, &headers), records)?;
    if matches!(role, ClientRole::Replica { .. }) {
        check_version(&headers)?;
    }
    slot.attach(role, caller).await
}

/// Refuses an outdated replica before it gets any HTLC, so the node keeps the HTLCs that it holds.
fn check_version(headers: &HeaderMap) -> Result<(), Status> {
    static LOGGED: Once = Once::new();
    let version = match handshake::announced(headers) {
        Some(level) => PeerVersion::Announced(level),
        // A replica of 0.10.0 names its generation.
        None if Generation::of_caller(headers).is_some() => PeerVersion::Silent,
        None => PeerVersion::Older,
    };
    handshake::check("the replica", version).map_err(|error| {
        LOGGED.call_once(|| tracing::error!(%error, "refusing a replica"));
        Status::failed_precondition(format!("the proxy refuses the stream, because {error}"))
    })
}

/// Builds the response stream to a client. The stream ends when the `reading` future, which reads the client's
/// messages, completes. `word` converts each outgoing message to the client's protobuf type.
fn serve<T: Send + 'static>(
    session: ClientSession,
    reading: impl Future<Output = ()> + Send + 'static,
    word: impl Fn(ClientMessage) -> Option<T> + Send + Sync + 'static,
) -> impl futures::Stream<Item = Result<T, Status>> + Send {
    let reader = AbortOnDropHandle::new(task::spawn(reading));
    let word = Arc::new(word);
    unfold(Some((session, reader)), move |state| {
        let word = Arc::clone(&word);
        async move {
            let (mut session, mut reader) = state?;
            loop {
                tokio::select! {
                    biased;
                    message = session.messages.recv() => match message.map(&*word) {
                        Some(Some(word)) => return Some((Ok(word), Some((session, reader)))),
                        Some(None) => {}
                        None => {
                            let why = session.end.read().clone();
                            return Some((Err(why.unwrap_or_else(|| Status::unavailable("the proxy is shutting down"))), None));
                        }
                    },
                    // The client has closed its side of the stream. LND also ends the call in this case.
                    _ = &mut reader => return None,
                }
            }
        }
    })
}

fn owned(request: SharedRequest) -> ForwardHtlcInterceptRequest {
    request_to_lnd(Arc::unwrap_or_clone(request))
}

async fn read_replica_messages(mut requests: Streaming<SitRequest>, to: ResponseSender) {
    while let Ok(Some(SitRequest { word, receipt, decision, .. })) = requests.message().await {
        match word {
            Some(sit_request::Word::Answer(answer)) => {
                to.send(resolution_from_lnd(answer), (receipt, decision)).await
            }
            Some(sit_request::Word::Claim(at)) => to.claim(at).await,
            // Ignore message types from newer versions.
            None => {}
        }
    }
}
