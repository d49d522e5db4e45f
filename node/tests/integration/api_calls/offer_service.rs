//! `mux.v1.OfferService`, and removing a front node that offers name.

use super::server::{AuthenticatedChannel, Bearer, Server, ServerOptions, front_node};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures::stream::{self, BoxStream, StreamExt as _};
use mux_proto::mux::proxy::v1 as proxy;
use mux_proto::mux::v1::offer_service_client::OfferServiceClient;
use mux_proto::mux::v1::*;
use mux_raft::machine::applications::offers::{OfferId, OfferPayment};
use mux_raft::types::{Msat, NodePubkey};
use muxd_lightning::keys::{ClusterKeys, ClusterSeed, Network};
use muxd_offers::offer::{self, OfferSpec};
use muxd_offers::request::RequestError;
use muxd_replica::link::Visibility;
use muxd_replica::macaroon::Bakery;
use muxd_replica::offers::{BlindedIssuer as _, MessageProxies, MessagingError};
use secp256k1::PublicKey;
use std::sync::Arc;
use tokio::sync::mpsc;
use tonic::{Code, Status};

/// Front nodes without peers. The third has no proxy.
#[derive(Default)]
struct IsolatedNodes {
    /// The nodes without a public channel.
    private: Vec<NodePubkey>,
    /// The node whose probe requests get no reply.
    flooded: Option<NodePubkey>,
}

#[tonic::async_trait]
impl MessageProxies for IsolatedNodes {
    async fn exchange(
        &self,
        node: NodePubkey,
        _: mpsc::Receiver<proxy::ExchangeRequest>,
    ) -> Result<BoxStream<'static, Result<proxy::ExchangeResponse, MessagingError>>, MessagingError> {
        let trip_problem = Some(if self.flooded == Some(node) { "no reply" } else { "" }.to_owned());
        let status = proxy::MessageTransportStatus { trip_problem, ..Default::default() };
        let kind = Some(proxy::exchange_response::Kind::Status(status));
        let responses = stream::iter([Ok(proxy::ExchangeResponse { kind })]).chain(stream::pending());
        if node == front_node(3) { Err(MessagingError::NoProxy) } else { Ok(responses.boxed()) }
    }

    async fn route(
        &self,
        _: NodePubkey,
        _: proxy::FindMessageRouteRequest,
    ) -> Result<Vec<PublicKey>, MessagingError> {
        Err(MessagingError::EmptyRoute)
    }

    async fn send(&self, _: NodePubkey, _: proxy::SendMessageRequest) -> Result<(), MessagingError> {
        Err(MessagingError::EmptyRoute)
    }

    async fn channel_ends(&self, _: NodePubkey, _: u64) -> Option<[PublicKey; 2]> {
        None
    }

    fn visibility(&self, node: NodePubkey) -> Visibility {
        if self.private.contains(&node) { Visibility::Private } else { Visibility::Announced }
    }
}

async fn start() -> (Server, OfferServiceClient<AuthenticatedChannel>) {
    start_with(IsolatedNodes::default()).await
}

async fn start_with(nodes: IsolatedNodes) -> (Server, OfferServiceClient<AuthenticatedChannel>) {
    let server = Server::start_with(ServerOptions { front_nodes: 3, ..ServerOptions::default() }).await;
    server.context.serve_offers(Arc::new(nodes));
    let client = OfferServiceClient::new(server.link().await);
    (server, client)
}

/// Returns an offer of the cluster with these keys, which that cluster has not stored.
fn unstored(keys: &ClusterKeys) -> String {
    let spec = OfferSpec {
        nonce: [1; 12],
        owner: None,
        amount_msat: Msat(1_000),
        // Version 0.10.0 allowed this.
        description: "Order 7\nTea".into(),
        expires_at_ms: None,
        quantity_max: None,
        front_nodes: vec![front_node(1)],
    };
    offer::text(&offer::create(keys, Network::Regtest, &spec).unwrap().encoded)
}

fn foreign() -> String {
    unstored(&ClusterKeys::derive(&ClusterSeed::from_bytes([9; 32])))
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Status>, code: Code, text: &str) {
    let status = result.unwrap_err();
    assert!(status.code() == code && status.message().contains(text), "{status:?}");
}

