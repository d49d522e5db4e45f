//! Queries that combine the in-memory state and the archive, so that results do not depend on where a record is stored.

use super::records::into_invoice;
use super::state_cell::StateCell;
use super::{InvoiceOrder, InvoicePage, ScopedCell, Selection};
use crate::machine::model::archive::{ArchiveTip, ArchiveUnreadable, ArchivedInvoice};
use crate::machine::model::parts::Part;
use crate::machine::model::{Htlc, Invoice, InvoiceState};
use crate::machine::restore::receipt::Receipt;
use crate::machine::{ScopedState, State};
use crate::types::{BlockHeight, CircuitKey, LogTimeMs, PaymentHash, Scope};
use std::collections::HashSet;

/// An invoice together with the HTLCs of its set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundInvoice {
    /// The invoice.
    pub invoice: Invoice,
    /// The HTLCs of the invoice's set, sorted by circuit key.
    pub htlcs: Vec<Htlc>,
    /// The block deadline of an accepted, undecided set: see [`crate::machine::receiving::SetView::settle_deadline_height`].
    pub settle_deadline_height: Option<BlockHeight>,
    /// The estimated log time of the block deadline: see [`crate::machine::receiving::SetView::settle_deadline_ms`].
    pub settle_deadline_ms: Option<LogTimeMs>,
}

impl FoundInvoice {
    fn in_memory(state: &State, invoice: &Invoice) -> Self {
        let keys = invoice.set.iter().flat_map(|set| &set.parts);
        let htlcs = keys.filter_map(|key| state.receiving.htlc(key)).cloned().collect();
        let accepted = invoice.state == InvoiceState::Accepted;
        let settle_deadline_height =
            if accepted { state.sets().settle_deadline_height(&invoice.hash) } else { None };
        let settle_deadline_ms = if accepted { state.sets().settle_deadline_ms(&invoice.hash) } else { None };
        Self { invoice: invoice.clone(), htlcs, settle_deadline_height, settle_deadline_ms }
    }

    fn archived(archived: ArchivedInvoice) -> Self {
        Self {
            invoice: archived.invoice,
            htlcs: archived.htlcs,
            settle_deadline_height: None,
            settle_deadline_ms: None,
        }
    }
}

