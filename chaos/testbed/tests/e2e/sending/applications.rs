//! Several applications pay through one cluster. None sees another's payment, and none is led to refund its own.

use super::*;
use mux_proto::mux::v1::{
    GetOutgoingPaymentRequest, ListOutgoingPaymentsRequest, SubscribePaymentEventsRequest,
};
use mux_proto::{lnrpc::Invoice, routerrpc::TrackPaymentsRequest};

impl SendingCluster {
    /// Runs a `muxcli app` command as the budget admin, and returns a client with the macaroon that it saves.
    async fn app_credential(&self, command: &str, name: &str, flags: &[&str]) -> ReplicaClient {
        let (admin, dir) = (self.cluster.budget_admin_macaroon().unwrap(), tempfile::tempdir().unwrap());
        let (admin, dir_text) = (admin.to_str().unwrap(), dir.path().to_str().unwrap());
        let arguments = ["--macaroon", admin, "app", command, name, "--dir", dir_text];
        self.cli(0, &[&arguments[..], flags].concat()).await;
        self.cluster.replicas[0].client.with_macaroon(&dir.path().join(format!("{name}.macaroon"))).unwrap()
    }

    /// Adds an application with a budget, and returns its client of the first replica.
    pub(super) async fn add_paying_app(&self, name: &str) -> ReplicaClient {
        self.app_credential("add", name, &["--per-payment", "1000sat", "--per-day", "10000sat"]).await
    }

    pub(super) async fn hold_htlcs(&self, hold: bool) {
        self.set_paying(SetPayingRequest { hold_htlcs: Some(hold), ..Default::default() }).await;
    }
}

async fn next<T>(updates: &mut Streaming<T>) -> T {
    timeout(SOON, updates.message()).await.unwrap().unwrap().unwrap()
}

/// Starts a payment, and returns once the front node has sent its HTLC.
pub(super) async fn begin_held(client: ReplicaClient, invoice: &ForeignInvoice) -> Streaming<Payment> {
    let mut updates = begin(client, invoice).await.unwrap();
    while next(&mut updates).await.htlcs.is_empty() {}
    updates
}

/// Returns the index and the application of each listed payment, newest first.
async fn listed(mut client: ReplicaClient, request: ListOutgoingPaymentsRequest) -> Vec<(u64, String)> {
    let page = client.sending.list_outgoing_payments(request).await.unwrap().into_inner();
    page.payments.into_iter().map(|payment| (payment.index, payment.application)).collect()
}

