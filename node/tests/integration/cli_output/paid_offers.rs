//! Tests that a paid BOLT 12 offer is an ordinary invoice in every output, and that the payer's note stays text.

use super::server::{Server, ServerOptions, front_node, pays, soon};
use super::{muxcli, succeeded, text};
use crate::api_calls::webhooks::{receiver, webhooks};
use bytes::Bytes;
use lightning_invoice::Bolt11Invoice;
use mux_proto::lnrpc;
use mux_proto::mux::v1::{AddInvoiceRequest, AddWebhookRequest, ListInvoicesRequest, RedeliverEventRequest};
use mux_raft::machine::applications::ApplicationCommand;
use mux_raft::machine::applications::offers::{OfferId, OfferPayment, OfferRecord};
use mux_raft::machine::command::FinalOutcome;
use mux_raft::machine::model::parts::PayerNotes;
use mux_raft::machine::{Command, Reply};
use mux_raft::types::{Msat, NodePubkey};
use serde_json::{Value, json};

const OFFER: OfferId = OfferId([0xab; 32]);
const NOTE: &str = "=1+1\n\u{1b}[2Jthanks";

fn details() -> Value {
    json!({ "offer_id": OFFER.to_string(), "quantity": 3, "payer_key": "02".repeat(33), "payer_note": NOTE })
}

/// Starts a server on which one part for three items has ended. Also returns the payment hash.
async fn start(part_msat: u64, outcome: FinalOutcome) -> (Server, Bytes) {
    let server = Server::start_with(ServerOptions { auto_settle: true, ..ServerOptions::default() }).await;
    let record = OfferRecord {
        id: OFFER,
        nonce: [1; 12],
        owner: None,
        encoded: Vec::new(),
        amount_msat: Msat(1_000),
        description: "Tea".into(),
        expires_at_ms: None,
        quantity_max: Some(5),
        front_nodes: vec![front_node(1)],
    };
    assert_eq!(server.run(Command::Application(Box::new(ApplicationCommand::PutOffer(record)))), Reply::Done);
    let request = AddInvoiceRequest { amount_msat: 3_000, stateless: true, ..Default::default() };
    let made = server.invoices().await.add_invoice(request).await.unwrap().into_inner();
    let payment =
        OfferPayment { offer: OFFER, quantity: Some(3), payer_key: NodePubkey([2; 33]), note: NOTE.into() };
    let parts = vec![server.part(1, &made.payment_request, part_msat, 3_000)];
    let notes = vec![PayerNotes { offer_payment: Some(payment), ..PayerNotes::default() }];
    server.run(Command::for_htlcs(front_node(1), 1, parts, notes));
    server.finish(1, 1, outcome);
    (server, made.hash)
}

async fn look_up(server: &Server, hash: &Bytes) -> lnrpc::Invoice {
    let request = lnrpc::PaymentHash { r_hash: hash.clone(), ..Default::default() };
    server.lightning().await.lookup_invoice(request).await.unwrap().into_inner()
}

async fn printed(server: &Server, arguments: &[&str]) -> String {
    text(&succeeded(muxcli(server, arguments).await).stdout)
}

fn parse(json: &str) -> Value {
    serde_json::from_str(json).unwrap()
}

#[tokio::test]
async fn invoices_events_and_exports_name_the_offer() {
    let (server, hash) = start(3_000, FinalOutcome::Settled).await;
    let hash = hex::encode(hash);
    let shown = parse(&printed(&server, &["invoice", "show", &hash, "--json"]).await);
    assert_eq!(shown["offer"], details());
    assert_eq!(json!([shown["description"], shown["payment_request"]]), json!(["Tea", ""]));
    let shown = printed(&server, &["invoice", "show", &hash]).await;
    let has_note = |line: &str| line.starts_with("Payer's note") && line.ends_with("thanks");
    assert!(shown.lines().any(has_note) && !shown.contains('\u{1b}'), "{shown:?}");

    let events = printed(&server, &["invoice", "watch", &hash, "--json"]).await;
    assert!(events.contains("settled"), "{events}");
    assert!(events.lines().all(|line| parse(line)["offer"] == details()), "{events}");
    for topic in ["invoice", "ledger"] {
        let csv = printed(&server, &[topic, "export"]).await;
        assert!(csv.contains(&format!("\"{OFFER}\",3,\"'=1+1\n'")), "{csv:?}");
    }
    let row = parse(&printed(&server, &["ledger", "export", "--format", "jsonl"]).await);
    assert_eq!(json!([row["description"], row["quantity"], row["payer_note"]]), json!(["Tea", 3, NOTE]));
    for (search, count) in [("abababab", 1), ("Thanks", 1), ("coffee", 0)] {
        let request = ListInvoicesRequest { search: search.into(), ..Default::default() };
        let page = server.invoices().await.list_invoices(request).await.unwrap().into_inner();
        assert_eq!(page.invoices.len(), count, "{search}");
    }
}

#[tokio::test]
async fn applications_of_lnd_and_lnmux_and_webhooks_see_a_settled_invoice() {
    let (server, hash) = start(3_000, FinalOutcome::Settled).await;
    let found = look_up(&server, &hash).await;
    assert_eq!((found.state(), found.memo.as_str()), (lnrpc::invoice::InvoiceState::Settled, "Tea"));
    assert!(pays(&found.r_preimage, &hash) && found.htlcs[0].custom_records.is_empty());
    assert_eq!(parse(&text(&found.htlcs[0].custom_channel_data))["offer"], details());
    let detail = found.bolt12_detail.unwrap();
    assert_eq!((&*detail.offer_hash, detail.quantity, &*detail.payer_note), (&OFFER.0[..], 3, NOTE));
    let decoded: Bolt11Invoice = found.payment_request.parse().unwrap();
    assert_eq!(decoded.amount_milli_satoshis(), Some(3_000));
    assert_eq!(decoded.description().to_string(), "Tea");

    let request = mux_proto::lnmux::ListInvoicesRequest::default();
    let listed = server.lnmux().await.list_invoices(request).await.unwrap().into_inner();
    assert!(pays(&listed.invoice[0].preimage, &hash));

    let (mut api, (url, mut got)) = (webhooks(&server).await, receiver().await);
    api.add_webhook(AddWebhookRequest { url, ..Default::default() }).await.unwrap();
    api.redeliver_event(RedeliverEventRequest { id: 1, sequence: 1, payment: false }).await.unwrap();
    assert!(soon(got.recv()).await.unwrap().contains(&format!("\"offer\":{}", details())));
}

#[tokio::test]
async fn the_payment_request_of_an_open_invoice_pays_it_once_and_keeps_its_offer() {
    let (server, hash) = start(1_000, FinalOutcome::FailedByLnd).await;
    let open = look_up(&server, &hash).await;
    assert!(open.state() == lnrpc::invoice::InvoiceState::Open && open.r_preimage.is_empty());
    for (htlc_id, amount_msat) in [(2, 1_000), (3, 3_000), (4, 3_000)] {
        server.deliver(1, htlc_id, &open.payment_request, amount_msat, amount_msat);
    }
    server.finish(1, 3, FinalOutcome::Settled);
    let paid = server.get(&hash).await;
    assert_eq!((paid.amount_received_msat, paid.htlcs.len()), (3_000, 1));
    assert_eq!(paid.offer.unwrap().payer_note, NOTE);
}
