//! A restore with receipts: what is recovered, the new numbers, and the rules for earlier invoices.

mod fenced_settles;
mod ledger_times;
mod owners;
mod refused_htlcs;

use super::*;
use mux_raft::archive::{Archive as _, MemoryArchive};
use mux_raft::backup::{RecoveredBooks, RecoveryReport};
use mux_raft::consensus::StateCell;
use mux_raft::machine::command::CommandExtension;
use mux_raft::machine::restore::history::TermId;
use mux_raft::machine::restore::receipt::JournalRecord;
use mux_raft::machine::restore::{PendingHtlc, RecoveryCommand, Takeover};
use rand::{SeedableRng as _, rngs::StdRng};
use std::sync::Arc;

/// The time of a restore, after the invoices have expired.
const LATE_MS: u64 = NOW + 7_200_000;

/// The inputs of a restore of a cluster with two front nodes.
#[derive(Clone)]
struct Restore {
    backup: MachineHarness,
    records: Vec<JournalRecord>,
    /// The front nodes whose journals are complete.
    read: Vec<u8>,
    void: bool,
    now_ms: u64,
    takeover: Option<Takeover>,
}

impl Restore {
    fn backup_of(world: &MachineHarness) -> Self {
        Self {
            backup: world.clone(),
            records: Vec::new(),
            read: vec![1, 2],
            void: false,
            now_ms: NOW + 60_000,
            takeover: None,
        }
    }

    fn journal(&mut self, world: &MachineHarness, invoice: u8, proposed: &[CircuitKey]) {
        let mut receipt = cell(world).find_receipt(&hash(invoice)).unwrap().unwrap();
        receipt.offered = proposed.iter().map(|key| (*key, EXPIRY)).collect();
        self.records.push(JournalRecord::Receipt(Box::new(receipt)));
    }

    /// Restores the backup, and connects both front nodes without checking them.
    fn start(&self) -> (MachineHarness, RecoveryReport) {
        let (mut world, report) = self.start_unconnected();
        (1..=2).for_each(|number| connect(&mut world, number));
        (world, report)
    }

    fn start_unconnected(&self) -> (MachineHarness, RecoveryReport) {
        let (mut state, archive) = (State::default(), Arc::new(MemoryArchive::default()));
        for (at, entry) in &self.backup.log {
            archive.append(state.apply(*at, entry.as_ref(), &*archive).unwrap().archived).unwrap();
        }
        let mut books = RecoveredBooks::new(&state, None).unwrap();
        books.takeover.clone_from(&self.takeover);
        self.records.iter().for_each(|record| books.add(record.clone()).unwrap());
        self.read.iter().for_each(|number| books.finish_node(node(*number), vec![vec![1]], Vec::new()));
        let now = (self.now_ms, &mut StdRng::seed_from_u64(self.now_ms));
        let report = books.apply(&mut state, &*archive, now, self.void, &mut |_| Ok(())).unwrap();
        assert!(State::decode_snapshot(&state.encode_snapshot()).unwrap() == state);
        let mut world = MachineHarness { state, archive, time_ms: self.now_ms, ..self.backup.clone() };
        world.next_term();
        world.run(Command::Tick);
        (world, report)
    }

    fn run(&self) -> (MachineHarness, RecoveryReport) {
        let (mut world, report) = self.start();
        (1..=2).for_each(|number| check(&mut world, number, 1));
        (world, report)
    }
}

#[test]
fn only_a_sealed_backup_has_a_waiting_settle_request_and_leads_to_the_clusters_later_state() {
    use mux_raft::backup::{BackupFrames, BackupLabel, inspect};
    let mut world = MachineHarness::auto(2).at_level(mux_raft::machine::level::FLOOR);
    world.add_waiting(1);
    (1..=2).for_each(|number| world.hold(number, hold_part(1, 1, 500)));
    let frames =
        |world: &MachineHarness| BackupFrames::of(&cell(world), [7; 32], BackupLabel::default(), 1, 0);
    world.down(2);
    assert_eq!(world.settle_with(1, None, Some(preimage(1)), true), GATE_CLOSED);
    let plain: Vec<u8> = frames(&world).flat_map(Result::unwrap).collect();
    let (file, key) = (tempfile::NamedTempFile::new().unwrap(), mux_raft::types::BackupKey([5; 32]));
    let bytes: Vec<u8> = frames(&world).sealed(&key).flat_map(Result::unwrap).collect();
    assert!(!bytes.windows(32).chain(plain.windows(32)).any(|window| window == preimage(1).0));
    std::fs::write(file.path(), bytes).unwrap();

    let (mut state, first) = (inspect(file.path(), Some(&key)).unwrap().state, world.log.len());
    let mut without = state.clone();
    without.forget_settle_requests();
    connect(&mut world, 2);
    world.propose(2, hold_part(1, 1, 500));
    for (at, entry) in &world.log[first..] {
        for one in [&mut state, &mut without] {
            one.apply(*at, entry.as_ref(), &*world.archive).unwrap();
        }
    }
    assert_eq!([state, without].map(|one| one.chain_hash() == world.state.chain_hash()), [true, false]);
}

