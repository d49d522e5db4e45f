//! Tests of channels that close with pending HTLCs.

use super::*;
use ctl::force_close_request::Commitment;

const CSV: u32 = 4;
/// Confirmations that LND requires for the close of a 10,000,000 sat channel.
const CONFIRMATIONS: u32 = 3;

/// Returns a node that has signed a settle without storing its preimage.
fn signed_on_lnd_0_21() -> (Fixture, StreamId, HtlcKey) {
    let mut fixture = Fixture::new();
    fixture.flags(ctl::SetFlagsRequest { version: Some("0.21.7-beta".to_owned()), ..Default::default() });
    fixture.limit(ctl::Stage::Signed);
    let stream = fixture.connect();
    let key = fixture.add(1);
    fixture.settle(stream, key, 1);
    (fixture, stream, key)
}

#[test]
fn lnd_0_22_closes_for_an_incomplete_settle_and_claims_it_without_a_replay() {
    let (mut fixture, _, key) = Fixture::settled_up_to(ctl::Stage::Signed);
    fixture.take_deliveries();
    fixture.mine_to(EXPIRY - 16 + CONFIRMATIONS + 1 + CSV);
    assert!(fixture.take_deliveries().is_empty());
    assert_eq!(fixture.final_events(key), [(true, false)]);
}

#[test]
fn an_on_chain_htlc_is_replayed_with_its_expiry_as_auto_fail_height() {
    let (mut fixture, _, key) = Fixture::with_held_htlc();
    let first = fixture.deliveries[0].clone();
    fixture.take_deliveries();
    fixture.close(Commitment::Local);
    let again = fixture.deliveries[0].clone();
    assert_eq!(fixture.take_deliveries(), [key], "the held HTLC should be delivered again on chain");
    assert_eq!(again.auto_fail_height, i32::try_from(EXPIRY).unwrap());
    assert_eq!(again, ForwardHtlcInterceptRequest { auto_fail_height: again.auto_fail_height, ..first });
    fixture.mine_to(EXPIRY - 1);
    assert_eq!(fixture.stage(key), ctl::Stage::OnChain, "an on-chain HTLC should not be auto-failed");
    fixture.connect_again();
    assert_eq!(fixture.take_deliveries(), [key], "the HTLC should still be held");
}

#[test]
fn failing_or_resuming_an_on_chain_htlc_closes_the_stream_and_leaves_the_htlc_held() {
    let (mut fixture, stream, key) = Fixture::with_held_htlc();
    fixture.close(Commitment::Local);
    fixture.fail(stream, key);
    assert_eq!(fixture.stream_error(), "cannot fail held htlc in the on-chain flow");
    fixture.take_deliveries();
    let stream = fixture.connect();
    assert_eq!(fixture.take_deliveries(), [key]);
    fixture.resume(stream, key);
    assert_eq!(fixture.stream_error(), "cannot resume held htlc in the on-chain flow");
    fixture.connect();
    assert_eq!(fixture.take_deliveries(), [key]);
}

#[test]
fn a_settle_on_chain_is_final_only_after_the_last_stage_of_the_sweep() {
    let (mut fixture, stream, key) = Fixture::with_held_htlc();
    fixture.close(Commitment::Local);
    fixture.settle(stream, key, 1);
    assert!(!fixture.entry(key).preimage_revealed, "the claim has not confirmed yet");
    fixture.mine(1);
    assert!(matches!(fixture.outcome(key), Some(Resolution::Settle(_))));
    assert_eq!(fixture.resolution(key), None);
    fixture.mine(CSV - 1);
    assert_eq!(fixture.resolution(key), None);
    fixture.mine(1);
    assert_eq!(fixture.final_events(key), [(true, false)]);
    assert_eq!(fixture.lookup(key), Ok((true, false)));
}