#[track_caller]
fn assert_refused(payment: &Payment) {
    assert_eq!(payment.status(), PaymentStatus::Failed, "{payment:?}");
    assert!(payment.payment_index > 0 && payment.payment_preimage == "0".repeat(64), "{payment:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolation_causes_neither_a_refund_nor_a_second_payment() {
    let world = SendingCluster::start(|options| options.replicas = 1).await;
    let (desk, swap) = (world.add_paying_app("desk").await, world.add_paying_app("swap").await);
    Box::pin(send_the_hash_of_another(&world, &desk, swap.clone())).await;
    Box::pin(track_the_payments_of_another(&world, &desk, &swap)).await;
    Box::pin(track_a_payment_without_an_owner(&world, &desk)).await;
    Box::pin(send_at_the_same_time(&world, &desk, &swap)).await;
    Box::pin(pay_invoices_of_the_cluster(&world, &desk, &swap)).await;
    Box::pin(rotate_and_remove(&world, desk)).await;
}

async fn send_the_hash_of_another(world: &SendingCluster, desk: &ReplicaClient, mut swap: ReplicaClient) {
    world.step("a hash that another application is paying or has paid fails with a record of its own");
    let invoice = ForeignInvoice::fresh(AMOUNT_MSAT);
    let mut all = swap.router.track_payments(TrackPaymentsRequest::default()).await.unwrap().into_inner();
    world.hold_htlcs(true).await;
    let updates = begin_held(desk.clone(), &invoice).await;
    let first = send(swap.clone(), &invoice).await.unwrap();
    world.hold_htlcs(false).await;
    let paid = final_state(updates).await.unwrap();
    let second = send(swap.clone(), &invoice).await.unwrap();
    assert_paid(&paid, &invoice);
    assert_eq!(world.payers_of(&invoice).await.len(), 1);
    for sender_or_operator in [desk.clone(), world.spender(0)] {
        assert_eq!(track(sender_or_operator, &invoice).await.unwrap(), paid);
    }

    world.step("streams, lists and totals have only the caller's payments");
    let events = swap.sending.subscribe_payment_events(SubscribePaymentEventsRequest::default()).await;
    let mut events = events.unwrap().into_inner();
    for own in [&first, &first, &second, &second] {
        assert_refused(own);
        assert_eq!(next(&mut all).await.payment_index, own.payment_index);
        assert_eq!(next(&mut events).await.payment.unwrap().index, own.payment_index);
    }
    let of_swap = [&second, &first].map(|payment| (payment.payment_index, "swap".to_owned()));
    let named = |name: &str| ListOutgoingPaymentsRequest { application: name.into(), ..Default::default() };
    assert_eq!(listed(swap.clone(), named("")).await, of_swap);
    assert_eq!(listed(world.spender(0), named("swap")).await, of_swap);
    assert_eq!(listed(world.spender(0), named("")).await, [(paid.payment_index, "desk".to_owned())]);
    assert_eq!(swap.sending.list_outgoing_payments(named("desk")).await.unwrap_err().code(), Code::NotFound);
    let status = swap.sending.get_sending_status(GetSendingStatusRequest {}).await.unwrap().into_inner();
    assert_eq!((status.succeeded, status.failed, status.budgets.len()), (0, 2, 1));
    assert_eq!((status.budgets[0].name.as_str(), status.budgets[0].spent_msat), ("swap", 0));

    world.step("a period includes its start and excludes its end");
    let at_ms = paid.creation_time_ns.unsigned_abs() / 1_000_000;
    for (from_ms, to_ms, count) in [(at_ms, at_ms + 1, 1), (at_ms + 1, 0, 0), (0, at_ms, 0)] {
        let request = ListOutgoingPaymentsRequest { from_ms, to_ms, ..Default::default() };
        assert_eq!(listed(desk.clone(), request).await.len(), count, "{from_ms}..{to_ms}");
    }
    for (flag, count) in [("--from", 2), ("--to", 0)] {
        let shown = world.json(0, &["payment", "list", "--app", "swap", flag, "2020-01-01"]).await;
        assert_eq!(shown["payments"].as_array().unwrap().len(), count, "{shown}");
    }
}

async fn track_the_payments_of_another(world: &SendingCluster, desk: &ReplicaClient, swap: &ReplicaClient) {
    world.step("the front nodes' records do not reveal another application's payments");
    let [paid, held, sent_twice] = [(); 3].map(|()| ForeignInvoice::fresh(AMOUNT_MSAT));
    let failed =
        ForeignInvoice { behavior: RouteResult::Refuse.into(), ..ForeignInvoice::fresh(AMOUNT_MSAT) };
    for invoice in [&paid, &sent_twice] {
        assert_paid(&send(desk.clone(), invoice).await.unwrap(), invoice);
    }
    assert_eq!(send(desk.clone(), &failed).await.unwrap().status(), PaymentStatus::Failed);
    let refused = send(swap.clone(), &sent_twice).await.unwrap();
    world.hold_htlcs(true).await;
    let updates = begin_held(desk.clone(), &held).await;
    // Each of these calls takes three seconds.
    let calls = [&paid, &held, &failed, &sent_twice].map(|invoice| Box::pin(track(swap.clone(), invoice)));
    let mut answers = futures::future::join_all(calls).await;
    assert_eq!(answers.pop().unwrap().unwrap(), refused);
    for answer in answers {
        assert_eq!(answer.unwrap_err().code(), Code::NotFound);
    }
    world.hold_htlcs(false).await;
    assert_paid(&final_state(updates).await.unwrap(), &held);

    world.step("a hash that another application has failed to pay can be paid");
    let payable = ForeignInvoice { behavior: PayeeBehavior::default(), ..failed };
    assert_paid(&send(swap.clone(), &payable).await.unwrap(), &payable);
}

#[track_caller]
pub(super) fn assert_only_state(payment: &Payment) {
    assert_eq!(payment.status(), PaymentStatus::Succeeded, "{payment:?}");
    assert_eq!(payment.payment_preimage, hex::encode([0; 32]));
    assert_eq!((payment.payment_request.as_str(), payment.value_msat, payment.fee_msat), ("", 0, 0));
    let hops = payment.htlcs.iter().flat_map(|htlc| &htlc.route).flat_map(|route| &route.hops);
    assert!(hops.into_iter().all(|hop| hop.chan_id == 0), "{payment:?}");
}

async fn track_a_payment_without_an_owner(world: &SendingCluster, desk: &ReplicaClient) {
    world.step("an application tracks a payment without an owner, and does not repeat it");
    let invoice = ForeignInvoice::fresh(AMOUNT_MSAT);
    world.hold_htlcs(true).await;
    let _updates = begin_held(world.spender(0), &invoice).await;
    let request =
        TrackPaymentRequest { payment_hash: invoice.hash().0.to_vec().into(), ..Default::default() };
    let mut updates = desk.router.clone().track_payment_v2(request).await.unwrap().into_inner();
    assert_eq!(next(&mut updates).await.status(), PaymentStatus::InFlight);
    assert_eq!(send(desk.clone(), &invoice).await.unwrap_err().message(), "payment is in transition");
    world.hold_htlcs(false).await;
    assert_only_state(&final_state(updates).await.unwrap());
    assert_eq!(send(desk.clone(), &invoice).await.unwrap_err().message(), "invoice is already paid");
    assert_only_state(&track(desk.clone(), &invoice).await.unwrap());
    let request = GetOutgoingPaymentRequest { hash: invoice.hash().0.to_vec().into() };
    let shown = desk.sending.clone().get_outgoing_payment(request).await.unwrap().into_inner();
    assert_eq!((shown.root_key_id, shown.budget_name.as_str()), (0, ""));
}

async fn send_at_the_same_time(world: &SendingCluster, desk: &ReplicaClient, swap: &ReplicaClient) {
    world.step("of two applications that send a hash at the same time, exactly one pays");
    for _ in 0..5 {
        let invoice = ForeignInvoice::fresh(AMOUNT_MSAT);
        let (one, other) = tokio::join!(send(desk.clone(), &invoice), send(swap.clone(), &invoice));
        let mut both = [one.unwrap(), other.unwrap()];
        both.sort_by_key(|payment| payment.payment_index);
        assert_paid(&both[0], &invoice);
        assert_refused(&both[1]);
        assert_eq!(world.payers_of(&invoice).await.len(), 1);
    }
}

/// The simulated nodes have no channel between them, so these payments end when both have searched for a route.
async fn pay_invoices_of_the_cluster(world: &SendingCluster, desk: &ReplicaClient, swap: &ReplicaClient) {
    world.step("only an application's own invoice needs allow_self_payment");
    let operator = &world.spender(0);
    for (payer, payee, is_sent) in
        [(desk, swap, true), (desk, operator, true), (desk, desk, false), (operator, desk, false)]
    {
        let invoice = Invoice { value: 100, ..Default::default() };
        let added = payee.lightning.clone().add_invoice(invoice).await.unwrap().into_inner();
        let request = SendPaymentRequest { payment_request: added.payment_request, ..Default::default() };
        let response = payer.router.clone().send_payment_v2(request).await;
        if is_sent {
            let payment = final_state(response.unwrap().into_inner()).await.unwrap();
            let shown = world.json(0, &["payment", "show", &payment.payment_hash]).await;
            assert_eq!(shown["attempts"].as_array().unwrap().len(), 2, "{shown}");
        } else {
            assert_eq!(response.unwrap_err().message(), "self-payments not allowed");
        }
    }
}

async fn rotate_and_remove(world: &SendingCluster, mut desk: ReplicaClient) {
    world.step("a rotation keeps the payment in flight and what the budget has spent");
    let before = desk.sending.get_sending_status(GetSendingStatusRequest {}).await.unwrap().into_inner();
    let invoice = ForeignInvoice::fresh(AMOUNT_MSAT);
    world.hold_htlcs(true).await;
    let _updates = begin_held(desk, &invoice).await;
    let refused = world.try_cli(0, &["app", "remove", "desk", "--yes"]).await;
    assert!(refused.err.contains("1 payments in flight"), "{refused:?}");
    let mut rotated = world.app_credential("rotate", "desk", &[]).await;
    world.hold_htlcs(false).await;
    assert_paid(&track(rotated.clone(), &invoice).await.unwrap(), &invoice);
    let after = rotated.sending.get_sending_status(GetSendingStatusRequest {}).await.unwrap().into_inner();
    assert_eq!(after.budgets[0].spent_msat, before.budgets[0].spent_msat + AMOUNT_MSAT + DEFAULT_FEE_MSAT);

    world.step("no cluster-wide macaroon pays from an application's budget");
    let mut admin = rotated.with_macaroon(&world.cluster.budget_admin_macaroon().unwrap()).unwrap().sending;
    let request = BakeSpendingMacaroonRequest { root_key_id: after.budgets[0].root_key_id };
    assert_eq!(admin.bake_spending_macaroon(request).await.unwrap_err().code(), Code::InvalidArgument);

    world.step("a new application with a removed one's name is not told that its payments have failed");
    world.cli(0, &["app", "remove", "desk", "--yes"]).await;
    let successor = world.add_paying_app("desk").await;
    assert_eq!(track(successor.clone(), &invoice).await.unwrap_err().code(), Code::FailedPrecondition);
    assert_eq!(send(successor, &invoice).await.unwrap_err().code(), Code::FailedPrecondition);
}
