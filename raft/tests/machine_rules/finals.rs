//! Final resolutions of HTLCs.

use super::*;

/// Returns a state with a decided set of 400 msat at node 1 and 600 msat at node 2.
fn settling() -> MachineHarness {
    let mut world = MachineHarness::auto(2);
    world.hold(1, part(1, 0, 400, 1000));
    world.judge(2, part(1, 0, 600, 1000));
    world
}

/// Returns a state with an accepted set of 400 msat at node 1 and 600 msat at node 2.
fn accepted() -> MachineHarness {
    let mut world = MachineHarness::new(2);
    world.hold(1, part(1, 0, 400, 1000));
    world.hold(2, part(1, 0, 600, 1000));
    world
}

const FAILED_BY_LND: Option<Verdict> =
    Some(Verdict::Fail(FailReason::Temporary { cause: TemporaryCause::FailedByLnd }));

#[test]
fn a_lost_decided_part_makes_the_invoice_partial() {
    let mut world = settling();
    world.end(1, 0, FinalOutcome::Settled);
    world.end(2, 0, FinalOutcome::Failed);
    let invoice = world.invoice(1);
    assert_eq!((invoice.state, invoice.settle_index), (InvoiceState::Partial, 1));
    assert_eq!(invoice.received_msat, Msat(400));
    assert_eq!(world.verdict(2, 0), Some(Verdict::Settle), "the decision is unchanged");
    assert_eq!(world.alarms, [Alarm::DecidedPartLost(key(2, 0))]);
    assert_eq!(world.last_events(1), [EventKind::Partial { received_msat: Msat(400) }]);
    assert_eq!(details(world.judge(1, part(1, 9, 1000, 1000))), DetailsCause::AlreadyPaid);
}

#[test]
fn a_lost_part_makes_it_partial_even_if_the_rest_covers_the_amount() {
    let mut world = MachineHarness::auto(2);
    world.hold(1, part(1, 0, 999, 1000));
    world.judge(2, part(1, 0, 1001, 1000));
    world.end(2, 0, FinalOutcome::Settled);
    world.end(1, 0, FinalOutcome::Failed);
    assert_eq!(world.state_of(1), InvoiceState::Partial);
    assert_eq!(world.invoice(1).received_msat, Msat(1001));
}

#[test]
fn a_repeated_final_resolution_is_counted_once_and_a_contradicting_one_raises_an_alarm() {
    let mut world = settling();
    world.end(1, 0, FinalOutcome::Settled);
    let sequence = world.state.receiving.event_sequence();
    world.end(1, 0, FinalOutcome::Settled);
    world.end(1, 0, FinalOutcome::Unconfirmed);
    assert_eq!(world.invoice(1).received_msat, Msat(400));
    assert_eq!(world.state.receiving.event_sequence(), sequence);
    world.end(1, 0, FinalOutcome::Failed);
    assert_eq!(world.alarms, [Alarm::ContradictingFinal(key(1, 0))]);
    assert_eq!(world.state.receiving.htlc(&key(1, 0)).unwrap().final_state, FinalState::Settled);
}

#[test]
fn an_undecided_part_that_lnd_failed_leaves_its_set() {
    for outcome in [FinalOutcome::FailedByLnd, FinalOutcome::Failed, FinalOutcome::Unconfirmed] {
        let mut world = accepted();
        world.end(1, 0, outcome);
        let invoice = world.invoice(1);
        let set = invoice.set.as_ref().unwrap();
        assert_eq!((invoice.state, set.sum_msat, set.id), (InvoiceState::Open, Msat(600), None));
        assert_eq!(world.verdict(1, 0), FAILED_BY_LND);
        assert_eq!(world.verdict(2, 0), None);
        assert_eq!(world.settle(1), rejected(Rejection::WrongState(InvoiceState::Open)));
        world.hold(1, part(1, 1, 400, 1000));
        assert_eq!(world.settle(1), decided(1), "another part completes it");
        assert_eq!(world.verdict(1, 0), FAILED_BY_LND);
    }
}

