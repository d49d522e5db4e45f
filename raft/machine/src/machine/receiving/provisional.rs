//! Invoices that anyone can request, such as those of a Lightning address with a comment. Requires feature level 15.
//!
//! Such an invoice has no index, event or archive record. Its first HTLC turns it into a stored invoice. Without one, it is
//! dropped when it expires or when newer ones need its place, and is then unknown and cannot be paid.

use super::command::{NewInvoice, ProposedHtlc};
use crate::machine::model::reply::{Reason, Reply, invalid};
use crate::machine::model::{CopyOnWrite, InvoiceKind};
use crate::types::{LogTimeMs, PaymentHash};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum number of provisional invoices. At the rate that three replicas allow, each lasts at least five minutes.
pub const PROVISIONAL_INVOICES_MAX: usize = 10_000;

/// The provisional invoices by their expiry, which each HTLC brings in its payment secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProvisionalInvoices(BTreeMap<(LogTimeMs, PaymentHash), CopyOnWrite<NewInvoice>>);

impl ProvisionalInvoices {
    /// Refusing new invoices instead would let one flood block every payer until its invoices have expired.
    pub(crate) fn insert(&mut self, new: &NewInvoice) -> Reply {
        if new.terms.kind != InvoiceKind::Stored {
            return invalid(Reason::NotStored);
        }
        self.0.insert((new.terms.expires_at_ms, new.hash), CopyOnWrite::new(new.clone()));
        if self.0.len() > PROVISIONAL_INVOICES_MAX {
            self.0.pop_first();
        }
        Reply::InvoiceAdded { add_index: 0 }
    }

    /// Returns the invoice that an HTLC pays.
    pub(crate) fn get(&self, htlc: &ProposedHtlc) -> Option<&NewInvoice> {
        self.0
            .get(&(htlc.terms.expires_at_ms, htlc.hash))
            .map(|new| &**new)
            .filter(|new| new.secret == htlc.secret)
    }

    pub(crate) fn remove(&mut self, htlc: &ProposedHtlc) {
        self.0.remove(&(htlc.terms.expires_at_ms, htlc.hash));
    }

    pub(crate) fn forget_expired(&mut self, time_ms: LogTimeMs) {
        while let Some(first) = self.0.first_entry().filter(|first| first.key().0 <= time_ms) {
            first.remove();
        }
    }
}
