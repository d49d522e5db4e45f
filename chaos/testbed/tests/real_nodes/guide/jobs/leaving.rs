//! Goes back to plain LND, as docs/leaving.md says.

use super::super::page::Command;
use super::super::{FIRST, Page, Reader};
use super::job::{Effort, Job, node_config};
use super::lnd_macaroons::{accepted, join_file};
use super::{NODES, REPLICAS, index_trap};
use crate::network::{SendPayment, TIMEOUT};
use mux_proto::lnrpc::{ListInvoiceResponse, ListPaymentsRequest, ListPaymentsResponse};
use serde_json::Value;
use std::{collections::BTreeMap, fs};

const STOP: &str = "1. Stop new payments";
const FINISH: &str = "2. Let the cluster finish";
const RELEASE: &str = "3. Release each node";
const EXPORT: &str = "4. Export the records";
const CLEAN_UP: &str = "6. Clean up";

const CHECK: &str = "decommission check";

/// The index to which the cluster is raised, as for an application that moved to it.
const RAISED: u64 = 100_000_000_000;

pub async fn go_back(reader: &mut Reader) {
    let page = Page::read("leaving.md");
    assert_eq!(page.sections(), [STOP, FINISH, RELEASE, EXPORT, CLEAN_UP, "On Kubernetes"]);
    let mut job = Job::begin(reader, "go back to plain LND").await;
    let raise = format!("cluster raise-indexes --add-index {RAISED} --settle-index {RAISED}");
    job.reader.wait_for(&raise, |_| true).await;
    job.payer.wait_for_more(2).await;

    Box::pin(finish_payments(&mut job, &page)).await;
    for node in NODES {
        Box::pin(release(&mut job, &page, node)).await;
    }
    job.reader.wait_for(CHECK, |_| true).await;
    job.follow(page.commands(EXPORT)).await;
    let settle_index = Box::pin(check_export(job.reader)).await;
    assert!(settle_index > RAISED, "{settle_index}");

    job.reader.network.wait_channels().await;
    job.reader.network.step("LND skips settlements for a subscriber with the cluster's index");
    Box::pin(index_trap::show(job.reader, settle_index)).await;

    for (machine, _) in REPLICAS {
        job.reader.machines.take_daemon(machine).kill().await.unwrap();
    }
    let join = join_file(job.reader);
    assert_eq!(accepted(job.reader, &join).await, [true; 2]);
    job.follow(page.commands(CLEAN_UP)).await;
    assert_eq!(accepted(job.reader, &join).await, [false; 2]);
    Box::pin(forward(job.reader)).await;
    // Each of the two nodes is reconfigured and restarted once.
    assert_eq!(job.effort(), Effort { commands: 11, edited_files: 2, restarts: 2 });
}

/// Takes the first two steps while a hold invoice is accepted.
async fn finish_payments(job: &mut Job<'_>, page: &Page) {
    let hold = job.reader.wait_for("invoice hold 2500sat", |_| true).await;
    let field = |name: &str| hold[name].as_str().unwrap().to_owned();
    let payer = job.reader.network.payers[0].client.clone();
    let request = SendPayment::for_request(field("payment_request"));
    let paying = tokio::spawn(async move { payer.pay(request).await.unwrap() });
    job.reader.wait_for(&format!("invoice show {}", field("hash")), |one| one["state"] == "accepted").await;
    job.follow(page.commands(STOP)).await;
    job.payer.stop().await;

    job.reader.network.step("the check fails until the hold invoice is settled");
    let check = page.commands(FINISH).remove(0);
    let (Ok(output) | Err(output)) = job.reader.machines.run(&check.machine, &check.line).await;
    assert!(output.contains("Accepted invoices: 1.") && output.ends_with("exit status: 1"), "{output}");
    job.reader.wait_for(&format!("invoice settle --preimage {}", field("preimage")), |_| true).await;
    let payment = tokio::time::timeout(TIMEOUT, paying).await.unwrap().unwrap();
    assert!(payment.succeeded(), "{payment:?}");

    // The test discards invoices that lack a route hint.
    let open = job.reader.wait_for("invoice list --state open --limit 250", |_| true).await;
    for invoice in open["invoices"].as_array().unwrap() {
        job.reader.wait_for(&format!("invoice cancel {}", invoice["hash"].as_str().unwrap()), |_| true).await;
    }
    job.reader.wait_for(CHECK, |_| true).await;
    job.follow(page.commands(FINISH)).await;
}

