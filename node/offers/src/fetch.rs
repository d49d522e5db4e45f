//! Requests an invoice for an offer, and verifies the reply.

mod error;
mod invoice;

pub use error::FetchError;
pub use invoice::FetchedInvoice;

use crate::message::Contents;
use crate::offer::ParsedOffer;
use crate::path::{MessagePath, random_key};
use crate::{fields, signature};
use lightning::offers::invoice::Bolt12Invoice;
use mux_machine::types::Msat;
use muxd_lightning::keys::Network;
use muxd_lightning::onion::message::TlvStream;
use rand::{CryptoRng, RngExt as _};
use secp256k1::SECP256K1;

/// The longest note for the payee.
pub(crate) const PAYER_NOTE_BYTES_MAX: usize = 512;
/// The most paths that are used of one offer or invoice. Each can cost a lookup at a front node.
const PATHS_USED_MAX: usize = 16;

/// One invoice request, signed with a key that is used only once.
#[derive(Clone, Debug)]
pub struct Fetch {
    /// The fields that the invoice must repeat.
    fields: TlvStream,
    signed: Vec<u8>,
    amount_msat: Msat,
    destinations: Vec<MessagePath>,
}

impl Fetch {
    /// Builds a request. `amount` is the total, and defaults to the offer's amount times `quantity`, which defaults to 1.
    ///
    /// # Errors
    /// The offer has expired, is for another network, or does not allow these arguments.
    pub fn new(
        offer: &ParsedOffer,
        network: Network,
        amount: Option<Msat>,
        quantity: Option<u64>,
        note: &str,
        now_ms: u64,
        rng: &mut (impl CryptoRng + ?Sized),
    ) -> Result<Self, FetchError> {
        let networks = offer.networks();
        if !networks.contains(&network) {
            let offer = networks.first().map_or("an unknown network", |other| other.name());
            return Err(FetchError::Network { offer, cluster: network });
        }
        if offer.expires_at_ms().is_some_and(|expiry| expiry <= now_ms) {
            return Err(FetchError::OfferExpired);
        }
        if note.len() > PAYER_NOTE_BYTES_MAX {
            return Err(FetchError::Note(PAYER_NOTE_BYTES_MAX));
        }
        let quantity = quantity.unwrap_or(1);
        let amount_msat = total(offer, amount, quantity)?;
        let payer = random_key(rng).keypair(SECP256K1);
        let fields = offer
            .fields()
            .clone()
            .with(fields::INVREQ_METADATA, rng.random::<[u8; 16]>())
            .with_optional(fields::INVREQ_CHAIN, fields::stated_chain(network))
            .with_number(fields::INVREQ_AMOUNT, Some(amount_msat.0))
            .with_number(fields::INVREQ_QUANTITY, offer.quantity_max().and(Some(quantity)))
            .with(fields::INVREQ_PAYER_ID, payer.public_key().serialize())
            .with_optional(fields::INVREQ_PAYER_NOTE, (!note.is_empty()).then_some(note));
        let signed = signature::sign_request(&fields, &payer).map_err(FetchError::Request)?;
        let mut destinations = offer.paths();
        destinations.truncate(PATHS_USED_MAX);
        if let Some(issuer) = offer.issuer_id().filter(|_| destinations.is_empty()) {
            destinations.push(MessagePath::along(&random_key(rng), &[issuer], &issuer).0);
        }
        Ok(Self { fields, signed, amount_msat, destinations })
    }

    /// Returns the paths to which the request can be sent. There is at least one.
    #[must_use]
    pub fn destinations(&self) -> Vec<MessagePath> {
        self.destinations.clone()
    }

    /// Returns the signed request.
    #[must_use]
    pub fn contents(&self) -> Contents {
        Contents::InvoiceRequest(self.signed.clone())
    }

    /// Verifies the reply to the request that was sent to `destination`.
    ///
    /// # Errors
    /// The payee refused, or BOLT 12 forbids paying the invoice.
    pub fn verify(
        &self,
        destination: &MessagePath,
        reply: &Contents,
        now_ms: u64,
    ) -> Result<FetchedInvoice, FetchError> {
        let bytes = match reply {
            Contents::Invoice(bytes) => bytes,
            Contents::InvoiceError(bytes) => return Err(FetchError::refused(bytes)),
            Contents::InvoiceRequest(_) => return Err(FetchError::Mismatch),
        };
        let (invoice, stream) = signature::parse::<Bolt12Invoice>(bytes).map_err(FetchError::Invalid)?;
        // The repeated fields include the whole offer and the chain.
        if stream.only(fields::is_of_request) != self.fields || invoice.amount_msats() != self.amount_msat.0 {
            return Err(FetchError::Mismatch);
        }
        let signer =
            invoice.issuer_signing_pubkey().or_else(|| destination.hops.last().map(|hop| hop.node_id));
        if signer != Some(invoice.signing_pubkey()) {
            return Err(FetchError::Signer);
        }
        FetchedInvoice::payable(&invoice, now_ms)
    }
}

fn total(offer: &ParsedOffer, amount: Option<Msat>, quantity: u64) -> Result<Msat, FetchError> {
    match offer.quantity_max() {
        None if quantity != 1 => return Err(FetchError::NoQuantity),
        Some(most) if !(1..=most).contains(&quantity) => return Err(FetchError::Quantity(most)),
        _ => {}
    }
    let price = offer.amount_msat().map_or(0, |each| each.0.saturating_mul(quantity));
    match amount.map_or(price, |amount| amount.0) {
        total if total.max(price) > fields::AMOUNT_MSAT_MAX => Err(FetchError::AmountTooHigh),
        total if total < price => Err(FetchError::AmountTooLow(price)),
        0 => Err(FetchError::NoAmount),
        total => Ok(Msat(total)),
    }
}
