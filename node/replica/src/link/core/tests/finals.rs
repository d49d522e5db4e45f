//! Tests of how final resolutions reach the Raft log, and of what happens when they are missing or late.

use super::*;
use mux_raft::machine::command::FinalOutcome;
use mux_raft::machine::model::FinalState;
use muxd_lightning::htlc::{HtlcEvent, HtlcEventKind};

pub(super) fn event(index: u64, kind: HtlcEventKind) -> HtlcEvent {
    HtlcEvent { id: htlc(index), kind }
}

pub(super) fn forward_fail(index: u64) -> HtlcEvent {
    event(index, HtlcEventKind::ForwardFailed)
}

pub(super) fn final_event(index: u64, settled: bool) -> HtlcEvent {
    event(index, HtlcEventKind::Final { settled, offchain: true })
}

fn tell(rig: &mut CoreFixture, event: &HtlcEvent) {
    rig.tell(|core, state, now| core.htlc_event(event, state, now));
}

fn final_state(rig: &CoreFixture, index: u64) -> FinalState {
    rig.log.state().find_htlc(&key(index)).unwrap().unwrap().final_state
}

fn finals(rig: &CoreFixture) -> Vec<FinalOutcome> {
    rig.proposed
        .iter()
        .filter_map(|command| match command {
            Command::HtlcFinals { finals, .. } => Some(finals.iter().map(|end| end.outcome)),
            _ => None,
        })
        .flatten()
        .collect()
}

#[test]
fn an_invoice_is_settled_by_the_final_htlc_event_and_not_by_the_settle_event() {
    let mut rig = CoreFixture::delivered(AMOUNT);
    tell(&mut rig, &event(0, HtlcEventKind::Other));
    assert_eq!(final_state(&rig, 0), FinalState::Open, "a settle event is no proof");
    tell(&mut rig, &final_event(0, true));
    assert_eq!(rig.invoice_state(1), Some(InvoiceState::Settled));
}

#[test]
fn a_failed_resolution_is_proposed_while_a_settled_resolution_is_still_uncommitted() {
    let mut rig = CoreFixture::delivered(AMOUNT);
    rig.deliver(request(2, 1, AMOUNT));
    rig.deliver(request(3, 2, AMOUNT / 2));
    rig.keep_proposals = true;
    for event in [final_event(0, true), final_event(1, true), forward_fail(2)] {
        tell(&mut rig, &event);
    }
    assert_eq!(finals(&rig), [FinalOutcome::Settled, FinalOutcome::FailedByLnd]);
    rig.resume_commits();
    assert_eq!(rig.invoice_state(2), Some(InvoiceState::Settled));
}

#[test]
fn an_on_chain_result_is_not_proposed_before_it_is_verified() {
    let mut rig = CoreFixture::delivered(AMOUNT);
    rig.deliver(request(2, 1, AMOUNT / 2));
    for htlc_id in 0..2 {
        let spent = HtlcEventKind::Final { settled: true, offchain: false };
        tell(&mut rig, &event(htlc_id, spent));
        rig.tell(|core, state, now| {
            core.ended_before(HtlcId { chan_id: CHANNEL, htlc_id }, FinalOutcome::Unconfirmed, state);
            core.pump(state, now);
        });
    }
    assert_eq!(finals(&rig), []);
}

#[test]
fn final_resolutions_of_forwards_and_rejected_htlcs_are_not_proposed() {
    let mut rig = CoreFixture::up();
    rig.deliver(foreign(0));
    rig.deliver(request(201, 1, AMOUNT));
    for index in 0..2 {
        tell(&mut rig, &forward_fail(index));
        tell(&mut rig, &final_event(index, false));
    }
    assert_eq!(finals(&rig), []);
}

