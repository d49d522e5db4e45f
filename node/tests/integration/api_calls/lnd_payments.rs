//! Tests that LND's RPCs for outgoing payments report a final failure while sending is off, with any valid macaroon.

use super::rest::only_line;
use super::server::Server;
use base64::Engine as _;
use mux_proto::routerrpc::router_client::RouterClient;
use mux_proto::{lnrpc, routerrpc};
use mux_raft::local::SimulatedOutcome;
use mux_raft::machine::Command;
use mux_raft::machine::sending::{AttemptTag, Failure, FailureReason, NewPayment, SendingCommand};
use mux_raft::types::{Msat, PaymentHash};
use serde_json::json;
use std::time::Duration;

#[tokio::test]
async fn sends_without_a_budget_return_a_failed_payment_over_rest() {
    let server = Server::start().await;
    let invoice = server.add(21_000).await;
    let body = json!({ "payment_request": invoice.payment_request }).to_string();
    let routed = json!({ "route": { "hops": [] } }).to_string();
    let track =
        format!("/v2/router/track/{}", base64::engine::general_purpose::URL_SAFE.encode(&invoice.hash));
    for (method, path, body) in [("POST", "/v2/router/send", body.as_str()), ("GET", &track, "")] {
        let payment = &only_line(&server, method, path, body).await["result"];
        assert_eq!(payment["status"], "FAILED");
        assert_eq!(payment["payment_hash"], hex::encode(&invoice.hash));
        // LNbits treats a response without these fields as pending.
        assert!(payment["payment_preimage"].is_string() && payment["fee_msat"] == "0");
    }
    for (path, body, field, expected) in [
        ("/v2/router/route/send", &routed, "/status", "FAILED"),
        ("/v1/channels/transactions", &body, "/payment_error", "no budget"),
        ("/v1/channels/transactions/route", &routed, "/payment_error", "given route"),
        ("/v1/channels/transaction-stream", &body, "/result/payment_error", "no budget"),
    ] {
        let response = only_line(&server, "POST", path, body).await;
        assert!(response.pointer(field).unwrap().as_str().unwrap().contains(expected), "{response}");
    }
    for time_pref in [json!(1), json!(0.5), json!("-0.5")] {
        let body = json!({ "payment_request": invoice.payment_request, "time_pref": time_pref }).to_string();
        assert_eq!(only_line(&server, "POST", "/v2/router/send", &body).await["result"]["status"], "FAILED");
    }
    assert_eq!(only_line(&server, "GET", "/v1/payments?reversed=true", "").await["payments"], json!([]));
}

#[tokio::test]
async fn sweeps_are_an_empty_list_in_the_requested_form() {
    let server = Server::start().await;
    for (query, list) in
        [("", "/transaction_ids/transaction_ids"), ("?verbose=true", "/transaction_details/transactions")]
    {
        let response = only_line(&server, "GET", &format!("/v2/wallet/sweeps{query}"), "").await;
        assert_eq!(response.pointer(list), Some(&json!([])), "{response}");
    }
}

#[tokio::test]
async fn router_sends_without_a_budget_return_a_failed_payment_over_grpc() {
    let server = Server::start().await;
    let mut router = RouterClient::new(server.link().await);
    let send = routerrpc::SendPaymentRequest { payment_request: "garbage".into(), ..Default::default() };
    let track = routerrpc::TrackPaymentRequest { payment_hash: vec![1; 32].into(), ..Default::default() };
    for response in [router.send_payment_v2(send.clone()).await, router.track_payment_v2(track.clone()).await]
    {
        let mut updates = response.unwrap().into_inner();
        assert_eq!(updates.message().await.unwrap().unwrap().status(), lnrpc::payment::PaymentStatus::Failed);
        assert_eq!(updates.message().await.unwrap(), None);
    }
    for response in [router.send_payment(send.clone()).await, router.track_payment(track).await] {
        let update = response.unwrap().into_inner().message().await.unwrap().unwrap();
        assert_eq!(update.state(), routerrpc::PaymentState::FailedNoRoute);
    }
    assert!(
        router
            .send_to_route(routerrpc::SendToRouteRequest::default())
            .await
            .unwrap()
            .get_ref()
            .failure
            .is_some()
    );
    let refused = RouterClient::new(server.channel().await).send_payment_v2(send).await.unwrap_err();
    assert_eq!(refused.message(), "expected 1 macaroon, got 0");
}

