//! Interoperability with LDK: our code peels onions that LDK builds, and a real LDK payer decodes the failures that our
//! code encrypts. A second LDK node acts as the front node.
//!
//! LDK exposes a failure's data only with its test features, which pull in a C++ build of Bitcoin's consensus code. But
//! it authenticates the whole packet before it logs the source and the code, so the tests read the data from the bytes
//! that LDK authenticated.

mod blinded;
mod nodes;

use lightning::events::{Event, PathFailure};
use lightning::ln::channelmanager::{PaymentId, RecipientOnionFields};
use lightning::ln::msgs::OnionPacket;
use lightning::ln::onion_utils::create_payment_onion;
use lightning::routing::gossip::NetworkUpdate;
use lightning::routing::router::{Path, Route, RouteHop};
use lightning::types::features::{ChannelFeatures, NodeFeatures};
use lightning::types::payment as ldk;
use mux_raft::machine::model::{FrontNodePolicy, InvoiceKind, InvoiceTerms};
use mux_raft::types::{Msat, NodePubkey, PaymentHash, PaymentSecret};
use muxd_lightning::htlc::Failure;
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use muxd_lightning::onion::{FailureKey, FailureMessage, ONION_PACKET_BYTES, forwarder, peel};
use muxd_lightning::screen::{InterceptedHtlc, RejectCause, Screened, screen};
use nodes::{HEIGHT, NodePair};
use rand::{SeedableRng as _, rngs::StdRng};
use secp256k1::{PublicKey, SECP256K1, SecretKey};

const AMOUNT: Msat = Msat(5_000_000);
const FEE: Msat = Msat(1_000);

fn keys() -> ClusterKeys {
    ClusterKeys::derive(&ClusterSeed::from_bytes([1; 32]))
}

/// Returns the hash and payment secret of a valid invoice. Each seed gives a different invoice.
fn invoice(seed: u64) -> (PaymentHash, PaymentSecret) {
    let terms = InvoiceTerms {
        kind: InvoiceKind::Stateless,
        amount_msat: AMOUNT,
        expires_at_ms: 1_800_000_000_000,
        min_final_cltv: 80,
        key_epoch: 0,
    };
    let (secret, hash) = keys().secrets().issue(&terms, &mut StdRng::seed_from_u64(seed)).unwrap();
    (hash, secret)
}

fn policy() -> FrontNodePolicy {
    let scid = keys().virtual_scid(&NodePubkey([2; 33]), 0, &|_| false);
    FrontNodePolicy { scid, fee_base_msat: 1_000, fee_ppm: 0, cltv_delta: 80 }
}

fn hop(pubkey: PublicKey, scid: u64, fee_msat: Msat, cltv_delta: u32) -> RouteHop {
    RouteHop {
        pubkey,
        node_features: NodeFeatures::empty(),
        short_channel_id: scid,
        channel_features: ChannelFeatures::empty(),
        fee_msat: fee_msat.0,
        cltv_expiry_delta: cltv_delta,
        maybe_announced_channel: false,
    }
}

/// Builds the path payer → front node → virtual node, as from an invoice's route hint.
fn path(front: PublicKey, first_scid: u64) -> Path {
    let hops = vec![
        hop(front, first_scid, FEE, u32::from(policy().cltv_delta)),
        hop(*keys().node_public(), policy().scid, AMOUNT, 83),
    ];
    Path { hops, blinded_tail: None }
}

fn bytes(onion: &OnionPacket) -> Vec<u8> {
    let key = onion.public_key.unwrap().serialize();
    [&[onion.version], key.as_slice(), &onion.hop_data, &onion.hmac].concat()
}

/// An onion after the front node has peeled its layer, with the inner packet that LND would deliver to the cluster.
struct ForwardedOnion {
    hop: forwarder::Hop,
    next: [u8; ONION_PACKET_BYTES],
}

impl ForwardedOnion {
    fn new(front: &SecretKey, hash: &PaymentHash, onion: &OnionPacket) -> Self {
        let hop = forwarder::take_layer(front, hash, &bytes(onion)).unwrap();
        let next = hop.next.unwrap();
        Self { hop, next }
    }

    fn screened(&self, hash: PaymentHash, incoming_amount_msat: Msat, incoming_expiry: u32) -> Screened {
        let forward = self.hop.forward_payload().unwrap();
        let htlc = InterceptedHtlc {
            chan_id: 1,
            htlc_id: 0,
            hash,
            outgoing_amount_msat: forward.amt_to_forward,
            outgoing_expiry: forward.outgoing_cltv,
            incoming_amount_msat,
            incoming_expiry,
            scid: forward.scid,
            onion: &self.next,
            auto_fail_height: i32::try_from(incoming_expiry).unwrap() - 19,
        };
        let policy_of = |scid| (scid == policy().scid).then(policy);
        screen(&keys(), &htlc, policy_of, Some(HEIGHT))
    }
}

