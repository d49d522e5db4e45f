//! The rows of an export, with the details that retention removes.

use mux_raft::consensus::StateCell;
use mux_raft::machine::ArchiveUnreadable;
use mux_raft::machine::books::ledger::{LedgerRow, RowKind};
use mux_raft::machine::model::Invoice;
use mux_raft::machine::sending::OutgoingPayment;
use mux_raft::types::{LogTimeMs, PaymentHash};
use muxd_common::input::foreign_invoice::ForeignInvoice;
use muxd_replica::lnurl::Addresses;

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
}

impl Details {
    pub(super) fn of_invoice(invoice: &Invoice, addresses: &Addresses) -> Self {
        let mut description = invoice.description.clone();
        if description.is_empty() {
            addresses.read(invoice).0.clone_into(&mut description);
        }
        let payer_note = invoice.offer_payment.as_deref().map(|paid| paid.note.clone()).unwrap_or_default();
        Self { description, payer_note, ..Self::default() }
    }

    fn of_payment(payment: &OutgoingPayment) -> Self {
        let preimage = payment.success().map(|success| hex::encode(success.preimage.0)).unwrap_or_default();
        let Ok(invoice) = ForeignInvoice::stored(&payment.order.payment_request) else {
            return Self { preimage, ..Self::default() };
        };
        let description = invoice.description().map(|text| text.as_inner().0.clone()).unwrap_or_default();
        // With blinded paths, the key that signed the invoice is not a node's.
        let payee = if invoice.blinded_paths.is_empty() { invoice.payee.to_string() } else { String::new() };
        Self { description, payee, preimage, ..Self::default() }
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
    /// The size of the entries' descriptions.
    bytes: usize,
}

impl Page {
    pub(super) fn add(&mut self, row: LedgerRow, details: Details) {
        if row.kind == RowKind::MissingParts {
            return self.add_gap(format!("a restore did not recover all parts of payment {}", row.hash));
        }
        self.bytes += details.description.len();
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
