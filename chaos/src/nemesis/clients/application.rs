//! The merchant application for rounds without auto-settle. For each accepted HTLC set it either settles, immediately
//! or after a delay, or cancels the invoice.

use super::{ClientContext, InvoiceAction};
use mux_raft::types::PaymentHash;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::time::Duration;
use tokio::{sync::mpsc, task::JoinSet};

const AT_A_TIME: usize = 64;

/// Maximum delay before the application handles an HTLC set.
const HANDLING_DELAY_MAX: Duration = Duration::from_secs(3);

/// Handles accepted HTLC sets until `accepted` is closed. With auto-settle on, it still calls settle or cancel for
/// invoices whose calls are recorded. The cluster must then either refuse the call or reach the same result.
pub(crate) async fn run(clients: ClientContext, mut accepted: mpsc::Receiver<PaymentHash>, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut dealt = JoinSet::new();
    while let Some(hash) = accepted.recv().await {
        if clients.auto_settle && !clients.known.lock().contains(&hash) {
            continue;
        }
        while dealt.len() >= AT_A_TIME {
            dealt.join_next().await;
        }
        dealt.spawn(handle_accepted(clients.clone(), hash, StdRng::from_rng(&mut rng)));
        while dealt.try_join_next().is_some() {}
    }
}

async fn handle_accepted(clients: ClientContext, hash: PaymentHash, mut rng: StdRng) {
    let known = clients.known.lock().contains(&hash);
    // Always settle invoices whose calls are not recorded, because their payers expect success.
    let resolution =
        if known && rng.random_bool(0.15) { InvoiceAction::Cancel } else { InvoiceAction::Settle };
    if known && rng.random_bool(clients.ignore_rate) {
        return;
    }
    if known && rng.random_bool(0.3) {
        tokio::time::sleep(HANDLING_DELAY_MAX.mul_f64(rng.random())).await;
    }
    // If the call does not succeed in time, the HTLC set is failed back and the payer retries.
    clients.resolve_invoice(hash, resolution, &mut rng).await;
}
