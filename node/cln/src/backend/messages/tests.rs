//! Runs the backend against the plugin and a scripted `lightningd`.

use super::*;
use crate::frames::{FrameReader, Socket, frame};
use crate::plugin::{Sockets, serve};
use futures::StreamExt as _;
use mux_machine::types::NodePubkey;
use muxd_messenger::routes::{ChannelPeers, Graph, Peers};
use serde_json::Value;
use tokio::io::{AsyncWriteExt as _, DuplexStream, duplex, split};
use tokio::net::TcpListener;
use tokio_stream::wrappers::ReceiverStream;

const BUFFER_BYTES: usize = 4_096;

fn secret(byte: u8) -> SecretKey {
    SecretKey::from_slice(&[byte; 32]).unwrap()
}

fn id(byte: u8) -> NodePubkey {
    NodePubkey(secret(byte).public_key(SECP256K1).serialize())
}

fn respond(method: &str, binding: &Value) -> Value {
    let (onion_messages, other) = ("018000000000", "802000000080");
    let result = match method {
        "getinfo" => {
            json!({ "id": id(1), "version": "v26.06.6", "network": "regtest", "blockheight": 1, "address": [],
                "binding": binding })
        }
        "listpeers" => json!({ "peers": [
            { "id": id(2), "connected": true, "features": onion_messages },
            { "id": id(3), "connected": true, "features": other },
            { "id": id(4), "connected": false },
        ] }),
        "listpeerchannels" => json!({ "channels": [
            { "peer_id": id(2), "state": "CHANNELD_NORMAL", "alias": { "local": "0x0x1", "remote": "0x0x2" } },
            { "peer_id": id(3), "state": "ONCHAIN", "short_channel_id": "0x0x3" },
        ] }),
        "listchannels" => json!({ "channels": [
            { "source": id(2), "destination": id(5), "active": true, "amount_msat": 7_000 },
            { "source": id(3), "destination": id(5), "active": false, "amount_msat": 7_000 },
        ] }),
        "listnodes" => json!({ "nodes": [
            { "features": onion_messages, "addresses": [{ "type": "ipv6", "address": "::1", "port": 7 }] },
        ] }),
        _ => return json!({ "error": { "message": "onion msg: unknown next peer 02" } }),
    };
    json!({ "result": result })
}

/// Returns the backend, and `lightningd`'s end of the plugin's pipes. `binding` lists its listeners for peers.
async fn start(binding: Value) -> (ClnNet, DuplexStream) {
    let [(mut lightningd, pipes), (server, rpc)] = [BUFFER_BYTES; 2].map(duplex);
    let ((input, output), (listener, proxies)) = (split(pipes), mpsc::channel::<Socket>(8));
    let sockets = Sockets { rpc: Box::new(rpc), proxies: ReceiverStream::new(proxies).boxed() };
    tokio::spawn(serve(input, output, move |_, _| std::future::ready(Ok(sockets))));
    tokio::spawn(async move {
        let (requests, mut responses) = split(server);
        let mut requests = FrameReader::new(requests);
        while let Some(request) = requests.next().await {
            let request: Value = serde_json::from_str(&request).unwrap();
            let mut response = respond(request["method"].as_str().unwrap(), &binding);
            response["id"] = request["id"].clone();
            responses.write_all(frame(&response).as_bytes()).await.unwrap();
        }
    });
    lightningd.write_all(frame(&json!({ "id": 0, "method": "init" })).as_bytes()).await.unwrap();
    let connect = move || {
        let (ours, theirs) = duplex(BUFFER_BYTES);
        listener.try_send(Box::new(theirs)).unwrap();
        std::future::ready(Ok(Box::new(ours) as Socket))
    };
    (ClnNet::new(connect, Vec::new()), lightningd)
}

