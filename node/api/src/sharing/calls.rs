//! The middleware that counts, queues and times an application's calls.

use super::{ApplicationShare, CALL_TIME, IS_ESSENTIAL, ReplicaShares};
use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use http_body_util::{BodyExt as _, StreamBody};
use mux_raft::machine::applications::shares::is_within_share;
use mux_raft::network::InboundConnectionInfo;
use muxd_access::grpc_timeout::{shorten_timeout, timeout_of};
use muxd_access::macaroon::ApplicationCaller;
use muxd_access::rpc::{self, Rpc};
use parking_lot::Mutex;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};
use tonic::Status;
use tonic::transport::server::TlsConnectInfo;

/// The number of open calls of each kind that the applications share on one replica.
const OPEN_CALLS_SHARED: u64 = 40_000;

/// The longest time that a call waits in its application's queue.
const QUEUED_MAX: Duration = Duration::from_secs(10);

/// The groups of calls that do not take each other's places.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallKind {
    Ordinary,
    Subscription,
    /// A stream about outgoing payments. The bound is many times the number of payments that can be in flight.
    Tracking,
    /// A call that sends, settles, cancels or looks up a payment. It has no bound.
    Essential,
}

impl CallKind {
    fn is_essential(self) -> bool {
        matches!(self, Self::Tracking | Self::Essential)
    }

    fn of(rpc: Option<&Rpc>) -> Self {
        match rpc.map_or((true, false), |rpc| (rpc.is_limited(), rpc.is_long_lived())) {
            (true, false) => Self::Ordinary,
            (true, true) => Self::Subscription,
            (false, true) => Self::Tracking,
            (false, false) => Self::Essential,
        }
    }
}

/// A request's handle to its place among the running calls of its application.
#[derive(Clone)]
pub(crate) struct RunningPlace(Weak<Mutex<Option<OwnedSemaphorePermit>>>);

impl RunningPlace {
    /// Frees the place of a call that only waits from now on. It still counts as open.
    pub(crate) fn leave<T>(request: &tonic::Request<T>) {
        if let Some(permit) = request.extensions().get::<Self>().and_then(|place| place.0.upgrade()) {
            *permit.lock() = None;
        }
    }
}

/// A call that counts towards its application's share until its response has been sent.
struct OpenCall {
    share: Arc<ApplicationShare>,
    kind: CallKind,
    permit: Arc<Mutex<Option<OwnedSemaphorePermit>>>,
}

impl OpenCall {
    fn begin(share: Arc<ApplicationShare>, kind: CallKind) -> Result<Self, Status> {
        let call = Self { share, kind, permit: Arc::default() };
        let count = |open: &super::OpenCalls| open.get(kind as usize).map(|open| open.fetch_add(1, Relaxed));
        match count(&call.share.open).zip(count(&call.share.common.open)) {
            Some((own, all)) if !is_within_share(own, all, OPEN_CALLS_SHARED) => Err(refuse(
                "calls",
                format!(
                    "the application has {own} such calls open on this replica: close some, or use another replica"
                ),
            )),
            _ => Ok(call),
        }
    }

    async fn wait_for_turn(&mut self, is_large_list: bool, patience: Duration) -> Result<(), Status> {
        let share = &self.share;
        if self.kind.is_essential() {
            IS_ESSENTIAL.sync_scope(true, || share.charge(CALL_TIME));
            _ = timeout(patience, IS_ESSENTIAL.scope(true, share.delay())).await;
            if is_large_list {
                let permit = Arc::clone(&share.lists).acquire_owned().await.ok();
                self.permit = Arc::new(Mutex::new(permit));
            }
            return Ok(());
        }
        let places = (self.kind == CallKind::Ordinary).then_some(if is_large_list {
            &share.lists
        } else {
            &share.running
        });
        let turn = async {
            let permit = match places {
                Some(places) => Arc::clone(places).acquire_owned().await.ok(),
                None => None,
            };
            share.wait_in_queue().await;
            permit
        };
        let why =
            "the application is using more than its share of this replica: make fewer calls, and retry later";
        let permit = timeout(patience, turn).await.map_err(|_| refuse("time", why.into()))?;
        self.permit = Arc::new(Mutex::new(permit));
        Ok(())
    }

