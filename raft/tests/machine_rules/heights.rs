//! The block height that the cluster uses when front nodes disagree.

use super::*;

fn flagged(world: &MachineHarness) -> Vec<u8> {
    world
        .state
        .cluster
        .front_nodes()
        .filter(|front| front.height_flagged)
        .map(|front| front.node.0[0])
        .collect()
}

fn healthy(world: &MachineHarness) -> Vec<u8> {
    world.state.nodes().healthy_front_nodes().map(|front| front.node.0[0]).collect()
}

#[test]
fn a_node_that_reports_a_height_10_000_blocks_too_high_fails_only_its_own_htlcs() {
    let mut world = MachineHarness::auto(3);
    world.hold(3, part(1, 0, 500, 1000));
    world.hold(1, part(2, 0, 500, 1000));
    world.report(3, HEIGHT + 10_000);
    assert_eq!((flagged(&world), healthy(&world)), (vec![3], vec![1, 2]));
    assert_eq!(world.state.nodes().height_for(&node(1)), Some(HEIGHT));
    assert_eq!(
        world.fail_of(3, 0),
        DetailsCause::Deadline,
        "the node's LND fails the HTLC at its own height anyway"
    );
    assert_eq!(world.verdict(1, 0), None);
    assert_eq!(temporary(world.judge(3, whole_htlc(3, 1))), TemporaryCause::NoHeight);
    assert_eq!(world.judge(2, part(2, 0, 500, 1000)), Verdict::Settle);
    world.report(3, HEIGHT);
    assert_eq!(flagged(&world), Vec::<u8>::new());
    assert_eq!(world.judge(3, whole_htlc(3, 2)), Verdict::Settle);
}

#[test]
fn an_implausibly_high_height_does_not_prune_failed_htlcs() {
    let mut world = MachineHarness::auto(3);
    world.hold(3, part(1, 0, 500, 1000));
    world.report(3, HEIGHT + 10_000);
    world.pass(60_000);
    world.report(3, HEIGHT);
    assert_eq!(details(world.judge(3, part(1, 0, 500, 1000))), DetailsCause::Deadline);
}

#[test]
fn htlcs_of_a_stalled_node_are_checked_against_the_height_of_the_other_nodes() {
    let mut world = MachineHarness::auto(3);
    world.hold(3, part(1, 0, 500, 1000));
    for height in [HEIGHT + 6, HEIGHT + 7] {
        world.report(1, height);
        world.report(2, height);
        assert_eq!(world.state.nodes().height_for(&node(3)), Some(height));
        assert_eq!(flagged(&world).is_empty(), height == HEIGHT + 6);
    }
    assert_eq!(temporary(world.judge(3, whole_htlc(2, 1))), TemporaryCause::NoHeight);
    let mut later = part(1, 0, 500, 1000);
    later.outgoing_expiry += 7;
    world.hold(1, later);
    assert_eq!(world.state_of(1), InvoiceState::Accepted, "no decision on a part behind a frozen node");
    world.report(1, EXPIRY - 28);
    world.report(2, EXPIRY - 28);
    assert_eq!(world.fail_of(3, 0), DetailsCause::Deadline);
}

#[test]
fn the_higher_height_applies_when_two_nodes_disagree() {
    let mut world = MachineHarness::auto(2);
    world.report(2, HEIGHT + 100);
    assert_eq!(flagged(&world), Vec::<u8>::new());
    assert_eq!(world.state.nodes().height_for(&node(1)), Some(HEIGHT + 100));
    assert_eq!(details(world.judge(1, whole_htlc(1, 0))), DetailsCause::TooSoon);
}

#[test]
fn the_median_of_an_even_number_of_heights_is_the_upper_middle_value() {
    let mut world = MachineHarness::new(4);
    world.report(3, HEIGHT + 2);
    world.report(4, HEIGHT + 2);
    assert_eq!(world.state.nodes().height_for(&node(1)), Some(HEIGHT + 2));
}

#[test]
fn a_height_may_drop_in_a_reorganisation() {
    let mut world = MachineHarness::new(1);
    world.report(1, HEIGHT + 2);
    world.report(1, HEIGHT + 1);
    assert_eq!(world.state.nodes().height_for(&node(1)), Some(HEIGHT + 1));
}

#[test]
fn stale_and_unsynced_tips_are_not_in_the_median() {
    let mut world = MachineHarness::new(3);
    world.report(1, HEIGHT + 3);
    world.report(2, HEIGHT + 3);
    assert_eq!(world.state.nodes().height_for(&node(3)), Some(HEIGHT + 3));
    world.report_with(1, Some(HEIGHT + 3), false, &[]);
    world.report_with(2, Some(HEIGHT + 3), false, &[]);
    assert_eq!(world.state.nodes().height_for(&node(3)), Some(HEIGHT));
    assert_eq!(healthy(&world), [3]);
    for _ in 0..61 {
        world.silence(1000);
        world.report(3, HEIGHT);
    }
    assert_eq!(world.state.nodes().height_for(&node(1)), Some(HEIGHT + 3), "its last height still counts");
}

#[test]
fn a_reported_height_becomes_stale_after_a_minute_of_log_time() {
    let mut world = MachineHarness::new(2);
    world.report(2, HEIGHT + 3);
    for _ in 0..60 {
        world.silence(1000);
        world.report(1, HEIGHT);
    }
    assert_eq!(world.state.nodes().height_for(&node(1)), Some(HEIGHT + 3));
    world.silence(1000);
    assert_eq!(world.state.nodes().height_for(&node(1)), Some(HEIGHT));
    assert_eq!(world.state.nodes().height_for(&NodePubkey([9; 33])), None);
}
