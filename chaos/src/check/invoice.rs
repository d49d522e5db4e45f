//! A model of one invoice as clients observe it.
//!
//! Payers, block deadlines and LND also change an invoice's state, and the client history does not show when. The model
//! therefore tracks the *set* of possible states. It adds every state that an external cause could lead to, and narrows
//! the set with each response.

use super::linear::Model;
use mux_raft::machine::model::InvoiceState;

/// An operation that a client invokes on an invoice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// `AddInvoice`.
    Add,
    /// A lookup at any replica, with the default consistency.
    Lookup,
    /// `SettleInvoice`.
    Settle,
    /// `CancelInvoice`.
    Cancel,
}

/// The response to a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The operation succeeded, now or in an earlier call.
    Done,
    /// The operation was rejected because the invoice's state does not allow it.
    Refused,
    /// The lookup found the invoice in this state.
    Found(InvoiceState),
    /// The lookup did not find the invoice.
    NotFound,
}

/// The linearizability model of one invoice.
#[derive(Clone, Copy, Debug)]
pub struct InvoiceModel {
    /// Whether the cluster settles complete HTLC sets automatically.
    pub auto_settle: bool,
    /// Whether the invoice already exists at the start of the history, because another client added it.
    pub known: bool,
}

/// The set of states that an invoice may be in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct InvoiceStates(u16);

const ABSENT: InvoiceStates = InvoiceStates(1);
const NONE: InvoiceStates = InvoiceStates(0);

const ALL: [InvoiceState; 7] = [
    InvoiceState::Open,
    InvoiceState::Accepted,
    InvoiceState::Settling,
    InvoiceState::Settled,
    InvoiceState::Partial,
    InvoiceState::Canceled,
    InvoiceState::Expired,
];

impl InvoiceStates {
    fn of(states: &[InvoiceState]) -> Self {
        states.iter().fold(NONE, |sum, state| sum.or(Self::one(*state)))
    }

    fn one(state: InvoiceState) -> Self {
        let at = ALL.iter().position(|other| *other == state).unwrap_or(ALL.len());
        Self(2 << at)
    }

    fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    fn and(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    fn has(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    fn known(self) -> Option<Self> {
        (self != NONE).then_some(self)
    }
}

impl InvoiceModel {
    /// Adds every state that payers, deadlines or LND could have moved the invoice to.
    fn drift(self, states: InvoiceStates) -> InvoiceStates {
        use InvoiceState as S;
        let mut moves = vec![
            (S::Open, S::Accepted),
            // The cluster fails an accepted HTLC set back if it is not decided in time.
            (S::Accepted, S::Open),
            (S::Open, S::Expired),
            (S::Settling, S::Settled),
            (S::Settling, S::Partial),
        ];
        if self.auto_settle {
            moves.push((S::Accepted, S::Settling));
        }
        let mut reached = states;
        loop {
            let further = moves.iter().fold(reached, |reached, (from, to)| {
                if reached.has(InvoiceStates::one(*from)) {
                    reached.or(InvoiceStates::one(*to))
                } else {
                    reached
                }
            });
            if further == reached {
                return reached;
            }
            reached = further;
        }
    }
}

impl Model for InvoiceModel {
    type State = InvoiceStates;
    type Action = Action;
    type Outcome = Outcome;

    fn initial(&self) -> InvoiceStates {
        if self.known { InvoiceStates::one(InvoiceState::Open) } else { ABSENT }
    }

    fn after(
        &self,
        states: &InvoiceStates,
        action: &Action,
        outcome: Option<&Outcome>,
    ) -> Option<InvoiceStates> {
        use InvoiceState as S;
        let states = self.drift(*states);
        let decided = InvoiceStates::of(&[S::Settling, S::Settled, S::Partial]);
        let (accepted, cancelable) =
            (InvoiceStates::one(S::Accepted), InvoiceStates::of(&[S::Open, S::Accepted, S::Canceled]));
        // The resulting states if the action succeeds, and the states in which it is rejected.
        let (done, refused) = match action {
            Action::Add => {
                (if states.has(ABSENT) { InvoiceStates::one(S::Open) } else { NONE }, states.without(ABSENT))
            }
            Action::Settle => {
                let now = if states.has(accepted) { InvoiceStates::one(S::Settling) } else { NONE };
                (states.and(decided).or(now), states.without(decided.or(accepted)))
            }
            Action::Cancel => (
                if states.has(cancelable) { InvoiceStates::one(S::Canceled) } else { NONE },
                states.without(cancelable),
            ),
            Action::Lookup => (NONE, states),
        };
        match (action, outcome) {
            (Action::Lookup, Some(Outcome::Found(state))) => states.and(InvoiceStates::one(*state)).known(),
            (Action::Lookup, Some(Outcome::NotFound)) => states.and(ABSENT).known(),
            (Action::Lookup, Some(Outcome::Done | Outcome::Refused)) => None,
            (_, Some(Outcome::Done)) => done.known(),
            (_, Some(Outcome::Refused)) => refused.known(),
            (_, Some(Outcome::Found(_) | Outcome::NotFound)) => None,
            (_, None) => done.or(refused).known(),
        }
    }
}
