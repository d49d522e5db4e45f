//! The ledger's periods for incoming payments whose end a restore lacks, or learns late.

use super::*;
use crate::applications::shared_cluster;
use crate::ledger::{net_msat, totals};
use mux_raft::machine::restore::receipt::Receipt;

fn backup(world: &MachineHarness) -> Restore {
    Restore { takeover: Some(Takeover::default()), ..Restore::backup_of(world) }
}

fn receipt(world: &MachineHarness) -> Box<Receipt> {
    Box::new(cell(world).find_receipt(&hash(1)).unwrap().unwrap())
}

fn add_late(world: &mut MachineHarness, receipt: Box<Receipt>) {
    world.run(Command::Recovery(RecoveryCommand::AddReceipt { receipt, are_numbers_free: true }));
}

fn net_at(world: &MachineHarness, time_ms: u64) -> i64 {
    net_msat(world, &(time_ms..time_ms + 1))
}

#[test]
fn a_payment_without_a_final_receipt_returns_to_its_period_also_if_its_journal_is_read_late() {
    for is_late in [false, true] {
        let mut old = raised(2);
        let mut restore = backup(&old);
        old.pass(1_000);
        assert_eq!(old.judge(1, whole_htlc(1, 1)), Verdict::Settle);
        restore.records.extend((!is_late).then(|| JournalRecord::Receipt(receipt(&old))));
        let (mut new, _) = restore.run();
        let later = issued_by(&new, whole_htlc(2, 2));
        pay(&mut new, later);
        if is_late {
            add_late(&mut new, receipt(&old));
        }
        assert_eq!(new.state.books.unreported_invoices().get(&hash(1)), Some(&(NOW + 1_000)));
        new.assert_snapshot_is_complete();

        new.end(1, 1, FinalOutcome::Settled);
        assert_eq!([NOW + 1_000, new.time_ms].map(|time_ms| net_at(&new, time_ms)), [1_000; 2]);
        assert!(new.state.books.unreported_invoices().is_empty());
    }
}

#[test]
fn a_payment_that_was_pending_at_the_last_record_enters_no_earlier_period_unless_its_node_has_a_gap() {
    for (read, expected) in [(vec![1, 2], [0, 2_000]), (vec![2], [1_000, 1_000])] {
        let mut old = raised(2);
        assert_eq!(old.judge(1, whole_htlc(1, 1)), Verdict::Settle);
        let mut restore = Restore { read, ..backup(&old) };
        old.pass(2_000);
        assert_eq!(old.judge(2, whole_htlc(2, 2)), Verdict::Settle);
        old.end(2, 2, FinalOutcome::Settled);
        restore.journal(&old, 2, &[]);
        let (mut new, _) = restore.run();
        new.end(1, 1, FinalOutcome::Settled);
        assert_eq!([NOW, NOW + 2_000].map(|time_ms| net_at(&new, time_ms)), expected);
    }
}

#[test]
fn a_payment_that_goes_on_chain_after_the_restore_belongs_to_the_period_in_which_it_ends() {
    let mut old = raised(2);
    assert_eq!(old.judge(1, whole_htlc(1, 1)), Verdict::Settle);
    let (mut new, _) = backup(&old).run();
    new.propose(1, on_chain(whole_htlc(1, 1)));
    assert!(new.state.books.unreported_invoices().is_empty());
    new.end(1, 1, FinalOutcome::Settled);
    assert_eq!([NOW, new.time_ms].map(|time_ms| net_at(&new, time_ms)), [0, 1_000]);
}

#[test]
fn a_late_final_receipt_gives_an_unexpected_row_its_owner_and_keeps_its_time_and_amounts() {
    let mut old = shared_cluster();
    let restore = backup(&old);
    let with_fee = ProposedHtlc { incoming_amount_msat: Msat(1_007), ..whole_htlc(1, 1) };
    let htlc = owned_htlc(1, of_kind(InvoiceKind::Stored, with_fee));
    old.add_owned(1, 1, InvoiceKind::Stored);
    pay(&mut old, htlc.clone());
    let (mut new, _) = restore.run();
    assert_ne!(new.judge(1, htlc), Verdict::Settle);
    new.end(1, 1, FinalOutcome::Settled);
    let closed = new.time_ms..new.time_ms + 1;
    let before: Vec<_> = totals(&new, Scope::Cluster, &closed).0.into_values().collect();

    new.pass(1_000);
    add_late(&mut new, receipt(&old));
    for scope in [Scope::Cluster, scope_of(1)] {
        assert_eq!(Vec::from_iter(totals(&new, scope, &closed).0.into_values()), before);
    }
    assert_eq!([closed, 0..u64::MAX].map(|period| net_msat(&new, &period)), [1_007; 2]);
}
