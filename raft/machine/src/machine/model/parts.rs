//! The details of an invoice's HTLCs that applications see but that no decision depends on: when each part arrived, the
//! payer's custom records, and the parts that were failed back. Recorded from feature level 11 on.
//!
//! The frozen layouts of invoices and HTLCs have no fields for them, so they are kept next to the invoice, and are
//! archived in a record of their own.

use super::offer_payment::OfferPayment;
use crate::types::{BlockHeight, CircuitKey, LogTimeMs, Msat};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The maximum [size](CustomRecords::size) of all custom records in one entry. It keeps the entry below the log store's
/// 7 KB limit, and the records of any one onion fit.
pub const RECORD_BYTES_PER_ENTRY_MAX: usize = 3_000;

/// The number of failed parts that are kept per invoice. Anyone who has the invoice can send parts for free.
pub const FAILED_PARTS_MAX: usize = 32;

/// The longest encoding of a record's type and length, in bytes.
const RECORD_HEADER_BYTES: usize = 12;

/// The custom records in a payer's onion, each with its type.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CustomRecords(pub Vec<(u64, Vec<u8>)>);

impl CustomRecords {
    /// Returns an upper bound for the length of the encoded records, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.0.iter().map(|(_, value)| value.len().saturating_add(RECORD_HEADER_BYTES)).sum()
    }
}

impl fmt::Debug for CustomRecords {
    /// Omits the values, which can be private messages.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(kind, _)| kind)).finish()
    }
}

/// What a payer has sent with an HTLC, besides the payment itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PayerNotes {
    /// The custom records in the onion.
    pub records: CustomRecords,
    /// What the payer asked of a BOLT 12 offer.
    pub offer_payment: Option<OfferPayment>,
}

impl PayerNotes {
    /// Returns an upper bound for the length of the encoded notes, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        let offer_payment =
            self.offer_payment.iter().map(|one| one.encode().len().saturating_add(RECORD_HEADER_BYTES));
        offer_payment.fold(self.records.size(), usize::saturating_add)
    }
}

/// An HTLC that joined one of an invoice's sets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// The HTLC's circuit key.
    pub key: CircuitKey,
    /// The amount that counts towards the invoice.
    pub amount_msat: Msat,
    /// The total amount of the payment, from the onion.
    pub total_msat: Msat,
    /// The CLTV expiry of the incoming HTLC.
    pub incoming_expiry: BlockHeight,
    /// The block height at which the HTLC joined, if one was known.
    pub joined_at_height: Option<BlockHeight>,
    /// The log time at which the HTLC joined.
    pub joined_at_ms: LogTimeMs,
    /// The log time of the decision to fail the HTLC, if there is one.
    pub failed_at_ms: Option<LogTimeMs>,
    /// The payer's custom records. A failed part keeps them only if the application canceled it.
    pub custom_records: CustomRecords,
}
