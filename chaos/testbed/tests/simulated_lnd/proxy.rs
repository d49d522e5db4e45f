//! `muxd proxy` between a simulated LND and its clients.

mod access;
mod channel_events;
mod journal;
mod onion_messages;
mod reloads;
mod revoking;
mod setup;
mod standby;

use crate::support::{
    AuthenticatedChannel, SOON, WithMacaroon, channel_to, connect, connect_via, control, htlc, macaroon,
    preimage, wait,
};
use metrics_exporter_prometheus::PrometheusBuilder;
use mux_proto::chainrpc::{BlockEpoch, chain_notifier_client::ChainNotifierClient};
use mux_proto::lndsim::v1 as ctl;
use mux_proto::lnrpc::{GetInfoRequest, lightning_client::LightningClient};
use mux_proto::mux::proxy::v1::seat_service_client::SeatServiceClient;
use mux_proto::mux::proxy::v1::{SitRequest, SitResponse, sit_request, sit_response};
use mux_proto::routerrpc::router_client::RouterClient;
use mux_proto::routerrpc::{
    ForwardHtlcInterceptRequest, ForwardHtlcInterceptResponse, ResolveHoldForwardAction,
};
use mux_raft::machine::model::FrontNodePolicy;
use mux_testbed::cluster::fetch;
use mux_testbed::lndsim::{Config, RunningNode, Server};
use muxd_front_node::{Dialer, EndpointConfig, FrontNodeConfig, LndError, Refusal, VerifiedNodes, handshake};
use muxd_proxy::{Proxy, ProxyConfig};
use muxd_replica::NodeWiring;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::interceptor::InterceptedService;
use tonic::{Code, Status, Streaming};

/// A short channel id of the virtual node.
const VIRTUAL: u64 = 9_000_000 << 40;

/// Starts a proxy and waits until it holds LND's interceptor slot.
async fn start(node: &RunningNode) -> Proxy {
    let proxy = launch(node).await;
    wait(node, |state| state.interceptor_connected).await;
    proxy
}

/// Starts a proxy with three listeners: for the cluster, for "opener" and for "firewall".
async fn launch(node: &RunningNode) -> Proxy {
    // The journal uses this directory for as long as the proxy runs.
    let dir = tempfile::tempdir_in(node.dir()).unwrap().keep();
    let ready = node.ready();
    let text = format!(
        r#"
        [lnd]
        address = "{}"
        peer_address = "{}"
        tls_cert = "{}"
        tls_key = "{}"
        macaroon = "{}"
        [cluster]
        listen = "127.0.0.1:0"
        [metrics]
        listen = "127.0.0.1:0"
        [[interceptors]]
        name = "opener"
        listen = "127.0.0.1:0"
        [[interceptors]]
        name = "firewall"
        listen = "127.0.0.1:0"
        answer_within_ms = 5000
        "#,
        ready.grpc,
        ready.peer_address,
        ready.tls_cert.display(),
        ready.tls_cert.with_file_name("tls.key").display(),
        ready.macaroon.display(),
    );
    std::fs::write(dir.join("proxy.toml"), text).unwrap();
    let (config, _) = ProxyConfig::load(&dir.join("proxy.toml"), &[]).unwrap();
    let metrics = PrometheusBuilder::new().build_recorder().handle();
    Proxy::start(&config, metrics, None).await.unwrap()
}

/// Creates a replica's dialer with two endpoints: the proxy, then LND's own address.
fn dialer(node: &RunningNode, proxy: &Proxy, met: &VerifiedNodes) -> Dialer {
    let ready = node.ready();
    let endpoint = |address: SocketAddr| EndpointConfig {
        address: address.to_string(),
        tls_cert: ready.tls_cert.clone().into(),
    };
    let front = FrontNodeConfig {
        node: node.identity_pubkey().parse().unwrap(),
        alias: "alice".into(),
        endpoints: vec![endpoint(proxy.addresses()[0]), endpoint(ready.grpc)],
        macaroon: ready.macaroon.clone(),
        zone: String::new(),
        policy: FrontNodePolicy { scid: 1, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 },
    };
    Dialer::new(front, "regtest", NodeWiring::default().lnd, met.clone())
}

async fn connect_to(proxy: &Proxy, node: &RunningNode, listener: usize) -> AuthenticatedChannel {
    connect_via(proxy.addresses()[listener], node).await
}

struct InterceptorClient {
    answers: mpsc::Sender<ForwardHtlcInterceptResponse>,
    deliveries: Streaming<ForwardHtlcInterceptRequest>,
}