#[tokio::test]
async fn create_offer_is_idempotent_and_uses_only_front_nodes_with_a_proxy() {
    let (_server, mut client) = start().await;
    let keyed = CreateOfferRequest { idempotency_key: "a".into(), expiry_seconds: 600, ..Default::default() };
    let created = client.create_offer(keyed.clone()).await.unwrap().into_inner();
    assert_eq!(client.create_offer(keyed.clone()).await.unwrap().into_inner(), created);
    assert_eq!((created.offer.unwrap().paths.len(), created.warnings.len()), (2, 0));
    let through = |names: &[&str]| CreateOfferRequest {
        front_nodes: names.iter().map(ToString::to_string).collect(),
        ..Default::default()
    };
    let mixed = client.create_offer(through(&["n3", "n1"])).await.unwrap().into_inner();
    assert_eq!(mixed.offer.unwrap().paths[0].alias, "n1");
    let no_proxy = MessagingError::NoProxy.to_string();
    let warning = format!("n3: {no_proxy}");
    assert_eq!(mixed.warnings, [warning.as_str()]);
    for (request, code, text) in [
        (CreateOfferRequest { amount_msat: 1, ..keyed }, Code::AlreadyExists, "different parameters"),
        (through(&["n3"]), Code::FailedPrecondition, warning.as_str()),
        (CreateOfferRequest { description: "a\tb".into(), ..through(&[]) }, Code::InvalidArgument, "U+0009"),
        (through(&["n4"]), Code::NotFound, "unknown front node"),
        (through(&["n1"; 5]), Code::InvalidArgument, "at most 4"),
        (
            CreateOfferRequest { quantity_max: 2, ..through(&["n3"]) },
            Code::InvalidArgument,
            "needs an amount",
        ),
        (CreateOfferRequest { expiry_seconds: u64::MAX, ..through(&[]) }, Code::InvalidArgument, "50 years"),
    ] {
        assert_refused(client.create_offer(request).await, code, text);
    }
    let checked = client.check_offer_paths(CheckOfferPathsRequest {}).await.unwrap().into_inner();
    assert_eq!((checked.active_offers, checked.paths[2].problem.as_str()), (2, no_proxy.as_str()));
}

#[tokio::test]
async fn creating_an_offer_with_a_quantity_warns_that_some_wallets_cannot_pay_it() {
    let (_server, mut client) = start().await;
    for (quantity_max, warns) in [(0, false), (1, false), (2, true)] {
        let request = CreateOfferRequest { amount_msat: 1_000, quantity_max, ..Default::default() };
        let warnings = client.create_offer(request).await.unwrap().into_inner().warnings;
        assert_eq!(warnings.iter().any(|warning| warning.contains("xpay")), warns, "{warnings:?}");
    }
}

#[tokio::test]
async fn a_node_whose_probe_gets_no_reply_is_last_in_a_new_offer_and_is_reported() {
    let nodes = IsolatedNodes { private: Vec::new(), flooded: Some(front_node(1)) };
    let (_server, mut client) = start_with(nodes).await;
    for (named, expected) in [(vec![], "n2,n1"), (vec!["n1", "n2"], "n2,n1"), (vec!["n1"], "n1")] {
        let front_nodes = named.into_iter().map(str::to_owned).collect();
        let request = CreateOfferRequest { front_nodes, ..Default::default() };
        let CreateOfferResponse { offer, warnings } =
            client.create_offer(request).await.unwrap().into_inner();
        let aliases: Vec<_> = offer.unwrap().paths.into_iter().map(|path| path.alias).collect();
        assert_eq!(aliases.join(","), expected);
        assert!(warnings.iter().any(|one| one == "n1: no reply"), "{warnings:?}");
    }
}

