//! Customers pay while replicas, front nodes and their peers fail.

use super::OfferNetwork;
use super::customer::{Customer, fetch_invoice, xpay};
use super::receiving::USUAL;
use super::setup::HTLC_MAX_MSAT;
use crate::network::hold_invoice::BLOCK_INTERVAL;
use crate::network::wait_until;
use crate::network::wallet::Purchase;
use futures::future::join_all;
use lightning::blinded_path::IntroductionNode;
use mux_proto::mux::v1::{Invoice, InvoiceState, Offer};
use mux_raft::types::PaymentHash;
use mux_testbed::cluster::until;
use serde_json::json;
use std::cell::Cell;
use std::sync::Arc;

pub async fn kill_each_replica(net: &mut OfferNetwork, offer: &Offer) {
    let customers = net.customers();
    // Small enough that the channels last however long the restarts take.
    let small = Purchase { amount_msat: Some(2_000_001), ..USUAL };
    for at in 0..net.admins.len() {
        net.network.step(&format!("all customers keep paying while replica {} is killed", at + 1));
        let (counts, is_over) = (vec![Cell::new(0); customers.len()], Cell::new(false));
        let paying = customers.iter().zip(&counts).map(async |(customer, count)| {
            let mut outcomes = Vec::new();
            while !is_over.get() {
                outcomes.push(customer.pay(&offer.offer, small).await);
                count.set(count.get() + 1);
                is_over.set(is_over.get() || outcomes.iter().any(Result::is_err));
            }
            outcomes
        });
        let each_pays = async |more: usize| {
            let goals: Vec<usize> = counts.iter().map(|count| count.get() + more).collect();
            let is_reached = || counts.iter().zip(&goals).all(|(count, goal)| count.get() >= *goal);
            wait_until("each customer has paid again", || async {
                (is_over.get() || is_reached()).then_some(())
            })
            .await;
        };
        let fault = Box::pin(async {
            each_pays(1).await;
            net.network.cluster.replicas[at].process.kill().await.unwrap();
            each_pays(3).await;
            net.network.cluster.restart_replica(at).unwrap();
            net.network.wait_ready().await;
            each_pays(2).await;
            is_over.set(true);
        });
        let (outcomes, ()) = tokio::join!(join_all(paying), fault);
        for (customer, outcomes) in customers.iter().zip(outcomes) {
            println!("          {customer}: {} payments", outcomes.len());
            for outcome in outcomes {
                net.assert_paid(customer, offer, small, outcome).await;
            }
        }
    }
}

/// LDK sends its request over every path. CLN uses only the first path to which its graph has a route.
pub async fn stop_each_front_node(net: &mut OfferNetwork, offer: &Offer) {
    let parsed: lightning::offers::offer::Offer = offer.offer.parse().unwrap();
    let alice = IntroductionNode::NodeId(net.front("alice").pubkey.parse().unwrap());
    let (first, other) =
        if *parsed.paths()[0].introduction_node() == alice { ("alice", "carol") } else { ("carol", "alice") };
    let customers = net.customers();

    net.network.step(&format!("{other}, the second path, stops: every customer succeeds"));
    stop(net, offer, other).await;
    for customer in &customers {
        net.buy(customer, offer, USUAL).await;
    }
    match other {
        "alice" => net.network.fronts[0].restart().await,
        _ => net.network.cln_fronts[0].restart().await,
    }
    net.wait_front_nodes().await;
    net.wait_gossip().await;
    net.wait_paths(offer, &[]).await;

    net.network.step(&format!("{first}, the first path, stops: LDK succeeds, and CLN gets no reply"));
    stop(net, offer, first).await;
    let (dave, wallets) = customers.split_first().unwrap();
    for wallet in wallets {
        net.buy(wallet, offer, USUAL).await;
    }
    let outcome = dave.pay(&offer.offer, USUAL).await;
    assert!(
        outcome.as_ref().is_err_and(|error| error.contains("Timeout waiting for response")),
        "{outcome:?}"
    );

    net.network.step(&format!("CLN succeeds once gossip shows that {first} is unreachable"));
    net.announce_as_disabled(net.front(first)).await;
    net.buy(dave, offer, USUAL).await;
}

/// Kills a front node, and waits until the hub has noticed. An HTLC that it sends earlier would be stuck.
async fn stop(net: &mut OfferNetwork, offer: &Offer, front: &str) {
    match front {
        "alice" => net.network.fronts[0].stop().await,
        _ => net.network.cln_fronts[0].process.kill().await.unwrap(),
    }
    let is_down = || async {
        let mut channels = net.hub().channels().await.into_iter();
        channels.find(|one| one.remote_pubkey == net.front(front).pubkey && !one.active)
    };
    wait_until("the hub has lost the front node", is_down).await;
    net.wait_paths(offer, &[front]).await;
}

