//! What a payer asked of an offer.
//!
//! It arrives with each HTLC, and the first one copies it to the invoice. Every copy of the invoice in the archive, a
//! backup or a receipt has it, even if the details of the parts were dropped.

use crate::types::{NodePubkey, OfferId};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The length to which a payer's note is truncated, because every blinded path repeats it.
pub const NOTE_BYTES_MAX: usize = 64;

/// The details of an invoice request. This is a stored format.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferPayment {
    /// The offer.
    pub offer: OfferId,
    /// The number of items, if the offer has a quantity.
    pub quantity: Option<u64>,
    /// The key that signed the request.
    pub payer_key: NodePubkey,
    /// The payer's note, which is untrusted text.
    pub note: String,
}

impl OfferPayment {
    /// Returns the details with the whole characters in the first [`NOTE_BYTES_MAX`] bytes of the note.
    pub(crate) fn truncated(&self) -> Self {
        let mut short = self.clone();
        short.note.truncate(self.note.floor_char_boundary(NOTE_BYTES_MAX));
        short
    }

    /// Encodes the details, with a truncated note.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(&self.truncated()).expect("serializing an offer's payment should not fail")
    }

    /// Decodes the result of [`Self::encode`].
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes_exact::<Self>(bytes).ok().filter(|payment| payment.note.len() <= NOTE_BYTES_MAX)
    }
}

impl fmt::Debug for OfferPayment {
    /// Omits the payer's key and note, which are private.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OfferPayment")
            .field("offer", &self.offer)
            .field("quantity", &self.quantity)
            .finish_non_exhaustive()
    }
}
