//! Tests of the simulated LND without sockets, where each request carries its own connection ID.

use crate::sim_support::{LndNetwork, PATIENCE, TokioClock, eventually, simulate, soon};
use mux_chaos::lndsim::{Config, InProcessNode, MemoryJournal, core::Command, payee::ForeignInvoice};
use mux_proto::{
    lndsim::v1::{self as ctl, Power, cut_streams_request::Mode, restart_request::Phase},
    lnrpc::{
        GetStateRequest, SubscribeStateRequest, SubscribeStateResponse, WalletState,
        state_client::StateClient,
    },
    routerrpc::{ForwardHtlcInterceptRequest, ForwardHtlcInterceptResponse, router_client::RouterClient},
};
use mux_raft::{clock::Clock as _, network::PeerChannel};
use std::time::Duration;
use tokio::{
    sync::mpsc,
    task::JoinHandle,
    time::{Instant, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

const ADDRESS: &str = "alice:10009";

struct Fixture {
    wires: LndNetwork,
    clock: TokioClock,
    config: Config,
    journal: MemoryJournal,
    lnd: InProcessNode,
}

/// An interceptor stream that is being opened. LND sends the response head together with the first HTLC.
struct OpeningInterceptorStream {
    _answers: mpsc::Sender<ForwardHtlcInterceptResponse>,
    opening: JoinHandle<Result<Response<Streaming<ForwardHtlcInterceptRequest>>, Status>>,
}

impl Fixture {
    fn new() -> Self {
        let (wires, clock) = (LndNetwork::default(), TokioClock::new());
        let (config, journal) = (Config::new("alice"), MemoryJournal::default());
        let lnd = InProcessNode::start(&config, &journal, clock.wall_ms()).unwrap();
        wires.net.listen(ADDRESS, lnd.routes());
        Self { wires, clock, config, journal, lnd }
    }

    fn connect(&self) -> StateClient<PeerChannel> {
        StateClient::new(self.wires.channel(ADDRESS))
    }

    /// Opens an interceptor stream on this connection, alongside its other calls.
    async fn intercept(&self, channel: PeerChannel) -> OpeningInterceptorStream {
        let (answers, receiver) = mpsc::channel(8);
        let mut request = Request::new(ReceiverStream::new(receiver));
        let macaroon = hex::encode(self.lnd.macaroon()).parse().unwrap();
        request.metadata_mut().insert("macaroon", macaroon);
        let mut router = RouterClient::new(channel);
        let opening = tokio::spawn(async move { router.htlc_interceptor(request).await });
        eventually("the interceptor is connected", || self.lnd.state().interceptor_connected).await;
        OpeningInterceptorStream { _answers: answers, opening }
    }

    fn cut(&self, mode: Mode) {
        let cut = ctl::CutStreamsRequest { mode: mode.into(), ..ctl::CutStreamsRequest::default() };
        self.lnd.command(Command::CutStreams(cut)).unwrap();
    }
}

async fn state(client: &mut StateClient<PeerChannel>) -> Result<WalletState, Code> {
    let answer = soon(client.get_state(GetStateRequest {})).await;
    answer.map(|answer| answer.into_inner().state()).map_err(|status| status.code())
}

async fn subscribe(client: &mut StateClient<PeerChannel>) -> Streaming<SubscribeStateResponse> {
    let mut states = soon(client.subscribe_state(SubscribeStateRequest {})).await.unwrap().into_inner();
    assert_eq!(soon(states.message()).await.unwrap().unwrap().state(), WalletState::ServerActive);
    states
}

#[test]
fn a_reset_ends_the_calls_of_one_connection_and_of_no_other() {
    simulate(async {
        let rig = Fixture::new();
        let channel = rig.wires.channel(ADDRESS);
        let (mut same, mut other) = (StateClient::new(channel.clone()), rig.connect());
        let (mut with_it, mut apart) = (subscribe(&mut same).await, subscribe(&mut other).await);
        let interception = rig.intercept(channel).await;
        rig.cut(Mode::Reset);
        assert_eq!(soon(interception.opening).await.unwrap().unwrap_err().code(), Code::Unavailable);
        assert_eq!(soon(with_it.message()).await.unwrap_err().code(), Code::Unavailable);
        assert!(
            timeout(PATIENCE, apart.message()).await.is_err(),
            "the other stream must stay open and idle"
        );
        eventually("the slot is free", || !rig.lnd.state().interceptor_connected).await;
        assert_eq!(
            state(&mut same).await,
            Ok(WalletState::ServerActive),
            "the client must reconnect automatically"
        );
    });
}

#[test]
fn a_stalled_connection_blocks_until_the_keepalive_timeout() {
    simulate(async {
        let rig = Fixture::new();
        let channel = rig.wires.channel(ADDRESS);
        let (mut same, mut other) = (StateClient::new(channel.clone()), rig.connect());
        let mut with_it = subscribe(&mut same).await;
        let interception = rig.intercept(channel).await;
        let stalled = Instant::now();
        rig.cut(Mode::Stall);
        let keepalive = rig.config.ping_interval + rig.config.ping_timeout;
        assert!(timeout(keepalive / 2, state(&mut same)).await.is_err());
        assert_eq!(state(&mut other).await, Ok(WalletState::ServerActive));
        assert!(
            rig.lnd.state().interceptor_connected,
            "a half-open stream still occupies the interceptor slot"
        );
        assert_eq!(soon(with_it.message()).await.unwrap_err().code(), Code::Unavailable);
        assert_eq!(stalled.elapsed(), keepalive);
        assert_eq!(soon(interception.opening).await.unwrap().unwrap_err().code(), Code::Unavailable);
        eventually("the slot is free", || !rig.lnd.state().interceptor_connected).await;
    });
}

#[test]
fn a_stopped_node_is_unreachable_until_its_scheduled_restart() {
    simulate(async {
        let rig = Fixture::new();
        let mut client = rig.connect();
        let mut states = subscribe(&mut client).await;
        let phases = vec![
            Phase { power: Power::Down.into(), duration_ms: 2_000 },
            Phase { power: Power::WaitingToStart.into(), duration_ms: 1_000 },
        ];
        let restart = ctl::RestartRequest { phases, ..ctl::RestartRequest::default() };
        let down = Instant::now();
        rig.lnd.command(Command::Restart(restart)).unwrap();
        assert_eq!(soon(states.message()).await.unwrap_err().code(), Code::Unavailable);
        assert_eq!(state(&mut client).await, Err(Code::Unavailable));
        tokio::time::sleep_until(down + Duration::from_millis(2_500)).await;
        assert_eq!(state(&mut client).await, Ok(WalletState::WaitingToStart));
        tokio::time::sleep_until(down + Duration::from_millis(3_500)).await;
        assert_eq!(state(&mut client).await, Ok(WalletState::ServerActive));
    });
}

#[test]
fn a_killed_node_is_silent_and_restarts_from_its_journal() {
    simulate(async {
        let rig = Fixture::new();
        let mut client = rig.connect();
        let mut states = subscribe(&mut client).await;
        let mine = Command::MineBlocks(ctl::MineBlocksRequest { blocks: 5 });
        rig.lnd.command(mine.clone()).unwrap();
        let (pubkey, before) = (rig.lnd.identity_pubkey().to_owned(), rig.lnd.state());
        rig.lnd.kill();
        assert_eq!(soon(states.message()).await.unwrap_err().code(), Code::Unavailable);
        assert_eq!(state(&mut client).await, Err(Code::Unavailable));
        rig.lnd.command(mine).unwrap_err();

        let again = InProcessNode::start(&rig.config, &rig.journal, rig.clock.wall_ms()).unwrap();
        rig.wires.net.listen(ADDRESS, again.routes());
        assert_eq!(state(&mut client).await, Ok(WalletState::ServerActive));
        assert_eq!((again.identity_pubkey(), again.macaroon()), (&*pubkey, rig.lnd.macaroon()));
        let after = again.state();
        assert_eq!(after.chain.as_ref().unwrap().height, 805);
        let ids = |state: &ctl::GetStateResponse| -> Vec<u64> {
            state.channels.iter().map(|channel| channel.chan_id).collect()
        };
        assert_eq!(ids(&after), ids(&before));
    });
}

/// Outside a runtime, tokio's clock is the real one, which would make a simulation depend on the machine's speed.
#[test]
fn a_call_from_outside_the_runtime_uses_the_simulated_clock() {
    simulate(async {
        let rig = Fixture::new();
        tokio::time::sleep(Duration::from_secs(3_600)).await;
        let now_ms = rig.clock.wall_ms();
        let invoice = ForeignInvoice::new([1; 32], 250_000, now_ms / 1_000);
        let pay = || rig.lnd.pay_as_other_client(&invoice);
        assert!(std::thread::scope(|scope| scope.spawn(pay).join().unwrap()));
        let mut payment = None;
        rig.lnd
            .wait_for(|core| {
                payment = core.payment(&invoice.hash());
                true
            })
            .await;
        assert_eq!(u64::try_from(payment.unwrap().creation_time_ns / 1_000_000), Ok(now_ms));
    });
}
