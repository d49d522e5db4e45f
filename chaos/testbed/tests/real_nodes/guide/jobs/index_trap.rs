//! Shows why an application that moves to LND must reset its indexes.

use super::super::Reader;
use crate::network::{Lnd, SendPayment, TIMEOUT, rpc};
use mux_proto::lnrpc::{InvoiceSubscription, invoice::InvoiceState};
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// The memo of the invoices that show whether a subscription has begun.
const PROBE: &str = "probe";
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

type Events = rpc::Subscription<rpc::Invoice>;

/// Has an invoice of alice paid. A subscriber with the index 0 learns of it, and one with `settle_index` does not.
pub async fn show(reader: &Reader, settle_index: u64) {
    let alice = reader.lnd("alice");
    let (mut reset, mut kept) = (subscribe(alice, 0).await, subscribe(alice, settle_index).await);
    let request = SendPayment::for_request(add_invoice(alice, "paid").await);
    let payment = timeout(TIMEOUT, reader.network.payers[0].client.pay(request)).await.unwrap().unwrap();
    assert!(payment.succeeded(), "{payment:?}");
    expect_next(&mut reset, "paid", InvoiceState::Open).await;
    expect_next(&mut reset, "paid", InvoiceState::Settled).await;

    // LND gives each event to all subscribers before the next one, so a settlement could only come before this invoice.
    add_invoice(alice, "later").await;
    expect_next(&mut kept, "paid", InvoiceState::Open).await;
    expect_next(&mut kept, "later", InvoiceState::Open).await;
}

/// LND does not confirm a subscription, so this adds invoices until it reports one.
async fn subscribe(lnd: &Lnd, settle_index: u64) -> Events {
    let request = InvoiceSubscription { add_index: 0, settle_index };
    let mut events: Events = lnd.client.subscribe("/lnrpc.Lightning/SubscribeInvoices", request);
    let began = Instant::now();
    loop {
        add_invoice(lnd, PROBE).await;
        if let Ok(event) = timeout(PROBE_INTERVAL, events.next()).await {
            assert_eq!(event.unwrap().memo, PROBE);
            return events;
        }
        assert!(began.elapsed() < TIMEOUT, "LND reports no new invoice");
    }
}

async fn add_invoice(lnd: &Lnd, memo: &str) -> String {
    let invoice = rpc::Invoice { memo: memo.to_owned(), value: 1_000, ..Default::default() };
    let created = lnd.client.call("/lnrpc.Lightning/AddInvoice", invoice).await;
    let rpc::CreatedInvoice { payment_request, .. } = created.unwrap();
    payment_request
}

async fn expect_next(events: &mut Events, memo: &str, state: InvoiceState) {
    let mut event = events.next().await.unwrap();
    while event.memo == PROBE {
        event = events.next().await.unwrap();
    }
    assert_eq!((event.memo.as_str(), event.state()), (memo, state));
}
