use crate::machine::archive::ArchiveRecord;
use crate::machine::model::InvoiceState;
use crate::types::{CircuitKey, PaymentHash};
use sha2::{Digest as _, Sha256};

/// The index by which invoices are listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum InvoiceOrder {
    /// By `add_index`.
    Added,
    /// By `decision_index`.
    Decided,
    /// By `settle_index`.
    Settled,
    /// By `add_index`, for the records of invoices that were archived unpaid. Some of these invoices have since
    /// finished and also have a later record.
    Resting,
    /// By the sequence numbers of the start and the end of an outgoing payment. No invoice has this index.
    Payments,
    /// By `add_index`, for the records with the parts of finished invoices. No invoice has this index.
    Parts,
}

/// Returns the key of an outgoing payment in the hash index. It differs from the key of an invoice with the same hash.
pub(super) fn payment_key(hash: &PaymentHash) -> PaymentHash {
    PaymentHash(Sha256::new_with_prefix(b"outgoing payment").chain_update(hash.0).finalize().into())
}

/// The index keys of an archive record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordKeys {
    /// The invoice's payment hash, or a key derived from the hash of an outgoing payment.
    pub hash: Option<PaymentHash>,
    /// The HTLCs of the set that paid the invoice.
    pub htlcs: Vec<CircuitKey>,
    /// The invoice's add, decision and settle indexes. Unassigned (zero) indexes are omitted.
    pub numbers: Vec<(InvoiceOrder, u64)>,
    /// Sequence number of the first event.
    pub first_event: Option<u64>,
}

impl RecordKeys {
    /// Returns the index keys of a record.
    #[must_use]
    pub fn of(record: &ArchiveRecord) -> Self {
        match record {
            ArchiveRecord::Invoice(archived) => {
                let invoice = &archived.invoice;
                // Invoices that were archived unpaid have their own index. When such an invoice finishes, it gets a
                // second record, and a reader of an earlier state must still find the first.
                let is_unpaid = invoice.state == InvoiceState::Open;
                let added = if is_unpaid { InvoiceOrder::Resting } else { InvoiceOrder::Added };
                let numbers = [
                    (added, invoice.add_index),
                    (InvoiceOrder::Decided, invoice.decision_index),
                    (InvoiceOrder::Settled, invoice.settle_index),
                ];
                Self {
                    hash: Some(invoice.hash),
                    htlcs: archived.htlcs.iter().map(|htlc| htlc.key).collect(),
                    numbers: numbers.into_iter().filter(|(_, number)| *number != 0).collect(),
                    first_event: None,
                }
            }
            ArchiveRecord::Payment(payment) => {
                let numbers = [payment.index].into_iter().chain(payment.end.as_ref().map(|end| end.sequence));
                let numbers = numbers.map(|number| (InvoiceOrder::Payments, number)).collect();
                Self { hash: Some(payment_key(&payment.hash)), numbers, ..Self::default() }
            }
            ArchiveRecord::Parts { add_index, .. } => {
                Self { numbers: vec![(InvoiceOrder::Parts, *add_index)], ..Self::default() }
            }
            ArchiveRecord::Events(events) => {
                Self { first_event: events.first().map(|event| event.sequence), ..Self::default() }
            }
        }
    }
}
