//! Tests the reference and the metadata of invoices, and the event types of webhooks.

use super::server::{AuthenticatedChannel, Server};
use super::webhooks::{granted, webhooks};
use mux_proto::mux::v1::invoice_service_client::InvoiceServiceClient;
use mux_proto::mux::v1::{
    AddInvoiceRequest, AddWebhookRequest, EventTypes, ListInvoicesRequest, UpdateWebhookRequest,
};
use mux_raft::machine::applications::Privilege;
use tonic::Code;

type Client = InvoiceServiceClient<AuthenticatedChannel>;

fn order(reference: &str) -> AddInvoiceRequest {
    let metadata = [("customer".to_owned(), "Zoë Smith".to_owned())].into();
    AddInvoiceRequest { amount_msat: 1_000, reference: reference.into(), metadata, ..Default::default() }
}

/// Returns the add indexes of a page, and the index after which the next page starts.
async fn listed(client: &mut Client, request: ListInvoicesRequest) -> (Vec<u64>, u64) {
    let page = client.list_invoices(request).await.unwrap().into_inner();
    (page.invoices.iter().map(|invoice| invoice.add_index).collect(), page.next_add_index)
}

#[tokio::test]
async fn a_reference_finds_only_the_callers_invoices_and_is_not_in_the_payment_request() {
    let server = Server::start().await;
    let mut operator = server.invoices().await;
    let mut shop = Client::new(granted(&server, 1, Privilege::Webhooks).await);
    let mut desk = Client::new(granted(&server, 2, Privilege::Webhooks).await);
    let first = shop.add_invoice(order("order-17")).await.unwrap().into_inner();
    desk.add_invoice(order("order-17")).await.unwrap();
    shop.add_invoice(order("order-170")).await.unwrap();
    shop.add_invoice(order("order-17")).await.unwrap();
    // An invoice with an HTLC is in memory, and the others are in the archive.
    server.deliver(1, 1, &first.payment_request, 1_000, 1_000);
    let found = server.get(&first.hash).await;
    assert_eq!((found.reference.as_str(), &found.metadata), ("order-17", &order("").metadata));
    let plain = AddInvoiceRequest { amount_msat: 1_000, ..Default::default() };
    let plain = shop.add_invoice(plain).await.unwrap().into_inner();
    assert_eq!(first.payment_request.len(), plain.payment_request.len());

    let exactly = ListInvoicesRequest { reference: "order-17".into(), ..Default::default() };
    let search = |text: &str| ListInvoicesRequest { search: text.into(), ..Default::default() };
    assert_eq!(listed(&mut operator, exactly.clone()).await, (vec![1, 2, 4], 0));
    assert_eq!(listed(&mut desk, exactly.clone()).await, (vec![2], 0));
    let newest = ListInvoicesRequest { newest_first: true, limit: 1, ..exactly.clone() };
    assert_eq!(listed(&mut shop, newest.clone()).await, (vec![4], 4));
    assert_eq!(listed(&mut shop, ListInvoicesRequest { after_add_index: 4, ..newest }).await, (vec![1], 0));
    assert_eq!(listed(&mut shop, search("ORDER-17")).await.0, [1, 3, 4]);
    assert_eq!(listed(&mut desk, search("zoë")).await.0, [2]);
    let of_shop = ListInvoicesRequest { application: "app1".into(), ..exactly };
    assert_eq!(listed(&mut operator, of_shop.clone()).await.0, [1, 4]);
    assert_eq!(desk.list_invoices(of_shop).await.unwrap_err().code(), Code::NotFound);
}

#[tokio::test]
async fn a_reference_is_refused_if_it_is_too_long_stateless_or_differs_for_the_same_key() {
    let server = Server::start().await;
    let mut client = server.invoices().await;
    let keyed = |reference| AddInvoiceRequest { idempotency_key: "a".into(), ..order(reference) };
    let first = client.add_invoice(keyed("order-17")).await.unwrap().into_inner();
    assert_eq!(client.add_invoice(keyed("order-17")).await.unwrap().into_inner().hash, first.hash);
    for (request, code, why) in [
        (keyed("order-18"), Code::AlreadyExists, "different parameters"),
        (order(&"x".repeat(129)), Code::InvalidArgument, "128 bytes"),
        (AddInvoiceRequest { stateless: true, ..order("") }, Code::InvalidArgument, "stateless"),
    ] {
        let status = client.add_invoice(request).await.unwrap_err();
        assert!(status.code() == code && status.message().contains(why), "{status:?}");
    }
    assert_eq!(server.get(&first.hash).await.reference, "order-17");
}

#[tokio::test]
async fn a_webhook_selects_known_event_types_and_a_payments_type_turns_payments_on() {
    let server = Server::start().await;
    let mut api = webhooks(&server).await;
    let new = |name: &str| AddWebhookRequest {
        url: "http://127.0.0.1/".into(),
        paused: true,
        event_types: vec![name.into()],
        ..Default::default()
    };
    assert_eq!(api.add_webhook(new("invoice.paid")).await.unwrap_err().code(), Code::InvalidArgument);
    let added = api.add_webhook(new(" Invoice.Settled")).await.unwrap().into_inner().webhook.unwrap();
    assert_eq!((added.event_types, added.payments), (vec!["invoice.settled".to_owned()], None));
    for (types, expected, has_payments) in [
        (None, vec!["invoice.settled"], false),
        (Some(vec!["payment.failed".to_owned()]), vec!["payment.failed"], true),
        (Some(vec![]), vec![], true),
    ] {
        let event_types = types.map(|types| EventTypes { types });
        let request = UpdateWebhookRequest { id: 1, event_types, ..Default::default() };
        let changed = api.update_webhook(request).await.unwrap().into_inner().webhook.unwrap();
        assert_eq!(changed.event_types, expected);
        assert_eq!(changed.payments.is_some(), has_payments);
    }
}
