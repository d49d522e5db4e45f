//! `Pay`: a key pays once, whatever the destination's server and the replicas do.

mod lnurl_server;

use super::*;
use crate::references::webhook_bodies;
use futures::future::join_all;
use lnurl_server::LnurlServer;
use mux_proto::mux::v1::{ListOutgoingPaymentsRequest, OutgoingPayment, OutgoingPaymentState, PayRequest};
use mux_raft::types::Msat;
use mux_testbed::offer_wallet::OfferWallet;
use serde_json::{Value, json};

/// Starts a cluster that may reach the server, and trusts its certificate.
async fn start_cluster(server: &LnurlServer, replicas: u16) -> SendingCluster {
    let allow = ("webhooks.allow".to_owned(), "[\"127.0.0.1/32\"]".to_owned());
    let world = SendingCluster::start(|options| {
        options.replicas = replicas;
        options.settings.push(allow);
    });
    let mut world = Box::pin(world).await;
    // The cluster's options cannot set this key.
    let trusting = format!("\n[webhooks]\ntls_ca = {}\n", json!(server.certificate()));
    for replica in &world.cluster.replicas {
        let file = replica.dir.join("muxd.toml");
        let config = std::fs::read_to_string(&file).unwrap();
        assert!(config.contains("\n[webhooks]\n"), "{config}");
        std::fs::write(file, config.replace("\n[webhooks]\n", &trusting)).unwrap();
    }
    world.world.restart_with_clocks(&vec![0; usize::from(replicas)]).await;
    for at in 0..usize::from(replicas) {
        world.wait_connected(at).await;
    }
    world
}

fn payout(destination: &str, key: &str) -> PayRequest {
    PayRequest {
        destination: destination.into(),
        amount_msat: AMOUNT_MSAT,
        idempotency_key: key.into(),
        ..Default::default()
    }
}

async fn pay(mut client: ReplicaClient, request: PayRequest) -> Result<OutgoingPayment, Status> {
    let answer = timeout(SOON, Box::pin(client.sending.pay(request))).await;
    Ok(answer.expect("the call should end")?.into_inner())
}

async fn pay_successfully(client: ReplicaClient, request: PayRequest) -> OutgoingPayment {
    let payment = pay(client, request).await.unwrap();
    assert_eq!(payment.state(), OutgoingPaymentState::Succeeded, "{payment:?}");
    payment
}

async fn assert_refused(client: ReplicaClient, request: PayRequest, code: Code, why: &str) {
    let status = pay(client, request).await.unwrap_err();
    assert!(status.code() == code && status.message().contains(why), "expected {why}: {status:?}");
}

