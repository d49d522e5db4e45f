//! Settle requests from an application.

use super::*;

fn hold_accepted() -> MachineHarness {
    let mut world = MachineHarness::new(1);
    world.add(1, InvoiceKind::Hold, 1000);
    world.hold(1, of_kind(InvoiceKind::Hold, whole_htlc(1, 0)));
    world
}

#[test]
fn only_an_accepted_set_is_settled() {
    let mut world = MachineHarness::new(1);
    assert_eq!(world.settle(1), rejected(Rejection::UnknownInvoice(hash(1))));
    world.add(1, InvoiceKind::Stored, 1000);
    assert_eq!(world.settle(1), rejected(Rejection::WrongState(InvoiceState::Open)));
    let unknown = world.settle_with(1, Some(SetId([1; 32])), None, true);
    assert_eq!(unknown, rejected(Rejection::UnknownSet(hash(1))));
    world.hold(1, of_kind(InvoiceKind::Stored, part(1, 0, 400, 1000)));
    assert_eq!(world.settle(1), rejected(Rejection::WrongState(InvoiceState::Open)));
    world.hold(1, of_kind(InvoiceKind::Stored, part(1, 1, 600, 1000)));
    let other = world.settle_with(1, Some(SetId([1; 32])), None, true);
    assert_eq!(other, rejected(Rejection::UnknownSet(hash(1))));
    let set_id = world.invoice(1).set.as_ref().unwrap().id;
    assert_eq!(world.settle_with(1, set_id, None, false), decided(1));
    world.end(1, 0, FinalOutcome::Settled);
    world.end(1, 1, FinalOutcome::Settled);
    assert_eq!(world.settle_with(1, set_id, None, false), decided(1), "the decision index never changes");
}

#[test]
fn a_pending_settle_request_takes_effect_once_the_preconditions_are_met() {
    let mut world = MachineHarness::new(1);
    world.hold(1, whole_htlc(1, 0));
    world.silence(4000);
    assert_eq!(world.settle_with(1, None, None, true), GATE_CLOSED);
    assert_eq!(world.state_of(1), InvoiceState::Accepted);
    world.report(1, HEIGHT);
    assert_eq!(world.state_of(1), InvoiceState::Settling);
}

#[test]
fn a_settle_request_without_keep_intent_is_not_retried_once_the_preconditions_are_met() {
    let mut world = MachineHarness::new(1);
    world.hold(1, whole_htlc(1, 0));
    world.silence(4000);
    assert_eq!(world.settle(1), GATE_CLOSED);
    world.report(1, HEIGHT);
    world.pass(5000);
    assert_eq!(world.state_of(1), InvoiceState::Accepted);
}

#[test]
fn a_cancel_overrides_a_pending_settle_request() {
    for scope in [CancelScope::Invoice, CancelScope::Set(None)] {
        let mut world = MachineHarness::new(1);
        world.hold(1, whole_htlc(1, 0));
        world.silence(4000);
        world.settle_with(1, None, None, true);
        assert_eq!(world.cancel(1, scope), Reply::Done);
        world.report(1, HEIGHT);
        world.pass(2000);
        assert_eq!(world.fail_of(1, 0), DetailsCause::Canceled);
        assert!(matches!(world.settle(1), Reply::Rejected(Rejection::WrongState(_))));
    }
}

#[test]
fn a_race_between_cancel_and_settle_is_decided_by_raft_log_order() {
    let mut world = MachineHarness::new(1);
    world.hold(1, whole_htlc(1, 0));
    let mut other = world.clone();
    assert_eq!(world.settle(1), decided(1));
    assert!(matches!(world.cancel(1, CancelScope::Invoice), Reply::Rejected(Rejection::WrongState(_))));
    assert_eq!(world.verdict(1, 0), Some(Verdict::Settle));
    assert_eq!(other.cancel(1, CancelScope::Invoice), Reply::Done);
    assert!(matches!(other.settle(1), Reply::Rejected(Rejection::WrongState(_))));
    assert_eq!(other.fail_of(1, 0), DetailsCause::Canceled);
}

#[test]
fn settling_a_hold_invoice_requires_the_matching_preimage() {
    let mut world = hold_accepted();
    let wrong = |reply| matches!(reply, Reply::Rejected(Rejection::WrongPreimage(_)));
    assert!(wrong(world.settle(1)));
    assert!(wrong(world.settle_with(1, None, Some(preimage(2)), true)));
    assert_eq!(world.invoice(1).preimage, None);
    assert_eq!(world.settle_with(1, None, Some(preimage(1)), false), decided(1));
    assert_eq!(world.invoice(1).preimage, Some(preimage(1)));
    world.hold(1, whole_htlc(2, 1));
    assert!(
        wrong(world.settle_with(2, None, Some(preimage(2)), false)),
        "the cluster derives its own preimages"
    );
}

#[test]
fn an_invoice_does_not_expose_its_preimage_before_the_decision() {
    let mut world = hold_accepted();
    world.silence(4000);
    assert_eq!(world.settle_with(1, None, Some(preimage(1)), true), GATE_CLOSED);
    assert_eq!(world.invoice(1).preimage, None);
    world.report(1, HEIGHT);
    assert_eq!(world.invoice(1).preimage, Some(preimage(1)));
}

#[test]
fn cancelling_a_set_erases_the_preimage_of_its_pending_settle_request() {
    let mut world = hold_accepted();
    world.silence(4000);
    world.settle_with(1, None, Some(preimage(1)), true);
    let kept = |world: &MachineHarness| {
        let bytes = world.state.encode_snapshot();
        bytes.windows(32).any(|window| *window == preimage(1).0)
    };
    assert!(kept(&world));
    world.cancel(1, CancelScope::Set(None));
    assert!(!kept(&world));
    assert_eq!(world.invoice(1).preimage, None);
}

#[test]
fn hold_invoices_are_never_settled_automatically() {
    let mut world = MachineHarness::auto(1);
    world.add(1, InvoiceKind::Hold, 1000);
    world.hold(1, of_kind(InvoiceKind::Hold, whole_htlc(1, 0)));
    world.pass(5000);
    assert_eq!(world.state_of(1), InvoiceState::Accepted);
}

#[test]
fn decision_indexes_are_contiguous() {
    let mut world = MachineHarness::new(1);
    for invoice in 1..=3 {
        world.hold(1, whole_htlc(invoice, u64::from(invoice)));
    }
    world.cancel(2, CancelScope::Invoice);
    assert_eq!((world.settle(3), world.settle(1)), (decided(1), decided(2)));
    let order: Vec<_> = world.state.receiving.decided_from(1).map(|invoice| invoice.hash).collect();
    assert_eq!(order, [hash(3), hash(1)]);
    assert_eq!(world.state.receiving.decided_from(2).count(), 1);
    world.end(1, 1, FinalOutcome::Settled);
    world.end(1, 3, FinalOutcome::Settled);
    let order: Vec<_> = world.state.receiving.settled_after(0).map(|invoice| invoice.hash).collect();
    assert_eq!(order, [hash(1), hash(3)]);
}

#[test]
fn the_preimage_of_a_blocked_settle_request_without_keep_intent_is_not_stored() {
    let mut world = hold_accepted();
    world.silence(4000);
    assert_eq!(world.settle_with(1, None, Some(preimage(1)), false), GATE_CLOSED);
    let bytes = world.state.encode_snapshot();
    assert!(!bytes.windows(32).any(|window| *window == preimage(1).0));
}
