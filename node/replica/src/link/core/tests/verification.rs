//! Tests of HTLCs that LND delivers although they are no longer pending.

use super::finals::{final_event, forward_fail};
use super::*;
use mux_raft::machine::command::FinalOutcome;
use muxd_front_node::Commitment;

#[test]
fn a_replay_of_a_resolved_htlc_is_failed_as_stale_and_not_proposed() {
    let mut rig = CoreFixture::up();
    rig.looked_up.extend([(0, HtlcStatus::Ended(FinalOutcome::Failed)), (1, HtlcStatus::Gone)]);
    rig.deliver(request(1, 0, AMOUNT));
    rig.deliver(request(2, 1, AMOUNT));
    rig.deliver(request(3, 2, AMOUNT));
    rig.pass(2_000);
    assert_eq!(rig.sent, [(htlc(0), "bury"), (htlc(1), "bury"), (htlc(2), "settle")]);
    assert_eq!((rig.htlc_proposals(), rig.verdict(0), rig.verdict(1)), (1, None, None));
}

#[test]
fn an_htlc_is_not_proposed_until_lnd_confirms_that_it_is_pending() {
    let mut rig = CoreFixture::up();
    rig.keep_look_ups = true;
    rig.deliver(request(1, 0, AMOUNT));
    rig.pass(20_000);
    assert_eq!((rig.htlc_proposals(), rig.sent.len()), (0, 0));
    rig.look_up();
    assert_eq!(rig.sent, [(htlc(0), "settle")]);
}

#[test]
fn a_part_that_was_resolved_between_two_streams_leaves_its_set() {
    // The state drops final HTLCs together with their session.
    for (end, answer) in [(HtlcStatus::Ended(FinalOutcome::Failed), "bury"), (HtlcStatus::Gone, "fail")] {
        let mut rig = CoreFixture::up_without_auto_settle();
        rig.deliver(request(1, 0, AMOUNT));
        rig.close();
        rig.looked_up.insert(0, end);
        rig.open();
        let before = rig.htlc_proposals();
        rig.deliver(request(1, 0, AMOUNT));
        assert_eq!(rig.htlc_proposals(), before);
        assert_eq!(rig.invoice_state(1), Some(InvoiceState::Open), "its set is not complete any more");
        rig.settle(1);
        rig.pass(2_000);
        assert_eq!(rig.sent, [(htlc(0), answer)]);
    }
}

#[test]
fn an_htlc_with_an_inconclusive_lookup_is_held_and_looked_up_again_after_a_delay() {
    let mut rig = CoreFixture::up();
    rig.looked_up.insert(0, HtlcStatus::Unclear);
    rig.deliver(request(1, 0, AMOUNT));
    assert_eq!((rig.look_ups, rig.htlc_proposals()), (1, 0));
    rig.pass(1);
    assert_eq!(rig.look_ups, 1, "not at once");
    rig.looked_up.clear();
    rig.pass(super::super::REJECTED_RETRY_MS);
    assert_eq!((rig.look_ups, rig.sent.as_slice()), (2, [(htlc(0), "settle")].as_slice()));
}

#[test]
fn htlcs_that_are_provably_new_need_no_lookup() {
    let mut rig = CoreFixture::up();
    rig.deliver(request(1, 5, AMOUNT));
    assert_eq!(rig.look_ups, 1);
    for index in 6..20 {
        rig.deliver(request(u8::try_from(index).unwrap(), index, AMOUNT));
    }
    assert_eq!((rig.look_ups, rig.sent.len()), (1, 15));
    rig.looked_up.insert(3, HtlcStatus::Gone);
    rig.deliver(request(30, 3, AMOUNT));
    assert_eq!((rig.look_ups, rig.sent.last()), (2, Some(&(htlc(3), "bury"))), "an old number");
    rig.reopen();
    rig.deliver(request(31, 25, AMOUNT));
    assert_eq!(rig.look_ups, 3, "what came while another stream was open is not known");
}

#[test]
fn a_stale_htlc_is_failed_only_when_its_channel_has_no_other_pending_htlc() {
    let mut rig = CoreFixture::up();
    rig.looked_up.insert(0, HtlcStatus::Gone);
    rig.others_pending.insert(9);
    rig.deliver(request(1, 0, AMOUNT));
    rig.pass(1_000);
    assert_eq!(rig.sent, [], "LND would take note of it under another's number");
    rig.others_pending.clear();
    rig.deliver(request(2, 10, AMOUNT));
    assert_eq!(rig.sent, [(htlc(10), "settle")]);
    rig.list(BTreeSet::new());
    rig.pass(1_000);
    assert_eq!(rig.sent[1..], [(htlc(0), "bury")]);
}

