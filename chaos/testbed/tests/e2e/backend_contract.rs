//! What the proxy and the replicas rely on in a front node. Each test runs against the simulated LND, and against the
//! real plugin and backend in a simulated Core Lightning.

use crate::support::{SOON, wait_until};
use mux_proto::lndsim::v1::{
    self as ctl, AddHtlcRequest, CutStreamsRequest, ForceCloseRequest, MineBlocksRequest, RestartRequest,
    SetStageLimitRequest, Stage,
};
use mux_raft::types::Preimage;
use mux_testbed::cluster::until;
use mux_testbed::lndsim::core::{Command, Reply};
use mux_testbed::lndsim::{Config, RunningNode, Server};
use muxd_cln::backend::ClnNet;
use muxd_front_node::stream::{Stream, StreamItem};
use muxd_front_node::{DeliveryOrder, guarded_resume};
use muxd_front_node::{EndpointConfig, LndClient, LndError, LndNet, LocalLnd, Refusal, TlsNet, listing};
use muxd_lightning::htlc::{Failure, HtlcAction, HtlcChanges, HtlcId, HtlcRequest, Resolution};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::time::timeout;

const PREIMAGE: Preimage = Preimage([7; 32]);
const AMOUNT_MSAT: u64 = 1_000_500;
const VIRTUAL_SCID: u64 = 9_000_000 << 40;
const HEIGHT: u32 = 800;
const EXPIRY: u32 = HEIGHT + 60;

