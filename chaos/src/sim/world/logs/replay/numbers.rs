use mux_raft::archive::MemoryArchive;
use mux_raft::machine::State;
use mux_raft::machine::model::archive::ArchiveLookup as _;
use mux_raft::machine::model::{Event, EventKind};

/// The last sequence number of each kind. Applications page and subscribe by these numbers, so they must have no gaps.
#[derive(Debug, Default)]
pub(super) struct SequenceNumbers {
    event: u64,
    add: u64,
    decision: u64,
    settle: u64,
}

impl SequenceNumbers {
    /// Checks that events are numbered without gaps, and that invoices are numbered in the order in which they were
    /// added, decided and settled.
    pub(super) fn check_entry(
        &mut self,
        state: &State,
        archive: &MemoryArchive,
        event: &Event,
    ) -> Result<(), String> {
        next(&mut self.event, "event", event.sequence, event)?;
        let number = match event.kind {
            EventKind::Added => &mut self.add,
            EventKind::Settling { .. } => &mut self.decision,
            EventKind::Settled { .. } | EventKind::Partial { .. } => &mut self.settle,
            _ => return Ok(()),
        };
        let archived = || archive.invoice(state.books.archive_tip(), &event.hash).ok().flatten();
        let invoice = state.receiving.invoice(&event.hash).cloned().or_else(|| Some(archived()?.invoice));
        let invoice = invoice.ok_or_else(|| format!("no invoice for {event:?}"))?;
        match event.kind {
            EventKind::Added => next(number, "add_index", invoice.add_index, event),
            EventKind::Settling { .. } => next(number, "decision_index", invoice.decision_index, event),
            _ => next(number, "settle_index", invoice.settle_index, event),
        }
    }
}

fn next(last: &mut u64, what: &str, number: u64, event: &Event) -> Result<(), String> {
    let before = std::mem::replace(last, number);
    if number == before.saturating_add(1) {
        return Ok(());
    }
    Err(format!("{what} {number} is out of sequence after {before}: {event:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::machine::{ApplyOutcome, Command, Envelope, LogPosition};
    use mux_raft::types::{Msat, PaymentHash};

    fn add(state: &mut State, number: u8) -> ApplyOutcome {
        let new = crate::invoice::stored(PaymentHash([number; 32]), [number; 32], Msat(1_000), 60_000);
        let at = LogPosition { term: 1, index: u64::from(number) };
        let command = Command::AddInvoice(Box::new(new));
        let envelope = Envelope { format: command.level(), time_ms: 1_000, request_id: None, command };
        state.apply(at, Some(&envelope), &MemoryArchive::default()).unwrap()
    }

    #[test]
    fn a_gap_in_sequence_numbers_is_reported() {
        let (mut state, archive) = (State::default(), MemoryArchive::default());
        let events: Vec<Event> = (1..=3).flat_map(|number| add(&mut state, number).changes).collect();
        let look = |which: &[usize]| {
            let mut numbers = SequenceNumbers::default();
            which.iter().try_for_each(|at| numbers.check_entry(&state, &archive, &events[*at]))
        };
        assert_eq!(look(&[0, 1, 2]), Ok(()));
        assert!(look(&[0, 2]).unwrap_err().starts_with("event 3 is out of sequence after 1"));
        let mut numbers = SequenceNumbers { event: 1, ..SequenceNumbers::default() };
        let reported = numbers.check_entry(&state, &archive, &events[1]).unwrap_err();
        assert!(reported.starts_with("add_index 2 is out of sequence after 0"), "{reported}");
    }
}
