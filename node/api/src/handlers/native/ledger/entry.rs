//! The rows of an export, with the details that retention removes.

use mux_raft::consensus::StateCell;
use mux_raft::machine::ArchiveUnreadable;
use mux_raft::machine::books::ledger::{LedgerRow, RowKind};
use mux_raft::machine::model::{Annotation, Invoice, Recipient};
use mux_raft::machine::sending::OutgoingPayment;
use mux_raft::types::{LogTimeMs, OfferId, PaymentHash};
use muxd_replica::lnurl::Addresses;
use muxd_replica::payout_causes::{description, payee};

/// A page ends at the first of these limits. They keep a call short, and its response below gRPC's default of 4 MiB.
const ENTRIES_PER_PAGE: usize = 1_000;
const DESCRIPTION_BYTES_PER_PAGE: usize = 256 << 10;
pub(super) const RECORDS_PER_PAGE: usize = 16_384;

/// What an invoice or an outgoing payment adds to its rows.
#[derive(Clone, Default)]
pub(super) struct Details {
    pub(super) description: String,
    pub(super) payer_note: String,
    /// In hexadecimal, like the preimage.
    pub(super) payee: String,
    pub(super) preimage: String,
    /// The offer that an outgoing payment paid. An incoming payment has it in its row.
    pub(super) offer: Option<OfferId>,
    pub(super) address: String,
    pub(super) reference: String,
    /// A JSON object, or empty.
    pub(super) metadata: String,
}

impl Details {
    pub(super) fn of_invoice(invoice: &Invoice, addresses: &Addresses) -> Self {
        // The description of an address's invoice is its payer's comment.
        let (address, text) = addresses.read(invoice);
        let (description, comment) = if address.is_empty() { (text, "") } else { (address, text) };
        Self {
            description: description.to_owned(),
            payer_note: invoice.offer_payment.as_deref().map_or(comment, |paid| &paid.note).to_owned(),
            address: address.to_owned(),
            ..Self::of_annotation(invoice.annotation.as_deref())
        }
    }

    fn of_payment(payment: &OutgoingPayment) -> Self {
        let (address, offer) = match payment.details.recipient.clone() {
            Some(Recipient::Name(name)) => (name, None),
            Some(Recipient::Offer(id)) => (String::new(), Some(id)),
            None => Default::default(),
        };
        Self {
            description: description(payment)
                .filter(|text| !text.is_empty())
                .unwrap_or_else(|| address.clone()),
            payee: payee(payment).map(|payee| payee.to_string()).unwrap_or_default(),
            preimage: payment.success().map(|success| hex::encode(success.preimage.0)).unwrap_or_default(),
            offer,
            address,
            ..Self::of_annotation(payment.annotation())
        }
    }

    fn of_annotation(annotation: Option<&Annotation>) -> Self {
        let Annotation { reference, metadata } = annotation.cloned().unwrap_or_default();
        let metadata =
            if metadata.is_empty() { String::new() } else { serde_json::json!(metadata).to_string() };
        Self { reference, metadata, ..Self::default() }
    }
}

pub(super) struct Entry {
    /// `None` for a gap, whose description says why entries may be missing.
    pub(super) row: Option<LedgerRow>,
    pub(super) details: Details,
}

/// The entries of one call.
#[derive(Default)]
pub(super) struct Page {
    pub(super) entries: Vec<Entry>,
    pub(super) notes: Vec<String>,
    /// Empty after the last page.
    pub(super) next_cursor: String,
    pub(super) reached_ms: u64,
    pub(super) is_closed: bool,
    /// Whether the rows are from the state machine's ledger, rather than derived from events.
    pub(super) is_booked: bool,
    /// The size of the entries' long texts.
    bytes: usize,
}

impl Page {
    pub(super) fn add(&mut self, row: LedgerRow, details: Details) {
        if row.kind == RowKind::MissingParts {
            return self.add_gap(format!("a restore did not recover all parts of payment {}", row.hash));
        }
        self.bytes += details.description.len() + details.payer_note.len() + details.metadata.len();
        self.entries.push(Entry { row: Some(row), details });
    }

    /// Adds a payment's row, and explains an amount that is lower than the one in LND's API.
    pub(super) fn add_sent(&mut self, row: LedgerRow, payment: &OutgoingPayment) {
        let (hash, sent_msat, amount_msat) = (row.hash, row.amount_msat.0, payment.amount_msat.0);
        if sent_msat < amount_msat {
            self.notes.push(format!(
                "the payee of payment {hash} settled only {sent_msat} of its {amount_msat} msat"
            ));
        }
        self.add(row, Details::of_payment(payment));
    }

    pub(super) fn add_gap(&mut self, description: String) {
        self.entries.push(Entry { row: None, details: Details { description, ..Details::default() } });
    }

    pub(super) fn is_full(&self) -> bool {
        self.entries.len() >= ENTRIES_PER_PAGE || self.bytes >= DESCRIPTION_BYTES_PER_PAGE
    }
}

/// Returns an invoice that existed at this log time. A later one can have the hash of a pruned one. Unlike
/// `find_invoice`, this also finds an invoice that its application has deleted.
pub(super) fn invoice_at(
    cell: &StateCell,
    hash: &PaymentHash,
    time_ms: LogTimeMs,
) -> Result<Option<Invoice>, ArchiveUnreadable> {
    let (mut found, tip) =
        cell.read(|state| (state.receiving.invoice(hash).cloned(), *state.books.archive_tip()));
    if found.is_none() {
        found = cell.archive().invoice(&tip, hash)?.map(|archived| archived.invoice);
    }
    Ok(found.filter(|invoice| invoice.created_at_ms <= time_ms))
}
