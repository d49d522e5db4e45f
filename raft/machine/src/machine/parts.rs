//! The details of an invoice's HTLCs that applications see but that no decision depends on: when each part arrived, the
//! payer's custom records, and the parts that were failed back. Recorded from feature level 11 on.
//!
//! The frozen layouts of invoices and HTLCs have no fields for them, so they are kept next to the invoice, and are
//! archived in a record of their own.

use super::apply::ApplyEffects;
use super::archive::ArchiveRecord;
use super::command::{HtlcOffer, OFFERS_PER_ENTRY_MAX};
use super::level;
use super::model::{DetailsCause, FailReason, Htlc};
use super::reply::{Reply, invalid};
use super::state::State;
use crate::types::{BlockHeight, CircuitKey, LogTimeMs, Msat, NodePubkey, PaymentHash, SessionId};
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

impl State {
    /// Returns the parts of an in-memory invoice, oldest first.
    #[must_use]
    pub fn parts_of(&self, hash: &PaymentHash) -> &[Part] {
        self.parts.get(hash).map_or(&[], Vec::as_slice)
    }

    pub(super) fn record_part(&mut self, htlc: &Htlc, total_msat: Msat) {
        if self.feature_level() < level::PARTS {
            return;
        }
        let part = Part {
            key: htlc.key,
            amount_msat: htlc.outgoing_amount_msat,
            total_msat,
            incoming_expiry: htlc.incoming_expiry,
            joined_at_height: self.height_for(&htlc.key.node),
            joined_at_ms: self.core.time_ms,
            failed_at_ms: None,
            custom_records: CustomRecords::default(),
        };
        let parts = self.parts.entry(htlc.hash).or_default();
        parts.retain(|earlier| earlier.key != part.key);
        parts.push(part);
    }

    pub(super) fn record_failed_part(&mut self, key: &CircuitKey, reason: FailReason) {
        let Some(parts) = self.core.htlcs.get(key).and_then(|htlc| self.parts.get_mut(&htlc.hash)) else {
            return;
        };
        if let Some(part) = unfailed(parts, key) {
            part.failed_at_ms = Some(self.core.time_ms);
            if !matches!(reason, FailReason::IncorrectDetails { cause: DetailsCause::Canceled, .. }) {
                part.custom_records = CustomRecords::default();
            }
        }
        let failed = parts.iter().enumerate().filter(|(_, part)| part.failed_at_ms.is_some());
        if let Some(oldest) = failed.map(|(at, _)| at).nth_back(FAILED_PARTS_MAX) {
            parts.remove(oldest);
        }
    }

    /// Applies `OfferHtlcsWithRecords`. The records of an HTLC that joins no set are dropped.
    pub(super) fn offer_htlcs_with_records(
        &mut self,
        step: &mut ApplyEffects,
        (node, session): (NodePubkey, SessionId),
        offers: &[HtlcOffer],
        records: &[CustomRecords],
    ) -> Reply {
        let size: usize = records.iter().map(CustomRecords::size).sum();
        if offers.len() > OFFERS_PER_ENTRY_MAX
            || records.len() != offers.len()
            || size > RECORD_BYTES_PER_ENTRY_MAX
        {
            return invalid("too many HTLCs or custom records in one entry");
        }
        let reply = self.offer_htlcs(step, node, session, offers);
        for (offer, records) in offers.iter().zip(records).filter(|(_, records)| !records.0.is_empty()) {
            let key = CircuitKey { node, chan_id: offer.chan_id, htlc_id: offer.htlc_id };
            if let Some(part) = self.parts.get_mut(&offer.hash).and_then(|parts| unfailed(parts, &key)) {
                part.custom_records.clone_from(records);
            }
        }
        reply
    }

    /// Archives the parts of an invoice that has just been archived as finished.
    pub(super) fn archive_parts(&mut self, step: &mut ApplyEffects, hash: &PaymentHash, add_index: u64) {
        if let Some(parts) = self.parts.remove(hash) {
            self.push_record(step, ArchiveRecord::Parts { add_index, parts });
        }
    }
}

fn unfailed<'parts>(parts: &'parts mut [Part], key: &CircuitKey) -> Option<&'parts mut Part> {
    parts.iter_mut().find(|part| part.key == *key && part.failed_at_ms.is_none())
}