#[test]
fn onions_built_by_ldk_are_peeled_and_pass_validation() {
    let front = SecretKey::from_slice(&[0x22; 32]).unwrap();
    for round in 1..=50_u8 {
        let (hash, secret) = invoice(round.into());
        let mut recipient = RecipientOnionFields::secret_only(ldk::PaymentSecret(secret.0));
        if round % 2 == 0 {
            recipient.payment_metadata = Some(vec![round; usize::from(round)]);
            recipient = recipient.with_custom_tlvs(vec![(65_537, vec![round])]).unwrap();
        }
        let (onion, first_amount, first_expiry) = create_payment_onion(
            SECP256K1,
            &path(front.public_key(SECP256K1), 7),
            &SecretKey::from_slice(&[round; 32]).unwrap(),
            AMOUNT.0,
            &recipient,
            HEIGHT + 1,
            &ldk::PaymentHash(hash.0),
            &None,
            None,
            [round; 32],
        )
        .unwrap();
        let forwarded = ForwardedOnion::new(&front, &hash, &onion);
        let peeled = peel(keys().node_secret(), &hash, &forwarded.next).unwrap();
        assert!(peeled.is_final);
        let payload = peeled.payload.unwrap();
        assert_eq!(payload.amt_to_forward, AMOUNT);
        assert_eq!(payload.outgoing_cltv, HEIGHT + 1 + 83);
        assert_eq!(payload.payment_metadata, recipient.payment_metadata);
        assert_eq!(payload.custom, *recipient.custom_tlvs());
        let data = payload.payment_data.unwrap();
        assert_eq!((data.secret.clone(), data.total_msat), (secret, AMOUNT));
        match forwarded.screened(hash, Msat(first_amount), first_expiry) {
            Screened::Offer(proposed) => {
                assert_eq!(proposed.incoming_amount_msat, Msat(AMOUNT.0 + FEE.0));
                assert_eq!(proposed.incoming_expiry, proposed.outgoing_expiry + 80);
            }
            other => panic!("round {round}: {other:?}"),
        }
    }
}

#[test]
fn keysend_made_by_ldk_is_refused() {
    let front = SecretKey::from_slice(&[0x22; 32]).unwrap();
    let preimage = ldk::PaymentPreimage([9; 32]);
    let hash: ldk::PaymentHash = preimage.into();
    let (onion, amount, expiry) = create_payment_onion(
        SECP256K1,
        &path(front.public_key(SECP256K1), 7),
        &SecretKey::from_slice(&[3; 32]).unwrap(),
        AMOUNT.0,
        &RecipientOnionFields::spontaneous_empty(),
        HEIGHT + 1,
        &hash,
        &Some(preimage),
        None,
        [1; 32],
    )
    .unwrap();
    let hash = PaymentHash(hash.0);
    let forwarded = ForwardedOnion::new(&front, &hash, &onion);
    let peeled = peel(keys().node_secret(), &hash, &forwarded.next).unwrap();
    assert!(peeled.payload.unwrap().has_keysend_preimage);
    assert!(matches!(
        forwarded.screened(hash, Msat(amount), expiry),
        Screened::Reject { cause: RejectCause::Spontaneous, .. }
    ));
}

/// How an LDK payer interprets a failure.
struct PayerFailure {
    log: String,
    permanent: bool,
    scid: Option<u64>,
    update: Option<NetworkUpdate>,
}

/// Sends one payment from the LDK payer through the LDK front node. `fail` receives the forwarded onion and the
/// incoming amount and expiry, and returns the virtual node's failure packet.
fn pay(
    pair: &mut NodePair,
    hash: PaymentHash,
    secret: PaymentSecret,
    fail: impl FnOnce(&ForwardedOnion, Msat, u32) -> [u8; 292],
) -> PayerFailure {
    let route = Route { paths: vec![path(pair.front_id(), pair.scid())], route_params: None };
    let recipient = RecipientOnionFields::secret_only(ldk::PaymentSecret(secret.0));
    let id = PaymentId(hash.0);
    pair.payer.manager.send_payment_with_route(route, ldk::PaymentHash(hash.0), recipient, id).unwrap();
    let add = pair.deliver_htlc();
    assert_eq!(add.payment_hash.0, hash.0);
    let forwarded =
        ForwardedOnion::new(&pair.front.keys.get_node_secret_key(), &hash, &add.onion_routing_packet);
    let mut packet = fail(&forwarded, Msat(add.amount_msat), add.cltv_expiry);
    forwarded.hop.failure_key.wrap(&mut packet);
    pair.payer.stubs.clear_log();
    pair.fail_htlc(&packet);
    let mut outcome = None;
    for event in pair.payer.events() {
        if let Event::PaymentPathFailed { payment_failed_permanently, failure, short_channel_id, .. } = event
        {
            let PathFailure::OnPath { network_update } = failure else { panic!("{failure:?}") };
            let log = pair.payer.stubs.onion_error();
            outcome = Some(PayerFailure {
                log,
                permanent: payment_failed_permanently,
                scid: short_channel_id,
                update: network_update,
            });
        }
    }
    outcome.expect("the payer reports a path failure")
}

