//! Tests the read-only calls that a replica answers with the help of its front nodes, and message signatures.

use super::{Backend, Network, PERMISSIONS, TIMEOUT, rpc};
use mux_proto::chainrpc::BlockEpoch;
use mux_proto::lnrpc::{self as api, channel_event_update::UpdateType, peer_event::EventType};
use mux_testbed::cluster::until;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::Code;

const PENDING: &str = "/lnrpc.Lightning/PendingChannels";
const BLOCKS: &str = "/chainrpc.ChainNotifier/RegisterBlockEpochNtfn";
const VERIFY: &str = "/lnrpc.Lightning/VerifyMessage";

/// The permissions that the macaroons of earlier versions lack.
const RELAYED: &[&str] = &[
    PENDING,
    "/lnrpc.Lightning/ListPeers",
    "/lnrpc.Lightning/FeeReport",
    "/lnrpc.Lightning/EstimateFee",
    "/lnrpc.Lightning/GetNodeInfo",
    "/lnrpc.Lightning/GetChanInfo",
];

scenario!(lnd: applications_see_the_front_nodes_channels_peers_fees_and_blocks);
async fn applications_see_the_front_nodes_channels_peers_fees_and_blocks(backend: Backend) {
    let mut network = Network::start(backend, &["payer"], &["alice", "bob"], true).await;
    let replica = network.replica_as_lnd(0);
    let mut events =
        replica.subscribe::<api::ChannelEventUpdate>("/lnrpc.Lightning/SubscribeChannelEvents", ());

    network.step("with an old macaroon, the error names the missing permission and payments continue");
    let denied = replica.call::<_, ()>(PENDING, ()).await.unwrap_err();
    assert_eq!(denied.code(), Code::FailedPrecondition, "{denied}");
    assert!(denied.message().contains(&format!("uri:{PENDING}")), "{denied}");
    network.pay_over(network.channel_to(0).await, &super::invoice(&network.clients()).await).await;

    network.step("the replicas pick up new macaroons without a restart");
    for front in &network.fronts {
        network.bake(front, &[PERMISSIONS, RELAYED].concat()).await;
    }
    until("the call is permitted", 2 * TIMEOUT, || async { replica.call::<_, ()>(PENDING, ()).await.ok() })
        .await
        .unwrap();

    let mut peer_events = replica.subscribe::<api::PeerEvent>("/lnrpc.Lightning/SubscribePeerEvents", ());

    network.step("the REST routes combine the front nodes' responses");
    let (chan_id, payer) = (network.channel_to(1).await, &network.payers[0].pubkey);
    let info: api::GetInfoResponse = replica.call("/lnrpc.Lightning/GetInfo", ()).await.unwrap();
    network.begin_opening(0).await;
    for (path, list, count) in [
        ("/v1/channels?active_only=true", "channels", 2),
        ("/v1/channels?private_only=true", "channels", 0),
        ("/v1/channels/pending", "pending_open_channels", 1),
        ("/v1/channels/closed", "channels", 0),
        ("/v1/peers", "peers", 1),
        ("/v1/fees", "channel_fees", 2),
        ("/v1/transactions", "transactions", 0),
    ] {
        let response = get(&network, path).await;
        assert_eq!(response[list].as_array().map(Vec::len), Some(count), "{path}: {response}");
    }
    assert_eq!(get(&network, &format!("/v1/graph/edge/{chan_id}")).await["channel_id"], chan_id.to_string());
    assert_eq!(get(&network, "/v1/graph/edge/1").await["code"], Code::NotFound as i32);
    for node in [payer, &info.identity_pubkey] {
        assert_eq!(get(&network, &format!("/v1/graph/node/{node}")).await["node"]["pub_key"], *node);
    }
    let address = network.payers[0].address().await;
    let estimate =
        get(&network, &format!("/v1/transactions/fee?target_conf=2&AddrToAmount[{address}]=100000")).await;
    assert!(estimate["fee_sat"].as_str().is_some_and(|fee| fee != "0"), "{estimate}");

    network.step("channel events and blocks arrive as on LND");
    let mut blocks =
        [&replica, &network.fronts[0].client].map(|client| client.subscribe::<BlockEpoch>(BLOCKS, ()));
    let first = blocks[0].next().await.unwrap();
    assert_eq!(first, blocks[1].next().await.unwrap());
    network.confirm_openings(&[0]).await;
    while events.next().await.unwrap().r#type() != UpdateType::OpenChannel {}
    let mut resumed = replica.subscribe::<BlockEpoch>(BLOCKS, first);
    for _ in 0..6 {
        let expected = blocks[1].next().await.unwrap();
        assert_eq!(
            [blocks[0].next().await.unwrap(), resumed.next().await.unwrap()],
            [expected.clone(), expected]
        );
    }

    network.step("a peer that connects and disconnects is reported");
    follow_peer(&network, &mut peer_events).await;

    network.step("LND and the replica verify each other's signatures");
    compare_signatures(&replica, &info.identity_pubkey, &network.fronts[0]).await;

    network.step("a front node that is down has inactive channels, and is named in a header");
    network.fronts[0].stop().await;
    let response = http_get(&network, "/v1/channels").await;
    assert!(response.contains("mux-missing-front-nodes: alice"), "{response}");
    assert!(response.replace(' ', "").contains(r#""active":false"#), "{response}");
    assert_eq!(get(&network, "/v1/channels").await["channels"][0]["chan_id"], chan_id.to_string());
    network.end().await;
}

async fn follow_peer(network: &Network, events: &mut rpc::Subscription<api::PeerEvent>) {
    let (alice, bob) = (&network.fronts[0], &network.fronts[1]);
    let event = |kind: EventType| api::PeerEvent { pub_key: bob.pubkey.clone(), r#type: kind.into() };
    alice.connect(bob).await.unwrap();
    while events.next().await.unwrap() != event(EventType::PeerOnline) {}
    let request = rpc::DisconnectPeer { pub_key: bob.pubkey.clone() };
    alice.client.call::<_, ()>("/lnrpc.Lightning/DisconnectPeer", request).await.unwrap();
    while events.next().await.unwrap() != event(EventType::PeerOffline) {}
}

async fn compare_signatures(replica: &rpc::Client, virtual_node: &String, lnd: &super::Lnd) {
    for (signer, key, is_known_to_lnd) in [(replica, virtual_node, false), (&lnd.client, &lnd.pubkey, true)] {
        let request = api::SignMessageRequest { msg: "tea".into(), single_hash: false };
        let api::SignMessageResponse { signature } =
            signer.call("/lnrpc.Lightning/SignMessage", request).await.unwrap();
        let request = api::VerifyMessageRequest { msg: "tea".into(), signature };
        for (verifier, valid) in [(replica, true), (&lnd.client, is_known_to_lnd)] {
            let verified: api::VerifyMessageResponse = verifier.call(VERIFY, request.clone()).await.unwrap();
            assert_eq!(verified, api::VerifyMessageResponse { valid, pubkey: key.clone() });
        }
        for wrong in [
            api::VerifyMessageRequest { msg: "coffee".into(), ..request.clone() },
            api::VerifyMessageRequest { signature: "ybnd".into(), ..request.clone() },
            api::VerifyMessageRequest { signature: "yb!".into(), ..request.clone() },
            api::VerifyMessageRequest { msg: "".into(), ..request },
        ] {
            let verify = async |client: &rpc::Client| {
                client
                    .call::<_, api::VerifyMessageResponse>(VERIFY, wrong.clone())
                    .await
                    .map_err(|status| status.message().to_owned())
            };
            assert_eq!(verify(replica).await, verify(&lnd.client).await);
        }
    }
}

async fn get(network: &Network, path: &str) -> serde_json::Value {
    let response = http_get(network, path).await;
    serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
}

/// Returns the whole HTTP response of the first replica.
async fn http_get(network: &Network, path: &str) -> String {
    let macaroon = network.replica_as_lnd(0).macaroon.unwrap();
    let macaroon = macaroon.to_str().unwrap();
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: mux\r\nConnection: close\r\nGrpc-Metadata-macaroon: {macaroon}\r\n\r\n"
    );
    let mut connection =
        rpc::tls(network.cluster.replicas[0].grpc, &network.cluster.tls_cert, false).await.unwrap();
    connection.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).await.unwrap();
    response
}