/// Returns the number of payments that have left the front nodes, and the number of HTLCs in flight.
async fn count_payouts(world: &SendingCluster) -> (usize, u32) {
    let (mut paid, mut in_flight) = (0, 0);
    for lnd in &world.cluster.lnds {
        let found = lnd.payouts().await.unwrap();
        (paid, in_flight) = (paid + found.payouts.len(), in_flight + found.htlcs_in_flight);
    }
    (paid, in_flight)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_pays_once_at_all_replicas_at_the_same_time_and_after_the_leader_is_killed() {
    let server = LnurlServer::start().await;
    let mut world = Box::pin(start_cluster(&server, 3)).await;

    world.step("each replica fetches an invoice of its own for the same key");
    let request = payout(&server.lnurl("race"), "refund-1");
    let answers = join_all((0..3).map(|at| pay_successfully(world.spender(at), request.clone()))).await;
    assert!(answers.iter().all(|answer| answer.hash == answers[0].hash), "{answers:?}");
    assert_eq!((server.issued().len(), count_payouts(&world).await), (3, (1, 0)));

    world.step("the leader is killed while its payment is in flight");
    let request = payout(&server.address("tips"), "refund-2");
    let leader = world.world.cluster.leader().await.unwrap();
    world.hold_htlcs(true).await;
    let interrupted = tokio::spawn(pay(world.spender(leader), request.clone()));
    wait_until("the HTLC is sent", || async { (count_payouts(&world).await == (1, 1)).then_some(()) }).await;
    world.world.cluster.replicas[leader].process.kill().await.unwrap();
    interrupted.await.unwrap().unwrap_err();
    let repeated = wait_until("another replica reports the payment", || async {
        let mut call = tonic::Request::new(request.clone());
        call.set_timeout(std::time::Duration::from_secs(2));
        Some(world.spender((leader + 1) % 3).sending.pay(call).await.ok()?.into_inner())
    });
    let repeated = Box::pin(repeated).await;
    assert_eq!(repeated.state(), OutgoingPaymentState::InFlight);
    world.hold_htlcs(false).await;
    let paid = pay_successfully(world.spender((leader + 2) % 3), request).await;
    assert_eq!((paid.index, paid.recipient), (repeated.index, server.address("tips")));
    assert_eq!((server.issued().len(), count_payouts(&world).await), (4, (2, 0)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_is_bound_to_its_request_and_a_strangers_server_gets_nothing_else() {
    let server = LnurlServer::start().await;
    let world = Box::pin(start_cluster(&server, 1)).await;
    Box::pin(bind_a_key(&world, &server)).await;
    Box::pin(refuse_bad_servers(&world, &server)).await;
    Box::pin(keep_a_failure(&world, &server)).await;
    Box::pin(pay_with_muxcli(&world, &server)).await;
    Box::pin(keep_applications_apart(&world, &server)).await;
}

async fn bind_a_key(world: &SendingCluster, server: &LnurlServer) {
    world.step("a payout has the budget's fee limit, and its reference is in the webhook and the ledger");
    let (mut bodies, address) = (webhook_bodies(world, "payment.succeeded").await, server.address("moved"));
    let metadata = [("order".to_owned(), "17".to_owned())].into();
    let request = PayRequest { reference: "refund-17".into(), metadata, ..payout(&address, "first") };
    let paid = pay_successfully(world.spender(0), request.clone()).await;
    assert_eq!((paid.fee_limit_msat, &paid.metadata), (LIMITS.fee_base_msat, &request.metadata));
    let body = timeout(SOON, bodies.recv()).await.unwrap().unwrap();
    let data = &body["data"];
    assert_eq!(
        json!([body["type"], data["recipient"], data["reference"], data["metadata"]]),
        json!(["payment.succeeded", address, "refund-17", { "order": "17" }])
    );
    let row: Value =
        serde_json::from_str(&world.cli(0, &["ledger", "export", "--format", "jsonl"]).await).unwrap();
    assert_eq!(
        json!([row["lightning_address"], row["reference"], row["metadata"]]),
        json!([address, "refund-17", "{\"order\":\"17\"}"])
    );

    world.step("the key returns that payment, and refuses any other request");
    let patient = PayRequest { timeout_seconds: 5, ..request.clone() };
    assert_eq!(pay_successfully(world.spender(0), patient).await, paid);
    for other in [
        PayRequest { amount_msat: AMOUNT_MSAT + 1, ..request.clone() },
        PayRequest { destination: server.address("tips"), ..request.clone() },
        PayRequest { reference: "refund-18".into(), ..request.clone() },
        PayRequest { fee_limit_msat: Some(1), ..request.clone() },
    ] {
        assert_refused(world.spender(0), other, Code::AlreadyExists, "different parameters").await;
    }
    for destination in [address, server.lnurl("tips")] {
        assert_refused(world.spender(0), payout(&destination, ""), Code::InvalidArgument, "pay twice").await;
    }
    assert_refused(world.cluster.replicas[0].client.clone(), request, Code::PermissionDenied, "budget").await;
    assert_eq!((server.issued().len(), count_payouts(world).await), (1, (1, 0)));
}

async fn refuse_bad_servers(world: &SendingCluster, server: &LnurlServer) {
    world.step("a server's wrong answer pays nothing, and leaves the key unused");
    let named = [
        ("greedy", "it is not for"),
        ("any-amount", "it is not for"),
        ("mainnet", "active network"),
        ("first-again", "already sent its payment hash"),
        ("huge", "exceeds 262144 bytes"),
        ("small", "accepts only 1000 to 2000 msat"),
        ("withdrawal", "not for receiving payments"),
        ("closed", "the account is closed"),
        ("circle", "more than 3 times"),
        ("forbidden-redirect", "not a public address"),
        ("forbidden-callback", "not a public address"),
    ];
    let named = named.map(|(name, why)| (server.lnurl(name), why));
    let forbidden = server.forbidden_destinations().map(|destination| (destination, "not a public address"));
    for (destination, why) in named.into_iter().chain(forbidden) {
        assert_refused(world.spender(0), payout(&destination, "second"), Code::FailedPrecondition, why).await;
    }
    assert!(!server.was_forbidden_reached());
    assert_eq!(count_payouts(world).await, (1, 0));
    let uri = format!("bitcoin:?amount=1&lightning={}", server.lnurl("tips"));
    assert_eq!(pay_successfully(world.spender(0), payout(&uri, "second")).await.amount_msat, AMOUNT_MSAT);
}

async fn keep_a_failure(world: &SendingCluster, server: &LnurlServer) {
    world.step("a payment that the payee or the budget refuses stays FAILED under its key");
    let amount_msat = LIMITS.payment_max_msat + 1;
    let over_budget = PayRequest { amount_msat, ..payout(&server.lnurl("tips"), "too much") };
    for request in [payout(&server.lnurl("refusing"), "refused"), over_budget] {
        let failed = pay(world.spender(0), request.clone()).await.unwrap();
        assert_eq!(failed.state(), OutgoingPaymentState::Failed, "{failed:?}");
        let fetched = server.issued().len();
        assert_eq!(pay(world.spender(0), request).await.unwrap(), failed);
        assert_eq!(server.issued().len(), fetched);
    }

    world.step("an invoice needs no key, because its hash is paid once");
    let request = payout(&ForeignInvoice::fresh(AMOUNT_MSAT).encode(), "");
    let other_amount = PayRequest { amount_msat: 1_000, ..request.clone() };
    assert_refused(world.spender(0), other_amount, Code::InvalidArgument, "but the payment is for").await;
    pay_successfully(world.spender(0), request.clone()).await;
    assert_refused(world.spender(0), request, Code::AlreadyExists, "already paid").await;
    assert_eq!(count_payouts(world).await, (3, 0));
}

async fn pay_with_muxcli(world: &SendingCluster, server: &LnurlServer) {
    world.step("`muxcli pay` prints its key, with which a second run pays nothing");
    let (address, macaroon) = (server.address("tips"), world.spending_macaroon.to_str().unwrap());
    let command = ["pay", &address, "--amount=250sat", "--reference=tip", "--yes", "--macaroon", macaroon];
    let first = world.try_cli(0, &command).await;
    assert!(first.done(), "{first:?}");
    let key = first.err.split_once("--key ").unwrap().1.split_whitespace().next().unwrap();
    let again = world.json(0, &[&command[..], &["--key", key]].concat()).await;
    assert!(first.out.contains(again["preimage"].as_str().unwrap()), "{first:?} {again}");
    let listed = world.json(0, &["payment", "list", "--reference=tip"]).await;
    assert_eq!(listed["payments"], json!([again]));
    assert_eq!(count_payouts(world).await, (4, 0));
}

async fn keep_applications_apart(world: &SendingCluster, server: &LnurlServer) {
    world.step("each application has its own keys and references");
    let request = PayRequest { reference: "refund-17".into(), ..payout(&server.lnurl("tips"), "first") };
    for name in ["desk", "swap"] {
        let mut client = world.add_paying_app(name).await;
        let paid = pay_successfully(client.clone(), request.clone()).await;
        let by_reference =
            ListOutgoingPaymentsRequest { reference: "refund-17".into(), ..Default::default() };
        let by_search = ListOutgoingPaymentsRequest { search: "FUND-1".into(), ..Default::default() };
        for list in [by_reference, by_search] {
            let found = client.sending.list_outgoing_payments(list).await.unwrap().into_inner().payments;
            assert_eq!(found, std::slice::from_ref(&paid));
        }
    }

    world.step("an application that is removed and added again cannot pay its keys twice");
    world.cli(0, &["app", "remove", "desk", "--yes"]).await;
    assert_refused(world.add_paying_app("desk").await, request, Code::AlreadyExists, "already used").await;
    assert_eq!(count_payouts(world).await, (6, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_payout_to_an_offer_fetches_and_pays_one_invoice() {
    let world = SendingCluster::start(|options| (options.replicas, options.lnd_proxies) = (1, true));
    let world = Box::pin(world).await;
    let mut wallet = OfferWallet::connect(&world.cluster.lnds[ALICE]).await.unwrap();
    let offer = wallet.offer(Msat(AMOUNT_MSAT), 3).unwrap();
    assert_refused(world.spender(0), payout(&offer, ""), Code::InvalidArgument, "pay twice").await;

    let request = PayRequest { amount_msat: 0, ..payout(&format!("bitcoin:?lno={offer}"), "refund-1") };
    let paying = Box::pin(pay_successfully(world.spender(0), request.clone()));
    let (paid, answered) = tokio::join!(paying, Box::pin(wallet.answer()));
    assert_eq!(paid.preimage.to_vec(), answered.unwrap().1.preimage().0);
    assert_eq!(pay_successfully(world.spender(0), request).await, paid);
    assert_eq!(count_payouts(&world).await, (1, 0));
    let row: Value =
        serde_json::from_str(&world.cli(0, &["ledger", "export", "--format", "jsonl"]).await).unwrap();
    assert!(paid.recipient.len() == 64 && row["offer_id"] == paid.recipient.as_str(), "{row}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for the fence in real time; the stage `long-tests` runs it"]
async fn slow_after_a_restore_without_the_log_unknown_keys_wait_for_the_operator() {
    let server = LnurlServer::start().await;
    let mut world = Box::pin(start_cluster(&server, 3)).await;
    let [before, lost, new] = ["before", "lost", "new"].map(|key| payout(&server.lnurl("tips"), key));
    let paid = pay_successfully(world.spender(0), before.clone()).await;
    let backup = world.cluster.save_backup("backup").await.unwrap();
    pay_successfully(world.spender(0), lost.clone()).await;
    kill_all(&mut world.world).await;
    Box::pin(restore(&mut world.world, &backup, 0, &[])).await;
    world.world.cluster.wait_ready(SOON).await.unwrap();
    world.wait_connected(0).await;

    world.step("before the reconciliation, the operator cannot know which keys are lost");
    let accept = ["restore", "accept", "--lost-keys"];
    assert_refused(world.spender(0), lost.clone(), Code::Unavailable, "reconcile").await;
    assert!(!world.try_cli(0, &accept).await.done());
    let admin = world.cluster.budget_admin_macaroon().unwrap();
    let mut admin = world.spender(0).with_macaroon(&admin).unwrap().sending;
    admin.reconcile_payments(ReconcilePaymentsRequest { former_replicas_stopped: true }).await.unwrap();

    world.step("only the keys of the backup work until the operator accepts the loss");
    assert_eq!(pay_successfully(world.spender(0), before).await.hash, paid.hash);
    for unknown in [lost, new.clone()] {
        assert_refused(world.spender(0), unknown, Code::FailedPrecondition, "--lost-keys").await;
    }
    world.cli(0, &accept).await;
    pay_successfully(world.spender(0), new).await;
    assert_eq!((server.issued().len(), count_payouts(&world).await), (3, (3, 0)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for the calls' deadline in real time; the stage `long-tests` runs it"]
async fn slow_payouts_do_not_take_the_places_of_an_applications_other_calls() {
    let server = LnurlServer::start().await;
    let world = Box::pin(start_cluster(&server, 1)).await;
    let (client, request) = (world.add_paying_app("desk").await, payout(&server.lnurl("tips"), "held"));
    world.hold_htlcs(true).await;
    let first = tokio::spawn(pay(client.clone(), request.clone()));
    wait_until("the HTLC is sent", || async { (count_payouts(&world).await == (0, 1)).then_some(()) }).await;

    world.step("more calls wait for the payment than the application may run at once");
    let repeats = (0..300).map(|_| {
        let (mut sending, mut call) = (client.sending.clone(), tonic::Request::new(request.clone()));
        call.set_timeout(std::time::Duration::from_secs(12));
        Box::pin(async move { sending.pay(call).await })
    });
    for repeat in join_all(repeats).await {
        assert_eq!(repeat.unwrap().into_inner().state(), OutgoingPaymentState::InFlight);
    }
    first.abort();
}
