//! What the rules read from the archive, and what they produce, while one Raft log entry is applied.

use super::archive::{ArchiveRecord, ArchivedInvoice};
use super::event::Event;
use super::payment::OutgoingPayment;
use super::reply::Alarm;
use super::{Htlc, Invoice, InvoiceState};
use crate::mutant::{Mutant, planted};
use crate::types::{CircuitKey, NodePubkey, PaymentHash};
use std::collections::{BTreeMap, BTreeSet};

/// The inputs and side effects of one entry.
#[derive(Debug, Default)]
pub(crate) struct Step {
    pub(crate) loaded: LoadedRecords,
    pub(crate) nodes: BTreeSet<NodePubkey>,
    /// The events of this entry, copied for the rolling hash because the same entry may archive them.
    pub(crate) emitted: Vec<Event>,
    pub(crate) alarms: Vec<Alarm>,
    pub(crate) archived: Vec<PendingRecord>,
    /// The invoices that this entry added, which move to the archive while they are unpaid.
    pub(crate) added: Vec<PaymentHash>,
}

/// A record that the entry appends to the archive. It is encoded at the end of the entry.
#[derive(Debug)]
pub(crate) struct PendingRecord {
    pub(crate) record: ArchiveRecord,
    /// For a record that retention appends again: whether it had an extension, because its bytes must not change.
    pub(crate) had_extension: Option<bool>,
}

impl From<ArchiveRecord> for PendingRecord {
    fn from(record: ArchiveRecord) -> Self {
        Self { record, had_extension: None }
    }
}

/// The archived records that the current entry refers to.
#[derive(Debug, Default)]
pub(crate) struct LoadedRecords {
    pub(crate) invoices: BTreeMap<PaymentHash, Invoice>,
    pub(crate) htlcs: BTreeMap<CircuitKey, Htlc>,
    /// The latest finished payment with the hash that the entry names.
    pub(crate) payment: Option<OutgoingPayment>,
    /// The latest finished internal payment with that hash.
    pub(crate) internal_payment: Option<OutgoingPayment>,
    /// The sending application's latest finished or refused payment with that hash.
    pub(crate) owned_payment: Option<OutgoingPayment>,
    /// Whether a finished payment has the entry's idempotency key.
    pub(crate) is_key_archived: bool,
}

impl LoadedRecords {
    pub(crate) fn has_htlc(&self, key: &CircuitKey) -> bool {
        self.htlcs.contains_key(key)
    }

    /// Returns the loaded invoices that were archived unpaid and are still open.
    pub(crate) fn open(&self) -> Vec<Invoice> {
        let invoices = self.invoices.values();
        invoices.filter(|invoice| invoice.state == InvoiceState::Open).cloned().collect()
    }

    pub(crate) fn take(&mut self, archived: Option<ArchivedInvoice>) {
        let Some(ArchivedInvoice { invoice, htlcs }) = archived else { return };
        if planted(Mutant::RestingUnknown) && invoice.state == InvoiceState::Open {
            return;
        }
        self.htlcs.extend(htlcs.into_iter().map(|htlc| (htlc.key, htlc)));
        self.invoices.insert(invoice.hash, invoice);
    }
}
