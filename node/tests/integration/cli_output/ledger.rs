//! Tests the ledger through `muxcli ledger` and its RPCs.

use super::server::{HEIGHT, NOW_MS, Server, ServerOptions, front_node};
use super::{assert_stderr, muxcli, succeeded, text};
use mux_proto::mux::v1::add_invoice_request::What;
use mux_proto::mux::v1::ledger_service_client::LedgerServiceClient;
use mux_proto::mux::v1::{AddInvoiceRequest, ExportLedgerRequest, LedgerFormat};
use mux_raft::machine::command::{ChainTip, Command, FinalOutcome};
use mux_raft::machine::sending::{
    AttemptRequest, AttemptTag, BudgetLimits, NewPayment, Outcome, PaymentOrder, SendingCommand, Success,
};
use mux_raft::types::{Msat, Preimage};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tonic::Code;

const BUDGET: u64 = 77;
const DAY_MS: u64 = 86_400_000;

pub(super) async fn start() -> Server {
    let options = ServerOptions { front_nodes: 2, auto_settle: true, ..ServerOptions::default() };
    let server = Server::start_with(options).await;
    set_budget(&server);
    server
}

fn set_budget(server: &Server) {
    let max = Msat(1 << 40);
    let limits =
        BudgetLimits { payment_max_msat: max, day_max_msat: max, fee_base_msat: Msat(9), fee_ppm: 0 };
    server.run(Command::Sending(Box::new(SendingCommand::SetBudget {
        root_key: BUDGET,
        name: "payouts".into(),
        limits,
    })));
}

/// Overpays an invoice of 1,000 msat with 600 msat and a fee of 7 msat at each front node. Only the first part ends.
pub(super) async fn receive(server: &Server, htlc_id: u64, description: &str) {
    let request = AddInvoiceRequest {
        amount_msat: 1_000,
        what: Some(What::Description(description.into())),
        ..Default::default()
    };
    let invoice = server.invoices().await.add_invoice(request).await.unwrap().into_inner();
    overpay(server, htlc_id, &invoice.payment_request);
}

fn overpay(server: &Server, htlc_id: u64, payment_request: &str) {
    for number in [1, 2] {
        let mut part = server.part(htlc_id, payment_request, 600, 1_200);
        part.incoming_amount_msat = Msat(607);
        server.run(Command::OfferHtlcs { node: front_node(number), session: 1, offers: vec![part] });
    }
    server.finish(1, htlc_id, FinalOutcome::Settled);
}

/// Pays 2,000 msat and a fee of 3 msat through the second front node.
pub(super) fn send(server: &Server, number: u64, is_foreign: bool) {
    server.run(begin_sending(server, number, is_foreign));
}

/// Starts the payment of [`send`], and returns the command that ends it.
pub(super) fn begin_sending(server: &Server, number: u64, is_foreign: bool) -> Command {
    let preimage = Preimage(number.to_be_bytes().repeat(4).try_into().unwrap());
    let (hash, tag) = (preimage.payment_hash(), AttemptTag([1; 16]));
    let payment = NewPayment {
        hash,
        id: tag,
        root_key: BUDGET,
        order: PaymentOrder::default(),
        amount_msat: Msat(2_000),
        fee_limit_msat: Msat(9),
        timeout_ms: 0,
    };
    let attempt =
        Ok(AttemptRequest { node: front_node(2), tag, expires_at_ms: 0, timeout_s: 0, fence_ms: 0 });
    let outcome = Outcome::Succeeded(Success { preimage, fee_msat: Msat(3), htlcs: Vec::new(), is_foreign });
    server.run(Command::Sending(Box::new(SendingCommand::Start { payment, follows: 0, attempt })));
    Command::Sending(Box::new(SendingCommand::EndAttempt { hash, tag, outcome, next: None }))
}

/// Returns the kind, front node and net amount of each row.
fn outline(lines: &[u8]) -> Value {
    let parse = |line: &str| serde_json::from_str::<Value>(line).unwrap();
    text(lines)
        .lines()
        .map(parse)
        .map(|row| json!([row["kind"], row["front_node"], row["net_msat"]]))
        .collect()
}

