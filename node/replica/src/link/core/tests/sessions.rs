//! Tests of sessions, proposals and their outcomes.

use super::*;
use mux_raft::machine::command::HTLCS_PER_ENTRY_MAX;

fn last_report(rig: &CoreFixture) -> Option<&Command> {
    rig.proposed.iter().rev().find(|command| matches!(command, Command::LinkReport { .. }))
}

fn reports(rig: &CoreFixture) -> usize {
    rig.proposed.iter().filter(|command| matches!(command, Command::LinkReport { .. })).count()
}

#[test]
fn htlcs_are_proposed_only_after_the_session_and_its_first_report_are_committed() {
    let mut rig = CoreFixture::new();
    rig.keep_proposals = true;
    rig.open();
    rig.deliver(request(1, 0, AMOUNT));
    let order = |rig: &CoreFixture| {
        rig.proposed
            .iter()
            .map(|command| match command {
                Command::LinkUp { .. } => "up",
                Command::LinkReport { .. } => "report",
                Command::OfferHtlcs { .. } => "htlcs",
                other => panic!("{other:?}"),
            })
            .collect::<Vec<_>>()
    };
    assert_eq!(order(&rig), ["up"]);
    rig.commit_kept();
    assert_eq!(order(&rig), ["up", "report"]);
    rig.commit_kept();
    assert_eq!(order(&rig), ["up", "report", "htlcs"]);
}

#[test]
fn after_a_takeover_htlcs_wait_for_the_first_report_only_if_it_contains_changes() {
    let mut rig = CoreFixture::up();
    rig.close();
    rig.keep_proposals = true;
    rig.proposed.clear();
    rig.open();
    rig.deliver(request(1, 0, AMOUNT));
    rig.commit_kept();
    assert_eq!(rig.htlc_proposals(), 1, "at the same time as the report");
    // HTLCs must wait for a report that contains a new tip or an inactive channel.
    for news in [0, 1] {
        let mut rig = CoreFixture::up();
        rig.close();
        rig.keep_proposals = true;
        rig.proposed.clear();
        match news {
            0 => rig.tell(|core, state, now| core.tip(Some(tip(HEIGHT + 1)), state, now)),
            _ => rig.tell(|core, state, now| core.channels(BTreeSet::new(), state, now)),
        }
        rig.open();
        rig.deliver(request(1, 0, AMOUNT));
        rig.commit_kept();
        assert_eq!(rig.htlc_proposals(), 0);
        rig.commit_kept();
        assert_eq!(rig.htlc_proposals(), 1);
    }
}

#[test]
fn an_htlc_proposed_in_an_outdated_session_is_proposed_again_in_the_current_session() {
    let mut rig = CoreFixture::up();
    let first = rig.core.session();
    rig.keep_proposals = true;
    rig.deliver(request(1, 0, AMOUNT));
    // Another replica held the link briefly before the proposal was committed.
    for (owner, stream) in [(OTHER, 91), (ME, 92)] {
        rig.log.commit(Command::AssignLink { node: NODE, replica: Some(owner) }, None);
        let up = Command::LinkUp { node: NODE, replica: owner, stream: RequestId([stream; 16]) };
        rig.log.commit(up, None);
    }
    rig.resume_commits();
    rig.pass(100);
    assert_eq!(rig.sent, [(htlc(0), "settle")]);
    assert!(rig.core.session() > first);
}

#[test]
fn held_htlcs_are_proposed_again_when_their_session_is_lost_on_the_same_stream() {
    let mut rig = CoreFixture::up_without_auto_settle();
    rig.deliver(request(1, 0, AMOUNT));
    let session = rig.core.session().unwrap();
    rig.apply(Command::LinkDown { node: NODE, session });
    rig.pass(300);
    let recorded = rig.log.state().read(|state| state.receiving.htlc(&key(0)).unwrap().session);
    assert_eq!(Some(recorded), rig.core.session());
    assert!(recorded > session);
}

#[test]
fn an_htlc_whose_proposal_has_an_unknown_outcome_is_proposed_again_until_decided() {
    let mut rig = CoreFixture::up();
    rig.keep_proposals = true;
    rig.deliver(request(1, 0, AMOUNT));
    for _ in 0..3 {
        rig.fail_kept(&unknown());
        rig.pass(60);
    }
    assert!(rig.htlc_proposals() >= 3);
    assert_eq!(rig.sent, []);
    rig.commit_kept();
    assert_eq!(rig.sent, [(htlc(0), "settle")]);
}

