//! Requesting and verifying invoices.

use crate::support::*;
use lightning::offers::invoice_error::InvoiceError;
use lightning::util::ser::Writeable as _;
use mux_machine::types::Msat;
use muxd_lightning::blinding::{BlindedInvoice, Unblinder};
use muxd_lightning::keys::Network;
use muxd_lightning::onion::message::TlvStream;
use muxd_offers::fetch::{Fetch, FetchError, FetchedInvoice};
use muxd_offers::message::{Contents, FirstNode, open, seal};
use muxd_offers::offer::{ParsedOffer, create};
use muxd_offers::request::{Request, refusal};
use muxd_offers::signature::sign_invoice;
use muxd_offers::transport::request_path;
use secp256k1::SECP256K1;

fn valid_reply() -> Contents {
    reply(fetch_of(&offer_of(&spec())).contents().bytes(), &invoice())
}

fn fields() -> TlvStream {
    unsigned(valid_reply().bytes())
}

fn verify(reply: &Contents) -> Result<FetchedInvoice, FetchError> {
    let fetch = fetch_of(&offer_of(&spec()));
    fetch.verify(&fetch.destinations()[0], reply, NOW_MS)
}

fn sign_and_verify(fields: &TlvStream) -> Result<FetchedInvoice, FetchError> {
    verify(&Contents::Invoice(sign_invoice(fields, &keys().node_keypair()).unwrap()))
}

fn offer_without(removed: u64) -> ParsedOffer {
    parsed(&unsigned(offer_of(&spec()).encoded()).only(|tlv_type| tlv_type != removed).encode()).unwrap()
}

#[test]
fn an_invoice_is_fetched_on_every_network() {
    for name in ["mainnet", "testnet", "testnet4", "signet", "regtest", "simnet"] {
        let network: Network = name.parse().unwrap();
        let offer = parsed(&create(&keys(), network, &spec()).unwrap().encoded).unwrap();
        assert_eq!(offer.networks(), [network]);
        let fetch = Fetch::new(&offer, network, None, Some(2), "", NOW_MS, &mut rng()).unwrap();
        let request = Request::parse(fetch.contents().bytes(), network, NOW_MS).unwrap();
        let reply = request.respond(&keys(), &invoice()).unwrap();
        let fetched = fetch.verify(&fetch.destinations()[1], &reply, NOW_MS).unwrap();
        assert_eq!(fetched.to_blinded(|_| None), invoice());
        assert_eq!((fetched.description.as_str(), fetched.expires_at_ms), ("tea", NOW_MS + 600_000));
        assert!(fetched.invoice.starts_with("lni1"));
    }
}

#[test]
fn arguments_that_the_offer_does_not_allow_are_refused() {
    let (priced, bare) = (offer_of(&spec()), offer_of(&bare_spec()));
    let unlimited = parsed(&unsigned(priced.encoded()).with(20, "").encode()).unwrap();
    for (offer, amount, quantity, error) in [
        (&bare, None, None, FetchError::NoAmount),
        (&bare, Some(1), Some(2), FetchError::NoQuantity),
        (&bare, Some(u64::MAX), None, FetchError::AmountTooHigh),
        (&priced, Some(1_999), Some(2), FetchError::AmountTooLow(2_000)),
        (&priced, None, Some(0), FetchError::Quantity(5)),
        (&priced, None, Some(6), FetchError::Quantity(5)),
        (&unlimited, None, Some(u64::MAX), FetchError::AmountTooHigh),
    ] {
        let fetch = Fetch::new(offer, NETWORK, amount.map(Msat), quantity, "", NOW_MS, &mut rng());
        assert_eq!(fetch.unwrap_err(), error);
    }
    let new =
        |network, note: &str, now_ms| Fetch::new(&priced, network, None, None, note, now_ms, &mut rng());
    assert_refused(new(Network::Mainnet, "", NOW_MS), "for regtest, but the cluster runs on mainnet");
    assert_refused(new(NETWORK, &"x".repeat(513), NOW_MS), "512 bytes");
    assert_refused(new(NETWORK, "", NOW_MS + 60_000), "expired");
}

#[test]
fn a_signed_invoice_must_repeat_the_request_exactly() {
    for changed in [
        fields().with(0, "other"),
        fields().with(10, "coffee"),
        fields().with(2, [1_u8; 32]).with(80, [1_u8; 32]),
        fields().with_number(82, Some(2_001)).with_number(170, Some(2_001)),
        fields().with_number(86, Some(1)),
        fields().with(88, public(4).serialize()),
        fields().only(|tlv_type| tlv_type != 89),
        fields().with(159, ""),
        fields().with(2_999_999_999, ""),
    ] {
        assert_eq!(sign_and_verify(&changed), Err(FetchError::Mismatch), "{changed:?}");
    }
    assert!(sign_and_verify(&fields().with(239, "").with(3_000_000_001, "")).is_ok());
}

#[test]
fn an_invoice_with_an_altered_hash_amount_or_signer_is_refused() {
    let signed = || TlvStream::decode(valid_reply().bytes()).unwrap();
    for (changed, cause) in [
        (signed().with(168, [1_u8; 32]), "signature does not match"),
        (signed().with_number(170, Some(2_001)), "InvalidAmount"),
        (signed().with(176, public(4).serialize()), "InvalidSigningPubkey"),
        (fields(), "MissingSignature"),
    ] {
        assert_refused(verify(&Contents::Invoice(changed.encode())), cause);
    }
}

