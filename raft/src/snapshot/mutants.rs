use crate::clock::Clock;
use crate::machine::{Envelope, State};
use crate::mutant::{Mutant, planted};
use std::sync::Arc;

/// Extra state that the state machine mutants need.
#[derive(Default, derive_more::Debug)]
#[debug("ApplyMutantState {{ .. }}")]
pub(crate) struct ApplyMutantState {
    clock: Option<Arc<dyn Clock>>,
    before_last_entry: Option<State>,
}

impl ApplyMutantState {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock: Some(clock), before_last_entry: None }
    }

    /// Replaces an entry's timestamp with the local wall-clock time if [`Mutant::LocalClock`] is active.
    pub(crate) fn at_own_time(&self, envelope: Arc<Envelope>) -> Arc<Envelope> {
        match &self.clock {
            Some(clock) if planted(Mutant::LocalClock) => {
                Arc::new(Envelope { time_ms: clock.wall_ms(), ..(*envelope).clone() })
            }
            _ => envelope,
        }
    }

    /// Saves the state before an entry is applied if [`Mutant::SnapshotLacksLast`] is active.
    pub(crate) fn remember(&mut self, state: &State) {
        if planted(Mutant::SnapshotLacksLast) {
            self.before_last_entry = Some(state.clone());
        }
    }

    /// Returns the state to snapshot: the saved older state if [`Mutant::SnapshotLacksLast`] is active.
    pub(crate) fn in_snapshot(&mut self, state: Arc<State>) -> Arc<State> {
        self.before_last_entry.take().map_or(state, Arc::new)
    }
}
