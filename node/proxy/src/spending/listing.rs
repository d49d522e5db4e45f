//! Reads LND's newest payments into the ledger.
//!
//! It pages backwards and stops early. For a filter by date, LND's key-value store would decode every payment that it has.

use super::ledger::{DAY_S, Ledger};
use super::now_s;
use mux_proto::lnrpc::{ListPaymentsRequest, Payment};
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

const PAGE_SIZE: u64 = 200;

/// How much earlier than needed a pass starts, for LND's clock, and for payments that were in flight during the last one.
const OVERLAP_S: u64 = 120;

#[derive(Clone, Copy)]
struct Pass {
    started_at: Instant,
    started_s: u64,
    since_s: u64,
    /// The lowest `payment_index` that was read, or 0.
    reached: u64,
}

/// Which payments a listing reads.
#[derive(Clone, Copy)]
pub(super) enum Depth {
    /// Those since the last pass, which another proxy process may have sent.
    New,
    /// Those since the oldest charge whose cost is unknown.
    Open,
}

pub(super) struct Listing {
    depth: Depth,
    /// A pass whose call was cancelled or failed continues, so that even a busy day is read in the end.
    running: Option<Pass>,
    last: Option<Pass>,
    /// The time that the last pass took.
    pub(super) took: Duration,
}

impl Listing {
    pub(super) const fn new(depth: Depth) -> Self {
        Self { depth, running: None, last: None, took: Duration::ZERO }
    }

    /// Ensures that a whole pass began at most `age_max` ago.
    pub(super) async fn refresh<F: Future<Output = Result<Vec<Payment>, Status>>>(
        &mut self,
        ledger: &Mutex<Ledger>,
        age_max: Duration,
        list: impl Fn(ListPaymentsRequest) -> F,
    ) -> Result<(), Status> {
        let asked_at = Instant::now();
        while self.last.is_none_or(|last| asked_at.saturating_duration_since(last.started_at) > age_max) {
            let (started_at, started_s) = (Instant::now(), now_s());
            let since_s = match self.depth {
                Depth::New => self.last.map_or(0, |last| last.started_s),
                Depth::Open => ledger.lock().oldest_open_s().unwrap_or(started_s),
            };
            let since_s = since_s.clamp(started_s.saturating_sub(DAY_S), started_s).saturating_sub(OVERLAP_S);
            let pass = self.running.get_or_insert(Pass { started_at, started_s, since_s, reached: 0 });
            let since_ns = pass.since_s.saturating_mul(1_000_000_000);
            let is_recent = |payment: &Payment| payment.creation_time_ns.unsigned_abs() >= since_ns;
            let mut has_more = true;
            while has_more {
                let page = list(ListPaymentsRequest {
                    include_incomplete: true,
                    index_offset: pass.reached,
                    max_payments: PAGE_SIZE,
                    reversed: true,
                    omit_hops: true,
                    ..ListPaymentsRequest::default()
                });
                let page = page.await?;
                let mut ledger = ledger.lock();
                page.iter()
                    .filter(|payment| is_recent(payment))
                    .for_each(|payment| ledger.observe_late(payment));
                pass.reached = page.iter().map(|payment| payment.payment_index).min().unwrap_or(0);
                has_more = pass.reached > 1 && page.iter().any(is_recent);
            }
            (self.last, self.took) = (self.running.take(), started_at.elapsed());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use muxd_front_node::TAG_RECORD;

    #[tokio::test(start_paused = true)]
    async fn a_listing_reads_the_last_day_once_even_if_it_is_interrupted_and_never_the_history() {
        const OLD: u64 = 1_000_000;
        let (ledger, pages) = (&Mutex::new(Ledger::new(1, 2_000)), &Mutex::new(0));
        let payment = |index: u64| Payment {
            payment_index: index,
            creation_time_ns: (now_s() - if index > OLD { 3_600 } else { 365 * DAY_S }).cast_signed()
                * 1_000_000_000,
            first_hop_custom_records: [(TAG_RECORD, index.to_be_bytes().to_vec().into())].into(),
            ..Payment::default()
        };
        let list = |request: ListPaymentsRequest| async move {
            *pages.lock() += 1;
            let end = if request.index_offset == 0 { OLD + 1_001 } else { request.index_offset };
            let page = (end - request.max_payments..end).map(payment).collect();
            if *pages.lock() == 3 { Err(Status::unavailable("restarting")) } else { Ok(page) }
        };
        let (mut listing, minute) = (Listing::new(Depth::New), Duration::from_secs(60));
        listing.refresh(ledger, minute, list).await.unwrap_err();
        for expected in [7, 7, 8] {
            listing.refresh(ledger, minute, list).await.unwrap();
            assert_eq!(*pages.lock(), expected);
            assert!(ledger.lock().has_room(1_000, now_s()) && !ledger.lock().has_room(1_001, now_s()));
            tokio::time::advance(minute * 2 / 3).await;
        }
    }
}
