//! The calls that the proxy serves itself: LND's `HtlcInterceptor`, and [`Sit`], by which replicas share it.

use super::access;
use super::desk::{Answers, Desk, Place, Told};
use super::seat::{Offer, Role};
use futures::future::BoxFuture;
use futures::stream::{BoxStream, StreamExt as _, unfold};
use http::HeaderMap;
use mux_proto::mux::proxy::v1::{SitRequest, SitResponse, sit_request, sit_response};
use mux_proto::routerrpc::{ForwardHtlcInterceptRequest, ForwardHtlcInterceptResponse};
use muxd_front_node::adapter::{request_to_lnd, resolution_from_lnd};
use std::sync::Arc;
use tokio_util::task::AbortOnDropHandle;
use tonic::server::StreamingService;
use tonic::{Request, Response, Status, Streaming};

/// `routerrpc.Router/HtlcInterceptor`, for the clients of one listener.
#[derive(Clone)]
pub(super) struct Intercept {
    pub(super) desk: Desk,
    pub(super) role: Role,
}

/// `mux.proxy.v1.SeatService/Sit`
#[derive(Clone)]
pub(super) struct Sit {
    pub(super) desk: Desk,
}

type Answer<T> = BoxFuture<'static, Result<Response<BoxStream<'static, Result<T, Status>>>, Status>>;

impl StreamingService<ForwardHtlcInterceptResponse> for Intercept {
    type Response = ForwardHtlcInterceptRequest;
    type ResponseStream = BoxStream<'static, Result<ForwardHtlcInterceptRequest, Status>>;
    type Future = Answer<ForwardHtlcInterceptRequest>;

    fn call(&mut self, request: Request<Streaming<ForwardHtlcInterceptResponse>>) -> Self::Future {
        let Self { desk, role } = self.clone();
        Box::pin(async move {
            let (metadata, _, mut answers) = request.into_parts();
            let place = sit(&desk, role, metadata.into_headers()).await?;
            let to = place.answers();
            let reading = async move {
                while let Ok(Some(answer)) = answers.message().await {
                    to.send(resolution_from_lnd(answer)).await;
                }
            };
            let offer = |told| match told {
                Told::Offer(offer) => Some(owned(offer)),
                Told::Served(_) => None,
            };
            Ok(Response::new(serve(place, reading, offer).boxed()))
        })
    }
}

impl StreamingService<SitRequest> for Sit {
    type Response = SitResponse;
    type ResponseStream = BoxStream<'static, Result<SitResponse, Status>>;
    type Future = Answer<SitResponse>;

    fn call(&mut self, request: Request<Streaming<SitRequest>>) -> Self::Future {
        let Self { desk } = self.clone();
        Box::pin(async move {
            let (metadata, _, words) = request.into_parts();
            let place = sit(&desk, Role::Replica { claim: 0 }, metadata.into_headers()).await?;
            let reading = hear(words, place.answers());
            let told = |told| {
                let word = match told {
                    Told::Offer(offer) => sit_response::Word::Offer(owned(offer)),
                    Told::Served(is_served) => sit_response::Word::IsServed(is_served),
                };
                Some(SitResponse { word: Some(word) })
            };
            Ok(Response::new(serve(place, reading, told).boxed()))
        })
    }
}

async fn sit(desk: &Desk, role: Role, headers: HeaderMap) -> Result<Place, Status> {
    let lnd = desk.lnd()?;
    let records = async {
        match role {
            Role::Replica { .. } => access::require_records(&lnd).await,
            Role::Alone | Role::Interceptor(_) => Ok(()),
        }
    };
    tokio::try_join!(access::check(&lnd, &headers), records)?;
    desk.sit(role).await
}

/// What a client is told, for as long as it can be heard. `word`: in its own terms.
fn serve<T: Send + 'static>(
    place: Place,
    reading: impl Future<Output = ()> + Send + 'static,
    word: impl Fn(Told) -> Option<T> + Send + Sync + 'static,
) -> impl futures::Stream<Item = Result<T, Status>> + Send {
    let reader = AbortOnDropHandle::new(tokio::spawn(reading));
    let word = Arc::new(word);
    unfold(Some((place, reader)), move |state| {
        let word = Arc::clone(&word);
        async move {
            let (mut place, mut reader) = state?;
            loop {
                tokio::select! {
                    biased;
                    told = place.told.recv() => match told.map(&*word) {
                        Some(Some(word)) => return Some((Ok(word), Some((place, reader)))),
                        Some(None) => {}
                        None => {
                            let why = place.end.read().clone();
                            return Some((Err(why.unwrap_or_else(|| Status::unavailable("the proxy ends"))), None));
                        }
                    },
                    // The client has closed its side, as with LND that ends the call.
                    _ = &mut reader => return None,
                }
            }
        }
    })
}

fn owned(offer: Offer) -> ForwardHtlcInterceptRequest {
    request_to_lnd(Arc::unwrap_or_clone(offer))
}

async fn hear(mut words: Streaming<SitRequest>, to: Answers) {
    while let Ok(Some(SitRequest { word })) = words.message().await {
        match word {
            Some(sit_request::Word::Answer(answer)) => to.send(resolution_from_lnd(answer)).await,
            Some(sit_request::Word::Claim(at)) => to.claim(at).await,
            // Of a later version.
            None => {}
        }
    }
}
