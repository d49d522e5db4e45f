use crate::machine::model::archive::ArchiveRecord;
use crate::machine::model::{Annotation, InvoiceState};
use crate::machine::sending::OutgoingPayment;
use crate::types::{ApplicationId, CircuitKey, PaymentHash, Scope};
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

impl InvoiceOrder {
    /// By the last sequence number in each record of an application's events. The index of owned records has no parts,
    /// so it uses their order.
    pub(super) const OWNED_EVENTS: Self = Self::Parts;
}

/// Returns the key of an outgoing payment in the hash index. It differs from the key of an invoice with the same hash.
pub(super) fn payment_key(hash: &PaymentHash) -> PaymentHash {
    PaymentHash(Sha256::new_with_prefix(b"outgoing payment").chain_update(hash.0).finalize().into())
}

/// Returns the key of an internal payment in the hash index. A payment over a route can have the same hash.
pub(super) fn internal_payment_key(hash: &PaymentHash) -> PaymentHash {
    PaymentHash(Sha256::new_with_prefix(b"internal payment").chain_update(hash.0).finalize().into())
}

/// Returns the key in the hash index under which a scope finds its latest payment with this hash.
pub(super) fn scoped_payment_key(scope: Scope, hash: &PaymentHash) -> PaymentHash {
    let Scope::Application(owner) = scope else { return payment_key(hash) };
    let hasher = Sha256::new_with_prefix(b"owned payment").chain_update(owner.get().to_be_bytes());
    PaymentHash(hasher.chain_update(hash.0).finalize().into())
}

/// Returns the key in the hash index of the payment that an idempotency key has started.
pub(super) fn keyed_payment_key(id: &[u8; 32]) -> PaymentHash {
    PaymentHash(Sha256::new_with_prefix(b"keyed payment").chain_update(id).finalize().into())
}

/// Returns the key in the hash index under which a scope finds its invoices and payments with this reference.
pub(super) fn reference_key(scope: Scope, reference: &str) -> PaymentHash {
    let owner = scope.application().map_or(0, ApplicationId::get);
    let hasher = Sha256::new_with_prefix(b"reference").chain_update(owner.to_be_bytes());
    PaymentHash(hasher.chain_update(reference).finalize().into())
}

/// Returns the keys of a record's reference, for the cluster and for its owner.
fn reference_keys(annotation: Option<&Annotation>, owner: Option<ApplicationId>) -> Vec<PaymentHash> {
    let Some(annotation) = annotation.filter(|one| !one.reference.is_empty()) else { return Vec::new() };
    let scopes = [Scope::Cluster].into_iter().chain(owner.map(Scope::Application));
    scopes.map(|scope| reference_key(scope, &annotation.reference)).collect()
}

/// Returns the key of a ledger page in the hash index.
pub(super) fn page_key(number: u64) -> PaymentHash {
    PaymentHash(Sha256::new_with_prefix(b"ledger page").chain_update(number.to_be_bytes()).finalize().into())
}

/// The keys of an archive record in the cluster-wide indexes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordKeys {
    /// The invoice's payment hash, or a key derived from the hash of an outgoing payment or the number of a ledger page.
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
                let numbers = payment_numbers(payment);
                let key = if payment.is_internal() { internal_payment_key } else { payment_key };
                Self { hash: Some(key(&payment.hash)), numbers, ..Self::default() }
            }
            ArchiveRecord::Parts { add_index, .. } => {
                Self { numbers: vec![(InvoiceOrder::Parts, *add_index)], ..Self::default() }
            }
            ArchiveRecord::Ledger(page) => Self { hash: Some(page_key(page.number)), ..Self::default() },
            ArchiveRecord::OwnedEvents { .. } | ArchiveRecord::RefusedPayment(_) => Self::default(),
            ArchiveRecord::Events(events) => {
                Self { first_event: events.first().map(|event| event.sequence), ..Self::default() }
            }
        }
    }
}

fn payment_numbers(payment: &OutgoingPayment) -> Vec<(InvoiceOrder, u64)> {
    let numbers = [payment.index].into_iter().chain(payment.end.as_ref().map(|end| end.sequence));
    numbers.map(|number| (InvoiceOrder::Payments, number)).collect()
}

/// The additional keys of a record that has an owner, a reference or an idempotency key.
#[derive(Debug, Default)]
pub(super) struct OwnedKeys {
    /// Its further keys in the hash index.
    pub(super) hashes: Vec<PaymentHash>,
    pub(super) numbers: Vec<(ApplicationId, InvoiceOrder, u64)>,
}

impl OwnedKeys {
    pub(super) fn of(record: &ArchiveRecord) -> Self {
        let found = match record {
            ArchiveRecord::Invoice(archived) => {
                archived.invoice.owner().map(|owner| (owner, None, RecordKeys::of(record).numbers))
            }
            ArchiveRecord::Payment(payment) | ArchiveRecord::RefusedPayment(payment) => {
                payment.owner().map(|owner| (owner, Some(payment.hash), payment_numbers(payment)))
            }
            ArchiveRecord::OwnedEvents { owner, events } => {
                events.last().map(|last| (*owner, None, vec![(InvoiceOrder::OWNED_EVENTS, last.sequence)]))
            }
            ArchiveRecord::Events(_) | ArchiveRecord::Parts { .. } | ArchiveRecord::Ledger(_) => None,
        };
        let mut hashes = match record {
            ArchiveRecord::Invoice(one) => {
                reference_keys(one.invoice.annotation.as_deref(), one.invoice.owner())
            }
            ArchiveRecord::Payment(one) | ArchiveRecord::RefusedPayment(one) => {
                let key = one.details.key.map(|key| keyed_payment_key(&key.id));
                reference_keys(one.annotation(), one.owner()).into_iter().chain(key).collect()
            }
            _ => Vec::new(),
        };
        let Some((owner, hash, numbers)) = found else { return Self { hashes, numbers: Vec::new() } };
        hashes.extend(hash.map(|hash| scoped_payment_key(Scope::Application(owner), &hash)));
        Self { hashes, numbers: numbers.into_iter().map(|(order, value)| (owner, order, value)).collect() }
    }
}
