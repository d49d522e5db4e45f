//! The only paying node is disabled for a restart.

use super::*;
use mux_proto::lnrpc::PaymentFailureReason;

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
    let orphan = begin_waiting(&world, 0, 3).await;
    world.world.cluster.replicas[0].process.kill().await.unwrap();
    assert_eq!(world.wait_final(1, &orphan).await.status(), PaymentStatus::Failed);
    assert_eq!(world.payers_of(&orphan).await.len(), 0);
}