#[tokio::test]
async fn a_node_without_a_public_channel_is_used_only_if_named_or_without_alternative_and_always_reported() {
    for (private, named, paths, working, warning) in [
        (vec![1], vec![], 1, vec!["n2"], "n1 is left out: the node has no public channel"),
        (vec![1], vec!["n1", "n2"], 2, vec!["n2"], "n1: the node has no public channel"),
        (vec![1], vec!["n1"], 1, vec![], "n1: the node has no public channel"),
        (vec![1, 2], vec![], 2, vec![], "n2: the node has no public channel"),
    ] {
        let private = private.into_iter().map(front_node).collect();
        let (_server, mut client) = start_with(IsolatedNodes { private, flooded: None }).await;
        let front_nodes = named.into_iter().map(str::to_owned).collect();
        let request = CreateOfferRequest { front_nodes, ..Default::default() };
        let CreateOfferResponse { offer, warnings } =
            client.create_offer(request).await.unwrap().into_inner();
        let offer = offer.unwrap();
        assert_eq!(offer.paths[0].problem.is_empty(), !working.is_empty(), "the best path is first");
        assert_eq!((offer.paths.len(), working_paths(&offer)), (paths, working));
        assert!(warnings.iter().any(|one| one.starts_with(warning)), "{warnings:?}");
    }
}

#[tokio::test]
async fn an_idempotency_key_header_and_a_base64_offer_id_are_accepted() {
    let (_server, mut client) = start().await;
    let mut request = tonic::Request::new(CreateOfferRequest::default());
    request.metadata_mut().insert("idempotency-key", "a".parse().unwrap());
    let id = client.create_offer(request).await.unwrap().into_inner().offer.unwrap().id;
    let again = CreateOfferRequest { idempotency_key: "a".into(), ..Default::default() };
    assert_eq!(client.create_offer(again).await.unwrap().into_inner().offer.unwrap().id, id);
    let disabled = client.disable_offer(DisableOfferRequest { offer: BASE64_STANDARD.encode(&id) }).await;
    assert_eq!(disabled.unwrap().into_inner().offer.unwrap().id, id);
}

#[tokio::test]
async fn enabling_an_own_offer_that_is_not_stored_adds_it_as_the_newest_offer() {
    let (server, mut client) = start().await;
    let older = client.create_offer(CreateOfferRequest::default()).await.unwrap().into_inner().offer.unwrap();
    assert_refused(
        client.enable_offer(EnableOfferRequest { offer: foreign() }).await,
        Code::NotFound,
        "unknown offer",
    );
    client.enable_offer(EnableOfferRequest { offer: unstored(&server.keys) }).await.unwrap();
    client.disable_offer(DisableOfferRequest { offer: hex::encode_upper(&older.id[..4]) }).await.unwrap();
    let mut before = 0;
    for expected in [(unstored(&server.keys), OfferState::Active), (older.offer, OfferState::Disabled)] {
        let request = ListOffersRequest { limit: 1, before, ..Default::default() };
        let page = client.list_offers(request).await.unwrap().into_inner();
        assert_eq!((page.offers[0].offer.clone(), page.offers[0].state()), expected);
        before = page.next_before;
    }
    assert_eq!(before, 0);
}

#[tokio::test]
async fn removing_the_last_node_of_an_offer_needs_force() {
    let (server, mut client) = start().await;
    let offer = client.create_offer(CreateOfferRequest::default()).await.unwrap().into_inner().offer.unwrap();
    let (mut cluster, id) = (server.cluster().await, hex::encode(&offer.id[..8]));
    for node in cluster.list_front_nodes(ListFrontNodesRequest {}).await.unwrap().into_inner().front_nodes {
        assert_eq!(node.offer_warning.contains(&id), node.alias != "n3", "{node:?}");
    }
    let removal =
        |number, force| RemoveFrontNodeRequest { pub_key: front_node(number).0.to_vec().into(), force };
    cluster.remove_front_node(removal(1, false)).await.unwrap();
    assert_refused(cluster.remove_front_node(removal(2, false)).await, Code::FailedPrecondition, &id);
    cluster.remove_front_node(removal(2, true)).await.unwrap();
}

