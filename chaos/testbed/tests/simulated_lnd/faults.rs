//! Faults of the simulated LND as a client sees them on the wire.

use std::time::Duration;

use crate::support::{
    InterceptorStream, SOON, connect, connect_via, control, htlc, intercept, preimage, start_intercepted,
    take_slot, wait,
};
use mux_proto::{
    lndsim::v1 as ctl,
    lnrpc::{self, lightning_client::LightningClient},
};
use mux_testbed::cluster::{RelayState, TcpRelay, ports};
use mux_testbed::lndsim::{Config, RunningNode, Server, core::Command};
use tokio::time::Instant;
use tonic::Code;

/// A delay that never expires during a test, however slowly the test runs.
const HOUR_MS: u64 = 3_600_000;

fn no_pings() -> Config {
    Config { ping_interval: Duration::from_millis(HOUR_MS), ..Config::new("alice") }
}

fn quick_pings() -> Config {
    let (ping_interval, ping_timeout) = (Duration::from_secs(1), Duration::from_secs(1));
    Config { ping_interval, ping_timeout, ..Config::new("alice") }
}

/// Starts a node with an interceptor whose connection then dies without being closed.
async fn half_open(config: Config) -> (RunningNode, InterceptorStream, TcpRelay) {
    let node = Server::start(config).await.unwrap();
    let relay = TcpRelay::start(node.grpc_addr()).await.unwrap();
    let stream = take_slot(&node, &connect_via(relay.address(), &node).await).await;
    relay.set(RelayState::Stalled);
    (node, stream, relay)
}

#[tokio::test]
async fn a_half_open_connection_holds_the_slot_until_keepalive_frees_it() {
    let (node, _stream, _relay) = half_open(no_pings()).await;
    let refused = intercept(&connect(&node).await).next().await.unwrap_err();
    assert_eq!(refused.message(), "interceptor already exists");

    let (node, stream, _relay) = half_open(quick_pings()).await;
    wait(&node, |state| !state.interceptor_connected).await;
    assert!(!stream.opening.is_finished(), "the client has not noticed the dead connection");
    let _next = take_slot(&node, &connect(&node).await).await;
}

#[tokio::test]
async fn an_idle_client_keeps_the_slot() {
    let (node, mut stream) = start_intercepted(quick_pings()).await;
    // Wait longer than the keepalive takes to drop a dead client. The HTTP/2 layer answers the pings.
    tokio::time::sleep(Duration::from_millis(3_500)).await;
    assert!(node.state().interceptor_connected);
    control(&node).await.add_htlc(htlc(1, 800)).await.unwrap();
    stream.next().await.unwrap();
}

/// Starts a node with an interceptor, cuts the stream, and delivers one HTLC to the dead stream.
async fn cut_with_htlc(config: Config, cut: ctl::CutStreamsRequest) -> (RunningNode, InterceptorStream) {
    let (node, stream) = start_intercepted(config).await;
    // No `await` separates these commands, so the node receives the HTLC before it detects the disconnect.
    node.command(Command::CutStreams(cut)).unwrap();
    node.command(Command::AddHtlc(htlc(1, 800))).unwrap();
    (node, stream)
}

#[tokio::test]
async fn after_a_stream_reset_new_clients_are_refused_until_the_node_frees_the_slot() {
    let cut = |hold_slot_ms| ctl::CutStreamsRequest { hold_slot_ms, ..Default::default() };
    let (node, mut stream) = cut_with_htlc(Config::new("alice"), cut(HOUR_MS)).await;
    stream.next().await.expect_err("the stream should be reset");
    let refused = intercept(&connect(&node).await).next().await.unwrap_err();
    assert_eq!(refused.message(), "interceptor already exists");
    assert_eq!(node.state().held_htlcs, 1, "the HTLC was sent to the dead stream and is held");

    let (node, _stream) = cut_with_htlc(Config::new("alice"), cut(2_000)).await;
    wait(&node, |state| !state.interceptor_connected).await;
    intercept(&connect(&node).await).next().await.expect("the HTLC should be replayed to the next client");
}

