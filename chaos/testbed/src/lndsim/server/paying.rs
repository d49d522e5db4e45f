//! Serves `SendPaymentV2` and `TrackPaymentV2` (routerrpc/router_server.go), and delays requests as a test specifies.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use mux_proto::{
    lnrpc::{Payment, payment::PaymentStatus},
    routerrpc::{RouteFeeRequest, SendPaymentRequest, TrackPaymentRequest},
};
use mux_raft::types::PaymentHash;
use tokio::sync::{broadcast, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, metadata::MetadataMap};

use super::{
    super::core::{Core, Input, Rejected, Reply, SendPayment},
    RpcResult, guard,
    lazy_headers::{ResponseStream, lazy},
    neighbour::NeighbourRoute,
    node::NodeRuntime,
};

pub(super) const SEND: &str = "/routerrpc.Router/SendPaymentV2";
pub(super) const TRACK: &str = "/routerrpc.Router/TrackPaymentV2";

/// The number of updates that are buffered for one caller.
const UPDATES_CAPACITY: usize = 16;

/// The response stream of a call about one payment.
struct Caller {
    updates: mpsc::Sender<Result<Payment, Status>>,
    wants_inflight: bool,
}

/// Handles `SendPaymentV2` in a separate task, because LND's handler also outlives its caller.
pub(super) async fn send(
    node: &Arc<NodeRuntime>,
    request: Request<SendPaymentRequest>,
) -> RpcResult<ResponseStream<Payment>> {
    let (updates, stream) = mpsc::channel(UPDATES_CAPACITY);
    let caller = Caller { updates, wants_inflight: !request.get_ref().no_inflight_updates };
    let node = Arc::clone(node);
    tokio::spawn(async move {
        if let Some(Err(status)) = node.stop.run_until_cancelled(pay(&node, request, &caller)).await {
            drop(caller.updates.send(Err(status)).await);
        }
    });
    lazy(Box::pin(ReceiverStream::new(stream))).await
}

async fn pay(
    node: &Arc<NodeRuntime>,
    request: Request<SendPaymentRequest>,
    caller: &Caller,
) -> Result<(), Status> {
    let settings = node.read(Core::paying_settings);
    let sees_caller = settings.delay_before_check_ms == 0 && settings.delay_before_record_ms == 0;
    delay(node, settings.delay_before_check_ms).await;
    let deadline_ms = timeout_ms(request.metadata()).map(|timeout| node.now_ms().saturating_add(timeout));
    guard::check(node, &request, SEND).inspect_err(|_| {
        node.refused_sends.fetch_add(1, Ordering::Relaxed);
    })?;
    delay(node, settings.delay_before_record_ms).await;
    node.started().await;
    let request = request.into_inner();
    let is_cancelable = request.cancelable && sees_caller;
    let route = Box::pin(NeighbourRoute::find(node, &request.payment_request)).await;
    let caller_is_gone = sees_caller && caller.updates.is_closed();
    let send = SendPayment { request, deadline_ms, caller_is_gone, is_relayed: route.is_some() };
    let events = node.payment_updates.subscribe();
    let (hash, index) = match node.apply(Input::SendPayment(Box::new(send))) {
        Ok(Reply::Paying(hash, index)) => (hash, index),
        Ok(reply) => {
            return Err(Status::internal(format!("the simulated node replied {reply:?} to a payment")));
        }
        Err(Rejected::Exists(text)) => return Err(Status::already_exists(text)),
        Err(rejected) => return Err(Status::unknown(rejected.to_string())),
    };
    if let Some(route) = route {
        tokio::spawn(node.stop.clone().run_until_cancelled_owned(route.relay(Arc::clone(node), index)));
    }
    let left =
        deadline_ms.map_or(Duration::MAX, |at| Duration::from_millis(at.saturating_sub(node.now_ms())));
    let followed = tokio::time::timeout(left, caller.follow(events, index)).await;
    if is_cancelable && caller.updates.is_closed() {
        drop(node.apply(Input::CancelPayment(hash, index)));
    }
    followed.map_err(|_| Status::deadline_exceeded("context deadline exceeded"))?
}

