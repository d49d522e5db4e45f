//! Payments to the cluster's own invoices, and hold invoices that must give up their hash.

use super::isolation::with_applications;
use super::*;
use crate::ledger::totals;
use mux_raft::machine::receiving::internal::{InternalCommand, InternalStep, InvoiceClaim};

const PAYER: u8 = 1;
const PAYEE: u8 = 2;
const HOLD_BLOCKS: BlockHeight = 40;

fn enabled() -> MachineHarness {
    let mut world = with_applications();
    world.internal(InternalCommand::SetEnabled(true));
    world
}

/// Returns an outside payer's HTLC for an invoice of the payee.
fn outside(kind: InvoiceKind, proposed: ProposedHtlc) -> ProposedHtlc {
    owned_htlc(PAYEE, of_kind(kind, proposed))
}

impl MachineHarness {
    fn internal(&mut self, command: InternalCommand) {
        assert_eq!(self.run(command.into()), Reply::Done);
        self.state.check_invariants();
        self.assert_snapshot_is_complete();
    }

    /// Starts a payment of hash 1.
    fn start_at(&mut self, node: NodePubkey, owner: u8, tag_number: u8, amount_msat: u64) {
        self.sending(SendingCommand::Start {
            payment: NewPayment { root_key: app(owner).budget_key(), ..new(1, tag_number, amount_msat) },
            follows: self.cell().scoped(scope_of(owner)).payment_to_follow(&hash(1)).unwrap(),
            attempt: Ok(AttemptRequest { node, ..request(1, tag_number) }),
        });
    }

    fn reserve(&mut self, tag_number: u8, kind: InvoiceKind) {
        let NewInvoice { secret, terms, .. } = owned_invoice(PAYEE, 1, kind);
        let claim = InvoiceClaim {
            secret,
            terms,
            hold_blocks: HOLD_BLOCKS,
            records: Default::default(),
            offer: None,
        };
        self.internal(InternalCommand::Reserve { hash: hash(1), id: tag(tag_number), claim });
    }

    fn start_and_reserve(&mut self, tag_number: u8, kind: InvoiceKind) {
        self.start_at(NodePubkey::INTERNAL, PAYER, tag_number, 1_000);
        self.reserve(tag_number, kind);
    }

    /// Takes the only step that is due, twice, as two replicas may.
    #[track_caller]
    fn take(&mut self, step: InternalStep) {
        let [due] = <[_; 1]>::try_from(self.state.due_internal_steps()).unwrap();
        assert_eq!(due.step, step);
        let preimage = due.paid.as_ref().map(|_| preimage(1));
        let command = InternalCommand::Advance { hash: due.hash, id: due.id, step, preimage };
        self.internal(command.clone());
        self.internal(command);
    }

    /// Returns how an application's payment of hash 1 has ended.
    fn result_of(&self, owner: u8) -> Option<Result<(), FailureReason>> {
        Some(
            match self.cell().scoped(scope_of(owner)).find_payment(&hash(1)).unwrap().unwrap().outcome()? {
                Outcome::Succeeded(_) => Ok(()),
                Outcome::Failed(failure) => Err(failure.reason),
            },
        )
    }

    fn net_msat_of(&self, scope: Scope) -> i64 {
        totals(self, scope, &(0..u64::MAX)).0.values().map(|sums| sums.net_msat()).sum()
    }
}

fn with_accepted_hold() -> MachineHarness {
    let mut world = enabled();
    world.add_owned(PAYEE, 1, InvoiceKind::Hold);
    world.start_and_reserve(1, InvoiceKind::Hold);
    world.take(InternalStep::Deliver);
    assert_eq!((world.state_of(1), world.result_of(PAYER)), (InvoiceState::Accepted, None));
    assert_eq!(world.state.due_internal_steps(), []);
    world
}