#[test]
fn a_stale_htlc_gets_its_recorded_decision_even_after_its_invoice_is_finished() {
    let mut rig = CoreFixture::delivered(AMOUNT);
    assert_eq!(rig.sent, [(htlc(0), "settle")]);
    rig.tell(|core, state, now| core.final_known(htlc(0), FinalOutcome::Settled, state, now));
    for _ in 0..2 {
        rig.close();
        rig.looked_up.insert(0, HtlcStatus::Ended(FinalOutcome::Settled));
        rig.open();
        rig.sent.clear();
        rig.deliver(request(1, 0, AMOUNT));
        rig.pass(2_000);
        assert_eq!(rig.sent, [(htlc(0), "settle")]);
    }
    assert_eq!(rig.invoice_state(1), Some(InvoiceState::Settled));
}

#[test]
fn a_stale_htlc_near_its_auto_fail_height_gets_no_response() {
    let mut rig = CoreFixture::up();
    rig.looked_up.insert(0, HtlcStatus::Gone);
    let mut late = request(1, 0, AMOUNT);
    late.auto_fail_height = i32::try_from(HEIGHT).unwrap() + 2;
    rig.deliver(late);
    rig.pass(1_000);
    assert_eq!(rig.sent, []);
}

#[test]
fn a_replay_of_a_resolved_forward_is_failed_as_stale_and_not_resumed() {
    let mut rig = CoreFixture::up();
    rig.looked_up.insert(0, HtlcStatus::Ended(FinalOutcome::Settled));
    rig.deliver(foreign(0));
    rig.deliver(foreign(1));
    assert_eq!(rig.sent, [(htlc(0), "bury"), (htlc(1), "resume")]);
}

#[test]
fn an_htlc_that_lnd_lists_but_does_not_replay_is_reported_once() {
    let mut rig = CoreFixture::up_without_auto_settle();
    rig.deliver(request(1, 0, AMOUNT));
    rig.deliver(request(2, 1, AMOUNT));
    rig.reopen();
    rig.deliver(request(1, 0, AMOUNT));
    let list = |rig: &mut CoreFixture| rig.list(BTreeSet::from([0, 1]));
    list(&mut rig);
    assert!(rig.undelivered.is_empty(), "it may still come");
    rig.pass(20_000);
    for _ in 0..4 {
        list(&mut rig);
    }
    assert_eq!((rig.undelivered.as_slice(), rig.core.undelivered()), ([1].as_slice(), 1));
    rig.deliver(request(2, 1, AMOUNT));
    list(&mut rig);
    assert_eq!(rig.core.undelivered(), 0);
}

#[test]
fn a_stale_htlc_stays_stale_when_the_session_of_its_stream_is_renewed() {
    let mut rig = CoreFixture::up();
    rig.looked_up.insert(0, HtlcStatus::Gone);
    rig.others_pending.insert(9);
    rig.deliver(request(1, 0, AMOUNT));
    let session = rig.core.session().unwrap();
    rig.apply(Command::LinkDown { node: NODE, session });
    rig.pass(2_000);
    assert!(rig.core.session() > Some(session));
    assert_eq!((rig.htlc_proposals(), rig.sent.len()), (0, 0));
    rig.others_pending.clear();
    rig.list(BTreeSet::new());
    rig.pass(2_000);
    assert_eq!(rig.sent, [(htlc(0), "bury")], "and it is answered in the end");
}

#[test]
fn an_unverified_htlc_is_proposed_when_lnd_delivers_it_on_chain() {
    let mut rig = CoreFixture::up_without_auto_settle();
    rig.deliver(request(1, 0, AMOUNT));
    rig.reopen();
    rig.looked_up.insert(0, HtlcStatus::Unclear);
    rig.deliver(request(1, 0, AMOUNT));
    let before = rig.htlc_proposals();
    rig.deliver(on_chain(request(1, 0, AMOUNT)));
    assert_eq!(rig.htlc_proposals(), before + 1, "its set must not wait for it any more");
    assert_eq!((rig.invoice_state(1), rig.sent.len()), (Some(InvoiceState::Open), 0));
}

