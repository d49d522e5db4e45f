//! Open invoices without a payment attempt are kept in the archive instead of in memory, with no visible difference.

use super::*;
use mux_raft::archive::Archive as _;

/// Returns a state with the open invoices 1 to `count`.
fn with_open(level: u16, count: u8) -> MachineHarness {
    let mut world = MachineHarness::auto(1).at_level(level);
    for invoice in 1..=count {
        let added = world.add(invoice, InvoiceKind::Stored, 1000);
        assert_eq!(added, Reply::InvoiceAdded { add_index: u64::from(invoice) });
    }
    world
}

fn stored(invoice: u8, htlc_id: u64) -> ProposedHtlc {
    of_kind(InvoiceKind::Stored, whole_htlc(invoice, htlc_id))
}

fn is_in_memory(world: &MachineHarness, invoice: u8) -> bool {
    world.state.receiving.invoice(&hash(invoice)).is_some()
}

fn count(world: &MachineHarness, state: InvoiceState) -> u64 {
    world.state.invoice_counts().get(&state).copied().unwrap_or(0)
}

#[test]
fn an_unpaid_invoice_stays_archived_until_its_first_htlc_arrives() {
    let mut world = with_open(5, 3);
    assert_eq!((world.state.books.resting_count(), count(&world, InvoiceState::Open)), (3, 3));
    assert!((1..=3).all(|invoice| !is_in_memory(&world, invoice)));
    assert_eq!((world.state_of(2), world.find(2).payment_request.as_str()), (InvoiceState::Open, "lnbc1"));
    world.hold(1, part(2, 1, 400, 1000));
    assert_eq!(world.invoice(2).set.as_ref().unwrap().parts.len(), 1);
    assert_eq!((world.state.books.resting_count(), count(&world, InvoiceState::Open)), (2, 3));
    assert_eq!(world.judge(1, part(2, 2, 600, 1000)), Verdict::Settle);
    world.end(1, 1, FinalOutcome::Settled);
    world.end(1, 2, FinalOutcome::Settled);
    assert!(!is_in_memory(&world, 2));
    assert_eq!(world.state_of(2), InvoiceState::Settled);
    assert_eq!((count(&world, InvoiceState::Open), count(&world, InvoiceState::Settled)), (2, 1));
    assert_eq!(details(world.judge(1, stored(2, 3))), DetailsCause::AlreadyPaid);
}

#[test]
fn below_level_5_unpaid_invoices_stay_in_memory() {
    let world = with_open(4, 3);
    assert_eq!(world.state.books.resting_count(), 0);
    assert!((1..=3).all(|invoice| is_in_memory(&world, invoice)));
}

#[test]
fn commands_and_htlcs_for_an_archived_unpaid_invoice_get_the_same_replies_as_in_memory() {
    let mut world = with_open(5, 2);
    assert_eq!(world.add(1, InvoiceKind::Stored, 1000), rejected(Rejection::InvoiceExists(hash(1))));
    assert_eq!(world.settle(1), rejected(Rejection::WrongState(InvoiceState::Open)));
    assert_eq!(world.cancel(1, CancelScope::Set(None)), rejected(Rejection::UnknownSet(hash(1))));
    let mut wrong = stored(2, 1);
    wrong.secret = secret(9);
    assert_eq!(details(world.judge(1, wrong)), DetailsCause::WrongSecret);
    assert_eq!(world.cancel(1, CancelScope::Invoice), Reply::Done);
    assert_eq!(world.cancel(1, CancelScope::Invoice), Reply::Done);
    assert_eq!(details(world.judge(1, stored(1, 2))), DetailsCause::Canceled);
    assert_eq!(world.judge(1, stored(2, 3)), Verdict::Settle);
    assert_eq!(world.state.books.resting_count(), 0);
}

