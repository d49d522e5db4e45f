//! Onion messages to, from and through LDK.

use crate::support::*;
use lightning::blinded_path::EmptyNodeIdLookUp;
use lightning::blinded_path::message::{
    BlindedMessagePath, MessageContext, MessageForwardNode, NextMessageHop, OffersContext,
};
use lightning::ln::{msgs, peer_handler::IgnoringMessageHandler};
use lightning::offers::{invoice::Bolt12Invoice, nonce::Nonce};
use lightning::onion_message::messenger::{
    Destination, OnionMessagePath, PeeledOnion, create_onion_message, peel_onion_message,
};
use lightning::onion_message::offers::OffersMessage;
use lightning::sign::{KeysManager, NodeSigner as _};
use lightning::util::logger::{Logger, Record};
use lightning::util::ser::{LengthReadable, Readable, Writeable as _};
use mux_proto::mux::proxy::v1 as proto;
use muxd_lightning::onion::message::{TlvStream, build_packet};
use muxd_offers::message::{
    Contents, FirstNode, MessageError, MessagePath, OnionMessage, Received, open, probe, relay, seal,
};
use muxd_offers::request::refusal;
use muxd_offers::transport::{reply_path, request_path, transport_key};
use secp256k1::{PublicKey, SECP256K1};

struct Ldk(KeysManager);

impl Logger for Ldk {
    fn log(&self, record: Record<'_>) {
        println!("{}", record.args);
    }
}

impl Ldk {
    fn new(seed: u8) -> Self {
        Self(KeysManager::new(&[seed; 32], 0, 0, true))
    }

    fn id(&self) -> PublicKey {
        self.0.get_node_secret_key().public_key(SECP256K1)
    }

    fn peel(&self, message: &OnionMessage) -> PeeledOnion<!> {
        let packet = LengthReadable::read_from_fixed_length_buffer(&mut message.packet.as_slice()).unwrap();
        let message = msgs::OnionMessage { blinding_point: message.path_key, onion_routing_packet: packet };
        peel_onion_message(&message, SECP256K1, &self.0, self, &IgnoringMessageHandler {}).unwrap()
    }

    /// Also checks that `relay` does the same.
    fn forward(&self, message: &OnionMessage, to: PublicKey) -> OnionMessage {
        let PeeledOnion::Forward(peer, next) = self.peel(message) else { panic!("not forwarded") };
        assert_eq!(peer, NextMessageHop::NodeId(to));
        assert_eq!(relay(&self.0.get_node_secret_key(), message), Ok((to, from_ldk(&next))));
        from_ldk(&next)
    }
}

fn from_ldk(message: &msgs::OnionMessage) -> OnionMessage {
    OnionMessage { path_key: message.blinding_point, packet: message.onion_routing_packet.encode() }
}

fn to_ldk(path: &MessagePath) -> BlindedMessagePath {
    Readable::read(&mut path.encode().as_slice()).unwrap()
}

fn invoice_with(paths: usize) -> Contents {
    let mut invoice = invoice();
    invoice.paths = vec![invoice.paths[0].clone(); paths];
    reply(fetch_of(&offer_of(&spec())).contents().bytes(), &invoice)
}

#[test]
fn a_message_from_ldk_arrives_through_the_transport_key() {
    let [sender, before, front] = [1, 2, 3].map(Ldk::new);
    let transport = transport_key(&keys(), &front.id());
    let first_node = FirstNode::Channel { scid: 42, is_second: true };
    let back = MessagePath { first_node, ..request_path(&keys(), &public(4)).0 };
    for ((path, arriving), intermediate_nodes) in [
        (request_path(&keys(), &front.id()), vec![before.id()]),
        (reply_path(&keys(), &front.id(), &[before.id()], &mut rng()), vec![]),
    ] {
        let contents = invoice_with(2);
        let invoice = OffersMessage::Invoice(Bolt12Invoice::try_from(contents.bytes().to_vec()).unwrap());
        let path = OnionMessagePath {
            intermediate_nodes,
            destination: Destination::BlindedPath(to_ldk(&path)),
            first_node_addresses: vec![],
        };
        let (signer, lookup) = (&sender.0, &EmptyNodeIdLookUp {});
        let sent =
            create_onion_message(&signer, &signer, &lookup, SECP256K1, path, invoice, Some(to_ldk(&back)));
        let message = before.forward(&from_ldk(&sent.unwrap().1), front.id());
        let message = front.forward(&message, transport.public_key(SECP256K1));
        assert_eq!((message.path_key, message.packet.len()), (arriving, 32_768 + 66));
        assert_refused(open(&transport, &message), "HMAC");
        assert_eq!(
            open(keys().node_secret(), &message),
            Ok(Received { contents, reply_path: Some(back.clone()) })
        );
    }
}