fn cell(world: &MachineHarness) -> StateCell {
    StateCell::new(world.state.clone(), world.archive.clone())
}

fn check(world: &mut MachineHarness, number: u8, cursor: u8) {
    world.run(Command::Recovery(RecoveryCommand::FinishCheck {
        node: node(number),
        cursor: Some(vec![cursor]),
    }));
}

fn pay(world: &mut MachineHarness, proposed: ProposedHtlc) {
    let htlc_id = proposed.htlc_id;
    assert_eq!(world.judge(1, proposed), Verdict::Settle);
    world.end(1, htlc_id, FinalOutcome::Settled);
}

/// Returns an HTLC for a stateless invoice that this restored cluster issued.
fn issued_by(world: &MachineHarness, mut proposed: ProposedHtlc) -> ProposedHtlc {
    let mark = world.state.restore.restore_mark().unwrap();
    proposed.terms.key_epoch = mark.key_epoch.get();
    proposed.secret.0[..2].copy_from_slice(&mark.prefix);
    proposed
}

fn hold_part(invoice: u8, htlc_id: u64, amount_msat: u64) -> ProposedHtlc {
    of_kind(InvoiceKind::Hold, part(invoice, htlc_id, amount_msat, 1000))
}

fn settled_events(world: &MachineHarness) -> Vec<Event> {
    let events = cell(world).list_events(0, usize::MAX).unwrap().into_iter();
    events.filter(|event| matches!(event.kind, EventKind::Settled { .. })).collect()
}

#[test]
fn payments_of_a_restored_cluster_whose_clock_was_behind_a_newer_backup_are_recovered() {
    let mut old = MachineHarness::auto(2);
    let (mut first, _) = Restore::backup_of(&old).run();
    pay(&mut first, whole_htlc(1, 1));
    old.time_ms = LATE_MS;
    old.run(Command::Tick);
    let mut restore = Restore { now_ms: LATE_MS + 1, ..Restore::backup_of(&old) };
    restore.journal(&first, 1, &[]);
    assert!(first.state.time_ms() < old.state.time_ms());
    assert_eq!(restore.run().0.find(1), first.find(1));
}

#[test]
fn finished_payments_keep_their_records_from_every_level_and_in_any_order() {
    for level in level::FIRST..=COMMAND_FORMAT {
        let mut old = MachineHarness::auto(2).at_level(level);
        old.add(1, InvoiceKind::Stored, 1000);
        let mut restore = Restore::backup_of(&old);
        old.add(2, InvoiceKind::Stored, 1000);
        for invoice in 1..=3 {
            old.judge(1, whole_htlc(invoice, invoice.into()));
            restore.journal(&old, invoice, &[]);
            old.end(1, invoice.into(), FinalOutcome::Settled);
            restore.journal(&old, invoice, &[]);
        }
        let (mut new, report) = restore.run();
        restore.records.reverse();
        assert!(restore.run().0.state == new.state);
        assert_eq!((report.payments, report.amount_msat, report.announced_again.len()), (3, Msat(3000), 0));
        assert_eq!(
            (settled_events(&new), new.state.invoice_counts()),
            (settled_events(&old), old.state.invoice_counts())
        );
        for invoice in 1..=3 {
            assert_eq!(new.find(invoice), old.find(invoice));
            assert_eq!(details(new.judge(2, whole_htlc(invoice, invoice.into()))), DetailsCause::AlreadyPaid);
        }
        pay(&mut new, whole_htlc(4, 4));
        let (base, invoice) = (new.state.restore.generation(), new.find(4));
        assert_eq!([invoice.add_index, invoice.decision_index, invoice.settle_index], [base + 1; 3]);
        assert_eq!(new.state.payment_sequence(), base);
        assert!(
            !new.state.restore.are_events_pruned(old.state.receiving.event_sequence(), base + 1)
                && !new.state.sending.has_used_sending()
        );
        assert_eq!(new.state.event_count_after(old.state.receiving.event_sequence()), 6);
    }
}

