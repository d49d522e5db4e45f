//! Alice gives an inbound discount. CLN ignores it, and an LND payer deducts it from the fee of the blinded path.

use super::customer::fetch_invoice;
use super::receiving::{USUAL, check_books};
use super::setup::HINT_FEE_MSAT;
use super::{OfferNetwork, PRICE_MSAT};
use crate::network::discounts::{GET_CHAN_INFO, announce, reports_the_permission};
use crate::network::{PERMISSIONS, SendPayment};
use mux_proto::mux::v1::{InvoiceState, Offer};
use mux_raft::types::{Msat, PaymentHash};
use muxd_lightning::blinding::{BlindedHop, BlindedInvoice, PaymentPath};
use muxd_lightning::keys::Network;
use muxd_lightning::wrapper::wrap;
use secp256k1::PublicKey;
use serde_json::{Value, json};

fn bytes(value: &Value) -> Vec<u8> {
    hex::decode(value.as_str().unwrap()).unwrap()
}

/// Converts a payment path from CLN's `decode`.
fn payment_path(path: &Value) -> PaymentPath {
    let key = |value: &Value| PublicKey::from_slice(&bytes(value)).unwrap();
    let number = |name: &str| path["payinfo"][name].as_u64().unwrap();
    let hop = |hop: &Value| BlindedHop {
        node_id: key(&hop["blinded_node_id"]),
        encrypted_data: bytes(&hop["encrypted_recipient_data"]),
    };
    PaymentPath {
        first_node: key(&path["first_node_id"]),
        path_key: key(&path["first_path_key"]),
        hops: path["path"].as_array().unwrap().iter().map(hop).collect(),
        fee_base_msat: number("fee_base_msat").try_into().unwrap(),
        fee_ppm: number("fee_proportional_millionths").try_into().unwrap(),
        cltv_delta: number("cltv_expiry_delta").try_into().unwrap(),
        htlc_min_msat: number("htlc_minimum_msat"),
        htlc_max_msat: number("htlc_maximum_msat"),
    }
}

/// Lets dave fetch an invoice whose path starts at alice, and returns it as a payment request that LND can pay.
pub async fn fetch_for_lnd(net: &OfferNetwork, offer: &Offer) -> String {
    let dave = &net.clns[0].client;
    // A payer deducts only the discount of a path's first node.
    let decoded = net
        .wait_for("the payment path starts at alice", async || {
            let invoice = fetch_invoice(dave, &offer.offer, USUAL).await?;
            let decoded = dave.call("decode", json!({ "string": invoice })).await;
            let fits = decoded["invoice_paths"][0]["first_node_id"] == net.front("alice").pubkey;
            if fits { Ok(decoded) } else { Err(decoded.to_string()) }
        })
        .await;
    let invoice = BlindedInvoice {
        hash: PaymentHash(bytes(&decoded["invoice_payment_hash"]).try_into().unwrap()),
        amount_msat: Msat(PRICE_MSAT),
        created_at_s: decoded["invoice_created_at"].as_u64().unwrap(),
        expiry_s: 600,
        paths: vec![payment_path(&decoded["invoice_paths"][0])],
        allows_mpp: false,
    };
    wrap(&invoice, Network::Regtest, "", &mut rand::rng()).unwrap()
}

pub async fn through_alice(net: &OfferNetwork) {
    let (network, alice) = (&net.network, &net.network.fronts[0]);
    network.bake(alice, &[PERMISSIONS, &[GET_CHAN_INFO]].concat()).await;
    network.wait_output("status", |status| !reports_the_permission(status)).await;
    net.wait_front_nodes().await;
    let starts_at_front_nodes =
        |hints: &Value| hints["front_nodes"].as_array().unwrap().iter().all(|node| node["hops"] != 2);
    network.wait_output("hints", starts_at_front_nodes).await;
    let (before_msat, offer) = (net.fronts_balance_msat().await, net.open_offer(&[]).await);
    net.receive_through(Some("alice")).await;

    let mut fees_msat = u64::from(HINT_FEE_MSAT);
    // 33 ppm of the amount and the path's fee are 660.05 msat.
    for (base_msat, rate_ppm, fee_msat) in [(-1, 0, 1_500), (-100, -33, 741), (-10_000, 0, 0)] {
        network.step(&format!("LND pays the whole amount and a fee of {fee_msat} msat"));
        announce(net.hub(), alice, base_msat, rate_ppm).await;
        let request = SendPayment::for_request(fetch_for_lnd(net, &offer).await);
        let payment = net.hub().client.pay(request).await.unwrap();
        assert!(payment.succeeded(), "{payment:?}");
        let settled = network.wait_state(payment.hash(), InvoiceState::Settled).await;
        let amounts = (settled.amount_received_msat, settled.htlcs[0].incoming_amount_msat);
        assert_eq!(amounts, (PRICE_MSAT, PRICE_MSAT + fee_msat), "{settled:?}");
        fees_msat += fee_msat;
    }
    network.step("CLN pays the whole fee");
    net.buy(&net.customers()[0], &offer, USUAL).await;

    check_books(net, before_msat).await;
    network.step("the ledger equals alice's channel, and has the fees that arrived");
    let file = network.cluster.dir().join("ledger.csv");
    let ledger = network.muxcli(&format!("ledger export --output {}", file.display())).await;
    let totals =
        ledger["front_nodes"].as_array().unwrap().iter().find(|row| row["front_node"] == "alice").unwrap();
    let gained_msat = net.fronts_balance_msat().await - before_msat;
    let booked = (totals["net_msat"].as_u64(), totals["hint_fee_msat"].as_u64());
    assert_eq!(booked, (Some(gained_msat), Some(fees_msat)), "{ledger:#}");
}
