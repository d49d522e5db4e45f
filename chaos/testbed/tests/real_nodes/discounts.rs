//! An LND payer deducts a front node's inbound discount from the fee of the route hint.

use super::forwards::give_discount;
use super::hub::FAST_GOSSIP;
use super::payments::{AMOUNT_MSAT, hash_of};
use super::payouts::{PayingSetup, Payouts};
use super::{Backend, Lnd, Network, PERMISSIONS, SendPayment, invoice, rpc, wait_until};
use mux_proto::lnrpc::{ChanInfoRequest, ChannelEdge, PaymentFailureReason};
use mux_proto::mux::v1::InvoiceState;
use serde_json::Value;
use std::time::Duration;
use tokio::time::timeout;

const HINT_FEE_MSAT: u32 = 1_501;
pub(super) const GET_CHAN_INFO: &str = "/lnrpc.Lightning/GetChanInfo";

async fn edge(lnd: &Lnd, request: ChanInfoRequest) -> Option<ChannelEdge> {
    lnd.client.call(GET_CHAN_INFO, request).await.ok()
}

/// Sets a front node's discount, and waits until the payer knows it.
pub(super) async fn announce(payer: &Lnd, front: &Lnd, base_msat: i32, rate_ppm: i32) {
    let chan_point = payer.channel_with(front).await.channel_point;
    let is_known = || async {
        let edge =
            edge(payer, ChanInfoRequest { chan_point: chan_point.clone(), ..Default::default() }).await?;
        let policy = if edge.node1_pub == front.pubkey { edge.node1_policy } else { edge.node2_policy }?;
        let known = (policy.inbound_fee_base_msat, policy.inbound_fee_rate_milli_msat);
        (known == (base_msat, rate_ppm)).then_some(())
    };
    // LND can lose an update while it announces the channel.
    wait_until("the payer knows the discount", || async {
        give_discount(front, base_msat, rate_ppm).await;
        timeout(Duration::from_secs(10), wait_until("the update arrives", is_known)).await.ok()
    })
    .await;
}

/// Pays a new invoice through this front node, and asserts that the node receives the whole amount and this fee.
async fn pay(network: &Network, front: &Lnd, fee_msat: u64) {
    let (invoice, before) = (invoice(&network.clients()).await, front.balance_msat().await);
    let payment = network.pay_over(network.payers[0].channel_with(front).await.chan_id, &invoice).await;
    let settled = network.wait_state(hash_of(&invoice), InvoiceState::Settled).await;
    let amounts = (settled.amount_received_msat, settled.htlcs[0].incoming_amount_msat);
    assert_eq!(amounts, (AMOUNT_MSAT, AMOUNT_MSAT + fee_msat), "{payment:?}");
    wait_until("the channel has the amount and the fee", || async {
        (front.balance_msat().await == before + AMOUNT_MSAT + fee_msat).then_some(())
    })
    .await;
}

pub(super) fn reports_the_permission(status: &Value) -> bool {
    status["disabled_guarantees"].to_string().contains("cannot read channel policies")
}

