//! LND's calls about outgoing payments.
//!
//! A payment that the cluster will not make fails with a regular response. Applications read any gRPC error as "outcome
//! unknown" and keep their user's funds locked. They refund on FAILED, so that answer needs a linearizable read.
//!
//! * `send`: starts payments. `legacy`: the calls of LND 0.20 and earlier. `track`: follows payments. `list`: lists them.
//! * `estimate`: estimates fees. `routes`: presents an estimate as a route.

pub(super) mod estimate;
pub(super) mod legacy;
pub(super) mod list;
pub(super) mod routes;
pub(super) mod send;
pub(super) mod track;

use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::{Context, deadline};
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use muxd_access::audit::CallRecord;
use muxd_access::macaroon::PaymentCaller;
use muxd_replica::sending::{Quota, START_WITHIN};
use std::pin::Pin;
use std::sync::Arc;
use std::task;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

/// The number of requests of one bidirectional stream that are processed at the same time.
const CONCURRENT_MAX: usize = 64;

/// The time in which a stream's handler reads the requests that were waiting for it.
const FIRST_REQUESTS_WITHIN: Duration = Duration::from_secs(1);

/// The responses of a streaming call. With an alias, the compiler cannot prove that the handlers are `Send`.
pub(super) struct Updates<T>(BoxStream<'static, Result<T, Status>>);

impl<T> Updates<T> {
    fn new(stream: impl Stream<Item = Result<T, Status>> + Send + 'static) -> Self {
        Self(stream.boxed())
    }
}

impl<T> Stream for Updates<T> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> task::Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(cx)
    }
}

/// One call with its caller's rights.
#[derive(Clone)]
pub(super) struct Call {
    context: Arc<Context>,
    caller: PaymentCaller,
    deadline: Instant,
    audit: Arc<CallRecord>,
}

impl Call {
    fn of<T>(context: &Arc<Context>, request: &Request<T>) -> Self {
        let (caller, audit) = (PaymentCaller::of(request), Arc::new(CallRecord::of_payer(request)));
        Self { context: Arc::clone(context), caller, deadline: deadline(request.metadata()), audit }
    }

    fn quota(&self) -> Arc<Quota> {
        self.context.sender.quota(self.context.scope(), self.caller.spending_key)
    }
}

/// Serves a call with one request.
pub(super) async fn once<In, Out, F>(
    context: &Arc<Context>,
    request: Request<In>,
    respond: fn(Call, In) -> F,
) -> RpcResult<Out>
where
    F: Future<Output = Result<Out, Status>>,
{
    Box::pin(respond(Call::of(context, &request), request.into_inner())).await.map(Response::new)
}

/// Serves a bidirectional stream with one response for each request, until the client or this replica stops.
pub(super) fn each<In: 'static, Out, F>(
    context: &Arc<Context>,
    request: Request<Streaming<In>>,
    respond: fn(Call, In) -> F,
) -> RpcResult<Updates<Out>>
where
    F: Future<Output = Result<Out, Status>> + Send + 'static,
{
    let call = Call::of(context, &request);
    let requests = request.into_inner().take_until(context.stop().cancelled_owned());
    let (opened, held_back) = (Instant::now(), call.caller.arrived.elapsed());
    let respond = move |request| {
        let caller = PaymentCaller { arrived: Instant::now(), ..call.caller };
        // The first requests may have arrived with the call, and waited for its admission.
        let waited = if opened.elapsed() < FIRST_REQUESTS_WITHIN { held_back } else { Duration::ZERO };
        let deadline = caller.arrived + START_WITHIN.saturating_sub(waited);
        respond(Call { caller, deadline, ..call.clone() }, request)
    };
    Ok(Response::new(Updates::new(requests.map_ok(respond).try_buffer_unordered(CONCURRENT_MAX))))
}
