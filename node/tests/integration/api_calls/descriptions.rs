//! The characters of descriptions, and the invoices that version 0.10.0 issued.

use super::lnd::{add, hold, look_up};
use super::server::{Server, ServerOptions};
use mux_proto::lnmux;
use mux_proto::mux::v1::{AddInvoiceRequest, InvoiceState, add_invoice_request::What};
use mux_proto::{invoicesrpc::AddHoldInvoiceRequest, lnrpc};
use tonic::{Code, Request};

const MEMO: &str = "Order 7\nTea";
const LND_TEXT: &str = "description contains a disallowed Unicode character U+000A";

#[tokio::test]
async fn every_api_refuses_a_new_description_with_a_control_character() {
    let server = Server::start().await;
    let own = |stateless, key: &str| AddInvoiceRequest {
        what: Some(What::Description(MEMO.into())),
        stateless,
        idempotency_key: key.into(),
        ..Default::default()
    };
    let of_lnmux = lnmux::AddInvoiceRequest { amt_msat: 1, description: MEMO.into(), ..Default::default() };
    for status in [
        server.invoices().await.add_invoice(own(true, "")).await.unwrap_err(),
        server.invoices().await.add_invoice(own(false, "new key")).await.unwrap_err(),
        server.lnmux().await.add_invoice(of_lnmux).await.unwrap_err(),
    ] {
        assert!(status.code() == Code::InvalidArgument && status.message().starts_with(LND_TEXT), "{status}");
    }
    let invoice = lnrpc::Invoice { memo: MEMO.into(), ..Default::default() };
    let held = AddHoldInvoiceRequest { memo: MEMO.into(), ..hold(1) };
    for status in [
        add(&server, invoice.clone()).await.unwrap_err(),
        server.lnd_invoices().await.add_hold_invoice(held).await.unwrap_err(),
    ] {
        assert_eq!((status.code(), status.message()), (Code::Unknown, LND_TEXT));
    }
    // Payers do not see the memo of an invoice with a description hash.
    add(&server, lnrpc::Invoice { description_hash: vec![1; 32].into(), ..invoice }).await.unwrap();
}

#[tokio::test]
async fn an_invoice_of_0_10_0_keeps_its_text_in_a_retry_and_is_paid() {
    let server = Server::start_with(ServerOptions { auto_settle: true, ..Default::default() }).await;
    let old = server.add_as_0_10_0(MEMO, "order-7");
    let mut retry = Request::new(lnrpc::Invoice { memo: MEMO.into(), value: 1, ..Default::default() });
    retry.metadata_mut().insert("idempotency-key", "order-7".parse().unwrap());
    let again = server.lightning().await.add_invoice(retry).await.unwrap().into_inner();
    let found = look_up(&server, &old.hash.0).await.unwrap();
    assert_eq!([again.payment_request, found.payment_request], [old.payment_request.as_str(); 2]);
    server.deliver(1, 1, &old.payment_request, 1_000, 1_000);
    assert_eq!(server.get(&old.hash.0).await.state(), InvoiceState::Settling);
}