#[tokio::test(start_paused = true)]
async fn only_well_formed_onion_messages_for_the_transport_key_are_delivered() {
    let ((net, mut lightningd), (inbox, mut received)) = (start(json!([])).await, mpsc::channel(8));
    let connection = MessageNode::connect(&net, secret(2), inbox).await.unwrap();
    assert_eq!(connection.node_id().serialize(), id(1).0);
    for (next, packet) in [(3, "0001aa"), (2, "0002bb"), (2, "0001cc")] {
        let topic = "onionmessage_forward_fail";
        let payload = json!({ "next_node_id": id(next), "path_key": id(8), "outgoing": format!("0201{}{packet}", id(9)) });
        let notification = frame(&json!({ "method": topic, "params": { topic: payload } }));
        lightningd.write_all(notification.as_bytes()).await.unwrap();
    }
    let message = received.recv().await.unwrap();
    assert_eq!((message.path_key.serialize(), message.packet.clone()), (id(9).0, vec![0xcc]));
    assert!(connection.send(message.clone()).await.unwrap_err().0.contains(UNKNOWN_PEER));
    connection.send_as_stranger(message).await.unwrap();
    assert_eq!(connection.probe_peer().await.unwrap_err().0, NO_PORT);
    drop(lightningd);
    assert!(connection.closed().await.0.contains("has closed"));
}

#[tokio::test]
async fn probe_requests_and_their_replies_use_a_peer_connection_to_a_tcp_binding() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let binding =
        json!([{ "type": "local socket" }, { "type": "ipv4", "address": "127.0.0.1", "port": port }]);
    let ((net, _lightningd), (inbox, mut at_proxy)) = (start(binding).await, mpsc::channel(8));
    let (arrivals, mut at_cln) = mpsc::channel(8);
    let cln = Peer::new(secret(1), move |from, message| arrivals.try_send((from, message)).unwrap());
    let connection = MessageNode::connect(&net, secret(2), inbox).await.unwrap();
    let accept = async { cln.accept(listener.accept().await.unwrap().0).unwrap() };
    let peer_id = tokio::join!(connection.probe_peer(), accept).0.unwrap();
    let packet = [[0].as_slice(), id(9).0.as_slice(), [0; 1_332].as_slice()].concat();
    let message = OnionMessage { path_key: peer_id, packet };
    connection.send_as_peer(message.clone()).await.unwrap();
    assert_eq!(at_cln.recv().await.unwrap(), (peer_id, message.clone()));
    cln.send(peer_id, &message).unwrap();
    assert_eq!(at_proxy.recv().await.unwrap(), message);
    assert_eq!(connection.probe_peer().await, Ok(peer_id));
}

#[test]
fn a_wildcard_binding_is_reached_on_loopback_and_a_websocket_is_skipped() {
    for (kind, address, expected) in [
        ("ipv4", "0.0.0.0", Some("127.0.0.1:7")),
        ("ipv6", "::", Some("[::1]:7")),
        ("websocket", "::1", None),
    ] {
        let binding = Binding { kind: kind.into(), address: address.into(), port: 7 };
        assert_eq!(binding.tcp_address().as_deref(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn peers_channels_and_nodes_are_read_from_clns_list_calls() {
    let (net, _lightningd) = start(json!([])).await;
    assert_eq!(net.node_id().await.unwrap(), id(1));
    assert_eq!(net.peers().await.unwrap(), Peers::from([(id(2), true), (id(3), false)]));
    assert_eq!(net.channel_peers().await.unwrap(), ChannelPeers::from([(1, id(2)), (2, id(2))]));
    assert_eq!(net.channel_ends(1).await.unwrap(), Some([id(2), id(5)]));
    assert_eq!(net.neighbors(id(5)).await.unwrap(), [(id(2), 7)]);
    let node = net.node(id(5)).await.unwrap();
    assert_eq!((node.relays, node.addresses), (true, vec!["[::1]:7".to_owned()]));
    assert!(net.warnings().await.unwrap()[0].contains("announce-addr"));
}
