//! Sums payments over time.
//!
//! A replica counts the invoice events only when a client asks, and keeps the sums in memory. Each call counts a limited
//! number of events: first the new ones, and then older ones until the requested period is covered.

use super::event_search::{BATCH, BATCHES_PER_CALL};
use crate::handlers::shared::context::{Context, PaymentHistory};
use crate::handlers::shared::error::ApiError;
use mux_proto::mux::v1::{GetPaymentSeriesRequest, GetPaymentSeriesResponse, PaymentInterval};
use mux_raft::machine::model::{Event, EventKind};
use mux_raft::machine::{ArchiveUnreadable, State};
use std::ops::Range;

const STEP_MS: u64 = 15_000;
const KEPT_MS: u64 = 32 * 86_400_000;
const INTERVALS_MAX: u32 = 1_000;

impl PaymentHistory {
    /// Counts more events, and returns whether all since `from_ms` are counted. `events_after` reads a batch, and
    /// `last` is the latest sequence number.
    fn extend(
        &mut self,
        events_after: impl Fn(u64) -> Result<Vec<Event>, ArchiveUnreadable>,
        last: u64,
        from_ms: u64,
    ) -> Result<bool, ArchiveUnreadable> {
        let mut span = BATCH as u64;
        for _ in 0..BATCHES_PER_CALL {
            let Some(mut counted) = self.counted.clone() else {
                (self.counted, self.covered_after_ms) = (Some(last + 1..last + 1), u64::MAX);
                continue;
            };
            let batch = if counted.end <= last {
                let batch = events_after(counted.end - 1)?;
                counted.end = batch.last().map_or(last, |event| event.sequence) + 1;
                batch
            } else if self.covered_after_ms >= from_ms && counted.start > 1 {
                let batch = events_before(&events_after, counted.start, span)?;
                span = next_span(&batch);
                // An empty batch means that all older events were pruned.
                (counted.start, self.covered_after_ms) =
                    batch.first().map_or((1, 0), |event| (event.sequence, event.time_ms));
                batch
            } else {
                return Ok(true);
            };
            batch.iter().for_each(|event| self.count(event));
            self.counted = Some(counted);
        }
        Ok(false)
    }

    fn count(&mut self, event: &Event) {
        let added = match event.kind {
            EventKind::Settled { received_msat } | EventKind::Partial { received_msat } => {
                PaymentInterval { payments: 1, received_msat: received_msat.0, failed_sets: 0 }
            }
            EventKind::SetFailed { .. } => PaymentInterval { failed_sets: 1, ..Default::default() },
            _ => return,
        };
        add(self.steps.entry(event.time_ms / STEP_MS).or_default(), &added);
    }

    fn sum(&self, period_ms: Range<u64>) -> PaymentInterval {
        let mut sum = PaymentInterval::default();
        let steps = self.steps.range(period_ms.start / STEP_MS..period_ms.end / STEP_MS);
        steps.for_each(|(_, step)| add(&mut sum, step));
        sum
    }
}

/// Estimates how many sequence numbers nearly fill the next batch. An application has only some of the numbers.
fn next_span(batch: &[Event]) -> u64 {
    let [first, .., last] = batch else { return BATCH as u64 };
    let distance = (last.sequence - first.sequence) / (batch.len() as u64 - 1);
    distance.saturating_mul(BATCH as u64 * 3 / 4).max(BATCH as u64)
}

/// Returns a batch of the latest events before the sequence number `end`, also where numbers are skipped. It tries the
/// last `span` numbers first.
fn events_before(
    events_after: impl Fn(u64) -> Result<Vec<Event>, ArchiveUnreadable>,
    end: u64,
    span: u64,
) -> Result<Vec<Event>, ArchiveUnreadable> {
    // A binary search for a batch that starts before `end` and reaches it. Without skipped numbers, the first try does.
    let (mut low, mut high) = (0, end - 1);
    let mut after = high.saturating_sub(span);
    loop {
        let mut batch = events_after(after)?;
        batch.retain(|event| event.sequence < end);
        match batch.last() {
            None if after == low => return Ok(batch),
            None => high = after,
            Some(last) if batch.len() == BATCH && last.sequence < high => low = last.sequence - 1,
            Some(_) => return Ok(batch),
        }
        after = low + (high - low) / 2;
    }
}

