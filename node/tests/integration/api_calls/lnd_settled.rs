//! What LND's API reports between the settle decision and the final resolution.

use super::lnd::{PREIMAGE, add, hold, look_up, settle};
use super::server::{NOW_MS, Server, ServerOptions, soon};
use bytes::Bytes;
use mux_proto::invoicesrpc::{SettleInvoiceMsg, SubscribeSingleInvoiceRequest};
use mux_proto::lnrpc::invoice::InvoiceState::{Accepted, Canceled, Open, Settled};
use mux_proto::lnrpc::{Invoice, InvoiceHtlcState, InvoiceSubscription, ListInvoiceRequest};
use mux_proto::mux::v1 as mux;
use mux_raft::machine::command::FinalOutcome;
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Request, Streaming};

/// A hold invoice that is accepted in parts of 3 sat (HTLC 1) and 2 sat (HTLC 2).
async fn accepted_hold() -> (Server, [u8; 32]) {
    let server = Server::start().await;
    let added = server.lnd_invoices().await.add_hold_invoice(hold(5)).await.unwrap().into_inner();
    server.deliver(1, 1, &added.payment_request, 3_000, 5_000);
    server.deliver(1, 2, &added.payment_request, 2_000, 5_000);
    (server, PREIMAGE.payment_hash().0)
}

async fn pay(server: &Server, htlc_id: u64) -> Bytes {
    server.consensus.advance(10);
    let added = add(server, Invoice { value: 1, expiry: 900, ..Default::default() }).await.unwrap();
    server.deliver(1, htlc_id, &added.payment_request, 1_000, 1_000);
    added.r_hash
}

async fn set_settled_at_decision(server: &Server, enabled: bool) {
    let settings = Some(mux::Settings { lnd_settled_at_decision: Some(enabled), ..Default::default() });
    server.cluster().await.update_settings(mux::UpdateSettingsRequest { settings }).await.unwrap();
}

async fn subscribe(server: &Server, add_index: u64, settle_index: u64) -> Streaming<Invoice> {
    let request = InvoiceSubscription { add_index, settle_index };
    server.lightning().await.subscribe_invoices(request).await.unwrap().into_inner()
}

async fn next_settled(stream: &mut Streaming<Invoice>) -> Invoice {
    loop {
        let invoice = soon(stream.message()).await.unwrap().unwrap();
        if invoice.state() == Settled {
            return invoice;
        }
    }
}

#[tokio::test]
async fn settle_and_lookup_wait_for_the_final_resolution() {
    let (server, hash) = accepted_hold().await;
    let preimage = PREIMAGE.0;
    let mut settling = Box::pin(settle(&server, &preimage));
    while server.get(&hash).await.state() != mux::InvoiceState::Settling {
        assert!(timeout(Duration::from_millis(200), &mut settling).await.is_err());
    }
    let mut lookup = Box::pin(look_up(&server, &hash));
    assert!(timeout(Duration::from_millis(300), &mut lookup).await.is_err());
    server.finish(1, 1, FinalOutcome::Settled);
    server.finish(1, 2, FinalOutcome::Settled);
    settling.await.unwrap();
    assert_eq!(lookup.await.unwrap().state(), Settled);
}

#[tokio::test]
async fn settle_succeeds_before_the_deadline_while_the_payer_is_offline() {
    let (server, hash) = accepted_hold().await;
    let mut request = Request::new(SettleInvoiceMsg { preimage: PREIMAGE.0.to_vec().into() });
    request.set_timeout(Duration::from_secs(2));
    server.lnd_invoices().await.settle_invoice(request).await.unwrap();
    server.consensus.advance(60_000);
    let lookup = timeout(Duration::from_secs(2), look_up(&server, &hash)).await;
    assert_eq!(lookup.expect("an old decision does not delay lookups").unwrap().state(), Accepted);
}

#[tokio::test]
async fn a_lost_part_of_an_accepted_hold_invoice_does_not_count_as_paid() {
    let (server, hash) = accepted_hold().await;
    server.finish(1, 2, FinalOutcome::Failed);
    let invoice = look_up(&server, &hash).await.unwrap();
    assert_eq!((invoice.state(), invoice.amt_paid_msat), (Accepted, 3_000));
    assert_eq!(server.get(&hash).await.amount_paid_msat, 3_000);
}

async fn follow(server: &Server, hash: &[u8]) -> Streaming<Invoice> {
    let request = SubscribeSingleInvoiceRequest { r_hash: hash.to_vec().into() };
    server.lnd_invoices().await.subscribe_single_invoice(request).await.unwrap().into_inner()
}

#[tokio::test]
async fn a_partly_lost_payment_is_canceled_with_the_amount_received_and_a_released_preimage() {
    let (server, hash) = accepted_hold().await;
    let mut updates = follow(&server, &hash).await;
    let shown = |invoice: Invoice| (invoice.state(), invoice.preimage_released, invoice.amt_paid_sat);
    assert_eq!(shown(soon(updates.message()).await.unwrap().unwrap()), (Accepted, false, 5));
    let mut request = Request::new(SettleInvoiceMsg { preimage: PREIMAGE.0.to_vec().into() });
    request.set_timeout(Duration::from_secs(2));
    server.lnd_invoices().await.settle_invoice(request).await.unwrap();
    server.consensus.advance(60_000);
    server.finish(1, 2, FinalOutcome::Failed);
    assert_eq!(shown(look_up(&server, &hash).await.unwrap()), (Accepted, true, 3));
    server.finish(1, 1, FinalOutcome::Settled);
    assert_eq!(shown(soon(updates.message()).await.unwrap().unwrap()), (Canceled, true, 3));
    assert!(soon(updates.message()).await.unwrap().is_none());

    set_settled_at_decision(&server, true).await;
    let invoice = look_up(&server, &hash).await.unwrap();
    assert_eq!((invoice.state(), invoice.settle_index, invoice.expiry), (Canceled, 0, 86_400));
    let pending = ListInvoiceRequest { pending_only: true, ..Default::default() };
    assert_eq!(server.lightning().await.list_invoices(pending).await.unwrap().get_ref().invoices, []);
    assert_eq!(settle(&server, &PREIMAGE.0).await.unwrap_err().message(), "invoice already canceled");
}

