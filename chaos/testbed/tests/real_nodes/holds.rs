//! Tests that the cluster receives the money for an accepted hold invoice whatever the payer does, just as LND does for
//! its own.
//!
//! For comparison, the tests also pay a hold invoice of the front node itself, whose payer behaves in the same way.
//! That payer has a separate channel, so that a force-close by LND cannot save the cluster's HTLCs.

use crate::network::{Backend, HELD_MSAT, HoldInvoice, Network, Payee, SendPayment, TIMEOUT, wait_until};
use mux_proto::lnrpc::{
    self as api,
    invoice::InvoiceState::{Accepted, Settled},
};
use mux_proto::mux::v1::InvoiceState;
use mux_testbed::cluster::until;

pub(crate) const PAYER: usize = 0;
pub(crate) const REFERENCE_PAYER: usize = 1;

/// One accepted invoice of the cluster, and one of LND.
pub(crate) struct HoldInvoicePair {
    pub(crate) network: Network,
    pub(crate) ours: HoldInvoice,
    pub(crate) reference: HoldInvoice,
    /// The actual expiry height of all HTLCs.
    pub(crate) expiry: u32,
}

pub(crate) async fn network(backend: Backend) -> Network {
    Network::start(backend, &["payer", "reference-payer"], &["alice"], true).await
}

impl HoldInvoicePair {
    pub(crate) async fn start(backend: Backend, parts: u64) -> Self {
        let network = network(backend).await;
        let ours = HoldInvoice::accepted(&network, Payee::Cluster, PAYER, parts).await;
        let reference = HoldInvoice::accepted(&network, Payee::Lnd, REFERENCE_PAYER, parts).await;
        let expiry = network.fronts[0].htlc_expiry(ours.hash).await.unwrap();
        assert_eq!(network.fronts[0].htlc_expiry(reference.hash).await, Some(expiry));
        Self { network, ours, reference, expiry }
    }

    pub(crate) async fn stop_payers(&mut self) {
        for payer in &mut self.network.payers {
            payer.stop().await;
        }
        wait_until("the channels are inactive", || async {
            self.network.fronts[0].channels().await.iter().all(|channel| !channel.active).then_some(())
        })
        .await;
    }

    pub(crate) async fn restart_payers(&mut self) {
        for payer in &mut self.network.payers {
            payer.restart().await;
        }
    }

    pub(crate) async fn settle(&self) {
        self.reference.settle(&self.network).await;
        self.ours.settle(&self.network).await;
    }

    pub(crate) async fn assert_both_collected(self) {
        assert_collected(&self.network, &[(REFERENCE_PAYER, &self.reference), (PAYER, &self.ours)]).await;
        self.network.end().await;
    }
}

pub(crate) async fn assert_collected(network: &Network, invoices: &[(usize, &HoldInvoice)]) {
    for (payer, held) in invoices {
        let name = network.payers[*payer].name;
        assert!(network.mine_until_resolved(*payer, held.hash).await, "{name} was refunded");
    }
    // The invoices must be reported as settled long before the CSV delay ends, so mine only a few blocks.
    network.mine(6).await;
    for (_, held) in invoices {
        assert_eq!(u64::try_from(held.wait(network, Settled).await.amt_paid_msat), Ok(HELD_MSAT));
    }
}

scenario!(lnd: a_hold_invoice_is_collected_if_the_payer_force_closes_before_the_settle);
async fn a_hold_invoice_is_collected_if_the_payer_force_closes_before_the_settle(backend: Backend) {
    let test = HoldInvoicePair::start(backend, 1).await;
    for payer in &test.network.payers {
        payer.force_close().await;
    }
    test.network.mine(8).await;
    test.ours.wait_on_chain(&test.network).await;
    test.settle().await;
    test.assert_both_collected().await;
}

scenario!(lnd: a_two_part_hold_invoice_is_collected_if_the_payer_is_offline_at_the_settle);
async fn a_two_part_hold_invoice_is_collected_if_the_payer_is_offline_at_the_settle(backend: Backend) {
    let mut test = HoldInvoicePair::start(backend, 2).await;
    test.stop_payers().await;
    test.settle().await;
    test.network.mine(135).await;
    test.restart_payers().await;
    test.assert_both_collected().await;
}

