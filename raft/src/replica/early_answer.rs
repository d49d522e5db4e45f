use crate::consensus::{Committed, StateCell};
use crate::machine::{Envelope, LogPosition, Reply, State};
use crate::mutant::{Mutant, planted};
use crate::types::LogIndex;
use parking_lot::Mutex;

/// The predicted state after all proposals of this term are committed. Used by [`Mutant::AnswerBeforeCommit`].
#[derive(Debug, Default)]
pub(crate) struct ReplyPredictor(Mutex<Option<State>>);

impl ReplyPredictor {
    /// Predicts the reply to a command that is proposed now, assuming that it commits. `last` is the leader's last log
    /// index.
    pub(crate) fn foretell(
        &self,
        cell: &StateCell,
        term: u64,
        last: Option<LogIndex>,
        envelope: &Envelope,
    ) -> Option<Committed> {
        if !planted(Mutant::AnswerBeforeCommit) {
            return None;
        }
        let mut known = self.0.lock();
        let current = known.take().filter(|state| state.applied().term == term);
        let applied = || cell.read(|state| (Some(state.applied().index) == last).then(|| state.clone()));
        let mut state = current.or_else(applied)?;
        let at = LogPosition { term, index: state.applied().index.saturating_add(1) };
        let applied = state.apply(at, Some(envelope), cell.archive().as_ref()).ok()?;
        *known = Some(state);
        Some(Committed { at, reply: applied.reply.unwrap_or(Reply::Done) })
    }
}