impl InterceptorClient {
    /// Opens an interceptor stream, retrying until the proxy holds LND's interceptor slot.
    async fn open(channel: &AuthenticatedChannel) -> Result<Self, Status> {
        loop {
            let (answers, queued) = mpsc::channel(64);
            let mut router = RouterClient::new(channel.clone());
            let call = timeout(SOON, router.htlc_interceptor(ReceiverStream::new(queued)));
            match call.await.expect("the proxy did not respond in time") {
                Ok(deliveries) => return Ok(Self { answers, deliveries: deliveries.into_inner() }),
                Err(status) if status.code() == Code::Unavailable => sleep(Duration::from_millis(5)).await,
                Err(status) => return Err(status),
            }
        }
    }

    async fn next(&mut self) -> Result<ForwardHtlcInterceptRequest, Status> {
        let intercepted =
            timeout(SOON, self.deliveries.message()).await.expect("the proxy sent nothing in time")?;
        intercepted.ok_or_else(|| Status::ok("end of stream"))
    }

    async fn answer(
        &self,
        intercepted: &ForwardHtlcInterceptRequest,
        action: ResolveHoldForwardAction,
        n: u8,
    ) {
        self.answers.send(answer_to(intercepted, action, n)).await.unwrap();
    }
}

fn answer_to(
    intercepted: &ForwardHtlcInterceptRequest,
    action: ResolveHoldForwardAction,
    n: u8,
) -> ForwardHtlcInterceptResponse {
    let settles = action == ResolveHoldForwardAction::Settle;
    ForwardHtlcInterceptResponse {
        incoming_circuit_key: intercepted.incoming_circuit_key,
        action: action.into(),
        preimage: if settles { preimage(n).to_vec().into() } else { Vec::new().into() },
        ..ForwardHtlcInterceptResponse::default()
    }
}

/// A replica's stream to the proxy. Several replicas can be attached at the same time.
struct ReplicaStream {
    requests: mpsc::Sender<SitRequest>,
    responses: Streaming<SitResponse>,
}

impl ReplicaStream {
    async fn open(channel: AuthenticatedChannel) -> Self {
        let (requests, queued) = mpsc::channel(64);
        let mut request = tonic::Request::new(ReceiverStream::new(queued));
        handshake::announce(request.metadata_mut().as_mut());
        let call = SeatServiceClient::new(channel).sit(request).await;
        Self { requests, responses: call.unwrap().into_inner() }
    }

    async fn say(&self, word: sit_request::Word) {
        self.requests.send(SitRequest { word: Some(word), ..Default::default() }).await.unwrap();
    }

    async fn hear(&mut self) -> Result<sit_response::Word, Status> {
        let responses =
            timeout(SOON, self.responses.message()).await.expect("the proxy sent nothing in time")?;
        Ok(responses.expect("the stream stays open").word.expect("a non-empty message"))
    }

    async fn next_htlc(&mut self) -> ForwardHtlcInterceptRequest {
        match self.hear().await.unwrap() {
            sit_response::Word::Offer(intercepted) => intercepted,
            sit_response::Word::IsServed(served) => panic!("expected an HTLC, got IsServed({served})"),
        }
    }

    async fn settle(&self, intercepted: &ForwardHtlcInterceptRequest, n: u8) {
        let answer = answer_to(intercepted, ResolveHoldForwardAction::Settle, n);
        self.say(sit_request::Word::Answer(answer)).await;
    }
}

fn virtual_htlc(n: u8, height: u32) -> ctl::AddHtlcRequest {
    ctl::AddHtlcRequest { outgoing_requested_chan_id: VIRTUAL, ..htlc(n, height) }
}

#[tokio::test]
async fn the_proxy_passes_calls_other_than_the_interceptor_to_lnd() {
    let node = Server::start(Config::new("alice")).await.unwrap();
    let proxy = start(&node).await;
    let (direct, through) = (connect(&node).await, connect_to(&proxy, &node, 1).await);
    let info =
        async |channel: AuthenticatedChannel| LightningClient::new(channel).get_info(GetInfoRequest {}).await;
    let height = info(direct.clone()).await.unwrap().into_inner().block_height;
    assert_eq!(info(through.clone()).await.unwrap().into_inner().identity_pubkey, node.identity_pubkey());
    let mut blocks = ChainNotifierClient::new(through.clone());
    let mut blocks = blocks.register_block_epoch_ntfn(BlockEpoch::default()).await.unwrap().into_inner();
    assert_eq!(blocks.message().await.unwrap().unwrap().height, height);
    control(&node).await.mine_blocks(ctl::MineBlocksRequest { blocks: 1 }).await.unwrap();
    assert_eq!(blocks.message().await.unwrap().unwrap().height, height + 1);

    let channel = channel_to(proxy.addresses()[1], &node.tls_cert_pem()).await;
    let with = |macaroon: Option<&str>| {
        InterceptedService::new(channel.clone(), WithMacaroon(macaroon.map(str::to_owned)))
    };
    let refused = info(with(None)).await.unwrap_err();
    let same = info(InterceptedService::new(
        channel_to(node.grpc_addr(), &node.tls_cert_pem()).await,
        WithMacaroon(None),
    ));
    assert_eq!((refused.code(), refused.message()), (Code::Unknown, same.await.unwrap_err().message()));
    let refused = InterceptorClient::open(&with(None)).await.err().unwrap();
    assert_eq!(refused.message(), "expected 1 macaroon, got 0");
    let strange = macaroon(&node).replace('a', "b");
    let refused = InterceptorClient::open(&with(Some(&strange))).await.err().unwrap();
    assert_eq!(refused.message(), "verification failed: signature mismatch after caveat verification");
    let bound = macaroon(&node) + &hex::encode("ipaddr 127.0.0.1");
    let refused = info(with(Some(&bound))).await.unwrap_err();
    assert!(refused.message().contains("bound to an IP address"), "{refused}");
    proxy.stop().await;
}

