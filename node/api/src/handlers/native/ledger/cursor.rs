//! The position of an export that reads events. The client holds it, so that any replica can continue.

use crate::handlers::shared::error::ApiError;
use mux_raft::consensus::StateCell;
use mux_raft::machine::sending::OutgoingPayment;
use mux_raft::machine::{ArchiveUnreadable, State};
use std::fmt;
use std::ops::Range;

/// The sequence numbers that remain to be read.
#[derive(Clone, Copy)]
pub(super) struct Remaining {
    pub(super) after: u64,
    pub(super) last: u64,
}

/// The first page fixes both ends, so an export shows one moment however long it takes. A cursor grants no access.
#[derive(Clone, Copy)]
pub(super) struct Cursor {
    generation: u64,
    pub(super) events: Remaining,
    pub(super) payments: Remaining,
    pub(super) is_closed: bool,
    pub(super) has_reported_pruning: bool,
    /// The period, if the dates were ever corrected. The sequence numbers can then include records of other periods.
    dates: Option<(u64, u64)>,
}

impl Cursor {
    /// Searches the whole cluster's events, whose times also show whether pruning has reached the period.
    pub(super) fn start(
        cell: &StateCell,
        period: &Range<u64>,
        closed_until_ms: u64,
    ) -> Result<Self, ArchiveUnreadable> {
        let (generation, now_ms, last_event, last_payment, calendar) = cell.read(|state| {
            (
                state.restore.generation(),
                state.date_ms(),
                state.receiving.event_sequence(),
                state.payment_sequence(),
                state.cluster.calendar().clone(),
            )
        });
        let span = calendar.span(period);
        let events = search(&span, last_event, |after| {
            Ok(cell.list_events(after, 1)?.pop().map(|event| (event.sequence, event.time_ms)))
        })?;
        let payments = search(&span, last_payment, |after| {
            let next = cell.payment_events(after + 1..=last_payment, false, 1)?.pop();
            Ok(next.map(|(sequence, payment)| (sequence, payment_time(sequence, &payment))))
        })?;
        Ok(Self {
            generation,
            events,
            payments,
            is_closed: period.end <= now_ms.min(closed_until_ms),
            has_reported_pruning: false,
            dates: (!calendar.is_empty()).then_some((period.start, period.end)),
        })
    }

    pub(super) fn includes(&self, date_ms: u64) -> bool {
        self.dates.is_none_or(|(from_ms, to_ms)| (from_ms..to_ms).contains(&date_ms))
    }

    pub(super) fn resume(text: &str, state: &State) -> Result<Self, ApiError> {
        let numbers: Option<Vec<u64>> = text.splitn(9, '-').map(|number| number.parse().ok()).collect();
        let Some(&[generation, event, last_event, payment, last_payment, closed, reported, ref dates @ ..]) =
            numbers.as_deref().filter(|numbers| numbers.len() != 8)
        else {
            return Err(ApiError::Invalid("invalid cursor: pass the previous page's next_cursor".into()));
        };
        if generation != state.restore.generation()
            || last_event > state.receiving.event_sequence()
            || last_payment > state.payment_sequence()
        {
            return Err(ApiError::OutOfRange(super::OUTDATED_CURSOR.into()));
        }
        Ok(Self {
            generation,
            events: Remaining { after: event.min(last_event), last: last_event },
            payments: Remaining { after: payment.min(last_payment), last: last_payment },
            is_closed: closed != 0,
            has_reported_pruning: reported != 0,
            dates: dates.first().copied().zip(dates.last().copied()),
        })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { generation, events, payments, .. } = self;
        write!(f, "{generation}-{}-{}-{}-{}", events.after, events.last, payments.after, payments.last)?;
        write!(f, "-{}-{}", u8::from(self.is_closed), u8::from(self.has_reported_pruning))?;
        self.dates.map_or(Ok(()), |(from_ms, to_ms)| write!(f, "-{from_ms}-{to_ms}"))
    }
}

/// Returns the time of a payment's start or end, whichever has this sequence number.
pub(super) fn payment_time(sequence: u64, payment: &OutgoingPayment) -> u64 {
    payment
        .end
        .as_ref()
        .filter(|end| end.sequence == sequence)
        .map_or(payment.created_at_ms, |end| end.time_ms)
}

/// Finds a period among the numbers up to `last` by binary search, because log time never decreases. `next` returns the
/// number and time of the first retained record after a number.
fn search(
    period: &Range<u64>,
    last: u64,
    next: impl Fn(u64) -> Result<Option<(u64, u64)>, ArchiveUnreadable>,
) -> Result<Remaining, ArchiveUnreadable> {
    let before = |limit_ms: u64| -> Result<u64, ArchiveUnreadable> {
        let (mut low, mut high) = (0, last);
        while low < high {
            let middle = low + (high - low) / 2;
            match next(middle)? {
                Some((number, time_ms)) if number <= last && time_ms < limit_ms => low = number,
                _ => high = middle,
            }
        }
        Ok(low)
    };
    Ok(Remaining { after: before(period.start)?, last: before(period.end)? })
}