#[test]
fn a_committed_htlc_whose_raft_reply_was_lost_is_settled_from_the_replicated_state() {
    let mut rig = CoreFixture::up();
    rig.keep_proposals = true;
    rig.deliver(request(1, 0, AMOUNT));
    for (_, command) in rig.kept.clone() {
        rig.log.commit(command, None);
    }
    rig.tell(LinkCore::state_changed);
    assert_eq!(rig.sent, [(htlc(0), "settle")]);
    rig.fail_kept(&unknown());
    rig.pass(1_000);
    assert_eq!(rig.sent.len(), 1);
    assert_eq!(rig.htlc_proposals(), 1, "answered: nothing is left to propose");
}

#[test]
fn unacknowledged_htlcs_are_proposed_again_immediately_after_a_leader_change() {
    let mut rig = CoreFixture::up();
    rig.keep_proposals = true;
    rig.deliver(request(1, 0, AMOUNT));
    rig.kept.clear();
    rig.log.next_term();
    rig.tell(LinkCore::leader_changed);
    rig.pass(50);
    rig.commit_kept();
    rig.commit_kept();
    assert_eq!(rig.sent, [(htlc(0), "settle")]);
}

#[test]
fn an_htlc_that_was_proposed_is_not_rejected_when_replayed_with_an_invalid_onion() {
    // The HTLC is proposed with an unknown outcome, and then replayed with an onion that fails validation.
    let mut rig = CoreFixture::up();
    rig.keep_proposals = true;
    rig.deliver(request(1, 0, AMOUNT));
    rig.fail_kept(&unknown());
    let mut strange = request(1, 0, AMOUNT);
    strange.onion_blob = vec![201; 1366].into();
    rig.deliver(strange);
    rig.kept.clear();
    rig.pass(1_000);
    assert_eq!(rig.sent, []);
}

#[test]
fn htlcs_are_proposed_in_batches_within_the_limit_per_raft_entry() {
    let mut rig = CoreFixture::up();
    rig.keep_proposals = true;
    for index in 0..100 {
        rig.deliver(request(1, index, 1));
    }
    let sizes = |rig: &CoreFixture| -> Vec<usize> {
        rig.proposed
            .iter()
            .filter_map(|command| match command {
                Command::OfferHtlcs { offers: htlcs, .. } => Some(htlcs.len()),
                _ => None,
            })
            .collect()
    };
    assert_eq!(sizes(&rig), [1, 1, 1, 1], "a few at once, then batches");
    while !rig.kept.is_empty() {
        rig.commit_kept();
    }
    assert_eq!(sizes(&rig).iter().sum::<usize>(), 100);
    assert!(sizes(&rig).iter().all(|size| *size <= HTLCS_PER_ENTRY_MAX));
    assert!(sizes(&rig).contains(&HTLCS_PER_ENTRY_MAX));
}

#[test]
fn link_reports_are_sent_once_a_second_and_immediately_after_a_change() {
    let mut rig = CoreFixture::up();
    let start = reports(&rig);
    rig.pass(500);
    assert_eq!(reports(&rig), start);
    rig.pass(600);
    assert_eq!(reports(&rig), start + 1);
    rig.tell(|core, state, now| core.tip(Some(tip(HEIGHT + 1)), state, now));
    assert_eq!(reports(&rig), start + 2, "a new block");
    rig.no_auto_settle();
    rig.deliver(request(1, 0, AMOUNT));
    rig.tell(|core, state, now| core.channels(BTreeSet::new(), state, now));
    assert_eq!(reports(&rig), start + 3, "a channel went inactive");
    assert!(
        matches!(last_report(&rig), Some(Command::LinkReport { inactive_channels, .. }) if inactive_channels == &[CHANNEL])
    );
    rig.log.next_term();
    rig.tell(LinkCore::state_changed);
    assert_eq!(reports(&rig), start + 4, "a new term confirms the session");
    let term = rig.log.state().read(|state| {
        let session = state.cluster.front_node(&NODE).unwrap().session.clone().unwrap();
        (session.confirmed_term, state.applied().term)
    });
    assert_eq!(term.0, term.1);
}

#[test]
fn a_link_report_that_is_nearly_due_is_sent_early_when_a_raft_entry_is_applied() {
    let mut rig = CoreFixture::up();
    rig.pass(1_100);
    let start = reports(&rig);
    rig.tell(LinkCore::applied);
    assert_eq!(reports(&rig), start, "it has just been given");
    rig.pass(800);
    assert_eq!(reports(&rig), start, "nor is it due by itself");
    rig.tell(LinkCore::applied);
    assert_eq!(reports(&rig), start + 1);
}

#[test]
fn a_tip_that_is_not_confirmed_any_more_is_not_reported() {
    let mut rig = CoreFixture::up();
    rig.tell(|core, state, now| core.tip(None, state, now));
    rig.pass(1_100);
    assert!(matches!(last_report(&rig), Some(Command::LinkReport { tip: None, .. })));
}

#[test]
fn a_stream_that_ends_is_reported_down() {
    let mut rig = CoreFixture::up();
    rig.close();
    let session = rig.log.state().read(|state| state.cluster.front_node(&NODE).unwrap().session.clone());
    assert_eq!(session, None, "an owner cut off from its LND says so, and the leader moves the link");
}

