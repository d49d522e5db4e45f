//! Tests that unpaid parts do not keep payers from paying the cluster.

use super::Backend;
use super::hub::{HtlcOutcome, HubNetwork, PAYMENT_MSAT, SentHtlc};
use super::jammer::{Attack, Jammer};
use super::wait_until;
use mux_proto::mux::v1::InvoiceState;
use mux_raft::types::PaymentHash;
use mux_testbed::cluster::fetch;

const SLOTS: usize = 30;

/// `lnrpc.Failure.FailureCode`
const MPP_TIMEOUT: i32 = 23;

scenario!(all: junk_parts_block_neither_an_invoice_nor_a_channel);
async fn junk_parts_block_neither_an_invoice_nor_a_channel(backend: Backend) {
    let net = HubNetwork::start(backend, SLOTS).await;
    for (total_msat, parts) in [(PAYMENT_MSAT + 1_000, 1), (PAYMENT_MSAT + 1_000, 3), (PAYMENT_MSAT, 1)] {
        net.network
            .step(&format!("a junk part names {total_msat} msat, and a payment in {parts} parts succeeds"));
        pay_after_a_junk_part(&net, total_msat, parts).await;
    }

    net.network.step("the parts of one invoice get half of the channel's real slots");
    let invoice = net.invoice().await;
    let junk: Vec<_> = (0..SLOTS).map(|_| net.send_junk_part(&invoice, PAYMENT_MSAT)).collect();
    let failed = || async {
        Some(junk.iter().filter_map(SentHtlc::outcome).collect::<Vec<_>>())
            .filter(|all| all.len() >= SLOTS / 2)
    };
    let failed = wait_until("half of the parts have failed", failed).await;
    assert_eq!(failed, [HtlcOutcome::Failed { code: MPP_TIMEOUT, hops_left: 0 }; SLOTS / 2]);
    net.wait_used_slots(SLOTS / 2).await;
    assert!(net.pay_cluster(&invoice, 3).await, "the jammed invoice itself is payable");
    net.wait_used_slots(0).await;

    net.network.step("so do the parts of many invoices, and payments pass while the attack continues");
    let mut jammer = Jammer::new(&net).await;
    jammer.fill(Attack::Parts, SLOTS / 3).await;
    net.wait_used_slots(SLOTS / 2).await;
    let under_pressure = || async {
        let page =
            String::from_utf8(fetch(net.network.cluster.replicas[0].metrics, "/metrics").await.ok()?).ok()?;
        page.lines()
            .any(|line| line.starts_with("mux_channels_under_pressure") && line.ends_with(" 1"))
            .then_some(())
    };
    wait_until("the metrics show the channel", under_pressure).await;
    let payments = async {
        for parts in [1, 2, 3, 6, 1, 6] {
            assert!(net.pay_cluster(&net.invoice().await, parts).await, "{parts} parts");
        }
    };
    let mut in_flight = Vec::new();
    tokio::select! { () = payments => {}, () = jammer.refill(&[Attack::Parts], &mut in_flight) => {} }
    jammer.stop(Attack::Parts).await;
    let rejected = &net.status().await["receiving"]["last_day"]["rejected"];
    assert_eq!(rejected, 0, "the firewall never refuses the cluster's HTLCs");
    net.network.end().await;
}

async fn pay_after_a_junk_part(net: &HubNetwork, total_msat: u64, parts: u64) {
    let invoice = net.invoice().await;
    let hash = PaymentHash::try_from(invoice.hash.as_ref()).unwrap();
    let junk = net.send_junk_part(&invoice, total_msat);
    let is_held = || async { net.network.clients()[0].invoice(hash).await.ok()??.htlcs.first().map(drop) };
    wait_until("the cluster holds the junk part", is_held).await;
    assert_eq!(junk.outcome(), None);
    assert!(net.pay_cluster(&invoice, parts).await);
    assert!(matches!(junk.wait().await, HtlcOutcome::Failed { hops_left: 0, .. }));
    assert_eq!(net.network.wait_state(hash, InvoiceState::Settled).await.amount_received_msat, PAYMENT_MSAT);
}
