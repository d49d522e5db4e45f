//! Scenarios on a matrix of real LND and Core Lightning nodes. docs/testing.md says how to run them.

#![allow(clippy::unwrap_used, clippy::panic)] // test code, outside of test functions

#[macro_use]
#[path = "real_nodes/mod.rs"]
mod network;

#[path = "real_nodes/cutoff.rs"]
mod cutoff;
#[path = "real_nodes/figures.rs"]
mod figures;
#[path = "real_nodes/holds.rs"]
mod holds;
#[path = "real_nodes/openings.rs"]
mod openings;
#[path = "real_nodes/payout_shares.rs"]
mod payout_shares;
#[path = "real_nodes/proofs.rs"]
mod proofs;
#[path = "real_nodes/sending.rs"]
mod sending;

use mux_proto::mux::v1::{AddInvoiceRequest, InvoiceState, Settings};
use mux_raft::types::PaymentHash;
use network::{Backend, BackgroundPayments, Firewall, Network, Payment, SendPayment, invoice};
use std::time::Duration;

/// How long the front nodes' chain backend is paused. Longer than the timeout of any call that depends on it.
const STANDSTILL: Duration = Duration::from_secs(20);

/// Accept timeout in milliseconds for held payments that the test lets time out.
const HELD_MS: u64 = 15_000;

/// Accept timeout in milliseconds for held payments that must not time out.
const HELD_LONG_MS: u64 = 300_000;

/// Number of payments between two faults, and after the last fault.
const MEANWHILE: usize = 20;

/// Largest amount in msat that the second interceptor (`Firewall`) allows LND to forward.
const MOST_MSAT: u64 = 5_000_000;

scenario!(lnd: payments_through_real_lnd_survive_replays_kills_and_a_paused_chain_backend);
async fn payments_through_real_lnd_survive_replays_kills_and_a_paused_chain_backend(backend: Backend) {
    let mut network = Network::start(backend, &["payer"], &["alice", "bob"], false).await;

    network.step("payments arrive over each front node");
    let mut ended = Vec::new();
    for channel in network.payers[0].channels().await {
        let invoice = invoice(&network.clients()).await;
        ended.push(network.pay_over(channel.chan_id, &invoice).await);
    }

    network.step("resolved HTLCs that LND replays do not count as payments");
    ended.extend(ghosts(&mut network).await);

    network.step("HTLCs that are held while LND is killed are settled and cancelled afterwards");
    ended.push(held_over_a_restart(&mut network).await);

    network.step("each replica is killed, and payments continue");
    ended.extend(killed(&mut network).await);

    network.step("the front nodes' chain backend is paused, and payments continue");
    ended.extend(without_backend(&mut network).await);

    network.step("payer and cluster agree on every payment");
    network.agree(&ended).await;
    network.end().await;
}

scenario!(lnd: a_second_interceptor_on_the_proxy_filters_forwards_and_sees_no_cluster_htlcs);
async fn a_second_interceptor_on_the_proxy_filters_forwards_and_sees_no_cluster_htlcs(backend: Backend) {
    let network = Network::start(backend, &["payer", "carol"], &["alice"], true).await;
    let firewall = Firewall::start(&network.proxies[0], &network.fronts[0], MOST_MSAT).await;

    network.step("a firewall on the same proxy fails forwarded HTLCs above its limit");
    // Give alice outbound liquidity towards carol. The channel reserve takes 1 % of the capacity.
    let request = AddInvoiceRequest { amount_msat: 300_000_000, ..AddInvoiceRequest::default() };
    let invoice = network.clients()[0].add_invoice(request).await.unwrap();
    let [payer, carol] = &*network.payers else { panic!("two payers") };
    let alice = carol.channels().await.into_iter().find(|one| one.remote_pubkey == network.fronts[0].pubkey);
    let over_alice =
        SendPayment { outgoing_chan_ids: vec![alice.unwrap().chan_id], ..SendPayment::to(&invoice) };
    assert!(carol.client.pay(over_alice).await.unwrap().succeeded());
    assert_eq!(firewall.counts(), (0, 0), "the firewall sees none of the cluster's HTLCs");
    let small = carol.invoice_by(&network.fronts[0], 1_000).await;
    let payment = payer.client.pay(small).await.unwrap();
    assert!(payment.succeeded(), "{payment:?}");
    let large = SendPayment { timeout_seconds: 2, ..carol.invoice_by(&network.fronts[0], 9_000).await };
    let payment = payer.client.pay(large).await.unwrap();
    assert!(!payment.succeeded(), "{payment:?}");
    let (passed, refused) = firewall.counts();
    assert!(passed == 1 && refused > 0, "{passed} {refused}");
    network.end().await;
}

