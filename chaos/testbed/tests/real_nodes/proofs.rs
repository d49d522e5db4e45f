//! Tests that the cluster reports SETTLED only if the front node has the money, including cases where LND's own report
//! does not prove that.

use crate::network::{
    Backend, CSV_DELAY, HELD_MSAT, HoldInvoice, Network, PERMISSIONS, Payee, SendPayment, TIMEOUT, invoice,
    wait_until,
};
use mux_proto::lnrpc::{LookupHtlcResolutionRequest, LookupHtlcResolutionResponse};
use mux_proto::mux::v1::{HtlcInfo, InvoiceState};
use mux_testbed::cluster::until;

async fn network(backend: Backend) -> Network {
    Network::start(backend, &["payer"], &["alice"], true).await
}

/// Starts a payment, stops the payer, and then settles the invoice.
async fn decided(network: &mut Network) -> (HoldInvoice, HtlcInfo) {
    let held = HoldInvoice::accepted(network, Payee::Cluster, 0, 1).await;
    network.payers[0].stop().await;
    held.settle(network).await;
    let htlc = network.wait_state(held.hash, InvoiceState::Settling).await.htlcs.remove(0);
    (held, htlc)
}

async fn lnd_record(network: &Network, htlc: &HtlcInfo) -> Option<LookupHtlcResolutionResponse> {
    let request = LookupHtlcResolutionRequest { chan_id: htlc.chan_id, htlc_index: htlc.htlc_id };
    network.fronts[0].client.call("/lnrpc.Lightning/LookupHtlcResolution", request).await.ok()
}

/// Waits for the first final result that the cluster reports for the HTLC.
async fn result(network: &Network, held: &HoldInvoice) -> String {
    wait_until("the HTLC has a result", || async {
        let htlc = network.clients()[0].invoice(held.hash).await.ok()??.htlcs.pop()?;
        Some(htlc.r#final).filter(|result| result != "open")
    })
    .await
}

/// Makes the replicas forget everything that is not in the Raft log.
async fn restart_replicas(network: &mut Network) {
    for at in 0..network.cluster.replicas.len() {
        network.cluster.replicas[at].process.kill().await.unwrap();
        network.cluster.restart_replica(at).unwrap();
    }
}

/// Triggers a protective force-close. Returns when the first stage of LND's claim has one confirmation.
pub(crate) async fn protective_force_close(network: &mut Network) -> (HoldInvoice, HtlcInfo) {
    let (held, htlc) = decided(network).await;
    assert!(network.mine_to_force_close(held.hash, htlc.incoming_expiry).await);
    network.mine(2).await;
    network.payers[0].restart().await;
    assert!(network.mine_until_resolved(0, held.hash).await);
    // The payer may have learned the preimage from the mempool.
    network.mine(1).await;
    (held, htlc)
}

scenario!(lnd_holds: the_payers_timeout_spend_is_not_a_payment);
async fn the_payers_timeout_spend_is_not_a_payment(backend: Backend) {
    let mut network = network(backend).await;
    let (held, htlc) = decided(&mut network).await;
    network.step("the front node is down until the payer has force-closed and has its refund");
    network.fronts[0].stop().await;
    network.payers[0].restart().await;
    network.payers[0].force_close().await;
    network.mine(6).await;
    network.mine_to(htlc.incoming_expiry).await;
    assert!(!network.mine_until_resolved(0, held.hash).await);
    network.fronts[0].restart().await;
    let record = wait_until("LND has a record", || lnd_record(&network, &htlc)).await;
    network.step(&format!("LND reports {record:?}"));
    assert_ne!(result(&network, &held).await, "settled");

    network.mine(6).await;
    assert_eq!(network.wait_state(held.hash, InvoiceState::Partial).await.amount_received_msat, 0);
    network.end().await;
}

scenario!(lnd_holds: restarted_replicas_prove_a_claim_before_its_csv_delay_ends);
async fn restarted_replicas_prove_a_claim_before_its_csv_delay_ends(backend: Backend) {
    Box::pin(prove_after_a_restart(network(backend).await)).await;
}

scenario!(lnd_holds: restarted_replicas_prove_a_claim_on_a_zero_conf_channel_before_its_csv_delay_ends);
/// The HTLC's circuit key has the channel's alias, which does not refer to the funding output.
async fn restarted_replicas_prove_a_claim_on_a_zero_conf_channel_before_its_csv_delay_ends(backend: Backend) {
    let network = Box::pin(Network::with_zero_conf_channel(backend)).await;
    network.bake(&network.fronts[0], &[PERMISSIONS, &["/lnrpc.Lightning/PendingChannels"]].concat()).await;
    Box::pin(prove_after_a_restart(network)).await;
}

async fn prove_after_a_restart(mut network: Network) {
    let (held, htlc) = protective_force_close(&mut network).await;
    network.wait_state(held.hash, InvoiceState::Settling).await;
    restart_replicas(&mut network).await;
    network.mine_to(htlc.incoming_expiry + 10).await;
    assert_eq!(result(&network, &held).await, "settled");
    assert_eq!(lnd_record(&network, &htlc).await, None);
    network.end().await;
}

scenario!(lnd_holds: a_claim_is_unconfirmed_until_the_macaroon_permits_reading_blocks);
async fn a_claim_is_unconfirmed_until_the_macaroon_permits_reading_blocks(backend: Backend) {
    let mut network = network(backend).await;
    // The permissions that version 0.6.0 required.
    let without_blocks: Vec<_> = PERMISSIONS
        .iter()
        .copied()
        .filter(|call| !call.contains("ChainKit") && !call.ends_with("AddInvoice"))
        .collect();
    network.bake(&network.fronts[0], &without_blocks).await;
    restart_replicas(&mut network).await;
    network.wait_ready().await;
    let (held, htlc) = protective_force_close(&mut network).await;
    assert!(network.count_logged("does not permit reading blocks") > 0);

    network.mine(CSV_DELAY).await;
    let swept = until("LND has swept the second stage", TIMEOUT, || async {
        network.mine(1).await;
        lnd_record(&network, &htlc).await
    });
    assert!(swept.await.unwrap().settled);
    assert_eq!(result(&network, &held).await, "unconfirmed");

    network.step("the macaroon is replaced while the replicas run");
    network.bake(&network.fronts[0], PERMISSIONS).await;
    network.mine(1).await;
    assert_eq!(network.wait_state(held.hash, InvoiceState::Settled).await.amount_received_msat, HELD_MSAT);
    network.end().await;
}

scenario!(lnd: a_no_op_htlc_is_not_a_payment);
/// Custom record 65544 marks a no-op HTLC, and stock LND passes it to the interceptor. On a channel that `tapd` opened,
/// settling such an HTLC returns the amount to the sender.
async fn a_no_op_htlc_is_not_a_payment(backend: Backend) {
    let network = network(backend).await;
    let invoice = invoice(&network.clients()).await;
    for (record, is_payment) in [(65_544, false), (65_545, true)] {
        let request = SendPayment {
            first_hop_custom_records: [(record, Vec::new())].into(),
            ..SendPayment::to(&invoice)
        };
        let payment = network.payers[0].client.pay(request).await.unwrap();
        assert_eq!(payment.succeeded(), is_payment, "record {record}");
        network.agree(&[payment]).await;
    }
    network.end().await;
}
