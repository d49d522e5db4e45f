//! Only a cancel or the block deadline fails an accepted hold invoice, and an accepted set keeps its deadline.

use super::*;

const DEADLINE: BlockHeight = EXPIRY - 28;

fn half() -> ProposedHtlc {
    of_kind(InvoiceKind::Hold, part(1, 0, 500, 1000))
}

/// Returns a state in which hold invoice 1 is accepted, with one part at each of two front nodes.
fn accepted_at(level: u16) -> MachineHarness {
    let mut world = MachineHarness::new(2).at_level(level);
    world.add(1, InvoiceKind::Hold, 1000);
    world.hold(1, half());
    world.hold(2, half());
    world
}

fn accepted() -> MachineHarness {
    accepted_at(level::SINCE.commitments)
}

fn settle(world: &mut MachineHarness) -> Reply {
    world.settle_with(1, None, Some(preimage(1)), true)
}

fn set_margin(world: &mut MachineHarness, margin_blocks: BlockHeight) {
    world.run(Command::Configure(Settings { margin_blocks, ..world.state.cluster.settings().clone() }));
}

#[test]
fn an_accepted_hold_invoice_settles_immediately_despite_link_and_channel_failures() {
    let mishaps: [fn(&mut MachineHarness); 7] = [
        |world| world.hold(1, on_chain(half())),
        |world| drop(world.report_with(1, Some(HEIGHT), true, &[7])),
        |world| world.down(1),
        |world| drop(world.up(1, 1, 99)),
        |world| world.next_term(),
        |world| drop(world.end(1, 0, FinalOutcome::FailedByLnd)),
        |world| world.state.begin_anew(),
    ];
    for (number, mishap) in mishaps.into_iter().enumerate() {
        let mut world = accepted();
        mishap(&mut world);
        world.silence(120_000);
        assert_eq!(settle(&mut world), decided(1), "{number}");
        assert_eq!([world.verdict(1, 0), world.verdict(2, 0)], [Some(Verdict::Settle); 2]);
        world.end(1, 0, FinalOutcome::Settled);
        world.end(2, 0, FinalOutcome::Settled);
        assert_eq!((world.state_of(1), world.alarms.len()), (InvoiceState::Settled, 0), "{number}");
    }
}

#[test]
fn an_accepted_hold_invoice_fails_back_on_a_cancel_or_at_the_deadline() {
    let mut world = accepted();
    world.hold(1, on_chain(half()));
    world.blocks(DEADLINE - 1);
    assert_eq!(world.state_of(1), InvoiceState::Accepted);
    world.blocks(DEADLINE);
    assert_eq!((world.state_of(1), world.fail_of(2, 0)), (InvoiceState::Canceled, DetailsCause::Deadline));
    for scope in [CancelScope::Invoice, CancelScope::Set(None)] {
        let mut world = accepted();
        assert_eq!(world.cancel(1, scope), Reply::Done);
        assert_eq!(world.fail_of(2, 0), DetailsCause::Canceled);
    }
}

#[test]
fn a_lost_part_raises_an_alarm_and_the_other_parts_are_still_collected() {
    let mut world = accepted();
    world.end(1, 0, FinalOutcome::Failed);
    assert_eq!(world.alarms, [Alarm::DecidedPartLost(key(1, 0))]);
    assert_eq!(world.last_events(1), [EventKind::HtlcFinal { key: key(1, 0), state: FinalState::Failed }]);
    world.pass(120_000);
    assert_eq!(settle(&mut world), decided(1));
    world.end(2, 0, FinalOutcome::Settled);
    assert_eq!((world.state_of(1), world.find(1).received_msat), (InvoiceState::Partial, Msat(500)));
}

/// LND claims an HTLC on chain by itself if it learned the preimage from another payment.
#[test]
fn parts_claimed_on_chain_before_the_decision_count_as_received() {
    let mut world = accepted();
    world.end(1, 0, FinalOutcome::Settled);
    world.end(2, 0, FinalOutcome::Settled);
    assert_eq!(world.state_of(1), InvoiceState::Accepted);
    assert_eq!(settle(&mut world), decided(1));
    assert_eq!((world.state_of(1), world.find(1).received_msat), (InvoiceState::Settled, Msat(1000)));
}

