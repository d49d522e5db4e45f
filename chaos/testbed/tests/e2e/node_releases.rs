//! Front nodes that run older releases of LND.

use crate::support::{ALICE, BOB, SOON, TestCluster};
use mux_proto::lndsim::v1::OpenChannelRequest;
use mux_raft::types::Preimage;
use mux_testbed::payer::PaymentPlan;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_feature_level_waits_for_an_old_lnd_and_hold_invoices_use_the_newest() {
    let mut world = TestCluster::start(|options| {
        (options.replicas, options.channels, options.start_as.level_hold) = (1, 0, Some(14));
    })
    .await;
    world.step("at level 14, a hold invoice is paid through a channel that is newer than the cluster");
    world.mine(1).await;
    let height = world.cluster.lnds[ALICE].state().await.unwrap().chain.unwrap().height;
    for lnd in &world.cluster.lnds {
        let open = OpenChannelRequest { chan_id: u64::from(height) << 40, ..Default::default() };
        lnd.control().open_channel(open).await.unwrap();
    }
    world.reload().await;
    let preimage = Preimage([1; 32]);
    let plan = PaymentPlan::new("held", world.hold_invoice(&preimage).await, 1);
    let holding = world.begin(plan.only_through(world.cluster.lnds[BOB].node));
    world.wait_state(preimage.payment_hash(), mux_proto::mux::v1::InvoiceState::Accepted).await;

    world.step("an old LND keeps working, and the level waits for it");
    world.set_lnd_version(BOB, "0.21.6-beta").await;
    world.cluster.kill_replicas().await.unwrap();
    world.cluster.replicas[0].start_as.level_hold = None;
    world.cluster.start_replicas().unwrap();
    for text in ["bob runs a version of LND", "14; rises to 15 when every enabled front node"] {
        world.cluster.until_status_has(0, text, SOON).await.unwrap();
    }
    world.cluster.wait_ready(SOON).await.unwrap();
    world.wait_hold_nodes(&[ALICE]).await;
    let plan = PaymentPlan::new("through the old node", world.invoice(50_000).await.0, 1);
    world.pay_settled(plan.only_through(world.cluster.lnds[BOB].node)).await;
    assert_eq!(world.json(0, &["status"]).await["feature_level"], 14);

    world.step("the oldest supported LND lets the level rise, and finishes its accepted hold invoice");
    world.set_lnd_version(BOB, "0.21.7-beta").await;
    world.cluster.wait_newest_level(SOON).await.unwrap();
    world.wait_hold_nodes(&[ALICE]).await;
    world.settle_hold(&preimage, holding).await;
    let report = world.try_cli(0, &["doctor"]).await.out;
    assert!(report.contains("Hold invoices through bob need LND 0.22.0 or later."), "{report}");
    world.set_lnd_version(BOB, "0.22.0-beta").await;
    world.wait_hold_nodes(&[ALICE, BOB]).await;
    world.check_ledger().await;
}
