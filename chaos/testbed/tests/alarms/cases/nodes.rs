//! Front nodes, links, proxies and guarantees.

use crate::case::Case;
use crate::monitored::MonitoredCluster;
use crate::observer::Surface;
use crate::support::{ALICE, BOB, SOON, TestCluster, wait_until};
use mux_proto::lndsim::v1::MineBlocksRequest;
use mux_proto::mux::v1::InvoiceState;
use mux_raft::types::Preimage;
use mux_testbed::cluster::{NodeSource, RelayState};
use mux_testbed::payer::PaymentPlan;
use std::fs;

const CAROL: usize = 2;
const HELD: Preimage = Preimage([1; 32]);
const NO_JOURNAL: &str = "[journal]\nenabled = false\n";

rows![
    a_killed_proxy_raises_no_stream,
    a_killed_lnd_raises_proxy_away,
    a_disabled_lnd_that_stops_with_an_htlc_raises_no_stream,
    a_disabled_lnd_that_stops_as_the_only_hint_of_an_invoice_raises_no_stream,
    the_only_lnd_raises_proxy_away_although_it_is_disabled,
    an_lnd_that_is_ten_blocks_behind_raises_front_node_unused,
    a_replica_that_cannot_reach_a_proxy_raises_link_down,
    a_node_that_no_file_has_raises_node_left_configuration,
    a_standby_that_cannot_start_raises_proxy_no_standby,
    a_proxy_without_a_journal_raises_guarantee_off,
    an_old_lnd_raises_guarantee_off,
];

/// Asserts what the console's diagram and banner get while Bob is down.
async fn assert_outage(world: &mut MonitoredCluster, outage: &str) {
    let overview = world.observer().read(Surface::Console).await.unwrap().json;
    let bob = &overview["front_nodes"][BOB];
    assert!(bob["outage"] == outage && bob["has_proxy"] == true, "{overview}");
    assert_eq!(overview["receiving"]["state"], "degraded", "{overview}");
}

fn a_killed_proxy_raises_no_stream() -> Case {
    Case::new("MuxNoStream")
        .options(|options| options.lnds = 2)
        .cause(async |world| world.proxy(BOB).kill_all().await.unwrap())
        .check(async |world| {
            let summary = "bob cannot receive payments, because no replica can reach its proxy.";
            world.assert_status_has(&[summary, "Start `muxd proxy`", "but bob is unhealthy."]).await;
            assert_outage(world, "proxy").await;
        })
        .remedy(async |world| world.cluster.restart_proxy(BOB).await.unwrap())
}

fn a_node_that_no_file_has_raises_node_left_configuration() -> Case {
    Case::new("MuxNodeLeftConfiguration")
        .options(|options| (options.lnds, options.node_source) = (2, NodeSource::Blocks))
        .cause(async |world| {
            let file = world.cluster.replicas[0].dir.join("muxd.toml");
            fs::copy(&file, file.with_extension("whole")).unwrap();
            let without_bob = |text: String| {
                let mut config: toml::Table = text.parse().unwrap();
                config["front_nodes"].as_array_mut().unwrap().remove(BOB);
                config.to_string()
            };
            world.cluster.replicas[0].process.terminate(SOON).await.unwrap();
            fs::write(&file, without_bob(fs::read_to_string(&file).unwrap())).unwrap();
            world.cluster.restart_replica(0).unwrap();
        })
        .check(async |world| {
            world.assert_status_has(&["bob is disabled, because it has left", "front-node remove"]).await;
            assert!(world.cli(0, &["front-node", "list"]).await.contains("no replica"));
            let refused = world.try_cli(0, &["front-node", "enable", "bob"]).await;
            assert!(refused.err.contains("add it to the configuration again"), "{refused:?}");
        })
        .remedy(async |world| {
            let whole = fs::read_to_string(world.cluster.replicas[0].dir.join("muxd.whole")).unwrap();
            world.reconfigure_replica(0, &|_| whole.clone()).await;
            let is_enabled =
                || async { world.json(0, &["status"]).await["front_nodes"][BOB]["disabled"] == false };
            wait_until("bob is enabled again", || async { is_enabled().await.then_some(()) }).await;
        })
}

fn a_killed_lnd_raises_proxy_away() -> Case {
    Case::new("MuxProxyAway")
        .options(|options| options.lnds = 2)
        .cause(async |world| world.cluster.lnds[BOB].process.kill().await.unwrap())
        .also(&["MuxNoStream"])
        .check(async |world| {
            let summary =
                "bob cannot receive payments, because its proxy is running but cannot use the node.";
            world.assert_status_has(&[summary, "-> Start the node"]).await;
            assert_outage(world, "node").await;
        })
        .remedy(async |world| world.cluster.restart_lnd(BOB).await.unwrap())
}

fn a_disabled_lnd_that_stops_with_an_htlc_raises_no_stream() -> Case {
    Case::new("MuxNoStream")
        .options(|options| options.lnds = 2)
        .prepare(async |world| {
            let plan = PaymentPlan::new("held", world.hold_invoice(&HELD).await, 1);
            let paying = world.begin(plan.only_through(world.cluster.lnds[BOB].node));
            world.keep(paying);
            world.wait_state(HELD.payment_hash(), InvoiceState::Accepted).await;
            world.cli(0, &["front-node", "disable", "bob"]).await;
        })
        .standing(&["MuxFrontNodeUnused"])
        .cause(async |world| world.cluster.lnds[BOB].process.kill().await.unwrap())
        .also(&["MuxProxyAway"])
        .check(async |world| world.assert_status_has(&["bob cannot settle or receive payments"]).await)
        .remedy(async |world| world.cluster.restart_lnd(BOB).await.unwrap())
}