impl StateCell {
    /// Returns an invoice from memory or the archive, unless an application deleted it. May block on disk I/O.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn find_invoice(&self, hash: &PaymentHash) -> Result<Option<FoundInvoice>, ArchiveUnreadable> {
        if self.read(|state| state.receiving.is_deleted(hash)) {
            Ok(None)
        } else {
            self.find_invoice_even_if_deleted(hash)
        }
    }

    /// Returns the invoice that occupies a hash. May block on disk I/O.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn find_invoice_even_if_deleted(
        &self,
        hash: &PaymentHash,
    ) -> Result<Option<FoundInvoice>, ArchiveUnreadable> {
        let (found, tip) = self.read(|state| {
            (
                state.receiving.invoice(hash).map(|invoice| FoundInvoice::in_memory(state, invoice)),
                *state.books.archive_tip(),
            )
        });
        if found.is_some() {
            return Ok(found);
        }
        let archived = self.archive().invoice(&tip, hash)?;
        Ok(archived.map(FoundInvoice::archived))
    }

    /// Returns an invoice if it is in memory and no application deleted it. Never blocks on disk I/O.
    pub fn invoice_in_memory(&self, hash: &PaymentHash) -> Option<FoundInvoice> {
        self.read(|state| {
            let invoice = state.receiving.invoice(hash).filter(|_| !state.receiving.is_deleted(hash))?;
            Some(FoundInvoice::in_memory(state, invoice))
        })
    }

    /// Returns an invoice if it is in memory or was archived very recently. Never blocks on disk I/O.
    pub fn recent_invoice(&self, hash: &PaymentHash) -> Option<Invoice> {
        let (found, tip) =
            self.read(|state| (state.receiving.invoice(hash).cloned(), *state.books.archive_tip()));
        found.or_else(|| Some(self.archive().recent_invoice(&tip, hash)?.invoice))
    }

    /// Returns the parts of an invoice from memory or the archive, oldest first. May block on disk I/O.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn find_parts(&self, invoice: &Invoice) -> Result<Vec<Part>, ArchiveUnreadable> {
        let (found, tip) = self
            .read(|state| (state.receiving.parts_of_invoice(invoice).to_vec(), *state.books.archive_tip()));
        if found.is_empty() && invoice.attempt > 0 {
            // Retention may have moved the record beyond the tip.
            self.archive().parts(&ArchiveTip { next: u64::MAX, ..tip }, invoice.add_index)
        } else {
            Ok(found)
        }
    }

    /// Returns the receipt of an invoice from memory or the archive. May block on disk I/O.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn find_receipt(&self, hash: &PaymentHash) -> Result<Option<Receipt>, ArchiveUnreadable> {
        let (found, head, tip) =
            self.read(|state| (state.receipt(hash), state.head(), *state.books.archive_tip()));
        if found.is_some() {
            return Ok(found);
        }
        let Some(archived) = self.archive().invoice(&tip, hash)? else { return Ok(None) };
        let parts = self.find_parts(&archived.invoice)?;
        Ok(Some(self.read(|state| state.receipt_of(head, archived, parts))))
    }

    /// Returns an HTLC from memory or the archive. May block on disk I/O.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn find_htlc(&self, key: &CircuitKey) -> Result<Option<Htlc>, ArchiveUnreadable> {
        let (found, tip) =
            self.read(|state| (state.receiving.htlc(key).cloned(), *state.books.archive_tip()));
        if found.is_some() {
            return Ok(found);
        }
        let archived = self.archive().invoice_of(&tip, key)?;
        Ok(archived.and_then(|archived| archived.htlcs.into_iter().find(|htlc| htlc.key == *key)))
    }

    /// Lists invoices from memory and the archive in index order, omitting deleted ones. Only an empty result means
    /// that there are no more: a page may be shorter than the limit. May block on disk I/O.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn list_invoices(&self, page: InvoicePage) -> Result<Vec<FoundInvoice>, ArchiveUnreadable> {
        self.scoped(Scope::Cluster).list_invoices(page)
    }
}

