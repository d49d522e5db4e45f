//! Competing sets, junk parts and the share of incomplete sets (feature level 9).

use crate::bolt12_offers::propose_for;
use crate::support::*;
use mux_raft::machine::State;
use mux_raft::machine::command::*;
use mux_raft::machine::model::reply::*;
use mux_raft::machine::model::*;

const GAVE_WAY: Option<Verdict> = Some(Verdict::Fail(FailReason::MppTimeout));
const SETTLE: Option<Verdict> = Some(Verdict::Settle);

/// Returns a cluster with auto-settle and two front nodes. Channel 7 of node 1 has this many slots.
fn cluster(slots: u16) -> MachineHarness {
    let mut world = MachineHarness::auto(2);
    world.run(Command::raise_feature_level());
    world.run(Command::SetChannelSlots { node: node(1), slots: vec![(7, slots)] });
    world
}

fn held(world: &MachineHarness) -> u32 {
    world.state.receiving.held_on_channel(&node(1), 7)
}

/// Restores the state as from a backup, and reconnects both front nodes.
fn restore(world: &mut MachineHarness) {
    world.state = State::decode_snapshot(&world.state.encode_snapshot()).unwrap();
    world.state.begin_anew();
    for number in [1, 2] {
        world.assign(number, 1);
        world.up(number, 1, 100 + number);
        world.report(number, HEIGHT);
    }
}

#[test]
fn a_part_with_another_total_does_not_block_the_payer() {
    let mut world = cluster(483);
    world.hold(1, part(1, 0, 1, 1001));
    world.hold(1, part(1, 1, 600, 1000));
    world.hold(2, part(1, 2, 999, 1002));
    assert_eq!(world.judge(2, part(1, 3, 400, 1000)), Verdict::Settle);
    assert_eq!([world.verdict(1, 0), world.verdict(1, 1), world.verdict(2, 2)], [GAVE_WAY, SETTLE, GAVE_WAY]);
    assert_eq!(details(world.judge(2, part(1, 4, 3, 1002))), DetailsCause::AlreadyPaid);
}

#[test]
fn a_junk_part_that_goes_on_chain_leaves_the_payers_set() {
    let mut world = cluster(483);
    world.hold(1, part(1, 0, 1, 1000));
    world.pass(20_000);
    world.hold(2, part(1, 1, 600, 1000));
    assert_eq!(details(world.judge(1, on_chain(part(1, 0, 1, 1000)))), DetailsCause::OnChain);
    world.pass(50_000);
    world.hold(2, part(1, 2, 399, 1000));
    assert_eq!(world.judge(2, part(1, 3, 1, 1000)), Verdict::Settle);
    assert_eq!([world.verdict(2, 1), world.verdict(2, 2)], [SETTLE, SETTLE]);
    assert_eq!(world.fail_of(1, 0), DetailsCause::OnChain);
}

#[test]
fn at_level_9_a_part_that_goes_on_chain_still_fails_its_set() {
    let mut world = MachineHarness::auto(2).at_level(9);
    world.hold(1, part(1, 0, 1, 1000));
    world.hold(2, part(1, 1, 600, 1000));
    world.judge(1, on_chain(part(1, 0, 1, 1000)));
    assert_eq!(world.fail_of(2, 1), DetailsCause::SetOnChain);
}

#[test]
fn a_cancel_or_the_expiry_fails_all_competing_sets() {
    let mut world = cluster(483);
    for (htlc_id, total_msat) in (0..).zip([1000, 1001, 1002]) {
        world.hold(1, part(1, htlc_id, 1, total_msat));
        let mut expiring = part(2, htlc_id, 1, total_msat);
        expiring.terms.expires_at_ms = NOW + 5_000;
        world.hold(2, expiring);
    }
    world.cancel(1, CancelScope::Invoice);
    world.pass(5_000);
    for htlc_id in 0..3 {
        assert_eq!(world.fail_of(1, htlc_id), DetailsCause::Canceled);
        assert_eq!(world.fail_of(2, htlc_id), DetailsCause::Expired);
    }
    assert_eq!(world.state.receiving.competing_sets().count(), 0);
}

