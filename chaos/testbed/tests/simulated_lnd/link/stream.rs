//! Tests how a link opens, keeps and reopens its interceptor stream.

use super::lnd::{LINK_CERT, LINK_MACAROON, TestLnd, WINDOW_BYTES, until};
use super::payments::{CHANNEL, POLICY, TestScreener, forward, hash, htlc, new_log};
use crate::support::{connect, take_slot};
use mux_proto::lndsim::v1::{
    AddHtlcRequest, AddHtlcsRequest, DropFinalEventsRequest, FreezeReadsRequest, Power, SetHeightRequest,
    channel_entry::Status as ChannelStatus,
};
use mux_proto::lnrpc::{Invoice, lightning_client::LightningClient};
use mux_proto::routerrpc::ResolveHoldForwardAction::{Fail, Resume, ResumeModified, Settle};
use mux_raft::consensus::Consensus as _;
use mux_raft::local::{LocalConsensus, SimulatedOutcome};
use mux_raft::machine::Command;
use mux_raft::machine::model::{FrontNodeAccess, FrontNodeEndpoint, InvoiceState, LND_INTERCEPT_DELTA};
use mux_testbed::lndsim::{Config, core::Command as LndCommand};
use muxd_front_node::VerifiedNodes;
use muxd_replica::NodeWiring;
use muxd_replica::config::Security;
use muxd_replica::definition::Definition;
use muxd_replica::link::{LinkPhase, LinkTiming, Links, LinksConfig};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

const GET_INFO: &str = "/lnrpc.Lightning/GetInfo";

struct LinkFixture {
    lnd: TestLnd,
    log: Arc<LocalConsensus>,
    screener: Arc<TestScreener>,
    links: Links,
}

/// Starts a link to a new LND, and waits until it is up.
async fn link_up() -> LinkFixture {
    link_up_to(&TestLnd::start().await).await
}

async fn link_up_to(lnd: &TestLnd) -> LinkFixture {
    let rig = link_to(lnd);
    rig.until_phase(LinkPhase::Up).await;
    rig
}

fn link_to(lnd: &TestLnd) -> LinkFixture {
    link_with(lnd, lnd.links_config())
}

fn link_with(lnd: &TestLnd, mut config: LinksConfig) -> LinkFixture {
    config.timing = LinkTiming {
        quorum_timeout: Duration::from_millis(300),
        degraded_after: Duration::from_secs(3),
        backoff_max: Duration::from_millis(200),
        ..LinkTiming::default()
    };
    let log = new_log();
    let screener = Arc::new(TestScreener::default());
    let wiring = NodeWiring { met: VerifiedNodes::kept_in(lnd.node.dir()), ..NodeWiring::default() };
    let definition = Definition::without_key(config.definition(&Security::default()));
    let links = Links::start(config, definition, Arc::clone(&log) as _, Arc::clone(&screener) as _, wiring);
    LinkFixture { lnd: lnd.clone(), log, screener, links }
}

impl Drop for LinkFixture {
    fn drop(&mut self) {
        // Unblock the link. Otherwise a failed test would hang while its runtime shuts down.
        self.screener.unblock();
    }
}

impl LinkFixture {
    fn phase(&self) -> LinkPhase {
        self.links.status()[0].phase
    }

    fn error(&self) -> String {
        self.links.status()[0].last_error.clone().unwrap_or_default()
    }

    async fn until_phase(&self, phase: LinkPhase) {
        // The link may see its stream as open slightly before LND does.
        let streams = matches!(phase, LinkPhase::Up | LinkPhase::Degraded);
        until(&format!("{phase:?}"), || self.phase() == phase && (!streams || self.lnd.has_interceptor()))
            .await;
    }

