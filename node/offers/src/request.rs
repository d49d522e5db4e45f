//! Reads a stranger's invoice request, and builds the reply.

use crate::fields;
use crate::message::Contents;
use crate::path::{self, FirstNode};
use crate::signature::{self, Violation};
use lightning::blinded_path::payment::BlindedPayInfo;
use lightning::offers::invoice_request::InvoiceRequest;
use lightning::types::features::BlindedHopFeatures;
use lightning::util::ser::Writeable as _;
use mux_machine::machine::applications::offers::{NOTE_BYTES_MAX, OfferId, OfferPayment};
use mux_machine::types::{Msat, NodePubkey};
use muxd_lightning::blinding::{BlindedInvoice, PaymentPath, Unblinder};
use muxd_lightning::keys::{ClusterKeys, Network};
use muxd_lightning::onion::message::TlvStream;
use secp256k1::{PublicKey, SECP256K1, SecretKey};
use std::time::Duration;

/// The longest request, which the reply has to repeat. The largest offer leaves more than 2,000 bytes for a note.
pub const REQUEST_BYTES_MAX: usize = 4_096;

/// Feature bit 17: the payer may send several parts.
const MPP_OPTIONAL: [u8; 3] = [2, 0, 0];

/// The reason why a request gets no invoice. The message reveals nothing about the cluster, so the payer may see it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The request exceeds [`REQUEST_BYTES_MAX`].
    #[error("the invoice request has more than {REQUEST_BYTES_MAX} bytes: shorten the note")]
    TooLong,
    /// The request violates BOLT 12 or the terms of the offer that it contains.
    #[error("the invoice request is invalid, because {0}")]
    Invalid(#[from] Violation),
    /// The request names another chain.
    #[error("the invoice request is for another network")]
    Network,
    /// An unknown even feature bit is set.
    #[error("the invoice request requires an unsupported feature")]
    Features,
    /// The offer's expiry has passed.
    #[error("the offer has expired")]
    Expired,
    /// The amount is zero.
    #[error("the invoice request needs an amount above zero")]
    Amount,
    /// The invoice has no path or another amount, or the offer is another node's.
    #[error("the invoice cannot be signed, because {0}")]
    Invoice(Violation),
}

/// Returns whether a request that reached `node` with `path_key` came over a path of the offer that it contains. BOLT 12
/// forbids any reply otherwise, even a refusal, because that would link the offer to the other path.
#[must_use]
pub fn arrived_on_offer_path(request: &[u8], node: &SecretKey, path_key: &PublicKey) -> bool {
    // A path ends with the blinded key that decrypted the message. Searching for that key saves parsing a stranger's
    // paths, and an invented offer that contains it gets no invoice.
    let blinded = Unblinder::new(node, path_key).onion_key().public_key(SECP256K1).serialize();
    let stream = TlvStream::decode(request).unwrap_or_default();
    stream.get(fields::OFFER_PATHS).unwrap_or_default().windows(blinded.len()).any(|bytes| bytes == blinded)
}

/// A signed request that meets the terms of the offer that it contains. The payer can invent that offer, so the caller
/// must look up [`Self::offer_id`].
#[derive(Clone, Debug)]
pub struct Request {
    mirrored: TlvStream,
    amount_msat: Msat,
    payment: OfferPayment,
}

impl Request {
    /// Parses and validates a request.
    ///
    /// # Errors
    /// BOLT 12 requires a refusal, or the request is too long.
    pub fn parse(bytes: &[u8], network: Network, now_ms: u64) -> Result<Self, RequestError> {
        if bytes.len() > REQUEST_BYTES_MAX {
            return Err(RequestError::TooLong);
        }
        let (request, stream) = signature::parse::<InvoiceRequest>(bytes)?;
        if request.chain() != fields::chain(network) {
            return Err(RequestError::Network);
        }
        if request.invoice_request_features().requires_unknown_bits() {
            return Err(RequestError::Features);
        }
        if request.absolute_expiry().is_some_and(|expiry| expiry <= Duration::from_millis(now_ms)) {
            return Err(RequestError::Expired);
        }
        let amount = request.amount_msats().filter(|amount| *amount > 0).ok_or(RequestError::Amount)?;
        let note = request.payer_note().map_or("", |note| note.0);
        let payment = OfferPayment {
            offer: fields::offer_id(&stream.clone().only(fields::is_of_offer).encode()),
            quantity: request.quantity(),
            payer_key: NodePubkey(request.payer_signing_pubkey().serialize()),
            note: note[..note.floor_char_boundary(NOTE_BYTES_MAX)].to_owned(),
        };
        Ok(Self { mirrored: stream.only(fields::is_of_request), amount_msat: Msat(amount), payment })
    }

    /// Returns the id of the offer that the request contains.
    #[must_use]
    pub fn offer_id(&self) -> OfferId {
        self.payment.offer
    }

    /// Returns the total amount that the invoice must have.
    #[must_use]
    pub fn amount_msat(&self) -> Msat {
        self.amount_msat
    }

    /// Returns what is recorded with the payment. The note is truncated.
    #[must_use]
    pub fn payment(&self) -> OfferPayment {
        self.payment.clone()
    }

    /// Returns the signed invoice.
    ///
    /// # Errors
    /// [`RequestError::Invoice`].
    pub fn respond(&self, keys: &ClusterKeys, invoice: &BlindedInvoice) -> Result<Contents, RequestError> {
        let encode =
            |path: &PaymentPath| path::encode(FirstNode::Key(path.first_node), &path.path_key, &path.hops);
        let stream = self
            .mirrored
            .clone()
            .with(fields::INVOICE_PATHS, invoice.paths.iter().flat_map(encode).collect::<Vec<_>>())
            .with(fields::INVOICE_BLINDEDPAY, invoice.paths.iter().flat_map(pay_info).collect::<Vec<_>>())
            .with_number(fields::INVOICE_CREATED_AT, Some(invoice.created_at_s))
            .with_number(fields::INVOICE_RELATIVE_EXPIRY, Some(invoice.expiry_s.into()))
            .with(fields::INVOICE_PAYMENT_HASH, invoice.hash.0)
            .with_number(fields::INVOICE_AMOUNT, Some(invoice.amount_msat.0))
            .with_optional(fields::INVOICE_FEATURES, invoice.allows_mpp.then_some(MPP_OPTIONAL))
            .with(fields::INVOICE_NODE_ID, keys.node_public().serialize());
        signature::sign_invoice(&stream, &keys.node_keypair())
            .map(Contents::Invoice)
            .map_err(RequestError::Invoice)
    }
}

fn pay_info(path: &PaymentPath) -> Vec<u8> {
    let info = BlindedPayInfo {
        fee_base_msat: path.fee_base_msat,
        fee_proportional_millionths: path.fee_ppm,
        cltv_expiry_delta: path.cltv_delta,
        htlc_minimum_msat: path.htlc_min_msat,
        htlc_maximum_msat: path.htlc_max_msat,
        features: BlindedHopFeatures::empty(),
    };
    info.encode()
}

/// Returns the `invoice_error` that tells the payer `reason`.
#[must_use]
pub fn refusal(reason: &str) -> Contents {
    Contents::InvoiceError(TlvStream::default().with(fields::ERROR_TEXT, reason).encode())
}
