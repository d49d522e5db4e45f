//! Rolling upgrades from the programs of the previous release, while an application receives and pays.

use super::{SOME, end, follows, rises_to};
use crate::applications::json_client::{JsonClient, text};
use crate::support::{ALICE, BOB, SOON, TestCluster, payments::BackgroundPayments, wait_until};
use futures::{StreamExt as _, stream};
use mux_proto::mux::v1::AddInvoiceRequest;
use mux_raft::machine::command::COMMAND_FORMAT;
use mux_raft::machine::level::FLOOR;
use mux_raft::types::Preimage;
use mux_testbed::cluster::{Executable, Replica, StartOptions};
use mux_testbed::payer::PaymentPlan;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Instant;

const ADD_INVOICE: &str = "mux.v1.InvoiceService/AddInvoice";

fn programs() -> PathBuf {
    std::env::var_os("MUX_TEST_PROGRAMS_0_10").expect("set MUX_TEST_PROGRAMS_0_10").into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the muxd and demo of 0.10.0"]
async fn with_a_hold_the_previous_release_takes_over_again_and_is_upgraded_a_second_time() {
    let old = programs();
    let mut world = Box::pin(start_old(&old)).await;
    rises_to(&world, 14).await;
    let shop = add_shop(&world).await;
    let order = json!({ "amount_msat": 50_000, "idempotency_key": "order-1" });
    let ordered = shop.call(ADD_INVOICE, order.clone()).await;
    let load = BackgroundPayments::start(&world);
    let (old_demo, new_demo) = (old.join("demo"), PathBuf::from(env!("CARGO_BIN_EXE_demo")));
    let held = StartOptions { level_hold: Some(14), ..StartOptions::default() };
    let steps = [
        ("the upgrade with a hold", held.clone(), &new_demo, json!("0.10.0")),
        (
            "the rollback",
            StartOptions { binary: Some(old.join("muxd")), ..held.clone() },
            &old_demo,
            Value::Null,
        ),
        ("the second upgrade", held, &new_demo, json!("0.10.0")),
    ];
    for (number, (step, start_as, demo, rollback)) in (1..).zip(steps) {
        world.step(step);
        let preimage = Preimage([number; 32]);
        let holding = world.accept_hold(&preimage).await;
        // Alice's proxy is reloaded before the replicas restart, and Bob's after them.
        reload_proxy(&mut world, ALICE, demo).await;
        Box::pin(restart_all(&mut world, &load, &start_as)).await;
        reload_proxy(&mut world, BOB, demo).await;
        world.settle_hold(&preimage, holding).await;
        for through in 0..3 {
            receive_and_pay(&world, &shop.at_replica(&world.cluster, through), &order, &ordered).await;
        }
        wait_until("the status shows whether a rollback is possible", || async {
            let status = world.json(0, &["status"]).await;
            assert_eq!(status["feature_level"], 14, "{step}");
            (status["rollback_version"] == rollback).then_some(())
        })
        .await;
        world.covering_backup().await;
    }

    world.step("removing the hold finalises the upgrade");
    Box::pin(restart_all(&mut world, &load, &StartOptions::default())).await;
    rises_to(&world, COMMAND_FORMAT).await;
    assert_eq!(world.json(0, &["status"]).await["rollback_version"], Value::Null);
    load.stop().await;
    world.check_ledger().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the muxd and demo of 0.10.0"]
async fn the_previous_release_with_an_old_lnd_is_stopped_by_the_charts_guard_or_upgraded_without_the_level() {
    let mut world = Box::pin(start_old(&programs())).await;
    rises_to(&world, 14).await;
    let former = world.cluster.replicas[0].dir.join("muxd.toml");
    let names = ["mux-0", "mux-1", "mux-2"];
    let guard =
        [&["member", "want", "--statefulset", "mux", "--former", former.to_str().unwrap()], &names[..]]
            .concat();
    for (version, is_refused) in [("0.21.6-beta", true), ("0.21.7-beta", false), ("0.21.2-beta", true)] {
        world.set_lnd_version(BOB, version).await;
        wait_until(&format!("the guard knows of {version}"), || async {
            let output = world.try_cli(0, &guard).await;
            let refusal = !output.done() && output.err.contains("too old for version 0.11.0: bob.");
            if is_refused { refusal } else { output.done() }.then_some(())
        })
        .await;
    }
    world.cli(0, &[&guard[..], &["--allow-old-nodes"]].concat()).await;

    world.step("the replicas are upgraded anyway, and the level waits");
    let load = BackgroundPayments::start(&world);
    Box::pin(restart_all(&mut world, &load, &StartOptions::default())).await;
    world.cluster.until_status_has(0, "14; rises to 15 when every enabled front node", SOON).await.unwrap();
    world.set_lnd_version(BOB, "0.22.0-beta").await;
    rises_to(&world, COMMAND_FORMAT).await;
    load.stop().await;
    world.check_ledger().await;
}

/// This version creates the Raft log and the archive here. In the test above, it only continues them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the muxd and demo of 0.10.0"]
async fn the_previous_release_reads_the_files_that_this_version_creates_under_a_hold() {
    let mut world = Box::pin(TestCluster::start(|options| options.start_as.level_hold = Some(FLOOR))).await;
    for _ in 0..20 {
        world.settle_new("archived", 100_000, 2).await;
    }
    // Stop one replica cleanly, and leave the others' files to be repaired.
    end(&mut world, 0).await;
    world.cluster.kill_replicas().await.unwrap();
    for replica in &mut world.cluster.replicas {
        replica.start_as.binary = Some(programs().join("muxd"));
    }
    world.cluster.start_replicas().unwrap();
    world.cluster.wait_ready(SOON).await.unwrap();
    for at in 0..3 {
        let is_checked = || async { world.log(at).matches("checked the archive").nth(1).map(drop) };
        wait_until("the previous release has checked the archive", is_checked).await;
    }
    world.settle_new("after the rollback", 100_000, 2).await;
    // A backup reads every record of the archive.
    world.cluster.save_backup("rolled-back").await.unwrap();
    world.check_ledger().await;
}

async fn restart_all(world: &mut TestCluster, load: &BackgroundPayments, start_as: &StartOptions) {
    for at in 0..3 {
        end(world, at).await;
        world.cluster.replicas[at].start_as = start_as.clone();
        world.cluster.restart_replica(at).unwrap();
        follows(world, load, at).await;
    }
}

/// Starts the replicas and the proxies of an earlier release.
async fn start_old(old: &Path) -> TestCluster {
    let mut world = Box::pin(TestCluster::start(|options| {
        options.start_as = StartOptions { binary: Some(old.join("muxd")), ..StartOptions::default() };
        (options.lnd_proxies, options.paying_nodes) = (true, true);
    }))
    .await;
    for lnd in [ALICE, BOB] {
        let program = install_proxy(&world, lnd, &old.join("demo"));
        let proxy = world.cluster.lnds[lnd].proxy.as_mut().unwrap();
        proxy.executable = Executable::at(&program);
        proxy.restart().await.unwrap();
        proxy.wait_for_standby(SOON).await.unwrap();
    }
    world.cluster.wait_ready(SOON).await.unwrap();
    world
}

/// Replaces the proxy's program as a package does. A symbolic link would let the proxy find its former program again.
fn install_proxy(world: &TestCluster, lnd: usize, program: &Path) -> PathBuf {
    let installed = world.cluster.dir().join(format!("installed-proxy-{lnd}"));
    let next = installed.with_extension("new");
    std::fs::copy(program, &next).unwrap();
    std::fs::rename(next, &installed).unwrap();
    installed
}

async fn reload_proxy(world: &mut TestCluster, lnd: usize, program: &Path) {
    install_proxy(world, lnd, program);
    world.cluster.lnds[lnd].proxy.as_mut().unwrap().hand_over(SOON).await.unwrap();
}

/// Alice's proxy is upgraded while the replicas are old, and Bob's after them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the muxd and demo of 0.10.0"]
async fn the_previous_release_is_upgraded_under_payments_with_old_and_new_proxies() {
    let old = programs();
    let mut world = Box::pin(start_old(&old)).await;
    let demo = Path::new(env!("CARGO_BIN_EXE_demo"));
    rises_to(&world, FLOOR).await;
    let shop = add_shop(&world).await;
    let order = json!({ "amount_msat": 50_000, "idempotency_key": "order-1" });
    let ordered = shop.call(ADD_INVOICE, order.clone()).await;
    let preimage = Preimage([1; 32]);
    let held = world.accept_hold(&preimage).await;
    let load = BackgroundPayments::start(&world);
    reload_proxy(&mut world, ALICE, demo).await;

    world.step("the replicas are upgraded while payments continue in both directions");
    for at in 0..3 {
        end(&mut world, at).await;
        world.cluster.replicas[at].start_as = StartOptions::default();
        world.cluster.restart_replica(at).unwrap();
        follows(&mut world, &load, at).await;
        for through in 0..3 {
            receive_and_pay(&world, &shop.at_replica(&world.cluster, through), &order, &ordered).await;
        }
    }
    rises_to(&world, COMMAND_FORMAT).await;
    receive_and_pay(&world, &shop.at_replica(&world.cluster, 0), &order, &ordered).await;

    world.step("the last proxy is upgraded, and the payments from before the upgrade complete");
    reload_proxy(&mut world, BOB, demo).await;
    load.wait_for_more(SOME).await;
    load.stop().await;
    Box::pin(roll_back_too_late(&mut world, old.join("muxd"))).await;
    receive_and_pay(&world, &shop.at_replica(&world.cluster, 2), &order, &ordered).await;
    world.pay_settled(PaymentPlan::new("ordered", text(&ordered["payment_request"]), 1)).await;
    world.settle_hold(&preimage, held).await;
    world.check_ledger().await;
}

async fn roll_back_too_late(world: &mut TestCluster, old: PathBuf) {
    world.step(
        "the old version refuses a replica's data at the new level, and this version starts with it again",
    );
    let causes = ["upgrade this replica", "unknown format 15"];
    for is_killed in [true, false] {
        if is_killed {
            world.cluster.replicas[2].process.kill().await.unwrap();
        } else {
            assert!(world.cluster.replicas[2].process.terminate(SOON).await.unwrap().success());
        }
        let logged = world.log(2).len();
        world.cluster.replicas[2].start_as.binary = Some(old.clone());
        world.cluster.restart_replica(2).unwrap();
        let status = world.cluster.replicas[2].process.ended(SOON).await.unwrap();
        let log = world.log(2).split_off(logged);
        assert_eq!(
            (status.code(), causes.iter().any(|cause| log.contains(cause))),
            (Some(70), true),
            "{log}"
        );
        // The others would reject the replica if it had lost an entry that it acknowledged.
        world.cluster.replicas[2].start_as = StartOptions::default();
        world.cluster.restart_replica(2).unwrap();
        world.wait_members(2, 3).await;
        world.cluster.wait_ready(SOON).await.unwrap();
    }
}

async fn add_shop(world: &TestCluster) -> JsonClient {
    let (admin, dir) = (world.cluster.budget_admin_macaroon().unwrap(), world.cluster.dir());
    let place = ["--macaroon", admin.to_str().unwrap(), "app", "add", "shop", "--dir", dir.to_str().unwrap()];
    world.cli(0, &[&place[..], &["--per-payment", "1000sat", "--per-day", "10000sat"]].concat()).await;
    JsonClient::new(&world.cluster, &dir.join("shop.macaroon"))
}

/// Also repeats `order`, whose idempotency key must still give the invoice `ordered`.
async fn receive_and_pay(world: &TestCluster, shop: &JsonClient, order: &Value, ordered: &Value) {
    assert_eq!(shop.call(ADD_INVOICE, order.clone()).await["hash"], ordered["hash"]);
    let invoice = shop.call(ADD_INVOICE, json!({ "amount_msat": 50_000 })).await;
    world.pay_settled(PaymentPlan::new("owned", text(&invoice["payment_request"]), 1)).await;
    shop.pay_out().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the muxd and demo of 0.10.0"]
async fn replicas_of_the_previous_release_are_fenced() {
    let old = programs();
    let mut world = Box::pin(TestCluster::start(|options| {
        options.start_as = StartOptions { binary: Some(old.join("muxd")), ..StartOptions::default() };
        options.lnd_proxies = true;
    }))
    .await;
    rises_to(&world, FLOOR).await;
    let backup = world.covering_backup().await;
    let refused = world.cluster.restore_from_file(&backup, &[]).await.unwrap();
    assert!(refused.code == Some(64) && refused.err.contains("still running"), "{refused:?}");
    let (_, mut former) = world.replace_unreachable_majority(&backup).await;
    let held = Preimage([1; 32]);
    let holding = world.accept_hold(&held).await;
    for replica in &mut former[1..] {
        replica.process.resume().unwrap();
    }
    let is_told = |replica: &Replica| {
        std::fs::read_to_string(replica.process.log()).unwrap().contains("this cluster is fenced")
    };
    let is_refused = || async { former[1..].iter().all(is_told).then_some(()) };
    wait_until("the proxies refuse the old replicas", is_refused).await;
    world.settle_hold(&held, holding).await;
    world.check_ledger().await;
}

/// Replicas 1 and 3 run this version, and the others the old one, which can have another version of openraft.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the muxd and demo of 0.10.0"]
async fn a_cluster_with_the_previous_release_elects_transfers_and_installs_snapshots() {
    let old = programs();
    let mut world = Box::pin(TestCluster::start(|options| {
        options.start_as = StartOptions { binary: Some(old.join("muxd")), ..StartOptions::default() };
        options.replicas = 5;
    }))
    .await;
    for at in [1, 3] {
        end(&mut world, at).await;
        world.cluster.replicas[at].start_as = StartOptions::default();
        world.cluster.restart_replica(at).unwrap();
        world.wait_members(0, 5).await;
    }

    world.step("a killed leader of each version is replaced, which needs the votes of both");
    end(&mut world, 4).await;
    for leader in [0, 1] {
        lead_at(&mut world, leader).await;
        world.cluster.replicas[leader].process.kill().await.unwrap();
        let client = &world.cluster.replicas[2].client;
        wait_until("a new leader commits", || async { client.add_invoice(small_invoice()).await.ok() }).await;
        world.cluster.restart_replica(leader).unwrap();
    }

    world.step("the log outgrows two stopped replicas");
    lead_at(&mut world, 0).await;
    lead_at(&mut world, 1).await;
    end(&mut world, 3).await;
    let client = world.cluster.replicas[1].client.clone();
    let add =
        |_| wait_until("an invoice is added", || async { client.add_invoice(small_invoice()).await.ok() });
    // A replica keeps 10,000 entries before its latest snapshot, and takes one every 5,000.
    stream::iter(0..16_000).map(add).buffer_unordered(32).for_each(|_| async {}).await;

    for (leader, behind) in [(0, 3), (1, 4)] {
        world.step("a replica installs a snapshot from a leader of the other version");
        lead_at(&mut world, leader).await;
        world.cluster.restart_replica(behind).unwrap();
        wait_until("the replica has caught up", || async {
            world.cluster.replicas[behind].client.add_invoice(small_invoice()).await.ok()?;
            world.log(behind).contains("received a snapshot").then_some(())
        })
        .await;
        lead_at(&mut world, behind).await;
        world.settle_new("after the snapshot", 50_000, 2).await;
    }
    world.check_ledger().await;
}

fn small_invoice() -> AddInvoiceRequest {
    AddInvoiceRequest { amount_msat: 1_000, ..Default::default() }
}

async fn lead_at(world: &mut TestCluster, at: usize) {
    let (id, deadline) = (world.cluster.replicas[at].id.to_string(), Instant::now() + SOON);
    while world.cluster.leader().await != Some(at) {
        let output = world.try_cli(2, &["transfer-leader", &id]).await;
        assert!(Instant::now() < deadline, "{output:?}");
    }
}