fn a_disabled_lnd_that_stops_as_the_only_hint_of_an_invoice_raises_no_stream() -> Case {
    Case::new("MuxNoStream")
        .options(|options| options.lnds = 2)
        .prepare(async |world| {
            world.cli(0, &["front-node", "disable", "alice"]).await;
            world.hold_invoice(&HELD).await;
            world.cli(0, &["front-node", "enable", "alice"]).await;
            world.cli(0, &["front-node", "disable", "bob", "--wait"]).await;
        })
        .standing(&["MuxFrontNodeUnused"])
        .cause(async |world| world.cluster.lnds[BOB].process.kill().await.unwrap())
        .also(&["MuxProxyAway"])
        .check(async |world| world.assert_status_has(&["but bob is unhealthy."]).await)
        .remedy(async |world| world.cluster.restart_lnd(BOB).await.unwrap())
}

fn the_only_lnd_raises_proxy_away_although_it_is_disabled() -> Case {
    Case::new("MuxProxyAway")
        .cause(async |world| {
            world.cli(0, &["front-node", "disable", "alice"]).await;
            world.cluster.lnds[ALICE].process.kill().await.unwrap();
        })
        .also(&["MuxNoStream", "MuxFrontNodeUnused"])
        .check(async |world| world.assert_status_has(&["down: No new payment can arrive"]).await)
        .remedy(async |world| {
            world.cluster.restart_lnd(ALICE).await.unwrap();
            world.cli(0, &["front-node", "enable", "alice"]).await;
        })
}

async fn mine_ten_blocks(world: &TestCluster, lnds: &[usize]) {
    for lnd in lnds {
        world.cluster.lnds[*lnd].control().mine_blocks(MineBlocksRequest { blocks: 10 }).await.unwrap();
    }
}

/// Only two other nodes can outvote a node's height.
fn an_lnd_that_is_ten_blocks_behind_raises_front_node_unused() -> Case {
    Case::new("MuxFrontNodeUnused")
        .options(|options| (options.lnds, options.lnd_proxies) = (3, false))
        .standing(&["MuxGuaranteeOff"])
        .cause(async |world| mine_ten_blocks(world, &[ALICE, BOB]).await)
        .check(async |world| {
            world.assert_status_has(&["no route hint for carol, because its block height differs"]).await;
        })
        .remedy(async |world| mine_ten_blocks(world, &[CAROL]).await)
}

fn a_replica_that_cannot_reach_a_proxy_raises_link_down() -> Case {
    Case::new("MuxLinkDown")
        .options(|options| (options.replicas, options.proxied) = (3, true))
        .cause(async |world| world.cluster.ways[2][ALICE].set(RelayState::Cut))
        .check(async |world| {
            world.assert_status_has(&["Replica 3 could not take over the link to alice"]).await
        })
        .remedy(async |world| world.cluster.ways[2][ALICE].set(RelayState::Open))
}

/// Each new standby reads the configuration file again.
fn a_standby_that_cannot_start_raises_proxy_no_standby() -> Case {
    Case::new("MuxProxyNoStandby")
        .prepare(async |world| world.proxy(ALICE).wait_for_standby(SOON).await.unwrap())
        .cause(async |world| {
            let proxy = world.proxy(ALICE);
            let valid = fs::read_to_string(&proxy.config).unwrap();
            fs::write(&proxy.config, "[unclosed").unwrap();
            proxy.kill_standby();
            world.keep(valid);
        })
        .also(&["MuxConfigInvalid"])
        .check(async |world| {
            world.assert_status_has(&["A crash of the proxy at alice would fail payments"]).await
        })
        .remedy(async |world| {
            let valid: String = world.take();
            fs::write(&world.proxy(ALICE).config, valid).unwrap();
        })
}

fn an_old_lnd_raises_guarantee_off() -> Case {
    Case::new("MuxGuaranteeOff")
        .cause(async |world| world.set_lnd_version(ALICE, "0.21.6-beta").await)
        .check(async |world| world.assert_status_has(&["alice runs a version", "Upgrade LND to 0.22"]).await)
        .remedy(async |world| world.set_lnd_version(ALICE, "0.21.7-beta").await)
}

fn a_proxy_without_a_journal_raises_guarantee_off() -> Case {
    Case::new("MuxGuaranteeOff")
        .standing(&["MuxJournalGap", "MuxJournalNeedsBackup"])
        .cause(async |world| world.reconfigure_proxy(ALICE, &|text| text + NO_JOURNAL).await)
        .check(async |world| world.assert_status_has(&["no receipt journal at alice"]).await)
        .remedy(async |world| world.reconfigure_proxy(ALICE, &|text| text.replace(NO_JOURNAL, "")).await)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "the stage `alarms` runs it"]
async fn doctor_only_notes_an_lnd_behind_a_proxy_that_is_newer_than_the_tested_ones() {
    let started = TestCluster::start(|options| (options.replicas, options.lnd_proxies) = (1, true));
    let world = Box::pin(started).await;
    world.set_lnd_version(BOB, "0.99.0-beta").await;
    let report = wait_until("doctor has a note", || async {
        let out = world.try_cli(0, &["doctor", "--json"]).await.out;
        let report: serde_json::Value = serde_json::from_str(&out).ok()?;
        report["notes"][0].is_string().then_some(report)
    })
    .await;
    let note = report["notes"][0].as_str().unwrap();
    assert!(
        note.starts_with("bob runs LND 0.99.0, which is newer") && report["notes"][1].is_null(),
        "{report}"
    );
    assert!(!report["findings"].to_string().contains("0.99.0"), "{report}");
}
