//! Tests that a proxy collects what the cluster has decided to settle, and lets no replica move the node's funds.

use super::hold_invoice::BLOCK_INTERVAL;
use super::{AMOUNT_MSAT, Backend, Network, PERMISSIONS, SendPayment, TIMEOUT, invoice, rpc, wait_until};
use crate::holds::{HoldInvoicePair, PAYER};
use mux_proto::lnrpc::ChannelPoint;
use mux_proto::mux::v1::InvoiceState;
use mux_raft::types::PaymentHash;
use mux_testbed::cluster::until;

impl HoldInvoicePair {
    /// Settles while the payers are away, and kills all replicas.
    async fn settled_without_replicas(backend: Backend) -> Self {
        let mut test = Self::start(backend, 1).await;
        test.stop_payers().await;
        test.settle().await;
        test.network.cluster.kill_replicas().await.unwrap();
        test
    }

    /// Checks that both payers have paid, before the replicas return and book the payment.
    async fn assert_paid_and_booked(mut self) {
        for (payer, held) in self.invoices() {
            assert!(self.network.mine_until_resolved(payer, held.hash).await, "payer {payer} was refunded");
        }
        self.network.cluster.start_replicas().unwrap();
        self.assert_both_collected().await;
    }
}

scenario!(holds: a_settle_is_collected_off_chain_after_a_power_cut_from_which_no_replica_returns);
async fn a_settle_is_collected_off_chain_after_a_power_cut_from_which_no_replica_returns(backend: Backend) {
    let mut test = HoldInvoicePair::settled_without_replicas(backend).await;
    test.network.proxies[0].kill_all().await.unwrap();
    test.network.start_front().await;
    test.network.proxies[0].restart().await.unwrap();
    test.restart_payers().await;
    wait_until("the payer has paid without a block", || test.network.payers[PAYER].has_paid(test.ours.hash))
        .await;
    test.assert_paid_and_booked().await;
}

scenario!(holds: a_settle_is_claimed_on_chain_without_replicas_if_the_payer_returns_after_the_expiry);
async fn a_settle_is_claimed_on_chain_without_replicas_if_the_payer_returns_after_the_expiry(
    backend: Backend,
) {
    let mut test = HoldInvoicePair::settled_without_replicas(backend).await;
    assert!(test.network.mine_to_force_close(test.ours.hash, test.expiry).await);
    while test.network.chain.height().await.unwrap() <= test.expiry.into() {
        test.network.mine(1).await;
        tokio::time::sleep(BLOCK_INTERVAL / 3).await;
    }
    test.restart_payers().await;
    test.assert_paid_and_booked().await;
}

scenario!(holds: a_settle_at_the_last_block_is_collected_although_the_node_is_then_down_for_eight_blocks);
async fn a_settle_at_the_last_block_is_collected_although_the_node_is_then_down_for_eight_blocks(
    backend: Backend,
) {
    let mut test = HoldInvoicePair::start(backend, 1).await;
    let deadline =
        test.network.clients()[0].invoice(test.ours.hash).await.unwrap().unwrap().settle_deadline_height;
    test.network.mine_to(deadline - 1).await;
    test.stop_payers().await;
    test.settle().await;
    test.network.stop_front().await;
    test.network.mine(8).await;
    test.network.start_front().await;
    test.restart_payers().await;
    test.assert_both_collected().await;
}

scenario!(lnd: an_htlc_that_the_proxy_has_failed_back_never_counts_after_a_restart_of_the_proxy);
/// LND keeps the FAIL in the mailbox of an offline peer's link. When the peer reconnects, LND sends it, and replays the HTLC too.
async fn an_htlc_that_the_proxy_has_failed_back_never_counts_after_a_restart_of_the_proxy(backend: Backend) {
    let backend = Backend { round_trip: 10 * backend.round_trip, ..backend };
    let mut network = Network::start(backend, &["payer"], &["alice"], true).await;
    let request = invoice(&network.clients()).await;
    let hash = PaymentHash::try_from(&*request.hash).unwrap();
    network.cluster.kill_replicas().await.unwrap();
    network.payers[0].begin_payment(SendPayment::to(&request)).await;
    let count = async |network: &Network, series| {
        network.proxies[0].metric(series).await.filter(|count| *count > 0.0)
    };
    wait_until("the proxy holds the HTLC", || count(&network, "mux_proxy_htlcs{client=\"cluster\"}")).await;
    network.payers[0].stop().await;
    let failed = || count(&network, "mux_proxy_answers_total{action=\"fail\"}");
    until("the proxy fails the HTLC back", 5 * TIMEOUT, failed).await.unwrap();
    network.proxies[0].restart().await.unwrap();
    network.cluster.start_replicas().unwrap();
    network.wait_state(hash, InvoiceState::Open).await;

    network.payers[0].restart().await;
    let has_paid = wait_until("the payment ends", || network.payers[0].has_paid(hash)).await;
    let booked =
        network.wait_state(hash, if has_paid { InvoiceState::Settled } else { InvoiceState::Open }).await;
    assert_eq!(booked.amount_received_msat, if has_paid { AMOUNT_MSAT } else { 0 });
    network.end().await;
}

#[derive(Clone, PartialEq, prost::Message)]
struct CloseToAddress {
    #[prost(message, optional, tag = "1")]
    channel_point: Option<ChannelPoint>,
    #[prost(string, tag = "5")]
    delivery_address: String,
}

scenario!(lnd: a_replicas_macaroon_cannot_close_a_channel_to_another_wallet_through_a_proxy_that_only_receives);
async fn a_replicas_macaroon_cannot_close_a_channel_to_another_wallet_through_a_proxy_that_only_receives(
    backend: Backend,
) {
    let network = Network::start(backend, &["payer"], &["alice"], true).await;
    let (alice, chan_id) = (&network.fronts[0], network.channel_to(0).await);
    let mut replica = rpc::Client::new(network.proxies[0].address, &alice.tls_cert);
    replica.macaroon =
        hex::encode(std::fs::read(network.bake(alice, PERMISSIONS).await).unwrap()).parse().ok();
    let close = CloseToAddress {
        channel_point: Some(alice.channel_point(chan_id).await),
        delivery_address: network.payers[0].address().await,
    };
    let refusal = replica.first_update("/lnrpc.Lightning/CloseChannel", close).await.unwrap_err();
    assert!(refusal.message().contains("only without options"), "{refusal}");
    network.pay_over(chan_id, &invoice(&network.clients()).await).await;
    network.end().await;
}
