//! An offer's expiry and quantity, and the causes that the cluster gives when it gets no payable invoice.

use super::customer::{fetch_invoice, xpay};
use super::discounts::fetch_for_lnd;
use super::receiving::USUAL;
use super::{OfferNetwork, PRICE_MSAT};
use crate::network::wallet::Purchase;
use crate::network::{Backend, SendPayment};
use mux_proto::mux::v1::{CreateOfferRequest, FetchInvoiceRequest, FetchInvoiceResponse, Offer, OfferState};
use serde_json::{Value, json};

scenario!([cln_26_12]: an_invoice_ends_with_its_offer_and_each_refusal_names_its_cause);
async fn an_invoice_ends_with_its_offer_and_each_refusal_names_its_cause(backend: Backend) {
    let net = OfferNetwork::start(backend).await;
    Box::pin(xpay_needs_an_offer_without_a_quantity(&net)).await;
    Box::pin(cln_refuses_a_request(&net)).await;
    Box::pin(ldk_has_long_paths(&net)).await;
    Box::pin(an_offer_expires(&net)).await;
    net.end().await;
}

async fn xpay_needs_an_offer_without_a_quantity(net: &OfferNetwork) {
    net.network.step("xpay pays an offer like the manual's, and refuses one that `muxcli` warns about");
    let dave = &net.clns[0].client;
    let description = "coffee".to_owned();
    let plain =
        net.create(CreateOfferRequest { amount_msat: PRICE_MSAT, description, ..Default::default() }).await;
    let outcome = xpay(dave, &json!(plain.offer), 20).await;
    Box::pin(net.assert_paid(&net.customers()[0], &plain, Purchase::default(), outcome)).await;

    let add = ["--json", "offer", "add", "1000sat", "--description", "coffee", "--max-quantity", "5"];
    let output = net.network.cluster.muxcli(0, &add).await.unwrap();
    assert!(output.done() && output.err.contains("xpay"), "{output:?}");
    let added: Value = serde_json::from_str(&output.out).unwrap();
    let refusal = xpay(dave, &added["offer"], 20).await.unwrap_err();
    assert!(refusal.contains("quantity parameter required"), "{refusal}");
}

/// Returns the reason why `FetchInvoice` fails.
async fn refused_fetch(net: &OfferNetwork, offer: String, payer_note: String) -> String {
    let request = FetchInvoiceRequest { offer, payer_note, timeout_seconds: 25, ..Default::default() };
    let fetched: Result<FetchInvoiceResponse, _> =
        net.clients[0].call("/mux.v1.OfferService/FetchInvoice", request).await;
    let status = fetched.unwrap_err();
    assert_eq!(status.code(), tonic::Code::FailedPrecondition, "{status}");
    status.message().to_owned()
}

async fn cln_refuses_a_request(net: &OfferNetwork) {
    net.network.step("the cluster reports why dave refuses its request");
    let dave = &net.clns[0].client;
    let offer = dave.call("offer", json!({ "amount": "1000sat", "description": "sold out" })).await;
    dave.call("disableoffer", json!({ "offer_id": offer["offer_id"] })).await;
    let reason = refused_fetch(net, offer["bolt12"].as_str().unwrap().to_owned(), String::new()).await;
    assert!(reason.contains("lnr1…: Offer no longer available"), "{reason}");
}

async fn ldk_has_long_paths(net: &OfferNetwork) {
    net.network.step("the cluster reports that a long note makes LDK's paths too long for LND");
    let reason = refused_fetch(net, net.near.offer(PRICE_MSAT), "x".repeat(512)).await;
    assert!(reason.contains("LND reads at most") && reason.contains("shorten the note"), "{reason}");
}

async fn an_offer_expires(net: &OfferNetwork) {
    net.network.step("an invoice states its offer's expiry, and a payer that ignores it is refused");
    net.receive_through(Some("alice")).await;
    // The hub cannot pay over a path that starts at itself.
    for at in 0..net.admins.len() {
        net.wait_for("the payment paths start at the front nodes", async || {
            let output = net.network.cluster.muxcli(at, &["--json", "hints"]).await.unwrap();
            let hints: Value = serde_json::from_str(&output.out).map_err(|_| output.err)?;
            let fits = hints["front_nodes"].as_array().unwrap().iter().all(|node| node["hops"] != 2);
            fits.then_some(()).ok_or(output.out)
        })
        .await;
    }
    let offer = net.create(CreateOfferRequest { expiry_seconds: 25, ..Default::default() }).await;
    // Both payment requests claim an expiry of ten minutes.
    let (early, late) = (fetch_for_lnd(net, &offer).await, fetch_for_lnd(net, &offer).await);
    let payment = net.hub().client.pay(SendPayment::for_request(early)).await.unwrap();
    assert!(payment.succeeded(), "{payment:?}");
    assert_eq!(invoice_end_s(net, &offer).await * 1_000, offer.expires_at_ms);

    net.wait_offer("the offer has expired", &offer, |seen| seen.state() == OfferState::Expired).await;
    let payment = net.hub().client.pay(SendPayment::for_request(late)).await.unwrap();
    assert!(!payment.succeeded(), "{payment:?}");
}

/// Lets dave fetch an invoice, and returns its expiry as CLN reads it.
async fn invoice_end_s(net: &OfferNetwork, offer: &Offer) -> u64 {
    let dave = &net.clns[0].client;
    let invoice = net.expect("dave gets an invoice", fetch_invoice(dave, &offer.offer, USUAL).await).await;
    let decoded = dave.call("decode", json!({ "string": invoice })).await;
    decoded["invoice_created_at"].as_u64().unwrap() + decoded["invoice_relative_expiry"].as_u64().unwrap()
}
