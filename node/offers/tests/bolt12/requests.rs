//! Answering invoice requests.

use crate::support::*;
use lightning::ln::channelmanager::PaymentId;
use lightning::ln::inbound_payment::ExpandedKey;
use lightning::offers::{invoice::Bolt12Invoice, nonce::Nonce, offer::Offer};
use lightning::util::ser::Writeable as _;
use mux_machine::types::Msat;
use muxd_lightning::blinding::BlindedInvoice;
use muxd_lightning::keys::Network;
use muxd_lightning::onion::message::TlvStream;
use muxd_offers::fetch::Fetch;
use muxd_offers::offer::{self, OfferSpec};
use muxd_offers::request::{Request, RequestError, arrived_on_offer_path, refusal};
use muxd_offers::signature::sign_request;
use muxd_offers::transport::{reply_path, request_path};
use secp256k1::{PublicKey, SECP256K1, Secp256k1};

fn fields(spec: &OfferSpec) -> TlvStream {
    let fetch = Fetch::new(&offer_of(spec), NETWORK, Some(Msat(2_000)), None, "", NOW_MS, &mut rng());
    unsigned(fetch.unwrap().contents().bytes()).with(88, public(9).serialize())
}

fn read(fields: &TlvStream) -> Result<Request, RequestError> {
    Request::parse(&sign_request(fields, &secret(9).keypair(SECP256K1)).unwrap(), NETWORK, NOW_MS)
}

#[test]
fn ldk_accepts_the_invoice_for_its_request() {
    let ours = offer_of(&OfferSpec { expires_at_ms: None, ..spec() });
    let offer: Offer = offer::text(ours.encoded()).parse().unwrap();
    let (key, id, context) = (ExpandedKey::new([3; 32]), PaymentId([4; 32]), Secp256k1::new());
    let nonce = Nonce::try_from([5_u8; 16].as_slice()).unwrap();
    let builder = offer.request_invoice(&key, nonce, &context, id).unwrap();
    let builder = builder.chain(bitcoin::Network::Regtest).unwrap().quantity(2).unwrap();
    let sent = builder.payer_note("茶".repeat(30)).build_and_sign().unwrap();

    let request = Request::parse(&sent.encode(), NETWORK, NOW_MS).unwrap();
    assert_eq!((request.offer_id(), request.amount_msat()), (ours.id(), Msat(2_000)));
    let payment = request.payment();
    assert_eq!(payment.payer_key.0, sent.payer_signing_pubkey().serialize());
    assert_eq!((payment.quantity, payment.note), (Some(2), "茶".repeat(21)));

    let received = Bolt12Invoice::try_from(reply(&sent.encode(), &invoice()).bytes().to_vec()).unwrap();
    assert_eq!(received.verify_using_payer_data(id, nonce, &key, &context), Ok(id));
    assert!(received.invoice_features().supports_basic_mpp());
}

#[test]
fn unknown_odd_fields_are_mirrored_and_change_the_offer_id_only_in_the_offers_range() {
    for (tlv_type, is_of_offer) in [(79, true), (159, false), (1_999_999_999, true), (2_000_000_001, false)] {
        let request = read(&fields(&spec()).with(tlv_type, "x")).unwrap();
        assert_eq!(request.offer_id() != offer_of(&spec()).id(), is_of_offer);
        let reply = request.respond(&keys(), &invoice()).unwrap();
        assert_eq!(unsigned(reply.bytes()).get(tlv_type), Some(b"x".as_slice()));
    }
}

#[test]
fn invalid_requests_are_refused() {
    let valid = fetch_of(&offer_of(&spec())).contents();
    let signed = || TlvStream::decode(valid.bytes()).unwrap();
    for (changed, cause) in [
        (signed().with(89, "forged"), "signature"),
        (signed().with_number(82, Some(1_999)), "InsufficientAmount"),
        (signed().with_number(86, Some(0)), "InvalidQuantity"),
        (signed().with_number(86, Some(6)), "InvalidQuantity"),
        (signed().with(20, "").with_number(86, Some(u64::MAX)), "InvalidAmount"),
        (signed().with(161, "a field of the invoice"), "malformed"),
    ] {
        assert_refused(Request::parse(&changed.encode(), NETWORK, NOW_MS), cause);
    }
    assert_refused(Request::parse(valid.bytes(), Network::Mainnet, NOW_MS), "another network");
    assert_refused(Request::parse(valid.bytes(), NETWORK, NOW_MS + 60_000), "expired");
    assert_refused(read(&fields(&spec()).with(84, [1_u8])), "unsupported feature");
    assert_refused(read(&fields(&bare_spec()).with_number(82, Some(0))), "above zero");
    for length in 0..valid.bytes().len() {
        assert!(Request::parse(&valid.bytes()[..length], NETWORK, NOW_MS).is_err());
    }
}