#[test]
fn a_claim_on_the_peers_commitment_is_final_after_one_block() {
    let (mut fixture, stream, key) = Fixture::with_held_htlc();
    fixture.close(Commitment::RemoteLatest);
    fixture.settle(stream, key, 1);
    fixture.mine(1);
    assert_eq!(fixture.final_events(key), [(true, false)]);
}

#[test]
fn lnd_0_21_2_records_the_peers_timeout_spend_as_settled_if_it_was_claiming() {
    let (mut fixture, stream, key) = Fixture::with_held_htlc();
    fixture.flags(ctl::SetFlagsRequest { version: Some("0.21.2-beta".to_owned()), ..Default::default() });
    fixture.core.db.chain.claims_stuck = true;
    fixture.close(Commitment::RemoteLatest);
    fixture.settle(stream, key, 1);
    fixture.mine_to(EXPIRY + 1);
    assert_eq!(fixture.lookup(key), Ok((true, false)));
    assert!(!fixture.entry(key).node_paid && matches!(fixture.outcome(key), Some(Resolution::Fail(_))));
}

#[test]
fn one_preimage_claims_every_output_of_its_hash() {
    let (mut fixture, stream) = Fixture::connected();
    let (one, two, other) = (fixture.add(1), fixture.add(1), fixture.add(2));
    fixture.close(Commitment::RemoteLatest);
    fixture.settle(stream, one, 1);
    fixture.mine(1);
    assert_eq!(
        (fixture.resolution(one), fixture.resolution(two)),
        (Some((true, false)), Some((true, false)))
    );
    assert_eq!(fixture.stage(other), ctl::Stage::OnChain);
}

#[test]
fn a_known_preimage_claims_an_output_without_the_interceptor() {
    let mut fixture = Fixture::new();
    fixture.open(OUT_CHAN, 0);
    let stream = fixture.connect();
    let first = fixture.add(1);
    let second = fixture.add_with(ctl::AddHtlcRequest { chan_id: OUT_CHAN, ..Fixture::request(1) });
    fixture.close(Commitment::RemoteLatest);
    fixture.settle(stream, first, 1);
    fixture.take_deliveries();
    let request = ctl::ForceCloseRequest {
        chan_id: OUT_CHAN,
        commitment: Commitment::RemoteLatest.into(),
        wait_for_block: false,
    };
    fixture.command(Command::ForceClose(request));
    assert!(fixture.take_deliveries().is_empty());
    fixture.mine(1);
    assert_eq!(fixture.resolution(second), Some((true, false)));
}

#[test]
fn dust_is_lost_when_the_commitment_confirms_though_its_settle_was_accepted() {
    let mut fixture = Fixture::new();
    fixture.stop_signing(true);
    let stream = fixture.connect();
    let dust = ctl::AddHtlcRequest { incoming_amount_msat: 353_999, ..Fixture::request(1) };
    let key = fixture.add_with(dust);
    fixture.settle(stream, key, 1);
    assert!(fixture.entry(key).preimage_revealed);
    fixture.take_deliveries();
    fixture.close(Commitment::Local);
    assert!(fixture.take_deliveries().is_empty());
    assert_eq!(fixture.final_events(key), [(false, false)]);
    assert!(matches!(fixture.outcome(key), Some(Resolution::Settle(_))), "the payer should see a settle");
    assert!(fixture.entry(key).lost_as_dust);
}

#[test]
fn an_unclaimed_htlc_output_is_failed_back_at_its_expiry() {
    let (mut fixture, stream, key) = Fixture::with_held_htlc();
    fixture.close(Commitment::Local);
    fixture.mine_to(EXPIRY);
    assert_eq!(fixture.final_events(key), [(false, false)]);
    assert_eq!(fixture.failed_with(key), Some(Code::PermanentChannelFailure));
    assert!(!fixture.entry(key).lost_as_dust, "it had an output, and could have been claimed");
    fixture.settle(stream, key, 1);
    assert!(fixture.stream_error().starts_with("forward does not exist"), "the HTLC is no longer held");
}