#[test]
fn one_entry_ends_both_sides_and_nobody_pays_again() {
    for kind in [InvoiceKind::Stored, InvoiceKind::Stateless] {
        let mut world = enabled();
        if kind == InvoiceKind::Stored {
            world.add_owned(PAYEE, 1, kind);
        }
        world.start_and_reserve(1, kind);
        assert_eq!((world.state_of(1), world.result_of(PAYER)), (InvoiceState::Open, None));
        assert_eq!(world.state.due_internal_steps()[0].after, world.state.applied().index);
        world.take(InternalStep::Deliver);
        assert_eq!((world.state_of(1), world.result_of(PAYER)), (InvoiceState::Settled, Some(Ok(()))));

        world.start_and_reserve(2, kind);
        assert_eq!(details(world.judge(1, outside(kind, whole_htlc(1, 1)))), DetailsCause::AlreadyPaid);
        let scopes = [scope_of(PAYER), scope_of(PAYEE), Scope::Cluster];
        assert_eq!(scopes.map(|scope| world.net_msat_of(scope)), [-1_000, 1_000, 0]);
        assert_eq!(world.state.receiving.internal_totals(), (1, Msat(1_000)));
    }
}

#[test]
fn a_reservation_beats_outside_payers_a_cancel_and_the_expiry() {
    let (mut world, kind) = (enabled(), InvoiceKind::Stored);
    world.add_owned(PAYEE, 1, kind);
    world.hold(1, outside(kind, part(1, 1, 400, 1_000)));
    world.start_and_reserve(1, kind);
    assert!(matches!(world.verdict(1, 1), Some(Verdict::Fail(_))), "an incomplete set blocks nothing");
    assert_eq!(details(world.judge(2, outside(kind, whole_htlc(1, 2)))), DetailsCause::AlreadyPaid);
    assert_eq!(
        world.cancel(1, CancelScope::Invoice),
        rejected(Rejection::WrongState(InvoiceState::Settling))
    );
    world.internal(InternalCommand::SetEnabled(false));
    world.pass(2 * HOUR_MS);
    world.take(InternalStep::Deliver);
    assert_eq!((world.state_of(1), world.result_of(PAYER)), (InvoiceState::Settled, Some(Ok(()))));
}

#[test]
fn the_invoice_must_be_payable_and_the_budget_must_allow_it() {
    let kind = InvoiceKind::Stored;
    let refused = Some(Err(FailureReason::IncorrectDetails));
    let obstacles: [fn(&mut MachineHarness); 3] = [
        |world| drop(world.cancel(1, CancelScope::Invoice)),
        |world| world.pass(2 * HOUR_MS),
        |world| assert_eq!(world.judge(1, outside(InvoiceKind::Stored, whole_htlc(1, 1))), Verdict::Settle),
    ];
    for obstacle in obstacles {
        let mut world = enabled();
        world.add_owned(PAYEE, 1, kind);
        obstacle(&mut world);
        world.start_and_reserve(1, kind);
        assert_eq!((world.result_of(PAYER), world.net_msat_of(scope_of(PAYER))), (refused, 0));
    }

    let mut world = enabled();
    world.add_owned(PAYEE, 1, kind);
    for (tag_number, amount_msat, kind) in
        [(1, 999, kind), (2, 5_001, kind), (3, 1_000, InvoiceKind::Stateless)]
    {
        world.start_at(NodePubkey::INTERNAL, PAYER, tag_number, amount_msat);
        assert_eq!(world.result_of(PAYER).is_some(), amount_msat > LIMITS.payment_max_msat.0);
        if kind == InvoiceKind::Stateless {
            let claim = InvoiceClaim {
                secret: secret(9),
                terms: terms(kind, 1_000),
                hold_blocks: HOLD_BLOCKS,
                records: Default::default(),
                offer: None,
            };
            world.internal(InternalCommand::Reserve { hash: hash(1), id: tag(tag_number), claim });
        }
        world.reserve(tag_number, kind);
        assert!(matches!(world.result_of(PAYER), Some(Err(_))), "{tag_number}");
    }
    world.start_and_reserve(4, kind);
    world.take(InternalStep::Deliver);
    assert_eq!(world.result_of(PAYER), Some(Ok(())));
}