/// Stops a node, removes it, stops its proxy, reconfigures it, and starts it.
async fn release(job: &mut Job<'_>, page: &Page, node: &str) {
    job.reader.wait_for(CHECK, |_| true).await;
    job.reader.network.step(&format!("{node} stops"));
    let at = job.reader.index_of(node);
    let network = &mut job.reader.network;
    match network.fronts.get_mut(at) {
        Some(lnd) => lnd.stop().await,
        None => network.cln_fronts[0].process.kill().await.unwrap(),
    }
    for Command { machine, line } in page.commands(RELEASE) {
        job.enter(Command { machine, line: line.replace("alice", node) }).await;
    }
    job.reader.machines.take_daemon(node).terminate(TIMEOUT).await.unwrap();

    let config = node_config(job.reader, node);
    let text = fs::read_to_string(&config).unwrap();
    let stays = |line: &&str| !line.starts_with("requireinterceptor") && !line.contains("mux-cln-plugin");
    fs::write(&config, text.split_inclusive('\n').filter(stays).collect::<String>()).unwrap();
    let network = &mut job.reader.network;
    match network.fronts.get_mut(at) {
        Some(lnd) => lnd.restart().await,
        None => network.cln_fronts[0].restart().await,
    }
}

/// Compares the export with what the payer has paid and received, and returns its highest `settle_index`.
async fn check_export(reader: &Reader) -> u64 {
    let text = fs::read_to_string(reader.machines.home(FIRST).join("records.jsonl")).unwrap();
    let records: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let preimages = |kind: &str| -> BTreeMap<String, String> {
        let paid = records.iter().filter(|record| record["kind"] == kind && record["preimage"] != "");
        let field = |record: &Value, name: &str| record[name].as_str().unwrap().to_owned();
        paid.map(|record| (field(record, "hash"), field(record, "preimage"))).collect()
    };
    let payer = &reader.network.payers[0].client;

    let succeeded = ListPaymentsRequest { max_payments: 10_000, ..Default::default() };
    let listed = payer.call("/lnrpc.Lightning/ListPayments", succeeded).await;
    let ListPaymentsResponse { payments, .. } = listed.unwrap();
    let paid: BTreeMap<_, _> =
        payments.into_iter().map(|one| (one.payment_hash, one.payment_preimage)).collect();
    assert_eq!(preimages("invoice"), paid);

    let listed = payer.call("/lnrpc.Lightning/ListInvoices", ()).await;
    let ListInvoiceResponse { invoices, .. } = listed.unwrap();
    let received: BTreeMap<_, _> =
        invoices.iter().map(|one| (hex::encode(&one.r_hash), hex::encode(&one.r_preimage))).collect();
    assert_eq!(preimages("payment"), received);
    records.iter().filter_map(|record| record["settle_index"].as_u64()).max().unwrap()
}

async fn forward(reader: &Reader) {
    reader.network.step("alice forwards without a proxy");
    let (alice, carol) = (reader.lnd("alice"), reader.lnd("carol"));
    alice.channel_with(carol).await;
    carol.channel_with(alice).await;
    let outgoing_chan_ids = vec![reader.network.channel_to(reader.index_of("alice")).await];
    let request = SendPayment { outgoing_chan_ids, ..carol.invoice_by(alice, 1_000).await };
    let paying = reader.network.payers[0].client.pay(request);
    let payment = tokio::time::timeout(TIMEOUT, paying).await.unwrap().unwrap();
    assert!(payment.succeeded(), "{payment:?}");
}
