//! Payments through nodes that do not answer the survey in time, and those of other clients.

use super::{AMOUNT_MSAT, SendingCluster, assert_paid, begin, final_state, send, track};
use crate::support::{ALICE, BOB, wait_until};
use mux_proto::lndsim::v1::{SetPayingRequest, StopChainBackendRequest};
use mux_proto::routerrpc::{SendPaymentRequest, router_client::RouterClient};
use mux_testbed::cluster::Lnd;
use mux_testbed::lndsim::payee::{ForeignInvoice, RouteResult};
use muxd_front_node::EndpointConfig;
use muxd_replica::NodeWiring;
use std::fs::{DirEntry, read_dir, read_to_string};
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

pub(super) async fn pay_as_another_client(lnd: &Lnd, invoice: &ForeignInvoice) {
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_usable_node_gets_the_payment_although_it_is_slow_and_refuses_a_paid_hash_itself() {
    let mut world = SendingCluster::start(|options| options.replicas = 1).await;
    // Bob answers at once, but may not pay.
    world.cli(0, &["front-node", "disable", "bob"]).await;
    let [new, paid] = [(); 2].map(|()| ForeignInvoice::fresh(AMOUNT_MSAT));
    pay_as_another_client(&world.cluster.lnds[ALICE], &paid).await;

    freeze(&mut world.world.cluster.lnds[ALICE]).await;
    let (waiting, repeated) = tokio::join!(begin(world.spender(0), &new), begin(world.spender(0), &paid));
    world.world.cluster.lnds[ALICE].process.resume().unwrap();
    assert_paid(&final_state(waiting.unwrap()).await.unwrap(), &new);
    assert_eq!(final_state(repeated.unwrap()).await.unwrap_err().code(), Code::AlreadyExists);
    for invoice in [&new, &paid] {
        assert_eq!(world.payers_of(invoice).await, ["alice"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for a macaroon's expiry in real time"]
async fn slow_node_gets_another_attempt_after_its_request_has_expired() {
    let world = SendingCluster::start(|options| (options.replicas, options.lnds) = (1, 1)).await;
    let invoice = ForeignInvoice::fresh(AMOUNT_MSAT);
    let delay = |ms| SetPayingRequest { delay_before_check_ms: Some(ms), ..Default::default() };
    world.set_paying(delay(11_500)).await;
    let updates = begin(world.spender(0), &invoice).await.unwrap();
    let is_delayed =
        || async { (world.cluster.lnds[ALICE].payouts().await.ok()?.delayed_requests > 0).then_some(()) };
    wait_until("the request is on its way", is_delayed).await;
    world.set_paying(delay(0)).await;
    assert_paid(&final_state(updates).await.unwrap(), &invoice);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_recovers_during_the_survey_is_asked_before_a_slow_node_pays() {
    let mut world = SendingCluster::start(|options| options.replicas = 1).await;
    let paid = ForeignInvoice::fresh(AMOUNT_MSAT);
    pay_as_another_client(&world.cluster.lnds[ALICE], &paid).await;
    world.cli(0, &["front-node", "disable", "alice"]).await;
    let file = world.cluster.lnds[ALICE].paying_macaroon.clone();
    let macaroon = std::fs::read(&file).unwrap();
    std::fs::write(&file, "damaged").unwrap();
    freeze(&mut world.world.cluster.lnds[BOB]).await;
    let recovers = async {
        let has_failed = || async { world.log(0).contains("the front node cannot pay").then_some(()) };
        wait_until("the first lookup has failed", has_failed).await;
        std::fs::write(&file, macaroon).unwrap();
    };
    let (sent, ()) = tokio::join!(begin(world.spender(0), &paid), recovers);
    assert_eq!(sent.unwrap_err().code(), Code::AlreadyExists);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_report_of_another_clients_payment_blocks_the_next_node() {
    const CAROL: usize = 2;
    let world = SendingCluster::start(|options| (options.replicas, options.lnds) = (1, 3)).await;
    let mut invoice = ForeignInvoice::fresh(AMOUNT_MSAT);
    let failing =
        mux_testbed::lndsim::payee::PayeeBehavior { failing_routes: 1, ..RouteResult::NoRoute.into() };
    invoice.by_node = vec![("bob".into(), failing)];
    let hold = |hold| SetPayingRequest { hold_htlcs: Some(hold), ..Default::default() };
    world.cluster.lnds[BOB].control().set_paying(hold(true)).await.unwrap();
    for alias in ["alice", "carol"] {
        world.cli(0, &["front-node", "disable", alias]).await;
    }
    let updates = begin(world.spender(0), &invoice).await.unwrap();
    world.cli(0, &["front-node", "enable", "alice"]).await;
    pay_as_another_client(&world.cluster.lnds[CAROL], &invoice).await;
    world.cluster.lnds[BOB].control().set_paying(hold(false)).await.unwrap();
    assert_eq!(final_state(updates).await.unwrap_err().code(), Code::AlreadyExists);
    assert_eq!(world.payers_of(&invoice).await, ["carol"]);
    assert_paid(&track(world.spender(0), &invoice).await.unwrap(), &invoice);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_of_two_slow_nodes_does_not_pay_a_hash_that_the_second_has_paid() {
    let world = SendingCluster::start(|options| options.replicas = 1).await;
    let paid = ForeignInvoice::fresh(AMOUNT_MSAT);
    pay_as_another_client(&world.cluster.lnds[ALICE], &paid).await;
    for (node, ms) in [(BOB, 100), (ALICE, 500)] {
        let delay = SetPayingRequest { delay_lookup_ms: Some(ms), ..Default::default() };
        world.cluster.lnds[node].control().set_paying(delay).await.unwrap();
    }
    assert_eq!(begin(world.spender(0), &paid).await.unwrap_err().code(), Code::AlreadyExists);
    assert_eq!(world.payers_of(&paid).await, ["alice"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_payment_names_its_destination_the_limit_and_a_remedy() {
    let world = SendingCluster::start(|options| options.replicas = 1).await;
    let mut invoice = ForeignInvoice::fresh(AMOUNT_MSAT);
    invoice.behavior.fee_msat = 6_000;
    send(world.spender(0), &invoice).await.unwrap();
    let shown = world.cli(0, &["payment", "show", &invoice.hash().to_string()]).await;
    for part in
        ["Destination", "alice", "bob", "the budget's fee limit of 5 sat", "Raise the budget's fee limit"]
    {
        assert!(shown.contains(part), "{shown}");
    }

    // Without a payment request, and with a secret that the receiver does not know at first.
    let invoice = ForeignInvoice::fresh(AMOUNT_MSAT);
    let dest = hex::decode(world.cluster.lnds[ALICE].node.to_string()).unwrap();
    for secret in [[0; 32], invoice.secret] {
        let request = SendPaymentRequest {
            dest: dest.clone().into(),
            payment_hash: invoice.hash().0.to_vec().into(),
            payment_addr: secret.to_vec().into(),
            amt_msat: AMOUNT_MSAT.cast_signed(),
            fee_limit_sat: 2,
            ..Default::default()
        };
        final_state(world.spender(0).router.send_payment_v2(request).await.unwrap().into_inner())
            .await
            .unwrap();
        let shown = world.json(0, &["payment", "show", &invoice.hash().to_string()]).await;
        assert_eq!(shown["destination"], hex::encode(&dest));
        assert_eq!(
            shown["failure"].as_str().unwrap().contains("the caller's fee limit of 2 sat"),
            secret == [0; 32]
        );
    }
    assert_eq!(world.payers_of(&invoice).await.len(), 1);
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
    world.world.cluster.lnds[ALICE].process.resume().unwrap();
    assert_paid(&final_state(updates).await.unwrap(), &invoice);
    assert_eq!(world.payers_of(&invoice).await, ["alice"]);
}
