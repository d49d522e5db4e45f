//! Tests that the cluster receives the money for an accepted hold invoice whatever the payer does, just as LND does for
//! its own.
//!
//! For comparison, the tests also pay a hold invoice of an LND front node itself, whose payer behaves in the same way.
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

/// One accepted invoice of the cluster, and one of the front node if it is an LND.
pub(crate) struct HoldInvoicePair {
    pub(crate) network: Network,
    pub(crate) ours: HoldInvoice,
    pub(crate) reference: Option<HoldInvoice>,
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
        let expiry = network.front_htlc_expiry(ours.hash).await.unwrap();
        let mut reference = None;
        if !backend.is_cln() {
            let held = HoldInvoice::accepted(&network, Payee::Lnd, REFERENCE_PAYER, parts).await;
            assert_eq!(network.front_htlc_expiry(held.hash).await, Some(expiry));
            reference = Some(held);
        }
        Self { network, ours, reference, expiry }
    }

    pub(crate) async fn stop_payers(&mut self) {
        for payer in &mut self.network.payers {
            payer.stop().await;
        }
        wait_until("the channels are inactive", || async {
            (!self.network.has_front_peer().await).then_some(())
        })
        .await;
    }

    pub(crate) async fn restart_payers(&mut self) {
        for payer in &mut self.network.payers {
            payer.restart().await;
        }
    }

    /// Returns the invoices with their payers.
    pub(crate) fn invoices(&self) -> Vec<(usize, &HoldInvoice)> {
        self.reference.iter().map(|held| (REFERENCE_PAYER, held)).chain([(PAYER, &self.ours)]).collect()
    }

    pub(crate) async fn settle(&self) {
        for (_, held) in self.invoices() {
            held.settle(&self.network).await;
        }
    }

    pub(crate) async fn assert_both_collected(self) {
        assert_collected(&self.network, &self.invoices()).await;
        self.network.end().await;
    }
}

pub(crate) async fn assert_collected(network: &Network, invoices: &[(usize, &HoldInvoice)]) {
    for (payer, held) in invoices {
        let name = network.payers[*payer].name;
        assert!(network.mine_until_resolved(*payer, held.hash).await, "{name} was refunded");
    }
    // Unlike LND, the cluster must report its invoices as settled long before the CSV delay ends.
    network.mine(6).await;
    for (_, held) in invoices.iter().filter(|(_, held)| matches!(held.payee, Payee::Cluster)) {
        assert_eq!(u64::try_from(held.wait(network, Settled).await.amt_paid_msat), Ok(HELD_MSAT));
    }
}

scenario!(holds: a_hold_invoice_is_collected_if_the_payer_force_closes_before_the_settle);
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

scenario!(holds: a_hold_invoice_is_collected_if_the_payer_force_closes_and_everything_restarts_before_the_settle);
async fn a_hold_invoice_is_collected_if_the_payer_force_closes_and_everything_restarts_before_the_settle(
    backend: Backend,
) {
    let mut test = HoldInvoicePair::start(backend, 2).await;
    for payer in &test.network.payers {
        payer.force_close().await;
    }
    test.network.mine(8).await;
    test.ours.wait_on_chain(&test.network).await;
    test.network.cluster.kill_replicas().await.unwrap();
    test.network.proxies[0].kill_all().await.unwrap();
    test.network.start_front().await;
    // Core Lightning forgets a channel 100 blocks after its last output is resolved.
    test.network.mine(105).await;
    test.network.proxies[0].restart().await.unwrap();
    test.network.cluster.start_replicas().unwrap();
    test.network.wait_ready().await;
    test.settle().await;
    test.assert_both_collected().await;
}

scenario!(holds: a_hold_invoice_is_settled_long_before_the_csv_delay_if_the_payer_takes_the_preimage_and_dies);
/// The settle reaches the channel's link, so LND 0.22 stores the preimage and does not deliver the HTLC from the chain.
async fn a_hold_invoice_is_settled_long_before_the_csv_delay_if_the_payer_takes_the_preimage_and_dies(
    backend: Backend,
) {
    let mut network = Network::start(backend, &["payer"], &["alice"], true).await;
    let held = HoldInvoice::accepted(&network, Payee::Cluster, PAYER, 1).await;
    let expiry = network.front_htlc_expiry(held.hash).await.unwrap();
    network.payers[PAYER].process.pause().unwrap();
    held.settle(&network).await;
    network.payers[PAYER].stop().await;
    assert!(network.mine_to_force_close(held.hash, expiry).await);
    let is_settled = || async {
        let invoice = network.clients()[0].invoice(held.hash).await.ok()??;
        (invoice.state() == InvoiceState::Settled).then_some(invoice)
    };
    let mut settled = None;
    while settled.is_none() && network.chain.height().await.unwrap() < expiry.into() {
        network.mine(1).await;
        settled = until("the invoice is settled", TIMEOUT / 20, is_settled).await.ok();
    }
    assert_eq!(settled.expect("the invoice is not settled at the expiry").amount_received_msat, HELD_MSAT);
    network.end().await;
}