#[tokio::test]
async fn the_export_totals_parts_and_fees_per_front_node_and_escapes_csv_formulas() {
    let server = start().await;
    for (htlc_id, outcome) in [(1, FinalOutcome::Settled), (2, FinalOutcome::Failed)] {
        receive(&server, htlc_id, "a;=1+1;b").await;
        server.finish(2, htlc_id, outcome);
    }
    send(&server, 1, false);
    send(&server, 2, true);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("ledger.csv");
    let output =
        succeeded(muxcli(&server, &["ledger", "export", "--json", "--output", file.to_str().unwrap()]).await);
    let totals: Value = serde_json::from_slice(&output.stdout).unwrap();
    let expected = json!({
        "rows": 5, "received_msat": 1_800, "hint_fee_msat": 21, "sent_msat": 2_000, "routing_fee_msat": 3,
        "lost_msat": 600, "net_msat": -182,
    });
    assert_eq!(totals["total"], expected);
    for (alias, net_msat) in [("n1", 1_214), ("n2", -1_396)] {
        let node = totals["front_nodes"].as_array().unwrap().iter().find(|node| node["front_node"] == alias);
        assert_eq!(node.unwrap()["net_msat"], net_msat);
    }
    let csv = std::fs::read_to_string(&file).unwrap();
    assert!(csv.contains(r#""a;'=1+1;b","2023-11-14 22:13:20","lost","","n2",0,0,0,0,600,0,"#), "{csv}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    assert!(text(&muxcli(&server, &["invoice", "export"]).await.stdout).contains("a;'=1+1;b"));

    let refused =
        muxcli(&server, &["ledger", "export", "--app", "nobody", "--output", file.to_str().unwrap()]).await;
    assert_stderr(&refused, "unknown application");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), csv);
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn a_payment_that_completes_later_leaves_a_closed_period_unchanged() {
    let server = start().await;
    receive(&server, 1, "").await;
    send(&server, 1, false);
    let first = ["ledger", "export", "--format", "jsonl", "--to", "2023-11-14T22:13:21Z"];
    assert_stderr(&muxcli(&server, &first).await, "the period has not ended");
    server.consensus.advance(1_000);
    let before = succeeded(muxcli(&server, &first).await);
    assert_stderr(&before, "1 incoming and 0 outgoing payments are not final");
    assert_eq!(outline(&before.stdout), json!([["sent", "n2", -2_003]]));

    send(&server, 2, false);
    server.consensus.advance(1);
    server.finish(2, 1, FinalOutcome::Settled);
    assert_eq!(muxcli(&server, &first).await.stdout, before.stdout);
    let next =
        muxcli(&server, &["ledger", "export", "--format", "jsonl", "--from", "2023-11-14T22:13:21Z"]).await;
    let rows = outline(&next.stdout);
    let kinds: Value = rows.as_array().unwrap().iter().map(|row| row[0].clone()).collect();
    assert_eq!(kinds, json!(["sent", "received", "received"]));
}

#[tokio::test]
async fn export_pages_form_a_snapshot_without_repeated_or_missing_rows() {
    let server = start().await;
    (0..1_010).for_each(|number| send(&server, number, false));
    let mut client = LedgerServiceClient::new(server.link().await);
    let format = i32::from(LedgerFormat::JsonLines);
    let request = |cursor: &str| ExportLedgerRequest {
        from_ms: NOW_MS,
        format,
        cursor: cursor.into(),
        ..Default::default()
    };
    let first = client.export_ledger(request("")).await.unwrap().into_inner();
    send(&server, 1_010, false);
    let second = client.export_ledger(request(&first.next_cursor)).await.unwrap().into_inner();
    assert_eq!((first.totals[0].rows, second.totals[0].rows, second.next_cursor.as_str()), (1_000, 10, ""));
    assert_eq!(first.text.lines().chain(second.text.lines()).collect::<BTreeSet<_>>().len(), 1_010);
    for (cursor, code) in [("next", Code::InvalidArgument), ("5-0-0-0-0-0-0", Code::OutOfRange)] {
        assert_eq!(client.export_ledger(request(cursor)).await.unwrap_err().code(), code);
    }
    let output = succeeded(muxcli(&server, &["ledger", "export"]).await);
    assert_stderr(&output, "exported 1000 rows, up to 2023-11-14");
    assert_eq!(text(&output.stdout).lines().count(), 1 + 1_011);
}

/// Lets retention remove all finished invoices. The cluster's time is then in December 2023.
fn prune(server: &Server) {
    server.run(Command::SetRetention { keep_finished_ms: Some(DAY_MS) });
    server.consensus.advance(30 * DAY_MS);
    for number in [1, 2] {
        let tip = Some(ChainTip { height: HEIGHT + 1_000, hash: [2; 32], synced: true });
        server.run(Command::LinkReport {
            node: front_node(number),
            session: 1,
            tip,
            inactive_channels: Vec::new(),
        });
    }
    server.consensus.advance(1);
}

async fn statement(server: &Server, month: &str) -> Value {
    let output = muxcli(server, &["ledger", "statement", "--json", "--from", month, "--to", month]).await;
    serde_json::from_slice(&succeeded(output).stdout).unwrap()
}

#[tokio::test]
async fn retention_removes_a_description_but_changes_no_amount_in_the_export_or_the_statement() {
    let server = start().await;
    receive(&server, 1, "for Alice").await;
    server.finish(2, 1, FinalOutcome::Settled);
    send(&server, 1, false);
    let export = ["ledger", "export", "--format", "jsonl"];
    let before = text(&succeeded(muxcli(&server, &export).await).stdout);
    let preimage = "0000000000000001".repeat(4);
    let last_columns = format!(
        r#""on_chain":"no","payee":"","preimage":"{preimage}","lightning_address":"","reference":"","metadata":""}}"#
    );
    assert!(before.contains("for Alice") && before.trim_end().ends_with(&last_columns), "{before}");

    prune(&server);
    assert_eq!(text(&succeeded(muxcli(&server, &export).await).stdout), before.replace("for Alice", ""));
    send(&server, 2, false);
    let november = statement(&server, "2023-11").await;
    let expected = json!({
        "opening_msat": 0, "received_msat": 1_200, "hint_fee_msat": 14, "sent_msat": 2_000, "routing_fee_msat": 3,
        "closing_msat": -789, "lost_msat": 0,
    });
    assert_eq!((&november["total"], &november["closed"]), (&expected, &json!(true)));
    let december = statement(&server, "2023-12").await;
    for (alias, opening_msat, closing_msat) in [("n1", 607, 607), ("n2", -1_396, -3_399)] {
        let node =
            december["front_nodes"].as_array().unwrap().iter().find(|node| node["front_node"] == alias);
        let totals = node.map(|node| json!([node["opening_msat"], node["closing_msat"]]));
        assert_eq!(totals, Some(json!([opening_msat, closing_msat])));
    }
    let table = succeeded(muxcli(&server, &["ledger", "statement", "--from", "2023-12"]).await);
    let last_line =
        text(&table.stdout).lines().last().unwrap().split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!(last_line, "all - -789 0 0 2000 3 -2792 0");
}

#[tokio::test]
async fn an_upgrade_keeps_the_export_and_reports_the_period_that_was_pruned_before_it() {
    let server = Server::start_with(ServerOptions { is_new: true, ..ServerOptions::default() }).await;
    server.run(Command::raise_feature_level_to(12));
    [1, 2].into_iter().for_each(|number| server.connect_front_node(number));
    set_budget(&server);
    overpay(&server, 1, &server.add_as_0_10_0("", "").payment_request);
    server.finish(2, 1, FinalOutcome::Settled);
    send(&server, 1, false);
    prune(&server);
    let export = ["ledger", "export", "--format", "jsonl"];
    let before = muxcli(&server, &export).await;
    assert_stderr(&before, "may be incomplete: the retention setting");
    assert_eq!(
        outline(&before.stdout),
        json!([["gap", "", 0], ["received", "", 1_200], ["sent", "n2", -2_003]])
    );
    assert_stderr(
        &muxcli(&server, &["ledger", "statement"]).await,
        "still adding the payments from before an upgrade",
    );
    let csv = text(&muxcli(&server, &["ledger", "export"]).await.stdout);
    assert!(csv.lines().next().unwrap().ends_with(r#""payer_note""#), "{csv}");

    server.run(Command::raise_feature_level());
    server.consensus.advance(1);
    let after = text(&muxcli(&server, &export).await.stdout);
    let old_columns = |line: &str| format!("{}}}", line.split_once(r#","internal":"#).unwrap().0);
    assert!(after.lines().map(old_columns).eq(text(&before.stdout).lines()), "{after}");
    let incomplete = muxcli(&server, &["ledger", "statement"]).await;
    assert_eq!(incomplete.status.code(), Some(1));
    assert_stderr(&incomplete, "may be incomplete: the retention setting");
    succeeded(muxcli(&server, &["ledger", "export", "--from", "2023-12"]).await);
    let december = statement(&server, "2023-12").await;
    assert_eq!(december["total"]["opening_msat"], -803);
    assert!(december["notes"].to_string().contains("an earlier period has gaps"), "{december}");
}

#[tokio::test]
async fn the_export_format_is_derived_from_the_output_file_extension() {
    let server = start().await;
    send(&server, 1, false);
    let [lines, workbook] = ["march.json", "march.XLSX"].map(|name| server.files.dir.join(name));
    succeeded(muxcli(&server, &["ledger", "export", "--output", lines.to_str().unwrap()]).await);
    let printed =
        succeeded(muxcli(&server, &["ledger", "export", "--format", "jsonl", "--output", "-"]).await);
    assert_eq!(outline(&printed.stdout), json!([["sent", "n2", -2_003]]));
    assert_eq!(std::fs::read(lines).unwrap(), printed.stdout);
    let refused = muxcli(&server, &["ledger", "export", "--output", workbook.to_str().unwrap()]).await;
    assert_stderr(&refused, "name a .csv file");
    assert!(!workbook.exists());
}

#[tokio::test]
async fn a_row_has_the_reference_the_metadata_and_the_address_next_to_its_payers_comment() {
    let lnurl = json!({ "domain": "pay.example", "names": [{ "name": "shop", "comment_max": 20 }] });
    let lnurl = serde_json::from_value(lnurl).unwrap();
    let server = Server::start_with(ServerOptions { auto_settle: true, lnurl, ..Default::default() }).await;
    let add = ["invoice", "add", "5sat", "-d", "tea", "--reference=order-17", "--metadata=a=1=2", "--json"];
    let added: Value = serde_json::from_slice(&succeeded(muxcli(&server, &add).await).stdout).unwrap();
    let tip = server.lnurl("/.well-known/lnurlp/shop/invoice?amount=5000&comment=thanks").await;
    for (htlc_id, request) in [(1, &added["payment_request"]), (2, &tip["pr"])] {
        server.deliver(1, htlc_id, request.as_str().unwrap(), 5_000, 5_000);
        server.finish(1, htlc_id, FinalOutcome::Settled);
    }
    let export = succeeded(muxcli(&server, &["ledger", "export", "--format", "jsonl"]).await);
    let columns = |line: &str| {
        let row: Value = serde_json::from_str(line).unwrap();
        json!(
            ["description", "payer_note", "lightning_address", "reference", "metadata"]
                .map(|name| &row[name])
        )
    };
    let expected = json!([
        ["tea", "", "", "order-17", "{\"a\":\"1=2\"}"],
        ["shop@pay.example", "thanks", "shop@pay.example", "", ""],
    ]);
    assert_eq!(text(&export.stdout).lines().map(columns).collect::<Value>(), expected);
}