#[test]
fn a_receipt_restores_the_decision_but_final_resolutions_come_from_the_front_nodes() {
    let mut old = raised(2);
    old.hold(1, part(1, 8, 1, 1001));
    old.hold(1, part(1, 1, 400, 1000));
    let mut restore = Restore::backup_of(&old);
    old.judge(2, part(1, 2, 600, 1000));
    restore.journal(&old, 1, &[]);
    let (mut new, report) = restore.run();
    assert_eq!((new.state_of(1), report.announced_again), (InvoiceState::Settling, [hash(1)].into()));
    assert_eq!(new.verdict(1, 8), Some(Verdict::Fail(FailReason::MppTimeout)), "the junk part");
    assert_eq!(new.judge(2, part(1, 2, 600, 1000)), Verdict::Settle);
    new.end(1, 1, FinalOutcome::Failed);
    new.end(2, 2, FinalOutcome::Settled);
    assert_eq!((new.state_of(1), new.find(1).received_msat), (InvoiceState::Partial, Msat(600)));
}

#[test]
fn a_payment_shown_as_settled_at_its_decision_stays_settled_after_a_restore() {
    let mut old = raised(2);
    let mut restore = Restore::backup_of(&old);
    old.run(Command::SetSettledAtDecision { enabled: true });
    old.judge(1, whole_htlc(1, 1));
    restore.journal(&old, 1, &[]);
    let (new, _) = restore.run();
    assert_eq!(
        (new.find(1).settle_index, new.state.receiving.settled_early_at_ms(&new.find(1))),
        (1, Some(NOW))
    );
}

#[test]
fn two_restores_share_no_invoices_or_indexes_even_if_the_clock_is_behind() {
    for now_ms in [NOW + 60_000, 1_000] {
        let restore = Restore { now_ms, ..Restore::backup_of(&raised(2)) };
        let (mut first, mut second) =
            (restore.run().0, Restore { now_ms: now_ms + 10_000, ..restore }.run().0);
        let htlc = issued_by(&first, whole_htlc(1, 1));
        assert_eq!(details(second.judge(1, htlc.clone())), DetailsCause::UnknownInvoice);
        pay(&mut first, htlc);
        assert!(first.state.restore.generation().abs_diff(second.state.restore.generation()) > 1_000_000);
    }
}

#[test]
fn voiding_refuses_every_earlier_invoice_even_after_its_set_has_failed() {
    let mut old = raised(2);
    old.hold(1, part(1, 1, 400, 1000));
    old.add(2, InvoiceKind::Stored, 1000);
    old.add(3, InvoiceKind::Hold, 1000);
    let (mut new, report) = Restore { void: true, ..Restore::backup_of(&old) }.run();
    assert_eq!(report.voided, 2);
    new.end(1, 1, FinalOutcome::Failed);
    for invoice in 1..=4 {
        assert_eq!(details(new.judge(2, whole_htlc(invoice, invoice.into()))), DetailsCause::Canceled);
    }
    let htlc = issued_by(&new, whole_htlc(5, 5));
    pay(&mut new, htlc);
}

#[test]
fn a_journal_that_changed_after_the_restore_voids_the_earlier_invoices() {
    let (mut new, _) = Restore::backup_of(&raised(2)).start();
    assert_eq!(new.propose(1, whole_htlc(1, 1)), HtlcReply::Stale);
    check(&mut new, 1, 2);
    assert_eq!(details(new.judge(1, whole_htlc(1, 1))), DetailsCause::Canceled);
    assert_eq!(new.state.restore.unaccepted_gaps().len(), 1);
    new.run(Command::Recovery(RecoveryCommand::AcceptGaps));
    assert_eq!((new.state.restore.unaccepted_gaps().len(), new.state.restore.restore_gaps().len()), (0, 1));
}