impl ScopedCell<'_> {
    /// Lists invoices like [`StateCell::list_invoices`].
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn list_invoices(&self, page: InvoicePage) -> Result<Vec<FoundInvoice>, ArchiveUnreadable> {
        self.select_invoices(page, None)
    }

    /// Lists invoices like [`Self::list_invoices`], but skips most of those outside a selection. The caller must skip the
    /// rest. A selection applies only to the order [`InvoiceOrder::Added`].
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn select_invoices(
        &self,
        mut page: InvoicePage,
        selection: Option<&Selection>,
    ) -> Result<Vec<FoundInvoice>, ArchiveUnreadable> {
        while page.first <= page.last && page.limit > 0 {
            let (mut found, covered) = self.list_all(page, selection)?;
            self.cell.read(|state| found.retain(|found| !state.receiving.is_deleted(&found.invoice.hash)));
            if !found.is_empty() {
                return Ok(found);
            }
            page = page.after(covered.end());
        }
        Ok(Vec::new())
    }

    /// Returns the invoices of a page, including deleted ones, and the part of its range that they cover.
    fn list_all(
        &self,
        mut page: InvoicePage,
        selection: Option<&Selection>,
    ) -> Result<(Vec<FoundInvoice>, InvoicePage), ArchiveUnreadable> {
        let (order, unpaid) = (page.order, Selection::unpaid());
        let index_of = |found: &FoundInvoice| number_of(&found.invoice, order);
        let (mut found, tip, last_numbers, mut candidates) = self.read(|state| {
            let (all, archive) = (state.unscoped(), self.cell.archive());
            let tip = *all.books.archive_tip();
            let select = || archive.select(&tip, self.scope, selection.unwrap_or(&unpaid), page);
            let last_numbers = all.books.keep_finished_ms().map(|_| all.receiving.last_numbers());
            (in_memory(state, page), tip, last_numbers, (order == InvoiceOrder::Added).then(select).flatten())
        });
        page = page.covered_by(candidates.as_deref().unwrap_or_default(), |index| *index);
        // An invoice can be found twice: in its current version, and later as an outdated unpaid record.
        let extend = |found: &mut Vec<FoundInvoice>, page: InvoicePage, indexes: Option<&[u64]>| {
            for run in page.runs(indexes) {
                let mut archived = self.archived_invoices(&tip, run)?;
                if let Some(last_numbers) = last_numbers {
                    archived.extend(self.moved_invoices(&tip, covered_range(run, &archived, last_numbers))?);
                }
                found.extend(archived.into_iter().map(FoundInvoice::archived));
            }
            page.arrange(found, index_of);
            Ok::<_, ArchiveUnreadable>(page.covered_by(found, index_of))
        };
        page = extend(&mut found, page, selection.and(candidates.as_deref()))?;
        if order == InvoiceOrder::Added {
            if let Some(candidates) = &mut candidates {
                let known: HashSet<u64> = found.iter().map(index_of).collect();
                candidates.retain(|index| page.contains(*index) && !known.contains(index));
            }
            page = extend(
                &mut found,
                InvoicePage { order: InvoiceOrder::Resting, ..page },
                candidates.as_deref(),
            )?;
        }
        Ok((found, page))
    }

    /// Returns the invoices of `tip` that retention has since moved to the end of the archive. Their index entries point
    /// to the later copies.
    fn moved_invoices(
        &self,
        tip: &ArchiveTip,
        page: InvoicePage,
    ) -> Result<Vec<ArchivedInvoice>, ArchiveUnreadable> {
        let mut moved = Vec::new();
        for copy in self.archived_invoices(&ArchiveTip { first: tip.next, next: u64::MAX, ..*tip }, page)? {
            if self.cell.archive().invoice(tip, &copy.invoice.hash)?.as_ref() == Some(&copy) {
                moved.push(copy);
            }
        }
        Ok(moved)
    }

    fn archived_invoices(
        &self,
        tip: &ArchiveTip,
        page: InvoicePage,
    ) -> Result<Vec<ArchivedInvoice>, ArchiveUnreadable> {
        let archive = self.cell.archive();
        let Scope::Application(owner) = self.scope else {
            return archive.invoices(tip, page.order, page.first..=page.last, page.newest_first, page.limit);
        };
        let found = archive.owned(tip.first..tip.next, owner, page)?;
        Ok(found.into_iter().filter_map(|(_, record)| into_invoice(record)).collect())
    }
}

/// Returns the whole range of numbers that a read of `page` has covered, given its result and the state's last numbers.
fn covered_range(
    page: InvoicePage,
    found: &[ArchivedInvoice],
    [added, decided, settled]: [u64; 3],
) -> InvoicePage {
    let assigned = match page.order {
        InvoiceOrder::Decided => decided,
        InvoiceOrder::Settled => settled,
        _ => added,
    };
    let covered = page.covered_by(found, |one| number_of(&one.invoice, page.order));
    InvoicePage { last: covered.last.min(assigned), limit: usize::MAX, ..covered }
}

fn number_of(invoice: &Invoice, order: InvoiceOrder) -> u64 {
    match order {
        InvoiceOrder::Added | InvoiceOrder::Resting => invoice.add_index,
        InvoiceOrder::Decided => invoice.decision_index,
        InvoiceOrder::Settled => invoice.settle_index,
        InvoiceOrder::Payments | InvoiceOrder::Parts => 0,
    }
}

/// Returns the in-memory invoices of a page. This runs under the state lock, so its cost depends on the page size, not
/// on the page's position.
fn in_memory(state: ScopedState<'_>, page: InvoicePage) -> Vec<FoundInvoice> {
    let numbers = page.first..=page.last;
    let invoices = match page.order {
        InvoiceOrder::Added => page.take(state.invoices_added(numbers)),
        InvoiceOrder::Decided => page.take(state.invoices_decided(numbers)),
        InvoiceOrder::Settled => page.take(state.invoices_settled(numbers)),
        InvoiceOrder::Resting | InvoiceOrder::Payments | InvoiceOrder::Parts => Vec::new(),
    };
    invoices.into_iter().map(|invoice| FoundInvoice::in_memory(state.unscoped(), invoice)).collect()
}