    /// Runs `work`, and charges the time for which it occupies a thread.
    async fn timed<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        let polled = std::future::poll_fn(|context| {
            let started = Instant::now();
            let polled = work.as_mut().poll(context);
            self.share.charge(started.elapsed());
            polled
        });
        IS_ESSENTIAL.scope(self.kind.is_essential(), polled).await
    }

    /// Keeps the call open until the body ends. Messages are encoded as the body is read, so that is timed too.
    fn holding(self, body: Body) -> Body {
        let frames = futures::stream::unfold((body, self), |(mut body, call)| async move {
            if matches!(call.kind, CallKind::Subscription | CallKind::Tracking) {
                IS_ESSENTIAL.scope(call.kind.is_essential(), call.share.delay()).await;
            }
            Some((call.timed(body.frame()).await?, (body, call)))
        });
        Body::new(StreamBody::new(frames))
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        for open in [&self.share.open, &self.share.common.open] {
            open.get(self.kind as usize).inspect(|open| _ = open.fetch_sub(1, Relaxed));
        }
    }
}

fn refuse(resource: &'static str, why: String) -> Status {
    metrics::counter!("mux_application_share_refusals_total", "resource" => resource).increment(1);
    Status::resource_exhausted(why)
}

/// Keeps an application's call within its share. Runs before the revocation check, which must follow any wait.
pub(crate) async fn share_replica(
    State(shares): State<Arc<ReplicaShares>>,
    mut request: Request,
    next: Next,
) -> Response {
    let (path, arrived) = (request.uri().path(), Instant::now());
    let (rpc, caller) =
        (rpc::find(path), request.extensions().get::<ApplicationCaller>().map(|caller| caller.id));
    let kind = match (caller, rpc) {
        (Some(_), _) => CallKind::of(rpc),
        // Every client makes these calls, and so do health checks. A flood of them must not get the others refused.
        (None, Some(rpc)) if rpc.permissions.is_none() => CallKind::Essential,
        (None, None) if path.starts_with("/grpc.") => CallKind::Essential,
        (None, _) => return next.run(request).await,
    };
    let share = shares.of_caller(caller);
    share.note_call();
    if let Some((id, connection)) =
        caller.zip(request.extensions().get::<TlsConnectInfo<InboundConnectionInfo>>())
    {
        connection.get_ref().calls.assign_to(id.0);
    }
    let mut call = match OpenCall::begin(share, kind) {
        Ok(call) => call,
        Err(refusal) => return refusal.into_http(),
    };
    // A call that starts shortly before its deadline would end with an unknown outcome.
    let patience = timeout_of(request.headers()).map_or(QUEUED_MAX, |timeout| QUEUED_MAX.min(timeout / 2));
    if let Err(refusal) = call.wait_for_turn(rpc.is_some_and(Rpc::is_large_list), patience).await {
        return refusal.into_http();
    }
    shorten_timeout(request.headers_mut(), arrived.elapsed());
    request.extensions_mut().insert(RunningPlace(Arc::downgrade(&call.permit)));
    let response = call.timed(next.run(request)).await;
    // A response with the status in its headers must have no body.
    if response.headers().contains_key(Status::GRPC_STATUS) {
        response
    } else {
        response.map(|body| call.holding(body))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sharing::{ACTIVE_FOR, DELAY_MAX, READS_MAX};
    use mux_raft::local::LocalConsensus;
    use mux_raft::types::ApplicationId;
    use tokio::time::sleep;

    fn two_applications() -> [Arc<ApplicationShare>; 2] {
        let shares = ReplicaShares::new(Arc::new(LocalConsensus::new(1, 0)));
        [1, 2].map(|id| shares.of(ApplicationId::new(id).unwrap()))
    }

    /// Makes a call that takes 100 ms of processing time, and returns how long it waited.
    async fn wait_of(share: &Arc<ApplicationShare>, kind: CallKind) -> Result<Duration, Status> {
        let started = Instant::now();
        share.note_call();
        OpenCall::begin(Arc::clone(share), kind)?.wait_for_turn(false, QUEUED_MAX).await?;
        IS_ESSENTIAL.sync_scope(kind.is_essential(), || share.charge(Duration::from_millis(100)));
        Ok(started.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_application_waits_only_while_another_is_active() {
        let [busy, other] = two_applications();
        for _ in 0..100 {
            assert_eq!(wait_of(&busy, CallKind::Ordinary).await.unwrap(), Duration::ZERO);
        }
        assert_eq!(wait_of(&other, CallKind::Ordinary).await.unwrap(), Duration::ZERO);
        assert!(wait_of(&busy, CallKind::Ordinary).await.unwrap() > DELAY_MAX);
        let flood = futures::future::join_all((0..100).map(|_| wait_of(&busy, CallKind::Ordinary)));
        let (flood, settle) = tokio::join!(flood, wait_of(&busy, CallKind::Essential));
        assert_eq!(settle.unwrap(), Duration::ZERO);
        assert_eq!(
            wait_of(&busy, CallKind::Essential).await.unwrap(),
            Duration::ZERO,
            "the account has recovered"
        );
        assert_eq!(wait_of(&busy, CallKind::Essential).await.unwrap(), DELAY_MAX);
        let together = futures::future::try_join_all([(); 2].map(|()| wait_of(&busy, CallKind::Essential)));
        let waits = together.await.unwrap();
        assert!(waits[0] != waits[1] && waits.iter().all(|wait| *wait <= DELAY_MAX), "{waits:?}");
        assert_eq!(flood.last().unwrap().as_ref().unwrap_err().code(), tonic::Code::ResourceExhausted);
        sleep(ACTIVE_FOR).await;
        for _ in 0..100 {
            assert_eq!(wait_of(&busy, CallKind::Ordinary).await.unwrap(), Duration::ZERO);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_calls_without_a_macaroon_is_delayed_and_never_refused() {
        use tower::ServiceExt as _;
        let shares = Arc::new(ReplicaShares::new(Arc::new(LocalConsensus::new(1, 0))));
        let layer = axum::middleware::from_fn_with_state(shares, share_replica);
        let routes = axum::Router::new().fallback(async || ()).layer(layer);
        let paths = [
            ("/lnrpc.State/GetState", true),
            ("/grpc.health.v1.Health/Check", true),
            ("/lnrpc.Lightning/GetInfo", false),
        ];
        for (path, is_delayed) in paths {
            let started = Instant::now();
            for _ in 0..200 {
                let request = Request::post(path).body(Body::empty()).unwrap();
                let response = routes.clone().oneshot(request).await.unwrap();
                assert!(!response.headers().contains_key(Status::GRPC_STATUS));
            }
            assert_eq!(!started.elapsed().is_zero(), is_delayed, "{path}");
        }
        for _ in 0..200 {
            let request = Request::post(paths[1].0).header("grpc-timeout", "2m").body(Body::empty()).unwrap();
            timeout(Duration::from_millis(2), routes.clone().oneshot(request)).await.unwrap().unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_result_of_a_payment_does_not_wait_for_other_reads() {
        let [share, _] = two_applications();
        let _reading = futures::future::join_all([(); READS_MAX].map(|()| share.turn_to_read())).await;
        for (kind, may_read) in [(CallKind::Ordinary, false), (CallKind::Tracking, true)] {
            let call = OpenCall::begin(Arc::clone(&share), kind).unwrap();
            assert_eq!(timeout(QUEUED_MAX, call.timed(share.turn_to_read())).await.is_ok(), may_read);
        }
    }

    #[tokio::test]
    async fn an_application_at_its_subscription_limit_blocks_no_other_application_or_call_kind() {
        let [greedy, other] = two_applications();
        let begin = |share: &Arc<ApplicationShare>, kind| OpenCall::begin(Arc::clone(share), kind).ok();
        let mut open: Vec<_> = std::iter::from_fn(|| begin(&greedy, CallKind::Subscription)).collect();
        assert_eq!(open.len(), 30_000);
        assert!(begin(&other, CallKind::Subscription).is_some());
        for kind in [CallKind::Ordinary, CallKind::Tracking, CallKind::Essential] {
            assert!(begin(&greedy, kind).is_some(), "{kind:?}");
        }
        open.pop();
        assert!(begin(&greedy, CallKind::Subscription).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_list_response_holds_its_permit_until_it_has_been_sent() {
        let [share, _] = two_applications();
        let list = async || {
            let mut call = OpenCall::begin(Arc::clone(&share), CallKind::Ordinary)?;
            call.wait_for_turn(true, QUEUED_MAX).await.map(|()| call.holding(Body::from("page")))
        };
        let mut unsent = futures::future::try_join_all([(); READS_MAX].map(|()| list())).await.unwrap();
        assert!(list().await.is_err());
        assert_eq!(unsent.pop().unwrap().collect().await.unwrap().to_bytes(), "page");
        assert!(list().await.is_ok());
    }
}
