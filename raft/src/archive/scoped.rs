//! The view of the state and the archive that one application has.

use super::FoundInvoice;
use super::state_cell::StateCell;
use crate::machine::ScopedState;
use crate::machine::model::Invoice;
use crate::machine::model::archive::ArchiveUnreadable;
use crate::machine::model::parts::Part;
use crate::types::{PaymentHash, Scope};

/// The records of a [`StateCell`] that are in a scope. In [`Scope::Cluster`], each query equals that of the cell.
#[derive(Clone, Copy, Debug)]
pub struct ScopedCell<'a> {
    pub(super) cell: &'a StateCell,
    pub(super) scope: Scope,
}

impl StateCell {
    /// Returns the records that are in this scope.
    #[must_use]
    pub fn scoped(&self, scope: Scope) -> ScopedCell<'_> {
        ScopedCell { cell: self, scope }
    }
}

impl<'a> ScopedCell<'a> {
    /// Returns the whole cell, including the records of other applications.
    #[must_use]
    pub fn unscoped(&self) -> &'a StateCell {
        self.cell
    }

    /// Reads the applied state. Keep `reader` short, because it blocks the application of entries.
    pub fn read<T>(&self, reader: impl FnOnce(ScopedState<'_>) -> T) -> T {
        self.cell.read(|state| reader(state.scoped(self.scope)))
    }

    /// Returns an invoice like [`StateCell::find_invoice`].
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn find_invoice(&self, hash: &PaymentHash) -> Result<Option<FoundInvoice>, ArchiveUnreadable> {
        Ok(self.own(hash, self.cell.find_invoice(hash)?))
    }

    /// Returns the invoice that the whole cell has for a hash if it is in the scope, or else the one that it displaced.
    #[must_use]
    pub fn own(&self, hash: &PaymentHash, found: Option<FoundInvoice>) -> Option<FoundInvoice> {
        found.filter(|found| self.scope.includes(found.invoice.owner())).or_else(|| {
            let invoice =
                self.cell.read(|state| state.receiving.displaced_invoice(self.scope, hash).cloned())?;
            Some(FoundInvoice {
                invoice,
                htlcs: Vec::new(),
                settle_deadline_height: None,
                settle_deadline_ms: None,
            })
        })
    }

    /// Returns an invoice like [`StateCell::invoice_in_memory`].
    pub fn invoice_in_memory(&self, hash: &PaymentHash) -> Option<FoundInvoice> {
        self.cell.invoice_in_memory(hash).filter(|found| self.scope.includes(found.invoice.owner()))
    }

    /// Returns an invoice like [`StateCell::recent_invoice`].
    pub fn recent_invoice(&self, hash: &PaymentHash) -> Option<Invoice> {
        self.cell.recent_invoice(hash).filter(|invoice| self.scope.includes(invoice.owner()))
    }

    /// Returns an invoice's parts like [`StateCell::find_parts`].
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn find_parts(&self, invoice: &Invoice) -> Result<Vec<Part>, ArchiveUnreadable> {
        if self.scope.includes(invoice.owner()) { self.cell.find_parts(invoice) } else { Ok(Vec::new()) }
    }
}
