//! Owners, offers and raised indexes in backups and restores.

use super::*;
use crate::applications::{raise_to, shared_cluster};
use crate::bolt12_offers::propose_for;
use crate::ledger::{net_msat, totals};
use crate::ownership::assert_views_match;
use crate::support::bolt12::{offer_payment, put_offer};
use mux_raft::backup::{BackupFrames, BackupLabel, inspect};

#[test]
fn a_backup_file_keeps_applications_and_owners() {
    let mut world = shared_cluster();
    world.add_owned(1, 1, InvoiceKind::Stored);
    pay(&mut world, owned_htlc(2, whole_htlc(2, 2)));
    world.manage(put_offer(1, 1));
    let frames = BackupFrames::of(&cell(&world), [7; 32], BackupLabel::default(), 1, 0);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), frames.flat_map(Result::unwrap).collect::<Vec<u8>>()).unwrap();
    assert!(inspect(file.path(), None).unwrap().state == world.state);
}

#[test]
fn receipts_restore_the_invoices_of_an_application_that_the_backup_lacks() {
    let mut old = MachineHarness::auto(2).at_level(level::SINCE.sending);
    let mut restore = Restore::backup_of(&old);
    old = old.at_level(level::SINCE.applications);
    old.manage(add_application(1));
    old.add_owned(1, 2, InvoiceKind::Hold);
    pay(&mut old, owned_htlc(1, whole_htlc(1, 1)));
    restore.journal(&old, 1, &[]);
    restore.journal(&old, 2, &[key(1, 2)]);
    let (mut new, _) = restore.run();
    assert_eq!(
        (new.state.applications.application(app(1)), new.state.applications.received_by(app(1))),
        (None, Msat(1000))
    );
    new.hold(1, owned_htlc(1, hold_part(2, 2, 1000)));
    assert_eq!(new.state.scoped(scope_of(1)).accepted_sets().count(), 1);
    assert_eq!(cell(&new).scoped(scope_of(1)).list_events(0, 99), cell(&new).list_events(0, 99));
    assert_views_match(&new);
}

#[test]
fn a_payment_that_is_announced_again_keeps_its_owner() {
    let mut old = shared_cluster();
    old.add_owned(1, 1, InvoiceKind::Stored);
    let mut restore = Restore::backup_of(&old);
    pay(&mut old, owned_htlc(1, whole_htlc(1, 1)));
    let mut receipt = cell(&old).find_receipt(&hash(1)).unwrap().unwrap();
    receipt.events.clear();
    restore.records.push(JournalRecord::Receipt(Box::new(receipt)));
    let (new, _) = restore.run();
    let announced = cell(&new).scoped(scope_of(1)).list_events(new.state.restore.generation(), 9).unwrap();
    assert_eq!((announced.len(), new.state.open_stored_invoices(app(1))), (1, 0));
    assert_views_match(&new);
}

#[test]
fn owned_invoices_are_marked_voided_and_revived_like_others() {
    let mut old = shared_cluster();
    old.add_owned(1, 9, InvoiceKind::Stored);
    for void in [false, true] {
        let (mut new, _) = Restore { void, read: vec![2], ..Restore::backup_of(&old) }.run();
        assert_eq!(new.state.open_stored_invoices(app(1)), u64::from(!void));
        assert_eq!(new.judge(2, owned_htlc(1, whole_htlc(1, 1))) == Verdict::Settle, !void);
        let htlc = owned_htlc(1, issued_by(&new, whole_htlc(2, 2)));
        pay(&mut new, htlc);
        new.propose(1, owned_htlc(2, on_chain(hold_part(3, 3, 1000))));
        assert_eq!(new.find(3).owner(), Some(app(2)));
        assert_views_match(&new);
    }
}

#[test]
fn raising_the_indexes_neither_causes_a_restore_gap_nor_hides_one() {
    let mut old = raised(2);
    old.manage(raise_to(100));
    let mut restore = Restore::backup_of(&old);
    pay(&mut old, whole_htlc(1, 1));
    old.manage(raise_to(mux_raft::machine::applications::RAISED_INDEX_MAX));
    pay(&mut old, whole_htlc(2, 2));
    restore.journal(&old, 2, &[]);
    assert_eq!(restore.run().0.state.restore.restore_gaps().len(), 1);
    restore.journal(&old, 1, &[]);
    let (new, _) = restore.run();
    assert!(
        new.state.restore.restore_gaps().is_empty()
            && new.state.restore.generation() > old.find(2).settle_index
    );
    assert_eq!(new.find(2).settle_index, old.find(2).settle_index);
}