scenario!(lnd: a_hold_invoice_is_collected_if_the_front_node_restarts_and_the_payer_returns_near_expiry);
async fn a_hold_invoice_is_collected_if_the_front_node_restarts_and_the_payer_returns_near_expiry(
    backend: Backend,
) {
    let mut test = HoldInvoicePair::start(backend, 1).await;
    test.stop_payers().await;
    test.settle().await;
    test.network.fronts[0].restart().await;
    let is_closed = test.network.mine_to_force_close(test.ours.hash, test.expiry).await;
    let fee_budget =
        until("a fee bump", TIMEOUT, || test.network.fronts[0].fee_budget_sat(test.expiry)).await;
    test.network.mine_to(test.expiry - 21).await;
    test.restart_payers().await;
    let reference = || test.network.payers[REFERENCE_PAYER].has_paid(test.reference.hash);
    wait_until("the payers have reconnected", reference).await;
    test.assert_both_collected().await;
    assert!(is_closed, "the protective force-close came late");
    assert!(
        fee_budget.unwrap() > HELD_MSAT / 10_000,
        "LND spends more than a tenth of the HTLC to confirm in time"
    );
}

scenario!(lnd: a_hold_invoice_can_be_settled_13_blocks_before_its_reported_expiry_but_not_later);
async fn a_hold_invoice_can_be_settled_13_blocks_before_its_reported_expiry_but_not_later(backend: Backend) {
    let network = network(backend).await;
    let in_time = HoldInvoice::accepted(&network, Payee::Cluster, PAYER, 1).await;
    let late = HoldInvoice::accepted(&network, Payee::Cluster, PAYER, 1).await;
    let reported = u32::try_from(in_time.wait(&network, Accepted).await.htlcs[0].expiry_height).unwrap();
    network.mine_to(reported - 13).await;
    wait_until("the cluster knows the height", || async {
        let status = network.clients()[0].status().await.ok()?;
        (status.front_nodes[0].block_height == reported - 13).then_some(())
    })
    .await;
    in_time.settle(&network).await;
    in_time.wait(&network, Settled).await;

    network.step("the next block cancels the other invoice");
    network.mine(1).await;
    network.wait_state(late.hash, InvoiceState::Canceled).await;
    assert!(network.mine_until_resolved(PAYER, in_time.hash).await);
    assert!(!network.mine_until_resolved(PAYER, late.hash).await);
    network.end().await;
}

scenario!(lnd: a_hold_invoice_is_collected_by_force_close_if_a_restarted_lnd_does_not_replay_it);
/// After a restart, LND renumbers the unanswered HTLCs of a forwarding package. It does not replay an HTLC whose new
/// index belonged to a payment to the node's own invoice (`processRemoteAdds` in htlcswitch/link.go).
async fn a_hold_invoice_is_collected_by_force_close_if_a_restarted_lnd_does_not_replay_it(backend: Backend) {
    let mut network = network(backend).await;
    let reference = HoldInvoice::accepted(&network, Payee::Lnd, REFERENCE_PAYER, 1).await;
    let ours =
        [HoldInvoice::add(&network, Payee::Cluster).await, HoldInvoice::add(&network, Payee::Cluster).await];
    let mut requests = Vec::new();
    for held in &ours {
        let own = api::Invoice { value: 1_000, ..Default::default() };
        let own: api::AddInvoiceResponse =
            network.fronts[0].client.call("/lnrpc.Lightning/AddInvoice", own).await.unwrap();
        requests.extend([own.payment_request, held.payment_request.clone()]);
    }
    // While the front node is paused, the payer can sign only once, so the four HTLCs span at most two commitments.
    network.fronts[0].process.pause().unwrap();
    for request in requests {
        network.payers[PAYER].begin_payment(SendPayment::for_request(request)).await;
    }
    network.fronts[0].process.resume().unwrap();
    for held in &ours {
        held.wait(&network, Accepted).await;
    }
    let only_ours =
        || async { (network.payers[PAYER].channels().await[0].pending_htlcs.len() == 2).then_some(()) };
    wait_until("the payments to the node itself are settled", only_ours).await;
    network.fronts[0].restart().await;
    network.wait_channels().await;
    network.wait_ready().await;

    for held in [&reference, &ours[0], &ours[1]] {
        held.settle(&network).await;
    }
    // The cluster answers this new payment only after all replayed HTLCs.
    let after = crate::network::invoice(&network.clients()).await;
    network.pay_over(network.channel_to(0).await, &after).await;
    network.wait_state(after.hash[..].try_into().unwrap(), InvoiceState::Settled).await;
    let mut stuck = None;
    for held in &ours {
        stuck = network.fronts[0].htlc_expiry(held.hash).await.map(|expiry| (held.hash, expiry)).or(stuck);
    }
    let (hash, expiry) = stuck.expect("this LND replayed every HTLC, so the test does not apply to it");
    assert!(network.mine_to_force_close(hash, expiry).await);
    assert_collected(&network, &[(REFERENCE_PAYER, &reference), (PAYER, &ours[0]), (PAYER, &ours[1])]).await;
    network.end().await;
}
