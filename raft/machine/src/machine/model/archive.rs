//! The records that move from memory to disk: finished invoices with their HTLCs, unpaid invoices, old events,
//! finished outgoing payments and the pages of the ledger.
//!
//! The archive is a sequence of immutable records, numbered from 0 and derived only from the Raft log. The state holds
//! their count and rolling hash ([`ArchiveTip`]). [`crate::machine::State::apply`] returns new records, and its caller stores
//! them. If a retention period is set, the oldest records are pruned.

use super::event::Event;
use super::ledger_row::LedgerPage;
use super::parts::Part;
use super::payment::OutgoingPayment;
use super::{Htlc, Invoice};
use crate::types::{ApplicationId, CircuitKey, PaymentHash};
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::RangeInclusive;

/// The range of record numbers in the archive, with the rolling hash before the first and after the last record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveTip {
    /// The number of the first record that has not been pruned.
    pub first: u64,
    /// The rolling hash before the first record.
    pub first_hash: [u8; 32],
    /// The number that the next record will get.
    pub next: u64,
    /// The rolling hash after the last record.
    pub hash: [u8; 32],
}

impl ArchiveTip {
    /// Returns whether the record with this number is within the range.
    #[must_use]
    pub fn contains(&self, number: u64) -> bool {
        (self.first..self.next).contains(&number)
    }
}

/// An archive record. This is a stored format: only append new variants, and read it with [`Self::decode`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveRecord {
    /// A finished invoice with the HTLCs of its settled set, if any. From feature level 5 on, also an unpaid open
    /// invoice, which a later record or the in-memory state may supersede.
    Invoice(Box<ArchivedInvoice>),
    /// Consecutive events that continue the previous event record. Only a restore skips sequence numbers.
    Events(Vec<Event>),
    /// A finished outgoing payment. Used from feature level 11 on.
    Payment(Box<OutgoingPayment>),
    /// The parts of the finished invoice in the preceding record. Used from feature level 11 on.
    Parts {
        /// The invoice's add index.
        add_index: u64,
        /// The parts, oldest first.
        parts: Vec<Part>,
    },
    /// A copy of one application's events from the preceding event record. Used from feature level 12 on.
    OwnedEvents {
        /// The owner of the events' invoices.
        owner: ApplicationId,
        /// The events, oldest first.
        events: Vec<Event>,
    },
    /// A payment that failed because another client sent its hash. Only its owner sees it. Used from feature level 12 on.
    RefusedPayment(Box<OutgoingPayment>),
    /// A page of the ledger. Used from feature level 13 on.
    Ledger(Box<LedgerPage>),
}

impl fmt::Debug for ArchiveRecord {
    /// Omits the invoice's contents, because payment requests contain secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invoice(archived) => f.debug_tuple("Invoice").field(&archived.invoice.hash).finish(),
            Self::Events(events) => f.debug_tuple("Events").field(&events.len()).finish(),
            Self::Parts { add_index, .. } => f.debug_tuple("Parts").field(add_index).finish(),
            Self::Payment(payment) => f.debug_tuple("Payment").field(&payment.hash).finish(),
            Self::OwnedEvents { owner, .. } => f.debug_tuple("OwnedEvents").field(owner).finish(),
            Self::RefusedPayment(payment) => f.debug_tuple("RefusedPayment").field(&payment.hash).finish(),
            Self::Ledger(page) => f.debug_tuple("Ledger").field(&page.number).finish(),
        }
    }
}

/// An invoice that was moved to the archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedInvoice {
    /// The invoice: SETTLED, PARTIAL, CANCELED or EXPIRED, or OPEN if it was archived unpaid.
    pub invoice: Invoice,
    /// The HTLCs of the set that paid the invoice, sorted by circuit key.
    pub htlcs: Vec<Htlc>,
}

/// A record that an entry has just archived, with its encoding.
#[derive(Clone, PartialEq, Eq)]
pub struct NewRecord {
    /// The record's sequence number in the archive.
    pub number: u64,
    /// The bytes that [`ArchiveRecord::decode`] reads.
    pub bytes: Vec<u8>,
    /// The rolling hash after this record.
    pub hash_after: [u8; 32],
    /// The decoded record.
    pub record: ArchiveRecord,
}

impl fmt::Debug for NewRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "record {} of {} bytes: {:?}", self.number, self.bytes.len(), self.record)
    }
}

/// Returns the rolling hash after a record: `SHA-256(previous ‖ record)`.
#[must_use]
pub fn roll(previous: &[u8; 32], bytes: &[u8]) -> [u8; 32] {
    // ring is faster than sha2 on processors without SHA instructions.
    let mut hasher = Context::new(&SHA256);
    hasher.update(previous);
    hasher.update(bytes);
    hasher.finish().as_ref().try_into().expect("SHA-256 should have 32 bytes")
}