#[test]
fn a_gap_up_to_the_restore_ends_at_the_restored_log_time_if_the_journals_are_ahead() {
    let mut old = MachineHarness::auto(2);
    let (mut state, archive) = (old.state.clone(), MemoryArchive::default());
    let mut books = RecoveredBooks::new(&state, None).unwrap();
    old.time_ms += 365 * 86_400_000;
    old.run(Command::Tick);
    books.add(JournalRecord::Cluster(old.state.cluster_record())).unwrap();
    let (alias, cause) = Default::default();
    let gap = mux_raft::machine::restore::RestoreGap {
        node: Some(node(1)),
        alias,
        from_ms: NOW,
        to_ms: LATE_MS,
        cause,
    };
    books.finish_node(node(1), Vec::new(), vec![gap]);
    books
        .apply(&mut state, &archive, (LATE_MS, &mut StdRng::seed_from_u64(1)), false, &mut |_| Ok(()))
        .unwrap();
    assert_eq!(
        (state.restore.restore_gaps()[0].to_ms, state.time_ms()),
        (old.state.time_ms(), old.state.time_ms())
    );
}

#[test]
fn an_on_chain_htlc_revives_a_hold_invoice_only_soon_after_a_gap() {
    for (days, is_revived) in [(1, true), (22, false)] {
        let (mut new, _) = Restore { read: vec![2], ..Restore::backup_of(&raised(2)) }.run();
        new.time_ms += days * 86_400_000;
        (1..=2).for_each(|number| connect(&mut new, number));
        let session = new.state.cluster.front_node(&node(1)).unwrap().last_session;
        new.run(Command::OfferHtlcs {
            node: node(1),
            session,
            offers: vec![on_chain(hold_part(1, 1, 1000))],
        });
        assert_eq!(new.state.receiving.invoice(&hash(1)).is_some(), is_revived);
    }
}

#[test]
fn a_hold_invoice_whose_acceptance_reached_no_journal_is_accepted_again_after_its_expiry() {
    let mut old = raised(2);
    old.add(1, InvoiceKind::Hold, 1000);
    let mut restore = Restore { void: true, now_ms: LATE_MS, ..Restore::backup_of(&old) };
    old.add(2, InvoiceKind::Hold, 1000);
    for invoice in 1..=2 {
        restore.journal(&old, invoice, &[key(1, invoice.into()), key(2, invoice.into())]);
    }
    let (mut new, _) = restore.run();
    new.blocks(HEIGHT + 100);
    for invoice in 1..=2 {
        let htlc = hold_part(invoice, invoice.into(), 500);
        assert_ne!(new.judge(1, hold_part(invoice, 10 + u64::from(invoice), 1000)), Verdict::Settle);
        new.hold(1, htlc.clone());
        new.hold(1, on_chain(htlc.clone()));
        new.pass(120_000);
        new.hold(2, htlc);
        new.settle_with(invoice, None, Some(preimage(invoice)), false);
        assert_eq!(
            (new.state_of(invoice), new.find(invoice).add_index),
            (InvoiceState::Settling, invoice.into())
        );
    }
}

#[test]
fn a_flood_of_refusals_fails_no_part_that_was_accepted_before_the_restore() {
    let mut old = raised(2);
    old.add(1, InvoiceKind::Hold, 1000);
    let mut restore = Restore::backup_of(&old);
    restore.journal(&old, 1, &[key(1, 1), key(2, 1)]);
    let (mut new, _) = restore.run();
    (10..500).for_each(|htlc_id| crate::refusals::refuse(&mut new, htlc_id));
    let unrelated = issued_by(&new, whole_htlc(2, 2));
    assert_eq!(new.judge(1, unrelated), Verdict::Fail(FailReason::MppTimeout));
    (1..=2).for_each(|number| new.hold(number, hold_part(1, 1, 500)));
    assert!(new.state.sets().is_committed(&hash(1)));
}

#[test]
fn in_a_gap_only_pending_htlcs_with_enough_blocks_revive_a_hold_invoice() {
    let mut old = raised(2);
    old.add(1, InvoiceKind::Hold, 1000);
    old.add(5, InvoiceKind::Hold, 1000);
    let (mut new, _) =
        Restore { void: true, now_ms: LATE_MS, read: vec![2], ..Restore::backup_of(&old) }.start();
    new.pass(30_000);
    let htlcs =
        [1, 2, 3].map(|one| PendingHtlc { chan_id: 7, htlc_id: one.into(), hash: hash(one), expiry: EXPIRY });
    new.run(Command::Recovery(RecoveryCommand::NotePending { node: node(1), htlcs: htlcs.into() }));
    (1..=2).for_each(|number| check(&mut new, number, 1));
    for invoice in 1..=2 {
        new.hold(1, hold_part(invoice, invoice.into(), 1000));
        assert!(new.state.sets().is_committed(&hash(invoice)));
    }
    assert_eq!(details(new.judge(1, hold_part(4, 4, 1000))), DetailsCause::UnknownInvoice);
    assert_eq!(new.state_of(5), InvoiceState::Expired);
    new.blocks(EXPIRY - 28);
    assert_eq!(details(new.judge(1, hold_part(3, 3, 1000))), DetailsCause::TooSoon);
    assert_eq!(new.state_of(2), InvoiceState::Canceled);
}