fn add(sum: &mut PaymentInterval, added: &PaymentInterval) {
    sum.payments += added.payments;
    sum.failed_sets += added.failed_sets;
    sum.received_msat = sum.received_msat.saturating_add(added.received_msat);
}

pub(super) async fn get_payment_series(
    context: &Context,
    request: GetPaymentSeriesRequest,
) -> Result<GetPaymentSeriesResponse, ApiError> {
    let (from_ms, length_ms) = (request.from_ms, u64::from(request.interval_secs) * 1_000);
    let oldest_ms = context.read_cluster(State::date_ms).saturating_sub(KEPT_MS);
    if length_ms == 0 || !length_ms.is_multiple_of(STEP_MS) || !from_ms.is_multiple_of(STEP_MS) {
        return Err(ApiError::Invalid("from_ms and interval_secs must be multiples of 15 seconds".into()));
    }
    if !(1..=INTERVALS_MAX).contains(&request.intervals) {
        return Err(ApiError::Invalid(format!("intervals must be 1 to {INTERVALS_MAX}")));
    }
    if from_ms < oldest_ms {
        return Err(ApiError::Invalid("from_ms must be at most 32 days ago: export older periods".into()));
    }
    let read = context.console_work(move |cell, history| {
        let last = cell.unscoped().read(|state| state.receiving.event_sequence());
        let calendar = cell.unscoped().read(|state| state.cluster.calendar().clone());
        let dated = |events: Vec<Event>| events.iter().map(|event| calendar.dated_event(event)).collect();
        let complete = history.extend(|after| cell.list_events(after, BATCH).map(dated), last, from_ms)?;
        history.steps = history.steps.split_off(&(oldest_ms / STEP_MS));
        let start = |number: u32| from_ms.saturating_add(u64::from(number) * length_ms);
        let intervals = (0..request.intervals).map(|number| history.sum(start(number)..start(number + 1)));
        Ok(GetPaymentSeriesResponse { intervals: intervals.collect(), complete })
    });
    read.await
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::machine::model::InvoiceState;
    use mux_raft::types::{Msat, PaymentHash};

    /// Reads events of which number `n` settles `n` msat at `n` seconds.
    fn events(retained: Range<u64>) -> impl Fn(u64) -> Result<Vec<Event>, ArchiveUnreadable> {
        let event = |sequence| Event {
            sequence,
            time_ms: sequence * 1_000,
            hash: PaymentHash([0; 32]),
            state: InvoiceState::Settled,
            kind: EventKind::Settled { received_msat: Msat(sequence) },
        };
        move |after| Ok((retained.start.max(after + 1)..retained.end).take(BATCH).map(event).collect())
    }

    #[test]
    fn the_sparse_events_of_an_application_are_counted_in_one_call() {
        let (own, spread) =
            (events(1..5_001), |event: Event| Event { sequence: event.sequence * 200, ..event });
        let sparse = |after: u64| Ok(own(after / 200)?.into_iter().map(spread).collect());
        let mut history = PaymentHistory::default();
        assert_eq!(history.extend(sparse, 1_500_000, 0), Ok(true));
        assert_eq!(history.sum(0..u64::MAX).payments, 5_000);
    }

    #[test]
    fn events_are_counted_across_the_numbers_that_a_restore_skipped() {
        const BASE: u64 = 460_000_000_000_000;
        let (old, new) = (events(1..5_001), events(BASE + 1..BASE + 11));
        let both = |after| Ok(old(after)?.into_iter().chain(new(after)?).take(BATCH).collect());
        let mut history = PaymentHistory::default();
        assert_eq!(history.extend(both, BASE + 10, 0), Ok(true));
        assert_eq!(history.sum(0..u64::MAX).payments, 5_010);
    }

    #[test]
    fn each_event_is_counted_once_while_the_period_and_the_log_grow() {
        let mut history = PaymentHistory::default();
        assert_eq!(history.extend(events(1..150_001), 150_000, 149_985_000), Ok(true));
        assert_eq!(history.sum(149_985_000..150_015_000).payments, 16);
        assert_eq!(history.extend(events(700..160_001), 160_000, 0), Ok(false));
        while history.extend(events(700..160_001), 160_000, 0) == Ok(false) {}
        let all = history.sum(0..u64::MAX);
        assert_eq!((all.payments, all.received_msat), (159_301, (700..160_001).sum()));
    }
}
