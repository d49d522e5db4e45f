//! Tests of a resolution's path from the mailbox to finality, including failures at each stage.

use super::*;
use crate::lndsim::core::ResolutionLookupError;

#[test]
fn a_settle_in_the_mailbox_is_lost_in_a_crash_and_the_htlc_is_replayed() {
    let (mut fixture, _, key) = Fixture::settled_up_to(ctl::Stage::Mailbox);
    assert_eq!(fixture.stage(key), ctl::Stage::Mailbox);
    assert!(!fixture.entry(key).preimage_revealed);
    fixture.take_deliveries();
    fixture.crash();
    fixture.limit(ctl::Stage::Final);
    let stream = fixture.connect();
    assert_eq!(fixture.take_deliveries(), [key]);
    assert_eq!(fixture.resolution(key), None);
    fixture.settle(stream, key, 1);
    assert_eq!(fixture.resolution(key), Some((true, true)));
}

#[test]
fn an_htlc_with_a_sent_but_unsigned_settle_is_replayed_after_a_crash() {
    let (mut fixture, _, key) = Fixture::settled_up_to(ctl::Stage::Sent);
    assert!(fixture.entry(key).preimage_revealed);
    assert!(matches!(fixture.outcome(key), Some(Resolution::Settle(_))));
    fixture.take_deliveries();
    fixture.crash();
    fixture.connect();
    assert_eq!(fixture.take_deliveries(), [key]);
    assert_eq!(fixture.stage(key), ctl::Stage::Locked);
}

#[test]
fn an_htlc_with_a_signed_settle_becomes_final_after_a_crash_without_a_replay() {
    let (mut fixture, _, key) = Fixture::settled_up_to(ctl::Stage::Signed);
    fixture.take_deliveries();
    fixture.crash();
    fixture.connect();
    assert!(fixture.take_deliveries().is_empty());
    assert_eq!(fixture.stage(key), ctl::Stage::Signed);
    fixture.limit(ctl::Stage::Final);
    assert_eq!(fixture.resolution(key), Some((true, true)));
}

#[test]
fn after_a_restart_a_channel_is_replayed_only_when_its_peer_reconnects() {
    let mut fixture = Fixture::new();
    fixture.open(OUT_CHAN, 0);
    fixture.connect();
    let here = fixture.add(1);
    let away = fixture.add_with(ctl::AddHtlcRequest { chan_id: OUT_CHAN, ..Fixture::request(2) });
    fixture.take_deliveries();
    fixture.command(Command::PeerDisconnect(ctl::ChannelRef { chan_id: OUT_CHAN }));
    fixture.crash();
    fixture.connect();
    assert_eq!(fixture.take_deliveries(), [here]);
    fixture.mine_to(EXPIRY - 19);
    assert!(fixture.failed_with(here).is_some());
    assert_eq!(
        fixture.stage(away),
        ctl::Stage::Locked,
        "the HTLC should stay pending while its peer is offline"
    );
    let channels = fixture.core.list_channels(&lnrpc::ListChannelsRequest::default()).channels;
    let channel = channels.iter().find(|channel| channel.chan_id == OUT_CHAN).unwrap();
    assert!(!channel.active && channel.pending_htlcs.len() == 1);
}

#[test]
fn replays_of_a_channel_come_in_add_order_to_a_connected_client() {
    let mut fixture = Fixture::new();
    let phases = vec![ctl::restart_request::Phase { power: Power::RpcActive.into(), duration_ms: 100 }];
    fixture.connect();
    let keys: Vec<HtlcKey> = (0..20).map(|n| fixture.add(n)).collect();
    fixture.take_deliveries();
    fixture.command(Command::Restart(ctl::RestartRequest { phases, ..Default::default() }));
    fixture.connect();
    assert!(fixture.take_deliveries().is_empty(), "no HTLC should be replayed before the event loop starts");
    fixture.advance(100);
    assert_eq!(fixture.take_deliveries(), keys);
}

#[test]
fn a_peer_that_stops_signing_after_the_preimage_causes_a_settle_event_but_no_final_event() {
    let mut fixture = Fixture::new();
    fixture.stop_signing(true);
    let stream = fixture.connect();
    let key = fixture.add(1);
    fixture.settle(stream, key, 1);
    assert_eq!(fixture.settle_events(key), 1);
    assert!(fixture.final_events(key).is_empty() && fixture.entry(key).preimage_revealed);
    assert_eq!(fixture.lookup(key), Err(ResolutionLookupError::Unknown));
    let pending = fixture.pending();
    assert!(pending.len() == 1 && pending[0].locked_in);
    fixture.stop_signing(false);
    assert_eq!(fixture.final_events(key), [(true, true)]);
    assert!(fixture.pending().is_empty());
}

#[test]
fn between_revocation_and_finality_the_htlc_is_pending_and_not_locked_in() {
    let (mut fixture, _, key) = Fixture::settled_up_to(ctl::Stage::Revoked);
    let pending = fixture.pending();
    assert!(pending.len() == 1 && !pending[0].locked_in && pending[0].htlc_index == key.htlc_id);
    fixture.limit(ctl::Stage::Final);
    assert_eq!(fixture.resolution(key), Some((true, true)));
}

#[test]
fn a_response_pauses_at_the_stage_limit_until_its_delay_expires() {
    let mut fixture = Fixture::new();
    let limit = ctl::Stage::Mailbox.into();
    let request = ctl::SetStageLimitRequest { chan_id: CHAN, limit, release_after_ms: 300 };
    fixture.command(Command::SetStageLimit(request));
    let stream = fixture.connect();
    let key = fixture.add(1);
    fixture.settle(stream, key, 1);
    fixture.advance(299);
    assert_eq!(fixture.stage(key), ctl::Stage::Mailbox);
    fixture.advance(1);
    assert_eq!(fixture.resolution(key), Some((true, true)));
}

