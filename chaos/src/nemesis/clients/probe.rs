//! A payer that pays continuously through one front node to measure how long payments are unavailable.

use super::{ClientContext, invoice_request};
use crate::{
    ledger::{PaymentOutcome, unix_ms},
    payer::{Payer, PaymentPlan, RetryPolicy},
};
use mux_proto::mux::v1::AddInvoiceRequest;
use mux_raft::types::NodePubkey;
use parking_lot::Mutex;
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use std::{sync::Arc, time::Duration};
use tokio::{sync::mpsc, task::JoinSet};

/// Delay between two probe payments, which is the resolution of the measurement.
const EVERY: Duration = Duration::from_millis(100);

const ATTEMPT_EVERY: Duration = Duration::from_millis(25);

/// Number of invoices created in advance, because creation may fail while there is no leader.
const AHEAD: usize = 64;

/// Delay before invoice creation is retried at another replica.
const TRY_NEXT: Duration = Duration::from_millis(50);

/// Settlement times of the probe's payments, in Unix milliseconds, ascending.
pub(crate) type SettlementTimes = Arc<Mutex<Vec<u64>>>;

pub(crate) async fn run(
    clients: ClientContext,
    payer: Payer,
    front: NodePubkey,
    settle_times: SettlementTimes,
    seed: u64,
) {
    let mut rng = StdRng::seed_from_u64(seed);
    let (sender, mut invoices) = mpsc::channel(AHEAD);
    let mut minting = JoinSet::new();
    minting.spawn(mint(clients.clone(), sender, StdRng::from_rng(&mut rng)));
    let quick = RetryPolicy {
        backoff: ATTEMPT_EVERY,
        backoff_max: ATTEMPT_EVERY,
        attempts_per_part: u32::MAX,
        ..RetryPolicy::default()
    };
    let payer = payer.forgiving().with_patience(quick);
    while !clients.is_over()
        && let Some(invoice) = invoices.recv().await
    {
        let plan = PaymentPlan::new("probe", invoice, 1).stateless().only_through(front);
        if let Ok(id) = payer.pay(&plan).await
            && payer.ledger().payment(id).ends.first() == Some(&PaymentOutcome::Settled)
        {
            settle_times.lock().push(unix_ms());
        }
        tokio::time::sleep(EVERY).await;
    }
}

async fn mint(clients: ClientContext, sender: mpsc::Sender<String>, mut rng: StdRng) {
    loop {
        let request = AddInvoiceRequest {
            stateless: true,
            ..invoice_request("probe", rng.random_range(20_000..50_000))
        };
        match clients.roster.any(&mut rng).add_invoice(request).await {
            Ok(made) => {
                if sender.send(made.payment_request).await.is_err() {
                    return;
                }
            }
            Err(_) => tokio::time::sleep(TRY_NEXT).await,
        }
    }
}

/// Returns the start and end of the longest gap between two settled payments that overlaps the given interval, or
/// `None` if no gap overlaps it.
pub(crate) fn longest_wait(settle_times: &[u64], from_ms: u64, to_ms: u64) -> Option<(u64, u64)> {
    let pairs = settle_times.windows(2).filter(|pair| pair[0] <= to_ms && pair[1] >= from_ms);
    pairs.map(|pair| (pair[0], pair[1])).max_by_key(|(began_ms, ended_ms)| ended_ms - began_ms)
}

#[cfg(test)]
mod tests {
    use super::longest_wait;

    #[test]
    fn a_wait_counts_if_some_of_it_lies_in_the_stretch() {
        let settle_times = [100, 110, 900, 950, 2_000];
        assert_eq!(longest_wait(&settle_times, 105, 120), Some((110, 900)));
        assert_eq!(longest_wait(&settle_times, 910, 940), Some((900, 950)));
        assert_eq!(longest_wait(&settle_times, 120, 960), Some((950, 2_000)));
        assert_eq!(longest_wait(&settle_times, 2_100, 2_200), None);
    }
}
