//! Finds invoices and outgoing payments by the reference that their application gave them.

use super::keys::reference_key;
use super::{FoundInvoice, ScopedCell};
use crate::machine::model::Annotation;
use crate::machine::model::archive::{ArchiveRecord, ArchiveTip, ArchiveUnreadable};
use crate::machine::sending::OutgoingPayment;
use crate::types::Scope;
use std::collections::BTreeSet;

/// The most records with one reference that a lookup reads. An invoice has up to two.
const RECORDS_MAX: usize = 2_000;

/// A reference is too common for a direct lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("more than {} invoices and payments have this reference: search for it instead", RECORDS_MAX / 2)]
pub struct TooManyReferences;

type Found<T> = Result<Result<Vec<T>, TooManyReferences>, ArchiveUnreadable>;

fn has(annotation: Option<&Annotation>, reference: &str) -> bool {
    annotation.is_some_and(|one| one.reference == reference)
}

impl ScopedCell<'_> {
    /// Returns the invoices with this reference, in no order. May block on disk I/O.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn invoices_with_reference(&self, reference: &str) -> Found<FoundInvoice> {
        let (mut hashes, tip): (BTreeSet<_>, _) = self.read(|state| {
            let matching =
                state.invoices_added(0..=u64::MAX).filter(|one| has(one.annotation.as_deref(), reference));
            (matching.map(|one| one.hash).collect(), *state.unscoped().books.archive_tip())
        });
        let Ok(records) = self.referenced(&tip, reference)? else { return Ok(Err(TooManyReferences)) };
        hashes.extend(records.iter().filter_map(|record| match record {
            ArchiveRecord::Invoice(archived) => Some(archived.invoice.hash),
            _ => None,
        }));
        let mut found = Vec::new();
        for hash in &hashes {
            found.extend(
                self.find_invoice(hash)?.filter(|one| has(one.invoice.annotation.as_deref(), reference)),
            );
        }
        Ok(Ok(found))
    }

    /// Returns the outgoing payments with this reference, in no order. May block on disk I/O.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn payments_with_reference(&self, reference: &str) -> Found<OutgoingPayment> {
        let is_wanted =
            |one: &OutgoingPayment| has(one.annotation(), reference) && self.scope.includes(one.owner());
        let (mut found, tip): (Vec<_>, _) = self.read(|state| {
            let in_flight = state.payments_in_flight().filter(|one| is_wanted(one));
            (in_flight.cloned().collect(), *state.unscoped().books.archive_tip())
        });
        let Ok(records) = self.referenced(&tip, reference)? else { return Ok(Err(TooManyReferences)) };
        let archived = records.into_iter().filter_map(|record| match record {
            ArchiveRecord::Payment(payment) => Some(*payment),
            ArchiveRecord::RefusedPayment(payment) if self.scope != Scope::Cluster => Some(*payment),
            _ => None,
        });
        found.extend(archived.filter(is_wanted));
        Ok(Ok(found))
    }

    fn referenced(&self, tip: &ArchiveTip, reference: &str) -> Found<ArchiveRecord> {
        let records =
            self.cell.archive().with_key(tip, reference_key(self.scope, reference), RECORDS_MAX + 1)?;
        Ok(if records.len() > RECORDS_MAX { Err(TooManyReferences) } else { Ok(records) })
    }
}
