//! Subscriptions on a replica that loses its quorum.

use super::server::{Server, ServerOptions, soon};
use http_body_util::BodyExt as _;
use mux_proto::invoicesrpc::SubscribeSingleInvoiceRequest;
use mux_proto::lnmux::{SubscribeInvoiceAcceptedRequest, WaitForInvoiceFinalStatusRequest};
use mux_proto::lnrpc::InvoiceSubscription;
use mux_proto::mux::v1::SubscribeEventsRequest;
use mux_proto::routerrpc::{TrackPaymentsRequest, router_client::RouterClient};
use mux_raft::local::SimulatedOutcome;
use tonic::{Code, Response, Status, Streaming};
use tower::ServiceExt as _;

async fn ends_unavailable<T>(response: Result<Response<Streaming<T>>, Status>) -> String {
    let mut stream = response.unwrap().into_inner();
    loop {
        match soon(stream.message()).await {
            Ok(message) => assert!(message.is_some(), "the stream ended with OK"),
            Err(status) => {
                assert_eq!(status.code(), Code::Unavailable);
                return status.message().to_owned();
            }
        }
    }
}

#[tokio::test]
async fn every_subscription_fails_with_unavailable_when_the_quorum_is_lost() {
    let server = Server::start_with(ServerOptions { auto_settle: true, ..Default::default() }).await;
    let invoice = server.add_and_pay().await;
    let (mut lnmux, hash) = (server.lnmux().await, invoice.hash.clone());
    let waiting = tokio::spawn(async move {
        lnmux.wait_for_invoice_final_status(WaitForInvoiceFinalStatusRequest { hash }).await
    });
    let all = server.lightning().await.subscribe_invoices(InvoiceSubscription::default()).await;
    let single = SubscribeSingleInvoiceRequest { r_hash: invoice.hash };
    let single = server.lnd_invoices().await.subscribe_single_invoice(single).await;
    let events = server.invoices().await.subscribe_events(SubscribeEventsRequest::default()).await;
    let accepted = server.lnmux().await.subscribe_invoice_accepted(SubscribeInvoiceAcceptedRequest {}).await;
    let payments =
        RouterClient::new(server.link().await).track_payments(TrackPaymentsRequest::default()).await;
    let macaroon = hex::encode(std::fs::read(&server.files.admin_macaroon).unwrap());
    let rest = http::Request::get("/v1/invoices/subscribe").header("grpc-metadata-macaroon", macaroon);
    let rest = server.channel().await.oneshot(rest.body(tonic::body::Body::empty()).unwrap()).await.unwrap();

    server.consensus.set_weather(SimulatedOutcome::NoQuorum);
    assert!(ends_unavailable(all).await.ends_with("add_index=1 and settle_index=0"));
    ends_unavailable(single).await;
    ends_unavailable(events).await;
    ends_unavailable(accepted).await;
    ends_unavailable(payments).await;
    assert_eq!(soon(waiting).await.unwrap().unwrap_err().code(), Code::Unavailable);
    let lines = soon(rest.into_body().collect()).await.unwrap().to_bytes();
    assert!(lines.starts_with(br#"{"error":{"code":14,"#), "{lines:?}");
}
