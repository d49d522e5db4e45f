//! Payments whose callers set `cancelable`.

use super::*;
use mux_proto::lnrpc::PaymentFailureReason;
use mux_testbed::real::rpc::tls;
use serde_json::json;
use tokio::io::AsyncWriteExt as _;

/// Returns an invoice whose HTLCs fail this often before one succeeds. Each is held for a second.
fn after_failures(failing_routes: u8) -> ForeignInvoice {
    let behavior = PayeeBehavior { failing_routes, hold_ms: 1_000, ..PayeeBehavior::default() };
    ForeignInvoice { behavior, ..ForeignInvoice::fresh(AMOUNT_MSAT) }
}

impl SendingCluster {
    /// Starts a `cancelable` payment, and returns its call once the payment is recorded.
    async fn begin_cancelable(&self, at: usize, invoice: &ForeignInvoice) -> Streaming<Payment> {
        let request = SendPaymentRequest {
            payment_request: invoice.encode(),
            fee_limit_sat: 5,
            cancelable: true,
            ..Default::default()
        };
        let mut updates = self.spender(at).router.send_payment_v2(request).await.unwrap().into_inner();
        assert_eq!(updates.message().await.unwrap().unwrap().status(), PaymentStatus::InFlight);
        updates
    }

    async fn wait_for_htlc(&self) {
        let has_htlc =
            || async { (self.cluster.lnds[ALICE].payouts().await.ok()?.htlcs_in_flight > 0).then_some(()) };
        wait_until("alice has an HTLC in flight", has_htlc).await;
    }

    async fn assert_canceled(&self, invoice: &ForeignInvoice) {
        let ended = self.wait_final(1, invoice).await;
        assert_eq!(ended.failure_reason(), PaymentFailureReason::FailureReasonCanceled, "{ended:?}");
        let shown = self.json(1, &["payment", "show", &invoice.hash().to_string()]).await;
        assert_eq!(shown["attempts"].as_array().unwrap().len(), 1, "{shown}");
        assert_eq!(self.payers_of(invoice).await, [""; 0]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_that_leaves_stops_further_htlcs_and_attempts_but_a_success_wins() {
    for has_proxies in [false, true] {
        let world = SendingCluster::start(|options| options.lnd_proxies = has_proxies).await;
        world.step("the caller leaves before the first HTLC, when the SQL store must not lose its call");
        world.set_paying(SetPayingRequest { sql_store: Some(true), ..Default::default() }).await;
        let invoice = after_failures(5);
        drop(world.begin_cancelable(0, &invoice).await);
        world.assert_canceled(&invoice).await;

        world.step("the HTLC in flight succeeds after the cancel");
        let invoice = after_failures(0);
        let mut updates = world.begin_cancelable(0, &invoice).await;
        while updates.message().await.unwrap().unwrap().htlcs.is_empty() {}
        drop(updates);
        assert_paid(&world.wait_final(1, &invoice).await, &invoice);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rest_or_websocket_caller_cancels_by_closing_its_connection() {
    const UPGRADE: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                           Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==";
    let world = SendingCluster::start(|options| (options.lnds, options.lnd_proxies) = (1, true)).await;
    let macaroon = hex::encode(std::fs::read(&world.spending_macaroon).unwrap());
    let head = format!("HTTP/1.1\r\nHost: localhost\r\nGrpc-Metadata-macaroon: {macaroon}");
    for is_websocket in [false, true] {
        let invoice = after_failures(5);
        let body =
            json!({"payment_request": invoice.encode(), "fee_limit_sat": 5, "cancelable": true}).to_string();
        let mut connection =
            tls(world.cluster.replicas[0].grpc, &world.cluster.tls_cert, false).await.unwrap();
        let (request, frame) = if is_websocket {
            // The header of a text frame, whose mask of zeros leaves the body unchanged.
            let [high, low] = u16::try_from(body.len()).unwrap().to_be_bytes();
            (
                format!("GET /v2/router/send?method=POST {head}\r\n{UPGRADE}"),
                vec![0x81, 0xfe, high, low, 0, 0, 0, 0],
            )
        } else {
            (format!("POST /v2/router/send {head}\r\nContent-Length: {}", body.len()), Vec::new())
        };
        connection
            .write_all(&[request.as_bytes(), b"\r\n\r\n", &frame, body.as_bytes()].concat())
            .await
            .unwrap();
        world.wait_for_htlc().await;
        drop(connection);
        world.assert_canceled(&invoice).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn below_level_15_a_payment_continues_without_its_caller() {
    let world =
        SendingCluster::start(|options| (options.lnds, options.start_as.level_hold) = (1, Some(14))).await;
    let invoice = after_failures(2);
    drop(world.begin_cancelable(0, &invoice).await);
    world.assert_paid_by_one_attempt(1, &invoice).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_that_ends_with_its_replica_cancels_nothing() {
    let mut world = SendingCluster::start(|options| (options.lnds, options.lnd_proxies) = (1, true)).await;
    for is_killed in [false, true] {
        let invoice = after_failures(2);
        let updates = world.begin_cancelable(0, &invoice).await;
        world.wait_for_htlc().await;
        let process = &mut world.world.cluster.replicas[0].process;
        if is_killed {
            process.kill().await.unwrap();
        } else {
            assert!(process.terminate(SOON).await.unwrap().success());
        }
        drop(updates);
        world.assert_paid_by_one_attempt(1, &invoice).await;
        world.world.cluster.restart_replica(0).unwrap();
        world.world.cluster.wait_ready(SOON).await.unwrap();
        world.wait_connected(0).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_that_leaves_a_draining_replica_cancels_nothing() {
    let world = SendingCluster::start(|options| options.lnds = 1).await;
    let invoice = after_failures(2);
    world.hold_htlcs(true).await;
    let updates = world.begin_cancelable(0, &invoice).await;
    world.wait_for_htlc().await;
    let leave = async {
        let is_draining = || async {
            let refused = begin(world.spender(0), &invoice).await.err()?;
            refused.message().contains("shutting down").then_some(())
        };
        wait_until("the replica drains", is_draining).await;
        drop(updates);
        world.hold_htlcs(false).await;
    };
    tokio::join!(world.cli(0, &["drain"]), leave);
    world.assert_paid_by_one_attempt(1, &invoice).await;
}
