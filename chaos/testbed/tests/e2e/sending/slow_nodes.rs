//! Payments whose only usable node does not answer before they are committed.

use super::{AMOUNT_MSAT, GetSendingStatusRequest, SendingCluster, assert_paid, begin, final_state};
use crate::support::{ALICE, BOB, SOON, wait_until};
use mux_proto::lndapi::lnrpc::PaymentFailureReason;
use mux_proto::lndapi::routerrpc::{SendPaymentRequest, router_client::RouterClient};
use mux_proto::lndsim::v1::StopChainBackendRequest;
use mux_testbed::cluster::Lnd;
use mux_testbed::lndsim::payee::ForeignInvoice;
use muxd::NodeWiring;
use muxd::lnd::EndpointConfig;
use std::fs::{DirEntry, read_dir, read_to_string};
use std::time::Duration;
use tokio::time::sleep;
use tonic::{Code, Request};

/// Pauses a node, and waits until it has stopped: on a busy machine, its threads can still answer after the signal.
async fn freeze(lnd: &mut Lnd) {
    lnd.process.pause().unwrap();
    let threads = format!("/proc/{}/task", lnd.process.pid());
    let has_stopped = |thread: std::io::Result<DirEntry>| {
        let status = thread.and_then(|thread| read_to_string(thread.path().join("status")));
        status.is_ok_and(|status| status.contains("State:\tT"))
    };
    let is_frozen = || async { read_dir(&threads).unwrap().all(has_stopped).then_some(()) };
    wait_until("the node has stopped", is_frozen).await;
}

async fn pay_as_another_client(lnd: &Lnd, invoice: &ForeignInvoice) {
    let endpoint = EndpointConfig { address: lnd.grpc.to_string(), tls_cert: lnd.tls_cert.clone().into() };
    let channel = NodeWiring::default().lnd.listener(&endpoint).connect().await.unwrap();
    let mut request = Request::new(SendPaymentRequest {
        payment_request: invoice.encode(),
        fee_limit_sat: 5,
        timeout_seconds: 60,
        no_inflight_updates: true,
        ..Default::default()
    });
    let macaroon = hex::encode(std::fs::read(&lnd.paying_macaroon).unwrap());
    request.metadata_mut().insert("macaroon", macaroon.parse().unwrap());
    let updates = RouterClient::new(channel).send_payment_v2(request).await.unwrap().into_inner();
    assert_paid(&final_state(updates).await.unwrap(), invoice);
}

