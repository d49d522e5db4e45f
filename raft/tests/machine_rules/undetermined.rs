//! From level 4 on, an HTLC whose outcome is unknown after a restore blocks only its own set, because LND may list an
//! HTLC and never replay it.

use super::*;
use mux_raft::machine::restore::status::DifferenceKind;

/// Returns a state that was restored half an hour after its backup, with HTLC 1 of invoice 1 undetermined indefinitely.
fn with_doubt(mut before: impl FnMut(&mut MachineHarness)) -> MachineHarness {
    let mut world = raised(2);
    world.hold(1, part(1, 1, 400, 1000));
    before(&mut world);
    restore(&mut world);
    connect(&mut world, 1);
    connect(&mut world, 2);
    world
}

#[test]
fn an_undetermined_htlc_that_lnd_never_replays_blocks_only_its_own_set() {
    let mut world = with_doubt(|world| world.hold(2, part(3, 1, 400, 1000)));
    assert_eq!(world.judge(1, whole_htlc(2, 2)), Verdict::Settle);
    world.hold(2, part(1, 2, 600, 1000));
    let report = world.state.sets().gate_report(&hash(1)).unwrap();
    assert_eq!(report.obstacles[0].cause, ObstacleCause::Reconciling);
    let cancel = world.cancel(1, CancelScope::Invoice);
    assert!(matches!(cancel, Reply::Rejected(Rejection::Invalid(_))), "another part may have been settled");
    world.hold(2, part(3, 1, 400, 1000));
    world.pass(9_000);
    assert_eq!(world.verdict(2, 1), None, "the set may still be completed");
    world.pass(60_000);
    assert_eq!(world.verdict(2, 1), Some(Verdict::Fail(FailReason::MppTimeout)));
    world.pass(120_000);
    assert_eq!((world.verdict(1, 1), world.verdict(2, 2)), (None, None), "the undetermined set waits");
    // LND reports the HTLC's resolution at its expiry at the latest.
    world.end(1, 1, FinalOutcome::Failed);
    world.pass(70_000);
    assert_eq!(world.verdict(2, 2), Some(Verdict::Fail(FailReason::MppTimeout)));
}

/// The original cluster had decided to settle the whole set, but neither LND had received its response yet.
#[test]
fn a_restored_set_does_not_time_out_until_all_front_nodes_have_reconnected() {
    let mut world = raised(2);
    world.hold(1, part(1, 1, 400, 1000));
    restore(&mut world);
    connect(&mut world, 1);
    world.hold(1, part(1, 1, 400, 1000));
    world.pass(120_000);
    assert_eq!(world.verdict(1, 1), None, "node 2 may have the rest");
    connect(&mut world, 2);
    assert_eq!(world.judge(2, part(1, 2, 600, 1000)), Verdict::Settle);
    assert_eq!(world.verdict(1, 1), Some(Verdict::Settle));
}

#[test]
fn a_part_that_went_on_chain_while_its_set_was_undetermined_fails_when_the_wait_ends() {
    let mut world = with_doubt(|world| {
        world.hold(2, part(3, 1, 400, 1000));
        world.hold(2, part(3, 2, 400, 1000));
    });
    world.propose(2, on_chain(part(3, 1, 400, 1000)));
    assert_eq!(world.verdict(2, 1), None);
    world.propose(2, part(3, 2, 400, 1000));
    assert_eq!(world.fail_of(2, 1), DetailsCause::OnChain);
    assert_eq!(world.verdict(2, 2), None);
    assert!(world.state.restore.is_reconciling());
}

/// The original cluster had settled the HTLC, but LND's peer had not signed yet, so the channel still listed it.
#[test]
fn lnd_settling_a_replayed_part_of_a_restored_set_proves_the_decision() {
    let mut world = with_doubt(|world| world.hold(2, part(1, 1, 300, 1000)));
    world.hold(1, part(1, 1, 400, 1000));
    world.hold(2, part(1, 1, 300, 1000));
    assert!(!world.state.restore.is_reconciling());
    world.end(1, 1, FinalOutcome::Settled);
    assert_eq!(world.verdict(2, 1), Some(Verdict::Settle), "the preimage is revealed");
    assert_eq!(world.state.restore.restored().unwrap().differences[0].kind, DifferenceKind::SettledSince);
    assert!(world.alarms.is_empty());
    // The original cluster cannot have decided a set that began after the restore.
    world.hold(1, part(2, 2, 400, 1000));
    world.hold(2, part(2, 2, 300, 1000));
    world.end(1, 2, FinalOutcome::Settled);
    assert_eq!((world.alarms.len(), world.verdict(2, 2)), (1, None));
}

#[test]
fn raising_the_level_unblocks_sets_that_are_not_undetermined() {
    let mut world = MachineHarness::auto(2).at_level(3);
    world.hold(1, part(1, 1, 400, 1000));
    world.state.begin_anew();
    world.term += 1;
    world.next_term();
    connect(&mut world, 2);
    world.hold(2, whole_htlc(2, 1));
    world.pass(200_000);
    assert_eq!(world.verdict(2, 1), None, "below level 4, any undetermined HTLC blocks all sets");
    world.run(Command::raise_feature_level());
    assert_eq!(world.verdict(2, 1), Some(Verdict::Settle));
    assert_eq!(world.verdict(1, 1), None);
}
