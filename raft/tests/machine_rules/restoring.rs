//! After a restore, the state machine waits for LND's reports before it decides.

use super::*;
use mux_raft::machine::restore::status::{DifferenceKind, RestoreStatus};

fn restored(world: &MachineHarness) -> &RestoreStatus {
    world.state.restore.restored().unwrap()
}

#[test]
fn a_restore_without_undetermined_htlcs_needs_no_reconciliation() {
    let mut world = raised(1);
    assert_eq!(world.judge(1, whole_htlc(1, 1)), Verdict::Settle);
    world.end(1, 1, FinalOutcome::Settled);
    restore(&mut world);
    assert!(!world.state.restore.is_reconciling());
    connect(&mut world, 1);
    assert_eq!(world.judge(1, whole_htlc(2, 2)), Verdict::Settle);
    assert_eq!(world.judge(1, whole_htlc(1, 1)), Verdict::Settle, "what was paid stays paid");
}

#[test]
fn before_level_4_nothing_is_decided_and_nothing_fails_while_any_htlc_is_undetermined() {
    let mut world = MachineHarness::auto(2).at_level(3);
    world.hold(1, part(1, 1, 400, 1000));
    restore(&mut world);
    assert!(world.state.restore.is_reconciling());
    connect(&mut world, 2);
    world.hold(2, whole_htlc(2, 1));
    let report = world.state.sets().gate_report(&hash(2)).unwrap();
    assert_eq!(report.obstacles[0].cause, ObstacleCause::Reconciling);
    let cancel = world.cancel(1, CancelScope::Invoice);
    assert!(matches!(cancel, Reply::Rejected(Rejection::Invalid(_))), "another part may have been settled");
    world.pass(200_000);
    assert_eq!(world.verdict(1, 1), None, "the set is long past its timeout");
    assert_eq!(world.verdict(2, 1), None);
}

#[test]
fn a_replayed_htlc_is_no_longer_undetermined_and_its_set_can_complete() {
    let mut world = raised(2);
    world.hold(1, part(1, 1, 400, 1000));
    restore(&mut world);
    connect(&mut world, 1);
    connect(&mut world, 2);
    assert!(world.state.restore.is_reconciling());
    world.hold(1, part(1, 1, 400, 1000));
    assert!(!world.state.restore.is_reconciling());
    assert!(restored(&world).differences.is_empty());
    assert_eq!(world.judge(2, part(1, 1, 600, 1000)), Verdict::Settle);
}

#[test]
fn a_part_that_lnd_settled_proves_the_decision_and_the_other_parts_are_settled() {
    let mut world = raised(2);
    world.hold(1, part(1, 1, 400, 1000));
    world.down(2);
    world.hold(1, part(1, 2, 300, 1000));
    restore(&mut world);
    connect(&mut world, 1);
    assert_eq!(world.propose(1, part(1, 2, 300, 1000)), HtlcReply::Held);
    world.end(1, 1, FinalOutcome::Settled);
    assert_eq!(world.verdict(1, 2), Some(Verdict::Settle), "the preimage is revealed");
    assert_eq!(restored(&world).differences.len(), 1);
    assert_eq!(restored(&world).differences[0].kind, DifferenceKind::SettledSince);
    assert!(world.alarms.is_empty(), "a decision made after the backup raises no alarm");
    // The third part arrived after the backup.
    connect(&mut world, 2);
    assert_eq!(world.judge(2, part(1, 7, 300, 1000)), Verdict::Settle);
    world.end(1, 2, FinalOutcome::Settled);
    world.end(2, 7, FinalOutcome::Settled);
    let found = world.find(1);
    assert_eq!((found.state, found.received_msat), (InvoiceState::Settled, Msat(1000)));
}

#[test]
fn a_payment_proved_settled_becomes_partial_if_its_other_parts_never_appear() {
    let mut world = raised(1);
    world.hold(1, part(1, 1, 400, 1000));
    restore(&mut world);
    connect(&mut world, 1);
    world.end(1, 1, FinalOutcome::Settled);
    assert_eq!(world.state_of(1), InvoiceState::Settling, "parts that came after the backup may follow");
    world.pass(11_000);
    let found = world.find(1);
    assert_eq!((found.state, found.received_msat), (InvoiceState::Partial, Msat(400)));
}

#[test]
fn a_set_proved_settled_waits_for_parts_at_nodes_that_have_not_reconnected() {
    let mut world = raised(2);
    world.hold(1, part(1, 1, 400, 1000));
    restore(&mut world);
    connect(&mut world, 1);
    world.end(1, 1, FinalOutcome::Settled);
    world.pass(60_000);
    assert_eq!(world.state_of(1), InvoiceState::Settling);
    connect(&mut world, 2);
    assert_eq!(world.judge(2, part(1, 7, 600, 1000)), Verdict::Settle, "the preimage is revealed");
    world.end(2, 7, FinalOutcome::Settled);
    assert_eq!(world.find(1).state, InvoiceState::Settled);
}