#[test]
fn an_ldk_payer_attributes_every_failure_to_the_virtual_node() {
    let mut pair = NodePair::connected();
    let virtual_node = *keys().node_public();
    let messages = [
        FailureMessage::IncorrectOrUnknownPaymentDetails { htlc_msat: AMOUNT, height: HEIGHT },
        FailureMessage::MppTimeout,
        FailureMessage::FinalIncorrectCltvExpiry { cltv_expiry: HEIGHT },
        FailureMessage::FinalIncorrectHtlcAmount { htlc_msat: AMOUNT },
        FailureMessage::InvalidOnionPayload { tlv_type: 65_536, offset: 50 },
        FailureMessage::UnknownNextPeer,
        FailureMessage::TemporaryNodeFailure,
    ];
    for (seed, message) in (1..).zip(messages) {
        let (hash, secret) = invoice(seed);
        let outcome = pay(&mut pair, hash, secret, |forwarded, _, _| {
            peel(keys().node_secret(), &hash, &forwarded.next).unwrap().failure_key.encrypt(&message)
        });
        assert!(outcome.log.contains(&format!("Onion Error[from {virtual_node}: ")), "{}", outcome.log);
        assert!(outcome.log.contains(&format!("({:#x})", message.code())), "{message:?}: {}", outcome.log);
        match message {
            // A permanent failure: the payer neither retries nor penalizes a hop.
            FailureMessage::IncorrectOrUnknownPaymentDetails { .. } => {
                assert!(outcome.permanent && outcome.scid.is_none() && outcome.update.is_none());
            }
            // The payer penalizes the last channel and may try other route hints.
            FailureMessage::FinalIncorrectCltvExpiry { .. }
            | FailureMessage::FinalIncorrectHtlcAmount { .. } => {
                assert!(!outcome.permanent);
                assert_eq!(outcome.scid, Some(policy().scid));
            }
            FailureMessage::MppTimeout => assert!(!outcome.permanent),
            FailureMessage::InvalidOnionPayload { .. } | FailureMessage::UnknownNextPeer => {}
            FailureMessage::TemporaryNodeFailure => {
                assert!(!outcome.permanent);
                assert!(matches!(outcome.update,
                    Some(NetworkUpdate::NodeFailure { node_id, is_permanent: false })
                        if node_id == virtual_node));
            }
        }
    }
}

#[test]
fn an_ldk_payers_probe_fails_with_incorrect_details_including_amount_and_height() {
    let mut pair = NodePair::connected();
    let (hash, mut secret) = invoice(1);
    secret.0[5] ^= 1;
    let mut packet_at_source = None;
    let mut virtual_key = None;
    let outcome = pay(&mut pair, hash, secret, |forwarded, amount, expiry| {
        let Screened::Reject { failure: Failure::Message(message), cause } =
            forwarded.screened(hash, amount, expiry)
        else {
            panic!("a wrong secret must be refused by the virtual node")
        };
        assert_eq!(cause, RejectCause::SecretNotGenuine);
        virtual_key = Some(peel(keys().node_secret(), &hash, &forwarded.next).unwrap().failure_key);
        packet_at_source = Some(*message);
        *message
    });
    assert!(outcome.permanent);
    assert!(outcome.log.contains("0x400f") && outcome.log.contains(&keys().node_public().to_string()));
    // The bytes that LDK authenticated contain the amount and the height. Removing the virtual node's layer leaves
    // plaintext, in which they follow 32 bytes of HMAC, 2 of length and 2 of failure code.
    let mut plain = packet_at_source.unwrap();
    FailureKey::wrap(&virtual_key.unwrap(), &mut plain);
    let expected = format!("000e400f{:016x}{HEIGHT:08x}00f2", AMOUNT.0);
    assert_eq!(hex::encode(&plain[32..50]), expected);
}

#[test]
fn an_ldk_payer_attributes_an_altered_failure_to_no_hop() {
    let mut pair = NodePair::connected();
    let (hash, secret) = invoice(1);
    let outcome = pay(&mut pair, hash, secret, |forwarded, _, _| {
        let peeled = peel(keys().node_secret(), &hash, &forwarded.next).unwrap();
        let mut packet = peeled.failure_key.encrypt(&FailureMessage::MppTimeout);
        packet[100] ^= 1;
        packet
    });
    assert!(!outcome.log.contains("Onion Error[from"), "{}", outcome.log);
}