#[tokio::test]
async fn a_disabled_node_keeps_its_path_and_is_left_out_of_new_offers_and_invoices() {
    let (server, mut client) = start().await;
    let request = CreateOfferRequest { front_nodes: vec!["n1".into(), "n2".into()], ..Default::default() };
    let id = client.create_offer(request).await.unwrap().into_inner().offer.unwrap().id;
    let (pub_key, mode) = (front_node(1).0.to_vec().into(), FrontNodeMode::Disabled.into());
    let changed = server.cluster().await.set_front_node_mode(SetFrontNodeModeRequest { pub_key, mode }).await;
    let node = changed.unwrap().into_inner().front_node.unwrap();
    let first_path = format!("no other path of {}", hex::encode(&id[..8]));
    assert!(node.disabled && node.offer_warning.contains(&first_path), "{node:?}");
    client.create_offer(CreateOfferRequest::default()).await.unwrap();
    let offers = client.list_offers(ListOffersRequest::default()).await.unwrap().into_inner().offers;
    assert_eq!(offers.iter().map(working_paths).collect::<Vec<_>>(), [vec!["n2"], vec!["n1", "n2"]]);
    let payment = OfferPayment {
        offer: OfferId([1; 32]),
        quantity: None,
        payer_key: front_node(9),
        note: String::new(),
    };
    assert_eq!(server.context.issue_blinded(None, Msat(1_000), &payment).unwrap().paths.len(), 2);
}

fn working_paths(offer: &Offer) -> Vec<&str> {
    offer.paths.iter().filter(|path| path.problem.is_empty()).map(|path| path.alias.as_str()).collect()
}

#[tokio::test]
async fn payment_paths_include_a_front_node_that_carries_no_onion_messages() {
    let (server, _) = start().await;
    let payment = OfferPayment {
        offer: OfferId([1; 32]),
        quantity: None,
        payer_key: front_node(9),
        note: String::new(),
    };
    assert_eq!(server.context.issue_blinded(None, Msat(1_000), &payment).unwrap().paths.len(), 3);
}

#[tokio::test]
async fn an_invoice_expires_no_later_than_its_offer() {
    let (server, mut client) = start().await;
    let mut payments = Vec::new();
    for expiry_seconds in [600, 7_200, 0] {
        let request = CreateOfferRequest { expiry_seconds, ..Default::default() };
        let id = client.create_offer(request).await.unwrap().into_inner().offer.unwrap().id;
        let offer = OfferId(id[..].try_into().unwrap());
        payments.push(OfferPayment { offer, quantity: None, payer_key: front_node(9), note: String::new() });
    }
    let expiry_s = |at: usize| {
        let issued = server.context.issue_blinded(None, Msat(1_000), &payments[at]);
        issued.map(|invoice| invoice.expiry_s).map_err(|error| error.downcast::<RequestError>().ok())
    };
    assert_eq!([0, 1, 2].map(expiry_s), [Ok(600), Ok(3_600), Ok(3_600)]);
    server.consensus.advance(600_000);
    assert_eq!(expiry_s(0), Err(Some(RequestError::Expired)));
}

#[tokio::test]
async fn fetches_need_a_paying_macaroon_and_are_limited() {
    let (server, mut admin) = start().await;
    let request = |offer| FetchInvoiceRequest { offer, timeout_seconds: 2, ..Default::default() };
    assert_refused(admin.fetch_invoice(request(foreign())).await, Code::PermissionDenied, "no budget");
    let macaroon = hex::encode(Bakery::new(&server.keys).bake_spending(77, &rand::random()).to_bytes());
    let payer =
        OfferServiceClient::with_interceptor(server.channel().await, Bearer(macaroon.parse().unwrap()));
    let fetch = async |offer| payer.clone().fetch_invoice(request(offer)).await;
    assert_refused(fetch(unstored(&server.keys)).await, Code::FailedPrecondition, "own offers");
    let mut results = futures::future::join_all((0..17).map(|_| fetch(foreign()))).await;
    let no_route = MessagingError::EmptyRoute.to_string();
    results.retain(|result| !result.as_ref().is_err_and(|status| status.message().ends_with(&no_route)));
    assert_eq!(results.len(), 1, "{results:?}");
    assert_refused(results.remove(0), Code::ResourceExhausted, "at most 16");
}
