//! A valid offer of any node.

use crate::fields;
use crate::path::MessagePath;
use crate::signature::{self, Violation};
use lightning::offers::offer::{Amount, Offer, Quantity};
use mux_machine::machine::applications::offers::OfferId;
use mux_machine::types::Msat;
use muxd_lightning::keys::Network;
use muxd_lightning::onion::message::TlvStream;
use secp256k1::PublicKey;

/// The reason why a text is not a usable offer. The message never quotes the text, which may be a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OfferError {
    /// The text is empty or in no recognized format.
    #[error("this is not an offer: an offer begins with lno1")]
    Nothing,
    /// The text exceeds this limit.
    #[error("this text has more than {0} bytes: pass a single offer")]
    TooLong(usize),
    /// The text is in a related format.
    #[error("this is {what}, not an offer: {remedy}")]
    Other {
        /// The name of the format.
        what: &'static str,
        /// The suggested action.
        remedy: &'static str,
    },
    /// BOLT 12 forbids mixed case.
    #[error("this offer mixes upper and lower case: copy it again, or write it in lower case")]
    MixedCase,
    /// The bech32 encoding is invalid.
    #[error("a character of this offer is wrong or missing: copy the whole offer again")]
    Damaged,
    /// The contents are invalid. An offer has no checksum, so the cause may also be a wrong or missing character.
    #[error("this offer is invalid, because {0}: copy the whole offer again, or ask the payee for another")]
    Invalid(#[from] Violation),
    /// The amount is in the currency with this ISO 4217 code.
    #[error(
        "this offer is priced in {0}, and currencies are not supported: ask the payee for an offer in bitcoin"
    )]
    Currency(String),
    /// An unknown even feature bit is set.
    #[error("this offer requires an unsupported feature: ask the payee for a BOLT 11 invoice")]
    Features,
}

/// A valid offer whose amount, if any, is in bitcoin. It may have expired or be for another network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParsedOffer {
    offer: Box<Offer>,
    fields: TlvStream,
}

impl ParsedOffer {
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, OfferError> {
        let (offer, fields) = signature::parse::<Offer>(bytes)?;
        if offer.chains().is_empty() {
            return Err(Violation::Encoding.into());
        }
        if offer.offer_features().requires_unknown_bits() {
            return Err(OfferError::Features);
        }
        if let Some(Amount::Currency { iso4217_code, .. }) = offer.amount() {
            return Err(OfferError::Currency(iso4217_code.to_string()));
        }
        Ok(Self { offer: Box::new(offer), fields })
    }

    pub(crate) fn fields(&self) -> &TlvStream {
        &self.fields
    }

    /// Returns the TLV stream.
    #[must_use]
    pub fn encoded(&self) -> &[u8] {
        (*self.offer).as_ref()
    }

    /// Returns the SHA-256 of the TLV stream.
    #[must_use]
    pub fn id(&self) -> OfferId {
        fields::offer_id(self.encoded())
    }

    /// Returns the amount per item, or `None` if the payer chooses the amount.
    #[must_use]
    pub fn amount_msat(&self) -> Option<Msat> {
        match self.offer.amount()? {
            Amount::Bitcoin { amount_msats } => Some(Msat(amount_msats)),
            Amount::Currency { .. } => None,
        }
    }

    /// Returns the description, which is untrusted and may be empty.
    #[must_use]
    pub fn description(&self) -> &str {
        self.offer.description().map_or("", |text| text.0)
    }

    /// Returns the issuer's name, which is untrusted and may be empty.
    #[must_use]
    pub fn issuer(&self) -> &str {
        self.offer.issuer().map_or("", |text| text.0)
    }

    /// Returns the key that signs the invoices. Without one, the last hop of each path does.
    #[must_use]
    pub fn issuer_id(&self) -> Option<PublicKey> {
        self.offer.issuer_signing_pubkey()
    }

    /// Returns the expiry.
    #[must_use]
    pub fn expires_at_ms(&self) -> Option<u64> {
        self.offer.absolute_expiry().map(|expiry| expiry.as_secs().saturating_mul(1_000))
    }

    /// Returns the most items in one payment: `u64::MAX` without a limit, and `None` if the offer has no quantity.
    #[must_use]
    pub fn quantity_max(&self) -> Option<u64> {
        match self.offer.supported_quantity() {
            Quantity::One => None,
            Quantity::Bounded(most) => Some(most.get()),
            Quantity::Unbounded => Some(u64::MAX),
        }
    }

    /// Returns the paths for requests. Without any, requests go to [`Self::issuer_id`].
    #[must_use]
    pub fn paths(&self) -> Vec<MessagePath> {
        self.offer.paths().iter().map(MessagePath::from).collect()
    }

    /// Returns the known networks on which the offer can be paid.
    #[must_use]
    pub fn networks(&self) -> Vec<Network> {
        use Network::{Mainnet, Regtest, Signet, Simnet, Testnet, Testnet4};
        [Mainnet, Testnet, Testnet4, Signet, Regtest, Simnet]
            .into_iter()
            .filter(|network| self.offer.supports_chain(fields::chain(*network)))
            .collect()
    }
}