#[test]
fn inconclusive_lookups_are_retried_with_backoff() {
    let mut rig = CoreFixture::up();
    rig.looked_up.insert(0, HtlcStatus::Unclear);
    rig.deliver(request(1, 0, AMOUNT));
    (0..1_000).for_each(|_| rig.pass(100));
    assert!((20..50).contains(&rig.look_ups), "{} in 100 s", rig.look_ups);
}

/// Without a delay, the call would be retried in a busy loop while LND fails it immediately.
#[test]
fn a_failed_channel_listing_is_retried_after_a_delay() {
    let mut rig = CoreFixture::new();
    rig.keep_look_ups = true;
    rig.open();
    for _ in 0..3 {
        let asked = std::mem::take(&mut rig.kept_look_ups);
        assert_eq!(asked.len(), 1);
        let nothing = lookup_result(None, Vec::new());
        rig.tell(|core, state, now| core.looked_up(asked[0].0, nothing, state, now));
        assert_eq!(rig.kept_look_ups.len(), 0);
        rig.pass(super::super::REJECTED_RETRY_MS);
    }
}

/// The resolution event can arrive before the lookup result, because lookups hang while LND's chain backend is stalled.
#[test]
fn an_unverified_htlc_is_not_proposed_after_its_resolution_event() {
    for end in [final_event(0, false), final_event(0, true), forward_fail(0)] {
        let mut rig = CoreFixture::up();
        rig.keep_look_ups = true;
        rig.deliver(request(1, 0, AMOUNT));
        rig.tell(|core, state, now| core.htlc_event(&end, state, now));
        rig.pass(2_000);
        rig.look_up();
        rig.pass(2_000);
        assert_eq!((rig.htlc_proposals(), rig.sent.len()), (0, 0), "{end:?}");
    }
}

#[test]
fn a_stale_forward_is_not_resumed_even_before_the_preflight_checks_pass() {
    let mut rig = CoreFixture::new();
    rig.looked_up.insert(0, HtlcStatus::Gone);
    rig.open_as(StreamMode::Unchecked);
    rig.deliver(foreign(0));
    rig.keep_look_ups = true;
    rig.deliver(foreign(1));
    rig.pass(50);
    assert_eq!((rig.sent.as_slice(), rig.core.session()), ([(htlc(0), "bury")].as_slice(), None));
    rig.open();
    assert!(rig.core.session().is_some(), "it is the right one");
    rig.look_up();
    assert_eq!(rig.sent, [(htlc(0), "bury"), (htlc(1), "resume")], "what waited is not forgotten");
}

/// `ListChannels` may block on LND's chain backend, but `LookupHtlcResolution` does not.
#[test]
fn a_resolved_forward_gets_no_response_until_lnd_lists_its_channels() {
    let mut rig = CoreFixture::up();
    rig.keep_look_ups = true;
    rig.deliver(foreign(0));
    let (number, _) = rig.kept_look_ups.remove(0);
    let found = vec![(htlc(0), HtlcStatus::Ended(FinalOutcome::Settled))];
    rig.tell(|core, state, now| core.looked_up(number, lookup_result(None, found), state, now));
    rig.pass(20_000);
    assert_eq!(rig.sent, [], "who knows what waits in its channel");
    rig.look_up();
    assert_eq!(rig.sent, [(htlc(0), "bury")]);
}

/// With a busy database, `ListChannels` takes minutes.
#[test]
fn a_slow_channel_listing_is_used_and_no_second_listing_starts_meanwhile() {
    let mut rig = CoreFixture::new();
    rig.open();
    let lists = rig.lists;
    rig.keep_look_ups = true;
    rig.deliver(request(1, 0, AMOUNT));
    let (number, asked) = rig.kept_look_ups.remove(0);
    let partly =
        || LookupResult { is_partial: true, ..lookup_result(None, vec![(htlc(0), HtlcStatus::Unclear)]) };
    rig.tell(|core, state, now| core.looked_up(number, partly(), state, now));
    for _ in 0..50 {
        rig.pass(1_000);
        for (later, htlcs) in std::mem::take(&mut rig.kept_look_ups) {
            let found = htlcs.iter().map(|(htlc, _)| (*htlc, HtlcStatus::Unclear)).collect();
            rig.tell(|core, state, now| core.looked_up(later, lookup_result(None, found), state, now));
        }
    }
    assert_eq!((rig.lists, rig.sent.len()), (lists + 1, 0));
    rig.kept_look_ups = vec![(number, asked)];
    rig.look_up();
    assert_eq!(rig.sent, [(htlc(0), "settle")]);
}

