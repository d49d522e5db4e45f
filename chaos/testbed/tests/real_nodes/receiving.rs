//! The rules for accepting a payment, the loss of the quorum, replays, and the block deadline.

use super::forward_script::ScriptedForwards;
use super::forward_script::Step::{FromHub, Wait};
use super::hub::{HtlcOutcome, HubNetwork, PAYMENT_MSAT, SentHtlc};
use super::payments::hash_of;
use super::{Backend, SendPayment, rpc};
use futures::future::join_all;
use mux_proto::mux::v1::{AddInvoiceRequest, InvoiceState};

const WHOLE: (u64, u64) = (PAYMENT_MSAT, PAYMENT_MSAT);

/// `incorrect_or_unknown_payment_details` from the virtual node.
const REFUSED: HtlcOutcome = HtlcOutcome::Failed { code: 1, hops_left: 0 };

scenario!(all: only_a_valid_payment_with_a_durable_decision_is_settled);
async fn only_a_valid_payment_with_a_durable_decision_is_settled(backend: Backend) {
    let mut net = HubNetwork::start(backend, 30).await;
    if backend.is_cln() {
        // Alice is carol's only peer, so each reconnect would start a graph sync. CLN can answer it with unsorted channel
        // ids, on which LND disconnects again.
        net.network.payers[3].restart_with(vec!["--numgraphsyncpeers=0".into()]).await;
        net.carol().channel_with(net.alice()).await;
    }

    net.network.step("invalid payments arrive together, and each is refused");
    refuse_invalid_payments(&net).await;

    net.network.step("two payers pay one invoice at the same time, and one succeeds");
    let invoice = net.invoice().await;
    let first = net.send_part(&invoice, WHOLE, |_| {});
    let second = net.pay(SendPayment::to(&invoice)).await;
    assert_eq!(first.wait().await, if second.is_some() { REFUSED } else { HtlcOutcome::Settled });
    let settled = net.network.wait_state(hash_of(&invoice), InvoiceState::Settled).await;
    assert_eq!(settled.amount_received_msat, PAYMENT_MSAT);

    net.network.step("without a quorum, no preimage is revealed and forwards pass");
    lose_the_quorum(&mut net).await;

    net.network.step("a reconnect and restarts cause no second outgoing HTLC");
    replay_forwards(&mut net).await;

    net.network.step("an undecided payment is failed back before its channel has to close");
    net.network.set_auto_settle(false).await;
    let invoice = net.invoice().await;
    let parts = [(); 3].map(|()| net.send_part(&invoice, (PAYMENT_MSAT / 3, PAYMENT_MSAT), |_| {}));
    let expiry =
        net.network.wait_state(hash_of(&invoice), InvoiceState::Accepted).await.htlcs[0].incoming_expiry;
    net.network.mine_to(expiry - 26).await;
    for part in parts {
        assert!(matches!(part.wait().await, HtlcOutcome::Failed { hops_left: 0, .. }));
    }
    net.wait_used_slots(0).await;
    net.network.end().await;
}

async fn refuse_invalid_payments(net: &HubNetwork) {
    let short_lived = AddInvoiceRequest { amount_msat: PAYMENT_MSAT, expiry_secs: 1, ..Default::default() };
    let (expired, cancelled) =
        (net.network.clients()[0].add_invoice(short_lived).await.unwrap(), net.invoice().await);
    net.cancel(&cancelled).await;
    net.network.wait_state(hash_of(&expired), InvoiceState::Expired).await;
    let open = join_all((0..5).map(|_| net.invoice())).await;
    let wrong_secret = |route: &mut rpc::Route| {
        let record = route.hops[2].mpp_record.as_mut().unwrap();
        let mut secret = record.payment_addr.to_vec();
        secret[9] ^= 1;
        record.payment_addr = secret.into();
    };
    let few_blocks = |route: &mut rpc::Route| route.hops[1..].iter_mut().for_each(|hop| hop.expiry -= 150);
    // The front node receives less than the onion says that it forwards.
    let underfunded =
        |route: &mut rpc::Route| route.hops[0].amt_to_forward_msat = PAYMENT_MSAT.cast_signed() - 1;
    let sent = [
        net.send_part(&expired, WHOLE, |_| {}),
        net.send_part(&cancelled, WHOLE, |_| {}),
        net.send_part(&open[0], (PAYMENT_MSAT - 1, PAYMENT_MSAT - 1), |_| {}),
        net.send_part(&open[1], (2 * PAYMENT_MSAT + 1, 2 * PAYMENT_MSAT + 1), |_| {}),
        net.send_part(&open[2], WHOLE, wrong_secret),
        net.send_part(&open[3], WHOLE, few_blocks),
        net.send_part(&open[4], WHOLE, underfunded),
    ];
    assert_eq!(join_all(sent.iter().map(SentHtlc::wait)).await, [REFUSED; 7]);
    assert_eq!(join_all(open.iter().map(|invoice| net.pay_cluster(invoice, 1))).await, [true; 5]);
}

async fn lose_the_quorum(net: &mut HubNetwork) {
    let invoices = join_all((0..5).map(|_| net.invoice())).await;
    net.wait_used_slots(0).await;
    for replica in &mut net.network.cluster.replicas[1..] {
        replica.process.kill().await.unwrap();
    }
    let sent: Vec<_> = invoices.iter().map(|invoice| net.send_part(invoice, WHOLE, |_| {})).collect();
    net.wait_used_slots(sent.len()).await;
    assert_eq!(join_all((0..5).map(|_| net.pay_carol())).await, [true; 5]);
    assert!(sent.iter().all(|htlc| htlc.outcome().is_none()));
    net.network.cluster.replicas[0].process.kill().await.unwrap();
    (0..3).for_each(|at| net.network.cluster.restart_replica(at).unwrap());
    assert_eq!(join_all(sent.iter().map(SentHtlc::wait)).await, [HtlcOutcome::Settled; 5]);
    net.network.wait_ready().await;
}

async fn replay_forwards(net: &mut HubNetwork) {
    let mut forwards = ScriptedForwards::new(net).await;
    forwards.burst(net, FromHub(8), [8, 0, 0]).await;
    for (fault, pending) in ["reconnect", "proxy", "node"].into_iter().zip(9..) {
        match fault {
            "reconnect" => net.network.disconnect(net.hub()).await,
            "proxy" => net.reconfigure_proxy(|config| config).await,
            _ => net.network.restart_front().await,
        }
        net.carol().channel_with(net.alice()).await;
        net.wait_used_slots(pending - 1).await;
        forwards.burst(net, Wait, [pending - 1, 0, 0]).await;
        // A new forward follows the replays. Outgoing HTLCs are numbered, so a duplicate would leave a gap.
        forwards.burst(net, FromHub(1), [pending, 0, 0]).await;
        let htlcs = net.carol().channel_with(net.alice()).await.pending_htlcs;
        let indexes = || htlcs.iter().map(|htlc| htlc.htlc_index);
        assert_eq!(indexes().max().unwrap() - indexes().min().unwrap() + 1, pending as u64, "{fault}");
    }
    forwards.clear().await;
}