#[test]
fn accepting_the_restore_finishes_a_payment_that_waits_for_an_unreachable_node() {
    let mut world = raised(2);
    world.hold(1, part(1, 1, 400, 1000));
    restore(&mut world);
    connect(&mut world, 1);
    world.end(1, 1, FinalOutcome::Settled);
    world.pass(60_000);
    assert_eq!(world.state_of(1), InvoiceState::Settling, "node 2 may hold the rest");
    assert_eq!(world.run(Command::AcceptRestoration), Reply::Done);
    world.pass(11_000);
    assert_eq!(world.find(1).state, InvoiceState::Partial);
}

#[test]
fn a_payment_that_waits_for_parts_after_a_restore_still_finishes_after_a_second_restore() {
    let mut world = raised(1);
    world.hold(1, part(1, 1, 400, 1000));
    restore(&mut world);
    connect(&mut world, 1);
    world.end(1, 1, FinalOutcome::Settled);
    assert_eq!(world.state_of(1), InvoiceState::Settling);
    restore(&mut world);
    connect(&mut world, 1);
    world.pass(11_000);
    assert_eq!(world.find(1).state, InvoiceState::Partial);
}

#[test]
fn no_deadline_fails_an_undetermined_set_and_a_late_proof_still_settles_it() {
    let mut world = raised(2);
    world.hold(1, part(1, 1, 400, 1000));
    let mut late = part(1, 1, 300, 1000);
    late.incoming_expiry += 1_000;
    world.hold(2, late.clone());
    restore(&mut world);
    connect(&mut world, 2);
    assert_eq!(world.propose(2, late), HtlcReply::Held);
    // This height is far past the first part's expiry, and past the retention of failed HTLCs.
    world.report(2, EXPIRY + 200);
    world.pass(20_000);
    assert_eq!((world.verdict(1, 1), world.verdict(2, 1)), (None, None));
    assert!(world.state.restore.is_reconciling());
    connect(&mut world, 1);
    world.end(1, 1, FinalOutcome::Settled);
    assert_eq!(world.verdict(2, 1), Some(Verdict::Settle));
    assert_eq!(restored(&world).differences[0].kind, DifferenceKind::SettledSince);
}

#[test]
fn an_undetermined_set_with_a_part_on_chain_waits_for_the_resolution_of_its_other_parts() {
    for settled in [true, false] {
        let mut world = raised(2);
        world.hold(1, part(1, 1, 400, 1000));
        world.hold(2, part(1, 1, 300, 1000));
        restore(&mut world);
        connect(&mut world, 1);
        connect(&mut world, 2);
        world.propose(2, on_chain(part(1, 1, 300, 1000)));
        assert_eq!(world.verdict(2, 1), None);
        let outcome = if settled { FinalOutcome::Settled } else { FinalOutcome::Failed };
        world.end(1, 1, outcome);
        match world.verdict(2, 1) {
            Some(Verdict::Settle) => assert!(settled),
            Some(verdict) => assert_eq!((settled, details(verdict)), (false, DetailsCause::OnChain)),
            None => panic!("the HTLC must be settled or failed"),
        }
    }
}

#[test]
fn a_part_newer_than_the_backup_is_held_despite_expiry_while_its_set_is_undetermined() {
    let mut world = raised(2);
    world.hold(1, part(1, 1, 400, 1000));
    restore(&mut world);
    connect(&mut world, 2);
    // The invoice has expired in the meantime, and the part is close to its expiry.
    world.pass(3_600_000);
    world.report(2, EXPIRY - 20);
    world.hold(2, part(1, 7, 600, 1000));
    connect(&mut world, 1);
    world.end(1, 1, FinalOutcome::Settled);
    assert_eq!(world.verdict(2, 7), Some(Verdict::Settle));
}

#[test]
fn a_part_reported_settled_after_the_restore_was_accepted_still_settles_its_set() {
    let mut world = raised(2);
    world.hold(1, part(1, 1, 400, 1000));
    world.hold(2, part(1, 1, 300, 1000));
    restore(&mut world);
    connect(&mut world, 2);
    assert_eq!(world.propose(2, part(1, 1, 300, 1000)), HtlcReply::Held);
    world.run(Command::AcceptRestoration);
    connect(&mut world, 1);
    world.end(1, 1, FinalOutcome::Settled);
    assert_eq!(world.verdict(2, 1), Some(Verdict::Settle));
}

