//! The HTLCs that a link has refused without proposing them.

use super::*;
use mux_raft::machine::CHANNEL_SLOTS_MAX;
use mux_raft::machine::receiving::refusals::{REFUSALS_PER_ENTRY_MAX, RefusedHtlc};

const REFUSED: Verdict = Verdict::Fail(FailReason::MppTimeout);

fn report(session: SessionId, refusals: Vec<RefusedHtlc>) -> Command {
    let mut extension = mux_raft::machine::command::CommandExtension::default();
    extension.refusals = refusals;
    Command::LinkReport { node: node(1), session, tip: None, inactive_channels: Vec::new() }
        .with_extension(extension)
}

fn refused(htlc_id: u64) -> RefusedHtlc {
    RefusedHtlc { chan_id: 7, htlc_id, incoming_expiry: EXPIRY }
}

pub(crate) fn refuse(world: &mut MachineHarness, htlc_id: u64) {
    let session = world.session(1);
    assert_eq!(world.run(report(session, vec![refused(htlc_id)])), Reply::Done);
}

#[test]
fn a_refused_htlc_is_failed_in_a_later_session_and_other_htlcs_are_not() {
    let mut world = raised(2);
    refuse(&mut world, 5);
    world.state = State::decode_snapshot(&world.state.for_snapshot().encode_snapshot()).unwrap();
    connect(&mut world, 1);
    assert_eq!(world.judge(1, whole_htlc(1, 5)), REFUSED);
    assert_eq!(world.judge(1, whole_htlc(1, 4)), Verdict::Settle);
    assert_eq!(world.judge(2, whole_htlc(2, 5)), Verdict::Settle);
}

#[test]
fn a_refusal_survives_a_restore() {
    let mut world = raised(1);
    refuse(&mut world, 5);
    restore(&mut world);
    connect(&mut world, 1);
    assert_eq!(world.judge(1, whole_htlc(1, 5)), REFUSED);
}

#[test]
fn a_refusal_changes_no_recorded_htlc_and_needs_the_current_session() {
    let mut world = raised(1);
    world.hold(1, part(1, 1, 500, 1000));
    refuse(&mut world, 1);
    world.hold(1, part(1, 1, 500, 1000));
    assert_eq!(world.run(report(0, vec![refused(2)])), rejected(Rejection::StaleSession));
    assert_eq!(world.judge(1, part(1, 2, 500, 1000)), Verdict::Settle);
    assert_eq!(world.verdict(1, 1), Some(Verdict::Settle));
}

#[test]
fn a_flood_of_refusals_takes_bounded_space_and_is_kept_until_it_has_expired() {
    let mut world = raised(1);
    let mut sizes = Vec::new();
    for first in [1_000, 2_000] {
        (first..=first + u64::from(CHANNEL_SLOTS_MAX)).for_each(|htlc_id| refuse(&mut world, htlc_id));
        sizes.push(world.state.encode_snapshot().len());
    }
    assert_eq!(sizes[0], sizes[1]);
    for (height, is_kept) in [(EXPIRY + FAIL_KEPT_BLOCKS, true), (EXPIRY + FAIL_KEPT_BLOCKS + 1, false)] {
        world.blocks(height);
        let is_refused = |htlc_id| world.clone().judge(1, whole_htlc(1, htlc_id)) == REFUSED;
        assert_eq!([1_000, 2_000, 2_001].map(is_refused), [is_kept; 3]);
    }
    refuse(&mut world, 3_000);
    world.pass(1_000);
    assert!(
        world.state.receiving.is_refused(&key(1, 3_000)),
        "the link must see the refusal of an expired HTLC"
    );
}

#[test]
fn a_flood_of_refusals_fails_no_part_of_a_payment_that_lnd_shows_as_settled() {
    let mut world = raised(2);
    world.hold(2, part(1, 1, 400, 1000));
    restore(&mut world);
    (1..=2).for_each(|number| connect(&mut world, number));
    (10..500).for_each(|htlc_id| refuse(&mut world, htlc_id));
    world.end(2, 1, FinalOutcome::Settled);
    assert_eq!(world.judge(1, part(1, 2, 600, 1000)), Verdict::Settle);
}

#[test]
fn a_removed_node_keeps_its_refusals_until_they_have_expired() {
    let mut world = raised(2);
    refuse(&mut world, 5);
    assert_eq!(world.run(Command::RemoveFrontNode { node: node(1), force: false }), Reply::Done);
    for (height, is_kept) in [(EXPIRY + FAIL_KEPT_BLOCKS, true), (EXPIRY + FAIL_KEPT_BLOCKS + 1, false)] {
        world.blocks(height);
        assert_eq!(world.state.receiving.is_refused(&key(1, 5)), is_kept);
    }
}

#[test]
fn a_report_with_the_most_refusals_fits_into_an_entry() {
    let largest = RefusedHtlc { chan_id: u64::MAX, htlc_id: u64::MAX, incoming_expiry: u32::MAX };
    let command = report(1, vec![largest; REFUSALS_PER_ENTRY_MAX]);
    assert_eq!(command.level(), level::SINCE.refusals);
    assert!(postcard::to_vec(&command).unwrap().len() < 3_500, "half is left for the inactive channels");
}
