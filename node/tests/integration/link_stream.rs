//! Tests of the links' transport behaviour, over real gRPC against a scripted LND.

use crate::link_support::payments::{CHANNEL, HEIGHT, SCID, TIME, TestScreener, foreign, hash, request};
use crate::link_support::{
    ANSWERS_WINDOW_BYTES, FakeLnd, Listener, MACAROON, NARROW_MACAROON, NODE, links_config, until,
};
use mux_proto::lnrpc::{Channel, LookupHtlcResolutionResponse, WalletState};
use mux_proto::routerrpc::ResolveHoldForwardAction::{Fail, Resume, ResumeModified, Settle};
use mux_raft::consensus::Consensus as _;
use mux_raft::local::{LocalConsensus, SimulatedOutcome};
use mux_raft::machine::Command;
use mux_raft::machine::model::{FrontNodeAccess, FrontNodeEndpoint, FrontNodePolicy, InvoiceState};
use muxd::NodeWiring;
use muxd::link::{LinkPhase, LinkTiming, Links, LinksConfig};
use muxd::lnd::VerifiedNodes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

struct LinkFixture {
    lnd: FakeLnd,
    listener: Option<Listener>,
    log: Arc<LocalConsensus>,
    screener: Arc<TestScreener>,
    links: Links,
    dir: tempfile::TempDir,
}

/// Starts a link to a new LND, and waits until it is up.
async fn link_up() -> LinkFixture {
    let rig = link_to(FakeLnd::new(HEIGHT)).await;
    rig.until_phase(LinkPhase::Up).await;
    rig
}

async fn link_to(lnd: FakeLnd) -> LinkFixture {
    let dir = tempfile::tempdir().unwrap();
    let listener = lnd.listen(dir.path(), "tls.cert").await;
    let config = links_config(dir.path(), &[&listener]);
    start(lnd, Some(listener), dir, config)
}

fn start(
    lnd: FakeLnd,
    listener: Option<Listener>,
    dir: tempfile::TempDir,
    mut config: LinksConfig,
) -> LinkFixture {
    config.timing = LinkTiming {
        quorum_timeout: Duration::from_millis(300),
        degraded_after: Duration::from_secs(3),
        backoff_max: Duration::from_millis(200),
        ..LinkTiming::default()
    };
    let log = Arc::new(LocalConsensus::new(1, TIME));
    let screener = Arc::new(TestScreener::default());
    let wiring = NodeWiring { met: VerifiedNodes::kept_in(dir.path()), ..NodeWiring::default() };
    let links = Links::start_with(config, Arc::clone(&log) as _, Arc::clone(&screener) as _, wiring);
    LinkFixture { lnd, listener, log, screener, links, dir }
}

impl Drop for LinkFixture {
    fn drop(&mut self) {
        // Unblock the link. Otherwise a failed test would hang while its runtime shuts down.
        self.screener.let_go();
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
        // The link may see its stream as open slightly before the fake LND's task does.
        let streams = matches!(phase, LinkPhase::Up | LinkPhase::Degraded);
        until(&format!("{phase:?}"), || self.phase() == phase && (!streams || self.lnd.is_held())).await;
    }

