//! One application's payment calls use up nothing that the others need, and reveal no balance.

use super::*;
use futures::future::join_all;
use mux_proto::lnrpc::PaymentFailureReason as Reason;
use mux_proto::routerrpc::RouteFeeRequest;
use std::time::Duration;

async fn estimate(mut client: ReplicaClient, request: RouteFeeRequest) -> Result<Reason, String> {
    let response = client.router.estimate_route_fee(request).await;
    response.map(|found| found.get_ref().failure_reason()).map_err(|status| status.message().to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_estimate_sends_no_htlc_and_reveals_no_balance_beyond_the_budget() {
    let world = SendingCluster::start(|options| (options.replicas, options.lnds) = (1, 1)).await;
    let (desk, dir) = (world.add_paying_app("desk").await, world.cluster.dir());
    world.cli(0, &["app", "add", "till", "--dir", dir.to_str().unwrap()]).await;
    let till = desk.with_macaroon(&dir.join("till.macaroon")).unwrap();
    let readonly = world.spender(0).with_macaroon(&world.cluster.lnd_macaroon(Standard::ReadOnly)).unwrap();
    world.hold_htlcs(true).await;
    let payment_request = ForeignInvoice::fresh(AMOUNT_MSAT).encode();
    for (client, expected) in [
        (&readonly, Reason::FailureReasonNone),
        (&desk, Reason::FailureReasonNone),
        (&till, Reason::FailureReasonInsufficientBalance),
    ] {
        let request = RouteFeeRequest { payment_request: payment_request.clone(), ..Default::default() };
        assert_eq!(timeout(SOON, estimate(client.clone(), request)).await.unwrap(), Ok(expected));
    }
    assert_eq!(world.cluster.lnds[ALICE].payouts().await.unwrap(), Default::default());

    let to_node = |amt_sat| RouteFeeRequest { dest: vec![3; 33].into(), amt_sat, ..Default::default() };
    let [covered, beyond] = [1_001, 1 << 40].map(to_node);
    assert!(estimate(readonly.clone(), covered.clone()).await.is_ok());
    assert!(estimate(readonly, beyond.clone()).await.is_err());
    for (client, covered) in [(desk, covered), (till, to_node(1))] {
        let refusal = estimate(client.clone(), covered).await;
        assert!(refusal.is_err() && refusal == estimate(client, beyond.clone()).await, "{refusal:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_payment_beyond_the_share_of_htlc_slots_waits_and_holds_up_no_other_budget() {
    let world = SendingCluster::start(|options| (options.replicas, options.lnds) = (1, 1)).await;
    let in_parts = async |client: &ReplicaClient, invoice: &ForeignInvoice, max_shard_size_msat| {
        let payment_request = invoice.encode();
        let request = SendPaymentRequest {
            payment_request,
            fee_limit_sat: 10,
            max_parts: 1_000,
            max_shard_size_msat,
            ..Default::default()
        };
        client.clone().router.send_payment_v2(request).await.unwrap().into_inner()
    };
    let [alone, oversized, first, second, other] = [(); 5].map(|()| ForeignInvoice::fresh(AMOUNT_MSAT));
    let unshared = in_parts(&world.spender(0), &alone, AMOUNT_MSAT / 400).await;
    assert_paid(&final_state(unshared).await.unwrap(), &alone);

    world.step("a second budget makes the shares apply");
    let desk = world.add_paying_app("desk").await;
    let refused = final_state(in_parts(&desk, &oversized, AMOUNT_MSAT / 500).await).await.unwrap();
    assert_eq!(refused.failure_reason(), Reason::FailureReasonError);

    world.step("of two payments in 250 parts each, only one fits into the share of 483 slots");
    world.hold_htlcs(true).await;
    let (first_updates, second_updates) =
        (in_parts(&desk, &first, 1_000).await, in_parts(&desk, &second, 1_000).await);
    let _other = applications::begin_held(world.spender(0), &other).await;
    let mut second_end = Box::pin(final_state(second_updates));
    assert!(timeout(Duration::from_millis(1_200), &mut second_end).await.is_err());
    assert_eq!(world.cluster.lnds[ALICE].payouts().await.unwrap().open_payments, 2);
    world.hold_htlcs(false).await;
    assert_paid(&final_state(first_updates).await.unwrap(), &first);
    assert_paid(&second_end.await.unwrap(), &second);
    let shown = world.json(0, &["payment", "show", &second.hash().to_string()]).await;
    assert!(shown["attempts"][0].to_string().contains("had to wait"), "{shown}");
    assert_eq!(world.payers_of(&second).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_sends_beyond_the_limit_fail_without_a_record_but_never_for_a_live_hash() {
    let world = SendingCluster::start(|options| (options.replicas, options.lnds) = (1, 1)).await;
    let desk = world.add_paying_app("desk").await;
    world.cli(0, &["app", "set", "desk", "--calls-per-second", "1"]).await;
    let [paid, held, late, unknown] = [(); 4].map(|()| ForeignInvoice::fresh(AMOUNT_MSAT));
    assert_paid(&send(desk.clone(), &paid).await.unwrap(), &paid);
    world.hold_htlcs(true).await;
    let _held = applications::begin_held(desk.clone(), &held).await;

    let too_large =
        |invoice: &ForeignInvoice| ForeignInvoice { amount_msat: Some(1 << 30), ..invoice.clone() };
    let failed = || async {
        world
            .spender(0)
            .sending
            .get_sending_status(GetSendingStatusRequest {})
            .await
            .unwrap()
            .get_ref()
            .failed
    };
    let refused: Vec<_> = (0..40).map(|_| ForeignInvoice::fresh(1 << 30)).collect();
    let flood = join_all(refused.iter().map(|invoice| send(desk.clone(), invoice)));
    let live = async {
        wait_until("the records are used up", || async { (failed().await >= 2).then_some(()) }).await;
        let refused = [&paid, &held].map(too_large);
        join_all(refused.iter().map(|invoice| send(desk.clone(), invoice))).await
    };
    // A request without an invoice is always declined. The other send stands for one that a replica is still starting.
    let overtaken = async {
        let request =
            SendPaymentRequest { payment_hash: late.hash().0.to_vec().into(), ..Default::default() };
        let mut router = desk.clone().router;
        let mut declined = Box::pin(router.send_payment_v2(request));
        assert!(timeout(Duration::from_millis(200), &mut declined).await.is_err());
        begin(desk.clone(), &late).await.unwrap();
        declined.await.unwrap_err()
    };
    let (flood, live, overtaken) = tokio::join!(flood, live, overtaken);
    assert!(
        flood
            .iter()
            .all(|one| one.as_ref().unwrap().failure_reason() == Reason::FailureReasonInsufficientBalance),
        "{flood:?}"
    );
    assert!(failed().await < 10, "{} of 40 refused sends were recorded", failed().await);
    let mut tracked = join_all(refused.iter().chain([&unknown]).map(|one| track(desk.clone(), one))).await;
    assert_eq!(tracked.pop().unwrap().unwrap_err().code(), Code::NotFound);
    assert!(tracked.iter().all(|one| one.as_ref().unwrap().status() == PaymentStatus::Failed), "{tracked:?}");
    for refusal in live.into_iter().map(Result::unwrap_err).chain([overtaken]) {
        assert_eq!(refusal.code(), Code::AlreadyExists, "{refusal:?}");
    }
}
