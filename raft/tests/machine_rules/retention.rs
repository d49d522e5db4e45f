//! Which HTLC records and tombstones are pruned, and which must be kept.

use super::*;

/// Returns a state with a canceled set at node 1, whose HTLC is not final.
fn failed() -> MachineHarness {
    let mut world = MachineHarness::new(1);
    world.hold(1, whole_htlc(1, 0));
    world.cancel(1, CancelScope::Set(None));
    world
}

#[test]
fn a_failed_htlc_is_kept_until_six_blocks_after_its_expiry() {
    let mut world = failed();
    world.up(1, 1, 50);
    world.blocks(EXPIRY + 6);
    assert_eq!(world.fail_of(1, 0), DetailsCause::Canceled);
    world.blocks(EXPIRY + 7);
    assert_eq!(world.state.receiving.htlc(&key(1, 0)), None);
    assert_eq!(details(world.judge(1, whole_htlc(1, 0))), DetailsCause::TooSoon, "the HTLC still fails");
}

#[test]
fn a_final_failed_htlc_is_kept_until_its_session_ends() {
    let mut world = failed();
    world.end(1, 0, FinalOutcome::Failed);
    assert_eq!(details(world.judge(1, whole_htlc(1, 0))), DetailsCause::Canceled, "a delayed repeat");
    world.down(1);
    assert_eq!(world.state.receiving.htlc(&key(1, 0)), None);
    assert_eq!(world.propose_in(1, 1, vec![whole_htlc(1, 0)]), [HtlcReply::Stale]);
}

#[test]
fn an_unresolved_failed_htlc_is_kept_after_its_session_ends() {
    let mut world = failed();
    world.down(1);
    world.up(1, 1, 50);
    assert_eq!(world.fail_of(1, 0), DetailsCause::Canceled);
    world.end(1, 0, FinalOutcome::Failed);
    assert_eq!(world.state.receiving.htlc(&key(1, 0)), None, "its session was over");
}

#[test]
fn a_settled_htlc_is_kept_long_after_its_expiry() {
    let mut world = MachineHarness::auto(1);
    world.judge(1, whole_htlc(1, 0));
    world.end(1, 0, FinalOutcome::Settled);
    world.up(1, 1, 50);
    world.blocks(EXPIRY + 100_000);
    world.pass(20_000_000);
    assert_eq!(world.verdict(1, 0), Some(Verdict::Settle));
}

#[test]
fn a_tombstone_outlives_its_invoice() {
    let mut world = MachineHarness::new(1);
    let scope = CancelScope::Unseen { terms: terms(InvoiceKind::Stateless, 1000), secret: secret(1) };
    world.cancel(1, scope);
    world.pass(3_600_000);
    assert_eq!(details(world.judge(1, whole_htlc(1, 0))), DetailsCause::Canceled);
    world.pass(3_600_000);
    assert!(world.state.receiving.invoice(&hash(1)).is_none());
    assert_eq!(details(world.judge(1, whole_htlc(1, 1))), DetailsCause::Expired, "the HTLC still fails");
}

#[test]
fn unresolved_htlcs_lists_every_htlc_without_a_final_resolution() {
    let mut world = failed();
    world.hold(1, whole_htlc(2, 1));
    world.hold(1, whole_htlc(3, 2));
    world.settle(3);
    let unresolved = |world: &MachineHarness| -> Vec<u64> {
        world.state.receiving.unresolved_htlcs(&node(1)).map(|htlc| htlc.key.htlc_id).collect()
    };
    assert_eq!(unresolved(&world), [0, 1, 2]);
    world.end(1, 2, FinalOutcome::Settled);
    world.end(1, 0, FinalOutcome::Failed);
    assert_eq!(unresolved(&world), [1]);
}
