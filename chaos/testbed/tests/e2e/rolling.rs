//! Rolling restarts and rolling upgrades while payments continue.

mod applications;
mod releases;

use crate::support::{ALICE, BOB, SOON, TestCluster, UNAVAILABLE, payments::BackgroundPayments, wait_until};
use mux_proto::lndsim::v1::{ChannelRef, ForceCloseRequest, OpenChannelRequest};
use mux_proto::mux::v1::{AddInvoiceRequest, InvoiceState, Settings};
use mux_raft::machine::{
    command::COMMAND_FORMAT,
    level::{ARCHIVE, CLIENTS, FIRST, RECOVERY},
};
use mux_raft::types::Preimage;
use mux_testbed::cluster::{Executable, StartOptions, until};
use mux_testbed::payer::PaymentPlan;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Long enough for the leader to query the other replicas' versions several times.
const ROUNDS: Duration = Duration::from_millis(2_500);

/// Timeout for replicas to learn each other's versions. Allows for several unanswered queries.
const KNOWN_WITHIN: Duration = Duration::from_secs(60);

/// Number of payments that must complete to show that the cluster is making progress.
const SOME: usize = 2;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_loses_no_payment() {
    let mut world = TestCluster::start(|_| {}).await;
    let load = BackgroundPayments::start(&world);
    for at in 0..3 {
        let name = world.cluster.replicas[at].name.clone();
        world.step(&format!("{name} is drained and started again"));
        world.drain(at).await;
        let status = world.cluster.replicas[at].process.ended(SOON).await.unwrap();
        assert!(status.success(), "{name}: {status}");
        load.wait_for_more(SOME).await;
        world.cluster.restart_replica(at).unwrap();
        world.wait_members((at + 1) % 3, 3).await;
    }
    for at in 0..3 {
        let name = world.cluster.replicas[at].name.clone();
        world.step(&format!("{name} is stopped with SIGTERM and started again"));
        end(&mut world, at).await;
        load.wait_for_more(SOME).await;
        world.cluster.restart_replica(at).unwrap();
        world.wait_members((at + 1) % 3, 3).await;
    }
    load.stop().await;
    world.cluster.wait_ready(SOON).await.unwrap();
    world.check_ledger().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_upgrade_from_the_first_version_raises_the_level_with_the_last_replica_and_loses_no_payment()
 {
    upgrade(FIRST).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow, and like the test from the first version"]
async fn a_rolling_upgrade_from_the_second_version_raises_the_level_and_loses_no_payment() {
    upgrade(ARCHIVE).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hold_invoices_accepted_at_level_6_become_commitments() {
    upgrade_with_holds(StartOptions { feature_level_max: Some(CLIENTS), ..StartOptions::default() }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the muxd of version 0.6.0 in MUX_TEST_PREVIOUS_MUXD"]
async fn hold_invoices_accepted_by_the_previous_release_become_commitments() {
    let binary = std::env::var_os("MUX_TEST_PREVIOUS_MUXD").expect("set MUX_TEST_PREVIOUS_MUXD");
    upgrade_with_holds(StartOptions { binary: Some(binary.into()), ..StartOptions::default() }).await;
}

/// Bob's proxy is upgraded before the replicas, and Alice's after them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a directory with the muxd and demo of version 0.7.0 in MUX_TEST_PROGRAMS_0_7"]
async fn replicas_and_proxies_of_the_previous_release_are_upgraded_in_any_order() {
    let old = PathBuf::from(std::env::var_os("MUX_TEST_PROGRAMS_0_7").expect("set MUX_TEST_PROGRAMS_0_7"));
    let start_as = StartOptions { binary: Some(old.join("muxd")), ..StartOptions::default() };
    let mut world =
        TestCluster::start(|options| (options.start_as, options.lnd_proxies) = (start_as, true)).await;
    let installed = world.cluster.dir().join("installed-proxy");
    std::fs::copy(old.join("demo"), &installed).unwrap();
    let proxy = world.cluster.lnds[ALICE].proxy.as_mut().unwrap();
    let (config, settings) = (proxy.config.clone(), std::fs::read_to_string(&proxy.config).unwrap());
    // The old proxy does not know this key.
    std::fs::write(&config, settings.replace("peer_address", "# peer_address")).unwrap();
    let new = std::mem::replace(&mut proxy.executable, Executable::at(&installed));
    proxy.restart().await.unwrap();
    proxy.wait_for_standby(SOON).await.unwrap();
    world.cluster.wait_ready(SOON).await.unwrap();
    rises_to(&world, RECOVERY - 1).await;
    let preimages = [Preimage([1; 32]), Preimage([2; 32])];
    let first = world.accept_hold(&preimages[0]).await;
    let credentials = Box::pin(applications::Credentials::bake(&world)).await;

    world.step("the replicas are upgraded while payments continue");
    let load = BackgroundPayments::start(&world);
    load.wait_for_more(SOME).await;
    for at in 0..3 {
        end(&mut world, at).await;
        world.cluster.replicas[at].start_as = StartOptions::default();
        world.cluster.restart_replica(at).unwrap();
        follows(&mut world, &load, at).await;
        if at == 0 {
            knows(&world, 0, 1, RECOVERY - 1).await;
            knows(&world, 0, 2, RECOVERY - 1).await;
            Box::pin(credentials.assert_refused(&world)).await;
        }
    }
    rises_to(&world, COMMAND_FORMAT).await;
    Box::pin(credentials.assert_views(&world, preimages[0].payment_hash())).await;
    let second = world.accept_hold(&preimages[1]).await;
    wait_until("the status reports the old proxy", || async {
        world.json(0, &["status"]).await["disabled_guarantees"]
            .to_string()
            .contains("no receipt journal at alice")
            .then_some(())
    })
    .await;

    world.step("the old proxy's program is replaced, and it hands over");
    std::fs::write(config, settings).unwrap();
    std::fs::remove_file(&installed).unwrap();
    std::os::unix::fs::symlink(new.path(), &installed).unwrap();
    world.cluster.lnds[ALICE].proxy.as_mut().unwrap().hand_over(SOON).await.unwrap();
    let backup = world.covering_backup().await;
    load.wait_for_more(SOME).await;
    load.stop().await;

    world.step("the upgraded cluster survives the loss of all replicas");
    world.cluster.lose_replicas().await.unwrap();
    assert!(!world.restore_and_wait(&backup, &[]).await.contains("GAP"));
    for (preimage, paying) in preimages.iter().zip([first, second]) {
        world.settle_hold(preimage, paying).await;
    }
    world.check_ledger().await;
}

/// The simulated CLN contains the plugin, so it keeps the old one until it restarts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a directory with the muxd and demo of version 0.7.0 in MUX_TEST_PROGRAMS_0_7"]
async fn the_cln_plugin_of_the_previous_release_works_and_is_reported() {
    let old = PathBuf::from(std::env::var_os("MUX_TEST_PROGRAMS_0_7").expect("set MUX_TEST_PROGRAMS_0_7"));
    let dir = tempfile::tempdir().unwrap();
    let installed = dir.path().join("demo");
    std::os::unix::fs::symlink(old.join("demo"), &installed).unwrap();
    let mut world = TestCluster::start(|options| {
        (options.executable, options.cln) = (Executable::at(&installed), true);
        options.start_as.binary = Some(old.join("muxd"));
    })
    .await;
    let load = BackgroundPayments::start(&world);
    std::fs::remove_file(&installed).unwrap();
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_demo"), &installed).unwrap();
    for at in 0..3 {
        end(&mut world, at).await;
        world.cluster.replicas[at].start_as = StartOptions::default();
        world.cluster.restart_replica(at).unwrap();
        follows(&mut world, &load, at).await;
    }
    let wait_reported = async |world: &TestCluster, expected: bool| {
        let is_expected = || async {
            let off = world.json(0, &["status"]).await["disabled_guarantees"].to_string();
            (off.contains("at bob cannot read the time of a block") == expected).then_some(())
        };
        wait_until(&format!("the old plugin is reported: {expected}"), is_expected).await;
    };
    wait_reported(&world, true).await;
    world.cluster.restart_proxy(BOB).await.unwrap();
    world.cluster.wait_ready(SOON).await.unwrap();
    load.wait_for_more(SOME).await;
    wait_reported(&world, true).await;
    load.stop().await;

    world.cluster.restart_lnd(BOB).await.unwrap();
    world.cluster.wait_ready(SOON).await.unwrap();
    wait_reported(&world, false).await;
    world.check_ledger().await;
}

async fn upgrade_with_holds(old: StartOptions) {
    let mut world = TestCluster::start(|options| (options.start_as, options.lnd_proxies) = (old, true)).await;
    rises_to(&world, CLIENTS).await;
    let client = world.cluster.replicas[0].client.clone();
    let mut holds = Vec::new();
    for preimage in [Preimage([1; 32]), Preimage([2; 32])] {
        let payment_hash = preimage.payment_hash().0.to_vec().into();
        let request = AddInvoiceRequest { amount_msat: 900_000_000, payment_hash, ..Default::default() };
        let invoice = client.add_invoice(request).await.unwrap();
        let paying = world.begin(PaymentPlan::new("held", invoice.payment_request, 2));
        let accepted = world.wait_state(preimage.payment_hash(), InvoiceState::Accepted).await;
        holds.push((preimage, accepted, paying));
    }

    world.step("the replicas are upgraded while payments continue");
    let load = BackgroundPayments::start(&world);
    for at in 0..3 {
        end(&mut world, at).await;
        world.cluster.replicas[at].start_as = StartOptions::default();
        world.cluster.restart_replica(at).unwrap();
        follows(&mut world, &load, at).await;
    }
    rises_to(&world, COMMAND_FORMAT).await;
    load.wait_for_more(SOME).await;
    load.stop().await;

    world.step("the margin grows, one peer force-closes and the other goes offline");
    client.update_settings(Settings { margin_blocks: Some(144), ..Settings::default() }).await.unwrap();
    let chan_id = world.htlcs(ALICE, holds[0].0.payment_hash()).await[0].chan_id;
    let [mut alice, mut bob] = [ALICE, BOB].map(|lnd| world.cluster.lnds[lnd].control());
    alice.open_channel(OpenChannelRequest::default()).await.unwrap();
    alice.force_close(ForceCloseRequest { chan_id, ..Default::default() }).await.unwrap();
    bob.peer_disconnect(ChannelRef::default()).await.unwrap();
    for (preimage, before, _) in &holds {
        let after = world.wait_state(preimage.payment_hash(), InvoiceState::Accepted).await;
        assert_eq!(
            (&after.set_id, after.settle_deadline_height),
            (&before.set_id, before.settle_deadline_height)
        );
        client.settle_with(preimage).await.unwrap();
    }
    bob.peer_reconnect(ChannelRef::default()).await.unwrap();
    for (preimage, ..) in &holds {
        world
            .wait_htlc(ALICE, preimage.payment_hash(), |htlc| {
                htlc.answers.iter().any(|answer| answer.error.is_empty())
            })
            .await;
    }
    world.mine(12).await;
    for (preimage, _, paying) in holds {
        world.wait_state(preimage.payment_hash(), InvoiceState::Settled).await;
        paying.await.unwrap();
    }
    world.check_ledger().await;
}

/// Upgrades the cluster from a version whose highest feature level is `old` to the current version.
async fn upgrade(old: u16) {
    let mut world = TestCluster::start(|options| options.start_as.feature_level_max = Some(old)).await;
    let load = BackgroundPayments::start(&world);
    load.wait_for_more(SOME).await;
    rises_to(&world, old).await;

    let last = world.cluster.leader().await.unwrap();
    let others = [(last + 1) % 3, (last + 2) % 3];
    for at in others {
        let name = world.cluster.replicas[at].name.clone();
        world.step(&format!("{name} is upgraded"));
        end(&mut world, at).await;
        world.cluster.upgrade_replica(at, None).unwrap();
        follows(&mut world, &load, at).await;
    }
    for at in others {
        knows(&world, last, at, COMMAND_FORMAT).await;
    }
    assert_eq!(levels(&mut world).await, [old; 3], "one replica is not upgraded yet");

    world.step("a command that needs a higher level is refused, and the error names the old replica");
    let id = world.cluster.replicas[last].id;
    let keep = ["settings", "--keep-finished", "365"];
    let said = world.try_cli(others[0], &keep).await;
    let named = format!("replica {id} runs");
    let refused = said.code == UNAVAILABLE && said.err.contains(&named);
    assert!(if old < ARCHIVE { refused } else { said.done() }, "{said:?}");
    let waits = format!("{old}; rises to {COMMAND_FORMAT} when replica {id} is upgraded");
    until("the status names the old replica", KNOWN_WITHIN, || async {
        world.cli(others[0], &["status"]).await.contains(&waits).then_some(())
    })
    .await
    .unwrap();

    world.step("an upgraded replica is downgraded, and upgraded again");
    let at = others[0];
    for version in [Some(old), None] {
        end(&mut world, at).await;
        world.cluster.upgrade_replica(at, version).unwrap();
        follows(&mut world, &load, at).await;
    }

    world.step("the feature level does not rise while the last old replica is down");
    end(&mut world, last).await;
    let away = Instant::now();
    while away.elapsed() < ROUNDS {
        load.wait_for_more(1).await;
    }
    assert_eq!(levels(&mut world).await, [old; 2]);

    world.step("the feature level rises automatically after the last upgrade");
    world.cluster.upgrade_replica(last, None).unwrap();
    follows(&mut world, &load, last).await;
    rises_to(&world, COMMAND_FORMAT).await;
    world.cli(others[0], &keep).await;
    load.wait_for_more(SOME).await;
    load.stop().await;
    world.check_ledger().await;
}

/// Waits until every replica is at this feature level.
async fn rises_to(world: &TestCluster, level: u16) {
    let clients: Vec<_> = world.cluster.replicas.iter().map(|replica| replica.client.clone()).collect();
    wait_until("the level rises everywhere", || async {
        for client in &clients {
            (client.status().await.ok()?.feature_level == u32::from(level)).then_some(())?;
        }
        Some(())
    })
    .await;
}

/// Sends SIGTERM to a replica and checks that it exits with 0.
async fn end(world: &mut TestCluster, at: usize) {
    let status = world.cluster.replicas[at].process.terminate(SOON).await.unwrap();
    assert!(status.success(), "{status}");
}

/// Waits until a restarted replica has caught up and more payments have completed.
async fn follows(world: &mut TestCluster, load: &BackgroundPayments, at: usize) {
    world.wait_members((at + 1) % 3, 3).await;
    load.wait_for_more(SOME).await;
}

/// Waits until replica `one` reports `level` as the highest feature level of replica `other`.
async fn knows(world: &TestCluster, one: usize, other: usize, level: u16) {
    let (client, id) = (&world.cluster.replicas[one].client, world.cluster.replicas[other].id);
    until("the other replica's version is known", KNOWN_WITHIN, || async {
        let status = client.status().await.ok()?;
        let member = status.members.iter().find(|member| member.id == id)?;
        (member.feature_level_max == u32::from(level)).then_some(())
    })
    .await
    .unwrap();
}

/// Returns the feature level reported by each running replica.
async fn levels(world: &mut TestCluster) -> Vec<u16> {
    let statuses = world.cluster.statuses().await;
    statuses.iter().map(|status| u16::try_from(status.feature_level).unwrap()).collect()
}