/// The archive cannot be read, or lacks a record that the state refers to. The replica must stop.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("archive: {0}")]
pub struct ArchiveUnreadable(pub String);

/// The archive lookups needed to apply an entry. Records outside `tip` may exist and must be ignored.
pub trait ArchiveLookup: fmt::Debug {
    /// Returns the latest record of the invoice with this hash. An open invoice in memory supersedes its record.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    fn invoice(
        &self,
        tip: &ArchiveTip,
        hash: &PaymentHash,
    ) -> Result<Option<ArchivedInvoice>, ArchiveUnreadable>;

    /// Returns the finished invoice that this HTLC paid.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    fn invoice_of(
        &self,
        tip: &ArchiveTip,
        key: &CircuitKey,
    ) -> Result<Option<ArchivedInvoice>, ArchiveUnreadable>;

    /// Returns the latest finished outgoing payment with this hash that is not internal.
    ///
    /// # Errors
    /// Fails if the archive cannot be read. The default always fails, because "not found" would allow a second payment.
    fn payment(
        &self,
        tip: &ArchiveTip,
        hash: &PaymentHash,
    ) -> Result<Option<OutgoingPayment>, ArchiveUnreadable>;

    /// Returns the latest finished internal payment with this hash.
    ///
    /// # Errors
    /// As for [`Self::payment`].
    fn internal_payment(
        &self,
        tip: &ArchiveTip,
        hash: &PaymentHash,
    ) -> Result<Option<OutgoingPayment>, ArchiveUnreadable>;

    /// Returns an application's latest finished or refused payment with this hash.
    ///
    /// # Errors
    /// As for [`Self::payment`].
    fn owned_payment(
        &self,
        tip: &ArchiveTip,
        owner: ApplicationId,
        hash: &PaymentHash,
    ) -> Result<Option<OutgoingPayment>, ArchiveUnreadable>;

    /// Returns the finished or refused payment that the idempotency key with this id has started.
    ///
    /// # Errors
    /// As for [`Self::payment`].
    fn keyed_payment(
        &self,
        tip: &ArchiveTip,
        id: &[u8; 32],
    ) -> Result<Option<OutgoingPayment>, ArchiveUnreadable>;

    /// Returns up to `limit` starts and ends of finished outgoing payments, oldest first, each with its sequence number.
    /// They are from the records that have at least the number `first_record`, also beyond the tip.
    ///
    /// # Errors
    /// As for [`Self::payment`].
    fn payment_events(
        &self,
        first_record: u64,
        numbers: RangeInclusive<u64>,
        limit: usize,
    ) -> Result<Vec<(u64, OutgoingPayment)>, ArchiveUnreadable>;

    /// Returns a record within the tip's range, and the rolling hash after it.
    ///
    /// # Errors
    /// Fails if the archive cannot be read or lacks the record.
    fn record(&self, number: u64) -> Result<(ArchiveRecord, [u8; 32]), ArchiveUnreadable>;

    /// Returns whether a record within the tip's range is stored with an extension.
    ///
    /// # Errors
    /// Fails if the archive cannot be read or lacks the record.
    fn has_extension(&self, number: u64) -> Result<bool, ArchiveUnreadable>;
}

/// An archive without records, for states that have never archived anything.
#[derive(Clone, Copy, Debug, Default)]
pub struct EmptyArchive;

impl ArchiveLookup for EmptyArchive {
    fn invoice(
        &self,
        _tip: &ArchiveTip,
        _hash: &PaymentHash,
    ) -> Result<Option<ArchivedInvoice>, ArchiveUnreadable> {
        Ok(None)
    }

    fn invoice_of(
        &self,
        _tip: &ArchiveTip,
        _key: &CircuitKey,
    ) -> Result<Option<ArchivedInvoice>, ArchiveUnreadable> {
        Ok(None)
    }

    fn payment(&self, _: &ArchiveTip, _: &PaymentHash) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        Ok(None)
    }

    fn owned_payment(
        &self,
        _: &ArchiveTip,
        _: ApplicationId,
        _: &PaymentHash,
    ) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        Ok(None)
    }

    fn payment_events(
        &self,
        _: u64,
        _: RangeInclusive<u64>,
        _: usize,
    ) -> Result<Vec<(u64, OutgoingPayment)>, ArchiveUnreadable> {
        Ok(Vec::new())
    }

    fn internal_payment(
        &self,
        _: &ArchiveTip,
        _: &PaymentHash,
    ) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        Ok(None)
    }

    fn keyed_payment(
        &self,
        _: &ArchiveTip,
        _: &[u8; 32],
    ) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        Ok(None)
    }

    fn has_extension(&self, number: u64) -> Result<bool, ArchiveUnreadable> {
        self.record(number).map(|_| false)
    }

    fn record(&self, number: u64) -> Result<(ArchiveRecord, [u8; 32]), ArchiveUnreadable> {
        Err(ArchiveUnreadable(format!("record {number} is missing")))
    }
}
