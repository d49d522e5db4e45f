//! Invalid onions, payloads and payment secrets.

use super::world::{
    AMOUNT, DecodedFailure, HEIGHT, OUTGOING_EXPIRY, PaymentFixture, incorrect_details, invalid_payload,
};
use mux_raft::types::{PaymentHash, PaymentSecret};
use muxd_lightning::htlc::{Failure, FrontNodeCode};
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use muxd_lightning::onion::ONION_PACKET_BYTES;
use muxd_lightning::onion::payer::{PayloadBuilder, build_onion, frame, read_failure};
use muxd_lightning::screen::{InterceptedHtlc, RejectCause, Screened, screen};
use secp256k1::{SECP256K1, SecretKey};

#[test]
fn a_short_onion_is_invalid_onion_key() {
    let mut world = PaymentFixture::new();
    let expected = (RejectCause::OnionLength, DecodedFailure::FrontNode(FrontNodeCode::InvalidOnionKey));
    world.spoil_onion = |onion| onion.truncate(ONION_PACKET_BYTES - 1);
    assert_eq!(world.reject(), expected);
    world.spoil_onion = |onion| onion.clear();
    assert_eq!(world.reject(), expected);
    world.spoil_onion = |onion| onion.push(0);
    assert_eq!(world.reject(), expected);
}

#[test]
fn a_wrong_version_is_invalid_onion_version() {
    let mut world = PaymentFixture::new();
    world.spoil_onion = |onion| onion[0] = 1;
    let expected = (RejectCause::OnionVersion, DecodedFailure::FrontNode(FrontNodeCode::InvalidOnionVersion));
    assert_eq!(world.reject(), expected);
}

#[test]
fn a_bad_key_is_invalid_onion_key() {
    let mut world = PaymentFixture::new();
    world.spoil_onion = |onion| onion[1] = 5;
    assert_eq!(
        world.reject(),
        (RejectCause::OnionKey, DecodedFailure::FrontNode(FrontNodeCode::InvalidOnionKey))
    );
}

#[test]
fn a_bad_hmac_is_invalid_onion_hmac() {
    let mut world = PaymentFixture::new();
    let expected = (RejectCause::OnionHmac, DecodedFailure::FrontNode(FrontNodeCode::InvalidOnionHmac));
    world.spoil_onion = |onion| *onion.last_mut().unwrap() ^= 1;
    assert_eq!(world.reject(), expected);
    // The onion of another payment.
    world.spoil_onion = |_| {};
    world.spoil_htlc = |htlc| htlc.hash = PaymentHash([1; 32]);
    assert_eq!(world.reject(), expected);
}