#[test]
fn a_settle_for_a_disconnected_peer_stays_in_the_mailbox_until_the_peer_reconnects() {
    let (mut fixture, stream, key) = Fixture::with_held_htlc();
    fixture.command(Command::PeerDisconnect(ctl::ChannelRef { chan_id: CHAN }));
    fixture.settle(stream, key, 1);
    assert_eq!(fixture.stage(key), ctl::Stage::Mailbox);
    fixture.command(Command::PeerReconnect(ctl::ChannelRef { chan_id: CHAN }));
    assert_eq!(fixture.resolution(key), Some((true, true)));
    assert_eq!(fixture.take_deliveries(), [key], "the HTLC should be delivered only once");
}

#[test]
fn a_resolution_can_be_looked_up_even_if_its_final_event_was_dropped() {
    let mut fixture = Fixture::new();
    fixture.command(Command::DropFinalEvents(ctl::DropFinalEventsRequest { drop: true }));
    let stream = fixture.connect();
    let key = fixture.add(1);
    fixture.settle(stream, key, 1);
    assert!(fixture.final_events(key).is_empty());
    assert_eq!(fixture.lookup(key), Ok((true, true)));
}

#[test]
fn a_resolution_lookup_needs_the_store_flag_both_at_resolution_and_at_lookup() {
    let flag = |on| ctl::SetFlagsRequest { store_final_htlc_resolutions: Some(on), ..Default::default() };
    let (mut fixture, stream) = Fixture::connected();
    let recorded = fixture.add(1);
    fixture.settle(stream, recorded, 1);
    fixture.flags(flag(false));
    let forgotten = fixture.add(2);
    fixture.settle(stream, forgotten, 2);
    assert_eq!(fixture.lookup(recorded), Err(ResolutionLookupError::NotStored));
    fixture.flags(flag(true));
    assert_eq!(fixture.lookup(recorded), Ok((true, true)));
    assert_eq!(fixture.lookup(forgotten), Err(ResolutionLookupError::Unknown));
    assert_eq!(fixture.final_events(forgotten), [(true, true)], "the event does not need the flag");
}

/// Mirrors `NotifyChannelUpdate` in LND's htlcswitch/link.go. Only LND 0.21 emits these events.
#[test]
fn every_commitment_emits_a_channel_event_in_lnd_0_22_but_not_in_0_20() {
    let (mut fixture, stream) = Fixture::connected();
    let commitments = |fixture: &mut Fixture| {
        let others = std::mem::take(&mut fixture.others);
        others.iter().filter(|output| matches!(output, Output::Commitment(CHAN))).count()
    };
    commitments(&mut fixture);
    let key = fixture.add(1);
    assert_eq!(commitments(&mut fixture), 1);
    fixture.settle(stream, key, 1);
    assert_eq!(commitments(&mut fixture), 1);
    fixture.flags(ctl::SetFlagsRequest { version: Some("0.20.3-beta".to_owned()), ..Default::default() });
    fixture.add(2);
    assert_eq!(commitments(&mut fixture), 0);
}

#[test]
fn a_channel_rejects_htlcs_beyond_the_peers_balance_or_its_483_slots() {
    let (mut fixture, _) = Fixture::connected();
    let exhausted = |fixture: &mut Fixture, request| {
        fixture.apply(Input::Command(Box::new(Command::AddHtlc(request)))).unwrap_err()
    };
    let huge = ctl::AddHtlcRequest { incoming_amount_msat: 9_900_000_001, ..Fixture::request(1) };
    assert!(
        matches!(exhausted(&mut fixture, huge), Rejected::Exhausted(_)),
        "the HTLC exceeds the peer's balance"
    );
    for _ in 0..483 {
        fixture.add(1);
    }
    assert!(
        matches!(exhausted(&mut fixture, Fixture::request(1)), Rejected::Exhausted(_)),
        "the channel is full"
    );
    fixture.command(Command::PeerDisconnect(ctl::ChannelRef { chan_id: CHAN }));
    assert!(matches!(exhausted(&mut fixture, Fixture::request(1)), Rejected::Precondition(_)));
}

#[test]
fn an_unsigned_settle_is_resent_after_a_link_flap_without_replaying_the_htlc() {
    let (mut fixture, _, key) = Fixture::settled_up_to(ctl::Stage::Sent);
    fixture.take_deliveries();
    fixture.flap();
    assert_eq!((fixture.settle_events(key), fixture.take_deliveries().len()), (2, 0));
    fixture.limit(ctl::Stage::Final);
    assert_eq!(fixture.final_events(key), [(true, true)]);
}

#[test]
fn a_downstream_settle_returns_to_the_mailbox_after_a_crash_without_a_replay() {
    let mut fixture = Fixture::new();
    fixture.open(OUT_CHAN, 5_000_000);
    fixture.limit(ctl::Stage::Mailbox);
    let stream = fixture.connect();
    let key = fixture.add_with(Fixture::forward());
    fixture.resume(stream, key);
    fixture.take_deliveries();
    fixture.crash();
    fixture.connect();
    assert_eq!(fixture.stage(key), ctl::Stage::Mailbox);
    assert!(fixture.take_deliveries().is_empty(), "a resolved HTLC should not be replayed");
}