/// Waits for the one payment that needs a decision.
async fn accepted(net: &OfferNetwork) -> (PaymentHash, Invoice) {
    let invoice = net
        .wait_for("a payment is accepted", async || {
            let invoices = net.network.clients()[0].list_invoices().await.unwrap();
            let found = invoices.iter().find(|invoice| invoice.state() == InvoiceState::Accepted);
            found.cloned().ok_or_else(|| format!("{:?}", invoices.last()))
        })
        .await;
    (PaymentHash::try_from(&*invoice.hash).unwrap(), invoice)
}

/// CLN is the payer, because LDK does not read a failure from a blinded path.
pub async fn refuse_a_payment(net: &OfferNetwork, offer: &Offer, front: &str) {
    net.network.step(&format!("a held and a new HTLC fail with invalid_onion_blinding at {front}"));
    net.receive_through(Some(front)).await;
    net.network.set_auto_settle(false).await;
    let dave = &net.clns[0].client;
    let invoice = net.expect("dave gets an invoice", fetch_invoice(dave, &offer.offer, USUAL).await).await;
    let mut paying = Box::pin(xpay(dave, &invoice, 2));
    let (hash, held) = tokio::select! {
        outcome = &mut paying => panic!("the payment was not held: {outcome:?}"),
        held = accepted(net) => held,
    };
    net.network.clients()[0].cancel(hash, &held.payment_request).await.unwrap();
    for outcome in [paying.await, xpay(dave, &invoice, 2).await] {
        // xpay describes each attempt, and uses these words only for invalid_onion_blinding.
        let error = outcome.unwrap_err();
        let blinded = error.matches("inside the blinded path").count();
        assert!(
            blinded > 0 && blinded == error.matches("We got").count() && !error.contains("Unexpected"),
            "{error}"
        );
    }
    assert_eq!(net.network.wait_state(hash, InvoiceState::Canceled).await.amount_received_msat, 0);
}

pub async fn claim_on_chain(net: &mut OfferNetwork, offer: &Offer, front: &str) {
    net.network.step(&format!("the hub stops while {front} holds a blinded HTLC, which is then settled"));
    net.receive_through(Some(front)).await;
    net.network.set_auto_settle(false).await;
    let purchase = Purchase { amount_msat: Some(HTLC_MAX_MSAT * 2 / 3), ..USUAL };
    let (wallet, text) = (Arc::clone(&net.near), offer.offer.clone());
    let mut paying = tokio::spawn(async move { wallet.pay(&text, purchase).await });
    let (hash, held) = tokio::select! {
        outcome = &mut paying => panic!("the payment was not held: {outcome:?}"),
        held = accepted(net) => held,
    };
    let expiry = held.htlcs.iter().map(|htlc| htlc.incoming_expiry).min().unwrap();
    net.network.payers[0].stop().await;
    net.network.clients()[0].settle(hash).await.unwrap();

    net.network.step("the channel is force-closed in time");
    if front == "alice" {
        assert!(net.network.mine_to_force_close(hash, expiry).await, "no protective force-close");
    } else {
        let carol = &net.network.cln_fronts[0].client;
        let is_answered =
            || async { json!(carol.channels().await).to_string().contains("SENT_REMOVE_HTLC").then_some(()) };
        wait_until("CLN has the preimage", is_answered).await;
        net.network.mine_to(expiry - 17).await;
    }
    net.network.wait_mempool().await;
    net.mine(1).await;
    net.network.payers[0].restart().await;

    net.network.step("the HTLC is claimed on chain, and the payer learns the preimage");
    let look_up = || async { net.network.clients()[0].invoice(hash).await.unwrap().unwrap() };
    let is_done =
        || async { (paying.is_finished() && look_up().await.state() == InvoiceState::Settled).then_some(()) };
    while until("the payment is settled", BLOCK_INTERVAL, is_done).await.is_err() {
        let height = net.network.chain.height().await.unwrap();
        assert!(
            height < u64::from(expiry) + 20,
            "payer finished: {}, {:?}",
            paying.is_finished(),
            look_up().await
        );
        net.mine(1).await;
    }
    let (payer, outcome) = (Customer::Ldk(Arc::clone(&net.near)), paying.await.unwrap().map(|_| hash));
    let invoice = net.assert_paid(&payer, offer, purchase, outcome).await;
    assert!(invoice.htlcs.iter().all(|htlc| htlc.on_chain), "{invoice:?}");
}