#[test]
fn a_removed_front_node_or_a_closed_channel_fails_only_the_sets_with_a_part_there() {
    let mut world = cluster(483);
    world.hold(2, part(1, 0, 1, 1001));
    world.hold(1, part(1, 1, 1, 1002));
    world.hold(1, part(1, 2, 500, 1000));
    world.run(Command::RemoveFrontNode { node: node(2), force: true });
    assert_eq!(details(world.judge(1, on_chain(part(1, 1, 1, 1002)))), DetailsCause::OnChain);
    assert_eq!(temporary(world.verdict(2, 0).unwrap()), TemporaryCause::FrontNodeRemoved);
    assert_eq!(world.judge(1, part(1, 3, 500, 1000)), Verdict::Settle);
}

#[test]
fn junk_parts_that_fill_a_set_are_displaced_by_the_real_payment_and_not_settled() {
    let mut world = cluster(483);
    (0..32).for_each(|htlc_id| world.hold(1, part(1, htlc_id, 1, 1000)));
    assert_eq!(Some(world.judge(1, part(1, 32, 1, 1000))), GAVE_WAY, "a full set is no final failure");
    (100..103).for_each(|htlc_id| world.hold(2, part(1, htlc_id, 250, 1000)));
    assert_eq!(world.judge(2, part(1, 103, 250, 1000)), Verdict::Settle);
    assert!((0..32).all(|htlc_id| world.verdict(1, htlc_id) == GAVE_WAY));
    assert!(world.invoice(1).set.as_ref().unwrap().parts.iter().all(|key| key.node == node(2)));
}

#[test]
fn an_early_junk_part_does_not_time_out_a_payment() {
    let mut world = cluster(483);
    world.hold(1, part(1, 0, 1, 1000));
    world.pass(59_000);
    world.hold(2, part(1, 1, 500, 1000));
    world.pass(59_000);
    assert_eq!([world.verdict(1, 0), world.verdict(2, 1)], [GAVE_WAY, None]);
    world.pass(1_000);
    assert_eq!(world.verdict(2, 1), GAVE_WAY);
}

#[test]
fn a_peer_that_completes_a_set_and_disconnects_does_not_block_the_payer() {
    let mut world = cluster(483);
    world.hold(1, part(1, 0, 600, 1000));
    world.report_with(1, Some(HEIGHT), true, &[7]);
    (1..4).for_each(|htlc_id| world.hold(2, part(1, htlc_id, 250, 1000)));
    assert_eq!(world.state_of(1), InvoiceState::Open);

    let mut reconnected = world.clone();
    reconnected.report(1, HEIGHT);
    let verdicts =
        [(1, 0), (2, 1), (2, 2), (2, 3)].map(|(number, htlc_id)| reconnected.verdict(number, htlc_id));
    assert_eq!(verdicts, [SETTLE, GAVE_WAY, SETTLE, SETTLE]);

    assert_eq!(world.judge(2, part(1, 4, 250, 1000)), Verdict::Settle);
    assert_eq!([world.verdict(1, 0), world.verdict(2, 1)], [GAVE_WAY, SETTLE]);
}

#[test]
fn a_set_that_waits_for_a_channel_stays_within_the_share() {
    let mut world = cluster(4);
    for invoice in 1..4 {
        let htlc_id = u64::from(invoice);
        world.hold(2, part(invoice, htlc_id, 999, 1000));
        world.report_with(2, Some(HEIGHT), true, &[7]);
        world.propose(1, part(invoice, htlc_id, 1, 1000));
    }
    assert_eq!(held(&world), 2);
}