#[tokio::test]
async fn interceptors_share_the_slot_and_replicas_take_over_at_once() {
    let node = Server::start(Config::new("alice")).await.unwrap();
    let proxy = start(&node).await;
    let mut control = control(&node).await;
    let (cluster, opener) = (connect_to(&proxy, &node, 0).await, connect_to(&proxy, &node, 1).await);
    let firewall = connect_to(&proxy, &node, 2).await;
    let mut opener = InterceptorClient::open(&opener).await.unwrap();
    let mut firewall = InterceptorClient::open(&firewall).await.unwrap();
    let mut first = ReplicaStream::open(cluster).await;
    assert_eq!(
        first.hear().await.unwrap(),
        sit_response::Word::IsServed(true),
        "no other replica is attached"
    );

    control.add_htlc(htlc(1, 800)).await.unwrap();
    let intercepted = opener.next().await.unwrap();
    opener.answer(&intercepted, ResolveHoldForwardAction::Resume, 1).await;
    assert_eq!(firewall.next().await.unwrap(), intercepted);
    firewall.answer(&intercepted, ResolveHoldForwardAction::Settle, 1).await;
    wait(&node, |state| state.last_outcome_seq == 1).await;

    control.add_htlc(virtual_htlc(2, 800)).await.unwrap();
    let intercepted = first.next_htlc().await;
    let mut second = ReplicaStream::open(connect_to(&proxy, &node, 0).await).await;
    second.say(sit_request::Word::Claim(9)).await;
    assert_eq!(second.hear().await.unwrap(), sit_response::Word::IsServed(true));
    assert_eq!(second.next_htlc().await, intercepted, "the HTLC should be replayed to the new replica");
    assert_eq!(first.hear().await.unwrap(), sit_response::Word::IsServed(false));
    second.settle(&intercepted, 2).await;
    wait(&node, |state| state.last_outcome_seq == 2).await;
    drop(second);
    assert_eq!(first.hear().await.unwrap(), sit_response::Word::IsServed(true));
    control.add_htlc(virtual_htlc(3, 800)).await.unwrap();
    let intercepted = first.next_htlc().await;
    first.settle(&intercepted, 3).await;
    wait(&node, |state| state.last_outcome_seq == 3).await;

    // An invalid answer closes only that client's stream, not the proxy's stream to LND.
    first.settle(&intercepted, 3).await;
    let ended = first.hear().await.unwrap_err();
    assert!(ended.message().starts_with("forward does not exist"), "{ended}");
    control.add_htlc(htlc(4, 800)).await.unwrap();
    opener.next().await.expect("other clients are unaffected");
    proxy.stop().await;
}

#[tokio::test]
async fn the_proxy_refuses_all_clients_of_an_lnd_without_macaroons() {
    let node = Server::start(Config { no_macaroons: true, ..Config::new("alice") }).await.unwrap();
    let proxy = launch(&node).await;
    let page = loop {
        let page = String::from_utf8(fetch(proxy.http(), "/readyz").await.unwrap()).unwrap();
        if page.contains("--no-macaroons") {
            break page;
        }
        sleep(Duration::from_millis(5)).await;
    };
    assert!(page.starts_with("HTTP/1.1 503"), "{page}");
    let mut lightning = LightningClient::new(connect_to(&proxy, &node, 1).await);
    let refused = lightning.get_info(GetInfoRequest {}).await.unwrap_err();
    assert!(refused.message().contains("--no-macaroons"), "{refused}");
    assert_eq!(node.state().streams_accepted, 0);
    proxy.stop().await;
}