    fn state_of(&self, payment: u8) -> Option<InvoiceState> {
        self.log.state().find_invoice(&hash(payment)).unwrap().map(|found| found.invoice.state)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_session_is_up_although_lnd_sends_no_headers_before_the_first_htlc() {
    let rig = link_up().await;
    rig.lnd.add(htlc(1));
    until("settled", || rig.lnd.actions() == [(0, Settle)]).await;
    rig.links.stop().await;
    until("the slot is free", || !rig.lnd.has_interceptor()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_publishes_whether_it_can_reach_lnd() {
    let rig = link_to(&TestLnd::start().await);
    let reaches = || rig.log.status().borrow().members[&1].reaches(&rig.lnd.pubkey());
    until("connected", || reaches() == Some(true)).await;
    rig.lnd.set_power(Power::WaitingToStart);
    until("lost", || reaches() == Some(false)).await;
    rig.lnd.set_power(Power::ServerActive);
    until("back", || reaches() == Some(true)).await;
    rig.links.stop().await;
    assert_eq!(reaches(), Some(false));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_retries_an_occupied_interceptor_slot_until_it_is_free() {
    let lnd = TestLnd::start().await;
    let other_client = take_slot(&lnd.node, &connect(&lnd.node).await).await;
    let rig = link_to(&lnd);
    until("several refusals", || rig.lnd.node.state().streams_refused >= 3).await;
    // On a busy machine, LND's rejection of the stream can arrive after its response to the link's probe. The link then
    // briefly assumes that it holds the interceptor slot, and must correct that.
    until("the refusal is understood, and no session is left of it", || {
        let front = rig.log.state().read(|state| state.cluster.front_node(&rig.lnd.pubkey()).cloned());
        rig.phase() == LinkPhase::Opening && front.is_some_and(|front| front.session.is_none())
    })
    .await;
    until("the status advises the proxy's port", || rig.error().contains("cluster.listen")).await;
    drop(other_client);
    rig.until_phase(LinkPhase::Up).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_lnd_closes_is_reopened_and_replayed_htlcs_are_settled_again() {
    let rig = link_up().await;
    rig.lnd.add(htlc(1));
    until("settled", || rig.lnd.actions().len() == 1).await;
    for round in 2..5 {
        rig.lnd.run(LndCommand::EndStream);
        until("held again", || rig.lnd.has_interceptor() && rig.phase() == LinkPhase::Up).await;
        rig.lnd.replay(0);
        until("settled again", || rig.lnd.actions() == vec![(0, Settle); round]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replayed_htlc_that_is_not_pending_pays_no_invoice() {
    let lnd = TestLnd::start().await;
    // Without a record of the resolution, only the channel list shows that the HTLC is gone.
    lnd.set_flags(|flags| flags.store_final_htlc_resolutions = Some(false));
    lnd.add_failed(htlc(1));
    lnd.set_flags(|flags| flags.store_final_htlc_resolutions = Some(true));
    let rig = link_up_to(&lnd).await;
    rig.lnd.add(htlc(2));
    until("a real one", || rig.lnd.actions() == [(1, Settle)]).await;
    rig.lnd.resolve_answered();
    rig.lnd.replay(0);
    until("the replay is failed", || rig.lnd.actions() == [(0, Fail), (1, Settle)]).await;
    assert!(!lnd.node.ledger().htlcs[0].answers[0].in_nodes_name, "the response has a failure message");
    assert_eq!(rig.state_of(1), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn payments_continue_while_the_chain_backend_is_stalled() {
    let rig = link_up().await;
    rig.lnd.stall_backend(true);
    rig.lnd.add(htlc(1));
    until("settled", || rig.lnd.actions() == [(0, Settle)]).await;
    // The link must also work on a new stream, and for longer than `answer_timeout`.
    rig.lnd.run(LndCommand::EndStream);
    until("opened again", || rig.lnd.streams_accepted() == 2 && rig.lnd.has_interceptor()).await;
    rig.lnd.add(htlc(2));
    until("settled, too", || rig.lnd.actions() == [(0, Settle), (1, Settle)]).await;
    tokio::time::sleep(LinkTiming::default().answer_timeout + Duration::from_secs(3)).await;
    assert_eq!((rig.phase(), rig.lnd.streams_accepted()), (LinkPhase::Up, 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn forwards_are_resumed_while_payments_wait_for_lnds_identity() {
    let lnd = TestLnd::start().await;
    lnd.add_failed(forward());
    lnd.stall_backend(true);
    let rig = link_to(&lnd);
    until("opened", || rig.lnd.has_interceptor()).await;
    rig.lnd.until_channels_are_listed().await;
    rig.lnd.add(htlc(1));
    rig.lnd.add(forward());
    until("it passes", || rig.lnd.actions() == [(2, Resume)]).await;
    // Replay a forward that is no longer pending. The link must not resume it.
    rig.lnd.replay(0);
    rig.lnd.add(forward());
    until("the next one passes", || rig.lnd.actions() == [(2, Resume), (3, Resume)]).await;
    assert_ne!(rig.phase(), LinkPhase::Up);
    rig.lnd.stall_backend(false);
    until("settled", || rig.lnd.actions() == [(1, Settle), (2, Resume), (3, Resume)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_replica_uses_a_verified_node_whose_chain_backend_is_stalled() {
    let lnd = TestLnd::start().await;
    let first = link_up_to(&lnd).await;
    until("the node is remembered", || lnd.file("FRONT_NODES").exists()).await;
    first.links.stop().await;
    until("the slot is free", || !lnd.has_interceptor()).await;
    lnd.stall_backend(true);
    let _second = link_up_to(&lnd).await;
    lnd.add(htlc(1));
    until("settled", || lnd.actions() == [(0, Settle)]).await;
}

/// `ListChannels` waits for LND's chain backend, as `GetInfo` does. `LookupHtlcResolution` does not.
#[tokio::test(flavor = "multi_thread")]
async fn a_resolved_forward_is_not_resumed_while_list_channels_hangs() {
    let lnd = TestLnd::start().await;
    lnd.add_failed(forward());
    let rig = link_up_to(&lnd).await;
    rig.lnd.set_flags(|flags| flags.lists_wait = Some(true));
    rig.lnd.replay(0);
    rig.lnd.add(forward());
    until("one without a record is not held for ever", || !lnd.actions().is_empty()).await;
    assert_eq!(lnd.actions(), [(1, ResumeModified)]);
    rig.lnd.resolve_answered();
    rig.lnd.set_flags(|flags| flags.lists_wait = Some(false));
    until("the other is answered late", || rig.lnd.actions() == [(0, Fail), (1, ResumeModified)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_of_lnd_with_a_new_certificate_needs_no_restart() {
    let rig = link_up().await;
    rig.lnd.set_power(Power::Down);
    until("lost", || rig.phase() != LinkPhase::Up).await;
    rig.lnd.run(LndCommand::RotateTlsCert);
    rig.lnd.copy("tls.cert", LINK_CERT);
    rig.lnd.set_power(Power::ServerActive);
    until("up again", || rig.lnd.has_interceptor() && rig.phase() == LinkPhase::Up).await;
    rig.lnd.add(htlc(1));
    until("settled", || rig.lnd.actions() == [(0, Settle)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_certificate_is_accepted_and_its_successor_is_refused_until_it_is_pinned() {
    let (dir, key) = (tempfile::tempdir().unwrap(), rcgen::KeyPair::generate().unwrap());
    let mut expired = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
    expired.not_after = (SystemTime::now() - Duration::from_secs(86_400)).into();
    expired.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    std::fs::write(dir.path().join("tls.cert"), expired.self_signed(&key).unwrap().pem()).unwrap();
    std::fs::write(dir.path().join("tls.key"), key.serialize_pem()).unwrap();
    let lnd = TestLnd::start_with(Config { dir: Some(dir.path().into()), ..Config::new("alice") }).await;
    let rig = link_up_to(&lnd).await;
    lnd.run(LndCommand::RotateTlsCert);
    lnd.run(LndCommand::Restart(Default::default()));
    rig.until_phase(LinkPhase::Refused).await;
    let (address, file, said) = (lnd.node.grpc_addr(), lnd.file(LINK_CERT), rig.error());
    for part in [address.to_string(), file.display().to_string(), "copy the node's current tls.cert".into()] {
        assert!(said.contains(&part), "{part}: {said}");
    }
    assert!(!lnd.has_interceptor());
    lnd.copy("tls.cert", LINK_CERT);
    until("up again", || rig.phase() == LinkPhase::Up && lnd.has_interceptor()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_misconfigured_node_is_refused_and_the_error_names_the_flag() {
    let rig = link_up().await;
    rig.lnd.set_flags(|flags| flags.require_interceptor = Some(false));
    rig.until_phase(LinkPhase::Refused).await;
    assert!(rig.error().contains("--requireinterceptor"), "{}", rig.error());
    until("the stream is given up", || !rig.lnd.has_interceptor()).await;
    let count = || (rig.lnd.node.admitted_calls(GET_INFO), rig.lnd.streams_accepted());
    let (asked, opened) = count();
    until("it is asked again, each time before anything else", || count().0 >= asked + 4).await;
    assert_eq!(count().1, opened);
    rig.lnd.set_flags(|flags| flags.require_interceptor = Some(true));
    rig.until_phase(LinkPhase::Up).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_a_wrong_certificate_or_macaroon() {
    let (lnd, other) = (TestLnd::start().await, TestLnd::start().await);
    for name in [LINK_CERT, LINK_MACAROON] {
        std::fs::copy(other.file(name), lnd.file(name)).unwrap();
    }
    let rig = link_to(&lnd);
    rig.until_phase(LinkPhase::Refused).await;
    assert!(rig.error().contains(LINK_CERT), "{}", rig.error());
    lnd.copy("tls.cert", LINK_CERT);
    until("the macaroon's turn", || rig.error().contains("macaroon")).await;
    assert!(rig.error().contains("verification failed"), "{}", rig.error());
    rig.lnd.copy("multiplexer.macaroon", LINK_MACAROON);
    rig.until_phase(LinkPhase::Up).await;
}

/// The connection stays healthy, so no reconnect reloads the macaroon.
#[tokio::test(flavor = "multi_thread")]
async fn a_macaroon_that_lacks_the_interceptor_is_replaced_without_a_restart() {
    let lnd = TestLnd::start().await;
    lnd.node.refuse_admin_macaroon("/routerrpc.Router/HtlcInterceptor", "permission denied");
    let rig = link_to(&lnd);
    let reaches = || rig.log.status().borrow().members[&1].reaches(&rig.lnd.pubkey());
    until("refused", || rig.error().contains("permission denied") && reaches() == Some(false)).await;
    rig.lnd.copy("multiplexer.macaroon", LINK_MACAROON);
    rig.until_phase(LinkPhase::Up).await;
    assert_eq!(reaches(), Some(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn rotating_the_macaroon_keeps_the_stream_open() {
    let rig = link_up().await;
    rig.lnd.copy("multiplexer.macaroon", LINK_MACAROON);
    rig.lnd.node.refuse_admin_macaroon("/", "verification failed: signature mismatch");
    let asked = rig.lnd.node.admitted_calls(GET_INFO);
    until("the new macaroon is used", || rig.lnd.node.admitted_calls(GET_INFO) > asked).await;
    rig.lnd.add(htlc(1));
    until("settled", || rig.lnd.actions() == [(0, Settle)]).await;
    assert_eq!((rig.phase(), rig.lnd.streams_accepted()), (LinkPhase::Up, 1));
}

/// The replica holds LND's interceptor slot as soon as LND accepts the stream. Reopening the stream would briefly leave
/// the node without an interceptor.
#[tokio::test(flavor = "multi_thread")]
async fn the_stream_stays_open_while_lnds_database_blocks_lookups() {
    let lnd = TestLnd::start().await;
    lnd.run(LndCommand::BlockLookups(true));
    let rig = link_to(&lnd);
    until("asked again", || lnd.node.admitted_calls("/lnrpc.Lightning/LookupHtlcResolution") > 1).await;
    assert_eq!(rig.lnd.streams_accepted(), 1);
    rig.lnd.run(LndCommand::BlockLookups(false));
    rig.until_phase(LinkPhase::Up).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_with_several_endpoints_follows_the_active_lnd_after_a_failover() {
    let first = TestLnd::start().await;
    // The standby has the same key, and must accept the macaroon of the first node.
    let second =
        TestLnd::start_with(Config { standby: true, no_macaroons: true, ..Config::new("alice") }).await;
    let mut config = first.links_config();
    config.front_nodes[0].endpoints.insert(0, second.endpoint());
    let rig = link_with(&first, config);
    until("the active one is held", || first.has_interceptor() && rig.phase() == LinkPhase::Up).await;
    // LND fails over to its standby.
    first.set_power(Power::WaitingToStart);
    second.set_power(Power::ServerActive);
    until("the other one is held, alone", || {
        second.has_interceptor() && !first.has_interceptor() && rig.phase() == LinkPhase::Up
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_of_thousands_of_forwards_is_resumed() {
    const COUNT: usize = 5_000;
    let rig = link_up().await;
    rig.lnd.until_channels_are_listed().await;
    rig.lnd.run(LndCommand::AddHtlcs(AddHtlcsRequest { htlcs: vec![forward(); COUNT] }));
    until("all are answered", || rig.lnd.node.state().mailbox_packets as usize == COUNT).await;
    assert!(rig.lnd.actions().into_iter().eq((0..COUNT as u64).map(|index| (index, Resume))));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_keeps_reading_htlcs_while_lnd_does_not_read_responses() {
    const COUNT: usize = 3_000;
    let rig = link_up().await;
    rig.lnd.run(LndCommand::FreezeReads(FreezeReadsRequest { frozen: true }));
    rig.lnd.run(LndCommand::AddHtlcs(AddHtlcsRequest { htlcs: vec![forward(); COUNT] }));
    rig.lnd.add(htlc(1));
    // This HTLC was sent last, so once it is decided, the link has read all earlier ones.
    until("all are read", || rig.state_of(1) == Some(InvoiceState::Settling)).await;
    let streams = rig.lnd.streams_accepted();
    assert_eq!(streams, 1, "nothing had to be replayed");
    // Check that flow control blocked the link: fewer responses reached LND than the HTTP/2 window has bytes.
    let taken = rig.lnd.actions().len();
    assert!(taken < usize::try_from(WINDOW_BYTES).unwrap(), "{taken} answers went out: not held up");
    rig.lnd.run(LndCommand::FreezeReads(FreezeReadsRequest { frozen: false }));
    until("all are answered", || rig.lnd.node.state().held_htlcs == 0).await;
    let answered = rig.lnd.actions();
    assert!(answered.iter().map(|(index, _)| *index).eq(0..=COUNT as u64), "each of them once");
    assert_eq!(answered[COUNT].1, Settle);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_a_link_frees_the_slot_and_then_holds_it_in_degraded_mode() {
    let rig = link_up().await;
    rig.lnd.add(htlc(1));
    until("settled", || rig.lnd.actions().len() == 1).await;
    rig.lnd.until_channels_are_listed().await;
    rig.log.set_weather(SimulatedOutcome::NoQuorum);
    rig.lnd.add(forward());
    until("resumed", || rig.lnd.actions().contains(&(1, Resume))).await;
    rig.until_phase(LinkPhase::Yielding).await;
    until("the slot is free", || !rig.lnd.has_interceptor()).await;
    rig.until_phase(LinkPhase::Degraded).await;
    rig.lnd.until_channels_are_listed().await;
    rig.lnd.add(forward());
    rig.lnd.add(htlc(2));
    rig.lnd.replay(0);
    until("what is safe is answered", || rig.lnd.actions().len() == 4).await;
    assert_eq!(rig.lnd.actions(), [(0, Settle), (0, Settle), (1, Resume), (2, Resume)]);
    rig.log.set_weather(SimulatedOutcome::Fair);
    rig.until_phase(LinkPhase::Up).await;
    until("the held one is settled", || rig.lnd.actions().last() == Some(&(3, Settle))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resolution_without_an_event_is_looked_up_on_the_next_stream() {
    let rig = link_up().await;
    rig.lnd.run(LndCommand::DropFinalEvents(DropFinalEventsRequest { drop: true }));
    rig.lnd.add(htlc(1));
    until("settled", || rig.lnd.actions().len() == 1).await;
    assert_eq!(rig.state_of(1), Some(InvoiceState::Settling));
    rig.lnd.resolve_answered();
    rig.lnd.run(LndCommand::EndStream);
    until("final", || rig.state_of(1) == Some(InvoiceState::Settled)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_stores_the_preimage_in_lnd_for_a_protective_force_close() {
    let rig = link_up().await;
    let above_dust = AddHtlcRequest { incoming_amount_msat: 1_000_000, ..htlc(1) };
    // From this height on, the link gives the peer no more time to settle off chain.
    let height = above_dust.incoming_expiry - LND_INTERCEPT_DELTA;
    rig.lnd.add(above_dust);
    until("settled", || rig.lnd.actions() == [(0, Settle)]).await;
    rig.lnd.run(LndCommand::SetHeight(SetHeightRequest { height }));
    until("the channel is closing", || {
        let channels = rig.lnd.node.state().channels;
        channels
            .iter()
            .any(|channel| channel.chan_id == CHANNEL && channel.status() == ChannelStatus::Closing)
    })
    .await;
    // LND refuses a second invoice with the same preimage.
    let mut client = LightningClient::new(connect(&rig.lnd.node).await);
    let added = client.add_invoice(Invoice { r_preimage: vec![1; 32].into(), ..Invoice::default() }).await;
    let is_duplicate = added.as_ref().is_err_and(|status| status.message().contains("already exists"));
    assert!(is_duplicate, "LND was not given the preimage: {added:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_removed_and_added_again_connects_only_after_its_old_link_stops() {
    let rig = link_up().await;
    let node = rig.lnd.pubkey();
    rig.screener.block();
    rig.lnd.add(htlc(1));
    until("the link is held up", || rig.screener.was_asked()).await;
    rig.log.commit(Command::RemoveFrontNode { node, force: true }, None);
    until("it is gone", || rig.links.status().is_empty()).await;
    let endpoint =
        FrontNodeEndpoint { address: rig.lnd.endpoint().address, tls_cert: rig.lnd.node.tls_cert_pem() };
    let access = FrontNodeAccess {
        endpoints: vec![endpoint],
        macaroon: rig.lnd.file(LINK_MACAROON).display().to_string(),
        zone: String::new(),
    };
    rig.log.commit(Command::PutFrontNodeAccess { node, alias: "alice".into(), policy: POLICY, access }, None);
    until("it is back", || !rig.links.status().is_empty()).await;
    // Connecting takes milliseconds, so a link that did not wait for the lock would have contacted LND within this
    // time.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(rig.phase(), LinkPhase::Disconnected, "the former link is still there");
    assert_eq!(rig.lnd.node.state().streams_refused, 0);
    rig.screener.unblock();
    until("it is served again", || rig.phase() == LinkPhase::Up && rig.lnd.has_interceptor()).await;
    rig.lnd.add(htlc(2));
    until("settled", || rig.lnd.actions().contains(&(1, Settle))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tip_of_a_big_node_is_confirmed_without_get_info() {
    let lnd = TestLnd::start().await;
    (0..30).for_each(|_| lnd.run(LndCommand::OpenChannel(Default::default())));
    let rig = link_up_to(&lnd).await;
    let calls = |uri: &str| rig.lnd.node.admitted_calls(uri);
    let wait_for_probe = async || {
        let before = calls("/chainrpc.ChainKit/GetBlockHash");
        until("the tip is checked", || calls("/chainrpc.ChainKit/GetBlockHash") > before).await;
        calls("/lnrpc.Lightning/GetInfo")
    };
    assert_eq!(wait_for_probe().await, wait_for_probe().await);
    assert_eq!(rig.phase(), LinkPhase::Up);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_channels_activity_follows_its_peer_while_list_channels_hangs() {
    let rig = link_up().await;
    let active = || rig.links.status()[0].channels.map_or(0, |sums| sums.active);
    until("the channels are listed", || active() > 0).await;
    let is_subscribed = || rig.lnd.node.admitted_calls("/lnrpc.Lightning/SubscribeChannelEvents") > 0;
    until("the link hears of changes", is_subscribed).await;
    rig.lnd.set_flags(|flags| flags.lists_wait = Some(true));
    rig.lnd.run(LndCommand::PeerDisconnect(Default::default()));
    until("no channel is active", || active() == 0).await;
    rig.lnd.run(LndCommand::PeerReconnect(Default::default()));
    until("a channel is active again", || active() > 0).await;
}
