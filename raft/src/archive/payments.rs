//! Queries for outgoing payments, which are in memory while they are in flight and in the archive afterwards.

use super::state_cell::StateCell;
use crate::machine::archive::ArchiveUnreadable;
use crate::machine::sending::OutgoingPayment;
use crate::types::PaymentHash;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

impl StateCell {
    /// Returns the latest payment with this hash. May block on disk I/O.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn find_payment(&self, hash: &PaymentHash) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        loop {
            let (found, tip) =
                self.read(|state| (state.payment_in_flight(hash).cloned(), *state.archive_tip()));
            if found.is_some() {
                return Ok(found);
            }
            let archived = self.archive().payment(&tip, hash)?;
            // Pruning moves a paid hash to a new record, which is beyond the tip that was read.
            if archived.is_some() || self.read(|state| state.archive_tip().first) == tip.first {
                return Ok(archived);
            }
        }
    }

    /// Returns up to `limit` starts and ends of payments, each with its sequence number. A number that equals the
    /// payment's `index` is its start. May block on disk I/O.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn payment_events(
        &self,
        numbers: RangeInclusive<u64>,
        newest_first: bool,
        limit: usize,
    ) -> Result<Vec<(u64, OutgoingPayment)>, ArchiveUnreadable> {
        let (numbers, first_record, in_flight) = self.read(|state| {
            let numbers = *numbers.start()..=state.payment_sequence().min(*numbers.end());
            let in_range = state.payments_in_flight().filter(|payment| numbers.contains(&payment.index));
            let in_flight: Vec<_> = in_range.map(|payment| (payment.index, payment.clone())).collect();
            (numbers, state.archive_tip().first, in_flight)
        });
        if numbers.is_empty() {
            return Ok(Vec::new());
        }
        let archived = self.archive().payments(first_record, numbers, newest_first, limit)?;
        let events = archived.into_iter().chain(in_flight).collect::<BTreeMap<_, _>>().into_iter();
        Ok(if newest_first { events.rev().take(limit).collect() } else { events.take(limit).collect() })
    }
}
