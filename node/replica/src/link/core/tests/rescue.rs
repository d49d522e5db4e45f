//! Tests of the protective force-close: which replica closes the channel, and which alarms are raised.

use super::*;

/// Creates a fixture with a non-dust HTLC that got its SETTLE response, but whose peer does not sign the settlement.
fn stranded() -> CoreFixture {
    let mut rig = CoreFixture::up();
    rig.deliver(with_an_output());
    rig
}

fn with_an_output() -> HtlcRequest {
    HtlcRequest { incoming_amount_msat: 354_000, ..request(1, 0, AMOUNT) }
}

fn set_height(rig: &mut CoreFixture, height: u32) {
    rig.tell(|core, state, now| core.tip(Some(tip(height)), state, now));
    rig.pass(50);
    rig.pass(1_000);
}

#[test]
fn only_the_link_owner_force_closes_a_channel() {
    let mut rig = stranded();
    rig.close();
    rig.give_session_to_other();
    let session =
        rig.log.state().read(|state| state.cluster.front_node(&NODE).unwrap().session.clone().unwrap().id);
    rig.apply(Command::LinkReport {
        node: NODE,
        session,
        tip: Some(tip(EXPIRY - 20)),
        inactive_channels: Vec::new(),
    });
    rig.pass(1_000);
    assert_eq!((rig.remedies.as_slice(), rig.closed_channels.len()), ([RescueRemedy::Owner].as_slice(), 0));
}

#[test]
fn without_permission_to_force_close_the_alarm_leaves_the_close_to_the_operator() {
    let mut rig = stranded();
    assert!(!rig.core.closing_permitted(true), "as long as LND did not say no, it is taken for a yes");
    assert!(rig.core.closing_permitted(false) && !rig.core.closing_permitted(false), "told once");
    set_height(&mut rig, EXPIRY - 20);
    assert_eq!(
        (rig.remedies.as_slice(), rig.closed_channels.len()),
        ([RescueRemedy::Operator].as_slice(), 0)
    );
    assert!(rig.core.closing_permitted(true), "with another macaroon");
    set_height(&mut rig, EXPIRY - 19);
    assert_eq!(rig.remedies.last(), Some(&RescueRemedy::Close));
    assert_eq!(rig.closed_channels, [CHANNEL]);
}

/// The fixture's force-close margin of 4 blocks is below the minimum, so the core uses the minimum instead.
#[test]
fn a_channel_is_closed_before_lnd_can_fail_a_replay() {
    let mut rig = stranded();
    rig.tell(|core, state, now| core.channels(BTreeSet::new(), state, now));
    set_height(&mut rig, EXPIRY - 25);
    assert_eq!((rig.alarms, rig.closed_channels.len()), (0, 0));
    set_height(&mut rig, EXPIRY - 24);
    assert_eq!((rig.alarms, rig.closed_channels.as_slice()), (1, [CHANNEL].as_slice()));
}

#[test]
fn a_replica_that_is_catching_up_delays_the_alarm_but_not_the_force_close() {
    let mut rig = stranded();
    rig.tell(|core, _, _| core.set_catching_up(true));
    set_height(&mut rig, EXPIRY - 22);
    assert_eq!((rig.alarms, rig.closed_channels.len()), (0, 1));
    rig.tell(|core, _, _| core.set_catching_up(false));
    rig.pass(50);
    assert_eq!(rig.alarms, 1, "it does not wait for the next block");
}

#[test]
fn a_connected_peer_gets_time_to_settle_off_chain_until_the_last_safe_block() {
    let mut rig = stranded();
    set_height(&mut rig, EXPIRY - 23);
    assert_eq!((rig.alarms, rig.closed_channels.len()), (0, 0));
    set_height(&mut rig, EXPIRY - 22);
    assert_eq!(rig.closed_channels, [CHANNEL]);
}

#[test]
fn a_force_close_is_retried_until_the_htlc_is_on_chain() {
    let mut rig = stranded();
    let end_attempt = |rig: &mut CoreFixture| rig.tell(|core, _, now| core.force_close_ended(CHANNEL, now));
    set_height(&mut rig, EXPIRY - 22);
    end_attempt(&mut rig);
    rig.pass(50);
    assert_eq!(rig.closed_channels.len(), 1, "LND is not flooded");
    rig.pass(10_000);
    assert_eq!(rig.closed_channels.len(), 2);
    set_height(&mut rig, EXPIRY - 21);
    assert_eq!((rig.alarms, rig.closed_channels.len()), (2, 2), "one alarm per block, one attempt at a time");
    end_attempt(&mut rig);
    rig.pass(50);
    assert_eq!(rig.closed_channels.len(), 3, "a new block ends the pause");
    end_attempt(&mut rig);
    rig.deliver(on_chain(with_an_output()));
    set_height(&mut rig, EXPIRY - 20);
    assert_eq!((rig.sent.len(), rig.closed_channels.len()), (2, 3));
}

