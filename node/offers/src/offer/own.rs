//! The cluster's own offers. [`recover`] builds an offer again to recognize it, so the bytes for a given [`OfferSpec`]
//! may never change.

use super::parsed::ParsedOffer;
use crate::fields;
use crate::transport::request_path;
use mux_machine::machine::applications::offers::{DESCRIPTION_BYTES_MAX, OfferRecord, PATHS_MAX};
use mux_machine::types::{ApplicationId, Msat, NodePubkey};
use muxd_lightning::keys::{ClusterKeys, Network};
use muxd_lightning::onion::message::TlvStream;
use secp256k1::PublicKey;

const MAC_BYTES: usize = 16;
/// The last second of the year 9999.
const EXPIRY_S_MAX: u64 = 253_402_300_799;

/// The terms of a new offer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OfferSpec {
    /// Distinguishes offers with the same terms.
    pub nonce: [u8; 12],
    /// The application that owns the offer.
    pub owner: Option<ApplicationId>,
    /// The amount per item. With zero, the payer chooses the amount.
    pub amount_msat: Msat,
    /// The text that payers see.
    pub description: String,
    /// The expiry, which is rounded up to a whole second.
    pub expires_at_ms: Option<u64>,
    /// The most items in one payment. Below 2, the offer has no quantity.
    pub quantity_max: Option<u64>,
    /// The front nodes that carry requests. Some payers try only the first.
    pub front_nodes: Vec<NodePubkey>,
}

/// The reason why an offer cannot be created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CreateError {
    /// The description has this many bytes.
    #[error("the description has {0} bytes: shorten it to {DESCRIPTION_BYTES_MAX}")]
    Description(usize),
    /// The largest payment would be impossible.
    #[error("the amount times the maximum quantity exceeds 21 million bitcoin: lower one of them")]
    Amount,
    /// There is a quantity but no amount.
    #[error("a maximum quantity needs an amount per item: add the amount, or leave out the quantity")]
    Quantity,
    /// The expiry is not a date that wallets can show.
    #[error("the expiry is after the year 9999: leave it out for an offer that never expires")]
    Expiry,
    /// The front nodes are too few, too many, repeated or invalid.
    #[error("an offer needs from 1 to {PATHS_MAX} different front nodes with valid public keys")]
    FrontNodes,
}

/// Builds an offer. Its metadata holds the nonce, the owner, and a MAC over these and all other fields.
///
/// # Errors
/// A term is out of range.
pub fn create(keys: &ClusterKeys, network: Network, spec: &OfferSpec) -> Result<OfferRecord, CreateError> {
    let amount = Some(spec.amount_msat.0).filter(|amount| *amount > 0);
    let quantity_max = spec.quantity_max.filter(|quantity| *quantity > 1);
    let expiry_s = spec.expires_at_ms.map(|ms| ms.div_ceil(1_000));
    if spec.description.len() > DESCRIPTION_BYTES_MAX {
        return Err(CreateError::Description(spec.description.len()));
    }
    if spec.amount_msat.0.saturating_mul(quantity_max.unwrap_or(1)) > fields::AMOUNT_MSAT_MAX {
        return Err(CreateError::Amount);
    }
    if amount.is_none() && quantity_max.is_some() {
        return Err(CreateError::Quantity);
    }
    if expiry_s > Some(EXPIRY_S_MAX) {
        return Err(CreateError::Expiry);
    }
    // BOLT 12 requires a description with an amount.
    let description = Some(spec.description.as_str()).filter(|text| !text.is_empty() || amount.is_some());
    let mut metadata = spec.nonce.to_vec();
    metadata.extend(spec.owner.map_or(0, ApplicationId::get).to_be_bytes());
    let offer = TlvStream::default()
        .with_optional(fields::OFFER_CHAINS, fields::stated_chain(network))
        .with(fields::OFFER_METADATA, metadata.as_slice())
        .with_number(fields::OFFER_AMOUNT, amount)
        .with_optional(fields::OFFER_DESCRIPTION, description)
        .with_number(fields::OFFER_ABSOLUTE_EXPIRY, expiry_s)
        .with(fields::OFFER_PATHS, paths(keys, &spec.front_nodes).ok_or(CreateError::FrontNodes)?)
        .with_number(fields::OFFER_QUANTITY_MAX, quantity_max)
        .with(fields::OFFER_ISSUER_ID, keys.node_public().serialize());
    metadata.extend(&keys.offer_key("offer metadata", &offer.encode()).secret_bytes()[..MAC_BYTES]);
    let encoded = offer.with(fields::OFFER_METADATA, metadata).encode();
    Ok(OfferRecord {
        id: fields::offer_id(&encoded),
        nonce: spec.nonce,
        owner: spec.owner,
        encoded,
        amount_msat: spec.amount_msat,
        description: description.unwrap_or_default().to_owned(),
        expires_at_ms: expiry_s.map(|seconds| seconds * 1_000),
        quantity_max,
        front_nodes: spec.front_nodes.clone(),
    })
}

fn paths(keys: &ClusterKeys, front_nodes: &[NodePubkey]) -> Option<Vec<u8>> {
    let mut paths = Vec::new();
    for (at, node) in front_nodes.iter().enumerate() {
        if at == PATHS_MAX || front_nodes[..at].contains(node) {
            return None;
        }
        paths.extend(request_path(keys, &PublicKey::from_slice(&node.0).ok()?).0.encode());
    }
    (!paths.is_empty()).then_some(paths)
}

/// Returns the record of an offer, if a cluster with these keys created exactly this offer.
#[must_use]
pub fn recover(keys: &ClusterKeys, network: Network, offer: &ParsedOffer) -> Option<OfferRecord> {
    let (nonce, rest) = offer.fields().get(fields::OFFER_METADATA)?.split_first_chunk::<12>()?;
    let front_nodes =
        offer.paths().into_iter().map(|path| path.first_node.encode().try_into().ok().map(NodePubkey));
    let spec = OfferSpec {
        nonce: *nonce,
        owner: ApplicationId::new(u32::from_be_bytes(*rest.first_chunk()?)),
        amount_msat: offer.amount_msat().unwrap_or(Msat::ZERO),
        description: offer.description().to_owned(),
        expires_at_ms: offer.expires_at_ms(),
        quantity_max: offer.quantity_max(),
        front_nodes: front_nodes.collect::<Option<_>>()?,
    };
    // The ids are hashes, so the time that their comparison takes reveals nothing about the MAC.
    create(keys, network, &spec).ok().filter(|record| record.id == offer.id())
}