#[test]
fn an_htlc_that_could_not_be_proposed_is_failed_back_after_a_minute() {
    let mut rig = CoreFixture::up();
    rig.keep_look_ups = true;
    rig.deliver(request(1, 0, AMOUNT));
    rig.deliver(request(200, 1, AMOUNT));
    rig.pass(59_900);
    assert_eq!(rig.sent, []);
    rig.set_quorum(false);
    rig.pass(1_000);
    assert_eq!(rig.sent, [], "the log may know it, and this replica not");
    rig.set_quorum(true);
    rig.pass(100);
    assert_eq!(rig.sent, [(htlc(1), "reject"), (htlc(0), "fail")]);
    rig.look_up();
    assert_eq!((rig.htlc_proposals(), rig.sent.len()), (0, 2), "answered once");
}

#[test]
fn a_proposed_htlc_is_never_failed_back_while_the_proposals_outcome_is_unknown() {
    let mut rig = CoreFixture::up();
    rig.keep_proposals = true;
    rig.deliver(request(1, 0, AMOUNT));
    assert_eq!(rig.htlc_proposals(), 1);
    for _ in 0..200 {
        rig.fail_kept(&unknown());
        rig.pass(1_000);
    }
    assert_eq!(rig.sent, []);
}

/// The watcher's `ListChannels` call has a shorter timeout than the lookup's.
#[test]
fn outdated_active_channels_are_refreshed_from_a_lookups_channel_listing() {
    let mut rig = CoreFixture::delivered(AMOUNT);
    let lists = rig.lists;
    rig.keep_look_ups = true;
    rig.pass(300_000);
    assert_eq!(rig.lists, lists + 1, "asked for without an HTLC that is undetermined");
    let (number, _) = rig.kept_look_ups.remove(0);
    let listing = ChannelSnapshot { active: BTreeSet::from([CHANNEL + 1]), ..ChannelSnapshot::default() };
    rig.tell(|core, state, now| core.looked_up(number, lookup_result(Some(listing), Vec::new()), state, now));
    assert_eq!(rig.core.active_channels, Some(BTreeSet::from([CHANNEL + 1])));
}

/// LND sends commitments and HTLCs on separate streams, and `ListChannels` may be slow.
#[test]
fn an_htlc_delivered_before_its_commitment_is_verified_without_a_channel_listing() {
    let commitment = |height, incoming: &[u64]| Commitment { height, incoming: incoming.to_vec() };
    let mut rig = CoreFixture::up();
    let first = ChannelSnapshot {
        commitments: BTreeMap::from([(CHANNEL, commitment(5, &[]))]),
        ..rig.pending(BTreeSet::new())
    };
    rig.tell(|core, state, now| core.listed(&first, state, now));
    rig.keep_look_ups = true;
    let signed = |rig: &mut CoreFixture, height, incoming: &[u64]| {
        let commitment = commitment(height, incoming);
        rig.tell(|core, state, now| core.committed(CHANNEL, &commitment, state, now));
    };
    rig.deliver(request(1, 3, AMOUNT));
    signed(&mut rig, 6, &[7]);
    assert_eq!(rig.sent, [], "it is older than what came");
    rig.deliver(request(2, 8, AMOUNT / 2));
    assert_eq!(rig.htlc_proposals(), 1);
    rig.deliver(request(2, 8, AMOUNT / 2));
    signed(&mut rig, 7, &[7, 8]);
    assert_eq!(rig.htlc_proposals(), 1, "delivered again: it may have ended");

    let mut rig = CoreFixture::up();
    rig.tell(|core, state, now| core.listed(&first, state, now));
    rig.keep_look_ups = true;
    rig.deliver(request(1, 7, AMOUNT));
    rig.deliver(foreign(8));
    assert_eq!(rig.sent, []);
    signed(&mut rig, 6, &[7, 8]);
    assert_eq!(rig.sent, [(htlc(8), "resume"), (htlc(7), "settle")]);
    rig.look_up();
    assert_eq!(rig.sent.len(), 2, "answered once");
}