#[test]
fn a_session_from_before_a_restart_is_reported_down() {
    let rig = CoreFixture::up();
    let mut again = CoreFixture::with(rig.log, false);
    again.pass(100);
    let session = again.log.state().read(|state| state.cluster.front_node(&NODE).unwrap().session.clone());
    assert_eq!(session, None);
}

#[test]
fn a_replica_that_is_not_assigned_opens_no_session() {
    let mut rig = CoreFixture::new();
    rig.apply(Command::AssignLink { node: NODE, replica: Some(OTHER) });
    rig.open();
    rig.deliver(request(1, 0, AMOUNT));
    rig.pass(5_000);
    assert_eq!((rig.core.session(), rig.sent.len(), rig.htlc_proposals()), (None, 0, 0));
}

#[test]
fn an_htlc_on_an_inactive_channel_is_proposed_after_the_channel_is_recorded_as_inactive() {
    let mut rig = CoreFixture::up();
    rig.tell(|core, state, now| core.channels(BTreeSet::new(), state, now));
    rig.keep_proposals = true;
    rig.proposed.clear();
    rig.deliver(request(1, 0, AMOUNT));
    assert_eq!((reports(&rig), rig.htlc_proposals()), (1, 0), "the report goes first, at once");
    rig.commit_kept();
    assert_eq!(rig.htlc_proposals(), 1);
    let inactive = |state: &State| {
        let session = state.cluster.front_node(&NODE).and_then(|front| front.session.clone());
        session.is_some_and(|session| session.inactive_channels.contains(&CHANNEL))
    };
    assert!(rig.log.state().read(inactive));
}

/// After consensus has stopped, proposals fail immediately. Without a delay, the report would be retried in a busy
/// loop.
#[test]
fn a_link_report_that_fails_to_commit_is_retried_after_a_delay() {
    let mut rig = CoreFixture::up();
    rig.tell(|core, state, now| core.channels(BTreeSet::new(), state, now));
    rig.keep_proposals = true;
    rig.proposed.clear();
    rig.deliver(request(1, 0, AMOUNT));
    rig.fail_kept(&ProposeError::Fatal("test".into()));
    assert_eq!(reports(&rig), 1);
    rig.pass(super::super::RETRY_MS);
    assert_eq!(reports(&rig), 2);
    rig.tell(LinkCore::leader_changed);
    assert_eq!(reports(&rig), 3, "a new leader hears of it without delay");
}

#[test]
fn a_takeover_stream_claims_the_link_and_holds_payments_until_the_claim_commits() {
    let mut rig = CoreFixture::new();
    rig.give_session_to_other();
    rig.keep_proposals = true;
    rig.open_as(StreamMode::Takeover);
    rig.deliver(request(1, 0, AMOUNT));
    rig.deliver(foreign(1));
    assert_eq!(rig.sent, [(htlc(1), "resume")], "ours are held until the log knows");
    assert!(rig.core.has_claim());
    rig.resume_commits();
    assert_eq!(rig.sent, [(htlc(1), "resume"), (htlc(0), "settle")]);
    assert!(!rig.core.has_claim() && rig.core.session().is_some());
}

#[test]
fn a_link_claim_fails_if_another_replica_has_opened_a_session_in_the_meantime() {
    let mut rig = CoreFixture::new();
    rig.keep_proposals = true;
    rig.apply(Command::AssignLink { node: NODE, replica: Some(OTHER) });
    rig.open_as(StreamMode::Takeover);
    rig.apply(Command::LinkUp { node: NODE, replica: OTHER, stream: RequestId([90; 16]) });
    rig.resume_commits();
    rig.pass(1_000);
    assert_eq!((rig.core.has_claim(), rig.core.session()), (false, None));
    let owner =
        rig.log.state().read(|state| state.cluster.front_node(&NODE).and_then(|front| front.assigned));
    assert_eq!(owner, Some(OTHER));
    // The other replica also crashes, before the leader reassigns the link.
    assert!(rig.core.may_claim());
    rig.tell(LinkCore::claim);
    rig.pass(1_000);
    assert!(rig.core.session().is_some());
}

#[test]
fn a_stream_in_degraded_mode_can_claim_the_link_once_the_quorum_returns() {
    let mut rig = CoreFixture::new();
    rig.give_session_to_other();
    rig.set_quorum(false);
    rig.open_as(StreamMode::Degraded);
    rig.deliver(request(1, 0, AMOUNT));
    assert!(!rig.core.may_claim(), "whose it is nobody knows");
    rig.set_quorum(true);
    assert!(rig.core.may_claim());
    rig.tell(LinkCore::claim);
    assert_eq!(rig.sent, [(htlc(0), "settle")]);
}
