//! A cluster with a simulated LND and a simulated Core Lightning node.

use crate::support::{ALICE, BOB, SOON, TestCluster, payments::BackgroundPayments};
use mux_proto::lndsim::v1::{CutStreamsRequest, RestartRequest, SetFlagsRequest};
use mux_proto::mux::v1::{AddInvoiceRequest, InvoiceState};
use mux_raft::types::Preimage;
use mux_testbed::cluster::{fetch, until};
use mux_testbed::ledger::{ExpectedOutcome, PaymentOutcome};
use mux_testbed::payer::PaymentPlan;
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};

const CLN: usize = BOB;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_htlc_at_cln_fails_when_its_proxy_or_a_replica_is_lost() {
    let mut world = TestCluster::start(|options| options.cln = true).await;
    for command in [&["status"][..], &["front-node", "list"], &["hints"], &["firewall", "status"]] {
        assert!(world.cli(0, command).await.contains("bob (CLN)"), "{command:?}");
    }
    let metrics = fetch(world.cluster.replicas[0].metrics, "/metrics").await.unwrap();
    assert!(String::from_utf8_lossy(&metrics).contains("mux_front_node_info{node=\"bob\",kind=\"cln\"} 1"));
    let load = BackgroundPayments::start(&world);
    for fault in ["owner", "crash", "upgrade", "outage"] {
        load.wait_for_more(3).await;
        world.step(fault);
        let owner = world.owner(CLN).await;
        let proxy = world.cluster.lnds[CLN].proxy.as_mut().unwrap();
        match fault {
            "crash" => proxy.kill_active(SOON).await.unwrap(),
            "upgrade" => proxy.hand_over(SOON).await.unwrap(),
            "outage" => proxy.restart().await.unwrap(),
            _ => {
                world.cluster.replicas[owner].process.kill().await.unwrap();
                world.cluster.restart_replica(owner).unwrap();
            }
        }
        world.cluster.wait_ready(SOON).await.unwrap();
    }
    load.wait_for_more(3).await;
    load.stop().await;
    world.step("no replica keeps the error of an earlier stream");
    let (invoice, _) = world.invoice(50_000).await;
    world.cluster.lnds[CLN].control().cut_streams(CutStreamsRequest::default()).await.unwrap();
    world
        .pay_settled(PaymentPlan::new("afterwards", invoice, 1).only_through(world.cluster.lnds[CLN].node))
        .await;
    for at in 0..3 {
        let is_clear = || async { (!world.cli(at, &["status"]).await.contains("Unavailable")).then_some(()) };
        assert!(
            until("the error is gone", SOON, is_clear).await.is_ok(),
            "{}",
            world.cli(at, &["status"]).await
        );
    }
    let htlcs = world.cluster.lnds[CLN].books().await.unwrap().htlcs;
    assert!(
        htlcs.len() > 3 && htlcs.iter().all(|htlc| htlc.outcome.is_none() || htlc.node_paid),
        "{htlcs:?}"
    );
    world.check_ledger().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cln_carries_hold_invoices_unless_it_is_too_old_and_a_wrong_network_is_reported() {
    let mut world = TestCluster::start(|options| options.cln = true).await;
    let (hash, request) =
        (Preimage([1; 32]).payment_hash(), AddInvoiceRequest { amount_msat: 500_000, ..Default::default() });

    world.wait_hold_nodes(&[ALICE, CLN]).await;
    let (preimage, both) = (Preimage([3; 32]), world.hold_invoice(&Preimage([3; 32])).await);
    let holding = world.begin(PaymentPlan::new("held", both, 1).only_through(world.cluster.lnds[CLN].node));
    world.wait_state(preimage.payment_hash(), InvoiceState::Accepted).await;

    world.step(
        "with an old CLN, a hold invoice names only LND, and a part that arrives there anyway is refused",
    );
    world.set_lnd_version(CLN, "v26.06.9").await;
    world.wait_hold_nodes(&[ALICE]).await;
    world.settle_hold(&preimage, holding).await;
    let (client, cln) = (&world.cluster.replicas[0].client, &world.cluster.lnds[CLN]);
    let hold = AddInvoiceRequest { payment_hash: hash.0.to_vec().into(), ..request.clone() };
    let hold = client.add_invoice(hold).await.unwrap().payment_request;
    let given = AddInvoiceRequest { preimage: vec![2; 32].into(), ..request };
    let given = client.add_invoice(given).await.unwrap().payment_request;
    let detour = PaymentPlan::new("detour", with_hints_of(&world, &hold, &given), 1).only_through(cln.node);
    let paying = world.begin(detour.expecting(ExpectedOutcome::Any));
    world.wait_htlc(CLN, hash, |htlc| htlc.outcome.is_some() && !htlc.node_paid).await;
    paying.abort();
    assert_eq!(client.invoice(hash).await.unwrap().unwrap().state(), InvoiceState::Open);

    world.step("an invoice with the application's preimage is no hold invoice");
    let record = world.pay(PaymentPlan::new("given", given, 1).only_through(cln.node)).await;
    assert_eq!(record.ends, [PaymentOutcome::Settled]);

    for (version, network, expected) in [
        ("v25.09", "regtest", "bob runs a version of LND or Core Lightning whose bugs"),
        ("v26.12", "mainnet", "the node runs on mainnet"),
    ] {
        world.step(expected);
        let flags = SetFlagsRequest {
            version: Some(version.into()),
            network: Some(network.into()),
            ..Default::default()
        };
        cln.control().set_flags(flags).await.unwrap();
        cln.control().restart(RestartRequest::default()).await.unwrap();
        let is_named = || async { world.cli(0, &["status"]).await.contains(expected).then_some(()) };
        assert!(until(expected, SOON, is_named).await.is_ok(), "{}", world.cli(0, &["status"]).await);
    }
}

/// Returns the first invoice with the route hints of the second, which is the route that a hostile payer takes. The
/// simulated payer checks signatures, so the result is signed again.
fn with_hints_of(world: &TestCluster, invoice: &str, other: &str) -> String {
    use lightning_invoice::{RawTaggedField, SignedRawBolt11Invoice, TaggedField};
    let [signed, other] = [invoice, other].map(|text| text.parse::<SignedRawBolt11Invoice>().unwrap());
    let is_hint = |field: &RawTaggedField| {
        matches!(field, RawTaggedField::KnownSemantics(TaggedField::PrivateRoute(_)))
    };
    let mut raw = signed.raw_invoice().clone();
    raw.data.tagged_fields.retain(|field| !is_hint(field));
    raw.data.tagged_fields.extend(other.data.tagged_fields.iter().filter(|field| is_hint(field)).cloned());
    let keys =
        ClusterKeys::derive(&ClusterSeed::load(&world.cluster.macaroon.with_file_name("seed")).unwrap());
    let context = secp256k1::Secp256k1::new();
    raw.sign::<_, ()>(|digest| Ok(context.sign_ecdsa_recoverable(digest, keys.node_secret())))
        .unwrap()
        .to_string()
}
