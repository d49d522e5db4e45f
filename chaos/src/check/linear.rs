//! Linearizability (Herlihy and Wing, "Linearizability: a correctness condition for concurrent objects", 1990).
//!
//! The search follows Wing and Gong ("Testing and verifying concurrent objects", 1993), with Lowe's memoization of
//! failed attempts ("Testing for linearizability", 2017). The worst-case time is exponential in the number of
//! overlapping calls, so histories are split by object and only a few clients use each object.

use std::collections::HashSet;
use std::fmt::Debug;
use std::hash::Hash;

/// The sequential specification of one object.
pub trait Model {
    /// The object's state between calls.
    type State: Clone + Eq + Hash;
    /// An operation on the object.
    type Action;
    /// The response to an operation.
    type Outcome;

    /// Returns the state before the first call.
    fn initial(&self) -> Self::State;

    /// Returns the state after a call with this outcome, or `None` if the outcome is impossible in `state`. An
    /// `outcome` of `None` means that the call took effect but the client did not see the response.
    fn after(
        &self,
        state: &Self::State,
        action: &Self::Action,
        outcome: Option<&Self::Outcome>,
    ) -> Option<Self::State>;
}

/// One call of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call<Action, Outcome> {
    /// The invoked operation.
    pub action: Action,
    /// The time of the invocation, in any unit.
    pub invoked: u64,
    /// The time and content of the response. `None` if the outcome is unknown: the call may take effect at any time
    /// after its invocation, or never.
    pub returned: Option<(u64, Outcome)>,
}

/// Evidence that a history is not linearizable: a call whose response fits no ordering.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotLinearizable {
    /// The index of the call in the history.
    pub call: usize,
    /// The largest number of calls that could be linearized before this call.
    pub explained: usize,
}

/// Checks that some ordering of the calls explains all responses, with each call taking effect between its invocation
/// and its response.
///
/// # Errors
/// Returns [`NotLinearizable`] if no such ordering exists.
pub fn check<M: Model>(model: &M, calls: &[Call<M::Action, M::Outcome>]) -> Result<(), NotLinearizable> {
    let mut search = LinearizationSearch::new(model, calls);
    let mut at = search.events.first();
    while search.unanswered > 0 {
        let Some(event) = at else { return Err(search.worst) };
        match search.events.kind(event) {
            EventKind::Invoked(call) if search.take(call, event) => at = search.events.first(),
            EventKind::Invoked(_) => at = search.events.next(event),
            EventKind::Returned(call) => at = search.backtrack(call)?,
        }
    }
    Ok(())
}

struct LinearizationSearch<'a, M: Model> {
    model: &'a M,
    calls: &'a [Call<M::Action, M::Outcome>],
    events: EventList,
    state: M::State,
    /// The calls linearized so far: the index of each call's invocation event, and the model's state before that call.
    order: Vec<(usize, M::State)>,
    taken: BitSet,
    tried: HashSet<(BitSet, M::State)>,
    /// The number of completed calls that are not linearized yet.
    unanswered: usize,
    worst: NotLinearizable,
}

impl<'a, M: Model> LinearizationSearch<'a, M> {
    fn new(model: &'a M, calls: &'a [Call<M::Action, M::Outcome>]) -> Self {
        Self {
            model,
            calls,
            events: EventList::of(calls),
            state: model.initial(),
            order: Vec::new(),
            taken: BitSet(vec![0; calls.len().div_ceil(64)]),
            tried: HashSet::new(),
            unanswered: calls.iter().filter(|call| call.returned.is_some()).count(),
            worst: NotLinearizable { call: 0, explained: 0 },
        }
    }

    /// Tries to append a call to the linearization. Returns false if the model forbids it, or if the search has already
    /// visited the resulting state.
    fn take(&mut self, call: usize, event: usize) -> bool {
        let Call { action, returned, .. } = &self.calls[call];
        let outcome = returned.as_ref().map(|(_, outcome)| outcome);
        let Some(state) = self.model.after(&self.state, action, outcome) else { return false };
        self.taken.set(call, true);
        if !self.tried.insert((self.taken.clone(), state.clone())) {
            self.taken.set(call, false);
            return false;
        }
        self.order.push((event, std::mem::replace(&mut self.state, state)));
        self.events.remove(event);
        self.unanswered -= usize::from(returned.is_some());
        true
    }

