//! Counts the honest payments that succeed under slow jamming, and compares the firewall with the real circuitbreaker.

use super::Backend;
use super::circuitbreaker::Circuitbreaker;
use super::forward_script::Step::{Cancel, FromHub, FromMallory, Settle, Wait};
use super::forward_script::{Script, ScriptedForwards};
use super::hub::HubNetwork;
use super::jammer::{Attack, Jammer};
use clap::Parser as _;
use futures::{StreamExt as _, stream};
use muxd_cli::muxcli::{self, Cli};
use serde_json::json;
use std::path::Path;

/// The payments to the cluster in each scenario, with our firewall and for comparison.
const PAYMENTS: usize = 100;
const COMPARED_PAYMENTS: usize = 20;

/// The number of parts of consecutive payments.
const PARTS: [u64; 4] = [1, 2, 1, 3];

/// The honest forwards in each scenario. circuitbreaker's token bucket allows this many at once.
const FORWARDS: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Defence {
    /// The proxy only observes.
    NoFirewall,
    /// The real circuitbreaker runs behind the proxy, with its default limits.
    Circuitbreaker,
    /// The proxy enforces its reserves, and has no other limits.
    Firewall,
}

#[derive(Debug)]
struct Measurement {
    attacks: &'static [Attack],
    paid: usize,
    forwarded: usize,
    /// The median number of the attacker's HTLCs in flight.
    jammed: usize,
}

scenario!([lnd_0_22_bbolt, cln_26_12]: the_firewall_lets_99_percent_of_payments_succeed_while_30_slots_are_jammed);
async fn the_firewall_lets_99_percent_of_payments_succeed_while_30_slots_are_jammed(backend: Backend) {
    compare_defences(backend, 30, 1).await;
}

scenario!([lnd_0_22_bbolt, cln_26_12]: the_firewall_lets_99_percent_of_payments_succeed_while_483_slots_are_jammed);
async fn the_firewall_lets_99_percent_of_payments_succeed_while_483_slots_are_jammed(backend: Backend) {
    compare_defences(backend, 483, 10).await;
}

/// `at_once` is the number of concurrent honest payments.
async fn compare_defences(backend: Backend, slots: usize, at_once: usize) {
    let net = HubNetwork::start(backend.without_delay(), slots).await;
    // circuitbreaker works only with LND.
    if !backend.is_cln() {
        let circuitbreaker = Circuitbreaker::start(&net).await;
        measure_all(&net, Defence::Circuitbreaker, slots, at_once).await;
        assert_eq!(circuitbreaker.queued().await, 0, "circuitbreaker must still be running");
        circuitbreaker.stop().await;
    }
    let unprotected = measure_all(&net, Defence::NoFirewall, slots, at_once).await;
    net.change_rules("settings --enforce true").await;
    let ours = measure_all(&net, Defence::Firewall, slots, at_once).await;

    for (ours, unprotected) in ours.iter().zip(&unprotected) {
        assert!(ours.paid * 100 >= PAYMENTS * 99, "{ours:?}");
        assert!(ours.attacks.is_empty() || ours.jammed >= slots / 6, "the attack was too weak: {ours:?}");
        if ours.attacks.contains(&Attack::Forwards) {
            assert!(unprotected.paid < COMPARED_PAYMENTS / 2, "the attack was too weak: {unprotected:?}");
        } else {
            assert_eq!((ours.paid, ours.forwarded), (PAYMENTS, FORWARDS), "{ours:?}");
        }
    }
    net.network.end().await;
}