scenario!(lnd: a_payer_that_deducts_the_inbound_discount_can_pay);
async fn a_payer_that_deducts_the_inbound_discount_can_pay(backend: Backend) {
    let paying = PayingSetup { hint_fee_msat: HINT_FEE_MSAT, is_bob_proxied: true, ..PayingSetup::default() };
    let setup = Box::pin(Payouts::start_with(backend, paying)).await;
    let network = &setup.network;
    let (hub, alice) = (&network.payers[0], &network.fronts[0]);

    network.step("a macaroon without GetChanInfo is reported, and the payer gets no final failure");
    network.wait_output("status", reports_the_permission).await;
    announce(hub, alice, -2, 0).await;
    let (outgoing_chan_ids, unpaid) = (vec![network.channel_to(0).await], invoice(&network.clients()).await);
    let refused =
        hub.client.pay(SendPayment { outgoing_chan_ids, ..SendPayment::to(&unpaid) }).await.unwrap();
    let is_final =
        refused.failure_reason == PaymentFailureReason::FailureReasonIncorrectPaymentDetails as i32;
    assert!(!refused.succeeded() && !refused.attempts.is_empty() && !is_final, "{refused:?}");
    let reset = hub.client.call("/routerrpc.Router/ResetMissionControl", rpc::EmptyMessage {}).await;
    let rpc::EmptyMessage {} = reset.unwrap();

    network.step("with the permission, each new discount applies, also behind a proxy");
    for front in &network.fronts {
        network.bake(front, &[PERMISSIONS, &[GET_CHAN_INFO]].concat()).await;
    }
    network.wait_output("status", |status| !reports_the_permission(status)).await;
    network.wait_ready().await;
    // 333 ppm of the amount and the hint's fee are 666.5 msat.
    let cases = [(-1, 0, 1_500), (-100, -333, 735), (-10_000, 0, 0), (0, 0, 1_501)];
    for (base_msat, rate_ppm, fee_msat) in cases {
        for front in &network.fronts {
            announce(hub, front, base_msat, rate_ppm).await;
            Box::pin(pay(network, front, fee_msat)).await;
        }
    }

    network.step("the ledger has the fees that arrived");
    let file = network.cluster.dir().join("ledger.csv");
    let ledger = network.muxcli(&format!("ledger export --output {}", file.display())).await;
    let totals = ledger["front_nodes"].as_array().unwrap().iter().map(|node| node["hint_fee_msat"].as_u64());
    let expected: u64 = cases.iter().map(|(.., fee_msat)| fee_msat).sum();
    assert_eq!(totals.collect::<Vec<_>>(), [Some(expected); 2], "{ledger:#}");
    setup.network.end().await;
}

scenario!(lnd: the_discount_of_a_zero_conf_channel_applies_after_its_alias_has_left_the_graph);
async fn the_discount_of_a_zero_conf_channel_applies_after_its_alias_has_left_the_graph(backend: Backend) {
    let network = Box::pin(Network::open_zero_conf_channel(backend, FAST_GOSSIP)).await;
    let (payer, alice) = (&network.payers[0], &network.fronts[0]);
    let macaroon = network.bake(alice, &[PERMISSIONS, &[GET_CHAN_INFO]].concat()).await;
    let (endpoint, cert, macaroon) = (alice.grpc, alice.tls_cert.display(), macaroon.display());
    let access = format!("--endpoint {endpoint} --lnd-cert {cert} --lnd-macaroon {macaroon}");
    let add = format!("front-node add {} --alias alice --fee-base-msat {HINT_FEE_MSAT}", alice.pubkey);
    network.muxcli(&format!("{add} {access}")).await;

    network.mine(6).await;
    for (lnd, peer) in [(payer, alice), (alice, payer)] {
        wait_until("the graph has the confirmed channel", || async {
            let chan_id =
                Some(lnd.channel_with(peer).await.zero_conf_confirmed_scid).filter(|id| *id != 0)?;
            let edge = edge(lnd, ChanInfoRequest { chan_id, ..Default::default() }).await?;
            if edge.node1_pub == lnd.pubkey { edge.node1_policy } else { edge.node2_policy }
        })
        .await;
    }
    announce(payer, alice, -1, 0).await;
    network.wait_ready().await;
    // The payer has only one channel, and names it by different ids in its list and in its graph.
    let invoice = invoice(&network.clients()).await;
    let payment = payer.client.pay(SendPayment::to(&invoice)).await.unwrap();
    assert!(payment.succeeded(), "{payment:?}");
    let settled = network.wait_state(hash_of(&invoice), InvoiceState::Settled).await;
    assert_eq!(settled.htlcs[0].incoming_amount_msat, AMOUNT_MSAT + u64::from(HINT_FEE_MSAT) - 1);
    network.end().await;
}
