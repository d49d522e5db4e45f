//! The invoices that a fenced replica can still settle.

use super::*;

const PROXY: &str = "alice:10019";

fn takeover() -> Takeover {
    Takeover { unresolved: [((hash(1), node(1)), PROXY.into())].into(), ..Takeover::default() }
}

/// Restores invoices 1 and 2, while a fenced replica holds an HTLC of the first at node 1. Only node 2 is up.
fn restored(void: bool, now_ms: u64) -> MachineHarness {
    let mut old = raised(2);
    for invoice in 1..=2 {
        old.add(invoice, InvoiceKind::Stored, 1000);
    }
    let takeover = Some(takeover());
    let (mut new, _) = Restore { void, now_ms, takeover, ..Restore::backup_of(&old) }.start_unconnected();
    connect(&mut new, 2);
    check(&mut new, 2, 1);
    new
}

fn withdraw(new: &mut MachineHarness) {
    new.run(Command::Recovery(RecoveryCommand::FinishWithdrawal { node: node(1), hashes: vec![hash(1)] }));
}

fn stored(invoice: u8, htlc_id: u64) -> ProposedHtlc {
    of_kind(InvoiceKind::Stored, whole_htlc(invoice, htlc_id))
}

#[test]
fn a_second_payment_waits_until_the_htlc_is_withdrawn_from_the_fenced_replica() {
    let mut new = restored(false, NOW + 60_000);
    new.propose(2, stored(1, 1));
    assert_eq!((new.state_of(1), new.state.receiving.htlcs_of(&node(2)).count()), (InvoiceState::Open, 0));
    assert_eq!(new.judge(2, stored(2, 2)), Verdict::Settle);
    assert!(new.state.sets().unaccepted_fenced_payments(node(1)).eq([(&hash(1), PROXY)]));
    // A check through a direct endpoint reads no journal.
    check(&mut new, 1, 1);
    new.propose(2, stored(1, 1));
    assert_eq!(new.state_of(1), InvoiceState::Open);
    assert_eq!(new.state.sets().awaited_proxies(), [PROXY].into());
    assert!(new.state.sets().awaits_earlier_htlcs(&node(2), hash(1)));
    withdraw(&mut new);
    assert!(!new.state.sets().awaits_earlier_htlcs(&node(2), hash(1)));
    assert!(new.state.sets().awaited_proxies().is_empty());
    assert_eq!(new.judge(2, stored(1, 1)), Verdict::Settle);
}

#[test]
fn an_accepted_invoice_that_loses_a_part_waits_for_the_withdrawal() {
    let mut old = raised(2);
    old.run(Command::Configure(Settings {
        auto_settle: false,
        accept_timeout_ms: 600_000,
        ..Settings::default()
    }));
    old.add(1, InvoiceKind::Stored, 1000);
    (1..=2).for_each(|number| old.hold(number, of_kind(InvoiceKind::Stored, part(1, 1, 500, 1000))));
    let takeover = Some(takeover());
    let (mut new, _) = Restore { takeover, ..Restore::backup_of(&old) }.run();
    assert_eq!(new.state_of(1), InvoiceState::Accepted);
    assert_eq!(new.state.sets().unaccepted_fenced_payments(node(1)).count(), 0);

    new.end(2, 1, FinalOutcome::Failed);
    new.propose(2, stored(1, 2));
    assert_eq!(new.state_of(1), InvoiceState::Open);
    assert!(new.state.receiving.htlc(&key(2, 2)).is_none());
    assert!(new.state.sets().unaccepted_fenced_payments(node(1)).eq([(&hash(1), PROXY)]));
}

#[test]
fn a_second_payment_is_refused_once_the_operator_accepts_the_restore_without_a_withdrawal() {
    for is_reached_directly in [false, true] {
        let mut new = restored(false, NOW + 60_000);
        if is_reached_directly {
            connect(&mut new, 1);
            check(&mut new, 1, 1);
        }
        assert_eq!(new.run(Command::AcceptRestoration), Reply::Done);
        assert_eq!(details(new.judge(2, stored(1, 1))), DetailsCause::Canceled);
    }
}

