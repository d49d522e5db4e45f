//! Tests that a node identifies the HTLCs of a new channel after a force-close and a restart, which LND 0.21 does not.

use crate::holds::{assert_collected, network};
use crate::network::{Backend, HoldInvoice, Network, Payee, SendPayment, wait_until};
use mux_proto::lnrpc::invoice::InvoiceState::Accepted;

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

scenario!(holds: hold_invoices_are_collected_after_the_node_restarts_during_channel_opening_and_force_close);
/// Both channels get an HTLC with the same index. If LND cannot tell the channels apart, it delivers only one HTLC.
async fn hold_invoices_are_collected_after_the_node_restarts_during_channel_opening_and_force_close(
    backend: Backend,
) {
    let mut network = network(backend).await;
    network.step("the front node restarts while two channels are pending");
    network.begin_opening(0).await;
    network.begin_opening(1).await;
    network.restart_front().await;
    let channels = network.confirm_openings(&[0, 1]).await;
    let held = [hold_over(&network, 0, channels[0]).await, hold_over(&network, 1, channels[1]).await];

    network.step("both payers force-close, and the front node restarts");
    let held = held.map(|held| held.expect("the payment was refused"));
    for (payer, chan_id) in network.payers.iter().zip(channels) {
        payer.force_close_channel(chan_id).await;
    }
    network.mine(8).await;
    for held in &held {
        held.wait_on_chain(&network).await;
    }
    network.restart_front().await;
    for held in &held {
        held.settle(&network).await;
    }
    assert_collected(&network, &[(0, &held[0]), (1, &held[1])]).await;
    network.end().await;
}

scenario!([lnd_0_21_bbolt]: plain_lnd_loses_a_hold_invoice_on_a_channel_that_was_opening_during_a_restart);
/// Shows why LND 0.21 gets no hold invoices.
async fn plain_lnd_loses_a_hold_invoice_on_a_channel_that_was_opening_during_a_restart(backend: Backend) {
    let mut network = network(backend).await;
    network.begin_opening(0).await;
    network.restart_front().await;
    let channel = network.confirm_openings(&[0]).await[0];
    let held = hold_for(Payee::Lnd, &network, 0, channel).await.expect("the payment was refused");
    let expiry = network.fronts[0].htlc_expiry(held.hash).await.unwrap();

    network.payers[0].force_close_channel(channel).await;
    network.mine(8).await;
    let is_closed = || async { network.fronts[0].htlc_expiry(held.hash).await.is_none().then_some(()) };
    wait_until("the front node sees the force-close", is_closed).await;
    network.restart_front().await;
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
