//! Incoming payments, sending and webhooks.

use crate::case::Case;
use crate::support::ALICE;
use mux_raft::types::Preimage;
use mux_testbed::ledger::PaymentRecord;
use mux_testbed::receiver::{DeliveryFault, Receiver};
use tokio::task::JoinHandle;

const HELD: Preimage = Preimage([1; 32]);

rows![
    a_hold_invoice_with_eight_blocks_left_raises_payment_near_deadline,
    an_event_that_is_undelivered_for_eleven_minutes_raises_webhook_fails,
];

fn a_hold_invoice_with_eight_blocks_left_raises_payment_near_deadline() -> Case {
    Case::new("MuxPaymentNearDeadline")
        .prepare(async |world| {
            let paying = world.accept_hold(&HELD).await;
            world.keep(paying);
        })
        // The cluster itself fails the payment back at six blocks.
        .cause(async |world| world.mine_until_blocks_left(ALICE, HELD.payment_hash(), 8).await)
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
        .remedy(async |world| {
            let receiver: Receiver = world.take();
            receiver.expect("/", world.cli(0, &["webhook", "secret", "1"]).await.trim()).unwrap();
            world.keep(receiver);
            world.cli(0, &["webhook", "pause", "1"]).await;
            world.cli(0, &["webhook", "resume", "1"]).await;
        })
}