#[test]
fn a_payment_that_its_replica_has_given_up_fails_and_is_never_reserved() {
    let mut world = enabled();
    world.start_at(NodePubkey::INTERNAL, PAYER, 1, 1_000);
    assert_eq!(world.state.due_internal_steps(), []);
    world.pass(6_000);
    world.take(InternalStep::Abort);
    world.reserve(1, InvoiceKind::Stateless);
    assert_eq!(world.result_of(PAYER), Some(Err(FailureReason::Canceled)));
    assert_eq!(world.state.receiving.invoice(&hash(1)), None);
}

#[test]
fn a_payers_cancel_leaves_an_accepted_hold_invoice_to_its_payee() {
    for (settles, expected) in [(true, Ok(())), (false, Err(FailureReason::CanceledByCaller))] {
        let mut world = with_accepted_hold();
        world.sending(SendingCommand::Cancel { hash: hash(1), id: tag(1) });
        assert_eq!((world.state_of(1), world.result_of(PAYER)), (InvoiceState::Accepted, None));
        if settles {
            world.settle_with(1, None, Some(preimage(1)), false);
        } else {
            world.cancel(1, CancelScope::Invoice);
        }
        world.take(InternalStep::Finish);
        assert_eq!(world.result_of(PAYER), Some(expected));
    }
}

#[test]
fn a_hold_invoice_is_wrapped_around_an_outside_invoice_with_its_hash() {
    let mut world = with_accepted_hold();
    world.start_at(node(1), PAYER, 2, 900);
    assert_eq!(world.state.sending.payment_in_flight(&hash(1)), None, "the payer could not track both");
    world.start_at(node(1), PAYEE, 3, 900);
    world.sending(end(1, 3, paid(1), None));
    assert_eq!([PAYER, PAYEE].map(|owner| world.result_of(owner)), [None, Some(Ok(()))]);

    assert_eq!(world.settle_with(1, None, Some(preimage(1)), false), decided(1));
    assert_eq!(world.state.due_internal_steps()[0].after, world.state.applied().index);
    let wrong = Some(preimage(2));
    let forged =
        InternalCommand::Advance { hash: hash(1), id: tag(1), step: InternalStep::Finish, preimage: wrong };
    assert_ne!(world.run(forged.into()), Reply::Done);
    world.take(InternalStep::Finish);
    assert_eq!(world.state_of(1), InvoiceState::Settled);
    assert_eq!([PAYER, PAYEE].map(|owner| world.net_msat_of(scope_of(owner))), [-1_000, 90]);

    world.run(Command::SetRetention { keep_finished_ms: Some(HOUR_MS) });
    (0..4).for_each(|_| world.jump(HOUR_MS));
    assert_eq!([PAYER, PAYEE].map(|owner| world.result_of(owner)), [Some(Ok(())); 2]);
}

#[test]
fn a_cancel_or_the_deadline_refunds_a_held_payment() {
    let ends: [fn(&mut MachineHarness); 2] = [
        |world| assert_eq!(world.cancel(1, CancelScope::Invoice), Reply::Done),
        |world| {
            world.blocks(HEIGHT + HOLD_BLOCKS - 1);
            world.pass(1_000);
            assert_eq!(world.state.due_internal_steps(), []);
            world.blocks(HEIGHT + HOLD_BLOCKS + 1);
            world.pass(1_000);
        },
    ];
    for end in ends {
        let mut world = with_accepted_hold();
        end(&mut world);
        world.take(InternalStep::Finish);
        assert_eq!(world.result_of(PAYER), Some(Err(FailureReason::IncorrectDetails)));
        assert_eq!((world.state_of(1), world.net_msat_of(scope_of(PAYER))), (InvoiceState::Canceled, 0));
    }
}