#[test]
fn a_receipt_without_parts_brings_back_the_payment_of_an_offer_that_the_backup_lacks() {
    let mut old = raised(2);
    let mut restore = Restore::backup_of(&old);
    old.manage(put_offer(0, 1));
    propose_for(&mut old, 1, whole_htlc(1, 1));
    old.end(1, 1, FinalOutcome::Settled);
    let mut receipt = cell(&old).find_receipt(&hash(1)).unwrap().unwrap();
    receipt.parts.clear();
    restore.records.push(JournalRecord::Receipt(Box::new(receipt)));
    let (new, _) = restore.run();
    assert_eq!((new.state.applications.offers().count(), new.find(1).description.as_str()), (0, "tea"));
    assert_eq!(new.find(1).offer_payment.as_deref(), Some(&offer_payment(1)));
    assert!(settled_events(&new).last().unwrap().sequence <= new.state.applications.last_offer_event());
}

#[test]
fn a_recovered_payment_returns_to_its_period_even_without_its_event_or_after_later_payments() {
    for (has_events, is_late) in [(true, false), (false, false), (true, true)] {
        let mut old = shared_cluster();
        let mut restore = Restore { takeover: Some(Takeover::default()), ..Restore::backup_of(&old) };
        old.pass(1_000);
        pay(&mut old, owned_htlc(1, whole_htlc(1, 1)));
        let mut receipt = Box::new(cell(&old).find_receipt(&hash(1)).unwrap().unwrap());
        receipt.events.retain(|_, _| has_events);
        restore.records.extend((!is_late).then(|| JournalRecord::Receipt(receipt.clone())));
        let (mut new, _) = restore.run();
        let later = issued_by(&new, whole_htlc(2, 2));
        pay(&mut new, later);
        new.run(Command::Recovery(RecoveryCommand::AddReceipt { receipt, are_numbers_free: true }));
        let period = NOW..NOW + 2_000;
        assert_eq!(totals(&new, scope_of(1), &period), totals(&old, scope_of(1), &period));
        assert_eq!([period, 0..u64::MAX].map(|period| net_msat(&new, &period)), [1_000, 2_000]);
        new.assert_snapshot_is_complete();
    }
}

#[test]
fn a_late_receipt_for_an_unexpected_htlc_leaves_its_amount_in_the_earlier_period() {
    let mut old = raised(2);
    let restore = Restore { takeover: Some(Takeover::default()), ..Restore::backup_of(&old) };
    let htlc = || of_kind(InvoiceKind::Stored, whole_htlc(1, 1));
    old.add(1, InvoiceKind::Stored, 1000);
    assert_eq!(old.judge(1, htlc()), Verdict::Settle);
    let receipt = Box::new(cell(&old).find_receipt(&hash(1)).unwrap().unwrap());
    let (mut new, _) = restore.run();
    assert_ne!(new.judge(1, htlc()), Verdict::Settle);
    new.end(1, 1, FinalOutcome::Settled);
    let closed = 0..new.time_ms + 1;
    assert_eq!(net_msat(&new, &closed), 1_000);

    new.pass(1_000);
    new.run(Command::Recovery(RecoveryCommand::AddReceipt { receipt, are_numbers_free: true }));
    assert_eq!(new.state_of(1), InvoiceState::Settled);
    assert_eq!([closed, 0..u64::MAX].map(|period| net_msat(&new, &period)), [1_000; 2]);
}

#[test]
fn retention_waits_for_an_unread_journal_until_its_gap_is_accepted() {
    const HOUR_MS: u64 = 3_600_000;
    let mut old = raised(2);
    old.run(Command::SetRetention { keep_finished_ms: Some(HOUR_MS) });
    let mut restore =
        Restore { read: vec![1], takeover: Some(Takeover::default()), ..Restore::backup_of(&old) };
    old.pass(1_000);
    (1..=2).for_each(|invoice| pay(&mut old, whole_htlc(invoice, invoice.into())));
    restore.journal(&old, 1, &[]);
    let (mut new, _) = restore.run();
    new.time_ms += 4 * HOUR_MS;
    new.blocks(EXPIRY + 1);
    new.run(Command::Tick);
    assert!(!new.state.books.may_have_pruned(&old.find(2)) && !new.state.has_backlog());

    let receipt = Box::new(cell(&old).find_receipt(&hash(2)).unwrap().unwrap());
    new.run(Command::Recovery(RecoveryCommand::AddReceipt { receipt, are_numbers_free: true }));
    new.run(Command::Recovery(RecoveryCommand::AcceptGaps));
    new.run(Command::Tick);
    assert!(new.state.invoice_counts().is_empty() && new.state.books.may_have_pruned(&old.find(2)));
    assert_eq!(net_msat(&new, &(NOW..NOW + 2_000)), 2_000);
}
