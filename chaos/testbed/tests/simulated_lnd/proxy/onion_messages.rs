//! Who may use `OnionMessageService`.

use super::{connect_to, start};
use crate::support::{AuthenticatedChannel, SOON, WithMacaroon, channel_to, macaroon};
use mux_proto::mux::proxy::v1::onion_message_service_client::OnionMessageServiceClient;
use mux_proto::mux::proxy::v1::{ExchangeRequest, FindMessageRouteRequest, SendMessageRequest};
use mux_testbed::cluster::until;
use mux_testbed::lndsim::{Config, RunningNode, Server};
use muxd_proxy::Proxy;
use tonic::Code;
use tonic::service::interceptor::InterceptedService;

/// Makes each call with an empty request, which only an authorized caller is told is invalid.
async fn codes(channel: AuthenticatedChannel) -> [Code; 3] {
    let mut client = OnionMessageServiceClient::new(channel);
    [
        client.exchange(tokio_stream::once(ExchangeRequest::default())).await.unwrap_err().code(),
        client.find_message_route(FindMessageRouteRequest::default()).await.unwrap_err().code(),
        client.send_message(SendMessageRequest::default()).await.unwrap_err().code(),
    ]
}

async fn wait_authorized(proxy: &Proxy, node: &RunningNode) -> AuthenticatedChannel {
    let channel = connect_to(proxy, node, 0).await;
    let is_served = || async { (codes(channel.clone()).await == [Code::InvalidArgument; 3]).then_some(()) };
    until("the proxy serves a replica", SOON, is_served).await.unwrap();
    channel
}

#[tokio::test]
async fn every_call_needs_a_valid_macaroon_and_the_clusters_listener() {
    let node = Server::start(Config::new("alice")).await.unwrap();
    let proxy = start(&node).await;
    wait_authorized(&proxy, &node).await;
    let channel = channel_to(proxy.addresses()[0], &node.tls_cert_pem()).await;
    let bound = macaroon(&node) + &hex::encode("ipaddr 127.0.0.1");
    for wrong in [None, Some("0201".to_owned()), Some(bound)] {
        let client = InterceptedService::new(channel.clone(), WithMacaroon(wrong));
        assert_eq!(codes(client).await, [Code::Unknown; 3]);
    }
    assert_eq!(codes(connect_to(&proxy, &node, 1).await).await, [Code::Unimplemented; 3]);
}