/// Sends the probe of `EstimateRouteFee`, and waits until it has failed. The probe outlives its caller.
pub(super) async fn probe(node: &NodeRuntime, request: RouteFeeRequest) -> Result<(), Status> {
    let mut events = node.payment_updates.subscribe();
    let started = node.apply(Input::Probe(Box::new(request)));
    let Reply::Paying(hash, _) = started.map_err(|rejected| Status::unknown(rejected.to_string()))? else {
        return Err(Status::internal("the simulated node did not start the probe"));
    };
    while node.read(|core| core.payment(&hash)).is_some_and(|probe| probe.status() != PaymentStatus::Failed) {
        events.recv().await.map_err(|error| Status::unknown(error.to_string()))?;
    }
    Ok(())
}

async fn delay(node: &NodeRuntime, ms: u64) {
    if ms > 0 {
        node.delayed_sends.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(ms)).await;
        node.delayed_sends.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Parses the `grpc-timeout` header.
fn timeout_ms(metadata: &MetadataMap) -> Option<u64> {
    let text = metadata.get("grpc-timeout")?.to_str().ok()?;
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let number: u64 = number.parse().ok()?;
    match unit {
        "H" => number.checked_mul(3_600_000),
        "M" => number.checked_mul(60_000),
        "S" => number.checked_mul(1_000),
        "m" => Some(number),
        "u" => Some(number / 1_000),
        "n" => Some(number / 1_000_000),
        _ => None,
    }
}

/// Handles `TrackPaymentV2`.
pub(super) async fn track(
    node: &NodeRuntime,
    request: Request<TrackPaymentRequest>,
) -> RpcResult<ResponseStream<Payment>> {
    if let ms @ 1.. = node.read(Core::paying_settings).delay_lookup_ms {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }
    guard::check(node, &request, TRACK)?;
    let TrackPaymentRequest { payment_hash, no_inflight_updates } = request.into_inner();
    let hash = PaymentHash::try_from(payment_hash.as_ref())
        .map_err(|_| Status::unknown(format!("invalid hash length of {}, want 32", payment_hash.len())))?;
    // The subscription is made under the node's lock, so that no update is missed.
    let (events, current) = node.read(|core| (node.payment_updates.subscribe(), core.payment(&hash)));
    let current = current.ok_or_else(|| Status::not_found("payment isn't initiated"))?;
    let (updates, stream) = mpsc::channel(UPDATES_CAPACITY);
    let caller = Caller { updates, wants_inflight: !no_inflight_updates };
    tokio::spawn(async move {
        if caller.deliver(&current).await
            && let Err(status) = caller.follow(events, current.payment_index).await
        {
            drop(caller.updates.send(Err(status)).await);
        }
    });
    lazy(Box::pin(ReceiverStream::new(stream))).await
}

impl Caller {
    /// Delivers the updates of the payment with this index, until the payment ends or the caller leaves.
    async fn follow(&self, mut events: broadcast::Receiver<Arc<Payment>>, index: u64) -> Result<(), Status> {
        loop {
            let event = tokio::select! {
                biased;
                () = self.updates.closed() => return Ok(()),
                event = events.recv() => event,
            };
            let payment = event.map_err(|_| Status::unknown("routerrpc server shutting down"))?;
            if payment.payment_index == index && !self.deliver(&payment).await {
                return Ok(());
            }
        }
    }

    /// Delivers one update if the caller wants it. Returns whether the payment is still open.
    async fn deliver(&self, payment: &Payment) -> bool {
        let is_open = matches!(payment.status(), PaymentStatus::Initiated | PaymentStatus::InFlight);
        if self.wants_inflight || !is_open {
            drop(self.updates.send(Ok(payment.clone())).await);
        }
        is_open
    }
}