#[test]
fn a_set_that_loses_its_last_part_is_removed_and_the_invoice_reopens() {
    let mut world = MachineHarness::new(1);
    world.hold(1, whole_htlc(1, 0));
    world.end(1, 0, FinalOutcome::FailedByLnd);
    let invoice = world.invoice(1);
    assert_eq!((invoice.state, &invoice.set, invoice.attempt), (InvoiceState::Open, &None, 1));
    world.hold(1, whole_htlc(1, 1));
    assert_eq!(world.invoice(1).attempt, 2);
}

#[test]
fn losing_a_part_discards_the_pending_settle_request() {
    let mut world = accepted();
    world.down(1);
    assert_eq!(world.settle_with(1, None, None, true), GATE_CLOSED);
    world.up(1, 1, 50);
    world.end(1, 0, FinalOutcome::FailedByLnd);
    world.report_all();
    world.hold(1, part(1, 1, 400, 1000));
    assert_eq!(world.state_of(1), InvoiceState::Accepted, "the request was for the old set");
}

#[test]
fn a_set_that_stays_complete_after_losing_a_part_is_accepted_under_a_new_id() {
    let mut world = MachineHarness::new(1);
    world.hold(1, part(1, 0, 5, 1000));
    world.hold(1, part(1, 1, 1000, 1000));
    let former = world.invoice(1).set.as_ref().unwrap().id;
    world.end(1, 0, FinalOutcome::FailedByLnd);
    assert_eq!(world.state_of(1), InvoiceState::Accepted);
    assert_ne!(world.invoice(1).set.as_ref().unwrap().id, former);
    assert_eq!(world.settle_with(1, former, None, false), rejected(Rejection::UnknownSet(hash(1))));
    assert_eq!(world.settle(1), decided(1));
}

#[test]
fn an_accepted_set_of_an_expired_invoice_that_loses_a_part_expires() {
    let mut world = MachineHarness::new(1);
    world.add(1, InvoiceKind::Hold, 1000);
    world.hold(1, of_kind(InvoiceKind::Hold, part(1, 0, 400, 1000)));
    world.hold(1, of_kind(InvoiceKind::Hold, part(1, 1, 600, 1000)));
    world.pass(3_600_000);
    assert_eq!(world.state_of(1), InvoiceState::Accepted);
    world.end(1, 0, FinalOutcome::FailedByLnd);
    assert_eq!(world.state_of(1), InvoiceState::Expired);
    assert_ne!(world.verdict(1, 1), None);
}

#[test]
fn a_decided_htlc_that_lnd_failed_keeps_its_decision_and_can_still_settle_on_chain() {
    let mut world = settling();
    world.end(1, 0, FinalOutcome::FailedByLnd);
    assert!(world.state.receiving.htlc(&key(1, 0)).unwrap().gone);
    assert_eq!(world.state_of(1), InvoiceState::Settling);
    assert_eq!(world.judge(1, on_chain(part(1, 0, 400, 1000))), Verdict::Settle);
    world.end(1, 0, FinalOutcome::Settled);
    world.end(2, 0, FinalOutcome::Settled);
    assert_eq!(world.state_of(1), InvoiceState::Settled);
}

#[test]
fn an_htlc_settled_without_a_decision_raises_an_alarm_is_retained_and_is_not_credited() {
    let mut world = accepted();
    world.end(1, 0, FinalOutcome::Settled);
    assert_eq!(world.alarms, [Alarm::SettledWithoutDecision(key(1, 0))]);
    assert_eq!(world.verdict(1, 0), FAILED_BY_LND);
    assert_eq!(world.state_of(1), InvoiceState::Open);
    assert_eq!(world.invoice(1).received_msat, Msat::ZERO);
    world.cancel(1, CancelScope::Invoice);
    world.end(2, 0, FinalOutcome::Settled);
    assert_eq!(world.alarms.len(), 2);
    world.end(2, 0, FinalOutcome::Settled);
    assert_eq!(world.alarms.len(), 2, "the alarm is raised only once");
    world.up(1, 1, 50);
    world.blocks(EXPIRY + 1000);
    let keys: Vec<_> = world.state.receiving.unexpected_settles().map(|htlc| htlc.key).collect();
    assert_eq!(keys, [key(1, 0), key(2, 0)], "never pruned");
}