/// Measures without an attack, with unpaid parts, with parts and forwards, and with forwards.
async fn measure_all(net: &HubNetwork, defence: Defence, slots: usize, at_once: usize) -> Vec<Measurement> {
    let (mut jammer, batch, mut all) = (Jammer::new(net).await, (slots / 8).max(8), Vec::new());
    let rejected = async || net.status().await["forwards"]["last_day"]["rejected"].as_u64().unwrap();
    let before = rejected().await;
    all.push(measure(net, &mut jammer, defence, &[], at_once).await);
    if defence == Defence::Firewall {
        assert_eq!(rejected().await, before, "nothing is refused without an attack");
    }
    jammer.fill(Attack::Parts, batch).await;
    all.push(measure(net, &mut jammer, defence, &[Attack::Parts], at_once).await);
    jammer.fill(Attack::Forwards, batch).await;
    all.push(measure(net, &mut jammer, defence, &[Attack::Parts, Attack::Forwards], at_once).await);
    jammer.stop(Attack::Parts).await;
    jammer.fill(Attack::Forwards, batch).await;
    all.push(measure(net, &mut jammer, defence, &[Attack::Forwards], at_once).await);
    jammer.stop(Attack::Forwards).await;
    all
}

async fn measure(
    net: &HubNetwork,
    jammer: &mut Jammer<'_>,
    defence: Defence,
    attacks: &'static [Attack],
    at_once: usize,
) -> Measurement {
    let payments = if defence == Defence::Firewall { PAYMENTS } else { COMPARED_PAYMENTS };
    let pay = async |parts| (parts, net.pay_cluster(&net.invoice().await, parts).await);
    let honest = async {
        let paying = stream::iter(PARTS.into_iter().cycle().take(payments)).map(pay);
        let results: Vec<_> = paying.buffer_unordered(at_once).collect().await;
        let forwarding = stream::iter(0..FORWARDS).map(|_| net.pay_carol()).buffer_unordered(at_once);
        (results, forwarding.collect::<Vec<_>>().await)
    };
    let mut in_flight = Vec::new();
    let (results, forwards) = tokio::select! {
        results = honest => results,
        () = jammer.refill(attacks, &mut in_flight) => unreachable!("the attacker never stops"),
    };
    in_flight.sort_unstable();
    let failed = [1, 2, 3].map(|parts| results.iter().filter(|result| **result == (parts, false)).count());
    let (paid, jammed) = (payments - failed.iter().sum::<usize>(), in_flight[in_flight.len() / 2]);
    let forwarded = forwards.into_iter().filter(|succeeded| *succeeded).count();
    net.network.step(&format!(
        "{defence:?}, attacks {attacks:?}: {paid}/{payments} payments (failed with 1, 2, 3 parts: {failed:?}), \
         {forwarded}/{FORWARDS} forwards; the attacker had {jammed} HTLCs in flight"
    ));
    Measurement { attacks, paid, forwarded, jammed }
}

