//! A splice, which changes the scid of the channel between the CLN payer and the CLN front node.

use super::super::{Backend, payments::hash_of, proxy, wait_until};
use super::setup::MixedNetwork;
use mux_proto::mux::v1::{AddInvoiceResponse, InvoiceState};
use muxd_cln::Scid;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

/// Waits until both peers have the channel in this state, and returns carol's entry.
async fn channel(net: &MixedNetwork, state: &str) -> Value {
    let is_reached = || async {
        let (at_carol, at_dave) = (net.carol.client.channels().await, net.dave.client.channels().await);
        at_dave.iter().find(|one| one["peer_id"] == net.carol.pubkey && one["state"] == state)?;
        at_carol.into_iter().find(|one| one["peer_id"] == net.dave.pubkey && one["state"] == state)
    };
    wait_until(&format!("the channel is {state}"), is_reached).await
}

/// Makes dave pay, and waits until the cluster holds the payment.
async fn hold(net: &MixedNetwork, invoice: &AddInvoiceResponse) -> JoinHandle<Value> {
    let (dave, pay) = (net.dave.client.clone(), json!({ "invstring": invoice.payment_request }));
    let paying = tokio::spawn(async move { dave.call("xpay", pay).await });
    net.network.wait_state(hash_of(invoice), InvoiceState::Accepted).await;
    paying
}

/// Settles a held payment, and returns the channel id in its only circuit key.
async fn settle(net: &MixedNetwork, invoice: &AddInvoiceResponse, paying: JoinHandle<Value>) -> u64 {
    net.network.clients()[0].settle(hash_of(invoice)).await.unwrap();
    assert_eq!(paying.await.unwrap()["failed_parts"], 0);
    let htlcs = net.wait_settled(invoice).await.htlcs;
    assert_eq!(htlcs.len(), 1, "{htlcs:?}");
    htlcs[0].chan_id
}

async fn pay(net: &MixedNetwork, invoice: &AddInvoiceResponse) -> u64 {
    settle(net, invoice, hold(net, invoice).await).await
}

scenario!([cln_26_12]: payments_keep_their_channel_before_during_and_after_a_splice);
async fn payments_keep_their_channel_before_during_and_after_a_splice(backend: Backend) {
    let mut net = MixedNetwork::start(backend).await;
    net.network.set_auto_settle(false).await;
    net.network.muxcli("front-node disable alice").await;
    let before = channel(&net, "CHANNELD_NORMAL").await;
    let Scid(chan_id) = serde_json::from_value(before["short_channel_id"].clone()).unwrap();
    assert_eq!(pay(&net, &net.invoice(1_000).await).await, chan_id);
    let (early, held) = (net.invoice(2_000).await, net.invoice(50_000).await);
    let paying = hold(&net, &held).await;

    net.network.step("a payment arrives while the splice is unconfirmed");
    net.dave.client.call("splicein", json!({ "channel": before["channel_id"], "amount": "1000000" })).await;
    channel(&net, "CHANNELD_AWAITING_SPLICE").await;
    assert_eq!(pay(&net, &net.invoice(3_000).await).await, chan_id);

    net.network.step("the splice confirms, and an earlier invoice is paid");
    net.network.wait_mempool().await;
    net.mine(6).await;
    assert_ne!(channel(&net, "CHANNELD_NORMAL").await["short_channel_id"], before["short_channel_id"]);
    assert_eq!(pay(&net, &early).await, chan_id);

    net.network.step("a new proxy gets the held HTLC under its old scid, and a new one under the new scid");
    net.proxy.restart().await.unwrap();
    proxy::wait_attached(&net.proxy).await;
    assert_eq!(pay(&net, &net.invoice(4_000).await).await, chan_id);
    assert_eq!(settle(&net, &held, paying).await, chan_id);
    net.network.check_books(Some(&net.carol)).await;
    net.end().await;
}
