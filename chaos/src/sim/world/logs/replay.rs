//! Applies the Raft log from its first entry to a new state machine, independently of any replica's snapshots, archive
//! and restarts.

mod incomplete_sets;
mod numbers;
mod reservations;

use super::{LogChecker, describe};
use crate::sim::coverage::Coverage;
use incomplete_sets::IncompleteSetChecker;
use mux_raft::archive::{Archive as _, MemoryArchive};
use mux_raft::machine::{LogPosition, State};
use mux_raft::store::InspectedEntry;
use numbers::SequenceNumbers;
use reservations::ReservationChecker;

impl LogChecker {
    /// Returns the state after applying all entries up to this one, and checks the sequence numbers, the incomplete
    /// HTLC sets and the reservations along the way.
    pub(in crate::sim::world) fn replay(
        &self,
        upto: LogPosition,
        coverage: &Coverage,
    ) -> Result<State, String> {
        let (mut state, archive, mut numbers) =
            (State::default(), MemoryArchive::default(), SequenceNumbers::default());
        let (mut sets, mut reservations) = (IncompleteSetChecker::default(), ReservationChecker::default());
        for at in self.leading_to(upto)? {
            let wrong = |why: &dyn std::fmt::Display| format!("cannot replay {}: {why}", describe(at));
            let (bytes, _) =
                self.entries.get(&(at.index, at.term)).ok_or_else(|| wrong(&"the entry is in no log"))?;
            let command = InspectedEntry::command(bytes).map_err(|error| wrong(&error))?;
            let applied = state.apply(at, command.as_deref(), &archive).map_err(|error| wrong(&error))?;
            archive.append(applied.archived).map_err(|error| wrong(&error))?;
            for event in &applied.changes {
                numbers.check_entry(&state, &archive, event).map_err(|error| wrong(&error))?;
            }
            let command = command.as_ref().map(|envelope| envelope.command.base());
            reservations
                .check_entry(&state, command, &applied.changes, coverage)
                .and_then(|reserved| {
                    sets.check_entry(&state, (command, reserved), &applied.changes, coverage)
                })
                .map_err(|why| format!("{}: {why}", describe(at)))?;
        }
        Ok(state)
    }

    /// Returns the positions from the first entry up to this one, by following each entry's predecessor term.
    fn leading_to(&self, upto: LogPosition) -> Result<Vec<LogPosition>, String> {
        let (mut line, mut next) = (Vec::new(), Some(upto));
        while let Some(at) = next {
            let before = self.entries.get(&(at.index, at.term)).map(|(_, term_before)| *term_before);
            let before = before.ok_or_else(|| format!("{} was never in any log", describe(at)))?;
            line.push(at);
            next = before.map(|term| LogPosition { term, index: at.index.saturating_sub(1) });
        }
        line.reverse();
        match line.first() {
            Some(first) if first.index > 0 => {
                Err(format!("the predecessor of {} is unknown", describe(*first)))
            }
            _ => Ok(line),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{at, durable_commands};
    use crate::sim::coverage::Coverage;
    use mux_raft::machine::Command;

    #[test]
    fn replay_follows_the_ancestors_of_the_last_entry() {
        let ticks = [(1, 0), (1, 1), (1, 2), (1, 3), (2, 3), (2, 4)];
        let time_ms = |(term, index): (u64, u64)| 1_000 * term + index;
        let logs = durable_commands(ticks.map(|entry| (entry, time_ms(entry), Command::Tick)));
        let state = logs.replay(at(2, 4), &Coverage::default()).unwrap();
        assert_eq!((state.applied(), state.time_ms()), (at(2, 4), 2_004));
        let state = logs.replay(at(1, 3), &Coverage::default()).unwrap();
        assert_eq!(
            (state.applied(), state.time_ms()),
            (at(1, 3), 1_003),
            "an overwritten entry can still be replayed"
        );
        assert_eq!(
            logs.replay(at(2, 5), &Coverage::default()),
            Err("entry 5 of term 2 was never in any log".into())
        );
    }

    #[test]
    fn replay_fails_without_the_first_entries() {
        let mut logs = durable_commands([((1, 0), 1, Command::Tick), ((1, 1), 2, Command::Tick)]);
        logs.entries.get_mut(&(1, 1)).unwrap().1 = None;
        assert_eq!(
            logs.replay(at(1, 1), &Coverage::default()),
            Err("the predecessor of entry 1 of term 1 is unknown".into())
        );
    }
}