    fn state_of(&self, payment: u8) -> Option<InvoiceState> {
        self.log.state().read(|state| state.invoice(&hash(payment)).map(|invoice| invoice.state))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_session_is_up_although_lnd_sends_no_headers_before_the_first_htlc() {
    let rig = link_up().await;
    rig.lnd.offer(request(1, 0));
    until("settled", || rig.lnd.actions() == [(0, Settle)]).await;
    let answer = rig.lnd.script.lock().answers[0].clone();
    assert_eq!(&answer.preimage[..], [1; 32]);
    rig.links.stop().await;
    until("the slot is free", || !rig.lnd.is_held()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_others_hear_whether_this_replica_could_take_the_stream() {
    let rig = link_to(FakeLnd::new(HEIGHT)).await;
    let reaches = || rig.log.status().borrow().members[&1].reaches(&NODE);
    until("connected", || reaches() == Some(true)).await;
    rig.lnd.script.lock().wallet = WalletState::WaitingToStart;
    until("lost", || reaches() == Some(false)).await;
    rig.lnd.script.lock().wallet = WalletState::ServerActive;
    until("back", || reaches() == Some(true)).await;
    rig.links.stop().await;
    assert_eq!(reaches(), Some(false));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_taken_slot_is_tried_again_until_it_is_free() {
    let lnd = FakeLnd::new(HEIGHT);
    lnd.script.lock().slot_taken = true;
    let rig = link_to(lnd).await;
    until("several refusals", || rig.lnd.script.lock().streams_refused >= 3).await;
    // On a busy machine, LND's rejection of the stream can arrive after its response to the link's probe. The link then
    // briefly assumes that it holds the interceptor slot, and must correct that.
    until("the refusal is understood, and no session is left of it", || {
        let front = rig.log.state().read(|state| state.front_node(&NODE).cloned());
        rig.phase() == LinkPhase::Opening && front.is_some_and(|front| front.session.is_none())
    })
    .await;
    rig.lnd.script.lock().slot_taken = false;
    rig.until_phase(LinkPhase::Up).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_lnd_ends_is_opened_again_and_replays_are_answered_again() {
    let rig = link_up().await;
    rig.lnd.offer(request(1, 0));
    until("settled", || rig.lnd.actions().len() == 1).await;
    for round in 2..5 {
        rig.lnd.kill_stream();
        until("held again", || rig.lnd.is_held() && rig.phase() == LinkPhase::Up).await;
        rig.lnd.offer(request(1, 0));
        until("settled again", || rig.lnd.actions() == vec![(0, Settle); round]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_lnd_offers_and_does_not_list_pays_nothing() {
    let rig = link_to(FakeLnd::new(HEIGHT)).await;
    rig.lnd.script.lock().channels = vec![Channel { active: true, chan_id: CHANNEL, ..Channel::default() }];
    rig.until_phase(LinkPhase::Up).await;
    rig.lnd.offer(request(2, 1));
    until("a real one", || rig.lnd.actions() == [(1, Settle)]).await;
    rig.lnd.script.lock().pending.clear();
    rig.lnd.offer_ghost(request(1, 0));
    until("answered by nothing that counts", || rig.lnd.actions() == [(1, Settle), (0, Fail)]).await;
    assert_eq!(rig.lnd.script.lock().answers[1].failure_message.len(), 292);
    assert_eq!(rig.state_of(1), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_chain_backend_stands_still_is_used_as_ever() {
    let rig = link_up().await;
    rig.lnd.script.lock().info_withheld = true;
    rig.lnd.offer(request(1, 0));
    until("settled", || rig.lnd.actions() == [(0, Settle)]).await;
    // The link must also work on a new stream, and for longer than `answer_timeout`.
    rig.lnd.kill_stream();
    until("opened again", || rig.lnd.script.lock().streams_opened == 2 && rig.lnd.is_held()).await;
    rig.lnd.offer(request(2, 1));
    until("settled, too", || rig.lnd.actions() == [(0, Settle), (1, Settle)]).await;
    tokio::time::sleep(LinkTiming::default().answer_timeout + Duration::from_secs(3)).await;
    assert_eq!((rig.phase(), rig.lnd.script.lock().streams_opened), (LinkPhase::Up, 2));
}

/// Waits until the link has loaded LND's channel list, which it needs to tell new HTLCs from replays. Sends a forward
/// on another channel and waits for the response.
async fn until_channels_are_listed(lnd: &FakeLnd) {
    let (mut probe, answered) = (foreign(0), lnd.actions().len());
    probe.incoming_circuit_key.as_mut().unwrap().chan_id = CHANNEL + 1;
    lnd.offer(probe);
    until("the probe is answered", || lnd.actions().len() > answered).await;
    let mut script = lnd.script.lock();
    script.answers.pop();
    script.pending.remove(&(CHANNEL + 1, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_htlc_for_another_does_not_wait_until_it_is_known_what_lnd_it_is_and_ours_do() {
    let lnd = FakeLnd::new(HEIGHT);
    lnd.script.lock().info_withheld = true;
    let rig = link_to(lnd).await;
    until("opened", || rig.lnd.is_held()).await;
    until_channels_are_listed(&rig.lnd).await;
    rig.lnd.offer(request(1, 5));
    rig.lnd.offer(foreign(6));
    until("it passes", || rig.lnd.actions() == [(6, Resume)]).await;
    // Replay a forward that is no longer pending. The link must not resume it.
    rig.lnd.offer_ghost(foreign(2));
    rig.lnd.offer(foreign(7));
    until("the next one passes", || rig.lnd.actions() == [(6, Resume), (7, Resume)]).await;
    assert_ne!(rig.phase(), LinkPhase::Up);
    rig.lnd.script.lock().info_withheld = false;
    until("settled", || rig.lnd.actions() == [(6, Resume), (7, Resume), (5, Settle)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_starts_while_the_chain_backend_stands_still_knows_the_node_again() {
    let LinkFixture { lnd, listener, links, dir, .. } = &mut link_to(FakeLnd::new(HEIGHT)).await;
    let phase = |links: &Links| links.status()[0].phase;
    until("up", || phase(links) == LinkPhase::Up && dir.path().join("FRONT_NODES").exists()).await;
    links.stop().await;
    until("let go", || !lnd.is_held()).await;
    lnd.script.lock().info_withheld = true;
    let config = links_config(dir.path(), &[listener.as_ref().unwrap()]);
    let (lnd, dir) = (lnd.clone(), std::mem::replace(dir, tempfile::tempdir().unwrap()));
    let next = start(lnd, None, dir, config);
    next.until_phase(LinkPhase::Up).await;
    next.lnd.offer(request(1, 0));
    until("settled", || next.lnd.actions() == [(0, Settle)]).await;
    assert!(next.lnd.script.lock().info_withheld, "it never said who it is");
}

/// `ListChannels` waits for LND's chain backend, as `GetInfo` does. `LookupHtlcResolution` does not.
#[tokio::test(flavor = "multi_thread")]
async fn an_htlc_for_another_that_ended_does_not_pass_though_lnd_does_not_list_its_channels() {
    let rig = link_up().await;
    rig.lnd.script.lock().channels_withheld = true;
    let record = LookupHtlcResolutionResponse { settled: true, offchain: true };
    rig.lnd.script.lock().records.insert((CHANNEL, 1), record);
    rig.lnd.offer_ghost(foreign(1));
    rig.lnd.offer(foreign(2));
    until("one without a record is not held for ever", || !rig.lnd.actions().is_empty()).await;
    rig.lnd.script.lock().pending.clear();
    rig.lnd.script.lock().channels_withheld = false;
    until("the other is answered late", || rig.lnd.actions() == [(2, ResumeModified), (1, Fail)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_of_lnd_with_a_new_certificate_needs_no_restart() {
    let mut rig = link_up().await;
    let address = rig.listener.take().unwrap().address;
    until("lost", || rig.phase() != LinkPhase::Up).await;
    rig.lnd.script.lock().offers = None;
    let (lnd, dir) = (rig.lnd.clone(), rig.dir.path().to_owned());
    let _listener = lnd.listen_at(&dir, "tls.cert", address).await;
    until("up again", || rig.lnd.is_held() && rig.phase() == LinkPhase::Up).await;
    rig.lnd.offer(request(1, 0));
    until("settled", || rig.lnd.actions() == [(0, Settle)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_certificate_of_lnd_is_as_good_and_the_next_one_is_asked_for_until_it_is_there() {
    let lnd = FakeLnd::new(HEIGHT);
    let dir = tempfile::tempdir().unwrap();
    let listener = lnd.listen_expired(dir.path(), "tls.cert").await;
    let address = listener.address;
    let config = links_config(dir.path(), &[&listener]);
    let mut rig = start(lnd.clone(), Some(listener), dir, config);
    rig.until_phase(LinkPhase::Up).await;
    // LND restarts with a newly generated certificate.
    drop(rig.listener.take());
    until("lost", || rig.phase() != LinkPhase::Up).await;
    lnd.script.lock().offers = None;
    let _renewed = lnd.listen_at(rig.dir.path(), "next.cert", address).await;
    rig.until_phase(LinkPhase::Refused).await;
    let (file, said) = (rig.dir.path().join("tls.cert"), rig.error());
    for part in [address.to_string(), file.display().to_string(), "copy the node's current tls.cert".into()] {
        assert!(said.contains(&part), "{part}: {said}");
    }
    assert!(!lnd.is_held());
    std::fs::copy(rig.dir.path().join("next.cert"), file).unwrap();
    until("up again", || rig.phase() == LinkPhase::Up && lnd.is_held()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_must_not_be_used_is_refused_with_what_to_change() {
    let rig = link_up().await;
    rig.lnd.script.lock().info.require_htlc_interceptor = false;
    rig.until_phase(LinkPhase::Refused).await;
    assert!(rig.error().contains("--requireinterceptor"), "{}", rig.error());
    until("the stream is given up", || !rig.lnd.is_held()).await;
    let count = |rig: &LinkFixture| {
        let script = rig.lnd.script.lock();
        (script.infos_asked, script.streams_opened)
    };
    let (asked, opened) = count(&rig);
    until("it is asked again, each time before anything else", || count(&rig).0 >= asked + 4).await;
    assert_eq!(count(&rig).1, opened);
    rig.lnd.script.lock().info.require_htlc_interceptor = true;
    rig.until_phase(LinkPhase::Up).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn another_certificate_or_macaroon_is_refused_by_name() {
    let lnd = FakeLnd::new(HEIGHT);
    let dir = tempfile::tempdir().unwrap();
    let mut listener = lnd.listen(dir.path(), "tls.cert").await;
    let other = lnd.listen(dir.path(), "other.cert").await;
    listener.cert.clone_from(&other.cert);
    std::fs::write(dir.path().join("macaroon"), b"wrong").unwrap();
    let config = links_config(dir.path(), &[&listener]);
    let rig = start(lnd, Some(listener), dir, config);
    rig.until_phase(LinkPhase::Refused).await;
    assert!(rig.error().contains("other.cert"), "{}", rig.error());
    std::fs::copy(rig.dir.path().join("tls.cert"), rig.dir.path().join("other.cert")).unwrap();
    until("the macaroon's turn", || rig.error().contains("macaroon")).await;
    assert!(rig.error().contains("verification failed"), "{}", rig.error());
    std::fs::write(rig.dir.path().join("macaroon"), MACAROON).unwrap();
    rig.until_phase(LinkPhase::Up).await;
}

/// The connection stays healthy, so no reconnect reloads the macaroon.
#[tokio::test(flavor = "multi_thread")]
async fn a_macaroon_that_lacks_the_interceptor_is_replaced_without_a_restart() {
    let lnd = FakeLnd::new(HEIGHT);
    let dir = tempfile::tempdir().unwrap();
    let listener = lnd.listen(dir.path(), "tls.cert").await;
    std::fs::write(dir.path().join("macaroon"), NARROW_MACAROON).unwrap();
    let config = links_config(dir.path(), &[&listener]);
    let rig = start(lnd, Some(listener), dir, config);
    let reaches = || rig.log.status().borrow().members[&1].reaches(&NODE);
    until("refused", || rig.error().contains("permission denied") && reaches() == Some(false)).await;
    std::fs::write(rig.dir.path().join("macaroon"), MACAROON).unwrap();
    rig.until_phase(LinkPhase::Up).await;
    assert_eq!(reaches(), Some(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_macaroon_that_was_replaced_and_withdrawn_costs_no_stream() {
    let rig = link_up().await;
    std::fs::write(rig.dir.path().join("macaroon"), NARROW_MACAROON).unwrap();
    let asked = {
        let mut script = rig.lnd.script.lock();
        script.is_revoked = true;
        script.infos_asked
    };
    until("welcome", || rig.lnd.script.lock().infos_asked > asked).await;
    rig.lnd.offer(request(1, 0));
    until("settled", || rig.lnd.actions() == [(0, Settle)]).await;
    assert_eq!((rig.phase(), rig.lnd.script.lock().streams_opened), (LinkPhase::Up, 1));
}

/// The replica holds LND's interceptor slot as soon as LND accepts the stream. Reopening the stream would briefly leave
/// the node without an interceptor.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_is_not_given_up_because_lnds_database_is_busy() {
    let lnd = FakeLnd::new(HEIGHT);
    lnd.script.lock().lookups_withheld = true;
    let rig = link_to(lnd).await;
    until("asked again", || rig.lnd.script.lock().lookups_asked > 1).await;
    assert_eq!(rig.lnd.script.lock().streams_opened, 1);
    rig.lnd.script.lock().lookups_withheld = false;
    rig.until_phase(LinkPhase::Up).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn of_several_endpoints_the_active_one_is_followed() {
    let (first, second) = (FakeLnd::new(HEIGHT), FakeLnd::new(HEIGHT));
    second.script.lock().wallet = WalletState::WaitingToStart;
    let dir = tempfile::tempdir().unwrap();
    let one = first.listen(dir.path(), "one.cert").await;
    let two = second.listen(dir.path(), "two.cert").await;
    let config = links_config(dir.path(), &[&two, &one]);
    let rig = start(first.clone(), Some(one), dir, config);
    until("the active one is held", || first.is_held() && rig.phase() == LinkPhase::Up).await;
    // LND fails over to its standby.
    first.script.lock().wallet = WalletState::WaitingToStart;
    first.kill_stream();
    second.script.lock().wallet = WalletState::ServerActive;
    until("the other one is held, alone", || {
        second.is_held() && !first.is_held() && rig.phase() == LinkPhase::Up
    })
    .await;
    drop(two);
}

#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_htlcs_are_drained_whatever_becomes_of_the_answers() {
    const COUNT: u64 = 5_000;
    let rig = link_up().await;
    until_channels_are_listed(&rig.lnd).await;
    for index in 0..COUNT {
        rig.lnd.offer(foreign(index));
    }
    until("all resumed", || rig.lnd.actions().len() == usize::try_from(COUNT).unwrap()).await;
    assert!(rig.lnd.actions().iter().all(|(_, action)| *action == Resume));
}

#[tokio::test(flavor = "multi_thread")]
async fn reading_goes_on_while_lnd_reads_no_answers() {
    const COUNT: u64 = 3_000;
    let rig = link_up().await;
    rig.lnd.script.lock().answers_unread = true;
    (0..COUNT).for_each(|index| rig.lnd.offer(foreign(index)));
    rig.lnd.offer(request(1, COUNT));
    // This HTLC was sent last, so once it is decided, the link has read all earlier ones.
    until("all are read", || rig.state_of(1) == Some(InvoiceState::Settling)).await;
    let streams = rig.lnd.script.lock().streams_opened;
    assert_eq!(streams, 1, "nothing had to be offered again");
    // Check that flow control blocked the link: fewer responses reached LND than the HTTP/2 window has bytes.
    let taken = rig.lnd.actions().len();
    assert!(taken < usize::try_from(ANSWERS_WINDOW_BYTES).unwrap(), "{taken} answers went out: not held up");
    rig.lnd.script.lock().answers_unread = false;
    let all = usize::try_from(COUNT).unwrap() + 1;
    until("all are answered", || rig.lnd.actions().len() == all).await;
    let answered: BTreeMap<_, _> = rig.lnd.actions().into_iter().collect();
    assert_eq!(answered.len(), all, "each of them once");
    assert_eq!(answered[&COUNT], Settle);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_the_slot_is_freed_and_then_held_degraded() {
    let rig = link_up().await;
    rig.lnd.offer(request(1, 0));
    until("settled", || rig.lnd.actions().len() == 1).await;
    until_channels_are_listed(&rig.lnd).await;
    rig.log.set_weather(SimulatedOutcome::NoQuorum);
    rig.lnd.offer(foreign(1));
    until("resumed", || rig.lnd.actions().contains(&(1, Resume))).await;
    rig.until_phase(LinkPhase::Yielding).await;
    until("the slot is free", || !rig.lnd.is_held()).await;
    rig.until_phase(LinkPhase::Degraded).await;
    until_channels_are_listed(&rig.lnd).await;
    rig.lnd.offer(foreign(2));
    rig.lnd.offer(request(2, 3));
    rig.lnd.offer(request(1, 0));
    until("what is safe is answered", || rig.lnd.actions().len() == 4).await;
    let mut answered = rig.lnd.actions()[2..].to_vec();
    answered.sort_by_key(|(htlc, _)| *htlc);
    assert_eq!(answered, [(0, Settle), (2, Resume)]);
    rig.log.set_weather(SimulatedOutcome::Fair);
    rig.until_phase(LinkPhase::Up).await;
    until("the held one is settled", || rig.lnd.actions().last() == Some(&(3, Settle))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_end_that_no_event_told_is_looked_up_at_the_next_connect() {
    let rig = link_up().await;
    rig.lnd.script.lock().channels = vec![Channel { active: true, chan_id: CHANNEL, ..Channel::default() }];
    rig.lnd.offer(request(1, 0));
    until("settled", || rig.lnd.actions().len() == 1).await;
    assert_eq!(rig.state_of(1), Some(InvoiceState::Settling));
    {
        let mut script = rig.lnd.script.lock();
        script.pending.clear();
        script.records.insert((CHANNEL, 0), LookupHtlcResolutionResponse { settled: true, offchain: true });
    }
    rig.lnd.kill_stream();
    until("final", || rig.state_of(1) == Some(InvoiceState::Settled)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_removed_and_comes_back_is_served_once_its_former_link_has_ended() {
    let rig = link_up().await;
    rig.screener.hold_up();
    rig.lnd.offer(request(1, 0));
    until("the link is held up", || rig.screener.was_asked()).await;
    rig.log.commit(Command::RemoveFrontNode { node: NODE, force: true }, None);
    until("it is gone", || rig.links.status().is_empty()).await;
    let listener = rig.listener.as_ref().unwrap();
    let endpoint = FrontNodeEndpoint {
        address: listener.address.to_string(),
        tls_cert: std::fs::read_to_string(&listener.cert).unwrap(),
    };
    let policy = FrontNodePolicy { scid: SCID, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
    let access = FrontNodeAccess {
        endpoints: vec![endpoint],
        macaroon: rig.dir.path().join("macaroon").display().to_string(),
        zone: String::new(),
    };
    rig.log.commit(Command::PutFrontNodeAccess { node: NODE, alias: "fake".into(), policy, access }, None);
    until("it is back", || !rig.links.status().is_empty()).await;
    // Connecting takes milliseconds, so a link that did not wait for the lock would have contacted LND within this
    // time.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(rig.phase(), LinkPhase::Disconnected, "the former link is still there");
    assert_eq!(rig.lnd.script.lock().streams_refused, 0);
    rig.screener.let_go();
    until("it is served again", || rig.phase() == LinkPhase::Up && rig.lnd.is_held()).await;
    rig.lnd.offer(request(2, 1));
    until("settled", || rig.lnd.actions().contains(&(1, Settle))).await;
}