#[tokio::test]
async fn a_stalled_connection_holds_the_slot_until_the_nodes_keepalive_times_out() {
    let stall = ctl::CutStreamsRequest { mode: 2, ..Default::default() };
    let (node, stream) = cut_with_htlc(no_pings(), stall).await;
    let state = control(&node).await.get_state(ctl::GetStateRequest {}).await.unwrap().into_inner();
    assert!(!stream.opening.is_finished() && state.interceptor_connected);

    let (node, _stream) = cut_with_htlc(quick_pings(), stall).await;
    wait(&node, |state| !state.interceptor_connected).await;
    intercept(&connect(&node).await).next().await.expect("the HTLC was held");
}

#[tokio::test]
async fn an_htlc_whose_unsigned_settle_is_lost_in_a_crash_is_replayed() {
    let node = Server::start(Config::new("alice")).await.unwrap();
    let mut control = control(&node).await;
    let limit = |limit: ctl::Stage| ctl::SetStageLimitRequest { limit: limit.into(), ..Default::default() };
    control.set_stage_limit(limit(ctl::Stage::Mailbox)).await.unwrap();
    let mut stream = take_slot(&node, &connect(&node).await).await;
    control.add_htlc(htlc(1, 800)).await.unwrap();
    let first = stream.next().await.unwrap();
    stream.settle(&first, preimage(1)).await;
    wait(&node, |state| state.mailbox_packets == 1).await;
    let phases = vec![
        ctl::restart_request::Phase { power: ctl::Power::Down.into(), duration_ms: 100 },
        ctl::restart_request::Phase { power: ctl::Power::WaitingToStart.into(), duration_ms: HOUR_MS },
    ];
    control.restart(ctl::RestartRequest { phases, ..Default::default() }).await.unwrap();
    stream.next().await.expect_err("the node crashed");
    wait(&node, |state| state.power() == ctl::Power::WaitingToStart).await;
    let channel = connect(&node).await;
    let waiting = intercept(&channel).next().await.unwrap_err();
    assert_eq!(waiting.message(), "waiting to start, RPC services not available");
    let active = ctl::SetWalletStateRequest { power: ctl::Power::ServerActive.into() };
    node.command(Command::SetWalletState(active)).unwrap();
    wait(&node, |state| state.power() == ctl::Power::ServerActive).await;
    control.set_stage_limit(limit(ctl::Stage::Final)).await.unwrap();
    let mut stream = intercept(&channel);
    assert_eq!(stream.next().await.unwrap(), first, "the replay is identical");
    stream.settle(&first, preimage(1)).await;
    wait(&node, |state| state.last_outcome_seq == 1).await;
    assert!(node.ledger().htlcs[0].node_paid);
    assert_eq!(node.ledger().htlcs[0].answers.len(), 2);
}

#[tokio::test]
async fn a_node_that_is_down_refuses_connections() {
    let node = Server::start(Config::new("alice")).await.unwrap();
    let down = ctl::SetWalletStateRequest { power: ctl::Power::Down.into() };
    node.command(Command::SetWalletState(down)).unwrap();
    let cert = node.tls_cert_pem();
    let dial = crate::support::try_channel_to(node.grpc_addr(), &cert);
    assert!(tokio::time::timeout(SOON, dial).await.unwrap().is_err());
    let up = ctl::SetWalletStateRequest { power: ctl::Power::ServerActive.into() };
    node.command(Command::SetWalletState(up)).unwrap();
    connect(&node).await;
}

#[tokio::test]
async fn a_graceful_restart_closes_the_stream_with_switch_shutting_down() {
    let (node, mut stream) = start_intercepted(Config::new("alice")).await;
    let restart = ctl::RestartRequest { graceful: true, ..Default::default() };
    control(&node).await.restart(restart).await.unwrap();
    let ended = stream.next().await.unwrap_err();
    assert_eq!((ended.code(), ended.message()), (Code::Unknown, "switch shutting down"));
}

