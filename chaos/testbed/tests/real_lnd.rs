//! Tests of the cluster on real LND nodes. Put `lnd` and `btcd` on the PATH, then run
//! `cargo test --test real_lnd -- --ignored --skip figures`.

#![allow(clippy::unwrap_used, clippy::panic)] // test code, outside of test functions

#[path = "real_lnd/figures.rs"]
mod figures;
#[path = "real_lnd/holds.rs"]
mod holds;
#[path = "real_lnd/mod.rs"]
mod network;
#[path = "real_lnd/proofs.rs"]
mod proofs;
#[path = "real_lnd/standby.rs"]
mod standby;

use mux_proto::mux::v1::{AddInvoiceRequest, InvoiceState, Settings};
use mux_raft::types::PaymentHash;
use network::{Firewall, Network, Payment, Payments, Programs, SendPayment, invoice};
use std::time::Duration;

/// How long the front nodes' chain backend stands still: longer than anybody waits for an answer that needs it.
const STANDSTILL: Duration = Duration::from_secs(20);

/// How long an accepted payment waits for an application here.
const HELD_MS: u64 = 15_000;

/// How long it may take until one that waits for an application gets its answer.
const HELD_LONG_MS: u64 = 300_000;

/// Payments between two faults, and after the last.
const MEANWHILE: usize = 20;

