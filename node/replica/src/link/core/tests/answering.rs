//! Tests of which response an HTLC gets, when, and how often.

use super::*;
use mux_raft::machine::command::{FinalOutcome, HtlcFinal};
use mux_raft::machine::level::FLOOR;

#[test]
fn an_intercepted_htlc_is_settled_only_after_its_raft_entry_is_applied() {
    let mut rig = CoreFixture::up();
    rig.keep_proposals = true;
    rig.deliver(request(1, 0, AMOUNT));
    assert_eq!(rig.sent, [], "nothing before the entry is applied");
    rig.commit_kept();
    assert_eq!(rig.sent, [(htlc(0), "settle")]);
}

#[test]
fn each_delivery_of_an_htlc_gets_at_most_one_response() {
    let mut rig = CoreFixture::delivered(AMOUNT);
    for _ in 0..5 {
        rig.pass(1_000);
        rig.tell(LinkCore::state_changed);
    }
    rig.tell(LinkCore::leader_changed);
    assert_eq!(rig.sent, [(htlc(0), "settle")]);
    rig.deliver(request(1, 0, AMOUNT));
    assert_eq!(rig.sent.len(), 2, "a replay gets another response");
}

#[test]
fn a_replayed_htlc_of_a_finished_invoice_is_settled_without_validation() {
    let mut rig = CoreFixture::delivered(AMOUNT);
    let finals = vec![HtlcFinal { chan_id: CHANNEL, htlc_id: 0, outcome: FinalOutcome::Settled }];
    rig.apply(Command::HtlcFinals { node: NODE, finals });
    assert!(rig.log.state().read(|state| state.receiving.htlc(&key(0)).is_none()), "it is in the archive");
    rig.screener = Arc::new(TestScreener { rejects_all: true });
    let proposed = rig.htlc_proposals();
    rig.reopen();
    rig.deliver(request(1, 0, AMOUNT));
    assert_eq!(rig.sent, [(htlc(0), "settle"), (htlc(0), "settle")]);
    assert_eq!(rig.htlc_proposals(), proposed, "the recorded verdict comes before consensus");
}

#[test]
fn below_the_floor_a_replayed_htlc_of_a_finished_invoice_is_settled() {
    let mut rig = CoreFixture::at_level(LocalConsensus::new(ME, TIME), false, FLOOR - 1);
    rig.open();
    // An earlier release took the payment, because this one proposes no HTLC below the floor.
    let offers = CoreFixture::delivered(AMOUNT).proposed.iter().flat_map(Command::htlcs).cloned().collect();
    rig.apply(Command::OfferHtlcs { node: NODE, session: rig.core.session().unwrap(), offers });
    let finals = vec![HtlcFinal { chan_id: CHANNEL, htlc_id: 0, outcome: FinalOutcome::Settled }];
    rig.apply(Command::HtlcFinals { node: NODE, finals });
    assert_eq!(rig.invoice_state(1), Some(InvoiceState::Settled));
    assert!(rig.log.state().read(|state| state.receiving.htlc(&key(0)).is_none()), "it is in the archive");
    rig.reopen();
    rig.deliver(request(1, 0, AMOUNT));
    rig.pass(1_000);
    assert_eq!((rig.htlc_proposals(), rig.sent), (0, vec![(htlc(0), "settle")]));
}

#[test]
fn an_htlc_whose_invoice_is_finished_while_it_is_outstanding_is_settled() {
    let mut rig = CoreFixture::up_without_auto_settle();
    rig.keep_proposals = true;
    rig.deliver(request(1, 0, AMOUNT));
    rig.commit_kept();
    // The invoice is decided and finished before the core next reads the state.
    rig.log.commit(settle_command(1), None);
    let finals = vec![HtlcFinal { chan_id: CHANNEL, htlc_id: 0, outcome: FinalOutcome::Settled }];
    rig.log.commit(Command::HtlcFinals { node: NODE, finals }, None);
    rig.pass(2_000);
    assert_eq!(rig.sent, [(htlc(0), "settle")]);
}

#[test]
fn no_response_is_sent_for_an_htlc_that_lnd_has_not_delivered_on_this_stream() {
    let mut rig = CoreFixture::up_without_auto_settle();
    rig.deliver(request(1, 0, AMOUNT));
    rig.reopen();
    rig.settle(1);
    rig.pass(2_000);
    assert_eq!(rig.sent, [], "LND has not delivered it on the new stream yet");
}

#[test]
fn forwards_are_resumed_immediately_without_a_quorum_session_or_barrier() {
    let mut rig = CoreFixture::new();
    rig.keep_barriers = true;
    rig.set_quorum(false);
    rig.open();
    rig.deliver(foreign(0));
    assert_eq!(rig.sent, [(htlc(0), "resume")]);
    rig.deliver(foreign(0));
    assert_eq!(rig.sent.len(), 2, "a key once resumed is resumed again");
}