#[tokio::test]
async fn a_send_to_route_stream_returns_one_failure_for_each_request() {
    let server = Server::start().await;
    let mut client = tonic::client::Grpc::new(server.link().await);
    client.ready().await.unwrap();
    let sends = [1, 2]
        .map(|byte| lnrpc::SendToRouteRequest { payment_hash: vec![byte; 32].into(), ..Default::default() });
    let request = tonic::Request::new(tokio_stream::iter(sends.clone()));
    let path = "/lnrpc.Lightning/SendToRoute".parse().unwrap();
    let mut responses = client.streaming(request, path, tonic_prost::ProstCodec::default()).await.unwrap();
    let mut hashes = Vec::new();
    while let Some(response) = responses.get_mut().message().await.unwrap() {
        let lnrpc::SendResponse { payment_hash, payment_error, .. } = response;
        assert!(!payment_error.is_empty());
        hashes.push(payment_hash);
    }
    hashes.sort();
    assert_eq!(hashes, sends.map(|send| send.payment_hash));
}

#[tokio::test]
async fn no_failure_is_reported_without_a_quorum() {
    let server = Server::start().await;
    let send = routerrpc::SendPaymentRequest {
        payment_request: server.add(21_000).await.payment_request,
        ..Default::default()
    };
    let track = routerrpc::TrackPaymentRequest { payment_hash: vec![1; 32].into(), ..Default::default() };
    let mut router = RouterClient::new(server.link().await);
    server.consensus.set_weather(SimulatedOutcome::NoQuorum);
    for response in [router.send_payment_v2(send).await, router.track_payment_v2(track).await] {
        assert_eq!(response.unwrap_err().code(), tonic::Code::Unavailable, "another replica may be paying");
    }
}

#[tokio::test]
async fn tracking_waits_for_a_send_that_another_replica_may_be_starting() {
    let server = Server::start().await;
    let run = |command| server.consensus.commit(Command::Sending(Box::new(command)), None);
    run(SendingCommand::SetBudget { root_key: 7, name: "shop".into(), limits: Default::default() });
    let mut router = RouterClient::new(server.link().await);
    let track = routerrpc::TrackPaymentRequest { payment_hash: vec![1; 32].into(), ..Default::default() };
    let mut tracking = Box::pin(router.track_payment_v2(track));
    assert!(tokio::time::timeout(Duration::from_millis(200), &mut tracking).await.is_err());
    let payment = NewPayment {
        hash: PaymentHash([1; 32]),
        id: AttemptTag([1; 16]),
        root_key: 7,
        order: Default::default(),
        amount_msat: Msat(5),
        fee_limit_msat: Msat::ZERO,
        timeout_ms: 0,
    };
    let attempt = Err(Failure::new(FailureReason::NoRoute, String::new()));
    run(SendingCommand::Start { payment, follows: 0, attempt });
    let update = tracking.await.unwrap().into_inner().message().await.unwrap().unwrap();
    assert_eq!((update.payment_index, update.value_msat), (1, 5));
}

#[tokio::test]
async fn a_replica_that_is_cut_off_while_a_lookup_waits_reports_no_failure() {
    let server = Server::start().await;
    let budget = SendingCommand::SetBudget { root_key: 7, name: "shop".into(), limits: Default::default() };
    server.consensus.commit(Command::Sending(Box::new(budget)), None);
    let mut router = RouterClient::new(server.link().await);
    let track = routerrpc::TrackPaymentRequest { payment_hash: vec![1; 32].into(), ..Default::default() };
    let mut tracking = Box::pin(router.track_payment_v2(track));
    assert!(tokio::time::timeout(Duration::from_secs(1), &mut tracking).await.is_err());
    server.consensus.set_weather(SimulatedOutcome::NoQuorum);
    assert_eq!(
        tracking.await.unwrap_err().code(),
        tonic::Code::Unavailable,
        "the others may have started it"
    );
}