#[tokio::test]
async fn a_client_that_does_not_drain_its_stream_stops_the_whole_node() {
    let node = Server::start(Config { max_accepted_htlcs: 5_000, ..Config::new("alice") }).await.unwrap();
    let channel = connect(&node).await;
    let mut stream = take_slot(&node, &channel).await;
    // More HTLCs than fit into the HTTP/2 window and the server's buffer.
    const FLOOD: usize = 3_000;
    for _ in 0..FLOOD {
        node.command(Command::AddHtlc(htlc(1, 800))).unwrap();
    }
    let first = stream.next().await.unwrap();
    let (mut deliveries, deadline) = (0, Instant::now() + SOON);
    while deliveries != node.state().offers_sent || !node.state().blocked_on_send {
        assert!(Instant::now() < deadline, "the node never blocked on the client after {deliveries} HTLCs");
        deliveries = node.state().offers_sent;
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    assert!((deliveries as usize) < FLOOD, "{deliveries} sent");
    // The node reads the settle, but cannot process it while it is blocked on sending an HTLC.
    stream.settle(&first, preimage(1)).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(node.state().last_outcome_seq, 0);
    for _ in 1..FLOOD {
        stream.next().await.unwrap();
    }
    wait(&node, |state| state.last_outcome_seq == 1).await;
    assert!(!node.state().blocked_on_send);
}

#[tokio::test]
async fn responses_are_not_applied_until_a_frozen_node_reads_its_stream_again() {
    let node = Server::start(Config::new("alice")).await.unwrap();
    let mut control = control(&node).await;
    control.freeze_reads(ctl::FreezeReadsRequest { frozen: true }).await.unwrap();
    let mut stream = take_slot(&node, &connect(&node).await).await;
    control.add_htlc(htlc(1, 800)).await.unwrap();
    let intercepted = stream.next().await.unwrap();
    stream.settle(&intercepted, preimage(1)).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(node.ledger().htlcs[0].answers.is_empty());
    control.freeze_reads(ctl::FreezeReadsRequest { frozen: false }).await.unwrap();
    wait(&node, |state| state.last_outcome_seq == 1).await;
}

#[tokio::test]
async fn subscribers_of_a_crashed_node_are_cut_off() {
    let node = Server::start(Config::new("alice")).await.unwrap();
    let channel = connect(&node).await;
    let mut router = mux_proto::routerrpc::router_client::RouterClient::new(channel.clone());
    let events = router.subscribe_htlc_events(mux_proto::routerrpc::SubscribeHtlcEventsRequest {}).await;
    let mut events = events.unwrap().into_inner();
    events.message().await.unwrap();
    node.command(Command::Restart(ctl::RestartRequest::default())).unwrap();
    assert!(tokio::time::timeout(SOON, events.message()).await.unwrap().is_err());
    // This channel's connector cannot reconnect, so open a new channel.
    let mut lightning = LightningClient::new(connect(&node).await);
    lightning.get_info(lnrpc::GetInfoRequest {}).await.unwrap();
}

#[tokio::test]
async fn a_node_killed_and_started_again_in_its_directory_keeps_its_ports_and_its_database() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { dir: Some(dir.path().to_owned()), ..Config::new("alice") };
    let node = Server::start(Config { listen: ports::free(1).unwrap()[0], ..config.clone() }).await.unwrap();
    let (grpc, pubkey, cert) = (node.grpc_addr(), node.identity_pubkey().to_owned(), node.tls_cert_pem());
    let mut stream = take_slot(&node, &connect(&node).await).await;
    node.command(Command::AddHtlc(htlc(1, 800))).unwrap();
    node.command(Command::AddHtlc(htlc(2, 800))).unwrap();
    let intercepted = stream.next().await.unwrap();
    stream.settle(&intercepted, preimage(1)).await;
    wait(&node, |state| state.last_outcome_seq == 1).await;
    node.kill().await;
    let node = Server::start(config).await.unwrap();
    assert_eq!((node.identity_pubkey(), node.tls_cert_pem()), (pubkey.as_str(), cert));
    assert_eq!(node.grpc_addr(), grpc);
    let mut stream = intercept(&connect(&node).await);
    let again = stream.next().await.unwrap();
    assert_eq!(again.incoming_circuit_key.unwrap().htlc_id, 1, "only the unsettled HTLC is replayed");
    assert!(node.ledger().htlcs[0].node_paid);
}