/// What the firewall lets pass.
const MOST_MSAT: u64 = 5_000_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs lnd and btcd on the PATH"]
async fn payers_of_real_lnd_nodes_are_served_through_every_fault() {
    let programs = Programs::find().unwrap();
    let mut network = Network::start(&programs, &["payer"], &["alice", "bob"], false).await;

    network.step("payments arrive over each front node");
    let mut ended = Vec::new();
    for channel in network.payers[0].channels().await {
        let invoice = invoice(&network.clients()).await;
        ended.push(network.pay_over(channel.chan_id, &invoice).await);
    }

    network.step("HTLCs that LND offers long after their end pay for nothing");
    ended.extend(ghosts(&mut network).await);

    network.step("HTLCs that are held while LND is killed are settled and cancelled afterwards");
    ended.push(held_over_a_restart(&mut network).await);

    network.step("each replica is killed, and payments go on");
    ended.extend(killed(&mut network).await);

    network.step("the front nodes' chain backend stands still, and payments go on");
    ended.extend(without_backend(&mut network).await);

    network.step("payer and cluster agree on every payment");
    network.agree(&ended).await;
    network.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs lnd and btcd on the PATH"]
async fn behind_proxies_no_payment_fails_and_others_intercept_too() {
    let programs = Programs::find().unwrap();
    let mut network = Network::start(&programs, &["payer", "carol"], &["alice", "bob"], true).await;
    let firewall = Firewall::start(&network.proxies[0], &network.fronts[0], MOST_MSAT).await;

    network.step("each replica is killed twice, and every payment succeeds");
    let payments = Payments::start(&network);
    for turn in 0..2 * network.cluster.replicas.len() {
        let at = turn % network.cluster.replicas.len();
        payments.go_on(MEANWHILE).await;
        network.cluster.replicas[at].process.kill().await.unwrap();
        payments.go_on(MEANWHILE).await;
        network.cluster.restart_replica(at).unwrap();
        network.wait_ready().await;
    }
    let ended = payments.stop().await;
    println!("          {} payments", ended.len());
    let failed: Vec<_> = ended.iter().filter(|payment| !payment.well()).collect();
    assert!(failed.is_empty(), "{failed:?}");
    assert_eq!(firewall.counts(), (0, 0), "it sees nothing of the cluster's");

    network.step("a firewall beside the cluster fails what others send through the node above its limit");
    // Of which the node keeps 1 % back.
    let request = AddInvoiceRequest { amount_msat: 300_000_000, ..AddInvoiceRequest::default() };
    let invoice = network.clients()[0].add_invoice(request).await.unwrap();
    let [payer, carol] = &*network.payers else { panic!("two payers") };
    let alice = carol.channels().await.into_iter().find(|one| one.remote_pubkey == network.fronts[0].pubkey);
    let over_alice =
        SendPayment { outgoing_chan_ids: vec![alice.unwrap().chan_id], ..SendPayment::to(&invoice) };
    assert!(carol.client.pay(over_alice).await.unwrap().well());
    let small = carol.invoice_by(&network.fronts[0], 1_000).await;
    let payment = payer.client.pay(small).await.unwrap();
    assert!(payment.well(), "{payment:?}");
    let large = SendPayment { timeout_seconds: 2, ..carol.invoice_by(&network.fronts[0], 9_000).await };
    let payment = payer.client.pay(large).await.unwrap();
    assert!(!payment.well(), "{payment:?}");
    let (passed, refused) = firewall.counts();
    assert!(passed == 1 && refused > 0, "{passed} {refused}");

    network.step("payer and cluster agree on every payment");
    network.agree(&ended).await;
    network.end().await;
}

/// LND numbers the HTLCs of a package wrongly when it is started again: one that was held then, beside others that were
/// settled, is offered again at every later start, although nothing is left of it.
async fn ghosts(network: &mut Network) -> Vec<Payment> {
    let clients = network.clients();
    let hold = Settings { auto_settle: Some(false), accept_timeout_ms: Some(HELD_MS), ..Settings::default() };
    clients[0].update_settings(hold).await.unwrap();
    let alice = network.channel_to(0).await;

    // Together, so that they come in one package or two; the payer does not try again when they time out.
    let mut paying = Vec::new();
    for _ in 0..4 {
        let (payer, invoice) = (network.payers[0].client.clone(), invoice(&clients).await);
        let once =
            SendPayment { outgoing_chan_ids: vec![alice], timeout_seconds: 1, ..SendPayment::to(&invoice) };
        paying.push((invoice, tokio::spawn(async move { payer.pay(once).await.unwrap() })));
    }
    let mut accepted = Vec::new();
    for (invoice, paying) in paying {
        let hash = PaymentHash::try_from(invoice.hash.as_ref()).unwrap();
        let htlc_id = network.wait_state(hash, InvoiceState::Accepted).await.htlcs[0].htlc_id;
        accepted.push((htlc_id, hash, invoice, paying));
    }
    accepted.sort_by_key(|(htlc_id, ..)| *htlc_id);

    // However they were divided, one that is held comes after one that was settled.
    let mut held = Vec::new();
    for (at, (_, hash, invoice, paying)) in accepted.into_iter().enumerate() {
        if at % 2 == 0 {
            clients[0].settle(hash).await.unwrap();
            network.wait_state(hash, InvoiceState::Settled).await;
            assert!(paying.await.unwrap().well());
        } else {
            held.push((hash, invoice, paying));
        }
    }
    network.fronts[0].restart().await;
    network.wait_channels().await;
    let mut unpaid = Vec::new();
    for (hash, invoice, paying) in held {
        network.wait_state(hash, InvoiceState::Open).await;
        let payment = paying.await.unwrap();
        assert!(!payment.well(), "{payment:?}");
        unpaid.push(invoice);
    }
    let at_once = Settings { auto_settle: Some(true), ..Settings::default() };
    clients[0].update_settings(at_once).await.unwrap();
    network.fronts[0].restart().await;
    network.wait_channels().await;
    // Only then do new invoices name it.
    network.wait_ready().await;

    // What is new comes after what is offered again.
    let mut ended = vec![network.pay_over(alice, &invoice(&clients).await).await];
    // None with an LND that numbers them right.
    println!("          {} HTLCs were offered after their end", network.told("not there any more"));
    for invoice in unpaid {
        let hash = PaymentHash::try_from(invoice.hash.as_ref()).unwrap();
        network.wait_state(hash, InvoiceState::Open).await;
        ended.push(network.pay_over(alice, &invoice).await);
    }
    ended
}

/// Two payments wait for an application while their LND is killed; then it takes one. Returns that.
async fn held_over_a_restart(network: &mut Network) -> Payment {
    let clients = network.clients();
    let hold =
        Settings { auto_settle: Some(false), accept_timeout_ms: Some(HELD_LONG_MS), ..Settings::default() };
    clients[0].update_settings(hold).await.unwrap();
    let alice = network.channel_to(0).await;
    let mut held = Vec::new();
    for _ in 0..2 {
        let (payer, invoice) = (network.payers[0].client.clone(), invoice(&clients).await);
        let over_alice = SendPayment { outgoing_chan_ids: vec![alice], ..SendPayment::to(&invoice) };
        let paying = tokio::spawn(async move { payer.pay(over_alice).await.unwrap() });
        let hash = PaymentHash::try_from(invoice.hash.as_ref()).unwrap();
        network.wait_state(hash, InvoiceState::Accepted).await;
        held.push((hash, invoice, paying));
    }
    network.fronts[0].restart().await;
    network.wait_channels().await;
    network.wait_ready().await;

    let (cancelled, invoice, refused) = held.pop().unwrap();
    let (settled, _, paid) = held.pop().unwrap();
    clients[0].cancel(cancelled, &invoice.payment_request).await.unwrap();
    clients[0].settle(settled).await.unwrap();
    let refused = refused.await.unwrap();
    assert!(!refused.well(), "{refused:?}");
    let invoice = network.wait_state(cancelled, InvoiceState::Canceled).await;
    assert_eq!(invoice.amount_received_msat, 0, "{invoice:?}");
    let at_once = Settings { auto_settle: Some(true), ..Settings::default() };
    clients[0].update_settings(at_once).await.unwrap();
    let paid = paid.await.unwrap();
    assert!(paid.well(), "{paid:?}");
    paid
}

async fn killed(network: &mut Network) -> Vec<Payment> {
    let payments = Payments::start(network);
    for at in 0..network.cluster.replicas.len() {
        payments.go_on(MEANWHILE).await;
        network.cluster.replicas[at].process.kill().await.unwrap();
        payments.go_on(MEANWHILE).await;
        network.cluster.restart_replica(at).unwrap();
        network.wait_ready().await;
    }
    let mut ended = payments.stop().await;
    let failed = ended.iter().filter(|payment| !payment.well()).count();
    assert!(failed * 100 <= ended.len(), "{failed} of {} failed while replicas were killed", ended.len());

    // Payers remember for minutes who refused them.
    let payments = Payments::start(network);
    payments.go_on(MEANWHILE).await;
    let after = payments.stop().await;
    assert!(after.iter().all(Payment::well), "{after:?}");
    ended.extend(after);
    ended
}

async fn without_backend(network: &mut Network) -> Vec<Payment> {
    let payments = Payments::start(network);
    payments.go_on(MEANWHILE).await;
    // Just as a block comes.
    network.chain.mine(1).await;
    network.fronts_chain.process.pause().unwrap();
    tokio::time::sleep(STANDSTILL).await;
    network.fronts_chain.process.resume().unwrap();
    payments.go_on(MEANWHILE).await;
    let ended = payments.stop().await;
    assert!(ended.iter().all(Payment::well), "{ended:?}");
    ended
}