#[test]
fn without_an_issuer_id_the_last_node_of_the_requests_path_must_sign_the_invoice() {
    let fetch = fetch_of(&offer_without(22));
    let arriving = request_path(&keys(), &public(2)).1;
    let signer = Unblinder::new(keys().node_secret(), &arriving).onion_key().keypair(SECP256K1);
    let fields = fields().only(|tlv_type| tlv_type != 22).with(176, signer.public_key().serialize());
    let reply = Contents::Invoice(sign_invoice(&fields, &signer).unwrap());
    assert_eq!(fetch.verify(&fetch.destinations()[0], &reply, NOW_MS).unwrap().node_id, signer.public_key());
    assert_eq!(fetch.verify(&fetch.destinations()[1], &reply, NOW_MS), Err(FetchError::Signer));
}

#[test]
fn the_request_for_an_offer_without_paths_is_sent_to_the_issuer() {
    let fetch = fetch_of(&offer_without(16));
    let message =
        seal(&[*keys().node_public()], &fetch.destinations()[0], &fetch.contents(), None, &mut rng());
    assert_eq!(open(keys().node_secret(), &message.unwrap()).unwrap().contents, fetch.contents());
}

#[test]
fn the_expiry_has_a_default_and_does_not_overflow() {
    let expiry = |fields| sign_and_verify(&fields).map(|invoice| invoice.expires_at_ms);
    assert_eq!(expiry(fields().only(|tlv_type| tlv_type != 166)), Ok(NOW_MS + 7_200_000));
    assert_eq!(expiry(fields().with_number(164, Some(u64::MAX))), Ok(u64::MAX));
    assert_eq!(expiry(fields().with_number(166, Some(0))), Err(FetchError::InvoiceExpired));
}

#[test]
fn mpp_needs_its_feature_bit_and_unknown_required_features_are_refused() {
    for (bit, allows_mpp) in [
        (16, Ok(true)),
        (17, Ok(true)),
        (19, Ok(false)),
        (18, Err(FetchError::Features)),
        (56, Err(FetchError::Features)),
    ] {
        let fetched = sign_and_verify(&fields().with_number(174, Some(1_u64 << bit)));
        assert_eq!(fetched.map(|invoice| invoice.to_blinded(|_| None).allows_mpp), allows_mpp, "{bit}");
    }
}

#[test]
fn unusable_and_surplus_paths_are_left_out() {
    let requiring = [&fields().get(162).unwrap()[..26], &[0, 1, 1]].concat();
    assert_eq!(sign_and_verify(&fields().with(162, requiring)), Err(FetchError::NoPath));
    let mut paths = vec![invoice().paths.remove(0); 20];
    paths[0].htlc_min_msat = 2_001;
    paths[1].htlc_max_msat = 1_999;
    let many = BlindedInvoice { paths, allows_mpp: false, ..invoice() };
    let fetched = verify(&reply(fetch_of(&offer_of(&spec())).contents().bytes(), &many)).unwrap();
    assert_eq!(fetched.to_blinded(|_| None).paths, many.paths[2..18]);
}

#[test]
fn a_path_that_starts_at_an_scid_is_usable_only_once_its_first_node_is_resolved() {
    let channel = FirstNode::Channel { scid: 42, is_second: true };
    let path = [channel.encode().as_slice(), &fields().get(160).unwrap()[33..]].concat();
    let fetched = sign_and_verify(&fields().with(160, path)).unwrap();
    assert_eq!(fetched.first_nodes(), [channel]);
    assert_eq!(fetched.to_blinded(|_| Some(public(2))), invoice());
    assert!(fetched.to_blinded(|_| None).paths.is_empty());
}

#[test]
fn an_invoice_error_is_parsed_in_both_encodings_and_its_text_is_escaped_and_keeps_its_end() {
    let (tea, request) = ("茶".repeat(42), "q7".repeat(900));
    for (sent, shown) in [
        ("sold\nout".to_owned(), "sold\\nout".to_owned()),
        // Each starts with a 5, which is a type in one encoding and the length of the rest in the other.
        ("gone".to_owned(), "gone".to_owned()),
        ("out".to_owned(), "out".to_owned()),
        ("茶".repeat(999), format!("{tea}…{tea}")),
        (format!("{request}\x1b!"), format!("{}…{}\\x1b!", "q7".repeat(64), "q7".repeat(63))),
        (
            format!("Failed invreq lnr1{request}: Offer no longer available"),
            "Failed invreq lnr1…: Offer no longer available".to_owned(),
        ),
    ] {
        let standard = InvoiceError::from_string(sent.clone()).encode();
        let prefixed =
            [lightning::util::ser::BigSize(standard.len() as u64).encode(), standard.clone()].concat();
        for reply in [refusal(&sent), Contents::InvoiceError(standard), Contents::InvoiceError(prefixed)] {
            assert_eq!(verify(&reply), Err(FetchError::Refused(shown.clone())));
        }
    }
}
