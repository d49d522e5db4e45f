//! A payer that pays continuously through one front node to measure how long payments are unavailable.

use super::{ClientContext, invoice_request};
use crate::{
    ledger::{PaymentOutcome, unix_ms},
    payer::{Payer, PaymentPlan, RetryPolicy},
};
use mux_proto::mux::v1::AddInvoiceRequest;
use mux_raft::types::NodePubkey;
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::{sync::Arc, time::Duration};
use tokio::{sync::mpsc, task::JoinSet};

/// Delay between two probe payments, which is the resolution of the measurement.
const EVERY: Duration = Duration::from_millis(100);

const ATTEMPT_EVERY: Duration = Duration::from_millis(25);

/// Number of invoices created in advance, because creation may fail while there is no leader.
const AHEAD: usize = 64;

/// Time after which invoice creation is abandoned. A probe that waited for a paused replica would run out of invoices,
/// and report that wait as downtime.
const CREATE_TIMEOUT: Duration = Duration::from_millis(150);

/// Delay before invoice creation is retried at another replica.
const TRY_NEXT: Duration = Duration::from_millis(50);

/// Settlement times of the probe's payments, in Unix milliseconds, ascending.
pub(crate) type SettlementTimes = Arc<Mutex<Vec<u64>>>;

pub(crate) async fn run(
    clients: ClientContext,
    (payer, patience): (Payer, RetryPolicy),
    front: NodePubkey,
    settle_times: SettlementTimes,
    seed: u64,
) {
    let mut rng = StdRng::seed_from_u64(seed);
    let (sender, mut invoices) = mpsc::channel(AHEAD);
    let mut minting = JoinSet::new();
    let roster = clients.roster.clone();
    let create = move || {
        let request = AddInvoiceRequest {
            stateless: true,
            ..invoice_request("probe", rng.random_range(20_000..50_000))
        };
        let client = roster.any(&mut rng);
        async move { client.add_invoice(request).await.ok().map(|made| made.payment_request) }
    };
    minting.spawn(supply_invoices(create, sender));
    let quick = RetryPolicy {
        backoff: ATTEMPT_EVERY,
        backoff_max: ATTEMPT_EVERY,
        attempts_per_part: u32::MAX,
        ..patience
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

/// Keeps `sender` filled with invoices. `create` returns `None` if it fails.
async fn supply_invoices<F: Future<Output = Option<String>>>(
    mut create: impl FnMut() -> F,
    sender: mpsc::Sender<String>,
) {
    loop {
        match tokio::time::timeout(CREATE_TIMEOUT, create()).await {
            Ok(Some(invoice)) => {
                if sender.send(invoice).await.is_err() {
                    return;
                }
            }
            Ok(None) | Err(_) => tokio::time::sleep(TRY_NEXT).await,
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
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_replica_that_never_responds_does_not_stop_the_supply_of_invoices() {
        let mut responds = [false, true].into_iter().cycle();
        let create = move || {
            let responds = responds.next();
            async move {
                if responds == Some(true) { Some("lnbc1".to_owned()) } else { std::future::pending().await }
            }
        };
        let (sender, mut invoices) = mpsc::channel(1);
        let mut minting = JoinSet::new();
        minting.spawn(supply_invoices(create, sender));
        let invoice = tokio::time::timeout(Duration::from_secs(1), invoices.recv()).await;
        assert_eq!(invoice, Ok(Some("lnbc1".to_owned())));
    }

    #[test]
    fn the_longest_wait_is_chosen_among_waits_that_overlap_the_interval() {
        let settle_times = [100, 110, 900, 950, 2_000];
        assert_eq!(longest_wait(&settle_times, 105, 120), Some((110, 900)));
        assert_eq!(longest_wait(&settle_times, 910, 940), Some((900, 950)));
        assert_eq!(longest_wait(&settle_times, 120, 960), Some((950, 2_000)));
        assert_eq!(longest_wait(&settle_times, 2_100, 2_200), None);
    }
}
