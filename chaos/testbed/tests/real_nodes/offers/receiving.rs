//! Customers pay the offers of a healthy cluster.

use super::customer::{Customer, Outcome};
use super::setup::{HINT_FEE_MSAT, HTLC_MAX_MSAT};
use super::{OfferNetwork, PRICE_MSAT};
use crate::network::payments::front_nodes_of;
use crate::network::wallet::Purchase;
use futures::future::join_all;
use mux_proto::lnrpc;
use mux_proto::mux::v1::{CreateOfferRequest, HtlcInfo, Invoice, InvoiceState, Offer, OfferState};
use std::collections::BTreeSet;

/// A payment of an offer that has no amount.
pub const USUAL: Purchase<'static> = Purchase { amount_msat: Some(PRICE_MSAT), quantity: None, note: None };

fn settled_htlcs(invoice: &Invoice) -> impl Iterator<Item = &HtlcInfo> {
    invoice.htlcs.iter().filter(|htlc| htlc.verdict == "settle")
}

impl OfferNetwork {
    /// Pays an offer, and returns the settled invoice.
    pub async fn buy(&self, customer: &Customer, offer: &Offer, purchase: Purchase<'_>) -> Invoice {
        let outcome = customer.pay(&offer.offer, purchase).await;
        Box::pin(self.assert_paid(customer, offer, purchase, outcome)).await
    }

    /// Asserts that a payment succeeded with the front nodes' fees, and that both APIs show it.
    pub async fn assert_paid(
        &self,
        customer: &Customer,
        offer: &Offer,
        purchase: Purchase<'_>,
        outcome: Outcome,
    ) -> Invoice {
        let hash = self.expect(&format!("{customer} pays {purchase:?}"), outcome).await;
        let invoice = self.network.wait_state(hash, InvoiceState::Settled).await;
        let context = format!("{customer}: {invoice:?}");
        let amount_msat =
            purchase.amount_msat.unwrap_or_else(|| offer.amount_msat * purchase.quantity.unwrap_or(1));
        assert!(
            invoice.amount_msat == amount_msat && invoice.amount_received_msat >= amount_msat,
            "{context}"
        );
        let paid = invoice.offer.as_ref().expect(&context);
        assert_eq!(
            (&paid.offer_id, paid.quantity, paid.payer_key.len()),
            (&offer.id, purchase.quantity.unwrap_or(0), 33),
            "{context}"
        );
        for htlc in settled_htlcs(&invoice) {
            assert!(
                htlc.incoming_amount_msat >= htlc.outgoing_amount_msat + u64::from(HINT_FEE_MSAT),
                "{context}"
            );
        }
        let request = lnrpc::PaymentHash { r_hash: invoice.hash.clone(), ..Default::default() };
        let as_lnd: lnrpc::Invoice =
            self.admins[0].call("/lnrpc.Lightning/LookupInvoice", request).await.unwrap();
        assert_eq!(
            (as_lnd.state(), as_lnd.value_msat),
            (lnrpc::invoice::InvoiceState::Settled, amount_msat.cast_signed())
        );
        assert!(
            as_lnd.htlcs.iter().flat_map(|htlc| htlc.custom_records.keys()).all(|kind| *kind >= 65_536),
            "{as_lnd:?}"
        );
        invoice
    }
}

pub async fn through_one_node(net: &OfferNetwork, offer: &Offer, front: &str) {
    net.receive_through(Some(front)).await;
    let mut hashes = BTreeSet::new();
    for customer in &net.customers() {
        net.network.step(&format!("{customer} pays three times through {front} only"));
        for _ in 0..3 {
            let invoice = net.buy(customer, offer, USUAL).await;
            let is_at_front = |htlc: &HtlcInfo| hex::encode(&htlc.front_node) == net.front(front).pubkey;
            assert!(invoice.htlcs.iter().all(is_at_front), "{invoice:?}");
            assert!(hashes.insert(invoice.hash.to_vec()), "a hash was used twice: {invoice:?}");
        }
    }
    let peers = net.edge().client.call("/lnrpc.Lightning/ListPeers", ()).await;
    let lnrpc::ListPeersResponse { peers } = peers.unwrap();
    let is_peer = peers.iter().any(|peer| peer.pub_key == net.front(front).pubkey);
    assert!(!is_peer, "{front} has connected to the edge, although the hub relays messages");
    net.receive_through(None).await;
}

pub async fn in_parts(net: &OfferNetwork, offer: &Offer) {
    let large = Purchase { amount_msat: Some(HTLC_MAX_MSAT * 3 / 2 + 7), ..USUAL };
    for customer in &net.customers() {
        net.network.step(&format!("{customer} pays twice in parts across both front nodes"));
        for _ in 0..2 {
            let invoice = net.buy(customer, offer, large).await;
            assert_eq!(front_nodes_of(&invoice), 2, "{invoice:?}");
        }
    }
}

pub async fn with_a_quantity_and_a_note(net: &OfferNetwork) {
    let request = CreateOfferRequest {
        amount_msat: PRICE_MSAT,
        description: "Café".to_owned(),
        quantity_max: 5,
        expiry_seconds: 3_600,
        ..Default::default()
    };
    let offer = net.create(request).await;
    // The limit of 64 bytes falls inside the 22nd character.
    let (long, truncated) = ("€".repeat(100), "€".repeat(21));
    for customer in &net.customers() {
        net.network.step(&format!("{customer} pays for several items, with a short and a long note"));
        for (quantity, note, kept) in [(2, "<b>table 7</b>", "<b>table 7</b>"), (5, &*long, &*truncated)] {
            let purchase = Purchase { amount_msat: None, quantity: Some(quantity), note: Some(note) };
            assert_eq!(net.buy(customer, &offer, purchase).await.offer.unwrap().payer_note, kept);
        }
    }
}

pub async fn only_while_enabled(net: &OfferNetwork, offer: &Offer) {
    net.network.step("a disabled offer gets no invoice until it is enabled again");
    let customers = net.customers();
    net.network.muxcli(&format!("offer disable {}", hex::encode(&offer.id))).await;
    net.wait_offer("the offer is disabled", offer, |seen| seen.state() == OfferState::Disabled).await;
    let outcomes = join_all(customers.iter().map(|customer| customer.pay(&offer.offer, USUAL))).await;
    for (customer, outcome) in customers.iter().zip(outcomes) {
        let refusal = match customer {
            Customer::Cln(..) => "Remote node sent failure message",
            Customer::Ldk(_) => "InvoiceRequestRejected",
        };
        assert!(outcome.as_ref().is_err_and(|error| error.contains(refusal)), "{customer}: {outcome:?}");
    }
    net.network.muxcli(&format!("offer enable {}", offer.offer)).await;
    net.wait_paths(offer, &[]).await;
    for customer in &customers {
        net.buy(customer, offer, USUAL).await;
    }
}

pub async fn check_books(net: &OfferNetwork, before_msat: u64) {
    net.network.step("unpaid replies left no invoice, and the channel balances match the paid ones");
    let invoices = net.network.clients()[0].list_invoices().await.unwrap();
    assert_eq!(invoices.iter().find(|invoice| invoice.state() != InvoiceState::Settled), None);
    let received_msat: u64 =
        invoices.iter().flat_map(settled_htlcs).map(|htlc| htlc.incoming_amount_msat).sum();
    net.wait_for(&format!("the front nodes have gained {received_msat} msat"), async || {
        let gained_msat = net.fronts_balance_msat().await - before_msat;
        (gained_msat == received_msat).then_some(()).ok_or_else(|| format!("{gained_msat} msat"))
    })
    .await;
}
