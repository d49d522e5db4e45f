//! The firewall under HTLCs that share a commitment, after reconnects, and without replicas.

use super::Backend;
use super::forward_script::Step::{FromHub, FromMallory};
use super::forward_script::{ScriptedForwards, TEMPORARY_CHANNEL_FAILURE};
use super::hub::{HtlcOutcome, HubNetwork, PAYMENT_MSAT, SentHtlc};
use mux_testbed::cluster::until;
use std::time::{Duration, Instant};

/// The time after which a proxy without replicas fails the cluster's HTLCs back.
const FAIL_BACK_AFTER: Duration = Duration::from_secs(120);

/// Half of the interval at which replicas list the channels without an event.
const BEFORE_THE_NEXT_LIST: Duration = Duration::from_secs(15);

scenario!(all: no_burst_or_reconnect_gets_a_forward_past_the_firewall);
async fn no_burst_or_reconnect_gets_a_forward_past_the_firewall(backend: Backend) {
    let mut net = HubNetwork::start(backend, 30).await;
    let mut forwards = ScriptedForwards::new(&net).await;

    net.network.step("the history has every forward of a burst");
    forwards.burst(&net, FromHub(1), [1, 0, 0]).await;
    forwards.burst(&net, FromHub(20), [21, 0, 0]).await;
    clear(&net, &mut forwards).await;
    net.network
        .wait_output("firewall history --limit 99", |all| all["forwards"].as_array().unwrap().len() == 21)
        .await;

    net.network.step("30 held forwards arrive together, and the reserve leaves slots for a payment");
    net.change_rules("settings --enforce true").await;
    forwards.burst(&net, FromHub(30), [6, 0, 24]).await;
    net.wait_used_slots(6).await;
    assert!(net.pay_cluster(&net.invoice().await, 3).await);
    clear(&net, &mut forwards).await;

    apply_each_limit(&net, &mut forwards).await;

    net.change_rules(&format!("set --from {} --mode block", net.hub().pubkey)).await;
    for reconnects in [false, false, false, true, true, true] {
        net.network.step(&format!(
            "a blocked peer sends a burst and a payment in parts; after a reconnect: {reconnects}"
        ));
        let invoice = net.invoice().await;
        if reconnects {
            net.network.disconnect(net.hub()).await;
            net.wait_used_slots(0).await;
        }
        let paying = tokio::time::timeout(BEFORE_THE_NEXT_LIST, net.pay_cluster(&invoice, 3));
        assert_eq!(tokio::join!(paying, forwards.burst(&net, FromHub(20), [0, 0, 20])).0, Ok(true));
        clear(&net, &mut forwards).await;
    }

    net.network
        .step("without a replica, the rules hold, and the cluster's HTLCs are failed back after two minutes");
    let invoice = net.invoice().await;
    for replica in &mut net.network.cluster.replicas {
        replica.process.kill().await.unwrap();
    }
    let sent_at = Instant::now();
    let parts: Vec<_> = (0..12).map(|_| net.send_junk_part(&invoice, PAYMENT_MSAT)).collect();
    forwards.burst(&net, FromHub(10), [0, 0, 10]).await;
    forwards.burst(&net, FromMallory(10), [10, 0, 10]).await;
    let ended = || async { parts.iter().map(SentHtlc::outcome).collect::<Option<Vec<_>>>() };
    let ended = until("all parts are failed back", FAIL_BACK_AFTER * 9 / 8, ended).await.unwrap();
    assert_eq!(ended, [HtlcOutcome::Failed { code: TEMPORARY_CHANNEL_FAILURE, hops_left: 1 }; 12]);
    assert!(sent_at.elapsed() >= FAIL_BACK_AFTER);
    net.network.end().await;
}

async fn apply_each_limit(net: &HubNetwork, forwards: &mut ScriptedForwards) {
    net.network.step("the liquidity reserve");
    net.change_rules("settings --reserved-slots-percent 0 --reserved-liquidity-percent 100").await;
    forwards.burst(net, FromHub(12), [0, 0, 12]).await;
    clear(net, forwards).await;
    net.change_rules("settings --reserved-liquidity-percent 25 --queue-max-htlcs 4").await;
    let pair = format!("--from {} --to {}", net.hub().pubkey, net.carol().pubkey);
    for (scope, limit, step, expected) in [
        ("--to default", "--max-pending 3", FromHub(12), [3, 0, 9]),
        (&pair, "--max-pending-amount 60sat", FromHub(12), [5, 0, 7]),
        (&pair, "--max-htlc-amount 11sat", FromHub(12), [0, 0, 12]),
        ("--from default", "--max-hourly-rate 1", FromHub(12), [10, 0, 2]),
        ("--from default", "--max-pending 2 --mode queue_peer_initiated", FromHub(12), [2, 4, 6]),
        ("--from default", "--max-pending 2 --mode queue_peer_initiated", FromMallory(12), [2, 0, 10]),
    ] {
        net.network.step(&format!("{limit}, {step:?}"));
        net.change_rules(&format!("set {scope} {limit}")).await;
        forwards.burst(net, step, expected).await;
        net.wait_status(|status| status["forwards"]["queued"] == expected[1]).await;
        net.change_rules(&format!("clear {scope}")).await;
        clear(net, forwards).await;
    }

    net.network.step("with an outgoing limit, a forward to an unknown channel is refused");
    net.change_rules("set --to default --max-pending 99").await;
    let mut path = net.network.path(&[net.mallory(), net.hub(), net.alice(), net.carol()]).await;
    path[2].1 += 7;
    let outcome = net.send_forward(&path, net.carol()).await.htlc.wait().await;
    assert_eq!(outcome, HtlcOutcome::Failed { code: TEMPORARY_CHANNEL_FAILURE, hops_left: 1 });
    net.wait_status(|status| status["rules"].to_string().contains("unknown_channel")).await;
}

async fn clear(net: &HubNetwork, forwards: &mut ScriptedForwards) {
    forwards.clear().await;
    net.wait_used_slots(0).await;
    net.wait_status(|status| status["forwards"]["pending"] == 0).await;
}
