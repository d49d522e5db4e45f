//! Payouts in two parts whose payee does not settle both at once. An interceptor at the hub plays that payee.

use super::payouts::{Order, PayingSetup, Payouts, payments, succeeded};
use super::{Backend, TIMEOUT, wait_until};
use futures::future::select;
use mux_proto::lnrpc::htlc_attempt::HtlcStatus;
use mux_proto::lnrpc::payment::PaymentStatus;
use mux_proto::lnrpc::{self, Payment};
use mux_proto::routerrpc::{ForwardHtlcInterceptResponse, ResolveHoldForwardAction as Action};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

const PART_MSAT: i64 = 100_000_000;

scenario!(lnd: a_payout_is_booked_with_the_parts_that_its_payee_settled);
async fn a_payout_is_booked_with_the_parts_that_its_payee_settled(backend: Backend) {
    let proxied =
        PayingSetup { cap_sat: Some((300_000, 1_000_000)), is_bob_proxied: true, ..PayingSetup::default() };
    let mut setup = Box::pin(Payouts::start_with(backend, proxied)).await;
    setup.network.cluster.wait_newest_level(TIMEOUT).await.unwrap();
    let network = &setup.network;
    let before_msat = setup.balance_msat().await;

    network.step("the payee settles the second part of one payout late, and fails that of another");
    let [whole, partial] = Box::pin(pay_in_parts(&setup)).await;
    for (payment, parts) in [(&whole, 2), (&partial, 1)] {
        assert!(succeeded(payment), "{payment:?}");
        assert_eq!((payment.value_msat, payment.htlcs.len()), (2 * PART_MSAT, parts));
    }

    network.step("the ledger equals the channels, and notes the partly settled payout");
    let (sent_msat, fees_msat) = (3 * PART_MSAT, whole.fee_msat + partial.fee_msat);
    let left_msat = before_msat - (sent_msat + fees_msat).unsigned_abs();
    wait_until("the balances match", || async { (setup.balance_msat().await == left_msat).then_some(()) })
        .await;
    let file = network.cluster.dir().join("ledger.csv");
    let ledger = network.muxcli(&format!("ledger export --output {}", file.display())).await;
    assert_eq!(ledger["total"]["net_msat"], -(sent_msat + fees_msat), "{ledger:#}");
    let notes = ledger["notes"].to_string();
    assert!(notes.contains(&partial.payment_hash) && !notes.contains(&whole.payment_hash), "{notes}");

    network.step("the check of the books reads both paying nodes, and finds no difference");
    let check = network.cluster.muxcli(0, &["--json", "books", "check"]).await.unwrap();
    let report: Value = serde_json::from_str(&check.out).unwrap();
    let outgoing = json!({ "payments": 2, "sent_msat": sent_msat, "routing_fee_msat": fees_msat });
    assert_eq!((&report["outgoing"], &report["differences"]), (&outgoing, &json!([])), "{report:#}");
    assert!(!report["gaps"].to_string().contains("outgoing payments"), "{report:#}");
    setup.network.end().await;
}

/// Sends two payouts, and returns what the cluster reports. The failure comes last, because LND remembers it.
async fn pay_in_parts(setup: &Payouts) -> [Payment; 2] {
    let (hub, shop) = (&setup.network.payers[0], &setup.network.payers[1]);
    let mut orders = [setup.order(2 * PART_MSAT / 1_000).await, setup.order(2 * PART_MSAT / 1_000).await];
    orders.iter_mut().for_each(|order| order.request.max_shard_size_msat = PART_MSAT.unsigned_abs());
    let intercept = || {
        Box::pin(async move {
            let (answers, queued) = mpsc::channel(2);
            hub.client.intercept(ReceiverStream::new(queued)).await.map(|deliveries| (answers, deliveries))
        })
    };
    // LND does not confirm an interceptor, but it refuses a second one.
    let (refused, accepted) = select(intercept(), intercept()).await.into_inner();
    assert!(refused.is_err());
    let payee = Box::pin(async {
        let (answers, mut deliveries) = accepted.await.unwrap();
        for (order, last_action) in orders.iter().zip([Action::Settle, Action::Fail]) {
            let r_hash = hex::decode(&order.hash).unwrap().into();
            let lookup = lnrpc::PaymentHash { r_hash, ..Default::default() };
            let invoice: lnrpc::Invoice =
                shop.client.call("/lnrpc.Lightning/LookupInvoice", lookup).await.unwrap();
            let first = deliveries.message().await.unwrap().unwrap().incoming_circuit_key;
            let last = deliveries.message().await.unwrap().unwrap().incoming_circuit_key;
            let answer = |incoming_circuit_key, action: Action| ForwardHtlcInterceptResponse {
                incoming_circuit_key,
                action: action.into(),
                preimage: invoice.r_preimage.clone(),
                ..ForwardHtlcInterceptResponse::default()
            };
            answers.send(answer(first, Action::Settle)).await.unwrap();
            assert_in_flight_with_a_settled_part(setup, order).await;
            answers.send(answer(last, last_action)).await.unwrap();
        }
        // Closing the stream would resume an HTLC whose answer LND has not read yet.
        (answers, deliveries)
    });
    let payer = Box::pin(async {
        [orders[0].send(&setup.clients[0]).await.unwrap(), orders[1].send(&setup.clients[1]).await.unwrap()]
    });
    let both = tokio::time::timeout(2 * TIMEOUT, futures::future::join(payer, payee)).await;
    both.expect("both payouts should end").0
}

async fn assert_in_flight_with_a_settled_part(setup: &Payouts, order: &Order) {
    let at_node = wait_until("the paying node has a settled part", || async {
        let mut records = payments(&setup.network.fronts[0].client).await;
        records.extend(payments(&setup.network.fronts[1].client).await);
        let is_settled = |htlc: &lnrpc::HtlcAttempt| htlc.status() == HtlcStatus::Succeeded;
        records.into_iter().find(|one| one.payment_hash == order.hash && one.htlcs.iter().any(is_settled))
    })
    .await;
    let listed = payments(&setup.clients[2]).await;
    let in_cluster = listed.iter().find(|one| one.payment_hash == order.hash).unwrap();
    assert_eq!([at_node.status(), in_cluster.status()], [PaymentStatus::InFlight; 2]);
}