#[test]
fn a_stateless_invoice_displaces_an_unpaid_hold_invoice_for_good() {
    for (is_internal, is_canceled) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut world = enabled();
        world.run(Command::SetRetention { keep_finished_ms: Some(HOUR_MS) });
        let mut squatter = owned_invoice(PAYER, 1, InvoiceKind::Hold);
        squatter.terms.expires_at_ms += 99 * HOUR_MS;
        world.run(Command::AddInvoice(Box::new(squatter)));
        if is_canceled {
            world.cancel(1, CancelScope::Invoice);
        }
        if is_internal {
            world.start_and_reserve(1, InvoiceKind::Stateless);
            world.take(InternalStep::Deliver);
        } else {
            assert_eq!(world.judge(1, outside(InvoiceKind::Stateless, whole_htlc(1, 1))), Verdict::Settle);
            world.end(1, 1, FinalOutcome::Settled);
        }
        let cell = world.cell();
        let seen = [PAYER, PAYEE].map(|owner| cell.scoped(scope_of(owner)).find_invoice(&hash(1)).unwrap());
        let states = seen.map(|found| found.unwrap().invoice.state);
        assert_eq!(states, [InvoiceState::Canceled, InvoiceState::Settled]);
        for htlc_id in 2..8 {
            let again = world.judge(1, outside(InvoiceKind::Stateless, whole_htlc(1, htlc_id)));
            assert_ne!(again, Verdict::Settle);
            world.jump(HOUR_MS / 2);
            world.state.check_invariants();
        }
    }
}

#[test]
fn an_accepted_hold_invoice_is_never_displaced() {
    let mut world = enabled();
    world.add_owned(PAYER, 1, InvoiceKind::Hold);
    world.hold(1, owned_htlc(PAYER, of_kind(InvoiceKind::Hold, whole_htlc(1, 1))));
    assert_ne!(world.judge(2, outside(InvoiceKind::Stateless, whole_htlc(1, 2))), Verdict::Settle);
    world.start_and_reserve(1, InvoiceKind::Stateless);
    let NewInvoice { terms, secret, .. } = owned_invoice(PAYEE, 1, InvoiceKind::Stateless);
    let canceled = world.cancel(1, CancelScope::Unseen { terms, secret });
    assert_eq!(canceled, rejected(Rejection::UnknownInvoice(hash(1))));
    assert_eq!(world.result_of(PAYER), Some(Err(FailureReason::IncorrectDetails)));
    assert_eq!((world.state_of(1), world.verdict(1, 1)), (InvoiceState::Accepted, None));
}

#[test]
fn a_hold_invoice_stays_if_its_creator_would_see_the_other_invoice_settle() {
    for squatter in [new_invoice(9, InvoiceKind::Hold, 1_000), owned_invoice(PAYEE, 9, InvoiceKind::Hold)] {
        let mut world = enabled();
        world.run(Command::AddInvoice(Box::new(NewInvoice { hash: hash(1), ..squatter })));
        assert_ne!(world.judge(1, outside(InvoiceKind::Stateless, whole_htlc(1, 1))), Verdict::Settle);
        assert_eq!(world.state_of(1), InvoiceState::Open);
    }
}

#[test]
fn a_cancel_that_a_displacement_overtakes_spares_the_new_invoice() {
    let mut world = enabled();
    world.add_owned(PAYER, 1, InvoiceKind::Hold);
    let cancel = Command::CancelInvoice { hash: hash(1), scope: CancelScope::Invoice };
    let [late, own] = [PAYER, PAYEE].map(|caller| world.state.for_caller(cancel.clone(), app(caller)));
    world.hold(1, outside(InvoiceKind::Stateless, part(1, 1, 400, 1_000)));
    assert_eq!((world.run(late), world.verdict(1, 1)), (rejected(Rejection::UnknownInvoice(hash(1))), None));
    assert_eq!(world.run(own), Reply::Done);
}
