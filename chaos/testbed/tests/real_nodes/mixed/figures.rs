//! The time for which CLN waits for the plugin's answer, from the timestamps in CLN's log.

use super::super::{Backend, Cln, SendPayment, proxy};
use super::setup::MixedNetwork;
use mux_proto::{mux::v1::AddInvoiceRequest, routerrpc::ForwardHtlcInterceptResponse};
use mux_raft::types::Preimage;
use serde_json::{Value, json};
use tokio_stream::wrappers::ReceiverStream;

const PAYMENTS: u8 = 100;

async fn report(cln: &Cln, what: &str) {
    let log = cln.client.call("getlog", json!({ "level": "trace" })).await;
    let is_hook = |entry: &&Value| {
        entry["log"]
            .as_str()
            .is_some_and(|line| line.contains("htlc_accepted hook") && line.contains("mux-cln-plugin"))
    };
    let seconds = |entry: &Value| entry["time"].as_str().unwrap().parse::<f64>().unwrap();
    let times: Vec<f64> = log["log"].as_array().unwrap().iter().filter(is_hook).map(seconds).collect();
    let calls = times.rchunks_exact(2).take(PAYMENTS.into());
    let mut waits_ms: Vec<f64> = calls.map(|call| (call[1] - call[0]) * 1_000.0).collect();
    waits_ms.sort_by(f64::total_cmp);
    assert!(waits_ms.len() == usize::from(PAYMENTS) && waits_ms[0] > 0.0, "{waits_ms:?}");
    let [p50, p95] = [50, 95].map(|percent| waits_ms[waits_ms.len() * percent / 100]);
    println!("{what}: p50 {p50:.2} ms, p95 {p95:.2} ms");
}

scenario!([cln_26_12]: figures_of_the_time_that_the_plugin_and_the_proxy_add);
async fn figures_of_the_time_that_the_plugin_and_the_proxy_add(backend: Backend) {
    let mut net = MixedNetwork::start(backend.without_delay()).await;
    net.stop_alice().await;
    let liquidity = net.invoice(1_000_000).await;
    net.dave.client.call("xpay", json!({ "invstring": liquidity.payment_request })).await;
    let mut invoices = Vec::new();
    for number in 0..PAYMENTS {
        let preimage = Preimage([number; 32]).0.to_vec();
        let request = AddInvoiceRequest {
            amount_msat: 1_000_000,
            preimage: preimage.clone().into(),
            ..Default::default()
        };
        invoices.push((net.network.clients()[0].add_invoice(request).await.unwrap(), preimage));
    }
    for replica in &mut net.network.cluster.replicas {
        replica.process.kill().await.unwrap();
    }
    proxy::wait_attached(&net.proxy).await;

    // A client that settles at once takes the place of the replicas.
    let client = net.proxy_client();
    let (answers, queued) = tokio::sync::mpsc::channel(1);
    let mut deliveries = client.intercept(ReceiverStream::new(queued)).await.unwrap();
    for (invoice, preimage) in invoices {
        let (paying, intercepted) =
            (net.begin_over_carol(&invoice), deliveries.message().await.unwrap().unwrap());
        let (incoming_circuit_key, preimage) = (intercepted.incoming_circuit_key, preimage.into());
        answers
            .send(ForwardHtlcInterceptResponse { incoming_circuit_key, preimage, ..Default::default() })
            .await
            .unwrap();
        assert!(paying.await.unwrap().succeeded());
    }
    report(&net.carol, "an HTLC for the cluster").await;
    drop((answers, deliveries));

    net.wait_route_to_dave().await;
    for (payee, what) in
        [(&net.dave, "a forward"), (&net.carol, "a payment to CLN, which the plugin continues at once")]
    {
        for number in 0..PAYMENTS {
            let invoice = json!({ "amount_msat": 1_000_000, "label": number, "description": "" });
            let invoice = payee.client.call("invoice", invoice).await["bolt11"].as_str().unwrap().to_owned();
            assert!(
                net.network.payers[0]
                    .client
                    .pay(SendPayment::for_request(invoice))
                    .await
                    .unwrap()
                    .succeeded()
            );
        }
        report(&net.carol, what).await;
    }
    net.end().await;
}
