//! A cluster with an offer, a request for it and its invoice, which the BOLT 12 targets share.

use mux_raft::machine::model::FrontNodePolicy;
use mux_raft::types::{Msat, NodePubkey};
use muxd_lightning::blinding::BlindedInvoice;
use muxd_lightning::invoice::{Hint, InvoiceDescription, InvoiceHash, InvoiceSpec, Issuer, create_blinded};
use muxd_lightning::keys::{ClusterKeys, ClusterSeed, Network};
use muxd_lightning::onion::message::TlvStream;
use muxd_offers::fetch::Fetch;
use muxd_offers::offer::{self, OfferSpec, ParsedOffer};
use muxd_offers::request::Request;
use rand::{SeedableRng as _, rngs::StdRng};
use secp256k1::{Keypair, SECP256K1};
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::LazyLock;

pub(crate) const NETWORK: Network = Network::Regtest;
pub(crate) const NOW_MS: u64 = 1_800_000_000_000;
pub(crate) const HEIGHT: u32 = 800_000;
pub(crate) const POLICY: FrontNodePolicy =
    FrontNodePolicy { scid: 42, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 40 };

pub(crate) static PAYEE: LazyLock<Payee> =
    LazyLock::new(|| Payee::new().expect("the fixed values should be valid"));

pub(crate) struct Payee {
    pub(crate) keys: ClusterKeys,
    /// The key of every other party.
    pub(crate) peer: Keypair,
    pub(crate) offer: ParsedOffer,
    pub(crate) fetch: Fetch,
    pub(crate) request: Request,
    pub(crate) invoice: BlindedInvoice,
}

impl Payee {
    fn new() -> Result<Self, Box<dyn Error>> {
        let keys = ClusterKeys::derive(&ClusterSeed::from_bytes([1; 32]));
        let peer = Keypair::from_seckey_slice(SECP256K1, &[2; 32])?;
        let node = NodePubkey(peer.public_key().serialize());
        let terms = OfferSpec {
            nonce: [3; 12],
            owner: None,
            amount_msat: Msat(1_000),
            description: "tea".into(),
            expires_at_ms: Some(2 * NOW_MS),
            quantity_max: Some(5),
            front_nodes: vec![node],
        };
        let offer = offer::parse(&offer::text(&offer::create(&keys, NETWORK, &terms)?.encoded))?;
        let fetch = Fetch::new(&offer, NETWORK, None, Some(2), "thanks", NOW_MS, &mut rng())?;
        let request = Request::parse(fetch.contents().bytes(), NETWORK, NOW_MS)?;
        let spec = InvoiceSpec {
            hash: InvoiceHash::Stateless,
            amount_msat: request.amount_msat(),
            description: InvoiceDescription::Plain(String::new()),
            label: None,
            expiry_s: 3_600,
            min_final_cltv: 80,
            fallback: None,
            hints: vec![Hint { node, policy: POLICY }],
        };
        let invoice = create_blinded(
            &keys,
            (&spec, &BTreeMap::new()),
            Issuer::default(),
            &request.payment(),
            HEIGHT,
            NOW_MS / 1_000,
            &mut rng(),
        )?;
        Ok(Self { keys, peer, offer, fetch, request, invoice })
    }
}

pub(crate) fn rng() -> StdRng {
    StdRng::seed_from_u64(1)
}

/// Returns the fields of a BOLT 12 message, except for the signature.
pub(crate) fn unsigned(data: &[u8]) -> Option<TlvStream> {
    Some(TlvStream::decode(data)?.only(|tlv_type| tlv_type != 240))
}