#[test]
fn in_a_gap_hold_invoices_wait_for_a_channel_whose_close_is_unconfirmed() {
    let mut old = raised(2);
    (1..=3).for_each(|invoice| drop(old.add(invoice, InvoiceKind::Hold, 1000)));
    let (mut new, _) =
        Restore { void: true, now_ms: LATE_MS, read: vec![2], ..Restore::backup_of(&old) }.start();
    let htlcs = vec![PendingHtlc { chan_id: 7, htlc_id: 2, hash: hash(2), expiry: EXPIRY }];
    new.run(Command::Recovery(RecoveryCommand::NotePending { node: node(1), htlcs }));
    new.run(Command::Recovery(RecoveryCommand::NoteClosing { node: node(1) }));
    (1..=2).for_each(|number| check(&mut new, number, 1));
    assert_eq!(Vec::from_iter(new.state.sets().holds_awaiting_replay()), [&hash(2)]);
    new.hold(1, hold_part(2, 2, 500));
    new.pass(3_600_000);
    new.blocks(HEIGHT + 6);
    assert_ne!(new.judge(1, hold_part(3, 9, 1000)), Verdict::Settle);
    for (invoice, htlc) in [(1, hold_part(1, 1, 1000)), (2, hold_part(2, 3, 500))] {
        new.hold(1, on_chain(htlc));
        assert!(new.state.sets().is_committed(&hash(invoice)), "{invoice}");
    }
    new.time_ms += 22 * 86_400_000;
    new.pass(60_000);
    assert_eq!(new.state_of(3), InvoiceState::Expired);
}

#[test]
fn a_restore_takes_the_latest_state_of_a_hold_invoice_from_the_journal() {
    let mut old = raised(2);
    old.add(1, InvoiceKind::Hold, 1000);
    old.hold(1, hold_part(1, 1, 1000));
    let mut restore = Restore { void: true, ..Restore::backup_of(&old) };
    old.cancel(1, CancelScope::Invoice);
    old.add(2, InvoiceKind::Hold, 1000);
    old.hold(1, hold_part(2, 2, 1000));
    (1..=2).for_each(|invoice| restore.journal(&old, invoice, &[]));
    let (mut new, _) = restore.run();
    assert_eq!((new.state_of(1), new.fail_of(1, 1)), (InvoiceState::Canceled, DetailsCause::Canceled));
    assert_eq!(
        new.settle_with(2, None, Some(preimage(2)), false),
        decided(new.state.restore.generation() + 1)
    );
}

#[test]
fn payments_of_a_cluster_that_was_bootstrapped_again_get_new_indexes() {
    let (mut old, mut empty) = (raised(2), raised(2));
    pay(&mut old, whole_htlc(1, 1));
    let mut restore = Restore::backup_of(&old);
    empty.pass(1_000);
    for (invoice, htlc_id) in [(2, 2), (1, 3)] {
        pay(&mut empty, whole_htlc(invoice, htlc_id));
        restore.journal(&empty, invoice, &[]);
    }
    let (new, report) = restore.run();
    assert_eq!([1, 2].map(|invoice| new.find(invoice).settle_index), [1, new.state.restore.generation() + 1]);
    assert_eq!((report.announced_again, report.conflicts), ([hash(2)].into(), [hash(1)].into()));
    assert_eq!(settled_events(&new).len(), 2);
}

#[test]
fn a_missing_receipt_and_a_front_node_that_is_newer_than_the_backup_are_gaps() {
    let mut old = raised(2);
    let mut restore = Restore::backup_of(&old);
    (1..=2).for_each(|invoice| pay(&mut old, whole_htlc(invoice, invoice.into())));
    restore.journal(&old, 2, &[]);
    let nodes = |restore: &Restore| {
        restore.run().0.state.restore.restore_gaps().iter().map(|gap| gap.node).collect::<Vec<_>>()
    };
    assert_eq!(nodes(&restore), [None]);
    old.add_node(3);
    restore.records.push(JournalRecord::Cluster(old.state.cluster_record()));
    assert_eq!(nodes(&restore), [Some(node(3))]);
}