#[test]
fn an_on_chain_forward_gets_no_response() {
    let mut rig = CoreFixture::up();
    rig.deliver(on_chain(foreign(0)));
    rig.pass(2_000);
    assert_eq!(rig.sent, []);
}

#[test]
fn an_htlc_with_an_unannounced_virtual_scid_is_resumed_only_once_the_state_is_current() {
    let mut rig = CoreFixture::new();
    rig.keep_proposals = true;
    rig.open();
    let strange = HtlcRequest { outgoing_requested_chan_id: UNANNOUNCED_SCID, ..request(1, 0, AMOUNT) };
    rig.deliver(strange);
    assert_eq!(rig.sent, [], "a lagging replica may not know the scid yet");
    rig.resume_commits();
    assert_eq!(rig.sent, [(htlc(0), "resume")]);
}

#[test]
fn htlcs_for_the_virtual_node_get_no_response_before_the_barrier() {
    let mut rig = CoreFixture::delivered(AMOUNT);
    rig.deliver(request(2, 1, 3 * AMOUNT));
    assert_eq!(rig.sent, [(htlc(0), "settle"), (htlc(1), "fail")]);
    rig.close();
    rig.sent.clear();
    rig.keep_barriers = true;
    rig.keep_proposals = true;
    rig.open();
    rig.deliver(request(1, 0, AMOUNT));
    rig.deliver(request(2, 1, 3 * AMOUNT));
    rig.deliver(request(201, 2, AMOUNT));
    rig.pass(1_000);
    assert_eq!(rig.sent, []);
    rig.pass_barriers();
    assert_eq!(rig.sent, [(htlc(0), "settle"), (htlc(1), "fail")], "the unknown one waits for the session");
    rig.commit_kept();
    assert_eq!(rig.sent.last(), Some(&(htlc(2), "reject")));
}

#[test]
fn a_lagging_replica_settles_the_replay_of_a_settled_htlc_after_catching_up() {
    // This replica lags behind: the HTLC was proposed and settled through another replica.
    let ahead = CoreFixture::delivered(AMOUNT);
    let mut rig = CoreFixture::with(LocalConsensus::new(ME, TIME), true);
    rig.keep_barriers = true;
    rig.keep_proposals = true;
    rig.open();
    rig.deliver(request(1, 0, AMOUNT));
    rig.pass(500);
    assert_eq!((rig.sent.len(), rig.htlc_proposals()), (0, 0));
    // A passed barrier implies that the state has caught up, so pass in the newer state.
    let stream = rig.barriers[0];
    let now = rig.now;
    ahead.log.state().read(|state| rig.core.barrier(stream, true, state, now));
    rig.run();
    assert_eq!(rig.sent, [(htlc(0), "settle")]);
}

#[test]
fn a_held_htlc_is_settled_when_a_snapshot_contains_its_settle_decision() {
    let mut rig = CoreFixture::up_without_auto_settle();
    rig.deliver(request(1, 0, AMOUNT));
    assert_eq!((rig.verdict(0), rig.core.held()), (None, 1));
    // Replace the whole state, as a snapshot does. The core never sees the individual entry.
    rig.log.commit(settle_command(1), None);
    let bytes = rig.log.state().read(|state| state.clone());
    let now = rig.now;
    rig.core.state_changed(&bytes, now);
    rig.run();
    assert_eq!(rig.sent, [(htlc(0), "settle")]);
}

#[test]
fn an_htlc_with_a_known_circuit_key_is_not_validated_again() {
    let mut rig = CoreFixture::up_without_auto_settle();
    rig.deliver(request(1, 0, AMOUNT));
    rig.deliver(request(2, 1, AMOUNT));
    rig.settle(2);
    assert_eq!(rig.sent, [(htlc(1), "settle")]);
    // Simulate a change of fees or keys, after which validation would reject every HTLC.
    let mut changed = CoreFixture::with(rig.log, true);
    changed.open();
    changed.deliver(request(1, 0, AMOUNT));
    changed.deliver(request(2, 1, AMOUNT));
    assert_eq!(changed.sent, [(htlc(1), "settle")], "settled again, the undecided one held");
    changed.settle(1);
    assert_eq!(changed.sent.last(), Some(&(htlc(0), "settle")), "it was proposed again and is live");
}

#[test]
fn a_failed_htlc_gets_its_fail_again_on_replay() {
    let mut rig = CoreFixture::up();
    rig.deliver(request(1, 0, 3 * AMOUNT));
    assert_eq!(rig.sent, [(htlc(0), "fail")]);
    rig.reopen();
    rig.deliver(request(1, 0, 3 * AMOUNT));
    assert_eq!(rig.sent, [(htlc(0), "fail"), (htlc(0), "fail")]);
}