#[test]
fn invoices_that_expire_together_are_processed_in_batches_and_are_unpayable_meanwhile() {
    let mut world = with_open(5, 200);
    world.pass(3_595_000);
    assert!(!world.state.has_backlog());
    world.time_ms = NOW + 3_600_000;
    world.report_all();
    assert!(world.state.has_backlog());
    assert_eq!(details(world.judge(1, stored(200, 1))), DetailsCause::Expired);
    assert_eq!(world.settle(199), rejected(Rejection::WrongState(InvoiceState::Expired)));
    assert_eq!([199, 200].map(|invoice| world.state_of(invoice)), [InvoiceState::Expired; 2]);
    let mut left = vec![world.state.books.resting_count()];
    while world.state.has_backlog() {
        world.run(Command::Tick);
        left.push(world.state.books.resting_count());
    }
    assert_eq!(left, [198, 134, 70, 6, 0]);
    assert_eq!(count(&world, InvoiceState::Expired), 200);
    assert!((1..=200).all(|invoice| !is_in_memory(&world, invoice)));
}

#[test]
fn raising_the_level_archives_open_invoices_in_batches_except_those_being_paid() {
    let mut world = with_open(4, 150);
    world.hold(1, part(7, 1, 400, 1000));
    world.run(Command::raise_feature_level());
    assert!((63..=64).contains(&world.state.books.resting_count()), "invoices are archived in batches");
    let copy = State::decode_snapshot(&world.state.encode_snapshot()).unwrap();
    assert_eq!(copy, world.state);
    world.run(Command::Tick);
    world.run(Command::Tick);
    assert_eq!(world.state.books.resting_count(), 149);
    assert!(is_in_memory(&world, 7));
    // An invoice that was loaded from the archive stays in memory.
    assert_eq!(details(world.judge(1, part(8, 2, 1000, 5000))), DetailsCause::WrongTotal);
    world.run(Command::Tick);
    assert!(is_in_memory(&world, 8));
    assert_eq!(count(&world, InvoiceState::Open), 150);
}

#[test]
fn a_state_decoded_from_a_snapshot_handles_archived_unpaid_invoices_identically() {
    let mut world = with_open(5, 40);
    world.cancel(9, CancelScope::Invoice);
    let bytes = world.state.encode_snapshot();
    assert_eq!(world.state.for_snapshot().encode_snapshot(), bytes);
    let mut copy = world.clone();
    copy.state = State::decode_snapshot(&bytes).unwrap();
    copy.archive.check(copy.state.books.archive_tip()).unwrap();
    for world in [&mut world, &mut copy] {
        world.judge(1, stored(11, 1));
        world.pass(3_600_000);
    }
    assert!(copy.state == world.state);
    assert_eq!(count(&world, InvoiceState::Expired), 38);
}

#[test]
fn an_unpaid_invoice_is_loaded_into_memory_when_retention_prunes_its_record() {
    let mut world = MachineHarness::auto(1).at_level(5);
    let mut long = new_invoice(1, InvoiceKind::Stored, 1000);
    long.terms.expires_at_ms = NOW + 10 * 3_600_000;
    world.run(Command::AddInvoice(Box::new(long)));
    world.run(Command::SetRetention { keep_finished_ms: Some(3_600_000) });
    world.pass(3_500_000);
    assert!(!is_in_memory(&world, 1));
    world.pass(200_000);
    assert!(is_in_memory(&world, 1));
    assert_eq!((world.state.books.resting_count(), count(&world, InvoiceState::Open)), (0, 1));
    assert_eq!(world.state.books.archive_tip().first, 1);
    world.pass(10 * 3_600_000);
    assert_eq!(count(&world, InvoiceState::Open), 0);
}

#[test]
fn voiding_after_a_restore_cancels_archived_unpaid_invoices() {
    let mut world = with_open(5, 200);
    world.state.begin_anew();
    assert_eq!(world.void_open(), 200);
    assert_eq!((world.state.books.resting_count(), count(&world, InvoiceState::Canceled)), (0, 200));
    assert!((1..=200).all(|invoice| !is_in_memory(&world, invoice)), "all are archived again");
    world.run(Command::Tick);
    assert_eq!(world.state_of(1), InvoiceState::Canceled);
}
