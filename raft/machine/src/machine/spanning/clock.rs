//! The correction of the time, which also affects timers and offers.

use crate::machine::cluster::clock::{Calendar, ClockCommand, Correction, SMALL_ERROR_MS};
use crate::machine::level::SINCE;
use crate::machine::model::GAP_GRACE_MS;
use crate::machine::model::reply::{Reason, Reply, invalid};
use crate::machine::state::State;

const CORRECTIONS_MAX: usize = 1_000;

impl State {
    /// Corrects the dates of a restored state that does not belong to a cluster yet.
    pub fn correct_restored_dates(&mut self, date_ms: u64) {
        self.raise_to(SINCE.clock);
        self.execute_clock(&ClockCommand::Confirm { date_ms });
    }

    /// Repeats on a restored state the corrections that followed its backup. `later` must continue its calendar.
    pub fn repeat_corrections(&mut self, later: &Calendar) {
        for correction in later.corrections.iter().skip(self.cluster.calendar.corrections.len()) {
            self.raise_to(SINCE.clock);
            self.add_correction(*correction);
        }
    }

    pub(crate) fn execute_clock(&mut self, command: &ClockCommand) -> Reply {
        let ClockCommand::Confirm { date_ms } = *command;
        if date_ms.abs_diff(self.date_ms()) <= SMALL_ERROR_MS {
            return Reply::Done;
        }
        if date_ms > self.date_ms() {
            self.now.time_ms = date_ms.saturating_add(self.cluster.calendar.offset_ms());
            self.receiving.grace_until_ms = self.now.time_ms.saturating_add(GAP_GRACE_MS);
            return Reply::Done;
        }
        if self.cluster.calendar.corrections.len() >= CORRECTIONS_MAX {
            return invalid(Reason::TooManyCorrections(CORRECTIONS_MAX));
        }
        // The records of the current millisecond keep their date.
        let from_ms = self.now.time_ms.saturating_add(1);
        let offset_ms = (from_ms.saturating_sub(date_ms) / 1_000).saturating_mul(1_000);
        self.add_correction(Correction { from_ms, offset_ms });
        Reply::Done
    }

    fn add_correction(&mut self, correction: Correction) {
        self.applications
            .offers
            .disable_expired(self.cluster.calendar.date(correction.from_ms.saturating_sub(1)));
        self.now.time_ms = self.now.time_ms.max(correction.from_ms);
        self.cluster.calendar.corrections.push(correction);
    }
}