#[test]
fn unconfirmed_htlcs_and_htlcs_of_removed_nodes_are_not_undetermined_after_a_restore() {
    let mut world = raised(2);
    world.hold(1, part(1, 1, 400, 1000));
    world.run(Command::RemoveFrontNode { node: node(1), force: true });
    assert_eq!(world.judge(2, whole_htlc(2, 1)), Verdict::Settle);
    world.end(2, 1, FinalOutcome::Unconfirmed);
    restore(&mut world);
    assert!(!world.state.restore.is_reconciling(), "{:?}", restored(&world).in_doubt);
}

#[test]
fn removing_a_node_does_not_fail_a_set_whose_other_parts_are_undetermined() {
    let mut world = raised(3);
    world.hold(1, part(1, 1, 400, 1000));
    world.hold(2, part(1, 1, 300, 1000));
    world.hold(3, part(1, 1, 100, 1000));
    restore(&mut world);
    connect(&mut world, 3);
    assert_eq!(world.propose(3, part(1, 1, 100, 1000)), HtlcReply::Held);
    world.run(Command::RemoveFrontNode { node: node(1), force: true });
    assert_eq!(world.verdict(3, 1), None, "node 2 has not reported its part's resolution");
    let mut proved = world.clone();
    connect(&mut proved, 2);
    proved.end(2, 1, FinalOutcome::Settled);
    assert_eq!(proved.verdict(3, 1), Some(Verdict::Settle));
    connect(&mut world, 2);
    world.propose(2, part(1, 1, 300, 1000));
    let removed = Verdict::Fail(FailReason::Temporary { cause: TemporaryCause::FrontNodeRemoved });
    assert_eq!(
        (world.verdict(2, 1), world.verdict(3, 1)),
        (Some(removed), Some(removed)),
        "LND had settled no part, so the set fails"
    );
}

#[test]
fn a_hold_invoice_proved_settled_gets_its_preimage_from_the_application() {
    let mut world = raised(2);
    world.add(1, InvoiceKind::Hold, 1000);
    world.hold(1, of_kind(InvoiceKind::Hold, part(1, 1, 400, 1000)));
    world.hold(2, of_kind(InvoiceKind::Hold, part(1, 1, 600, 1000)));
    restore(&mut world);
    connect(&mut world, 1);
    connect(&mut world, 2);
    world.propose(2, of_kind(InvoiceKind::Hold, part(1, 1, 600, 1000)));
    world.end(1, 1, FinalOutcome::Settled);
    assert_eq!(world.invoice(1).preimage, None);
    assert_eq!(world.settle_with(1, None, Some(preimage(1)), true), decided(1));
    assert_eq!(world.invoice(1).preimage, Some(preimage(1)));
}

#[test]
fn a_part_that_lnd_failed_after_the_backup_leaves_its_set_and_is_reported() {
    let mut world = raised(1);
    world.hold(1, part(1, 1, 400, 1000));
    restore(&mut world);
    connect(&mut world, 1);
    world.end(1, 1, FinalOutcome::Failed);
    assert!(!world.state.restore.is_reconciling());
    assert_eq!(restored(&world).differences[0].kind, DifferenceKind::FailedSince);
    assert_eq!(world.judge(1, whole_htlc(1, 2)), Verdict::Settle, "the invoice is payable");
}

#[test]
fn a_decided_htlc_is_settled_when_it_is_replayed_after_a_restore() {
    let mut world = raised(1);
    assert_eq!(world.judge(1, whole_htlc(1, 1)), Verdict::Settle);
    restore(&mut world);
    assert!(world.state.restore.is_reconciling());
    connect(&mut world, 1);
    assert_eq!(world.judge(1, whole_htlc(1, 1)), Verdict::Settle);
    assert!(!world.state.restore.is_reconciling());
    world.end(1, 1, FinalOutcome::Settled);
    assert!(restored(&world).differences.is_empty());
}

#[test]
fn final_resolutions_that_contradict_the_backup_are_reported_and_raise_alarms() {
    let mut world = raised(1);
    assert_eq!(world.judge(1, whole_htlc(1, 1)), Verdict::Settle);
    assert_eq!(details(world.judge(1, part(1, 2, 1000, 1000))), DetailsCause::AlreadyPaid);
    restore(&mut world);
    connect(&mut world, 1);
    world.end(1, 1, FinalOutcome::Failed);
    world.end(1, 2, FinalOutcome::Settled);
    let kinds: Vec<_> = restored(&world).differences.iter().map(|difference| difference.kind).collect();
    assert_eq!(kinds, vec![DifferenceKind::LostSince, DifferenceKind::SettledAgainstVerdict]);
    assert_eq!(world.alarms.len(), 2, "{:?}", world.alarms);
}