#[test]
fn an_invalid_htlc_is_rejected_only_with_a_session_and_a_quorum() {
    let mut rig = CoreFixture::new();
    rig.keep_proposals = true;
    rig.open();
    rig.deliver(request(201, 0, AMOUNT));
    rig.pass(100);
    assert_eq!(rig.sent, [], "no session: it might be known to others");
    rig.set_quorum(false);
    rig.commit_kept();
    rig.pass(100);
    assert_eq!(rig.sent, [], "no quorum means hold, not fail");
    rig.set_quorum(true);
    rig.pass(100);
    assert_eq!(rig.sent, [], "its answer has to name a height, which the log does not know yet");
    rig.commit_kept();
    assert_eq!(rig.sent, [(htlc(0), "reject")]);
}

#[test]
fn an_htlc_with_a_temporary_failure_is_failed_back_only_after_five_seconds() {
    let mut rig = CoreFixture::up();
    rig.apply(Command::Configure(Settings {
        auto_settle: false,
        held_per_channel_max: 1,
        ..Settings::default()
    }));
    rig.deliver(request(1, 0, AMOUNT));
    rig.deliver(request(2, 1, AMOUNT));
    assert!(
        matches!(rig.verdict(1), Some(Verdict::Fail(FailReason::Temporary { .. }))),
        "the channel is full"
    );
    rig.pass(4_900);
    assert_eq!(rig.sent, []);
    rig.pass(100);
    assert_eq!(rig.sent, [(htlc(1), "fail")]);
}

#[test]
fn without_a_quorum_unknown_htlcs_are_held_and_proposed_later() {
    let mut rig = CoreFixture::up();
    rig.set_quorum(false);
    rig.keep_proposals = true;
    rig.deliver(request(1, 0, AMOUNT));
    rig.fail_kept(&unavailable());
    rig.pass(10_000);
    rig.fail_kept(&unavailable());
    assert_eq!(rig.sent, []);
    rig.keep_proposals = false;
    rig.set_quorum(true);
    rig.pass(100);
    assert_eq!(rig.sent, [(htlc(0), "settle")]);
}

#[test]
fn degraded_mode_settles_decided_htlcs_resumes_forwards_and_holds_the_rest() {
    let mut rig = CoreFixture::up_without_auto_settle();
    rig.deliver(request(1, 0, AMOUNT));
    rig.deliver(request(2, 1, AMOUNT));
    rig.deliver(request(3, 2, 3 * AMOUNT));
    rig.settle(2);
    rig.close();
    rig.sent.clear();
    rig.set_quorum(false);
    rig.open_as(StreamMode::Degraded);
    for replay in [request(1, 0, AMOUNT), request(2, 1, AMOUNT), request(3, 2, 3 * AMOUNT)] {
        rig.deliver(replay);
    }
    rig.deliver(request(201, 3, AMOUNT));
    rig.deliver(request(4, 4, AMOUNT));
    rig.deliver(foreign(5));
    rig.pass(10_000);
    assert_eq!(rig.sent, [(htlc(1), "settle"), (htlc(5), "resume")]);
    rig.set_quorum(true);
    rig.pass(1_000);
    let answers: BTreeSet<_> = rig.sent.iter().skip(2).copied().collect();
    assert_eq!(answers, BTreeSet::from([(htlc(2), "fail"), (htlc(3), "reject")]));
    assert_eq!(rig.core.held(), 2, "the undecided ones");
}

#[test]
fn the_replay_of_a_settled_htlc_needs_no_quorum_once_the_barrier_has_passed() {
    let mut rig = CoreFixture::delivered(AMOUNT);
    rig.set_quorum(false);
    rig.deliver(request(1, 0, AMOUNT));
    assert_eq!(rig.sent, [(htlc(0), "settle"), (htlc(0), "settle")]);
}

#[test]
fn an_undecided_htlc_that_goes_on_chain_gets_no_response_and_fails_its_set() {
    let mut rig = CoreFixture::up_without_auto_settle();
    rig.deliver(request(1, 0, AMOUNT / 2));
    rig.deliver(request(1, 1, AMOUNT / 2));
    assert_eq!(rig.sent, []);
    rig.deliver(on_chain(request(1, 0, AMOUNT / 2)));
    rig.pass(1_000);
    assert_eq!(rig.sent, [(htlc(1), "fail")], "off-chain parts fail, the one on chain gets no answer");
    assert!(matches!(rig.verdict(0), Some(Verdict::Fail(_))));
}

#[test]
fn a_decided_htlc_that_goes_on_chain_is_settled_there() {
    let mut rig = CoreFixture::delivered(AMOUNT);
    rig.deliver(on_chain(request(1, 0, AMOUNT)));
    assert_eq!(rig.sent, [(htlc(0), "settle"), (htlc(0), "settle")]);
}

