//! From level 4 on, a stale or unknown block height delays HTLCs instead of failing them.

use super::*;

/// Advances time while all links keep reporting, but the nodes in `numbers` report no height.
fn blind(world: &mut MachineHarness, numbers: &[u8], ms: LogTimeMs) {
    let end_ms = world.time_ms + ms;
    let fronts: Vec<_> = world.state.cluster.front_nodes().map(|front| front.node.0[0]).collect();
    while world.time_ms < end_ms {
        world.time_ms = end_ms.min(world.time_ms + GAP_MS);
        for number in &fronts {
            let height = world.state.cluster.front_node(&node(*number)).unwrap().tip.map(|tip| tip.height);
            world.report_with(*number, height.filter(|_| !numbers.contains(number)), true, &[]);
        }
        world.run(Command::Tick);
    }
}

/// Returns an HTLC that must be decided below the height `deadline`.
fn due(invoice: u8, htlc_id: u64, deadline: BlockHeight) -> ProposedHtlc {
    let mut proposed = whole_htlc(invoice, htlc_id);
    (proposed.incoming_expiry, proposed.auto_fail_height) = (deadline + 28, deadline + 9);
    proposed.terms.expires_at_ms += 86_400_000;
    proposed
}

#[test]
fn a_stale_height_admits_new_htlcs_but_settling_adds_the_blocks_possibly_mined_since() {
    for (minutes, unseen) in [(2, 6), (34, 6), (35, 7), (100, 20)] {
        let mut world = raised(1);
        blind(&mut world, &[1], 60_000 * minutes);
        assert!(world.state.sets().can_judge(&node(1)));
        assert!(world.state.nodes().healthy_front_nodes().next().is_some(), "payments go on");
        assert_eq!(world.judge(1, due(1, 1, HEIGHT + unseen + 1)), Verdict::Settle, "{minutes} minutes");
        world.hold(1, due(2, 2, HEIGHT + unseen.max(6)));
        assert_eq!(obstacle(&world, 2), Some(ObstacleCause::Deadline), "{minutes} minutes");
        assert_eq!(
            details(world.judge(1, due(3, 3, HEIGHT + 5))),
            DetailsCause::TooSoon,
            "even at the old tip"
        );
        world.report(1, HEIGHT);
        assert_eq!(world.verdict(1, 2), Some(Verdict::Settle), "no block was found after all");
    }
}

#[test]
fn another_nodes_fresh_height_replaces_the_block_estimate_for_a_stale_node() {
    let mut world = raised(2);
    world.report(2, HEIGHT + 1);
    blind(&mut world, &[1], 3_600_000);
    assert_eq!(world.judge(1, due(1, 1, HEIGHT + 7)), Verdict::Settle);
}

/// Node 1 reported a greater height before its chain backend stalled, and node 2's backend is stuck at a lower one.
#[test]
fn a_lower_height_from_a_single_node_does_not_override_a_higher_stale_height() {
    let mut world = raised(2);
    let patient = Settings { auto_settle: false, accept_timeout_ms: 600_000, ..Settings::default() };
    world.run(Command::Configure(patient));
    let height = HEIGHT + 50;
    world.hold(1, due(1, 1, height + 3));
    world.report(1, height);
    blind(&mut world, &[1], 75_000);
    assert_eq!(world.verdict(1, 1), None);
    assert_eq!(obstacle(&world, 1), Some(ObstacleCause::Deadline), "the height never decreases");
    assert_eq!(world.settle(1), GATE_CLOSED);
    blind(&mut world, &[1, 2], 75_000);
    world.hold(2, due(2, 2, height));
    assert_eq!(obstacle(&world, 2), Some(ObstacleCause::Deadline), "node 1's old height counts");
}

#[test]
fn htlcs_of_an_unsynced_node_are_held_unless_another_node_has_a_synced_height() {
    let mut world = raised(2);
    world.report_with(1, Some(HEIGHT - 2_000), false, &[]);
    assert!(world.state.sets().can_judge(&node(1)));
    assert_eq!(world.judge(1, due(1, 1, HEIGHT + 7)), Verdict::Settle, "node 2's height is used");
    world.report_with(2, Some(HEIGHT - 1_000), false, &[]);
    assert!(!world.state.sets().can_judge(&node(1)) && !world.state.sets().can_judge(&node(2)));
    assert_eq!(world.propose(1, whole_htlc(2, 2)), HtlcReply::Stale);
    assert_eq!(world.state.receiving.htlc(&key(1, 2)), None, "nothing is recorded");
    assert!(world.state.receiving.invoice(&hash(2)).is_none());
    assert_eq!(details(world.judge(1, on_chain(whole_htlc(3, 3)))), DetailsCause::OnChain, "needs no height");
    world.report(1, HEIGHT);
    assert_eq!(world.judge(1, whole_htlc(2, 2)), Verdict::Settle);
}

#[test]
fn a_set_held_at_a_node_that_falls_far_behind_is_not_decided() {
    let mut world = raised(1);
    world.run(Command::Configure(Settings { auto_settle: false, ..Settings::default() }));
    world.hold(1, whole_htlc(1, 1));
    world.report_with(1, Some(HEIGHT - 10), false, &[]);
    assert_eq!(obstacle(&world, 1), Some(ObstacleCause::HeightUnknown));
    assert_eq!(world.settle(1), GATE_CLOSED);
    world.report(1, HEIGHT);
    assert_eq!(world.settle(1), decided(1));
}