#[test]
fn a_request_that_lacks_a_required_field_or_has_a_forbidden_one_is_refused() {
    let signed = |spec: &OfferSpec| {
        TlvStream::decode(&sign_request(&fields(spec), &secret(9).keypair(SECP256K1)).unwrap()).unwrap()
    };
    let without = |spec: &OfferSpec, removed: u64| signed(spec).only(|tlv_type| tlv_type != removed);
    let hopless = [public(2).serialize().as_slice(), &public(3).serialize(), &[0]].concat();
    for (changed, cause) in [
        (without(&spec(), 0), "MissingPayerMetadata"),
        (without(&spec(), 80), "UnsupportedChain"),
        (without(&spec(), 86), "MissingQuantity"),
        (without(&spec(), 88), "MissingPayerSigningPubkey"),
        (without(&spec(), 240), "MissingSignature"),
        (without(&bare_spec(), 82), "MissingAmount"),
        (signed(&bare_spec()).with_number(86, Some(1)), "UnexpectedQuantity"),
        (signed(&spec()).with(89, [0xff_u8]), "malformed"),
        (signed(&spec()).with(90, hopless), "malformed"),
        (signed(&spec()).with(91, "\x01!\x01b"), "malformed"),
        (signed(&spec()).with(158, ""), "malformed"),
        (signed(&spec()).with(1_001, ""), "malformed"),
        (signed(&spec()).with(3_000_000_001, ""), "malformed"),
    ] {
        assert_refused(Request::parse(&changed.encode(), NETWORK, NOW_MS), cause);
    }
    assert!(read(&fields(&spec()).with(91, "\x01a\x01b")).is_ok());
}

#[test]
fn a_request_with_odd_or_zero_padded_features_is_accepted() {
    for bits in [vec![], vec![0_u8], vec![2, 0], vec![0, 2]] {
        let signed = sign_request(&fields(&spec()).with(84, bits.as_slice()), &secret(9).keypair(SECP256K1));
        assert_eq!(unsigned(reply(&signed.unwrap(), &invoice()).bytes()).get(84), Some(bits.as_slice()));
    }
}

#[test]
fn a_note_of_several_lines_is_sent_and_received_unchanged() {
    let fetch = Fetch::new(&offer_of(&spec()), NETWORK, None, None, "a\nb", NOW_MS, &mut rng()).unwrap();
    assert_eq!(Request::parse(fetch.contents().bytes(), NETWORK, NOW_MS).unwrap().payment().note, "a\nb");
}

#[test]
fn a_request_counts_as_arrived_only_on_a_path_of_its_own_offer() {
    let arrived =
        |request: &[u8], path_key: PublicKey| arrived_on_offer_path(request, keys().node_secret(), &path_key);
    let through = |front: u8| request_path(&keys(), &public(front)).1;
    let request = fields(&spec()).encode();
    assert_eq!([2, 3, 4].map(|front| arrived(&request, through(front))), [true, true, false]);
    assert!(!arrived(&request, reply_path(&keys(), &public(2), &[], &mut rng()).1));
    assert!(!arrived(&fields(&spec()).only(|tlv_type| tlv_type != 16).encode(), through(2)));
    assert!(!arrived(&request[..request.len() - 1], through(2)));
}

#[test]
fn a_request_for_the_largest_offer_can_carry_a_2000_byte_payer_note() {
    let largest = OfferSpec { description: "x".repeat(500), front_nodes: nodes(&[2, 3, 4, 5]), ..spec() };
    assert!(read(&fields(&largest).with(89, "x".repeat(2_001))).is_ok());
    assert_refused(read(&fields(&largest).with(89, "x".repeat(3_000))), "shorten the note");
}

#[test]
fn an_invoice_that_does_not_answer_the_request_is_not_signed() {
    let request = read(&fields(&spec())).unwrap();
    assert_refused(
        request.respond(&keys(), &BlindedInvoice { amount_msat: Msat(1), ..invoice() }),
        "InvalidAmount",
    );
    assert_refused(request.respond(&keys(), &BlindedInvoice { paths: vec![], ..invoice() }), "MissingPaths");
    let foreign = read(&fields(&spec()).with(22, public(4).serialize())).unwrap();
    assert_refused(foreign.respond(&keys(), &invoice()), "InvalidSigningPubkey");
}

#[test]
fn an_invoice_error_is_encoded_without_a_length_prefix() {
    assert_eq!(refusal("no").bytes(), b"\x05\x02no");
}