/// Runs each of these functions against both backends.
macro_rules! for_both {
    ($($name:ident),* $(,)?) => {
        mod lnd {
            $(#[tokio::test] async fn $name() { Box::pin(super::$name(super::Node::start(false).await)).await; })*
        }
        mod cln {
            $(#[tokio::test] async fn $name() { Box::pin(super::$name(super::Node::start(true).await)).await; })*
        }
    };
}

for_both!(
    an_htlc_is_delivered_and_listed_until_its_settlement_is_final,
    a_held_htlc_is_replayed_with_the_same_id_after_a_reconnect_or_restart,
    identical_htlcs_on_two_channels_are_replayed_with_their_own_ids,
    equal_htlcs_keep_their_outcomes_while_no_client_is_connected,
    an_unanswered_htlc_is_failed_19_blocks_before_its_expiry,
    an_on_chain_htlc_is_replayed_and_claimed,
    a_resumed_forward_is_forwarded,
    a_guarded_resume_fails_a_new_forward,
    htlcs_of_one_commitment_are_delivered_in_the_order_that_the_backend_declares,
    a_channel_event_is_sent_when_a_peer_disconnects_or_reconnects,
    a_node_whose_newest_block_has_an_old_timestamp_is_not_synced,
    htlc_resolutions_can_still_be_looked_up_after_a_restart,
    a_second_interceptor_and_calls_without_a_valid_macaroon_are_refused,
);

struct Node {
    sim: RunningNode,
    net: Arc<dyn LndNet>,
}

impl Node {
    async fn start(is_cln: bool) -> Self {
        let sim = Server::start(Config { is_cln, height: HEIGHT, ..Config::new("alice") }).await.unwrap();
        let macaroon = std::fs::read(&sim.ready().macaroon).unwrap();
        let net: Arc<dyn LndNet> = if is_cln {
            Arc::new(ClnNet::at(sim.dir().join("mux.sock"), macaroon))
        } else {
            Arc::new(TlsNet)
        };
        Self { sim, net }
    }

    fn endpoint(&self) -> EndpointConfig {
        EndpointConfig {
            address: self.sim.grpc_addr().to_string(),
            tls_cert: self.sim.ready().tls_cert.clone().into(),
        }
    }

    /// Connects as the proxy does, and retries until it intercepts.
    async fn intercept(&self) -> Client {
        let dialer =
            LocalLnd::new(Arc::clone(&self.net), &self.endpoint(), self.sim.ready().macaroon.clone());
        let open = || async {
            let calls = dialer.connect().await.ok()?;
            let mut stream = Stream::open(calls.clone(), ());
            matches!(stream.items.recv().await?, StreamItem::Held).then_some(Client { calls, stream })
        };
        wait_until("the client intercepts", open).await
    }

    fn run(&self, command: Command) -> Reply {
        self.sim.command(command).unwrap()
    }

    fn add(&self, outgoing_requested_chan_id: u64) -> HtlcId {
        let channels = self.sim.state().channels;
        let chan_id = channels.iter().find(|channel| channel.remote_msat > 0).unwrap().chan_id;
        self.add_on(chan_id, outgoing_requested_chan_id)
    }

    fn request(chan_id: u64, outgoing_requested_chan_id: u64) -> AddHtlcRequest {
        AddHtlcRequest {
            chan_id,
            payment_hash: PREIMAGE.payment_hash().0.to_vec().into(),
            incoming_amount_msat: AMOUNT_MSAT,
            outgoing_amount_msat: AMOUNT_MSAT - 1,
            incoming_expiry: EXPIRY,
            outgoing_expiry: EXPIRY - 30,
            outgoing_requested_chan_id,
            onion_blob: vec![3; 1_366].into(),
            downstream_preimage: PREIMAGE.0.to_vec().into(),
            ..AddHtlcRequest::default()
        }
    }

    fn add_on(&self, chan_id: u64, outgoing_requested_chan_id: u64) -> HtlcId {
        let request = Self::request(chan_id, outgoing_requested_chan_id);
        let Reply::Added(key) = self.run(Command::AddHtlc(request)) else { panic!("no HTLC was added") };
        HtlcId { chan_id: key.chan_id, htlc_id: key.htlc_id }
    }

    fn mine(&self, blocks: u32) {
        self.run(Command::MineBlocks(MineBlocksRequest { blocks }));
    }

    fn limit(&self, limit: Stage) {
        self.run(Command::SetStageLimit(SetStageLimitRequest {
            chan_id: 0,
            limit: limit.into(),
            release_after_ms: 0,
        }));
    }

    fn force_close(&self, id: HtlcId) {
        self.run(Command::ForceClose(ForceCloseRequest { chan_id: id.chan_id, ..Default::default() }));
    }

    async fn wait(&self, id: HtlcId, fits: impl Fn(&ctl::HtlcEntry) -> bool) {
        let key = mux_testbed::lndsim::core::HtlcKey { chan_id: id.chan_id, htlc_id: id.htlc_id };
        timeout(SOON, self.sim.wait_for(|core| core.htlc(key).is_some_and(|htlc| fits(&htlc))))
            .await
            .unwrap();
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        assert!(
            std::thread::panicking() || self.sim.state().complaints.is_empty(),
            "{:?}",
            self.sim.state().complaints
        );
    }
}

struct Client {
    calls: LndClient,
    stream: Stream,
}

impl Client {
    async fn next_htlc(&mut self) -> Arc<HtlcRequest> {
        match timeout(SOON, self.stream.items.recv()).await.unwrap().unwrap() {
            StreamItem::Request(request) => request,
            StreamItem::Attached | StreamItem::Held => panic!("the slot was granted twice"),
            StreamItem::Ended(error) => panic!("{error}"),
        }
    }

    fn answer(&self, id: HtlcId, action: HtlcAction) {
        self.stream.answers.send(Resolution::new(id, action));
    }

    /// Waits for the final resolution, and returns whether it is a settlement and whether it is off chain.
    async fn outcome(&self, id: HtlcId) -> (bool, bool) {
        let found = || async { self.calls.lookup_htlc(id.chan_id, id.htlc_id).await.unwrap() };
        let record = wait_until("the HTLC has a final resolution", found).await;
        (record.settled, record.offchain)
    }
}

fn refusal() -> HtlcAction {
    HtlcAction::Fail(Some(Failure::Message(Box::new([9; 292]))))
}

async fn an_htlc_is_delivered_and_listed_until_its_settlement_is_final(node: Node) {
    let mut client = node.intercept().await;
    let mut events = client.calls.htlc_events().await.unwrap();
    node.limit(Stage::Signed);
    let id = node.add(VIRTUAL_SCID);
    let expected = HtlcRequest {
        id: Some(id),
        payment_hash: PREIMAGE.payment_hash().0.to_vec().into(),
        incoming_amount_msat: AMOUNT_MSAT,
        incoming_expiry: EXPIRY,
        outgoing_amount_msat: AMOUNT_MSAT - 1,
        outgoing_expiry: EXPIRY - 30,
        outgoing_requested_chan_id: VIRTUAL_SCID,
        onion_blob: vec![3; 1_366].into(),
        auto_fail_height: (EXPIRY - 19).try_into().unwrap(),
        ..HtlcRequest::default()
    };
    assert_eq!(*client.next_htlc().await, expected);
    let listed = listing(&client.calls.list_channels().await.unwrap());
    assert!(listed.contains(&id) && listed.active.contains(&id.chan_id), "{listed:?}");
    client.answer(id, HtlcAction::Settle(PREIMAGE));
    node.wait(id, |htlc| htlc.stage() == Stage::Signed).await;
    assert_eq!(
        client.calls.lookup_htlc(id.chan_id, id.htlc_id).await.unwrap(),
        None,
        "the peer has not signed"
    );
    node.limit(Stage::Final);
    let is_final = |event| matches!(event, Some(mux_proto::routerrpc::htlc_event::Event::FinalHtlcEvent(end)) if end.settled);
    while !is_final(timeout(SOON, events.message()).await.unwrap().unwrap().unwrap().event) {}
    assert_eq!(client.outcome(id).await, (true, true));
    assert_eq!(client.calls.list_channels().await.unwrap()[0].pending_htlcs, []);
}

async fn a_held_htlc_is_replayed_with_the_same_id_after_a_reconnect_or_restart(node: Node) {
    let mut client = node.intercept().await;
    let (id, first) = (node.add(VIRTUAL_SCID), client.next_htlc().await);
    for fault in
        [Command::CutStreams(CutStreamsRequest::default()), Command::Restart(RestartRequest::default())]
    {
        // A simulated CLN splices its channels meanwhile.
        node.mine(9);
        node.run(fault);
        assert!(matches!(timeout(SOON, client.stream.items.recv()).await, Ok(Some(StreamItem::Ended(_)))));
        client = node.intercept().await;
        assert_eq!(client.next_htlc().await, first);
    }
    client.answer(id, refusal());
    assert_eq!(client.outcome(id).await, (false, true));
}

async fn identical_htlcs_on_two_channels_are_replayed_with_their_own_ids(node: Node) {
    let open = || ctl::OpenChannelRequest { capacity_sat: 100_000, ..Default::default() };
    let channels = [open(), open()].map(|open| match node.run(Command::OpenChannel(open)) {
        Reply::Opened(chan_id, _) => chan_id,
        _ => panic!("no channel was opened"),
    });
    let mut client = node.intercept().await;
    // A simulated CLN splices its channels before the HTLCs arrive, and again while it holds them.
    node.mine(9);
    let ids = channels.map(|chan_id| node.add_on(chan_id, VIRTUAL_SCID));
    assert_eq!(ids[0].htlc_id, ids[1].htlc_id);
    client.next_htlc().await;
    client.next_htlc().await;
    node.mine(9);
    drop(client);
    let mut client = node.intercept().await;
    let delivered =
        BTreeSet::from([client.next_htlc().await.id.unwrap(), client.next_htlc().await.id.unwrap()]);
    assert_eq!(delivered, ids.into());
    client.answer(ids[0], refusal());
    client.answer(ids[1], HtlcAction::Settle(PREIMAGE));
    assert_eq!([client.outcome(ids[0]).await, client.outcome(ids[1]).await], [(false, true), (true, true)]);
}

async fn equal_htlcs_keep_their_outcomes_while_no_client_is_connected(node: Node) {
    let mut client = node.intercept().await;
    node.limit(Stage::Signed);
    let mut expected = Vec::new();
    for is_settled in [false, true, false, true] {
        let id = node.add(VIRTUAL_SCID);
        client.next_htlc().await;
        client.answer(id, if is_settled { HtlcAction::Settle(PREIMAGE) } else { refusal() });
        node.wait(id, |htlc| htlc.stage() == Stage::Signed).await;
        expected.push((id, is_settled));
    }
    drop(client);
    node.run(Command::Restart(RestartRequest::default()));
    node.limit(Stage::Final);
    let client = node.intercept().await;
    for (id, is_settled) in expected {
        assert_eq!(client.outcome(id).await, (is_settled, true), "{id:?}");
    }
}

async fn an_unanswered_htlc_is_failed_19_blocks_before_its_expiry(node: Node) {
    let mut client = node.intercept().await;
    let (early, late) = (node.add(VIRTUAL_SCID), node.add(VIRTUAL_SCID));
    client.next_htlc().await;
    client.next_htlc().await;
    node.mine(EXPIRY - 20 - HEIGHT);
    client.answer(early, HtlcAction::Settle(PREIMAGE));
    assert_eq!(client.outcome(early).await, (true, true));
    drop(client);
    node.mine(1);
    node.wait(late, |htlc| htlc.outcome.is_some() && htlc.answers.iter().all(|answer| !answer.in_nodes_name))
        .await;
    assert_eq!(node.intercept().await.outcome(late).await, (false, true));
}

async fn an_on_chain_htlc_is_replayed_and_claimed(node: Node) {
    let mut client = node.intercept().await;
    let id = node.add(VIRTUAL_SCID);
    client.next_htlc().await;
    node.force_close(id);
    assert_eq!(client.next_htlc().await.auto_fail_height, i32::try_from(EXPIRY).unwrap());
    assert_eq!(client.calls.list_channels().await.unwrap(), []);
    node.mine(EXPIRY - 10 - HEIGHT);
    client.answer(id, HtlcAction::Settle(PREIMAGE));
    node.wait(id, |htlc| !htlc.answers.is_empty()).await;
    node.mine(6);
    assert_eq!(client.outcome(id).await, (true, false));
}

fn open_outgoing(node: &Node) -> u64 {
    let open = ctl::OpenChannelRequest { capacity_sat: 100_000, local_sat: 100_000, ..Default::default() };
    let Reply::Opened(outgoing, _) = node.run(Command::OpenChannel(open)) else {
        panic!("no channel was opened")
    };
    outgoing
}

async fn a_resumed_forward_is_forwarded(node: Node) {
    let outgoing = open_outgoing(&node);
    let mut client = node.intercept().await;
    let id = node.add(outgoing);
    assert_eq!(client.next_htlc().await.outgoing_requested_chan_id, outgoing);
    client.answer(id, HtlcAction::Resume(HtlcChanges::default()));
    node.wait(id, |htlc| htlc.forwarded_chan_id == outgoing && htlc.node_paid).await;
}

async fn a_guarded_resume_fails_a_new_forward(node: Node) {
    let outgoing = open_outgoing(&node);
    let mut client = node.intercept().await;
    let (id, intercepted) = (node.add(outgoing), client.next_htlc().await);
    client.answer(id, guarded_resume(&intercepted));
    node.wait(id, |htlc| htlc.outcome.is_some() && htlc.forwarded_chan_id == 0).await;
}

async fn htlcs_of_one_commitment_are_delivered_in_the_order_that_the_backend_declares(node: Node) {
    let mut client = node.intercept().await;
    node.run(Command::AddHtlcs(ctl::AddHtlcsRequest { htlcs: vec![Node::request(0, VIRTUAL_SCID); 20] }));
    let mut ids = Vec::new();
    for _ in 0..20 {
        ids.push(client.next_htlc().await.id.unwrap());
    }
    assert_eq!(ids.is_sorted(), client.calls.kind().properties().order == DeliveryOrder::ById, "{ids:?}");
}

async fn a_channel_event_is_sent_when_a_peer_disconnects_or_reconnects(node: Node) {
    let client = node.intercept().await;
    let channel = ctl::ChannelRef { chan_id: node.sim.state().channels[0].chan_id };
    // LND confirms a subscription only with its first event.
    let flap = until("the subscription has an event", SOON, || async {
        node.run(Command::PeerFlap(channel));
        None::<()>
    });
    let mut events = tokio::select! {
        events = client.calls.channel_events() => events.unwrap(),
        error = flap => panic!("{error:?}"),
    };
    for (change, is_active) in
        [(Command::PeerDisconnect(channel), false), (Command::PeerReconnect(channel), true)]
    {
        node.run(change);
        while client.calls.list_channels().await.unwrap()[0].active != is_active {
            timeout(SOON, events.message()).await.unwrap().unwrap().unwrap();
        }
    }
}

async fn htlc_resolutions_can_still_be_looked_up_after_a_restart(node: Node) {
    let mut client = node.intercept().await;
    let ids: Vec<_> = (0..300).map(|_| node.add(VIRTUAL_SCID)).collect();
    for _ in &ids {
        let id = client.next_htlc().await.id.unwrap();
        client.answer(id, if id.htlc_id % 3 == 0 { refusal() } else { HtlcAction::Settle(PREIMAGE) });
    }
    for is_restarted in [false, true] {
        for id in &ids {
            assert_eq!(client.outcome(*id).await, (id.htlc_id % 3 != 0, true), "{id:?} {is_restarted}");
        }
        node.run(Command::Restart(RestartRequest::default()));
        client = node.intercept().await;
    }
}

async fn a_second_interceptor_and_calls_without_a_valid_macaroon_are_refused(node: Node) {
    let client = node.intercept().await;
    let second = Stream::open(client.calls.clone(), ()).items.recv().await;
    assert!(matches!(second, Some(StreamItem::Ended(error)) if error.is_slot_taken()));
    assert!(client.calls.may_intercept(vec![2; 100].into()).await.is_err());
    let channel = node.net.listener(&node.endpoint()).connect().await.unwrap();
    let mut anonymous = mux_proto::lnrpc::lightning_client::LightningClient::new(channel);
    let refused =
        anonymous.list_channels(mux_proto::lnrpc::ListChannelsRequest::default()).await.unwrap_err();
    assert!(
        matches!(LndError::from_status("", "", &refused), LndError::Refused(Refusal::Macaroon { .. })),
        "{refused}"
    );
}

#[tokio::test]
async fn cln_holds_an_htlc_that_arrives_while_no_proxy_is_connected() {
    let node = Node::start(true).await;
    let id = node.add(VIRTUAL_SCID);
    node.wait(id, |htlc| htlc.offers > 0).await;
    assert_eq!(node.intercept().await.next_htlc().await.id, Some(id));
}

#[tokio::test]
async fn cln_replays_an_htlc_of_a_closed_channel_at_its_start_and_claims_it() {
    let node = Node::start(true).await;
    let mut client = node.intercept().await;
    let id = node.add(VIRTUAL_SCID);
    client.next_htlc().await;
    node.force_close(id);
    client.next_htlc().await;
    node.run(Command::Restart(RestartRequest::default()));
    drop(client);
    let mut client = node.intercept().await;
    assert_eq!(client.next_htlc().await.id, Some(id));
    client.answer(id, HtlcAction::Settle(PREIMAGE));
    node.wait(id, |htlc| !htlc.answers.is_empty()).await;
    node.mine(6);
    assert_eq!(client.outcome(id).await, (true, false));
}

async fn a_node_whose_newest_block_has_an_old_timestamp_is_not_synced(node: Node) {
    let client = node.intercept().await;
    for age_s in [5 * 3_600, 0, 3 * 3_600] {
        node.mine(1);
        let tip_age_ms = Some(age_s * 1_000);
        node.run(Command::SetChainView(ctl::SetChainViewRequest { tip_age_ms, ..Default::default() }));
        let info = client.calls.checked_info().await.unwrap();
        let expected_s = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() - age_s;
        assert_eq!(info.synced_to_chain, age_s == 0);
        assert!(info.best_header_timestamp.unsigned_abs().abs_diff(expected_s) < 600, "{info:?}");
    }
}
