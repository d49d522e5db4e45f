//! Bounds the work that one caller's payment calls cause without costing it money: failed payments in the Raft log,
//! and calls to the front nodes. Each replica counts separately.

use mux_raft::machine::sending::HashPrefix;
use mux_raft::types::{ApplicationId, Scope};
use muxd_common::rate::{Pacer, Rate, RateLimiter};
use muxd_common::task;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

/// The recorded payments that the cluster refuses, at one per second. Further ones fail without a record.
const REFUSALS_BURST: u32 = 100;

/// The payments that get an attempt and have not succeeded. The burst exceeds a budget's share of payments in flight.
const UNPAID_PER_SECOND: u32 = 50;
const UNPAID_BURST: u64 = 2_000;

/// The sends that ask the paying nodes, and separately the other lookups and route searches there. Further ones wait.
const LOOKUPS: Rate = Rate::per_second(250, 2_000);

/// The invoices that are fetched for offers. Further fetches wait.
const FETCHES: Rate = Rate::per_second(20, 200);

/// The most concurrent route searches for `EstimateRouteFee`.
const SEARCHES_MAX: usize = 4;

/// The Raft entries that note declined sends.
const NOTES: Rate = Rate::per_second(1, 1);

const WARNINGS: Rate = Rate::per_second(1, 10);

/// What one application or budget has used on this replica.
pub struct Quota {
    started: Instant,
    refusals: Mutex<RateLimiter>,
    unpaid: Mutex<RateLimiter>,
    warnings: Mutex<RateLimiter>,
    sends: Pacer,
    lookups: Pacer,
    fetches: Pacer,
    notes: Pacer,
    searches: Arc<Semaphore>,
    /// The declined sends that wait for the next note.
    pub(super) declined: Mutex<BTreeSet<HashPrefix>>,
    /// Has a token for each stream that follows the HTLCs of one of the budget's payments.
    pub(super) streams: TaskTracker,
}

impl Quota {
    fn new() -> Self {
        Self {
            started: Instant::now(),
            refusals: Mutex::default(),
            unpaid: Mutex::default(),
            warnings: Mutex::default(),
            sends: Pacer::new(LOOKUPS),
            lookups: Pacer::new(LOOKUPS),
            fetches: Pacer::new(FETCHES),
            notes: Pacer::new(NOTES),
            searches: Arc::new(Semaphore::new(SEARCHES_MAX)),
            declined: Mutex::default(),
            streams: TaskTracker::new(),
        }
    }

    /// Returns the bucket for a payment, and its rate within the application's limit of calls per second.
    fn records(&self, is_refused: bool, calls_max: Option<u32>) -> (&Mutex<RateLimiter>, Rate) {
        let calls_max = calls_max.unwrap_or(u32::MAX);
        if is_refused {
            (&self.refusals, Rate::per_second(1, REFUSALS_BURST.min(calls_max.saturating_mul(2)).into()))
        } else {
            (&self.unpaid, Rate::per_second(UNPAID_PER_SECOND.min(calls_max), UNPAID_BURST))
        }
    }

    /// Returns whether [`Self::take_record`] would succeed.
    pub(super) fn has_record(&self, is_refused: bool, calls_max: Option<u32>) -> bool {
        let (bucket, rate) = self.records(is_refused, calls_max);
        bucket.lock().wait(rate, 1, self.started.elapsed()).is_zero()
    }

    /// Counts a payment, and returns whether it may be recorded.
    pub(super) fn take_record(&self, is_refused: bool, calls_max: Option<u32>) -> bool {
        let (bucket, rate) = self.records(is_refused, calls_max);
        bucket.lock().take(rate, self.started.elapsed())
    }

    /// Stops counting a payment, because it has succeeded and the budget bounds those.
    pub(super) fn note_success(&self) {
        self.unpaid.lock().refund();
    }

    /// Returns whether to log another warning about this caller.
    pub fn may_warn(&self) -> bool {
        self.warnings.lock().take(WARNINGS, self.started.elapsed())
    }

    /// Waits until a send may ask the paying nodes. Sends have their own queue, because those that give up here make a
    /// lookup.
    pub(super) async fn pace_send(&self) {
        self.sends.turn().await;
    }

    /// Waits until declined sends may be noted. The next note waits until the result is dropped.
    pub(super) async fn pace_note(&self) -> impl Send {
        self.notes.turn().await
    }

    /// Waits until the caller may ask the paying nodes about a hash.
    pub(crate) async fn pace_lookup(&self) {
        self.lookups.turn().await;
    }

    /// Waits until the caller may fetch an invoice.
    pub async fn pace_fetch(&self) {
        self.fetches.turn().await;
    }

    /// Runs a route search in the caller's turn. It counts until it ends, because LND does not stop a cancelled one.
    pub async fn search<T: Send + 'static>(
        &self,
        search: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let permit = Arc::clone(&self.searches).acquire_owned().await.ok()?;
        self.pace_lookup().await;
        let task = task::spawn(async move {
            let _permit = permit;
            search.await
        });
        task.await.ok()
    }
}

/// The quotas by the root key of their budget. The cluster-wide credentials without a budget share one.
#[derive(Default)]
pub(super) struct Quotas(Mutex<BTreeMap<Option<u64>, Arc<Quota>>>);

impl Quotas {
    pub(super) fn of(&self, scope: Scope, spending_key: Option<u64>) -> Arc<Quota> {
        let key = scope.application().map(ApplicationId::budget_key).or(spending_key);
        Arc::clone(self.0.lock().entry(key).or_insert_with(|| Arc::new(Quota::new())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::time::sleep;

    fn taken(quota: &Quota, is_refused: bool, calls_max: Option<u32>) -> usize {
        (0..10_000).filter(|_| quota.take_record(is_refused, calls_max)).count()
    }

    #[tokio::test(start_paused = true)]
    async fn only_failed_payments_use_up_the_record_quota() {
        let quota = Quota::new();
        assert_eq!(taken(&quota, true, None), 100);
        for _ in 0..10_000 {
            assert!(quota.take_record(false, None), "refusals must not stop a valid payment");
            quota.note_success();
        }
        assert_eq!(taken(&quota, false, None), 2_000);
        sleep(Duration::from_secs(3)).await;
        assert_eq!((taken(&quota, true, None), taken(&quota, false, None)), (3, 150));
    }

    #[tokio::test(start_paused = true)]
    async fn the_limit_of_calls_per_second_also_bounds_the_records() {
        let quota = Quota::new();
        assert_eq!((taken(&quota, true, Some(1)), taken(&quota, false, Some(1))), (2, 2_000));
        sleep(Duration::from_secs(1)).await;
        assert_eq!((taken(&quota, true, Some(1)), taken(&quota, false, Some(1))), (1, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_lookups_delays_neither_sends_nor_other_callers() {
        let (quotas, started) = (Quotas::default(), Instant::now());
        for _ in 0..2_500 {
            quotas.of(Scope::Cluster, Some(1)).pace_lookup().await;
        }
        assert_eq!(started.elapsed().as_secs(), 2);
        let started = Instant::now();
        quotas.of(Scope::Cluster, Some(2)).pace_lookup().await;
        quotas.of(Scope::Cluster, Some(1)).pace_send().await;
        assert_eq!(started.elapsed(), Duration::ZERO);
    }
}
