//! A cluster, its offer, and an invoice for it.

use mux_machine::types::{ApplicationId, Msat, NodePubkey, PaymentHash};
use muxd_lightning::blinding::{BlindedHop, BlindedInvoice, PaymentPath};
use muxd_lightning::keys::{ClusterKeys, ClusterSeed, Network};
use muxd_lightning::onion::message::TlvStream;
use muxd_offers::fetch::Fetch;
use muxd_offers::message::Contents;
use muxd_offers::offer::{self, OfferError, OfferSpec, ParsedOffer};
use muxd_offers::request::Request;
use rand::{SeedableRng as _, rngs::StdRng};
use secp256k1::{PublicKey, SECP256K1, SecretKey};

/// In 2001, so code that reads the wall clock finds everything expired.
pub(crate) const NOW_MS: u64 = 1_000_000_000_000;
pub(crate) const NETWORK: Network = Network::Regtest;

pub(crate) fn keys() -> ClusterKeys {
    ClusterKeys::derive(&ClusterSeed::from_bytes([1; 32]))
}

pub(crate) fn rng() -> StdRng {
    StdRng::seed_from_u64(1)
}

pub(crate) fn secret(byte: u8) -> SecretKey {
    SecretKey::from_slice(&[byte; 32]).unwrap()
}

pub(crate) fn public(byte: u8) -> PublicKey {
    secret(byte).public_key(SECP256K1)
}

pub(crate) fn nodes(bytes: &[u8]) -> Vec<NodePubkey> {
    bytes.iter().map(|byte| NodePubkey(public(*byte).serialize())).collect()
}

pub(crate) fn spec() -> OfferSpec {
    OfferSpec {
        nonce: [7; 12],
        owner: ApplicationId::new(9),
        amount_msat: Msat(1_000),
        description: "tea".into(),
        expires_at_ms: Some(NOW_MS + 60_000),
        quantity_max: Some(5),
        front_nodes: nodes(&[2, 3]),
    }
}

/// Has no optional term.
pub(crate) fn bare_spec() -> OfferSpec {
    OfferSpec {
        owner: None,
        amount_msat: Msat::ZERO,
        description: String::new(),
        expires_at_ms: None,
        quantity_max: None,
        ..spec()
    }
}

pub(crate) fn parsed(encoded: &[u8]) -> Result<ParsedOffer, OfferError> {
    offer::parse(&offer::text(encoded))
}

pub(crate) fn offer_of(spec: &OfferSpec) -> ParsedOffer {
    parsed(&offer::create(&keys(), NETWORK, spec).unwrap().encoded).unwrap()
}

/// Asks for two items.
pub(crate) fn fetch_of(offer: &ParsedOffer) -> Fetch {
    Fetch::new(offer, NETWORK, None, Some(2), "thanks", NOW_MS, &mut rng()).unwrap()
}

pub(crate) fn invoice() -> BlindedInvoice {
    let hops = [6, 7].map(|byte| BlindedHop { node_id: public(byte), encrypted_data: vec![byte; 50] });
    let path = PaymentPath {
        first_node: public(2),
        path_key: public(5),
        hops: hops.to_vec(),
        fee_base_msat: 10,
        fee_ppm: 20,
        cltv_delta: 120,
        htlc_min_msat: 1,
        htlc_max_msat: 9_000,
    };
    BlindedInvoice {
        hash: PaymentHash([8; 32]),
        amount_msat: Msat(2_000),
        created_at_s: NOW_MS / 1_000,
        expiry_s: 600,
        allows_mpp: true,
        paths: vec![path],
    }
}

pub(crate) fn reply(request: &[u8], invoice: &BlindedInvoice) -> Contents {
    Request::parse(request, NETWORK, NOW_MS).unwrap().respond(&keys(), invoice).unwrap()
}

pub(crate) fn unsigned(bytes: &[u8]) -> TlvStream {
    TlvStream::decode(bytes).unwrap().only(|tlv_type| tlv_type != 240)
}

#[track_caller]
pub(crate) fn assert_refused<T: std::fmt::Debug>(result: Result<T, impl ToString>, cause: &str) {
    let error = result.expect_err(cause).to_string();
    assert!(error.contains(cause), "{error:?} lacks {cause:?}");
}