scenario!([lnd_0_21_bbolt]: an_lnd_0_21_finishes_an_accepted_hold_invoice_and_gets_no_new_one);
async fn an_lnd_0_21_finishes_an_accepted_hold_invoice_and_gets_no_new_one(backend: Backend) {
    let mut network = Network::start_at_level(backend, 14).await;
    let held = HoldInvoice::accepted(&network, Payee::Cluster, PAYER, 1).await;
    network.cluster.kill_replicas().await.unwrap();
    network.cluster.replicas.iter_mut().for_each(|replica| replica.start_as.level_hold = None);
    network.cluster.start_replicas().unwrap();
    wait_until("new hold invoices are refused", || async {
        let output = network.cluster.muxcli(0, &["invoice", "hold", "1sat"]).await.ok()?;
        output.err.contains("upgrade one to LND 0.22").then_some(())
    })
    .await;
    network.payers[PAYER].force_close().await;
    network.mine(8).await;
    held.wait_on_chain(&network).await;
    held.settle(&network).await;
    assert_collected(&network, &[(PAYER, &held)]).await;
    network.end().await;
}

scenario!(holds: a_two_part_hold_invoice_is_collected_if_the_payer_is_offline_at_the_settle);
async fn a_two_part_hold_invoice_is_collected_if_the_payer_is_offline_at_the_settle(backend: Backend) {
    let mut test = HoldInvoicePair::start(backend, 2).await;
    test.stop_payers().await;
    test.settle().await;
    test.network.mine(135).await;
    test.restart_payers().await;
    test.assert_both_collected().await;
}

scenario!(holds: a_hold_invoice_is_collected_if_the_front_node_restarts_and_the_payer_returns_near_expiry);
async fn a_hold_invoice_is_collected_if_the_front_node_restarts_and_the_payer_returns_near_expiry(
    backend: Backend,
) {
    let mut test = HoldInvoicePair::start(backend, 1).await;
    test.stop_payers().await;
    test.settle().await;
    test.network.start_front().await;
    if backend.is_cln() {
        // Core Lightning has not closed the channel yet, and does not fail the HTLC when the peer reconnects.
        test.network.mine_to(test.expiry - 18).await;
        test.restart_payers().await;
        return test.assert_both_collected().await;
    }
    let is_closed = test.network.mine_to_force_close(test.ours.hash, test.expiry).await;
    let fee_budget =
        until("a fee bump", TIMEOUT, || test.network.fronts[0].fee_budget_sat(test.expiry)).await;
    test.network.mine_to(test.expiry - 21).await;
    test.restart_payers().await;
    let reference = test.reference.as_ref().unwrap().hash;
    wait_until("the payers have reconnected", || test.network.payers[REFERENCE_PAYER].has_paid(reference))
        .await;
    test.assert_both_collected().await;
    assert!(is_closed, "the protective force-close came late");
    assert!(
        fee_budget.unwrap() > HELD_MSAT / 10_000,
        "LND spends more than a tenth of the HTLC to confirm in time"
    );
}

scenario!(holds: a_hold_invoice_can_be_settled_13_blocks_before_its_reported_expiry_but_not_later);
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

scenario!(lnd_holds: a_restarted_lnd_replays_the_held_htlcs_of_a_partly_answered_forwarding_package);
/// LND before 0.21.7 renumbered such HTLCs, and never replayed some of them.
async fn a_restarted_lnd_replays_the_held_htlcs_of_a_partly_answered_forwarding_package(backend: Backend) {
    let mut network = network(backend).await;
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

    for held in &ours {
        held.settle(&network).await;
        held.wait(&network, Settled).await;
    }
    network.end().await;
}
