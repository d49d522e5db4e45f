//! Retention skips the invoices that it must keep.

use super::applications::{add_webhook, shared_cluster};
use super::ownership::assert_views_match;
use super::*;
use mux_raft::archive::{InvoiceOrder, InvoicePage};
use mux_raft::consensus::StateCell;
use mux_raft::machine::applications::ApplicationCommand;
use mux_raft::machine::model::archive::ArchiveLookup as _;

const HOUR_MS: u64 = 3_600_000;

fn add_lasting(world: &mut MachineHarness, invoice: u8) {
    let mut lasting = owned_invoice(1, invoice, InvoiceKind::Stored);
    lasting.terms.expires_at_ms = NOW + 100 * HOUR_MS;
    world.run(Command::AddInvoice(Box::new(lasting)));
}

/// Lets the time pass, and applies the ticks that a busy leader would propose.
fn pass_hours(world: &mut MachineHarness, hours: u64) {
    for _ in 0..hours {
        world.time_ms += HOUR_MS;
        world.report_all();
        while world.state.has_backlog() {
            world.run(Command::Tick);
        }
    }
}

fn listed(world: &MachineHarness) -> Vec<u64> {
    let page =
        InvoicePage { order: InvoiceOrder::Added, first: 1, last: u64::MAX, newest_first: false, limit: 999 };
    let found = StateCell::new(world.state.clone(), world.archive.clone()).list_invoices(page).unwrap();
    found.iter().map(|found| found.invoice.add_index).collect()
}

#[test]
fn a_canceled_invoice_with_a_distant_expiry_does_not_block_pruning_of_later_records() {
    let mut world = shared_cluster();
    world.run(Command::SetRetention { keep_finished_ms: Some(HOUR_MS) });
    add_lasting(&mut world, 1);
    world.cancel(1, CancelScope::Invoice);
    add_lasting(&mut world, 2);
    for invoice in 3..=200 {
        world.add_owned(2, invoice, InvoiceKind::Stored);
        world.cancel(invoice, CancelScope::Invoice);
    }
    pass_hours(&mut world, 3);
    assert_eq!(listed(&world), [1, 2]);
    assert_eq!(world.state.books.pruned_until_ms(), NOW);
    assert_eq!(world.state.books.resting_count(), 1, "the unpaid invoice takes no memory");
    assert_eq!(world.add_owned(1, 1, InvoiceKind::Hold), rejected(Rejection::InvoiceExists(hash(1))));
    assert_views_match(&world);

    world.pass(60_000);
    let end = world.state.books.archive_tip().next;
    world.pass(60_000);
    assert_eq!(world.state.books.archive_tip().next, end, "a record moves once per retention period");

    world.cancel(2, CancelScope::Invoice);
    pass_hours(&mut world, 96);
    assert_eq!(listed(&world), [1, 2]);
    pass_hours(&mut world, 3);
    assert_eq!(listed(&world), [0; 0]);
    assert!(world.state.invoice_counts().is_empty());
    assert_views_match(&world);
}

#[test]
fn the_events_that_retention_takes_from_a_webhook_are_recorded_until_they_are_discarded() {
    let mut world = shared_cluster();
    world.run(Command::SetRetention { keep_finished_ms: Some(HOUR_MS) });
    (1..=2).for_each(|owner| drop(world.try_manage(add_webhook(owner))));
    // The newest 4,096 events stay in memory.
    for number in 0..2_500_u16 {
        let mut new = owned_invoice(1, 1, InvoiceKind::Stored);
        new.hash.0[..2].copy_from_slice(&number.to_be_bytes());
        let hash = new.hash;
        world.run(Command::AddInvoice(Box::new(new)));
        world.run(Command::CancelInvoice { hash, scope: CancelScope::Invoice });
    }
    let told = mux_raft::machine::DeliveryCursor::all_until(10);
    world.run(Command::NoteDeliveries { id: 1, told, dead: Vec::new() });
    pass_hours(&mut world, 4);
    let missed = world.state.applications.missed_events(1, false).unwrap();
    assert!(missed.first == 11 && missed.last > 300, "{missed:?}");
    assert_eq!(
        (world.state.applications.missed_events(1, true), world.state.applications.missed_events(2, false)),
        (None, None)
    );
    world.assert_snapshot_is_complete();
    world.manage(ApplicationCommand::DiscardDeadLetters { id: 1 });
    assert_eq!(world.state.applications.missed_events(1, false), None);
}

#[test]
fn a_moved_invoice_keeps_its_decisions_and_parts() {
    let mut world = raised(1);
    world.run(Command::SetRetention { keep_finished_ms: Some(HOUR_MS) });
    world.judge(1, whole_htlc(1, 1));
    world.end(1, 1, FinalOutcome::Settled);
    let (invoice, before) = (world.find(1), *world.state.books.archive_tip());
    pass_hours(&mut world, 3);
    assert!(world.state.books.archive_tip().first >= before.next);
    assert_eq!(world.judge(1, whole_htlc(1, 1)), Verdict::Settle);
    let cell = StateCell::new(world.state.clone(), world.archive.clone());
    assert_eq!(cell.find_parts(&invoice).unwrap().len(), 1);
    let replayed = world.archive.invoice_of(&before, &key(1, 1)).unwrap();
    assert_eq!(replayed.unwrap().invoice, invoice, "a replica that replays its log finds the earlier record");
}

#[test]
fn a_replica_whose_archive_is_ahead_still_lists_the_moved_invoices() {
    let mut world = shared_cluster();
    world.run(Command::SetRetention { keep_finished_ms: Some(HOUR_MS) });
    (1..=4).for_each(|invoice| add_lasting(&mut world, invoice));
    world.cancel(2, CancelScope::Invoice);
    world.judge(1, owned_htlc(1, whole_htlc(5, 1)));
    world.end(1, 1, FinalOutcome::Settled);
    let behind = world.clone();
    world.cancel(3, CancelScope::Invoice);
    add_lasting(&mut world, 6);
    pass_hours(&mut world, 1);
    assert!(world.state.books.archive_tip().first >= behind.state.books.archive_tip().next);
    assert_eq!(listed(&behind), [1, 2, 3, 4, 5]);
    assert_views_match(&behind);
    let cell = StateCell::new(behind.state.clone(), behind.archive.clone());
    assert_eq!(cell.find_parts(&behind.find(5)).unwrap().len(), 1);
}

#[test]
fn below_level_13_an_unexpired_first_record_blocks_pruning_of_later_records() {
    let mut world = MachineHarness::auto(1).at_level(12);
    world.manage(add_application(1));
    world.run(Command::SetRetention { keep_finished_ms: Some(HOUR_MS) });
    add_lasting(&mut world, 1);
    world.add(2, InvoiceKind::Stored, 1000);
    (1..=2).for_each(|invoice| drop(world.cancel(invoice, CancelScope::Invoice)));
    world.time_ms += 3 * HOUR_MS;
    world.pass(2_000);
    assert_eq!(listed(&world), [1, 2]);
    world = world.at_level(level::SINCE.retention_skips);
    pass_hours(&mut world, 1);
    assert_eq!(listed(&world), [1]);
}
