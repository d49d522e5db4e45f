//! The stages of the disk reserve, and each application's share of what is left.

use super::applications::shared_cluster;
use super::*;
use mux_raft::machine::books::disk_space::{DiskRefusal, DiskSpaceCommand, DiskStage, Headroom, NewWork};

const RESERVE: u64 = 20_000;

fn headroom(bytes: u64) -> Headroom {
    Headroom { bytes, reserve_bytes: RESERVE }
}

fn measure(world: &mut MachineHarness, bytes: u64) -> DiskStage {
    assert_eq!(world.run(Command::DiskSpace(DiskSpaceCommand::Measured(headroom(bytes)))), Reply::Done);
    world.assert_snapshot_is_complete();
    world.state.books.disk_stage()
}

fn refusal(world: &MachineHarness, work: NewWork, owner: u8) -> Option<DiskRefusal> {
    world.state.books.disk_refusal(work, Some(app(owner)))
}

#[test]
fn a_disk_stage_begins_at_its_threshold_and_ends_with_hysteresis() {
    let mut world = raised(1);
    for (bytes, stage) in [
        (100_000, DiskStage::Normal),
        (99_999, DiskStage::Shares),
        (39_999, DiskStage::NoRecords),
        (44_999, DiskStage::NoRecords),
        (19_999, DiskStage::NoPayments),
        (24_999, DiskStage::NoPayments),
        (25_000, DiskStage::NoRecords),
        (104_999, DiskStage::Shares),
        (105_000, DiskStage::Normal),
    ] {
        let is_change = stage != world.state.books.disk_stage();
        assert!(!is_change || world.state.books.is_disk_measurement_due(headroom(bytes)), "{bytes}");
        assert_eq!(measure(&mut world, bytes), stage, "{bytes}");
        assert!(!world.state.books.is_disk_measurement_due(headroom(bytes)), "{bytes}");
        let refused = |work| world.state.books.disk_refusal(work, None).is_some();
        assert_eq!(refused(NewWork::Record), stage >= DiskStage::NoRecords);
        assert_eq!(refused(NewWork::IncomingPayment), stage == DiskStage::NoPayments);
    }
    assert!(
        !world.state.books.is_disk_measurement_due(headroom(9_000_000)),
        "the normal stage needs no entries"
    );
}

#[test]
fn on_low_disk_space_an_application_is_refused_past_its_share_and_earlier_use_is_ignored() {
    let mut world = shared_cluster();
    for invoice in 1..=100 {
        world.add_owned(2, invoice, InvoiceKind::Stored);
    }
    measure(&mut world, 99_000);
    let mut invoice = 100;
    while refusal(&world, NewWork::Record, 1).is_none() {
        invoice += 1;
        world.add_owned(1, invoice, InvoiceKind::Stored);
    }
    assert!(invoice > 105, "{invoice}");
    assert_eq!(refusal(&world, NewWork::Record, 1), Some(DiskRefusal::Share));
    assert_eq!(refusal(&world, NewWork::IncomingPayment, 1), None, "its invoices can still be paid");
    world.add_owned(2, 250, InvoiceKind::Stored);
    assert_eq!(refusal(&world, NewWork::Record, 2), None);
    assert_eq!(world.state.books.disk_refusal(NewWork::Record, None), None);

    assert_eq!(measure(&mut world, 65_000), DiskStage::Shares);
    assert_eq!(refusal(&world, NewWork::Record, 1), Some(DiskRefusal::Share));
    assert_eq!(measure(&mut world, 90_000), DiskStage::Shares);
    assert_eq!(refusal(&world, NewWork::Record, 1), None, "freed space is credited");
}

#[test]
fn tombstones_and_payments_of_stateless_invoices_count_against_their_owner() {
    for pays in [false, true] {
        let mut world = shared_cluster();
        measure(&mut world, 50_000);
        let mut invoice = 0;
        while refusal(&world, NewWork::IncomingPayment, 1).is_none() {
            invoice += 1;
            if pays {
                world.judge(1, owned_htlc(1, whole_htlc(invoice, invoice.into())));
                world.end(1, invoice.into(), FinalOutcome::Settled);
            } else {
                let NewInvoice { hash, terms, secret, .. } =
                    owned_invoice(1, invoice, InvoiceKind::Stateless);
                world.run(Command::CancelInvoice { hash, scope: CancelScope::Unseen { terms, secret } });
            }
        }
        assert_eq!(
            world.state.disk_refusal_of_htlc(&owned_htlc(1, whole_htlc(200, 200))),
            Some(DiskRefusal::Share)
        );
        assert_eq!(world.state.disk_refusal_of_htlc(&owned_htlc(2, whole_htlc(200, 200))), None);
    }
}

#[test]
fn a_full_disk_refuses_new_payments_but_not_further_parts_of_a_started_one() {
    let mut world = raised(1);
    world.hold(1, part(1, 1, 400, 1000));
    measure(&mut world, 0);
    assert_eq!(world.state.disk_refusal_of_htlc(&part(1, 2, 600, 1000)), None);
    assert_eq!(world.state.disk_refusal_of_htlc(&whole_htlc(2, 3)), Some(DiskRefusal::Reserve));
    restore(&mut world);
    assert_eq!(
        world.state.disk_refusal_of_htlc(&whole_htlc(2, 3)),
        None,
        "it may have begun after the backup"
    );
}

#[test]
fn disk_space_for_the_final_record_of_a_stored_invoice_is_owed_until_it_is_written() {
    let mut world = raised(1);
    let mut long = new_invoice(1, InvoiceKind::Stored, 1000);
    long.payment_request = "x".repeat(3_000);
    world.run(Command::AddInvoice(Box::new(long)));
    world.add(2, InvoiceKind::Stored, 1000);
    assert!(world.state.books.disk_owed_bytes() > 6_000);
    world.cancel(1, CancelScope::Invoice);
    assert!((1..3_000).contains(&world.state.books.disk_owed_bytes()));
    world.cancel(2, CancelScope::Invoice);
    assert_eq!(world.state.books.disk_owed_bytes(), 0);
}