/// circuitbreaker's limits, and the verdicts that both firewalls must reach with them.
struct Scenario {
    name: &'static str,
    /// The default mode, pending limit and hourly rate. `None` keeps circuitbreaker's own default.
    default: Option<(&'static str, u32, u32)>,
    blocks_mallory: bool,
    script: Script<'static>,
}

const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "the default limits",
        default: None,
        blocks_mallory: false,
        script: &[(FromHub(5), "PPPPP"), (FromHub(1), "PPPPPR"), (FromMallory(1), "PPPPPRP")],
    },
    Scenario {
        name: "fail at the pending limit",
        default: Some(("MODE_FAIL", 2, 0)),
        blocks_mallory: false,
        script: &[
            (FromHub(2), "PP"),
            (FromHub(1), "PPR"),
            (Settle(0), "SPR"),
            (FromHub(1), "SPRP"),
            (FromHub(1), "SPRPR"),
            (Cancel(1), "SFRPR"),
            (FromHub(1), "SFRPRP"),
        ],
    },
    Scenario {
        name: "block one peer",
        default: Some(("MODE_FAIL", 0, 0)),
        blocks_mallory: true,
        script: &[(FromMallory(1), "R"), (FromHub(6), "RPPPPPP"), (FromMallory(1), "RPPPPPPR")],
    },
    Scenario {
        name: "queue",
        default: Some(("MODE_QUEUE", 1, 0)),
        blocks_mallory: false,
        script: &[
            (FromHub(1), "P"),
            (FromHub(1), "PQ"),
            (FromHub(1), "PQQ"),
            (FromMallory(1), "PQQP"),
            (FromMallory(1), "PQQPQ"),
            (Settle(0), "SPQPQ"),
            (Cancel(1), "SFPPQ"),
            (Settle(3), "SFPSP"),
        ],
    },
    Scenario {
        name: "queue only on channels that the peer opened",
        default: Some(("MODE_QUEUE_PEER_INITIATED", 1, 0)),
        blocks_mallory: false,
        script: &[
            (FromHub(1), "P"),
            (FromHub(1), "PQ"),
            (FromMallory(1), "PQP"),
            (FromMallory(1), "PQPR"),
            (Settle(0), "SPPR"),
        ],
    },
    Scenario {
        name: "fail when the token bucket is empty",
        default: Some(("MODE_FAIL", 0, 1)),
        blocks_mallory: false,
        script: &[
            (FromHub(10), "PPPPPPPPPP"),
            (FromHub(1), "PPPPPPPPPPR"),
            (Settle(0), "SPPPPPPPPPR"),
            (FromHub(1), "SPPPPPPPPPRR"),
            (FromMallory(1), "SPPPPPPPPPRRP"),
        ],
    },
    Scenario {
        name: "queue until the bucket has a new token, every 10 s",
        default: Some(("MODE_QUEUE", 0, 360)),
        blocks_mallory: false,
        script: &[
            (FromHub(10), "PPPPPPPPPP"),
            (FromHub(1), "PPPPPPPPPPQ"),
            (FromHub(1), "PPPPPPPPPPQQ"),
            (Wait, "PPPPPPPPPPPQ"),
            (Wait, "PPPPPPPPPPPP"),
        ],
    },
];

scenario!([lnd_0_22_bbolt]: imported_limits_allow_and_refuse_the_same_forwards_as_circuitbreaker);
async fn imported_limits_allow_and_refuse_the_same_forwards_as_circuitbreaker(backend: Backend) {
    let net = HubNetwork::start(backend.without_delay(), 30).await;
    net.change_rules("settings --reserved-slots-percent 0 --reserved-liquidity-percent 0").await;
    let (mut forwards, mallory) = (ScriptedForwards::new(&net).await, &net.mallory().pubkey);
    for Scenario { name, default, blocks_mallory, script } in SCENARIOS {
        let circuitbreaker = Circuitbreaker::start(&net).await;
        if let Some((mode, pending, rate)) = default {
            let limit = json!({ "mode": mode, "maxPending": pending, "maxHourlyRate": rate });
            circuitbreaker.post("updatedefaultlimit", &json!({ "limit": limit })).await;
        }
        if *blocks_mallory {
            circuitbreaker
                .post("updatelimits", &json!({ "limits": { mallory: { "mode": "MODE_BLOCK" } } }))
                .await;
        }
        forwards.run_against(&net, Some(&circuitbreaker), script).await;
        forwards.clear().await;
        let database = circuitbreaker.stop().await;

        import(&net, &database).await;
        net.change_rules("settings --enforce true").await;
        forwards.run(&net, script).await;
        net.network.step(&format!("{name}: the same verdicts on {} forwards", forwards.clear().await));
        net.change_rules("settings --enforce false").await;
        net.change_rules("clear --from default").await;
        if *blocks_mallory {
            net.change_rules(&format!("clear --from {mallory}")).await;
        }
    }
    net.network.end().await;
}

/// Runs `muxcli firewall import` in this process, because the demo's executable cannot read SQLite databases.
async fn import(net: &HubNetwork, database: &Path) {
    let before = net.status().await["revision"].as_u64();
    let config = net.network.cluster.replicas[0].dir.join("muxd.toml");
    let line =
        ["muxcli", "--config", config.to_str().unwrap(), "firewall", "import", database.to_str().unwrap()];
    muxcli::run(Cli::try_parse_from(line).unwrap(), &muxd::AllFormats).await.unwrap();
    net.wait_status(|status| status["revision"].as_u64() > before).await;
}