#[test]
fn an_incomplete_off_chain_settle_does_not_make_lnd_0_21_force_close_before_expiry() {
    let (mut fixture, _, key) = signed_on_lnd_0_21();
    fixture.mine_to(EXPIRY - 1);
    assert_eq!(
        fixture.core.state().channels[0].status(),
        ctl::channel_entry::Status::Open,
        "LND should not force-close"
    );
    fixture.mine(1 + CONFIRMATIONS);
    assert_eq!(fixture.final_events(key), [(false, false)], "the peer should time the HTLC out on chain");
    assert!(fixture.entry(key).preimage_revealed && !fixture.entry(key).node_paid);
}

#[test]
fn a_borked_channel_is_listed_only_as_waiting_for_its_close() {
    let mut fixture = Fixture::new();
    fixture.command(Command::PeerBorks(ctl::ChannelRef { chan_id: CHAN }));
    assert!(fixture.core.list_channels(&Default::default()).channels.iter().all(|one| one.chan_id != CHAN));
    assert_eq!(fixture.core.pending_channels().waiting_close_channels.len(), 1);
}

#[test]
fn a_timely_force_close_replays_an_incompletely_settled_htlc_for_an_on_chain_claim() {
    let (mut fixture, stream, key) = signed_on_lnd_0_21();
    fixture.mine_to(EXPIRY - 22);
    fixture.take_deliveries();
    assert!(matches!(fixture.close_channel(true), Ok(Reply::Closing(CHAN, _))));
    let again = fixture.close_channel(true).unwrap_err();
    assert_eq!(again.to_string(), "channel is already in the process of being force closed");
    fixture.mine(CONFIRMATIONS - 1);
    let waiting = fixture.core.pending_channels().waiting_close_channels;
    assert_eq!((waiting[0].close_height, waiting[0].blocks_til_close_confirmed), (EXPIRY - 21, 1));
    assert!(fixture.take_deliveries().is_empty(), "the close has too few confirmations");
    fixture.mine(1);
    assert_eq!(fixture.core.pending_channels().pending_force_closing_channels.len(), 1);
    assert_eq!(fixture.take_deliveries(), [key], "the settled HTLC should be replayed on chain");
    fixture.settle(stream, key, 1);
    fixture.mine(1 + CSV);
    assert_eq!(fixture.final_events(key), [(true, false)]);
    let closed = fixture.core.closed_channels(lnrpc::ClosedChannelsRequest::default()).channels;
    assert_eq!(closed[0].close_type(), lnrpc::channel_close_summary::ClosureType::LocalForceClose);
}

#[test]
fn a_cooperative_close_needs_a_channel_without_htlcs() {
    let (mut fixture, stream, key) = Fixture::with_held_htlc();
    let refused = fixture.close_channel(false).unwrap_err().to_string();
    assert!(refused.starts_with("cannot coop close channel with active htlcs (number of active htlcs: 1)"));
    fixture.settle(stream, key, 1);
    fixture.close_channel(false).unwrap();
    assert!(fixture.core.list_channels(&lnrpc::ListChannelsRequest::default()).channels.is_empty());
}

#[test]
fn a_close_with_the_peers_latest_commitment_records_no_resolution_for_a_removed_htlc() {
    let (mut fixture, _, key) = Fixture::settled_up_to(ctl::Stage::Signed);
    fixture.close(Commitment::RemoteLatest);
    assert_eq!(fixture.stage(key), ctl::Stage::Vanished);
    assert!(fixture.final_events(key).is_empty() && fixture.lookup(key).is_err());
    assert!(fixture.entry(key).node_paid);
    assert!(fixture.core.list_channels(&lnrpc::ListChannelsRequest::default()).channels.is_empty());
}

#[test]
fn a_close_with_the_peers_previous_commitment_replays_an_htlc_with_a_signed_settle() {
    let (mut fixture, stream, key) = signed_on_lnd_0_21();
    fixture.take_deliveries();
    fixture.close(Commitment::RemotePrevious);
    assert_eq!(fixture.take_deliveries(), [key]);
    fixture.settle(stream, key, 1);
    fixture.mine(1);
    assert_eq!(fixture.final_events(key), [(true, false)]);
}

