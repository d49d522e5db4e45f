//! The invoices that strangers request.

use super::*;
use mux_raft::machine::PROVISIONAL_INVOICES_MAX;
use mux_raft::machine::applications::{ApplicationCommand, ApplicationSettings};
use mux_raft::machine::command::NewInvoice;

fn request(world: &mut MachineHarness, new: NewInvoice) {
    let command = world.state.provisionally(Command::AddInvoice(Box::new(new)));
    assert_eq!(world.run(command), Reply::InvoiceAdded { add_index: 0 });
}

fn stored(invoice: u8, htlc_id: u64, amount_msat: u64) -> ProposedHtlc {
    of_kind(InvoiceKind::Stored, part(invoice, htlc_id, amount_msat, 1_000))
}

fn snapshot_size(world: &MachineHarness) -> usize {
    world.state.for_snapshot().encode_snapshot().len()
}

#[test]
fn an_invoice_leaves_no_record_until_its_first_htlc() {
    let mut world = MachineHarness::new(1).at_level(COMMAND_FORMAT);
    let (tip, size) = (world.state.books.archive_tip().next, snapshot_size(&world));
    (1..=100).for_each(|invoice| request(&mut world, new_invoice(invoice, InvoiceKind::Stored, 1_000)));
    world.assert_snapshot_is_complete();
    assert!(world.state.invoice_counts().is_empty());
    let mut paid = world.clone();
    assert_eq!(
        details(paid.judge(1, of_kind(InvoiceKind::Stored, part(7, 0, 1, 1)))),
        DetailsCause::WrongTotal
    );
    assert!(paid.state.invoice_counts().is_empty());
    paid.hold(1, stored(7, 1, 1_000));
    assert_eq!((paid.invoice(7).add_index, paid.state_of(7)), (1, InvoiceState::Accepted));

    world.pass(terms(InvoiceKind::Stored, 0).expires_at_ms - NOW + 1);
    assert_eq!((world.state.books.archive_tip().next, world.state.receiving.event_sequence()), (tip, 0));
    assert!(snapshot_size(&world) < size + 100, "they are gone");
}

#[test]
fn a_flood_displaces_the_oldest_invoices() {
    let mut world = MachineHarness::new(1).at_level(COMMAND_FORMAT);
    for invoice in 1..=2 {
        request(&mut world, new_invoice(invoice, InvoiceKind::Stored, 1_000));
    }
    for number in 1..PROVISIONAL_INVOICES_MAX {
        let mut later = new_invoice(3, InvoiceKind::Stored, 1_000);
        later.hash.0[..8].copy_from_slice(&number.to_be_bytes());
        later.terms.expires_at_ms += number as u64;
        request(&mut world, later);
    }
    let is_held =
        [1, 2].map(|invoice| world.propose(1, stored(invoice, invoice.into(), 1_000)) == HtlcReply::Held);
    assert_eq!(is_held.iter().filter(|held| **held).count(), 1);

    // Two new invoices fill the list again. The second does not displace itself, although it expires first.
    (4..=5).for_each(|invoice| request(&mut world, new_invoice(invoice, InvoiceKind::Stored, 1_000)));
    let mut early = new_invoice(6, InvoiceKind::Stored, 1_000);
    early.terms.expires_at_ms -= 1;
    request(&mut world, early.clone());
    world.hold(1, ProposedHtlc { terms: early.terms, ..stored(6, 6, 1_000) });
}

#[test]
fn a_hold_invoice_cannot_take_the_hash() {
    let mut world = MachineHarness::new(1).at_level(COMMAND_FORMAT);
    request(&mut world, new_invoice(1, InvoiceKind::Stored, 1_000));
    let hold = Command::AddInvoice(Box::new(new_invoice(1, InvoiceKind::Hold, 1_000)));
    assert!(matches!(world.run(hold), Reply::Rejected(Rejection::InvoiceExists(_))));
    world.hold(1, stored(1, 1, 1_000));
}

#[test]
fn incomplete_payments_use_only_half_of_an_applications_limit() {
    let mut world = MachineHarness::new(1).at_level(COMMAND_FORMAT);
    world.manage(add_application(1));
    let settings = ApplicationSettings { open_invoices_max: Some(2), ..Default::default() };
    world.manage(ApplicationCommand::Configure { id: app(1), settings });
    (1..=2).for_each(|invoice| request(&mut world, owned_invoice(1, invoice, InvoiceKind::Stored)));
    world.hold(1, owned_htlc(1, stored(1, 1, 400)));
    assert!(matches!(world.judge(1, owned_htlc(1, stored(2, 2, 400))), Verdict::Fail(_)));
    assert!(matches!(world.add_owned(1, 3, InvoiceKind::Stored), Reply::InvoiceAdded { .. }));
    world.hold(1, owned_htlc(1, stored(2, 3, 1_000)));
}