#[test]
fn an_undecided_htlc_that_lnd_failed_leaves_its_set() {
    let mut rig = CoreFixture::delivered(AMOUNT / 2);
    tell(&mut rig, &forward_fail(0));
    assert_eq!(finals(&rig), [FinalOutcome::FailedByLnd]);
    rig.deliver(request(1, 1, AMOUNT / 2));
    assert_eq!(rig.sent, [], "the part that is gone does not count");
    rig.deliver(request(1, 2, AMOUNT / 2));
    let answers: BTreeSet<_> = rig.sent.iter().copied().collect();
    assert_eq!(answers, BTreeSet::from([(htlc(1), "settle"), (htlc(2), "settle")]));
}

#[test]
fn a_forward_fail_event_is_not_proposed_if_the_cluster_failed_the_htlc_back() {
    let mut rig = CoreFixture::up();
    rig.deliver(request(1, 0, 3 * AMOUNT));
    assert_eq!(rig.sent, [(htlc(0), "fail")]);
    tell(&mut rig, &forward_fail(0));
    assert_eq!(finals(&rig), []);
}

#[test]
fn a_final_resolution_is_proposed_only_after_its_htlc_is_committed() {
    let mut rig = CoreFixture::up_without_auto_settle();
    rig.keep_proposals = true;
    rig.deliver(request(1, 0, AMOUNT));
    tell(&mut rig, &final_event(0, false));
    assert_eq!(finals(&rig), []);
    rig.commit_kept();
    rig.commit_kept();
    assert_eq!(finals(&rig), [FinalOutcome::Failed]);
    assert_eq!(final_state(&rig, 0), FinalState::Failed);
}

#[test]
fn a_final_resolution_that_fails_to_commit_is_proposed_again() {
    let mut rig = CoreFixture::delivered(AMOUNT);
    rig.keep_proposals = true;
    tell(&mut rig, &final_event(0, true));
    rig.fail_kept(&unavailable());
    rig.keep_proposals = false;
    rig.pass(200);
    assert_eq!(final_state(&rig, 0), FinalState::Settled);
}

#[test]
fn a_final_resolution_is_retried_if_its_htlc_is_not_in_the_raft_log_yet() {
    let mut rig = CoreFixture::up_without_auto_settle();
    rig.keep_proposals = true;
    rig.deliver(request(1, 0, AMOUNT));
    let proposals = rig.kept.clone();
    tell(&mut rig, &final_event(0, false));
    // The proposal's outcome is unknown, and it commits after the resolution was first proposed.
    rig.fail_kept(&unknown());
    rig.resume_commits();
    assert_eq!(finals(&rig).len(), 1);
    for (_, command) in proposals {
        rig.log.commit(command, None);
    }
    rig.pass(300);
    assert_eq!(final_state(&rig, 0), FinalState::Failed, "no ghost stays in the set");
}

#[test]
fn repeated_lookups_of_a_final_htlc_propose_its_resolution_once() {
    let mut rig = CoreFixture::delivered(AMOUNT);
    for _ in 0..3 {
        rig.tell(|core, state, now| core.final_known(htlc(0), FinalOutcome::Settled, state, now));
    }
    assert_eq!(finals(&rig).len(), 1);
}

/// A dust HTLC has no on-chain output.
#[test]
fn a_dust_htlc_near_expiry_raises_alarms_but_causes_no_force_close() {
    let mut rig = CoreFixture::up();
    rig.deliver(HtlcRequest { incoming_amount_msat: 353_999, ..request(1, 0, AMOUNT) });
    for height in EXPIRY - 20..EXPIRY - 15 {
        rig.tell(|core, state, now| core.tip(Some(tip(height)), state, now));
        rig.pass(1_000);
    }
    assert_eq!((rig.alarms, rig.closed_channels.len()), (5, 0));
}