#[test]
fn only_the_last_competing_set_to_fail_emits_a_set_failed_event() {
    let mut world = cluster(483);
    (0..3).for_each(|htlc_id| world.hold(1, part(1, htlc_id, 1, 1000 + htlc_id)));
    world.pass(60_000);
    let is_set_failed: Vec<_> =
        world.last_events(3).iter().map(|kind| matches!(kind, EventKind::SetFailed { .. })).collect();
    assert_eq!(is_set_failed, [false, false, true]);
}

#[test]
fn incomplete_sets_get_at_most_half_of_the_slots_and_complete_payments_still_settle() {
    for (slots, share) in [(30, 15), (483, 200)] {
        let mut world = cluster(slots);
        let junk = (10..23).flat_map(|invoice| [invoice; 31]);
        for (invoice, htlc_id) in junk.zip(1_000..) {
            world.propose(1, part(invoice, htlc_id, 1, 1000));
            assert!(held(&world) <= share);
        }
        for (invoice, htlc_id) in (30..).zip(2_000..).take((share - held(&world)) as usize) {
            world.hold(1, part(invoice, htlc_id, 1, 1000));
        }
        assert_eq!(world.state.sets().channels_under_pressure(&node(1)), 1);
        assert_eq!(world.judge(1, whole_htlc(1, 0)), Verdict::Settle);
        assert_eq!(held(&world), share, "a complete payment displaces nothing");
        (1..4).for_each(|htlc_id| world.hold(1, part(2, htlc_id, 250, 1000)));
        assert_eq!(world.judge(1, part(2, 4, 250, 1000)), Verdict::Settle);
    }
}

#[test]
fn unpaid_blinded_parts_stay_within_the_share_and_the_offer_is_still_paid() {
    let mut world = cluster(4);
    // Every request for an offer yields a new hash.
    for invoice in 1..=3_u8 {
        propose_for(&mut world, 1, part(invoice, u64::from(invoice), 1, 1000));
    }
    assert_eq!((held(&world), world.verdict(1, 3)), (2, GAVE_WAY));
    propose_for(&mut world, 1, part(4, 4, 500, 1000));
    assert_eq!((held(&world), world.verdict(1, 1)), (2, GAVE_WAY));
    propose_for(&mut world, 1, part(4, 5, 500, 1000));
    assert_eq!([2, 4, 5].map(|htlc_id| world.verdict(1, htlc_id)), [None, SETTLE, SETTLE]);
    assert!(world.invoice(4).offer_payment.is_some());
    world.pass(60_000);
    assert_eq!(world.verdict(1, 2), GAVE_WAY);
}

#[test]
fn the_least_funded_set_is_displaced_only_on_the_channel_under_pressure() {
    let mut world = cluster(8);
    world.hold(1, part(1, 0, 300, 1000));
    world.hold(1, part(2, 1, 10, 1000));
    world.hold(2, part(2, 2, 10, 1000));
    world.hold(1, part(3, 3, 200, 1000));
    world.hold(1, part(4, 4, 100, 1000));
    assert_eq!(held(&world), 4);
    assert_eq!(Some(world.judge(1, part(5, 5, 10, 1000))), GAVE_WAY);
    world.hold(1, part(5, 6, 50, 1000));
    assert_eq!(
        [world.verdict(1, 1), world.verdict(2, 2)],
        [GAVE_WAY, None],
        "only on the channel under pressure"
    );
    assert_eq!(held(&world), 4);
}

#[test]
fn a_junk_part_does_not_get_its_set_displaced() {
    let mut world = cluster(4);
    world.hold(1, part(1, 0, 500, 1000));
    world.hold(1, part(1, 1, 1, 1000));
    world.hold(1, part(2, 2, 900, 1000));
    assert_eq!([world.verdict(1, 0), world.verdict(1, 1)], [None, GAVE_WAY]);
}

