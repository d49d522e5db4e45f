//! The commands for internal payments in a fixture's log.

use crate::state_view::StateView;
use crate::support::{app, hash, new_invoice, owned_invoice, preimage};
use crate::{FixtureReplayer, level};
use mux_raft::machine::command::CancelScope;
use mux_raft::machine::model::parts::CustomRecords;
use mux_raft::machine::model::{InvoiceKind, InvoiceState};
use mux_raft::machine::receiving::internal::{InternalCommand, InternalStep, InvoiceClaim};
use mux_raft::machine::sending::*;
use mux_raft::machine::{Command, State};
use mux_raft::types::{Msat, NodePubkey, Scope};

/// A stateless invoice that is paid, although an application has taken its hash for a hold invoice.
const DISPLACING: u8 = 221;
/// A hold invoice that stays accepted.
const HELD: u8 = 222;
/// A hold invoice that is accepted and then canceled by its application.
const CANCELED: u8 = 223;
/// An invoice whose payment gets no reservation.
const ABORTED: u8 = 224;

/// Returns every kind of command. The payer has the budget of `commands_of_sending`.
pub(crate) fn commands_of_internal_payments(state: &State) -> Vec<Command> {
    let id = |number| AttemptTag([number; 16]);
    let invoice = |number, kind| {
        let is_owned = kind == InvoiceKind::Hold;
        let mut new =
            if is_owned { owned_invoice(1, number, kind) } else { new_invoice(number, kind, 1_000) };
        new.terms.expires_at_ms = state.time_ms() + 3_600_000;
        new
    };
    let start = |number| {
        let payment = NewPayment {
            hash: hash(number),
            id: id(number),
            root_key: 77,
            order: PaymentOrder { payment_request: "lnbcrt1".into(), options: Vec::new() },
            amount_msat: Msat(1_000),
            fee_limit_msat: Msat(0),
            timeout_ms: 60_000,
        };
        let (node, tag) = (NodePubkey::INTERNAL, id(number));
        let attempt = Ok(AttemptRequest { node, tag, expires_at_ms: 1, timeout_s: 2, fence_ms: 3 });
        Command::Sending(Box::new(SendingCommand::Start { payment, follows: 0, attempt }))
    };
    let advance = |number, step, preimage| {
        Command::from(InternalCommand::Advance { hash: hash(number), id: id(number), step, preimage })
    };
    let mut commands = vec![InternalCommand::SetEnabled(true).into()];
    for number in [DISPLACING, HELD, CANCELED] {
        let settles = number == DISPLACING;
        let paid = invoice(number, if settles { InvoiceKind::Stateless } else { InvoiceKind::Hold });
        let records = CustomRecords(vec![(65_537, vec![1])]);
        let claim =
            InvoiceClaim { secret: paid.secret, terms: paid.terms, hold_blocks: 80, records, offer: None };
        commands.extend([
            Command::AddInvoice(Box::new(invoice(number, InvoiceKind::Hold))),
            start(number),
            InternalCommand::Reserve { hash: hash(number), id: id(number), claim }.into(),
            advance(number, InternalStep::Deliver, settles.then(|| preimage(number))),
        ]);
    }
    commands.extend([
        state
            .for_caller(Command::CancelInvoice { hash: hash(CANCELED), scope: CancelScope::Invoice }, app(1)),
        advance(CANCELED, InternalStep::Finish, None),
        start(ABORTED),
        advance(ABORTED, InternalStep::Abort, None),
    ]);
    commands
}

#[test]
fn internal_payments_and_a_displaced_invoice_are_in_the_fixtures() {
    let FixtureReplayer { state, archive, .. } = FixtureReplayer::replay(level::SINCE.internal);
    let state = StateView { state, archive };
    assert_eq!(state.receiving.internal_totals(), (1, Msat(1_000)));
    assert!(state.receiving.displaced_invoice(Scope::of(Some(app(1))), &hash(DISPLACING)).is_some());
    let states = [HELD, CANCELED].map(|number| state.invoice(&hash(number)).unwrap().state);
    assert_eq!(states, [InvoiceState::Accepted, InvoiceState::Canceled]);
    assert_eq!(state.due_internal_steps(), []);
}