    /// Backtracks after reaching the response of a call that is not linearized. Returns the event to continue from.
    fn backtrack(&mut self, call: usize) -> Result<Option<usize>, NotLinearizable> {
        if self.order.len() >= self.worst.explained {
            self.worst = NotLinearizable { call, explained: self.order.len() };
        }
        let (event, state) = self.order.pop().ok_or(self.worst)?;
        self.state = state;
        if let EventKind::Invoked(call) = self.events.kind(event) {
            self.taken.set(call, false);
            self.unanswered += usize::from(self.calls[call].returned.is_some());
        }
        self.events.restore(event);
        Ok(self.events.next(event))
    }
}

#[derive(Clone, Copy)]
enum EventKind {
    Invoked(usize),
    Returned(usize),
}

/// Invocations and responses in time order, as a linked list from which a call's two events can be removed and
/// restored.
struct EventList {
    kinds: Vec<EventKind>,
    /// For each invocation event, the index of its response event.
    answers: Vec<Option<usize>>,
    /// Links indexed by event + 1. Index 0 is the sentinel for both ends of the list.
    next: Vec<usize>,
    before: Vec<usize>,
}

impl EventList {
    fn of<A, O>(calls: &[Call<A, O>]) -> Self {
        let mut events = Vec::new();
        for (number, call) in calls.iter().enumerate() {
            // On equal timestamps, invocations sort first, so the calls count as overlapping.
            events.push((call.invoked, 0, number));
            events.extend(call.returned.as_ref().map(|(returned, _)| (*returned, 1, number)));
        }
        events.sort_unstable();
        let count = events.len();
        let answer = |number| events.iter().position(|(_, kind, call)| *kind == 1 && *call == number);
        let answers = events.iter().map(|(_, kind, call)| if *kind == 0 { answer(*call) } else { None });
        let answers = answers.collect();
        let kinds = events.iter().map(|(_, kind, call)| match kind {
            0 => EventKind::Invoked(*call),
            _ => EventKind::Returned(*call),
        });
        let next = (0..=count).map(|at| if at == count { 0 } else { at + 1 }).collect();
        let before = (0..=count).map(|at| at.checked_sub(1).unwrap_or(count)).collect();
        Self { kinds: kinds.collect(), answers, next, before }
    }

    fn kind(&self, event: usize) -> EventKind {
        self.kinds[event]
    }

    fn first(&self) -> Option<usize> {
        self.next[0].checked_sub(1)
    }

    fn next(&self, event: usize) -> Option<usize> {
        self.next[event + 1].checked_sub(1)
    }

    /// Removes an invocation and its response from the list.
    fn remove(&mut self, event: usize) {
        self.unlink(event);
        if let Some(answer) = self.answers[event] {
            self.unlink(answer);
        }
    }

    /// Undoes the last [`EventList::remove`].
    fn restore(&mut self, event: usize) {
        if let Some(answer) = self.answers[event] {
            self.link(answer);
        }
        self.link(event);
    }

    fn unlink(&mut self, event: usize) {
        let (before, next) = (self.before[event + 1], self.next[event + 1]);
        self.next[before] = next;
        self.before[next] = before;
    }

    fn link(&mut self, event: usize) {
        let (before, next) = (self.before[event + 1], self.next[event + 1]);
        self.next[before] = event + 1;
        self.before[next] = event + 1;
    }
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct BitSet(Vec<u64>);

impl BitSet {
    fn set(&mut self, at: usize, value: bool) {
        let bit = 1 << (at % 64);
        if value {
            self.0[at / 64] |= bit;
        } else {
            self.0[at / 64] &= !bit;
        }
    }
}