/// If the link report came first, it could decide a set that contains a part that LND has failed.
#[test]
fn a_final_resolution_is_committed_before_the_first_link_report_of_a_new_term() {
    let mut rig = CoreFixture::delivered(AMOUNT / 2);
    rig.keep_proposals = true;
    tell(&mut rig, &forward_fail(0));
    rig.log.next_term();
    let before = rig.proposed.len();
    rig.pass(1_500);
    let is_report = |command: &Command| matches!(command, Command::LinkReport { .. });
    assert!(!rig.proposed[before..].iter().any(is_report));
    rig.commit_kept();
    rig.keep_proposals = false;
    rig.pass(1_500);
    assert!(rig.proposed[before..].iter().any(is_report));
    let htlc = rig.log.state().read(|state| state.receiving.htlc(&key(0)).cloned().unwrap());
    assert!(htlc.gone);
}

/// Resolutions also precede the report when the quorum returns without a leader change.
#[test]
fn a_final_resolution_is_committed_before_the_link_report_when_the_quorum_returns() {
    let mut rig = CoreFixture::delivered(AMOUNT / 2);
    rig.set_quorum(false);
    tell(&mut rig, &forward_fail(0));
    for _ in 0..100 {
        rig.pass(50);
    }
    rig.keep_proposals = true;
    let before = rig.proposed.len();
    rig.set_quorum(true);
    let end = |command: &Command| matches!(command, Command::HtlcFinals { .. });
    assert!(rig.proposed.len() == before + 1 && rig.proposed.last().is_some_and(end), "no report beside it");
    rig.resume_commits();
    assert!(matches!(rig.proposed.last(), Some(Command::LinkReport { .. })));
}

/// LND failed a part while this process was stopped. The event is still unread in the socket when the process resumes.
#[test]
fn after_a_stall_no_report_or_htlc_is_proposed_until_a_round_trip_to_lnd_completes() {
    let mut rig = CoreFixture::delivered(AMOUNT / 2);
    rig.keep_round_trips = true;
    let before = rig.proposed.len();
    rig.pass(4_000);
    rig.deliver(request(1, 1, AMOUNT / 2));
    rig.pass(50);
    assert_eq!(rig.round_trips.len(), 1, "LND is asked, once");
    assert_eq!(rig.proposed.len(), before, "neither a report nor an HTLC");
    rig.keep_proposals = true;
    tell(&mut rig, &forward_fail(0));
    rig.hear();
    rig.pass(50);
    let told: Vec<_> = rig.proposed[before..].iter().map(std::mem::discriminant).collect();
    let end = std::mem::discriminant(&Command::HtlcFinals { node: NODE, finals: Vec::new() });
    assert_eq!(told, [end], "the end first, and nothing beside it");
    rig.resume_commits();
    rig.pass(50);
    assert!(rig.proposed[before + 1..].iter().any(|command| matches!(command, Command::LinkReport { .. })));
    assert_eq!(rig.htlc_proposals(), 2, "the HTLC that waited");
    assert!(rig.verdict(1).is_none() && rig.sent.is_empty(), "the set lacks a part: {:?}", rig.sent);
}

/// LND's database may stay busy until all retries of one round trip have failed.
#[test]
fn after_a_stall_a_failed_round_trip_to_lnd_is_retried_until_it_succeeds() {
    let mut rig = CoreFixture::up();
    rig.keep_round_trips = true;
    rig.pass(4_000);
    rig.deliver(request(1, 0, AMOUNT));
    let number = rig.round_trips.remove(0);
    rig.tell(|core, _, _| core.not_heard(number));
    assert_eq!((rig.round_trips.len(), rig.sent.len()), (1, 0));
    rig.hear();
    assert_eq!(rig.sent, [(htlc(0), "settle")]);
    rig.tell(|core, _, _| core.not_heard(number));
    assert!(rig.round_trips.is_empty(), "that is over");
}

#[test]
fn a_stream_reopened_after_a_stall_does_not_wait_for_the_round_trip_to_lnd() {
    let mut rig = CoreFixture::up();
    rig.keep_round_trips = true;
    rig.pass(4_000);
    rig.reopen();
    rig.deliver(request(1, 0, AMOUNT));
    assert_eq!(rig.sent, [(htlc(0), "settle")]);
    rig.hear();
    rig.pass(900);
    assert!(rig.round_trips.is_empty(), "a pause of less than a second is none");
}