/// Makes Bob exclusive and disables him, so that he is not even asked for his record.
async fn set_bob_aside(world: &SendingCluster) {
    let admin = world.cluster.budget_admin_macaroon().unwrap();
    world.cli(0, &["--macaroon", admin.to_str().unwrap(), "payment", "exclusive", "bob"]).await;
    world.cli(0, &["front-node", "disable", "bob"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_payment_waits_for_a_slow_node_within_its_timeout() {
    let mut world = SendingCluster::start(|options| options.replicas = 1).await;
    // Bob answers at once, but may not pay.
    world.cli(0, &["front-node", "disable", "bob"]).await;
    let [patient, hasty, paid] = [(); 3].map(|()| ForeignInvoice::fresh(AMOUNT_MSAT));
    pay_as_another_client(&world.cluster.lnds[ALICE], &paid).await;

    freeze(&mut world.world.cluster.lnds[ALICE]).await;
    let request =
        SendPaymentRequest { payment_request: hasty.encode(), timeout_seconds: 1, ..Default::default() };
    let mut client = world.spender(0);
    let (waiting, repeated, expiring) = tokio::join!(
        begin(world.spender(0), &patient),
        begin(world.spender(0), &paid),
        client.router.send_payment_v2(request)
    );
    let failed = final_state(expiring.unwrap().into_inner()).await.unwrap();
    world.world.cluster.lnds[ALICE].process.resume().unwrap();

    assert_eq!(failed.failure_reason(), PaymentFailureReason::FailureReasonTimeout, "{failed:?}");
    assert_paid(&final_state(waiting.unwrap()).await.unwrap(), &patient);
    assert_eq!(final_state(repeated.unwrap()).await.unwrap_err().code(), Code::AlreadyExists);
    for (invoice, payouts) in [(&patient, 1), (&hasty, 0), (&paid, 1)] {
        assert_eq!(world.payers_of(invoice).await.len(), payouts);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shutdown_fails_a_payment_that_waits_for_a_slow_node_without_a_fence() {
    let mut world = SendingCluster::start(|options| options.lnds = 1).await;
    let invoice = ForeignInvoice::fresh(AMOUNT_MSAT);
    freeze(&mut world.world.cluster.lnds[ALICE]).await;
    let _updates = begin(world.spender(0), &invoice).await.unwrap();
    assert!(world.world.cluster.replicas[0].process.terminate(SOON).await.unwrap().success());
    world.world.cluster.lnds[ALICE].process.resume().unwrap();

    let failed = world.wait_final(1, &invoice).await;
    assert_eq!(failed.failure_reason(), PaymentFailureReason::FailureReasonTimeout, "{failed:?}");
    assert_eq!(world.payers_of(&invoice).await.len(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_of_two_slow_nodes_does_not_pay_a_hash_that_the_second_has_paid() {
    let mut world = SendingCluster::start(|options| options.replicas = 1).await;
    let paid = ForeignInvoice::fresh(AMOUNT_MSAT);
    pay_as_another_client(&world.cluster.lnds[ALICE], &paid).await;
    for lnd in &mut world.world.cluster.lnds {
        freeze(lnd).await;
    }
    let updates = begin(world.spender(0), &paid).await.unwrap();
    for (delay_ms, at) in [(1_500, BOB), (200, ALICE)] {
        sleep(Duration::from_millis(delay_ms)).await;
        world.world.cluster.lnds[at].process.resume().unwrap();
    }
    assert_eq!(final_state(updates).await.unwrap_err().code(), Code::AlreadyExists);
    assert_eq!(world.payers_of(&paid).await, ["alice"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_payment_that_waits_for_a_slow_node_uses_one_that_becomes_usable() {
    let mut world = SendingCluster::start(|options| options.replicas = 1).await;
    set_bob_aside(&world).await;
    let invoice = ForeignInvoice::fresh(AMOUNT_MSAT);
    freeze(&mut world.world.cluster.lnds[ALICE]).await;
    let updates = begin(world.spender(0), &invoice).await.unwrap();
    world.cli(0, &["front-node", "enable", "bob"]).await;
    assert_paid(&final_state(updates).await.unwrap(), &invoice);
    world.world.cluster.lnds[ALICE].process.resume().unwrap();
    assert_eq!(world.payers_of(&invoice).await, ["bob"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_becomes_usable_does_not_pay_a_hash_that_another_has_reported_as_paid() {
    const CAROL: usize = 2;
    let mut world = SendingCluster::start(|options| (options.replicas, options.lnds) = (1, 3)).await;
    let paid = ForeignInvoice::fresh(AMOUNT_MSAT);
    pay_as_another_client(&world.cluster.lnds[ALICE], &paid).await;
    set_bob_aside(&world).await;
    world.cli(0, &["front-node", "disable", "alice"]).await;
    for at in [ALICE, CAROL] {
        freeze(&mut world.world.cluster.lnds[at]).await;
    }
    let updates = begin(world.spender(0), &paid).await.unwrap();

    // Alice reports her payment once, and is then too slow to repeat that.
    world.world.cluster.lnds[ALICE].process.resume().unwrap();
    sleep(Duration::from_secs(2)).await;
    freeze(&mut world.world.cluster.lnds[ALICE]).await;
    world.cli(0, &["front-node", "enable", "bob"]).await;
    sleep(Duration::from_secs(4)).await;
    for at in [ALICE, CAROL] {
        world.world.cluster.lnds[at].process.resume().unwrap();
    }

    let result = final_state(updates).await;
    assert_eq!(world.payers_of(&paid).await, ["alice"]);
    assert_eq!(result.unwrap_err().code(), Code::AlreadyExists);
}

/// Returns a cluster in which only Bob may pay, and an invoice that another client has paid on Alice.
async fn paid_on_disabled_alice() -> (SendingCluster, ForeignInvoice) {
    let world = SendingCluster::start(|options| (options.replicas, options.lnd_proxies) = (1, true)).await;
    let paid = ForeignInvoice::fresh(AMOUNT_MSAT);
    pay_as_another_client(&world.cluster.lnds[ALICE], &paid).await;
    world.cli(0, &["front-node", "disable", "alice"]).await;
    (world, paid)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_returns_during_the_wait_is_asked_before_a_slow_node_pays() {
    let (mut world, paid) = paid_on_disabled_alice().await;
    world.world.cluster.lnds[ALICE].proxy.as_mut().unwrap().kill_all().await.unwrap();
    freeze(&mut world.world.cluster.lnds[BOB]).await;
    let updates = begin(world.spender(0), &paid).await.unwrap();

    // By then, the lookup on Alice has failed, and is old enough to be repeated.
    sleep(Duration::from_secs(4)).await;
    world.world.cluster.restart_proxy(ALICE).await.unwrap();
    let is_back = || async {
        let status = world.spender(0).sending.get_sending_status(GetSendingStatusRequest {}).await.ok()?;
        status.get_ref().nodes.iter().any(|node| node.alias == "alice" && node.connected).then_some(())
    };
    wait_until("the replica reaches Alice", is_back).await;
    world.world.cluster.lnds[BOB].process.resume().unwrap();

    let result = final_state(updates).await;
    assert_eq!(world.payers_of(&paid).await, ["alice"]);
    assert_eq!(result.unwrap_err().code(), Code::AlreadyExists);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_node_does_not_pay_a_hash_that_another_reported_as_paid_before_it_disconnected() {
    let (mut world, paid) = paid_on_disabled_alice().await;
    for at in [ALICE, BOB] {
        freeze(&mut world.world.cluster.lnds[at]).await;
    }
    let updates = begin(world.spender(0), &paid).await.unwrap();

    world.world.cluster.lnds[ALICE].process.resume().unwrap();
    sleep(Duration::from_secs(2)).await;
    world.world.cluster.lnds[ALICE].proxy.as_mut().unwrap().kill_all().await.unwrap();
    world.world.cluster.lnds[BOB].process.resume().unwrap();
    // Bob would pay in this time.
    sleep(Duration::from_secs(3)).await;
    world.world.cluster.restart_proxy(ALICE).await.unwrap();

    let result = final_state(updates).await;
    assert_eq!(world.payers_of(&paid).await, ["alice"]);
    assert_eq!(result.unwrap_err().code(), Code::AlreadyExists);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_node_does_not_end_the_wait_for_a_slow_one() {
    let mut world = SendingCluster::start(|options| options.replicas = 1).await;
    let stop = StopChainBackendRequest { stop: true, ..Default::default() };
    world.cluster.lnds[BOB].control().stop_chain_backend(stop).await.unwrap();
    let is_stalled = || async {
        let alarms = world.json(0, &["status"]).await["sending_alarms"].to_string();
        alarms.contains("bob gets no new outgoing payments, because its chain").then_some(())
    };
    wait_until("Bob counts as stalled", is_stalled).await;

    let invoice = ForeignInvoice::fresh(AMOUNT_MSAT);
    freeze(&mut world.world.cluster.lnds[ALICE]).await;
    let updates = begin(world.spender(0), &invoice).await.unwrap();
    sleep(Duration::from_millis(2_500)).await;
    world.world.cluster.lnds[ALICE].process.resume().unwrap();
    assert_paid(&final_state(updates).await.unwrap(), &invoice);
    assert_eq!(world.payers_of(&invoice).await, ["alice"]);
}
