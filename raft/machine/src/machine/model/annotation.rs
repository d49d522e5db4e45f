//! What an application stores with an invoice or an outgoing payment. These are stored formats, from feature level 15 on.

use crate::types::OfferId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

const REFERENCE_BYTES_MAX: usize = 128;
const METADATA_ENTRIES_MAX: usize = 20;
const METADATA_BYTES_MAX: usize = 1_000;

/// An application's own data, which no payer or payee sees. `Debug` omits it, because it may be personal.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Annotation {
    /// An id such as an order number, which need not be unique. Empty if there is none.
    pub reference: String,
    /// Any other texts, by name.
    pub metadata: BTreeMap<String, String>,
}

/// The limit that an annotation exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AnnotationTooLarge {
    /// The reference is too long.
    #[error("reference: use at most {REFERENCE_BYTES_MAX} bytes")]
    Reference,
    /// The metadata is too large.
    #[error("metadata: use at most {METADATA_ENTRIES_MAX} entries, with {METADATA_BYTES_MAX} bytes in all")]
    Metadata,
}

impl Annotation {
    /// Returns an annotation, or `None` if it would be empty.
    ///
    /// # Errors
    /// It exceeds a limit.
    pub fn new(
        reference: String,
        metadata: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Option<Box<Self>>, AnnotationTooLarge> {
        let metadata = BTreeMap::from_iter(metadata.into_iter().take(METADATA_ENTRIES_MAX + 1));
        let annotation = Self { reference, metadata };
        if annotation.reference.len() > REFERENCE_BYTES_MAX {
            return Err(AnnotationTooLarge::Reference);
        }
        let metadata_bytes = annotation.size().saturating_sub(annotation.reference.len());
        if annotation.metadata.len() > METADATA_ENTRIES_MAX || metadata_bytes > METADATA_BYTES_MAX {
            return Err(AnnotationTooLarge::Metadata);
        }
        Ok((annotation != Self::default()).then(|| Box::new(annotation)))
    }

    /// Returns the length of all its texts, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.metadata.keys().chain(self.metadata.values()).chain([&self.reference]).map(String::len).sum()
    }
}

impl fmt::Debug for Annotation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Annotation(…)")
    }
}

/// An idempotency key, which starts at most one outgoing payment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PaymentKey {
    /// A hash of the key and its owner.
    pub id: [u8; 32],
    /// A hash of the request, which a repeated call must match.
    pub request: [u8; 32],
}

/// Where the cluster fetched the invoice of an outgoing payment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Recipient {
    /// A Lightning address, a BIP 353 name, or the host of an LNURL.
    Name(String),
    /// A BOLT 12 offer.
    Offer(OfferId),
}

impl fmt::Display for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => name.fmt(f),
            Self::Offer(id) => id.fmt(f),
        }
    }
}

/// What a call of `Pay` adds to an outgoing payment. Retention keeps only the key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PayDetails {
    /// The call's idempotency key.
    pub key: Option<PaymentKey>,
    /// The caller's own data.
    pub annotation: Option<Box<Annotation>>,
    /// Set if the cluster fetched the invoice.
    pub recipient: Option<Recipient>,
}
