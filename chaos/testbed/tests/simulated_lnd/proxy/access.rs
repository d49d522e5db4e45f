//! The proxy gives a client no more access than LND would.

use super::{InterceptorClient, connect_to, launch, start};
use crate::support::{AuthenticatedChannel, SOON, WithMacaroon, channel_to, macaroon};
use mux_proto::lnrpc::{GetInfoRequest, lightning_client::LightningClient};
use mux_testbed::cluster::until;
use mux_testbed::lndsim::{Config, Server};
use muxd_front_node::EndpointConfig;
use muxd_proxy::{ListenerKind, Service};
use muxd_replica::NodeWiring;
use tokio_util::sync::CancellationToken;
use tonic::service::interceptor::InterceptedService;
use tonic::{Code, Status};
use tower::ServiceExt as _;

/// Returns the first result of `GetInfo` that is not a connection error.
async fn get_info(channel: &AuthenticatedChannel) -> Result<(), Status> {
    let answer = until("GetInfo is answered", SOON, || async {
        match LightningClient::new(channel.clone()).get_info(GetInfoRequest {}).await {
            Err(status) if status.code() == Code::Unavailable => None,
            answer => Some(answer.map(drop)),
        }
    });
    answer.await.unwrap()
}

#[tokio::test]
async fn the_first_call_to_an_lnd_without_macaroons_is_refused() {
    let node = Server::start(Config { no_macaroons: true, ..Config::new("alice") }).await.unwrap();
    let proxy = launch(&node).await;
    let refused = get_info(&connect_to(&proxy, &node, 1).await).await.unwrap_err();
    assert!(refused.message().contains("--no-macaroons"), "{refused}");
}

#[tokio::test]
async fn a_connected_client_is_refused_after_lnd_restarts_without_macaroons() {
    let dir = tempfile::tempdir().unwrap();
    let listen = mux_testbed::cluster::ports::free(1).unwrap()[0];
    let config = Config { dir: Some(dir.path().into()), listen, ..Config::new("alice") };
    let node = Server::start(config.clone()).await.unwrap();
    let proxy = start(&node).await;
    let client = connect_to(&proxy, &node, 1).await;
    get_info(&client).await.unwrap();

    node.kill().await;
    let node = Server::start(config.clone()).await.unwrap();
    get_info(&client).await.expect("an ordinary restart");

    node.kill().await;
    let _node = Server::start(Config { no_macaroons: true, ..config }).await.unwrap();
    let refused = get_info(&client).await.unwrap_err();
    assert!(refused.message().contains("--no-macaroons"), "{refused}");
}

#[tokio::test]
async fn a_macaroon_with_a_custom_caveat_cannot_intercept() {
    let node = Server::start(Config::new("alice")).await.unwrap();
    let proxy = start(&node).await;
    let restricted = macaroon(&node) + &hex::encode("lnd-custom account 1");
    let channel = channel_to(proxy.addresses()[1], &node.tls_cert_pem()).await;
    let client = InterceptedService::new(channel, WithMacaroon(Some(restricted)));
    let refused = InterceptorClient::open(&client).await.err().unwrap();
    assert!(refused.message().contains("lnd-custom caveat"), "{refused}");
}

#[tokio::test]
async fn wallet_calls_reach_lnd_only_from_loopback() {
    let node = Server::start(Config::new("alice")).await.unwrap();
    let proxy = start(&node).await;
    let local = channel_to(proxy.addresses()[0], &node.tls_cert_pem()).await;
    // Call the proxy's service directly: such requests have no client address, so it treats them as remote.
    let files = node.ready();
    let endpoint =
        EndpointConfig { address: files.grpc.to_string(), tls_cert: files.tls_cert.clone().into() };
    let net = NodeWiring::default().lnd;
    let remote = Service::beside(net, &endpoint, files.macaroon.clone(), &[], CancellationToken::new());
    let code = |headers: &http::HeaderMap| Status::from_header_map(headers).unwrap().code();
    for method in ["GenSeed", "InitWallet", "UnlockWallet", "ChangePassword"] {
        let path = format!("/lnrpc.WalletUnlocker/{method}");
        let call = || http::Request::post(&path).body(tonic::body::Body::empty()).unwrap();
        let answer = remote.routes(ListenerKind::Cluster).oneshot(call()).await.unwrap();
        assert_eq!(code(answer.headers()), Code::PermissionDenied, "{method}");
        let answer = local.clone().oneshot(call()).await.unwrap();
        assert_eq!(code(answer.headers()), Code::Unimplemented, "the simulated LND has no {method}");
    }
}