#[test]
fn ldk_relays_and_reads_packets_of_other_sizes() {
    let nodes = [1, 2, 3, 4].map(Ldk::new);
    let ids = nodes.each_ref().map(Ldk::id);
    let context = MessageContext::Offers(OffersContext::InvoiceRequest {
        nonce: Nonce::from_entropy_source(&nodes[3].0),
    });
    let peer = MessageForwardNode { node_id: ids[2], short_channel_id: None };
    let path = BlindedMessagePath::new(
        &[peer],
        ids[3],
        nodes[3].0.get_receive_auth_key(),
        context,
        &nodes[3].0,
        SECP256K1,
    );
    let back = request_path(&keys(), &ids[0]).0;
    for (start, paths) in [(0, 1), (1, 4), (2, 20)] {
        let contents = invoice_with(paths);
        let mut message = seal(&ids[start..3], &(&path).into(), &contents, Some(&back), &mut rng()).unwrap();
        assert!((1_367..contents.bytes().len() + 2_000).contains(&message.packet.len()));
        for pair in nodes[start..].windows(2) {
            message = pair[0].forward(&message, pair[1].id());
        }
        let PeeledOnion::Offers(read, _, read_path) = nodes[3].peel(&message) else { panic!("not received") };
        assert_eq!((Contents::Invoice(read.encode()), read_path), (contents, Some(to_ldk(&back))));
    }
}

#[test]
fn a_probe_has_the_standard_size_and_arrives_with_its_path_key() {
    let front = Ldk::new(1);
    let (message, arriving) = probe(&front.id(), &public(2), &mut rng());
    assert_eq!((message.packet.len(), front.forward(&message, public(2)).path_key), (1_366, arriving));
    assert_eq!(OnionMessage::try_from(proto::OnionMessage::from(message.clone())), Ok(message));
    assert_eq!(OnionMessage::try_from(proto::OnionMessage::default()), Err(MessageError::Malformed));
}

#[test]
fn sealing_fails_for_a_wrong_route_or_an_oversized_message() {
    let path = request_path(&keys(), &public(2)).0;
    for route in [vec![], vec![public(2), public(3)]] {
        assert_eq!(seal(&route, &path, &refusal(""), None, &mut rng()), Err(MessageError::Route));
    }
    assert_refused(
        seal(&[public(2)], &path, &Contents::Invoice(vec![0; 32_768]), None, &mut rng()),
        "does not fit",
    );
}

#[test]
fn invalid_packets_and_payloads_are_refused() {
    let (path, path_key) = request_path(&keys(), &public(2));
    let last = &path.hops[1];
    let read = |packet| open(keys().node_secret(), &OnionMessage { path_key, packet });
    let packet = |payload: TlvStream, hops| {
        build_packet(&secret(3), &vec![(last.node_id, payload.encode()); hops]).unwrap()
    };
    let valid = || TlvStream::default().with(4, last.encrypted_data.clone()).with(63, "odd").with(64, "x");
    assert_eq!(read(packet(valid(), 1)).unwrap().contents, Contents::InvoiceRequest(b"x".to_vec()));
    assert_eq!(read(packet(valid(), 2)), Err(MessageError::Unsupported));
    let long = MessagePath { hops: vec![last.clone(); 21], ..path.clone() };
    for (payload, error) in [
        (valid().with(4, [0_u8; 16]), MessageError::Malformed),
        (valid().with(2, path.encode().repeat(2)), MessageError::Malformed),
        (valid().with(2, long.encode()), MessageError::ReplyPath),
        (valid().with(2, [0_u8; 4_097]), MessageError::ReplyPath),
        (valid().with(6, ""), MessageError::Unsupported),
        (valid().with(66, ""), MessageError::Unsupported),
    ] {
        assert_eq!(read(packet(payload, 1)), Err(error));
    }
    for length in [0, 1, 66, 32_768 + 67] {
        assert_refused(read(vec![0; length]), "length");
    }
}

#[test]
fn a_first_node_has_exactly_9_or_33_bytes() {
    for node in [FirstNode::Key(public(2)), FirstNode::Channel { scid: 42, is_second: false }] {
        assert_eq!(FirstNode::decode(&node.encode()), Some(node));
        assert_eq!(FirstNode::decode(&node.encode().repeat(2)), None);
    }
    assert_eq!(FirstNode::decode(&public(2).serialize_uncompressed()), None);
}