#[test]
fn on_chain_htlcs_are_replayed_after_a_restart_while_all_peers_are_offline() {
    let (mut fixture, _, key) = Fixture::with_held_htlc();
    fixture.close(Commitment::Local);
    fixture.take_deliveries();
    fixture.command(Command::Restart(ctl::RestartRequest { peers_stay_offline: true, ..Default::default() }));
    let stream = fixture.connect();
    assert_eq!(fixture.take_deliveries(), [key]);
    fixture.settle(stream, key, 1);
    fixture.mine(1 + CSV);
    assert_eq!(fixture.resolution(key), Some((true, false)));
}

#[test]
fn a_preimage_from_downstream_makes_the_node_close_in_time_by_itself() {
    let mut fixture = Fixture::new();
    fixture.open(OUT_CHAN, 5_000_000);
    fixture.stop_signing(true);
    let stream = fixture.connect();
    let key = fixture.add_with(Fixture::forward());
    fixture.resume(stream, key);
    fixture.mine_to(EXPIRY - 16 + CONFIRMATIONS + 1 + CSV);
    assert_eq!(fixture.resolution(key), Some((true, false)));
}

#[test]
fn a_force_close_by_the_peer_replays_htlcs_only_after_enough_confirmations() {
    let (mut fixture, stream, key) = Fixture::with_held_htlc();
    fixture.take_deliveries();
    let commitment = Commitment::RemoteLatest.into();
    fixture.command(Command::ForceClose(ctl::ForceCloseRequest {
        chan_id: CHAN,
        commitment,
        wait_for_block: true,
    }));
    fixture.mine(CONFIRMATIONS - 1);
    assert!(
        fixture.pending().len() == 1 && fixture.take_deliveries().is_empty(),
        "the HTLC is still pending"
    );
    let channel = lnrpc::ChanInfoRequest { chan_id: CHAN, ..Default::default() };
    assert!(fixture.core.get_chan_info(&channel).is_none(), "the channel should have left the graph");
    fixture.mine(1);
    assert_eq!(fixture.take_deliveries(), [key]);
    fixture.settle(stream, key, 1);
    fixture.mine(1);
    assert_eq!(fixture.resolution(key), Some((true, false)));
}

#[test]
fn lnd_0_21_replays_htlcs_after_the_first_confirmation_of_a_close() {
    let mut fixture = Fixture::new();
    fixture.flags(ctl::SetFlagsRequest { version: Some("0.20.3-beta".to_owned()), ..Default::default() });
    fixture.connect();
    let key = fixture.add(1);
    assert_eq!(fixture.deliveries[0].auto_fail_height, i32::try_from(EXPIRY - 13).unwrap());
    fixture.take_deliveries();
    fixture.close_channel(true).unwrap();
    fixture.mine(1);
    assert_eq!(fixture.take_deliveries(), [key]);
}

/// Mirrors `FailWithCode` in LND's htlcswitch/interceptable_switch.go.
#[test]
fn a_failure_that_needs_a_channel_update_is_rejected_on_a_spent_channel() {
    let (mut fixture, stream) = Fixture::connected();
    let (key, other) = (fixture.add(1), fixture.add(2));
    fixture.close_channel(true).unwrap();
    fixture.fail(stream, other);
    assert!(fixture.closed.is_empty(), "FAIL should work until the close confirms");
    fixture.mine(1);
    fixture.fail(stream, key);
    assert_eq!(fixture.stream_error(), "edge not found");
    fixture.take_deliveries();
    let stream = fixture.connect();
    assert_eq!(fixture.take_deliveries(), [key], "the HTLC should still be held");
    fixture.answer(stream, key, |r| (r.action, r.failure_message) = (1, vec![7; 292].into()));
    assert_eq!(fixture.closed.len(), 1, "an encrypted failure needs no channel_update");
}