#[test]
fn accepted_sets_are_never_displaced_and_a_completing_part_still_obeys_the_channel_limit() {
    let mut world = cluster(2);
    world.run(Command::Configure(Settings {
        auto_settle: false,
        held_per_channel_max: 3,
        ..Settings::default()
    }));
    world.hold(1, part(1, 0, 1, 1000));
    world.hold(1, part(1, 1, 999, 1000));
    world.hold(1, part(2, 2, 900, 1000));
    assert_eq!((world.state_of(1), held(&world)), (InvoiceState::Accepted, 3));
    assert_eq!(temporary(world.judge(1, part(2, 3, 100, 1000))), TemporaryCause::ChannelFull);
}

#[test]
fn an_undetermined_set_is_never_displaced() {
    let mut world = cluster(2);
    world.hold(1, part(1, 0, 1, 1001));
    world.hold(2, part(1, 5, 400, 1000));
    world.time_ms += 600_000;
    restore(&mut world);
    assert_eq!(Some(world.judge(1, part(2, 1, 900, 1000))), GAVE_WAY);
    world.hold(2, part(1, 5, 400, 1000));
    world.hold(2, part(1, 2, 600, 1000));
    assert_eq!(
        world.propose(2, whole_htlc(1, 3)),
        HtlcReply::Stale,
        "a second payment must not join the complete set"
    );
    assert_eq!((world.state_of(1), world.verdict(1, 0)), (InvoiceState::Open, None));

    let mut replayed = world.clone();
    replayed.hold(1, part(1, 0, 1, 1001));
    assert_eq!(details(replayed.judge(2, whole_htlc(1, 3))), DetailsCause::AlreadyPaid);
    replayed.pass(GAP_GRACE_MS + 1_000);
    assert_eq!([replayed.verdict(1, 0), replayed.verdict(2, 2)], [GAVE_WAY, SETTLE]);

    // The original cluster settled the competing set, so the invoice must not be paid again.
    world.end(1, 0, FinalOutcome::Settled);
    assert_eq!((world.verdict(1, 0), world.fail_of(2, 2)), (SETTLE, DetailsCause::AlreadyPaid));
}

#[test]
fn after_a_restore_parts_replace_the_junk_that_the_original_cluster_failed() {
    let mut world = cluster(483);
    world.hold(1, part(1, 0, 300, 1000));
    world.hold(2, part(1, 1, 400, 1000));
    restore(&mut world);
    world.end(2, 1, FinalOutcome::Settled);
    assert_eq!(world.judge(2, part(1, 2, 300, 1000)), Verdict::Settle);
    assert_eq!(
        world.propose(2, part(1, 3, 300, 1000)),
        HtlcReply::Stale,
        "the junk part is still undetermined"
    );
    world.end(1, 0, FinalOutcome::Failed);
    assert_eq!(world.judge(2, part(1, 3, 300, 1000)), Verdict::Settle);
}

#[test]
fn after_a_restore_a_hold_invoice_does_not_commit_to_an_undetermined_part() {
    let mut world = cluster(483);
    world.add(1, InvoiceKind::Hold, 1000);
    let half = |htlc_id| of_kind(InvoiceKind::Hold, part(1, htlc_id, 500, 1000));
    world.hold(1, half(0));
    restore(&mut world);
    world.hold(2, half(1));
    assert_eq!((world.propose(2, half(2)), world.state_of(1)), (HtlcReply::Stale, InvoiceState::Open));
    world.end(1, 0, FinalOutcome::Failed);
    world.hold(2, half(2));
    assert_eq!(world.state_of(1), InvoiceState::Accepted);
    assert!(world.invoice(1).set.as_ref().unwrap().parts.iter().eq(&[key(2, 1), key(2, 2)]));
}

#[test]
fn a_set_from_before_the_upgrade_follows_the_new_rules() {
    let mut world = MachineHarness::auto(1);
    world.hold(1, part(1, 0, 1, 1001));
    world.run(Command::raise_feature_level());
    world.hold(1, part(1, 1, 500, 1000));
    world.end(1, 0, FinalOutcome::Failed);
    assert_eq!(world.judge(1, part(1, 2, 500, 1000)), Verdict::Settle);
}