#[test]
fn a_node_that_a_journal_names_is_known_to_the_restore_but_one_that_is_added_later_is_not() {
    let mut old = raised(2);
    let mut restore = Restore { takeover: Some(Takeover::default()), ..Restore::backup_of(&old) };
    old.add_node(3);
    restore.records.push(JournalRecord::Cluster(old.state.cluster_record()));
    let mut new = restore.start_unconnected().0;
    new.add_node(4);
    assert!(
        new.state.restore.is_known_to_restore(&node(3)) && !new.state.restore.is_known_to_restore(&node(4))
    );
}

#[test]
fn a_node_that_paid_only_in_entries_that_were_not_replayed_counts_as_used_for_sending() {
    let takeover = Some(Takeover { payers: [node(2)].into(), ..Takeover::default() });
    let new = Restore { takeover, ..Restore::backup_of(&raised(2)) }.start_unconnected().0;
    assert!(
        new.state.sending.has_used_sending() && new.state.sending.nodes_used_for_sending().contains(&node(2))
    );
}

#[test]
fn the_formats_of_receipts_and_of_a_restored_state_do_not_change() {
    let mut old = MachineHarness::auto(2).at_level(level::SINCE.generations);
    let mut restore = Restore { void: true, read: vec![1], ..Restore::backup_of(&old) };
    old.run(Command::SetSettledAtDecision { enabled: true });
    pay(&mut old, whole_htlc(1, 1));
    old.add(2, InvoiceKind::Hold, 1000);
    restore.journal(&old, 1, &[]);
    restore.journal(&old, 2, &[key(1, 2)]);
    restore.records.push(JournalRecord::Cluster(old.state.cluster_record()));
    let records: Vec<u8> = restore.records.iter().flat_map(JournalRecord::encode).collect();
    let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/level12");
    assert!(std::fs::read(dir.join("receipts.bin")).unwrap() == records);
    let bytes = std::fs::read(dir.join("recovered.bin")).unwrap();
    let state = State::decode_snapshot(&bytes).unwrap();
    assert!(
        state.encode_snapshot() == bytes
            && state.restore.awaits_check(&node(1))
            && state.restore.has_gap_at(&node(2))
    );
}

#[test]
fn the_journal_records_of_level_14_do_not_change() {
    let mut world = MachineHarness::auto(2).at_level(level::SINCE.heads);
    let mut extension = CommandExtension::default();
    extension.term_id = Some(TermId(14));
    world.run(Command::Tick.with_extension(extension));
    pay(&mut world, whole_htlc(1, 1));
    let (receipt, origin) = (cell(&world).find_receipt(&hash(1)).unwrap().unwrap(), world.state.origin());
    assert_eq!(receipt.head().last_command.unwrap().id, TermId(14));
    let records = [
        JournalRecord::Receipt(Box::new(receipt)),
        JournalRecord::Voided(origin),
        JournalRecord::PaysInternally(origin),
    ];
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/level14/receipts.bin");
    let encoded = records.each_ref().map(JournalRecord::encode);
    assert!(std::fs::read(path).unwrap() == encoded.concat());
    assert_eq!(encoded.map(|bytes| JournalRecord::decode(&bytes).unwrap()), records);
}

#[test]
fn missing_internal_payments_refuse_earlier_invoices_and_revive_no_hold_invoice() {
    let mut world = raised(2);
    world.run(mux_raft::machine::receiving::internal::InternalCommand::SetEnabled(true).into());
    let takeover = Some(Takeover { payers: [node(2)].into(), ..Takeover::default() });
    let (mut world, _) = Restore { takeover, ..Restore::backup_of(&world) }.run();
    assert_eq!(
        (world.state.restore.restore_gaps().len(), world.state.restore.has_gap_at(&node(1))),
        (1, false)
    );
    assert_ne!(world.judge(1, whole_htlc(1, 1)), Verdict::Settle);
    let held = world.propose(1, on_chain(of_kind(InvoiceKind::Hold, whole_htlc(2, 2))));
    assert_ne!(held, HtlcReply::Held);
}