#[tokio::test]
async fn an_ordinary_invoice_goes_from_open_to_settled_in_one_update() {
    let server = Server::start_with(ServerOptions { auto_settle: true, ..Default::default() }).await;
    let added = add(&server, Invoice { value: 1, ..Default::default() }).await.unwrap();
    let mut updates = follow(&server, &added.r_hash).await;
    let open = soon(updates.message()).await.unwrap().unwrap();
    assert_eq!((open.state(), open.preimage_released, open.expiry), (Open, false, 86_400));
    server.deliver(1, 1, &added.payment_request, 1_000, 1_000);
    server.finish(1, 1, FinalOutcome::Settled);
    let settled = soon(updates.message()).await.unwrap().unwrap();
    assert_eq!((settled.state(), settled.preimage_released), (Settled, true));
}

#[tokio::test]
async fn a_decided_invoice_never_looks_expired() {
    let server = Server::start_with(ServerOptions { auto_settle: true, ..Default::default() }).await;
    server.add(1).await;
    let hash = pay(&server, 1).await;
    let mut now_s = NOW_MS / 1_000;
    for seconds in [901, 86_400, 10 * 86_400] {
        server.consensus.advance(seconds * 1_000);
        now_s += seconds;
        let replayed = soon(subscribe(&server, 1, 0).await.message()).await.unwrap().unwrap();
        for invoice in [look_up(&server, &hash).await.unwrap(), replayed] {
            assert!(invoice.creation_date + invoice.expiry > i64::try_from(now_s).unwrap());
        }
    }
    server.finish(1, 1, FinalOutcome::Settled);
    assert_eq!(look_up(&server, &hash).await.unwrap().expiry, 900);
}

#[tokio::test]
async fn with_lnd_settled_at_decision_an_invoice_is_settled_at_the_decision_and_stays_settled() {
    let (server, hash) = accepted_hold().await;
    set_settled_at_decision(&server, true).await;
    settle(&server, &PREIMAGE.0).await.unwrap();
    let early = look_up(&server, &hash).await.unwrap();
    assert_eq!((early.state(), early.settle_index, early.amt_paid_sat), (Settled, 1, 5));
    assert!(early.htlcs.iter().all(|htlc| htlc.state() == InvoiceHtlcState::Settled));
    let pending = ListInvoiceRequest { pending_only: true, ..Default::default() };
    assert_eq!(server.lightning().await.list_invoices(pending).await.unwrap().get_ref().invoices, []);
    assert_eq!(server.get(&hash).await.state(), mux::InvoiceState::Settling);

    set_settled_at_decision(&server, false).await;
    server.consensus.advance(5_000);
    for (htlc_id, outcome) in [(2, FinalOutcome::Failed), (1, FinalOutcome::Settled)] {
        server.finish(1, htlc_id, outcome);
        let later = look_up(&server, &hash).await.unwrap();
        assert_eq!((later.state(), later.settle_index, later.amt_paid_sat), (Settled, 1, 3));
        assert_eq!(later.settle_date, early.settle_date);
    }
}

#[tokio::test]
async fn subscribers_get_each_payment_once_across_changes_of_the_setting() {
    let server = Server::start_with(ServerOptions { auto_settle: true, ..Default::default() }).await;
    let mut live = subscribe(&server, 0, 0).await;
    let (slow, fast) = (pay(&server, 1).await, pay(&server, 2).await);
    server.finish(1, 2, FinalOutcome::Settled);
    let single = SubscribeSingleInvoiceRequest { r_hash: slow.clone() };
    let mut single = server.lnd_invoices().await.subscribe_single_invoice(single).await.unwrap().into_inner();
    assert_eq!(soon(single.message()).await.unwrap().unwrap().state(), Accepted);

    set_settled_at_decision(&server, true).await;
    assert_eq!(next_settled(&mut single).await.settle_index, 2);
    let early = pay(&server, 3).await;
    set_settled_at_decision(&server, false).await;
    let late = pay(&server, 4).await;
    server.finish(1, 3, FinalOutcome::Settled);
    server.finish(1, 4, FinalOutcome::Settled);

    let order = [fast, slow, early, late];
    for hash in &order {
        assert_eq!(next_settled(&mut live).await.r_hash, hash);
    }
    for (add_index, settle_index, seen) in [(4, 1, 1), (4, 2, 2), (4, 3, 3), (2, 0, 0), (3, 0, 2)] {
        let mut resumed = subscribe(&server, add_index, settle_index).await;
        for hash in &order[seen..] {
            assert_eq!(next_settled(&mut resumed).await.r_hash, hash, "from {add_index}, {settle_index}");
        }
    }
}
