//! Uses the LND-compatible API of a whole cluster, as an application written for LND would.

use crate::support::{SOON, TestCluster, wait_until};
use mux_proto::invoicesrpc::{
    AddHoldInvoiceRequest, CancelInvoiceMsg, SettleInvoiceMsg, SubscribeSingleInvoiceRequest,
};
use mux_proto::lnrpc::invoice::InvoiceState::{self, Accepted, Canceled, Open, Settled};
use mux_proto::lnrpc::{Invoice, InvoiceSubscription};
use mux_proto::mux::v1::AddInvoiceRequest;
use mux_raft::types::Preimage;
use mux_testbed::{
    cluster::ReplicaClient,
    ledger::ExpectedOutcome,
    payer::{INCORRECT_DETAILS, PaymentPlan},
};
use muxd_replica::macaroon::Standard;
use std::collections::BTreeSet;
use tonic::{Code, Streaming};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_lnd_client_settles_and_cancels_hold_invoices_and_resumes_its_subscription() {
    let mut world = TestCluster::start(|_| {}).await;

    world.step("a payment is held on both front nodes, and settled with its preimage on another replica");
    let preimage = Preimage([1; 32]);
    let text = hold(&world, 0, &preimage).await;
    let mut changes = follow_one(&world, 1, &preimage).await;
    assert_eq!(next(&mut changes).await.state(), Open);
    let paying = world.begin(PaymentPlan::new("held", text, 4));
    let held = next(&mut changes).await;
    assert_eq!((held.state(), held.amt_paid_msat, held.htlcs.len()), (Accepted, 900_000, 4));
    let nodes: BTreeSet<_> = held.htlcs.iter().map(|htlc| htlc.custom_channel_data.clone()).collect();
    assert_eq!(nodes.len(), 2, "{nodes:?}");
    let mut holds = world.cluster.replicas[2].client.holds.clone();
    holds.settle_invoice(SettleInvoiceMsg { preimage: preimage.0.to_vec().into() }).await.unwrap();
    let settled = next(&mut changes).await;
    assert_eq!((settled.state(), settled.r_preimage.as_ref()), (Settled, &preimage.0[..]));
    paying.await.unwrap();

    world.step("a second invoice is cancelled, and its HTLCs are failed back");
    let preimage = Preimage([2; 32]);
    let text = hold(&world, 1, &preimage).await;
    let mut changes = follow_one(&world, 2, &preimage).await;
    let expected = ExpectedOutcome::FailWith(INCORRECT_DETAILS);
    let paying = world.begin(PaymentPlan::new("cancelled", text, 2).expecting(expected));
    assert_eq!((next(&mut changes).await.state(), next(&mut changes).await.state()), (Open, Accepted));
    let hash = preimage.payment_hash().0.to_vec();
    holds.cancel_invoice(CancelInvoiceMsg { payment_hash: hash.into() }).await.unwrap();
    assert_eq!(next(&mut changes).await.state(), Canceled);
    paying.await.unwrap();

    world.step("a subscriber whose replica is killed resumes on another replica and misses no event");
    subscriber(&mut world).await;

    world.check_ledger().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_replica_enforces_revocations_and_subscriptions_close_without_a_quorum() {
    let mut world = TestCluster::start(|_| {}).await;

    world.step("a replica that was down during a revocation never accepts the macaroon");
    let revoked = client_with(&world, 2, Standard::ReadOnly);
    revoked.status().await.unwrap();
    world.cluster.replicas[2].process.kill().await.unwrap();
    let key = Standard::ReadOnly.root_key_id().to_string();
    let revoke = || async { world.try_cli(0, &["macaroon", "revoke", &key]).await.done().then_some(()) };
    wait_until("the revocation is committed", revoke).await;
    world.cluster.restart_replica(2).unwrap();
    let refused =
        async { while revoked.status().await.unwrap_err().said() != Some(Code::Unauthenticated) {} };
    tokio::time::timeout(SOON, refused).await.unwrap();
    world.cluster.wait_ready(SOON).await.unwrap();

    world.step("a subscription survives the loss of the leader");
    let leader_id = world.cluster.replicas[0].client.status().await.unwrap().leader;
    let leader = world.cluster.replicas.iter().position(|replica| replica.id == leader_id).unwrap();
    let (survivor, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let mut shop = client_with(&world, survivor, Standard::Invoice);
    let mut stream =
        shop.lightning.subscribe_invoices(InvoiceSubscription::default()).await.unwrap().into_inner();
    world.cluster.replicas[leader].process.kill().await.unwrap();
    let request = AddInvoiceRequest { amount_msat: 1_000, ..Default::default() };
    wait_until("a new leader stores an invoice", || async { shop.add_invoice(request.clone()).await.ok() })
        .await;
    assert_eq!(next(&mut stream).await.state(), Open);

    world.step("without a quorum the subscription closes, and stateless invoices still work");
    world.cluster.replicas[other].process.kill().await.unwrap();
    let end = tokio::time::timeout(SOON, stream.message()).await.unwrap().unwrap_err();
    assert_eq!(end.code(), Code::Unavailable, "{end}");
    shop.add_invoice(AddInvoiceRequest { stateless: true, ..request }).await.unwrap();
}

/// Creates a client for one replica that sends a revocable macaroon instead of the admin token.
fn client_with(world: &TestCluster, at: usize, macaroon: Standard) -> ReplicaClient {
    let dir = tempfile::tempdir().unwrap();
    std::fs::copy(&world.cluster.tls_cert, dir.path().join("api.pem")).unwrap();
    std::fs::copy(world.cluster.lnd_macaroon(macaroon), dir.path().join("admin.macaroon")).unwrap();
    ReplicaClient::new(world.cluster.replicas[at].grpc, dir.path()).unwrap()
}

/// Creates a hold invoice on a replica and returns its payment request.
async fn hold(world: &TestCluster, at: usize, preimage: &Preimage) -> String {
    let hash = preimage.payment_hash().0.to_vec().into();
    let request = AddHoldInvoiceRequest { hash, value: 900, ..Default::default() };
    let mut holds = world.cluster.replicas[at].client.holds.clone();
    holds.add_hold_invoice(request).await.unwrap().into_inner().payment_request
}

async fn follow_one(world: &TestCluster, at: usize, preimage: &Preimage) -> Streaming<Invoice> {
    let r_hash = preimage.payment_hash().0.to_vec().into();
    let mut holds = world.cluster.replicas[at].client.holds.clone();
    holds.subscribe_single_invoice(SubscribeSingleInvoiceRequest { r_hash }).await.unwrap().into_inner()
}

async fn next(stream: &mut Streaming<Invoice>) -> Invoice {
    tokio::time::timeout(SOON, stream.message()).await.unwrap().unwrap().unwrap()
}

/// Creates an invoice on a replica and returns its payment request.
async fn add(world: &TestCluster, at: usize) -> String {
    let request = Invoice { value: 10, ..Default::default() };
    let mut lightning = world.cluster.replicas[at].client.lightning.clone();
    lightning.add_invoice(request).await.unwrap().into_inner().payment_request
}

async fn subscriber(world: &mut TestCluster) {
    let texts = [add(world, 0).await, add(world, 1).await];
    let from = |add_index, settle_index| InvoiceSubscription { add_index, settle_index };
    let mut lightning = world.cluster.replicas[0].client.lightning.clone();
    let mut stream = lightning.subscribe_invoices(from(2, 1)).await.unwrap().into_inner();
    let told = |invoice: &Invoice| (invoice.add_index, invoice.state());
    let mut seen: Vec<(u64, InvoiceState)> = Vec::new();
    for _ in 0..2 {
        seen.push(told(&next(&mut stream).await));
    }
    world.cluster.replicas[0].process.kill().await.unwrap();
    assert!(stream.message().await.is_err());
    // Create and pay an invoice while no subscriber is connected.
    let third = wait_until("an invoice can be created", || async {
        let mut lightning = world.cluster.replicas[1].client.lightning.clone();
        let made = lightning.add_invoice(Invoice { value: 10, ..Default::default() }).await;
        made.ok().map(|made| made.into_inner().payment_request)
    })
    .await;
    world.pay_settled(PaymentPlan::new("meanwhile", third, 1)).await;
    let mut lightning = world.cluster.replicas[2].client.lightning.clone();
    let mut stream = lightning.subscribe_invoices(from(4, 1)).await.unwrap().into_inner();
    for _ in 0..2 {
        seen.push(told(&next(&mut stream).await));
    }
    for text in texts {
        world.pay_settled(PaymentPlan::new("later", text, 1)).await;
        seen.push(told(&next(&mut stream).await));
    }
    assert_eq!(seen, [(3, Open), (4, Open), (5, Open), (5, Settled), (3, Settled), (4, Settled)]);
    world.cluster.restart_replica(0).unwrap();
    world.cluster.wait_ready(SOON).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_channels_of_a_node_that_does_not_answer_are_listed_as_inactive() {
    let mut world = TestCluster::start(|options| options.replicas = 1).await;
    let client = world.cluster.replicas[0].client.clone();
    let list = async |active_only| {
        let request = mux_proto::lnrpc::ListChannelsRequest { active_only, ..Default::default() };
        let channels = client.lightning.clone().list_channels(request).await.unwrap().into_inner().channels;
        Vec::from_iter(channels.into_iter().map(|one| (one.chan_id, one.active)))
    };
    let before = list(false).await;
    world.cluster.lnds[0].process.kill().await.unwrap();
    let (after, active) = (list(false).await, list(true).await);
    assert!(!active.is_empty() && active.len() < before.len(), "{active:?} of {before:?}");
    assert_eq!(after.len(), before.len());
    assert!(before.iter().all(|one| after.contains(&(one.0, active.contains(one)))), "{after:?}");
}
