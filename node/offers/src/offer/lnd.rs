//! Decodes an offer for LND's `DecodeOffer`, which also shows the offers that are priced in a currency.

use super::parsed::OfferError;
use super::pasted;
use crate::path::MessagePath;
use crate::{fields, signature};
use bitcoin::hex::DisplayHex as _;
use lightning::offers::offer::{Amount, Offer, Quantity};
use mux_proto::invoicesrpc::DecodeOfferResponse;
use mux_proto::lnrpc::{BlindedHop, BlindedPath};
use muxd_lightning::keys::Network;

/// The reason why LND would not decode an offer. The texts of the last two are LND's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The text is not a valid offer.
    #[error(transparent)]
    Invalid(#[from] OfferError),
    /// The offer is for another network.
    #[error("validate: offer does not support our chain")]
    Chain,
    /// The offer's expiry has passed.
    #[error("validate: offer has expired")]
    Expired,
}

/// Returns the fields of any node's offer.
///
/// # Errors
/// The offer is invalid, has expired, or is for another network.
pub fn decode_like_lnd(
    text: &str,
    network: Network,
    now_ms: u64,
) -> Result<DecodeOfferResponse, DecodeError> {
    let encoded = pasted::bytes(text)?;
    let (offer, stream) = signature::parse::<Offer>(&encoded).map_err(OfferError::from)?;
    if offer.offer_features().requires_unknown_bits() {
        return Err(OfferError::Features.into());
    }
    if !offer.supports_chain(fields::chain(network)) {
        return Err(DecodeError::Chain);
    }
    let absolute_expiry = offer.absolute_expiry().map(|expiry| expiry.as_secs());
    if absolute_expiry.is_some_and(|expiry_s| expiry_s < now_ms / 1_000) {
        return Err(DecodeError::Expired);
    }
    let (amount, currency) = match offer.amount() {
        Some(Amount::Bitcoin { amount_msats }) => (Some(amount_msats), String::new()),
        Some(Amount::Currency { iso4217_code, amount }) => (Some(amount), iso4217_code.to_string()),
        None => (None, String::new()),
    };
    let field = |tlv_type| stream.get(tlv_type).unwrap_or_default();
    Ok(DecodeOfferResponse {
        offer_hash: fields::offer_id(&encoded).0.to_vec().into(),
        description: offer.description().map_or("", |text| text.0).to_owned(),
        amount,
        issuer: offer.issuer().map_or("", |text| text.0).to_owned(),
        absolute_expiry,
        quantity_max: match offer.supported_quantity() {
            Quantity::One => None,
            Quantity::Bounded(most) => Some(most.get()),
            Quantity::Unbounded => Some(0),
        },
        offer_issuer_id: field(fields::OFFER_ISSUER_ID).to_vec().into(),
        offer_paths: offer.paths().iter().map(|path| blinded_path(path.into())).collect(),
        features: field(fields::OFFER_FEATURES).to_vec().into(),
        chains: field(fields::OFFER_CHAINS).chunks(32).map(|chain| chain.to_lower_hex_string()).collect(),
        currency,
    })
}

fn blinded_path(path: MessagePath) -> BlindedPath {
    let hops = path.hops.into_iter().map(|hop| BlindedHop {
        blinded_node: hop.node_id.serialize().to_vec().into(),
        encrypted_data: hop.encrypted_data.into(),
    });
    BlindedPath {
        introduction_node: path.first_node.encode().into(),
        blinding_point: path.path_key.serialize().to_vec().into(),
        blinded_hops: hops.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use muxd_lightning::onion::message::TlvStream;
    use secp256k1::{SECP256K1, SecretKey};

    #[test]
    fn an_offer_in_a_currency_is_decoded_unless_it_has_expired_or_is_for_another_network() {
        let key = SecretKey::from_slice(&[1; 32]).unwrap().public_key(SECP256K1);
        let offer = TlvStream::default()
            .with(6, b"USD".as_slice())
            .with_number(fields::OFFER_AMOUNT, Some(250))
            .with(fields::OFFER_DESCRIPTION, "tea")
            .with_number(fields::OFFER_ABSOLUTE_EXPIRY, Some(7))
            .with_number(fields::OFFER_QUANTITY_MAX, Some(0))
            .with(fields::OFFER_ISSUER_ID, key.serialize());
        let decode = |network, now_ms| decode_like_lnd(&pasted::text(&offer.encode()), network, now_ms);
        let decoded = decode(Network::Mainnet, 7_000).unwrap();
        assert_eq!((decoded.amount, &*decoded.currency, decoded.quantity_max), (Some(250), "USD", Some(0)));
        assert_eq!(decoded.offer_issuer_id[..], key.serialize());
        assert_eq!(decode(Network::Mainnet, 8_000), Err(DecodeError::Expired));
        assert_eq!(decode(Network::Regtest, 0), Err(DecodeError::Chain));
    }
}
