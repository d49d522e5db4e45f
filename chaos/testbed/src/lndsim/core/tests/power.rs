//! Tests of startup states, restarts, and the state that survives a kill.

use super::*;
use mux_proto::lnrpc::WalletState;

fn phase(power: Power, duration_ms: u64) -> ctl::restart_request::Phase {
    ctl::restart_request::Phase { power: power.into(), duration_ms }
}

#[test]
fn a_restart_reports_the_wallet_state_of_each_configured_phase() {
    let mut fixture = Fixture::new();
    let phases = vec![phase(Power::Down, 100), phase(Power::WaitingToStart, 50), phase(Power::Locked, 10)];
    fixture.command(Command::Restart(ctl::RestartRequest { phases, ..Default::default() }));
    assert_eq!(fixture.core.wallet_state(), None);
    let mut states = Vec::new();
    for wait in [100, 50, 10] {
        fixture.advance(wait);
        states.push(fixture.core.wallet_state().unwrap());
    }
    assert_eq!(states, [WalletState::WaitingToStart, WalletState::Locked, WalletState::ServerActive]);
    assert!(fixture.others.iter().any(|output| matches!(output, Output::Listening(false))));
}

#[test]
fn a_standby_takes_no_htlc_and_runs_no_event_loop() {
    let mut fixture = Fixture::new();
    fixture.power(Power::WaitingToStart);
    assert!(fixture.others.iter().any(|output| matches!(output, Output::ResetConnections { of: None, .. })));
    let refused = fixture.apply(Input::Command(Box::new(Command::AddHtlc(Fixture::request(1))))).unwrap_err();
    assert!(matches!(refused, Rejected::Precondition(_)));
}

#[test]
fn a_client_that_connects_before_the_event_loop_runs_sees_the_replays_first() {
    let (mut fixture, _, key) = Fixture::with_held_htlc();
    fixture.take_deliveries();
    fixture.power(Power::RpcActive);
    fixture.connect();
    assert!(fixture.take_deliveries().is_empty());
    fixture.power(Power::ServerActive);
    assert_eq!(fixture.take_deliveries(), [key]);
}

#[test]
fn a_graceful_stop_closes_the_stream_with_switch_shutting_down() {
    let (mut fixture, _) = Fixture::connected();
    fixture.command(Command::Restart(ctl::RestartRequest { graceful: true, ..Default::default() }));
    assert_eq!(fixture.stream_error(), "switch shutting down");
}

#[test]
fn resolutions_and_signed_settles_survive_a_kill_but_the_mailbox_does_not() {
    let (mut fixture, stream) = Fixture::connected();
    let (done, signed, boxed, held) = (fixture.add(1), fixture.add(2), fixture.add(3), fixture.add(4));
    fixture.settle(stream, done, 1);
    fixture.limit(ctl::Stage::Signed);
    fixture.settle(stream, signed, 2);
    fixture.limit(ctl::Stage::Mailbox);
    fixture.settle(stream, boxed, 3);
    fixture.mine(2);
    fixture.take_deliveries();
    fixture.kill();
    assert_eq!(fixture.lookup(done), Ok((true, true)));
    assert_eq!(fixture.resolution(signed), None);
    assert_eq!(fixture.core.get_info().block_height, HEIGHT + 2);
    assert_eq!(fixture.core.outcomes_from(1, 10).len(), 2, "outcomes should survive a kill");
    fixture.connect();
    let mut delivered = fixture.take_deliveries();
    delivered.sort();
    assert_eq!(delivered, [boxed, held]);
    assert_eq!(fixture.add(5).htlc_id, 4, "HTLC indexes should continue after a kill");
    fixture.limit(ctl::Stage::Final);
    assert_eq!(fixture.resolution(signed), Some((true, true)));
}
