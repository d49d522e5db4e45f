//! Hold invoices on taproot channels, which are claimed from the payer's commitment and from the front node's own.

use super::{Backend, CAPACITY, HoldInvoice, Network, PAYER, Payee, invoice, rpc};
use crate::holds::assert_collected;

const TAPROOT: &str = "--protocol.simple-taproot-chans";

/// The payers, with the `lnrpc.CommitmentType` of their channels: the final scripts, and the staging scripts of older channels.
const PAYERS: [(&str, i32); 4] =
    [("final-closer", 7), ("final-absent", 7), ("staging-closer", 5), ("staging-absent", 5)];

async fn claim_from_payers_commitment(network: &Network, at: usize) {
    let payer = &network.payers[at];
    network
        .step(&format!("{} pays an invoice, and force-closes before a hold invoice is settled", payer.name));
    let request = rpc::SendPayment::to(&invoice(&network.clients()).await);
    let payment = payer.client.pay(request).await.unwrap();
    assert!(payment.succeeded(), "{payment:?}");
    network.agree(&[payment]).await;
    let held = HoldInvoice::accepted(network, Payee::Cluster, at, 1).await;
    payer.force_close().await;
    network.mine(8).await;
    held.wait_on_chain(network).await;
    held.settle(network).await;
    assert_collected(network, &[(at, &held)]).await;
}

/// A timeout reveals no payment hash, and LND has no record before the CSV delay ends. The blocks alone must show which of
/// two outputs with the same amount and expiry was claimed.
async fn claim_from_own_commitment(network: &mut Network, at: usize) {
    network.step(&format!(
        "{} is offline while one hold invoice is settled and one cancelled",
        network.payers[at].name
    ));
    let settled = HoldInvoice::accepted(network, Payee::Cluster, at, 1).await;
    let cancelled = HoldInvoice::accepted(network, Payee::Cluster, at, 1).await;
    let expiry = network.fronts[0].htlc_expiry(settled.hash).await.unwrap();
    network.payers[at].stop().await;
    settled.settle(network).await;
    network.clients()[0].cancel(cancelled.hash, &cancelled.payment_request).await.unwrap();
    assert!(network.mine_to_force_close(settled.hash, expiry).await);
    network.mine(2).await;
    network.payers[at].restart().await;
    assert!(network.mine_until_resolved(at, settled.hash).await);
    network.mine_to(expiry).await;
    assert!(!network.mine_until_resolved(at, cancelled.hash).await);
    assert_collected(network, &[(at, &settled)]).await;
}

scenario!([lnd_0_22_bbolt]: hold_invoices_on_taproot_channels_are_claimed_from_either_commitment);
async fn hold_invoices_on_taproot_channels_are_claimed_from_either_commitment(backend: Backend) {
    let (names, flags) = (PAYERS.map(|(name, _)| name), [PAYER, &[TAPROOT]].concat());
    let mut network = Network::without_channels(backend, (&names, &flags), (&["alice"], &[TAPROOT])).await;
    let front = &network.fronts[0];
    for (payer, (_, commitment_type)) in network.payers.iter().zip(PAYERS) {
        let open = rpc::OpenChannel {
            private: true,
            commitment_type,
            ..rpc::OpenChannel::to(&front.pubkey, CAPACITY)
        };
        network.open_channel(payer, front, open).await;
        payer.channel_with(front).await;
    }
    network.mine(6).await;
    network.add_front_nodes(true).await;
    for closer in [0, 2] {
        Box::pin(claim_from_payers_commitment(&network, closer)).await;
        Box::pin(claim_from_own_commitment(&mut network, closer + 1)).await;
    }
    network.end().await;
}
