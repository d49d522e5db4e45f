//! Tests `muxcli decommission`.

use super::ledger::{begin_sending, receive, send, start};
use super::server::{Server, front_node, pays};
use super::{assert_stderr, muxcli, succeeded, text};
use mux_proto::mux::v1::AddInvoiceRequest;
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::applications::ApplicationCommand;
use mux_raft::machine::command::{Command, FinalOutcome};
use mux_raft::machine::{DeadLetter, DeliveryCursor, State};
use mux_raft::types::PaymentHash;
use serde_json::Value;
use std::collections::BTreeSet;

/// The id of a cluster's first webhook.
const WEBHOOK: u64 = 1;

/// Asserts the kinds of unfinished work, and the exit code that follows from them.
async fn assert_unfinished(server: &Server, expected: &[&str]) {
    let output = muxcli(server, &["decommission", "check", "--json"]).await;
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let kinds: Vec<_> =
        report["unfinished"].as_array().unwrap().iter().map(|work| work["kind"].as_str().unwrap()).collect();
    assert_eq!(kinds, expected);
    assert_eq!(output.status.code(), Some(i32::from(!expected.is_empty())));
}

fn disable(server: &Server, numbers: &[u8]) {
    for number in numbers {
        server.run(Command::SetFrontNodeDisabled { node: front_node(*number), disabled: true });
    }
}

/// Adds a webhook. The test server has no dispatcher, so it sends no request.
async fn add_webhook(server: &Server) {
    succeeded(muxcli(server, &["webhook", "add", "http://127.0.0.1/", "--payments"]).await);
}

#[tokio::test]
async fn the_check_fails_until_every_invoice_and_htlc_has_ended() {
    let server = Server::start().await;
    assert_unfinished(&server, &["enabled-front-nodes"]).await;
    let (open, accepted) = (server.add(1_000).await, server.add_and_pay().await);
    disable(&server, &[1]);
    assert_unfinished(&server, &["open-invoices", "accepted-invoices", "unresolved-htlcs"]).await;
    let report = text(&muxcli(&server, &["decommission", "check"]).await.stdout);
    assert!(report.starts_with("Open invoices: 1.\n  Wait until they are paid or expire"), "{report}");

    succeeded(muxcli(&server, &["invoice", "cancel", &hex::encode(&open.hash)]).await);
    succeeded(muxcli(&server, &["invoice", "settle", &hex::encode(&accepted.hash)]).await);
    assert_unfinished(&server, &["unresolved-htlcs"]).await;
    server.finish(1, 1, FinalOutcome::Settled);
    assert_unfinished(&server, &[]).await;
}

#[tokio::test]
async fn the_check_waits_for_dead_letters_but_not_for_events_that_webhooks_do_not_receive() {
    let server = Server::start().await;
    add_webhook(&server).await;
    let invoice = server.add(1_000).await;
    disable(&server, &[1]);
    assert_unfinished(&server, &["open-invoices", "webhook-events"]).await;

    let sequence = server.consensus.state().read(|state| state.receiving.event_sequence());
    let hash = PaymentHash::try_from(&invoice.hash[..]).unwrap();
    let dead = vec![DeadLetter { sequence, hash, attempts: 1, error: "HTTP 500".into(), time_ms: 0 }];
    server.run(Command::NoteDeliveries { id: WEBHOOK, told: DeliveryCursor::all_until(sequence), dead });
    assert_unfinished(&server, &["open-invoices", "dead-letters"]).await;

    server.run(Command::RemoveDeadLetter { id: WEBHOOK, sequence });
    server.deliver(1, 1, &invoice.payment_request, 500, 1_000);
    assert!(server.consensus.state().read(|state| state.receiving.event_sequence()) > sequence);
    assert_unfinished(&server, &["open-invoices", "unresolved-htlcs"]).await;
}

#[tokio::test]
async fn the_check_fails_until_an_outgoing_payment_has_ended_and_its_events_are_delivered() {
    let server = start().await;
    add_webhook(&server).await;
    let end = begin_sending(&server, 1, false);
    disable(&server, &[1, 2]);
    assert_unfinished(&server, &["payments-in-flight", "webhook-events"]).await;
    server.run(end);
    assert_unfinished(&server, &["webhook-events"]).await;
    let told = DeliveryCursor::all_until(server.consensus.state().read(State::payment_sequence));
    let delivered = ApplicationCommand::NotePaymentDeliveries { id: WEBHOOK, told, dead: Vec::new() };
    server.run(Command::Application(Box::new(delivered)));
    assert_unfinished(&server, &[]).await;
}

#[tokio::test]
async fn the_export_has_the_preimages_and_succeeds_only_without_front_nodes_and_unfinished_work() {
    let server = start().await;
    receive(&server, 1, "tea \"for two\"").await;
    send(&server, 1, false);
    disable(&server, &[1, 2]);
    let file = server.files.dir.join("records.jsonl");
    let export = ["decommission", "export", "--output", file.to_str().unwrap()];
    let refused = muxcli(&server, &export).await;
    assert_eq!(refused.status.code(), Some(1));
    assert_stderr(&refused, "the cluster has unfinished work");

    server.finish(2, 1, FinalOutcome::Settled);
    succeeded(muxcli(&server, &["front-node", "remove", "n1"]).await);
    let refused = muxcli(&server, &export).await;
    assert_eq!(refused.status.code(), Some(1));
    assert_stderr(&refused, "until you remove these front nodes: n2");

    succeeded(muxcli(&server, &["front-node", "remove", "n2"]).await);
    assert_stderr(&succeeded(muxcli(&server, &export).await), "the records are final");
    let written = std::fs::read_to_string(&file).unwrap();
    assert_eq!(text(&succeeded(muxcli(&server, &["decommission", "export"]).await).stdout), written);
    let records: Vec<Value> = written.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(records.len(), 2);
    assert_eq!(records[0]["description"], "tea \"for two\"");
    for (record, (kind, state)) in records.iter().zip([("invoice", "settled"), ("payment", "succeeded")]) {
        let bytes = |field: &str| hex::decode(record[field].as_str().unwrap()).unwrap();
        assert!(record["kind"] == kind && record["state"] == state, "{record}");
        assert!(pays(&bytes("preimage"), &bytes("hash")), "{record}");
    }
}

#[tokio::test]
async fn a_node_that_was_removed_by_force_keeps_the_export_from_succeeding() {
    let server = start().await;
    receive(&server, 1, "").await;
    for alias in ["n1", "n2"] {
        succeeded(muxcli(&server, &["front-node", "remove", alias, "--force"]).await);
    }
    assert_unfinished(&server, &["unresolved-htlcs"]).await;
    assert_eq!(muxcli(&server, &["decommission", "export"]).await.status.code(), Some(1));
}

#[tokio::test]
async fn an_export_of_several_pages_has_each_record_once() {
    const EACH: usize = 260;
    let server = start().await;
    let mut invoices = server.invoices().await;
    for number in 0..EACH {
        invoices.add_invoice(AddInvoiceRequest { amount_msat: 1_000, ..Default::default() }).await.unwrap();
        send(&server, number as u64, false);
    }
    let output = muxcli(&server, &["decommission", "export"]).await;
    assert_stderr(&output, &format!("invoices: {EACH}, outgoing payments: {EACH}"));
    assert_eq!(text(&output.stdout).lines().collect::<BTreeSet<_>>().len(), 2 * EACH);
}