#[tokio::test]
async fn the_proxy_refuses_only_replicas_if_lnd_stores_no_resolutions() {
    let node = Server::start(Config::new("alice")).await.unwrap();
    let mut control = control(&node).await;
    let flags =
        ctl::SetFlagsRequest { store_final_htlc_resolutions: Some(false), ..ctl::SetFlagsRequest::default() };
    control.set_flags(flags).await.unwrap();
    let proxy = start(&node).await;
    let mut opener = InterceptorClient::open(&connect_to(&proxy, &node, 1).await).await.unwrap();
    control.add_htlc(htlc(1, 800)).await.unwrap();
    let intercepted = opener.next().await.unwrap();
    opener.answer(&intercepted, ResolveHoldForwardAction::Settle, 1).await;
    wait(&node, |state| state.last_outcome_seq == 1).await;

    let (_words, queued) = mpsc::channel(1);
    let mut seat = SeatServiceClient::new(connect_to(&proxy, &node, 0).await);
    let refused = seat.sit(ReceiverStream::new(queued)).await.unwrap_err();
    assert!(refused.message().contains("--store-final-htlc-resolutions"), "{refused}");
    let refused = dialer(&node, &proxy, &VerifiedNodes::default()).attach().await.err();
    assert!(matches!(refused, Some(LndError::Refused(Refusal::ResolutionsNotStored))), "{refused:?}");
    let ready_page = loop {
        let page = fetch(proxy.http(), "/readyz").await.unwrap();
        let page = String::from_utf8(page).unwrap();
        assert!(page.starts_with("HTTP/1.1 200"), "{page}");
        if page.contains("replicas cannot use this LND") {
            break page;
        }
        sleep(Duration::from_millis(5)).await;
    };
    assert!(ready_page.contains("--store-final-htlc-resolutions"), "{ready_page}");
    assert_eq!(node.state().streams_accepted, 1, "the proxy kept its stream");
    proxy.stop().await;
}

#[tokio::test]
async fn an_outdated_replica_is_refused_and_its_held_htlc_waits_for_the_upgrade() {
    let node = Server::start(Config::new("alice")).await.unwrap();
    let proxy = start(&node).await;
    let mut replica = ReplicaStream::open(connect_to(&proxy, &node, 0).await).await;
    replica.hear().await.unwrap();
    control(&node).await.add_htlc(virtual_htlc(1, 800)).await.unwrap();
    replica.next_htlc().await;
    drop(replica);
    for (header, value, is_accepted) in [
        ("mux-level", "13", false),
        ("other", "1", false),
        // Version 0.10.0 announces no level.
        ("mux-generation", "abababababababab-0-0", true),
    ] {
        let (requests, queued) = mpsc::channel(64);
        let mut request = tonic::Request::new(ReceiverStream::new(queued));
        request.metadata_mut().insert(header, value.parse().unwrap());
        let response = SeatServiceClient::new(connect_to(&proxy, &node, 0).await).sit(request).await;
        if is_accepted {
            let mut replica = ReplicaStream { requests, responses: response.unwrap().into_inner() };
            replica.hear().await.unwrap();
            let held = replica.next_htlc().await;
            replica.settle(&held, 1).await;
            wait(&node, |state| state.last_outcome_seq == 1).await;
        } else {
            let refusal = response.unwrap_err();
            assert!(refusal.message().contains("the replica is older than version"), "{refusal}");
        }
    }
    proxy.stop().await;
}

#[tokio::test]
async fn a_replica_never_bypasses_a_known_proxy_that_has_other_interceptors() {
    let node = Server::start(Config::new("alice")).await.unwrap();
    let proxy = start(&node).await;
    let met = VerifiedNodes::default();
    let dialer = dialer(&node, &proxy, &met);
    let attached = loop {
        match dialer.attach().await {
            Ok(attached) => break attached,
            Err(_) => sleep(Duration::from_millis(5)).await,
        }
    };
    assert!(attached.client.is_shared());
    drop(attached);
    proxy.stop().await;
    let refused = dialer.attach().await.err().expect("a replica must not bypass the proxy");
    assert!(refused.to_string().contains("would bypass the proxy's other interceptors"), "{refused}");
    wait(&node, |state| !state.interceptor_connected).await;
}

#[tokio::test]
async fn a_standby_and_its_proxy_pass_the_check_of_the_endpoints_until_the_proxy_stops() {
    let node = Server::start(Config { standby: true, ..Config::new("alice") }).await.unwrap();
    let proxy = launch(&node).await;
    let (dialer, address) =
        (dialer(&node, &proxy, &VerifiedNodes::default()), proxy.addresses()[0].to_string());
    let passes = || async { dialer.faulty_endpoints(None, SOON).await.is_empty().then_some(()) };
    mux_testbed::cluster::until("both endpoints pass", SOON, passes).await.unwrap();
    proxy.stop().await;
    let faults = dialer.faulty_endpoints(None, SOON).await;
    assert!(matches!(&faults[..], [(faulty, _)] if *faulty == address), "{faults:?}");
    assert!(dialer.faulty_endpoints(Some(address.as_str()), SOON).await.is_empty());
}
