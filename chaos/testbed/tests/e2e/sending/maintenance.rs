//! The only paying node is disabled for a restart.

use super::*;
use mux_proto::lnrpc::PaymentFailureReason;
use std::time::Duration;

async fn with_disabled_node(replicas: u16) -> SendingCluster {
    let world = SendingCluster::start(|options| (options.lnds, options.replicas) = (1, replicas)).await;
    world.cli(0, &["front-node", "disable", "alice"]).await;
    world
}

async fn begin_waiting(world: &SendingCluster, at: usize, timeout_seconds: i32) -> ForeignInvoice {
    let invoice = ForeignInvoice::fresh(AMOUNT_MSAT);
    let payment_request = invoice.encode();
    let request =
        SendPaymentRequest { payment_request, fee_limit_sat: 5, timeout_seconds, ..Default::default() };
    let mut updates = world.spender(at).router.send_payment_v2(request).await.unwrap().into_inner();
    assert_eq!(updates.message().await.unwrap().unwrap().status(), PaymentStatus::InFlight);
    invoice
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_payment_waits_within_its_timeout_for_a_disabled_node() {
    let mut world = SendingCluster::start(|options| (options.lnds, options.lnd_proxies) = (1, true)).await;
    let disabled = world.try_cli(0, &["front-node", "disable", "alice", "--wait"]).await;
    assert!(disabled.err.contains("waits within its timeout"), "{disabled:?}");
    let (patient, hurried) = (begin_waiting(&world, 0, 60).await, begin_waiting(&world, 0, 1).await);
    assert_eq!(
        world.wait_final(1, &hurried).await.failure_reason(),
        PaymentFailureReason::FailureReasonTimeout
    );

    world.step("the node restarts, and is enabled");
    world.world.cluster.lnds[ALICE].process.kill().await.unwrap();
    world.world.cluster.restart_lnd(ALICE).await.unwrap();
    world.cli(1, &["front-node", "enable", "alice"]).await;
    assert_paid(&world.wait_final(1, &patient).await, &patient);
    assert_eq!((world.payers_of(&patient).await.len(), world.payers_of(&hurried).await.len()), (1, 0));

    world.step("a waiting payment whose replica is killed ends, and sends nothing");
    world.cli(0, &["front-node", "disable", "alice"]).await;
    let orphan = begin_waiting(&world, 0, 86_400).await;
    world.world.cluster.replicas[0].process.kill().await.unwrap();
    let enable = || async { world.try_cli(1, &["front-node", "enable", "alice"]).await.done().then_some(()) };
    wait_until("the others have a leader, and enable the node", enable).await;
    assert_eq!(world.wait_final(1, &orphan).await.status(), PaymentStatus::Failed);
    assert_eq!(world.payers_of(&orphan).await.len(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_payment_does_not_delay_the_shutdown_of_its_replica() {
    let mut world = with_disabled_node(3).await;
    let invoice = begin_waiting(&world, 0, 600).await;
    assert!(world.world.cluster.replicas[0].process.terminate(SOON).await.unwrap().success());
    assert_eq!(world.wait_final(1, &invoice).await.status(), PaymentStatus::Failed);
    assert_eq!(world.payers_of(&invoice).await.len(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_payment_keeps_waiting_for_an_enabled_node_that_cannot_pay_yet() {
    let world = with_disabled_node(1).await;
    let stall = async |stop| {
        let request = StopChainBackendRequest { stop, ..Default::default() };
        world.cluster.lnds[ALICE].control().stop_chain_backend(request).await.unwrap();
    };
    let invoice = begin_waiting(&world, 0, 600).await;
    stall(true).await;
    world.cli(0, &["front-node", "enable", "alice"]).await;
    wait_until("the replica has found that the node cannot pay", || async {
        let alarms = world.json(0, &["status"]).await["sending_alarms"].to_string();
        alarms.contains("because its chain backend").then_some(())
    })
    .await;
    stall(false).await;
    assert_paid(&world.wait_final(0, &invoice).await, &invoice);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for the fence in real time; the stage `long-tests` runs it"]
async fn restores_take_a_waiting_payment_for_one_that_may_have_been_sent() {
    let mut world = with_disabled_node(3).await;
    let invoice = begin_waiting(&world, 0, 10).await;
    let backup = world.cluster.dir().join("backup");
    world.cli(0, &["backup", "save", backup.to_str().unwrap()]).await;
    world.cli(0, &["front-node", "enable", "alice"]).await;
    assert_paid(&world.wait_final(0, &invoice).await, &invoice);
    kill_all(&mut world.world).await;

    restore(&mut world.world, &backup, 0, &[]).await;
    world.world.cluster.wait_ready(SOON).await.unwrap();
    world.wait_connected(0).await;
    let admin = world.spender(0).with_macaroon(&world.cluster.budget_admin_macaroon().unwrap());
    let request = ReconcilePaymentsRequest { former_replicas_stopped: true };
    assert_eq!(admin.unwrap().sending.reconcile_payments(request).await.unwrap().get_ref().adopted, 1);
    assert_paid(&world.wait_final(0, &invoice).await, &invoice);
    let shown = world.json(0, &["payment", "show", &invoice.hash().to_string()]).await;
    assert_eq!(shown["attempts"].as_array().unwrap().len(), 2, "the payment has never ended: {shown}");
    assert_eq!(world.payers_of(&invoice).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_application_does_not_see_the_htlcs_of_a_client_that_pays_while_it_waits() {
    let world = with_disabled_node(1).await;
    let invoice = ForeignInvoice::fresh(AMOUNT_MSAT);
    let mut updates = begin(world.add_paying_app("desk").await, &invoice).await.unwrap();
    world.hold_htlcs(true).await;
    let watch = async {
        let lnd = &world.cluster.lnds[ALICE];
        let is_sent = || async { (lnd.payouts().await.unwrap().htlcs_in_flight == 1).then_some(()) };
        wait_until("the other client has sent its HTLC", is_sent).await;
        world.cli(0, &["front-node", "enable", "alice"]).await;
        wait_until("the cluster follows the other client's payment", || async {
            let shown = world.json(0, &["payment", "show", &invoice.hash().to_string()]).await;
            (shown["attempts"].as_array()?.len() == 2).then_some(())
        })
        .await;
        while let Ok(update) = timeout(Duration::from_secs(1), updates.message()).await {
            let Ok(Some(update)) = update else { break };
            assert_eq!(update.htlcs, []);
        }
        world.hold_htlcs(false).await;
    };
    tokio::join!(slow_nodes::pay_as_another_client(&world.cluster.lnds[ALICE], &invoice), watch);
    assert_eq!(world.wait_final(0, &invoice).await.status(), PaymentStatus::Succeeded);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for the payment's timeout; the stage `long-tests` runs it"]
async fn slow_node_that_another_client_paid_through_keeps_an_abandoned_payment_from_failing() {
    let mut world = with_disabled_node(3).await;
    // Longer than the 10 s after which the others fail an abandoned payment, and shorter than `wait_final` waits.
    let invoice = begin_waiting(&world, 0, 16).await;
    world.world.cluster.replicas[0].process.kill().await.unwrap();
    slow_nodes::pay_as_another_client(&world.cluster.lnds[ALICE], &invoice).await;
    let enable = || async { world.try_cli(1, &["front-node", "enable", "alice"]).await.done().then_some(()) };
    wait_until("the others have a leader, and enable the node", enable).await;
    assert_eq!(world.wait_final(1, &invoice).await.status(), PaymentStatus::Succeeded);
}