#[test]
fn final_resolutions_of_unknown_htlcs_are_listed_in_the_reply() {
    let mut world = settling();
    let finals = vec![
        HtlcFinal { chan_id: 7, htlc_id: 0, outcome: FinalOutcome::Settled },
        HtlcFinal { chan_id: 7, htlc_id: 99, outcome: FinalOutcome::Settled },
    ];
    let reply = world.run(Command::HtlcFinals { node: node(1), finals });
    assert_eq!(reply, Reply::UnknownHtlcs(vec![(7, 99)]));
    assert_eq!(world.invoice(1).received_msat, Msat(400));
}

#[test]
fn an_operator_can_resolve_an_htlc_only_once_it_is_unconfirmed() {
    let mut world = settling();
    let resolve = |settled| Command::ResolveHtlc { key: key(1, 0), settled };
    let refused = |reply| matches!(reply, Reply::Rejected(Rejection::Htlc(..)));
    assert!(refused(world.run(Command::ResolveHtlc { key: key(1, 9), settled: true })));
    assert!(refused(world.run(resolve(true))), "LND may still report the outcome");
    world.end(1, 0, FinalOutcome::Unconfirmed);
    assert_eq!(world.alarms, [Alarm::Unconfirmed(key(1, 0))]);
    assert_eq!(world.state_of(1), InvoiceState::Settling);
    assert_eq!(world.run(resolve(true)), Reply::Done);
    assert_eq!(world.run(resolve(true)), Reply::Done);
    assert!(refused(world.run(resolve(false))));
    world.end(2, 0, FinalOutcome::Settled);
    assert_eq!(world.state_of(1), InvoiceState::Settled);
    assert_eq!(world.invoice(1).received_msat, Msat(1000));
}

#[test]
fn a_late_settle_report_from_lnd_resolves_an_unconfirmed_htlc() {
    let mut world = settling();
    world.end(1, 0, FinalOutcome::Unconfirmed);
    world.end(1, 0, FinalOutcome::Settled);
    world.end(2, 0, FinalOutcome::Settled);
    assert_eq!(world.state_of(1), InvoiceState::Settled);
}

#[test]
fn a_decided_htlc_becomes_unconfirmed_more_than_144_blocks_after_its_expiry() {
    let mut world = settling();
    world.blocks(EXPIRY + 144);
    assert_eq!(world.state.receiving.htlc(&key(1, 0)).unwrap().final_state, FinalState::Open);
    world.blocks(EXPIRY + 145);
    assert_eq!(world.state.receiving.htlc(&key(1, 0)).unwrap().final_state, FinalState::Unconfirmed);
    assert_eq!(world.alarms, [Alarm::Unconfirmed(key(1, 0)), Alarm::Unconfirmed(key(2, 0))]);
    assert_eq!(world.state.receiving.unresolved_htlcs(&node(1)).count(), 1);
    world.run(Command::ResolveHtlc { key: key(1, 0), settled: false });
    world.run(Command::ResolveHtlc { key: key(2, 0), settled: true });
    assert_eq!((world.state_of(1), world.invoice(1).received_msat), (InvoiceState::Partial, Msat(600)));
}

#[test]
fn a_part_reported_failed_before_the_session_is_confirmed_is_not_settled() {
    let mut world = MachineHarness::auto(2);
    world.hold(1, part(1, 0, 400, 1000));
    world.silence(4000);
    world.hold(2, part(1, 0, 600, 1000));
    assert_eq!(world.state_of(1), InvoiceState::Accepted);
    // No quorum for 60 blocks; the stream survived, but LND failed the part when its peer reconnected.
    world.time_ms += 36_000;
    world.next_term();
    world.end(1, 0, FinalOutcome::FailedByLnd);
    world.blocks(HEIGHT + 60);
    assert_eq!((world.state_of(1), world.verdict(1, 0)), (InvoiceState::Open, FAILED_BY_LND));
    world.pass(60_000);
    assert_eq!(world.verdict(2, 0), Some(Verdict::Fail(FailReason::MppTimeout)));
}