#[test]
fn removing_a_front_node_marks_only_its_own_part_unconfirmed() {
    let mut world = accepted();
    world.run(Command::RemoveFrontNode { node: node(1), force: true });
    assert_eq!(world.alarms, [Alarm::Unconfirmed(key(1, 0))]);
    assert_eq!(world.run(Command::ResolveHtlc { key: key(1, 0), settled: false }), Reply::Done);
    assert_eq!(settle(&mut world), decided(1));
    world.end(2, 0, FinalOutcome::Settled);
    assert_eq!(world.state_of(1), InvoiceState::Partial);
}

#[test]
fn a_restore_does_not_undo_a_cancel_that_lnd_carried_out() {
    let mut world = accepted();
    world.state.begin_anew();
    world.end(1, 0, FinalOutcome::Failed);
    assert_eq!(world.state_of(1), InvoiceState::Accepted, "the other part may still be held");
    world.end(2, 0, FinalOutcome::Failed);
    assert_eq!(settle(&mut world), rejected(Rejection::WrongState(InvoiceState::Canceled)));
}

#[test]
fn an_incomplete_set_of_a_hold_invoice_fails_when_its_part_goes_on_chain() {
    let mut world = MachineHarness::new(2).at_level(level::SINCE.commitments);
    world.add(1, InvoiceKind::Hold, 1000);
    world.hold(1, half());
    assert_eq!(details(world.judge(1, on_chain(half()))), DetailsCause::OnChain);
}

#[test]
fn an_invoice_created_with_its_preimage_keeps_the_settlement_preconditions() {
    let mut world = MachineHarness::new(2).at_level(level::SINCE.commitments);
    world.add_waiting(1);
    world.hold(1, half());
    world.hold(2, half());
    world.down(2);
    assert_eq!(settle(&mut world), GATE_CLOSED);
    assert_eq!(details(world.judge(1, on_chain(half()))), DetailsCause::OnChain);
}

#[test]
fn raising_the_level_settles_a_hold_invoice_whose_settle_request_was_pending() {
    let mut world = accepted_at(level::SINCE.clients);
    world.down(1);
    assert_eq!(settle(&mut world), GATE_CLOSED);
    world.run(Command::raise_feature_level_to(level::SINCE.commitments));
    assert_eq!((world.state_of(1), world.find(1).preimage), (InvoiceState::Settling, Some(preimage(1))));
}

#[test]
fn the_margin_widens_once_unless_a_cltv_delta_was_small_and_no_deadline_moves() {
    for (cltv_delta, margin) in [(31, 18), (30, 6)] {
        let mut world = accepted_at(level::SINCE.wide_margin);
        let policy = world.state.cluster.front_node(&node(1)).unwrap().policy;
        for policy in [mux_raft::machine::model::FrontNodePolicy { scid: 99, cltv_delta, ..policy }, policy] {
            world.run(Command::PutFrontNode { node: node(1), alias: "alice".into(), policy });
        }
        assert!(world.state.sets().awaits_wide_margin());
        world.run(Command::WidenMargin);
        assert_eq!(
            (
                world.state.cluster.settings().margin_blocks,
                world.state.sets().settle_deadline_height(&hash(1))
            ),
            (margin, Some(DEADLINE))
        );
        set_margin(&mut world, 6);
        world.run(Command::WidenMargin);
        assert_eq!(
            (world.state.sets().awaits_wide_margin(), world.state.sets().narrow_margin()),
            (false, Some(6))
        );
        assert_eq!(State::decode_snapshot(&world.state.encode_snapshot()).unwrap(), world.state);
    }
}

#[test]
fn changing_the_margin_never_advances_the_deadline_of_an_accepted_set() {
    let mut world = accepted();
    for (margin, deadline) in [(144, DEADLINE), (20, DEADLINE), (2, DEADLINE + 4), (100, DEADLINE + 4)] {
        set_margin(&mut world, margin);
        assert_eq!(world.state.sets().settle_deadline_height(&hash(1)), Some(deadline), "margin {margin}");
        assert_eq!(State::decode_snapshot(&world.state.encode_snapshot()).unwrap(), world.state);
    }
    world.hold(1, whole_htlc(2, 1));
    assert_eq!(
        world.state.sets().settle_deadline_height(&hash(2)),
        Some(EXPIRY - 122),
        "a new set has the new margin"
    );
    world.blocks(DEADLINE + 3);
    assert_eq!(world.state_of(1), InvoiceState::Accepted);
    world.blocks(DEADLINE + 4);
    assert_eq!(world.state_of(1), InvoiceState::Canceled);
    assert_eq!(State::decode_snapshot(&world.state.encode_snapshot()).unwrap(), world.state);
}