#[test]
fn a_decided_htlc_is_force_closed_and_settled_on_chain_without_a_quorum() {
    let mut rig = stranded();
    rig.set_quorum(false);
    rig.close();
    rig.open_as(StreamMode::Degraded);
    set_height(&mut rig, EXPIRY - 24);
    assert_eq!(rig.closed_channels, [CHANNEL]);
    rig.deliver(on_chain(with_an_output()));
    assert_eq!(rig.sent, [(htlc(0), "settle"); 2]);
}

/// LND records the settlement only when the time lock on its own output expires, up to 2,016 blocks later.
#[test]
fn an_htlc_settled_on_chain_is_recorded_and_raises_no_alarm_after_its_expiry() {
    let mut rig = stranded();
    set_height(&mut rig, EXPIRY - 20);
    rig.deliver(on_chain(with_an_output()));
    assert_eq!(rig.sent.len(), 2, "it is settled there");
    let recorded =
        |rig: &CoreFixture| rig.log.state().read(|state| state.receiving.htlc(&key(0)).cloned().unwrap());
    assert!(recorded(&rig).on_chain && recorded(&rig).verdict == Some(Verdict::Settle));
    set_height(&mut rig, EXPIRY - 12);
    assert_eq!(rig.remedies, [RescueRemedy::Close, RescueRemedy::Claim]);
    for height in [EXPIRY, EXPIRY + 1, EXPIRY + 1_000] {
        set_height(&mut rig, height);
    }
    assert_eq!((rig.alarms, rig.closed_channels.len()), (2, 1));
}

#[test]
fn an_on_chain_htlc_without_its_channel_id_is_settled_after_the_decision() {
    let mut rig = CoreFixture::up_without_auto_settle();
    rig.deliver(with_an_output());
    let mut replay = on_chain(with_an_output());
    replay.id.as_mut().unwrap().chan_id = 0;
    rig.deliver(replay);
    assert_eq!((rig.sent.len(), rig.htlc_proposals()), (0, 1));
    rig.settle(1);
    assert!(rig.sent.contains(&(HtlcId { chan_id: 0, htlc_id: 0 }, "settle")), "{:?}", rig.sent);
}

fn is_on_chain(rig: &CoreFixture) -> bool {
    rig.log.state().read(|state| state.receiving.htlc(&key(0)).unwrap().on_chain)
}

#[test]
fn an_htlc_that_was_settled_on_chain_without_a_quorum_is_recorded_later() {
    let mut rig = stranded();
    rig.set_quorum(false);
    rig.close();
    rig.open_as(StreamMode::Degraded);
    rig.deliver(on_chain(with_an_output()));
    rig.pass(1_000);
    assert!(!is_on_chain(&rig));
    rig.close();
    rig.set_quorum(true);
    rig.open();
    rig.pass(1_000);
    assert!(is_on_chain(&rig));
}

#[test]
fn a_lost_report_of_an_on_chain_htlc_is_repeated_until_it_is_recorded() {
    let mut rig = stranded();
    rig.keep_proposals = true;
    rig.deliver(on_chain(with_an_output()));
    rig.fail_kept(&unavailable());
    rig.keep_proposals = false;
    assert!(!is_on_chain(&rig));
    rig.pass(1_000);
    assert!(is_on_chain(&rig));
    let proposals = rig.htlc_proposals();
    rig.pass(1_000);
    assert_eq!(rig.htlc_proposals(), proposals);
}

/// LND may not list the channel, because the peer can make it mark the channel as borked.
#[test]
fn the_channel_of_an_unconfirmed_htlc_is_closed_unless_the_htlc_has_expired() {
    for (height, expected) in [(EXPIRY - 20, vec![CHANNEL]), (EXPIRY, vec![])] {
        let mut rig = stranded();
        let outcome = mux_raft::machine::command::FinalOutcome::Unconfirmed;
        rig.tell(|core, state, now| core.final_known(htlc(0), outcome, state, now));
        set_height(&mut rig, height);
        assert_eq!(rig.closed_channels, expected);
    }
}

#[test]
fn a_claim_without_a_second_delivery_is_recorded_as_on_chain_before_it_is_final() {
    let mut rig = stranded();
    let outcome = mux_raft::machine::command::FinalOutcome::Settled;
    rig.keep_proposals = true;
    rig.tell(|core, state, now| core.went_on_chain(htlc(0), state, now));
    rig.fail_kept(&unavailable());
    rig.keep_proposals = false;
    rig.tell(|core, state, now| core.final_known(htlc(0), outcome, state, now));
    for expected in [&[false][..], &[true], &[]] {
        rig.tell(|core, state, _| {
            let unresolved = state.receiving.unresolved_htlcs(&core.config.node);
            assert_eq!(unresolved.map(|htlc| htlc.on_chain).collect::<Vec<_>>(), expected);
        });
        rig.pass(1_000);
    }
}