#[test]
fn htlcs_are_held_until_the_only_node_reports_its_first_height() {
    let mut world = raised(0);
    let policy = FrontNodePolicy { scid: 1, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
    world.run(Command::PutFrontNode { node: node(1), alias: String::new(), policy });
    world.assign(1, 1);
    world.up(1, 1, 1);
    assert!(!world.state.sets().can_judge(&node(1)) && !world.state.sets().can_judge(&node(2)));
    assert_eq!(world.propose(1, whole_htlc(1, 1)), HtlcReply::Stale);
    world.report(1, HEIGHT);
    assert_eq!(world.judge(1, whole_htlc(1, 1)), Verdict::Settle);
}

#[test]
fn htlcs_of_a_node_with_an_implausible_height_are_checked_against_the_other_nodes() {
    for height in [HEIGHT - 100, HEIGHT + 10_000] {
        let mut world = raised(3);
        world.hold(1, part(1, 0, 500, 1000));
        world.report(1, height);
        assert!(world.state.cluster.front_node(&node(1)).unwrap().height_flagged);
        assert_eq!(world.verdict(1, 0), None, "a flagged node's height does not fail its HTLCs");
        assert_eq!(world.judge(1, part(1, 1, 500, 1000)), Verdict::Settle);
        assert_eq!(world.judge(1, due(2, 2, HEIGHT + 7)), Verdict::Settle);
        assert_eq!(details(world.judge(1, due(3, 3, HEIGHT + 5))), DetailsCause::TooSoon);
    }
}

#[test]
fn an_implausible_height_stays_ignored_after_its_node_stops_reporting() {
    let mut world = raised(3);
    world.add(1, InvoiceKind::Hold, 1000);
    world.hold(1, of_kind(InvoiceKind::Hold, due(1, 1, HEIGHT + 50)));
    world.report(1, HEIGHT + 10_000);
    for silent in [&[1][..], &[1, 2, 3]] {
        blind(&mut world, silent, 120_000);
        assert_eq!(world.verdict(1, 1), None, "a flagged node's height does not fail its HTLCs");
    }
    blind(&mut world, &[1], 5_000);
    assert_eq!(
        world.state.nodes().height_for(&node(1)),
        Some(HEIGHT),
        "a flagged node's height does not trigger a force-close"
    );
    world.report(1, HEIGHT + 1);
    assert!(!world.state.cluster.front_node(&node(1)).unwrap().height_flagged);
}

#[test]
fn a_set_fails_at_its_deadline_only_on_an_actual_height_not_an_estimated_or_disputed_one() {
    let deadline = HEIGHT + 50;
    let held = |nodes| {
        let mut world = raised(nodes);
        world.add_waiting(1);
        world.hold(1, of_kind(InvoiceKind::Hold, due(1, 1, deadline)));
        world
    };
    let mut world = held(1);
    // In ten hours, more than a hundred blocks may have been mined.
    blind(&mut world, &[1], 36_000_000);
    assert_eq!(world.verdict(1, 1), None);
    assert_eq!(obstacle(&world, 1), Some(ObstacleCause::Deadline));
    world.report(1, deadline);
    assert_eq!(world.fail_of(1, 1), DetailsCause::Deadline);

    let mut world = held(2);
    world.report(2, deadline);
    assert_eq!(world.verdict(1, 1), None, "one of two conflicting heights fails no set");
    assert_eq!(obstacle(&world, 1), Some(ObstacleCause::Deadline), "nor can the set settle");
    blind(&mut world, &[1], 120_000);
    assert_eq!(world.fail_of(1, 1), DetailsCause::Deadline, "a stale height is ignored");

    let mut world = held(2);
    world.report(1, deadline);
    assert_eq!(world.fail_of(1, 1), DetailsCause::Deadline, "the HTLC's own node is at the deadline");
}

#[test]
fn below_level_4_htlcs_fail_as_temporary_without_a_synced_height() {
    let mut world = MachineHarness::auto(1);
    world.report_with(1, Some(HEIGHT), false, &[]);
    assert!(!world.state.sets().can_judge(&node(1)));
    assert_eq!(temporary(world.judge(1, whole_htlc(1, 1))), TemporaryCause::NoHeight);
    world.report(1, HEIGHT);
    assert!(world.state.sets().can_judge(&node(1)));
}

#[test]
fn an_implausible_height_stays_ignored_after_a_contradicting_node_stops_reporting() {
    let mut world = raised(3);
    world.report(1, HEIGHT + 10_000);
    blind(&mut world, &[2], 75_000);
    assert_eq!(world.state.nodes().height_for(&node(3)), Some(HEIGHT), "the flagged height is ignored");
    assert_eq!(world.judge(3, due(1, 1, HEIGHT + 50)), Verdict::Settle, "payments go on");
}

#[test]
fn an_implausible_height_stays_ignored_after_all_nodes_stop_reporting() {
    let mut world = raised(3);
    world.report(1, HEIGHT + 10_000);
    blind(&mut world, &[1, 2, 3], 75_000);
    assert_ne!(world.state.nodes().height_for(&node(1)), Some(HEIGHT + 10_000));
}
