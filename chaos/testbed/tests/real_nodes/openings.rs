//! Tests that a channel carries hold invoices only if LND can identify its HTLCs after a force-close and a restart.

use crate::holds::{assert_collected, network};
use crate::network::{Backend, HoldInvoice, Network, Payee, SendPayment, TIMEOUT, invoice, wait_until};
use mux_proto::lnrpc::invoice::InvoiceState::Accepted;
use mux_testbed::cluster::{fetch, until};

const WARNING: &str = "hold invoices cannot be paid through this channel";

async fn hold_over(network: &Network, payer: usize, chan_id: u64) -> Option<HoldInvoice> {
    hold_for(Payee::Cluster, network, payer, chan_id).await
}

/// Pays a new hold invoice through one channel. Returns it if it was accepted, or `None` if the payment failed.
async fn hold_for(payee: Payee, network: &Network, payer: usize, chan_id: u64) -> Option<HoldInvoice> {
    let (held, payer) = (HoldInvoice::add(network, payee).await, &network.payers[payer]);
    let request = SendPayment::for_request(held.payment_request.clone());
    // The 3 s payment timeout expires before the cluster fails the HTLC back, so the payer does not retry.
    payer
        .begin_payment(SendPayment { outgoing_chan_ids: vec![chan_id], timeout_seconds: 3, ..request })
        .await;
    let outcome = || async {
        let is_accepted = held.look_up(network).await?.state() == Accepted;
        if is_accepted { Some(true) } else { payer.has_paid(held.hash).await }
    };
    wait_until("the payment is accepted or has failed", outcome).await.then_some(held)
}

async fn restart_front_node(network: &mut Network) {
    network.fronts[0].restart().await;
    network.wait_ready().await;
}

async fn wait_for_unverified(network: &Network, channels: u8) {
    let expected = format!("mux_front_node_unverified_channels{{node=\"alice\"}} {channels}\n");
    for replica in &network.cluster.replicas {
        let reached = || async {
            let page = fetch(replica.metrics, "/metrics").await.ok()?;
            String::from_utf8_lossy(&page).contains(&expected).then_some(())
        };
        until(&expected, TIMEOUT * 2, reached).await.unwrap();
    }
}

scenario!(lnd: hold_invoices_are_collected_after_lnd_restarts_during_channel_opening_and_force_close);
/// Both channels get an HTLC with the same index. If LND cannot tell the channels apart, it delivers only one HTLC.
async fn hold_invoices_are_collected_after_lnd_restarts_during_channel_opening_and_force_close(
    backend: Backend,
) {
    let mut network = network(backend).await;
    network.step("a channel whose opening the replicas saw carries hold invoices at once");
    network.begin_opening(0).await;
    let observed = network.confirm_openings(&[0]).await[0];
    let first = hold_over(&network, 0, observed).await.expect("the payment was refused");
    first.settle(&network).await;

    network.step("the front node restarts while two channels are pending");
    network.begin_opening(0).await;
    network.begin_opening(1).await;
    restart_front_node(&mut network).await;
    let channels = network.confirm_openings(&[0, 1]).await;
    let mut held = [hold_over(&network, 0, channels[0]).await, hold_over(&network, 1, channels[1]).await];
    let was_refused = held.iter().all(Option::is_none);
    if was_refused {
        network.step("other invoices are still paid, and one restart lifts the restriction");
        network.pay_over(channels[0], &invoice(&network.clients()).await).await;
        wait_for_unverified(&network, 2).await;
        assert!(network.count_logged(WARNING) >= 2);
        // Keep the HTLC indexes of the two channels equal.
        assert!(hold_over(&network, 1, channels[1]).await.is_none());
        restart_front_node(&mut network).await;
        wait_for_unverified(&network, 0).await;
        network.confirm_openings(&[0, 1]).await;
        held = [hold_over(&network, 0, channels[0]).await, hold_over(&network, 1, channels[1]).await];
    }

    network.step("both payers force-close, and the front node restarts");
    let held = held.map(|held| held.expect("the payment was refused"));
    for (payer, chan_id) in network.payers.iter().zip(channels) {
        payer.force_close_channel(chan_id).await;
    }
    network.mine(8).await;
    for held in &held {
        held.wait_on_chain(&network).await;
    }
    restart_front_node(&mut network).await;
    for held in &held {
        held.settle(&network).await;
    }
    assert_collected(&network, &[(0, &held[0]), (1, &held[1])]).await;
    assert!(was_refused, "this LND delivered both HTLCs, so the verification is not needed for it");
    network.end().await;
}

scenario!([lnd_0_22_bbolt]: plain_lnd_loses_a_hold_invoice_on_a_channel_that_was_opening_during_a_restart);
/// Shows that plain LND also loses a hold invoice payment if it restarted while the channel was opening. So the
/// cluster, which accepts older channels without checking for this, is no less safe than LND.
async fn plain_lnd_loses_a_hold_invoice_on_a_channel_that_was_opening_during_a_restart(backend: Backend) {
    let mut network = network(backend).await;
    network.begin_opening(0).await;
    restart_front_node(&mut network).await;
    let channel = network.confirm_openings(&[0]).await[0];
    let held = hold_for(Payee::Lnd, &network, 0, channel).await.expect("the payment was refused");
    let expiry = network.fronts[0].htlc_expiry(held.hash).await.unwrap();

    network.payers[0].force_close_channel(channel).await;
    network.mine(8).await;
    let is_closed = || async { network.fronts[0].htlc_expiry(held.hash).await.is_none().then_some(()) };
    wait_until("the front node sees the force-close", is_closed).await;
    restart_front_node(&mut network).await;
    network.mine(1).await;
    held.settle(&network).await;
    // Mine one block at a time, to give LND's sweeper many chances to claim the HTLC.
    for _ in 0..20 {
        network.mine(1).await;
    }
    network.mine_to(expiry).await;
    assert!(!network.mine_until_resolved(0, held.hash).await, "this LND collected the payment");
    network.end().await;
}