/// Triggers an LND bug: after a restart, LND misnumbers the HTLCs of a forwarding package. An HTLC that was held while
/// others in its package were settled is replayed at every later start, even after it is resolved.
async fn ghosts(network: &mut Network) -> Vec<Payment> {
    let clients = network.clients();
    let hold = Settings { auto_settle: Some(false), accept_timeout_ms: Some(HELD_MS), ..Settings::default() };
    clients[0].update_settings(hold).await.unwrap();
    let alice = network.channel_to(0).await;

    // Pay concurrently, so that the HTLCs arrive in one or two packages. The payer does not retry after they time out.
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

    // Settle every second HTLC, so that a held HTLC follows a settled one in some forwarding package.
    let mut held = Vec::new();
    for (at, (_, hash, invoice, paying)) in accepted.into_iter().enumerate() {
        if at % 2 == 0 {
            clients[0].settle(hash).await.unwrap();
            network.wait_state(hash, InvoiceState::Settled).await;
            assert!(paying.await.unwrap().succeeded());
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
        assert!(!payment.succeeded(), "{payment:?}");
        unpaid.push(invoice);
    }
    let at_once = Settings { auto_settle: Some(true), ..Settings::default() };
    clients[0].update_settings(at_once).await.unwrap();
    network.fronts[0].restart().await;
    network.wait_channels().await;
    // New invoices include the node only once the cluster is ready.
    network.wait_ready().await;

    // LND delivers a new HTLC after the replays, so this payment shows that they were processed.
    let mut ended = vec![network.pay_over(alice, &invoice(&clients).await).await];
    // This prints zero if LND does not have the renumbering bug.
    println!(
        "          {} HTLCs were replayed after their resolution",
        network.count_logged("not there any more")
    );
    for invoice in unpaid {
        let hash = PaymentHash::try_from(invoice.hash.as_ref()).unwrap();
        network.wait_state(hash, InvoiceState::Open).await;
        ended.push(network.pay_over(alice, &invoice).await);
    }
    ended
}

/// Kills LND while two payments are held, then cancels one and settles the other. Returns the settled payment.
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
    assert!(!refused.succeeded(), "{refused:?}");
    let invoice = network.wait_state(cancelled, InvoiceState::Canceled).await;
    assert_eq!(invoice.amount_received_msat, 0, "{invoice:?}");
    let at_once = Settings { auto_settle: Some(true), ..Settings::default() };
    clients[0].update_settings(at_once).await.unwrap();
    let paid = paid.await.unwrap();
    assert!(paid.succeeded(), "{paid:?}");
    paid
}

async fn killed(network: &mut Network) -> Vec<Payment> {
    let payments = BackgroundPayments::start(network);
    for at in 0..network.cluster.replicas.len() {
        payments.wait_for_more(MEANWHILE).await;
        network.cluster.replicas[at].process.kill().await.unwrap();
        payments.wait_for_more(MEANWHILE).await;
        network.cluster.restart_replica(at).unwrap();
        network.wait_ready().await;
    }
    let mut ended = payments.stop().await;
    let failed = ended.iter().filter(|payment| !payment.succeeded()).count();
    assert!(failed * 100 <= ended.len(), "{failed} of {} failed while replicas were killed", ended.len());

    // Payers penalize a node for minutes after a failure, so check that later payments all succeed.
    let payments = BackgroundPayments::start(network);
    payments.wait_for_more(MEANWHILE).await;
    let after = payments.stop().await;
    assert!(after.iter().all(Payment::succeeded), "{after:?}");
    ended.extend(after);
    ended
}

async fn without_backend(network: &mut Network) -> Vec<Payment> {
    let payments = BackgroundPayments::start(network);
    payments.wait_for_more(MEANWHILE).await;
    // Pause the backend just as a block arrives.
    network.chain.mine(1).await;
    network.fronts_chain.process.pause().unwrap();
    tokio::time::sleep(STANDSTILL).await;
    network.fronts_chain.process.resume().unwrap();
    payments.wait_for_more(MEANWHILE).await;
    let ended = payments.stop().await;
    assert!(ended.iter().all(Payment::succeeded), "{ended:?}");
    ended
}
