//! Requests that exceed a limit or cannot be decoded are rejected immediately, with the reason.

use super::server::{Server, soon};
use futures::future::join_all;
use mux_proto::mux::v1::{
    AddInvoiceRequest, AddInvoiceResponse, GetInvoiceRequest, SubscribeEventsRequest,
    add_invoice_request::What,
};
use tonic::{Code, Request, Status};

fn about(description: impl Into<String>) -> AddInvoiceRequest {
    let what = Some(What::Description(description.into()));
    AddInvoiceRequest { amount_msat: 1_000, what, ..AddInvoiceRequest::default() }
}

#[tokio::test]
async fn a_call_above_the_limit_per_connection_is_refused_instead_of_hanging() {
    let server = Server::start().await;
    let client = server.invoices().await;
    let mut streams = join_all((0..10_000).map(|_| {
        let mut client = client.clone();
        async move { client.subscribe_events(SubscribeEventsRequest::default()).await.unwrap() }
    }))
    .await;
    let refused = soon(client.clone().add_invoice(about("one more"))).await.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert!(refused.message().contains("open another connection"), "{refused}");
    server.add(1_000).await;
    streams.pop();
    // The replica notices the cancelled call only after a short delay.
    while client.clone().add_invoice(about("one less")).await.is_err() {}
}

/// A message with the wire format of [`AddInvoiceRequest`], but with arbitrary bytes as its description.
#[derive(Clone, PartialEq, prost::Message)]
struct RawAddInvoiceRequest {
    #[prost(bytes, tag = "2")]
    description: Vec<u8>,
}

async fn add_raw(server: &Server, description: Vec<u8>) -> Status {
    let mut client = tonic::client::Grpc::new(server.link().await);
    client.ready().await.unwrap();
    let codec = tonic_prost::ProstCodec::<RawAddInvoiceRequest, AddInvoiceResponse>::default();
    let path = http::uri::PathAndQuery::from_static("/mux.v1.InvoiceService/AddInvoice");
    client.unary(Request::new(RawAddInvoiceRequest { description }), path, codec).await.unwrap_err()
}

#[tokio::test]
async fn malformed_or_oversized_requests_fail_with_invalid_argument() {
    let server = Server::start().await;
    let no_text = add_raw(&server, vec![b'a', 0xff]).await;
    assert_eq!(no_text.code(), Code::InvalidArgument, "{no_text}");
    assert!(no_text.message().contains("UTF-8"), "{no_text}");
    let mut client = server.invoices().await;
    let too_big = client.add_invoice(about("x".repeat(5 << 20))).await.unwrap_err();
    assert_eq!(too_big.code(), Code::InvalidArgument, "{too_big}");
    assert!(too_big.message().contains("the limit is"), "{too_big}");
    let too_long = client.add_invoice(about("x".repeat(640))).await.unwrap_err();
    assert_eq!(too_long.code(), Code::InvalidArgument);
    let nul = client.add_invoice(about("a\0b")).await.unwrap_err();
    assert_eq!(nul.code(), Code::InvalidArgument);
    assert!(nul.message().contains("character U+0000"), "{nul}");
    let short = GetInvoiceRequest { hash: vec![0; 31].into(), ..Default::default() };
    let short = client.get_invoice(short).await.unwrap_err();
    assert!(short.message().contains("expected 32 bytes, got 31"), "{short}");
    server.add(1_000).await;
}