#[test]
fn the_invoice_is_neither_voided_nor_expired_before_the_withdrawal() {
    let voided = restored(true, NOW + 60_000);
    assert_eq!([1, 2].map(|invoice| voided.state_of(invoice)), [InvoiceState::Open, InvoiceState::Canceled]);
    let mut late = restored(false, LATE_MS);
    late.pass(20_000);
    assert_eq!([1, 2].map(|invoice| late.state_of(invoice)), [InvoiceState::Open, InvoiceState::Expired]);
    withdraw(&mut late);
    late.pass(2_000);
    assert_eq!(late.state_of(1), InvoiceState::Expired);
}

#[test]
fn a_fenced_settle_that_lnd_reports_before_its_receipt_raises_no_alarm_and_is_finished() {
    for is_accepted_in_backup in [false, true] {
        let mut old = raised(2);
        old.add(1, InvoiceKind::Hold, 1000);
        let mut restore = Restore::backup_of(&old);
        old.time_ms += 1_000;
        (1..=2).for_each(|number| old.hold(number, hold_part(1, 1, 500)));
        if is_accepted_in_backup {
            restore = Restore::backup_of(&old);
        }
        restore.journal(&old, 1, &[]);
        restore.takeover = Some(takeover());
        let (mut new, _) = restore.run();
        (1..=2).for_each(|number| new.hold(number, hold_part(1, 1, 500)));

        old.settle_with(1, None, Some(preimage(1)), false);
        new.end(1, 1, FinalOutcome::Settled);
        let receipt = Box::new(cell(&old).find_receipt(&hash(1)).unwrap().unwrap());
        new.run(Command::Recovery(RecoveryCommand::AddReceipt { receipt, are_numbers_free: true }));
        assert_eq!((new.verdict(2, 1), new.find(1).preimage), (Some(Verdict::Settle), Some(preimage(1))));
        new.end(2, 1, FinalOutcome::Settled);
        assert_eq!((new.state_of(1), new.find(1).received_msat), (InvoiceState::Settled, Msat(1000)));
        assert!(new.alarms.is_empty() && new.state.restore.restore_gaps().is_empty(), "{:?}", new.alarms);
    }
}

#[test]
fn a_late_receipt_removes_the_settle_intent_of_the_invoice_that_it_replaces() {
    let mut old = raised(2);
    old.add_waiting(1);
    old.hold(1, hold_part(1, 1, 1000));
    let (mut new, _) = Restore { takeover: Some(takeover()), ..Restore::backup_of(&old) }.start_unconnected();
    let has_intent = |new: &MachineHarness| new.state.clone().forget_settle_requests();
    new.settle_with(1, None, Some(preimage(1)), true);
    assert!(has_intent(&new));

    old.settle_with(1, None, Some(preimage(1)), false);
    let receipt = Box::new(cell(&old).find_receipt(&hash(1)).unwrap().unwrap());
    new.run(Command::Recovery(RecoveryCommand::AddReceipt { receipt, are_numbers_free: true }));
    assert_eq!((new.state_of(1), has_intent(&new)), (InvoiceState::Settling, false));
}

#[test]
fn only_an_unexplained_htlc_itself_can_pay_its_invoice_and_other_invoices_stay_payable() {
    let mut new = restored(false, NOW + 60_000);
    let htlcs = vec![PendingHtlc { chan_id: 7, htlc_id: 1, hash: hash(2), expiry: EXPIRY }];
    connect(&mut new, 1);
    new.run(Command::Recovery(RecoveryCommand::NoteUnexplained { node: node(1), htlcs }));
    check(&mut new, 1, 1);
    withdraw(&mut new);
    assert_eq!(details(new.judge(2, stored(2, 5))), DetailsCause::Canceled);
    assert_eq!(new.judge(2, stored(1, 6)), Verdict::Settle);
    assert_eq!(new.judge(1, stored(2, 1)), Verdict::Settle);
}