#[test]
fn an_onion_with_a_further_hop_fails_with_unknown_next_peer() {
    // An onion with one more hop after the virtual node.
    let world = PaymentFixture::new();
    let session_key = SecretKey::from_slice(&[0x41; 32]).unwrap();
    let beyond = SecretKey::from_slice(&[0x33; 32]).unwrap().public_key(SECP256K1);
    let route = [
        (*world.keys.node_public(), PayloadBuilder::new(AMOUNT, OUTGOING_EXPIRY).scid(5).framed()),
        (beyond, world.honest_payload().framed()),
    ];
    let built = build_onion(&session_key, &route, &world.hash).unwrap();
    let htlc = InterceptedHtlc { auto_fail_height: 1, ..world.htlc(&built.packet) };
    match screen(&world.keys, &htlc, |_| Some(world.policy), Some(HEIGHT)) {
        Screened::Reject { failure: Failure::Message(message), cause } => {
            assert_eq!(cause, RejectCause::NotFinal);
            let read = read_failure(&built.shared_secrets, &*message).unwrap();
            assert_eq!((read.source_index, read.code, read.data.len()), (0, 0x400a, 0));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn garbage_tlv_is_invalid_onion_payload() {
    let world = PaymentFixture::new().payload(frame(&[0x02, 0xff, 0xff]));
    assert_eq!(world.reject(), (RejectCause::Payload, invalid_payload("02", 1)));
    // The payload is not a TLV stream.
    let world = PaymentFixture::new().payload(vec![0xff; 40]);
    assert_eq!(world.reject(), (RejectCause::Payload, invalid_payload("00", 0)));
    // Valid records in the wrong order: type 2 follows the four bytes of type 4.
    let swapped = PayloadBuilder::default().record(4, &[0, 1][1..]).record(2, &[1]).framed();
    assert_eq!(PaymentFixture::new().payload(swapped).reject().1, invalid_payload("02", 4));
}

#[test]
fn an_unknown_even_record_fails_with_invalid_onion_payload_and_its_type() {
    let world = PaymentFixture::new();
    let payload = world.honest_payload().record(65_534, &[]).framed();
    let (cause, decoded) = world.payload(payload).reject();
    assert_eq!(cause, RejectCause::Payload);
    let DecodedFailure::VirtualNode { code: 0x4016, data } = decoded else { panic!("{decoded:?}") };
    assert!(data.starts_with("fdfffe"), "{data}");
}

#[test]
fn a_payload_without_an_amount_is_invalid() {
    let payload = PayloadBuilder::default().record(4, &[1]).framed();
    assert_eq!(
        PaymentFixture::new().payload(payload).reject(),
        (RejectCause::Payload, invalid_payload("02", 0))
    );
}

#[test]
fn a_wrong_secret_an_unknown_hash_and_a_probe_get_the_same_failure() {
    let expected = (RejectCause::SecretNotGenuine, incorrect_details(AMOUNT, HEIGHT));
    // Wrong secret for a known hash.
    let mut world = PaymentFixture::new();
    world.secret.0[31] ^= 1;
    assert_eq!(world.reject(), expected);
    // Probes: an unknown hash, first with another invoice's secret and then with an arbitrary one.
    let mut world = PaymentFixture::new();
    world.hash = PaymentHash([0xaa; 32]);
    assert_eq!(world.reject(), expected);
    world.secret = PaymentSecret([0x55; 32]);
    assert_eq!(world.reject(), expected);
    // Another cluster's invoice.
    let mut world = PaymentFixture::new();
    let other = ClusterKeys::derive(&ClusterSeed::from_bytes([2; 32]));
    (world.secret, world.hash) = other.secrets().issue(&world.terms, &mut rand::rng()).unwrap();
    assert_eq!(world.reject(), expected);
}

#[test]
fn a_missing_payment_secret_fails_with_incorrect_payment_details() {
    let world = PaymentFixture::new().payload(PayloadBuilder::new(AMOUNT, OUTGOING_EXPIRY).framed());
    assert_eq!(world.reject(), (RejectCause::NoPaymentData, incorrect_details(AMOUNT, HEIGHT)));
}

#[test]
fn keysend_and_amp_are_refused_even_with_a_genuine_secret() {
    let expected = (RejectCause::Spontaneous, incorrect_details(AMOUNT, HEIGHT));
    let world = PaymentFixture::new();
    let payload = world.honest_payload().record(5_482_373_484, &[9; 32]).framed();
    assert_eq!(world.payload(payload).reject(), expected);
    let world = PaymentFixture::new();
    let payload = world.honest_payload().record(14, &[9; 65]).framed();
    assert_eq!(world.payload(payload).reject(), expected);
    let payload = PayloadBuilder::new(AMOUNT, OUTGOING_EXPIRY).record(5_482_373_484, &[9; 32]).framed();
    assert_eq!(PaymentFixture::new().payload(payload).reject(), expected);
}

#[test]
fn without_a_block_height_a_wrong_secret_fails_with_mpp_timeout() {
    let mut world = PaymentFixture::new();
    world.height = None;
    world.secret.0[31] ^= 1;
    let decoded = DecodedFailure::VirtualNode { code: 23, data: String::new() };
    assert_eq!(world.reject(), (RejectCause::SecretNotGenuine, decoded));
}
