//! Payment requests that race with the reload of a real proxy process.

use super::standby::{TIMEOUT, start};
use futures::future::join_all;
use mux_proto::routerrpc::SendPaymentRequest;
use muxd_common::macaroon::Macaroon;
use muxd_front_node::{EndpointConfig, PaymentClient, TAG_RECORD, is_refusal};
use muxd_replica::NodeWiring;
use std::cell::Cell;

const RELOADS: usize = 10;
const CONNECTIONS: usize = 6;
const CALLS_PER_CONNECTION: usize = 4;

/// Any other error would keep a payment in flight until its fence, and then fail it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_payment_request_during_a_reload_is_answered_or_known_to_be_unsent() {
    let (node, mut proxy) = start().await;
    let endpoint =
        EndpointConfig { address: proxy.address.to_string(), tls_cert: node.ready().tls_cert.clone().into() };
    let listener = NodeWiring::default().lnd.listener(&endpoint);
    let macaroon = Macaroon::parse(&std::fs::read(&node.ready().macaroon).unwrap()).unwrap();
    let mut clients = Vec::new();
    for _ in 0..CONNECTIONS {
        let client = PaymentClient::new(listener.connect().await.unwrap(), macaroon.clone());
        clients.extend(vec![client; CALLS_PER_CONNECTION]);
    }
    // LND refuses this request, because it has no invoice.
    let mut request = SendPaymentRequest::default();
    request.first_hop_custom_records.insert(TAG_RECORD, vec![1; 16].into());

    let (is_done, answers) = (Cell::new(false), Cell::new(0));
    let send = async |client: &PaymentClient| {
        let mut unclear = Vec::new();
        while !is_done.get() {
            match client.try_send(request.clone(), TIMEOUT).await {
                Ok(None) => {}
                Err(status) if !is_refusal(&status) => unclear.push(format!("{status:?}")),
                Ok(Some(_)) | Err(_) => answers.set(answers.get() + 1),
            }
        }
        unclear
    };
    let reload = async {
        for _ in 0..RELOADS {
            proxy.hand_over(TIMEOUT).await.unwrap();
        }
        is_done.set(true);
    };
    let unclear = tokio::join!(join_all(clients.iter().map(send)), reload).0.concat();
    assert!(unclear.is_empty(), "{unclear:#?}");
    assert!(answers.get() > RELOADS);
}
