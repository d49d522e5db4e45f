//! The cluster pays the offers of its customers through alice.

use super::customer::Customer;
use super::{OfferNetwork, PRICE_MSAT};
use crate::network::payouts::{Order, paid, payments, succeeded};
use mux_proto::lnrpc::PaymentFailureReason;
use mux_proto::mux::v1::{FetchInvoiceRequest, FetchInvoiceResponse};
use std::sync::Arc;

/// Fetches an invoice at one replica, and returns the request that an LND application would make of it.
async fn fetch(net: &OfferNetwork, at: usize, offer: &str) -> Order {
    let request = FetchInvoiceRequest {
        offer: offer.to_owned(),
        payer_note: "withdrawal 7".to_owned(),
        timeout_seconds: 25,
        ..Default::default()
    };
    let fetched = net.clients[at].call("/mux.v1.OfferService/FetchInvoice", request).await;
    let fetched: FetchInvoiceResponse = net.expect(&format!("an invoice arrives for {offer}"), fetched).await;
    assert!(fetched.amount_msat == PRICE_MSAT && fetched.invoice.starts_with("lni1"), "{fetched:?}");
    let order = Order::of(fetched.payment_request);
    assert_eq!(order.hash, hex::encode(fetched.hash));
    order
}

/// Pays an order, and asserts that no replica pays it again.
async fn pay_once(net: &OfferNetwork, order: &Order) {
    let payment = net.expect("the payment ends", order.send(&net.clients[0]).await).await;
    assert!(
        succeeded(&payment),
        "{payment:?}\nat alice: {:?}",
        order.track(&net.network.fronts[0].client).await
    );
    assert!(payment.value_msat == PRICE_MSAT.cast_signed() && payment.fee_msat > 0, "{payment:?}");
    for client in &net.clients {
        let refused = order.send(client).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::AlreadyExists, "{refused}");
    }
}

/// Asserts the number of payments that a receiver has, and that the cluster's records equal alice's.
async fn assert_received(net: &OfferNetwork, receiver: &Customer, count: usize) {
    net.wait_for(&format!("{receiver} has {count} payments"), async || {
        let amounts = receiver.received_msat().await;
        let fits = amounts.len() == count && amounts.iter().all(|msat| *msat >= PRICE_MSAT);
        fits.then_some(()).ok_or_else(|| format!("{amounts:?}"))
    })
    .await;
    assert_eq!(paid(payments(&net.clients[0]).await), paid(payments(&net.network.fronts[0].client).await));
}

pub async fn each_receiver(net: &OfferNetwork) {
    for receiver in &net.customers() {
        net.network.step(&format!("each replica fetches an invoice from {receiver}, which is paid once"));
        let offer = receiver.offer(PRICE_MSAT).await;
        for at in 0..net.clients.len() {
            let order = fetch(net, at, &offer).await;
            assert_received(net, receiver, at).await;
            pay_once(net, &order).await;
        }
        assert_received(net, receiver, net.clients.len()).await;
    }
}

pub async fn with_muxcli(net: &OfferNetwork) {
    net.network.step("`muxcli pay` fetches and pays");
    let receiver = net.customers().remove(0);
    let before = receiver.received_msat().await.len();
    let output = net.muxcli(true, &["pay", &receiver.offer(PRICE_MSAT).await, "--yes"]).await;
    assert!(output.done(), "{output:?}");
    assert_received(net, &receiver, before + 1).await;
}

/// LND ends a payment after a failure in a path of two hops, so the cluster must move on to the next path.
pub async fn after_a_failed_path(net: &OfferNetwork) {
    net.network.step("the receiver has two paths, and the one that LND chooses fails");
    net.open(net.hub(), &net.far, true).await;
    net.far.wait_channels(2).await;
    net.hub().channel_with(&net.far).await;
    let before = net.far.received_msat().len();
    net.far.break_next_channel();
    pay_once(net, &fetch(net, 1, &net.far.offer(PRICE_MSAT)).await).await;
    assert_received(net, &Customer::Ldk(Arc::clone(&net.far)), before + 1).await;
}

pub async fn beyond_the_budget(net: &OfferNetwork) {
    net.network.step("a fetched invoice is paid only once the budget covers it");
    let set_limit = async |limit: &str| {
        let output = net.muxcli(false, &["budget", "set", "payouts", "--per-payment", limit]).await;
        assert!(output.done(), "{output:?}");
    };
    let order = fetch(net, 0, &net.near.offer(PRICE_MSAT)).await;
    set_limit("20000sat").await;
    let payment = order.send(&net.clients[0]).await.unwrap();
    assert_eq!(
        payment.failure_reason(),
        PaymentFailureReason::FailureReasonInsufficientBalance,
        "{payment:?}"
    );
    let at_alice = payments(&net.network.fronts[0].client).await;
    assert_eq!(at_alice.iter().find(|payment| payment.payment_hash == order.hash), None);
    set_limit("20001sat").await;
    pay_once(net, &order).await;
}
