//! Outgoing payments over gRPC: the paying macaroon, its expiry, and delayed requests.

use crate::support::{SOON, WithMacaroon, channel_to, control, macaroon};
use mux_proto::{
    lndsim::v1 as ctl,
    lnrpc::{Payment, PaymentFailureReason, payment::PaymentStatus},
    routerrpc::{SendPaymentRequest, TrackPaymentRequest},
};
use mux_testbed::{
    cluster::until,
    lndsim::{Config, RunningNode, Server, core::Command, payee::ForeignInvoice},
};
use muxd_replica::macaroon::Macaroon;
use std::time::Duration;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tokio_stream::StreamExt as _;
use tonic::{Code, Request, Status, client::Grpc, service::interceptor::InterceptedService};

async fn funded(settings: ctl::SetPayingRequest) -> RunningNode {
    let node = Server::start(Config::new("alice")).await.unwrap();
    let channel = ctl::OpenChannelRequest { capacity_sat: 100_000, local_sat: 100_000, ..Default::default() };
    node.command(Command::OpenChannel(channel)).unwrap();
    node.command(Command::SetPaying(settings)).unwrap();
    node
}

/// Returns the paying macaroon, restricted to this duration from now.
fn paying_for(node: &RunningNode, time: Duration) -> String {
    let macaroon = Macaroon::parse(&std::fs::read(&node.ready().paying_macaroon).unwrap()).unwrap();
    let end = (OffsetDateTime::now_utc() + time).format(&Rfc3339).unwrap();
    hex::encode(macaroon.with_caveat(&format!("time-before {end}")).to_bytes())
}

async fn call<T: prost::Message + 'static>(
    node: &RunningNode,
    macaroon: String,
    method: &str,
    request: Request<T>,
) -> Result<Vec<Payment>, Status> {
    let channel = channel_to(node.grpc_addr(), &node.tls_cert_pem()).await;
    let mut client = Grpc::new(InterceptedService::new(channel, WithMacaroon(Some(macaroon))));
    client.ready().await.unwrap();
    let path = format!("/routerrpc.Router/{method}").parse().unwrap();
    let response = client.server_streaming(request, path, tonic_prost::ProstCodec::default()).await?;
    response.into_inner().collect().await
}

fn send(invoice: &ForeignInvoice) -> Request<SendPaymentRequest> {
    let payment_request = invoice.encode();
    Request::new(SendPaymentRequest {
        payment_request,
        fee_limit_sat: 10,
        cancelable: true,
        ..Default::default()
    })
}

async fn track(node: &RunningNode, invoice: &ForeignInvoice) -> Result<Vec<Payment>, Status> {
    let request =
        TrackPaymentRequest { payment_hash: invoice.hash().0.to_vec().into(), no_inflight_updates: true };
    call(node, paying_for(node, SOON), "TrackPaymentV2", Request::new(request)).await
}

#[tokio::test]
async fn only_the_paying_macaroon_pays() {
    let (node, invoice) = (funded(ctl::SetPayingRequest::default()).await, ForeignInvoice::fresh(5_000));
    let denied = call(&node, macaroon(&node), "SendPaymentV2", send(&invoice)).await.unwrap_err();
    assert_eq!((denied.code(), denied.message()), (Code::Unknown, "permission denied"));
    assert_eq!(track(&node, &invoice).await.unwrap_err().code(), Code::NotFound);

    let updates = call(&node, paying_for(&node, SOON), "SendPaymentV2", send(&invoice)).await.unwrap();
    let statuses: Vec<_> = updates.iter().map(Payment::status).collect();
    assert_eq!(statuses, [PaymentStatus::Initiated, PaymentStatus::InFlight, PaymentStatus::Succeeded]);
    assert_eq!(track(&node, &invoice).await.unwrap(), updates[2..]);
    let again = call(&node, paying_for(&node, SOON), "SendPaymentV2", send(&invoice)).await.unwrap_err();
    assert_eq!((again.code(), again.message()), (Code::AlreadyExists, "invoice is already paid"));
    let ledger = control(&node).await.get_payouts(ctl::GetPayoutsRequest {}).await.unwrap().into_inner();
    assert_eq!(ledger.payouts.iter().map(|payout| payout.amount_msat).collect::<Vec<_>>(), [5_000]);
}

#[tokio::test]
async fn a_request_that_arrives_after_its_macaroon_expired_leaves_no_record() {
    let node = funded(ctl::SetPayingRequest { delay_before_check_ms: Some(200), ..Default::default() }).await;
    let (invoice, macaroon) = (ForeignInvoice::fresh(5_000), paying_for(&node, Duration::from_millis(100)));
    let refused = call(&node, macaroon, "SendPaymentV2", send(&invoice)).await.unwrap_err();
    let text = refused.message();
    assert!(text.starts_with("caveat \"time-before 2"), "{text}");
    assert!(text.ends_with("\" not satisfied: macaroon has expired"), "{text}");
    assert_eq!(track(&node, &invoice).await.unwrap_err().code(), Code::NotFound);
}

#[tokio::test]
async fn the_deadline_runs_during_a_delay_after_the_macaroon_check_but_not_before_it() {
    let before = ctl::SetPayingRequest { delay_before_check_ms: Some(1_500), ..Default::default() };
    let after = ctl::SetPayingRequest { delay_before_record_ms: Some(1_500), ..Default::default() };
    for (delay, end) in [
        (before, (PaymentStatus::Succeeded, PaymentFailureReason::FailureReasonNone)),
        (after, (PaymentStatus::Failed, PaymentFailureReason::FailureReasonTimeout)),
    ] {
        let (node, invoice) = (funded(delay).await, ForeignInvoice::fresh(5_000));
        let mut request = send(&invoice);
        request.set_timeout(Duration::from_secs(1));
        call(&node, paying_for(&node, SOON), "SendPaymentV2", request).await.unwrap_err();
        let updates = until("the payment has a record", SOON, || async { track(&node, &invoice).await.ok() });
        let updates = updates.await.unwrap();
        assert_eq!((updates[0].status(), updates[0].failure_reason()), end);
    }
}
