//! Rolling restarts and rolling upgrades while payments continue.

mod releases;

use crate::support::{ALICE, BOB, SOON, TestCluster, payments::BackgroundPayments, wait_until};
use mux_proto::lndsim::v1::{ChannelRef, ForceCloseRequest, OpenChannelRequest};
use mux_proto::mux::v1::{AddInvoiceRequest, InvoiceState, Settings};
use mux_raft::machine::{command::COMMAND_FORMAT, level::FLOOR};
use mux_raft::types::Preimage;
use mux_testbed::cluster::{StartOptions, until};
use mux_testbed::payer::PaymentPlan;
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
async fn accepted_hold_invoices_survive_an_upgrade_a_wider_margin_and_a_force_close() {
    let mut world = TestCluster::start(|options| {
        (options.start_as.feature_level_max, options.lnd_proxies) = (Some(FLOOR), true);
    })
    .await;
    rises_to(&world, FLOOR).await;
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_upgrade_raises_the_level_with_the_last_replica_and_loses_no_payment() {
    let old = FLOOR;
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

    world.step("the status names the old replica");
    let id = world.cluster.replicas[last].id;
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