#[test]
fn htlcs_first_seen_on_chain_get_no_response() {
    let mut rig = CoreFixture::up();
    rig.deliver(on_chain(request(1, 0, AMOUNT)));
    rig.deliver(on_chain(request(201, 1, AMOUNT)));
    rig.pass(2_000);
    assert_eq!(rig.sent, []);
}

#[test]
fn an_htlc_that_lnd_already_failed_gets_no_response() {
    let mut rig = CoreFixture::up_without_auto_settle();
    rig.deliver(request(1, 0, AMOUNT));
    rig.tell(|core, state, now| core.htlc_event(&super::finals::forward_fail(0), state, now));
    rig.settle(1);
    rig.pass(2_000);
    assert_eq!(rig.sent, [], "an answer would end the stream");
}

#[test]
fn htlcs_that_were_validated_together_are_proposed_in_one_entry() {
    let mut rig = CoreFixture::up();
    rig.deliver(request(9, 0, AMOUNT));
    rig.sent.clear();
    let (now, before) = (rig.now, rig.htlc_proposals());
    let done = rig.log.state().read(|state| {
        for index in 1..=5 {
            let delivered = request(u8::try_from(index).unwrap(), index, AMOUNT);
            rig.core.intercepted(Arc::new(delivered), state, now);
        }
        let outputs = std::iter::from_fn(|| rig.core.next_output());
        let screen = |output| match output {
            LinkOutput::Screen { number, htlc, request, context, .. } => (
                number,
                htlc,
                ScreenResult::Screened(rig.screener.screen(&request, &context), PayerNotes::default()),
            ),
            other => panic!("{other:?}"),
        };
        outputs.map(screen).collect::<Vec<_>>()
    });
    assert_eq!(done.len(), 5);
    rig.tell(|core, state, now| core.screened(done, state, now));
    assert_eq!(rig.htlc_proposals(), before + 1);
    assert_eq!(rig.sent, (1..=5).map(|index| (htlc(index), "settle")).collect::<Vec<_>>());
}

#[test]
fn off_chain_htlcs_are_not_proposed_until_the_block_height_is_known() {
    let mut rig = CoreFixture::up();
    rig.tell(|core, state, now| core.tip(Some(ChainTip { synced: false, ..tip(HEIGHT - 500) }), state, now));
    rig.deliver(request(1, 0, AMOUNT));
    (0..100).for_each(|_| rig.pass(50));
    assert_eq!((rig.htlc_proposals(), rig.sent.len()), (0, 0));
    rig.deliver(on_chain(request(2, 1, AMOUNT)));
    assert_eq!(rig.htlc_proposals(), 1, "this needs none");
    rig.tell(|core, state, now| core.tip(Some(tip(HEIGHT)), state, now));
    rig.pass(50);
    assert_eq!(rig.sent, [(htlc(0), "settle")]);
}

#[test]
fn htlcs_with_large_custom_records_are_proposed_in_entries_that_fit() {
    let mut rig = CoreFixture::up_without_auto_settle();
    (rig.records.records, rig.keep_proposals) =
        (mux_raft::machine::model::parts::CustomRecords(vec![(65_537, vec![7; 1_200])]), true);
    for payment in 1..=20 {
        rig.deliver(request(payment, payment.into(), AMOUNT));
    }
    rig.resume_commits();
    for payment in 1..=20 {
        let records =
            rig.log.state().read(|state| state.receiving.parts_of(&hash(payment))[0].custom_records.clone());
        assert_eq!(records, rig.records.records, "{payment}");
    }
}

#[test]
fn without_disk_space_a_new_payment_is_failed_back_unrecorded_and_one_that_has_begun_completes() {
    use mux_raft::machine::books::disk_space::{DiskSpaceCommand, Headroom};
    let measured =
        |bytes| Command::DiskSpace(DiskSpaceCommand::Measured(Headroom { bytes, reserve_bytes: 9_000 }));
    let mut rig = CoreFixture::delivered(AMOUNT / 2);
    rig.apply(measured(0));
    rig.deliver(request(1, 1, AMOUNT / 2));
    assert_eq!(rig.sent, [(htlc(1), "settle"), (htlc(0), "settle")]);

    let proposed = rig.htlc_proposals();
    rig.deliver(request(2, 2, AMOUNT));
    rig.pass(4_000);
    rig.set_quorum(false);
    rig.pass(1_000);
    assert_eq!(rig.sent.len(), 2, "no quorum means hold");
    rig.set_quorum(true);
    rig.pass(100);
    assert_eq!(rig.sent[2..], [(htlc(2), "fail")]);
    rig.deliver(request(3, 3, AMOUNT));
    assert_eq!(rig.htlc_proposals(), proposed);

    rig.apply(measured(1_000_000));
    rig.pass(100);
    assert_eq!(rig.sent[3..], [(htlc(3), "settle")]);
}
