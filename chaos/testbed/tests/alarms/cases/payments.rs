//! Incoming payments and webhooks.

use crate::case::Case;
use crate::monitored::MonitoredCluster;
use crate::observer::Surface;
use crate::support::{ALICE, wait_until};
use mux_proto::lndsim::v1::Stage;
use mux_proto::mux::v1::InvoiceState;
use mux_raft::machine::model::WIDE_MARGIN_BLOCKS;
use mux_raft::types::{PaymentHash, Preimage};
use mux_testbed::ledger::PaymentRecord;
use mux_testbed::payer::PaymentPlan;
use mux_testbed::receiver::{DeliveryFault, Receiver};
use tokio::task::JoinHandle;

const HELD: Preimage = Preimage([1; 32]);

const DUST_MSAT: u64 = 300_000;

rows![
    a_settle_that_the_peer_does_not_sign_raises_money_at_stake,
    a_hold_invoice_three_blocks_before_its_deadline_raises_payment_near_deadline,
    an_event_that_is_undelivered_for_eleven_minutes_raises_webhook_fails,
];

/// Asserts that one finding of an alarm has all these texts in the overview.
pub(super) async fn assert_says(world: &mut MonitoredCluster, alarm: &str, texts: &[&str]) {
    let reading = world.observer().read(Surface::Console).await.unwrap();
    let has_all = reading.named(alarm).any(|finding| texts.iter().all(|text| finding.text.contains(text)));
    assert!(has_all, "{alarm} lacks one of {texts:?}: {}", reading.json);
}

/// The HTLC is dust, so the cluster does not close the channel, and the log line says to get the peer to settle it.
fn a_settle_that_the_peer_does_not_sign_raises_money_at_stake() -> Case {
    Case::new("MuxMoneyAtStake")
        .prepare(async |world| {
            world.limit(ALICE, Stage::Sent).await;
            let (text, hash) = world.invoice(DUST_MSAT).await;
            world.pay_settled(PaymentPlan::new("never signed", text, 1)).await;
            world.wait_state(hash, InvoiceState::Settling).await;
            world.keep(hash);
        })
        .cause(async |world| {
            let hash: PaymentHash = world.take();
            world.mine_until_blocks_left(ALICE, hash, 1).await;
            world.keep(hash);
        })
        .check(async |world| {
            assert_says(world, "MuxMoneyAtStake", &["a settled HTLC at alice is not final", "CRITICAL"])
                .await;
        })
        .also(&["MuxPaymentNearDeadline"])
        .remedy(async |world| {
            let hash: PaymentHash = world.take();
            world.limit(ALICE, Stage::Final).await;
            world.wait_state(hash, InvoiceState::Settled).await;
        })
        .remembered()
}

fn a_hold_invoice_three_blocks_before_its_deadline_raises_payment_near_deadline() -> Case {
    Case::new("MuxPaymentNearDeadline")
        .prepare(async |world| {
            // A payment that a new cluster accepts before it has widened its margin keeps a later deadline.
            wait_until("the margin is wide", || async {
                let settings = world.cluster.replicas[0].client.status().await.ok()?.settings?;
                (settings.margin_blocks == Some(WIDE_MARGIN_BLOCKS)).then_some(())
            })
            .await;
            let paying = world.accept_hold(&HELD).await;
            world.keep(paying);
        })
        .cause(async |world| {
            world.mine_until_blocks_left(ALICE, HELD.payment_hash(), WIDE_MARGIN_BLOCKS + 3).await
        })
        .check(async |world| {
            assert_says(
                world,
                "MuxPaymentNearDeadline",
                &["cancels a held payment within three blocks", "settle or cancel"],
            )
            .await;
        })
        .remedy(async |world| {
            let paying: JoinHandle<PaymentRecord> = world.take();
            world.settle_hold(&HELD, paying).await;
        })
}

/// The event occurs while the replica's clock is behind, and its webhook is paused until the clock is right.
fn an_event_that_is_undelivered_for_eleven_minutes_raises_webhook_fails() -> Case {
    Case::new("MuxWebhookFails")
        .options(|options| {
            options.settings.push(("webhooks.allow".into(), "[\"127.0.0.1\"]".into()));
            options.start_as.wall_offset_ms = -11 * 60_000;
        })
        .prepare(async |world| {
            // The receiver refuses every event until it has the secret.
            let receiver =
                Receiver::start([127, 0, 0, 1].into(), Box::new(|_, _| DeliveryFault::None)).await.unwrap();
            world.cli(0, &["webhook", "add", &receiver.url("/")]).await;
            world.keep(receiver);
            world.cli(0, &["webhook", "pause", "1"]).await;
            world.invoice(400_000).await;
            world.restart_with_clocks(&[0]).await;
        })
        .cause(async |world| {
            world.cli(0, &["webhook", "resume", "1"]).await;
        })
        .check(async |world| {
            assert_says(world, "MuxWebhookFails", &["for ten minutes", "muxcli webhook test"]).await;
        })
        .remedy(async |world| {
            let receiver: Receiver = world.take();
            receiver.expect("/", world.cli(0, &["webhook", "secret", "1"]).await.trim()).unwrap();
            world.keep(receiver);
            world.cli(0, &["webhook", "pause", "1"]).await;
            world.cli(0, &["webhook", "resume", "1"]).await;
        })
}