#[test]
fn accepting_the_restore_stops_waiting_for_undetermined_htlcs() {
    let mut world = raised(2);
    world.hold(1, part(1, 1, 400, 1000));
    restore(&mut world);
    connect(&mut world, 2);
    assert_eq!(world.run(Command::AcceptRestoration), Reply::Done);
    assert_eq!(restored(&world).given_up.len(), 1);
    assert!(matches!(world.run(Command::AcceptRestoration), Reply::Rejected(Rejection::Invalid(_))));
    assert_eq!(world.judge(2, whole_htlc(2, 1)), Verdict::Settle);
    world.pass(200_000);
    assert_eq!(world.verdict(1, 1), Some(Verdict::Fail(FailReason::MppTimeout)));
}

#[test]
fn an_on_chain_htlc_unknown_to_the_backup_is_listed_until_its_final_resolution() {
    let keys = |world: &MachineHarness| -> Vec<u64> {
        world.state.sets().refused_on_chain_since_restoration().map(|htlc| htlc.key.htlc_id).collect()
    };
    let mut world = raised(1);
    assert_eq!(details(world.judge(1, on_chain(whole_htlc(4, 4)))), DetailsCause::OnChain);
    assert!(keys(&world).is_empty(), "the list is empty before a restore");
    restore(&mut world);
    connect(&mut world, 1);
    assert_eq!(details(world.judge(1, on_chain(whole_htlc(5, 5)))), DetailsCause::OnChain);
    let mut expired = whole_htlc(6, 6);
    expired.terms.expires_at_ms = 1;
    assert_eq!(details(world.judge(1, expired)), DetailsCause::Expired, "refused, but not on chain");
    assert_eq!(keys(&world), [5], "HTLCs rejected before the backup are not listed");
    world.end(1, 5, FinalOutcome::Failed);
    assert!(keys(&world).is_empty());
}

#[test]
fn voiding_after_a_restore_cancels_open_invoices_without_htlcs_and_emits_events() {
    let mut world = raised(1);
    for invoice in [1, 2, 3, 4] {
        world.add(invoice, InvoiceKind::Stored, 1000);
    }
    let stored =
        |invoice, htlc_id, amount| of_kind(InvoiceKind::Stored, part(invoice, htlc_id, amount, 1000));
    world.hold(1, stored(2, 2, 400));
    assert_eq!(world.judge(1, stored(3, 3, 1000)), Verdict::Settle);
    let before = world.state.clone();
    world.state.begin_anew();
    let hash_before = world.state.chain_hash();
    assert_eq!(world.void_open(), 2);
    assert_ne!(world.state.chain_hash(), hash_before);
    assert_eq!(world.last_events(2), [EventKind::Voided, EventKind::Voided]);
    let states = |world: &MachineHarness| [1, 2, 3, 4].map(|invoice| world.find(invoice).state);
    let expected =
        [InvoiceState::Canceled, InvoiceState::Open, InvoiceState::Settling, InvoiceState::Canceled];
    assert_eq!(states(&world), expected, "invoices with HTLCs wait for LND's reports");
    assert_eq!(State::decode_snapshot(&world.state.encode_snapshot()).unwrap(), world.state);
    world.term += 1;
    world.next_term();
    world.run(Command::Tick);
    assert_eq!(states(&world), expected, "the archived invoices have the same states");
    connect(&mut world, 1);
    world.end(1, 2, FinalOutcome::Failed);
    assert_eq!(
        details(world.judge(1, stored(1, 7, 1000))),
        DetailsCause::Canceled,
        "the invoice cannot be paid again"
    );
    let mut kept = MachineHarness { state: before, ..world.clone() };
    kept.state.begin_anew();
    assert_eq!(kept.state.feature_level(), COMMAND_FORMAT);
    assert_eq!(kept.state_of(1), InvoiceState::Open, "a restore alone cancels no invoice");
}

#[test]
fn voiding_raises_the_feature_level_only_if_it_emits_an_event() {
    let mut world = MachineHarness::auto(1);
    world.add(1, InvoiceKind::Stored, 1000);
    world.state.begin_anew();
    assert_eq!(world.state.feature_level(), 2);
    assert_eq!((world.state.void_open(), world.state.feature_level()), (1, 3));
    let mut empty = MachineHarness::auto(1);
    empty.state.begin_anew();
    assert_eq!((empty.state.void_open(), empty.state.feature_level()), (0, 2), "no event");
}
