//! Invoices that anyone can request, such as those of a Lightning address with a comment. Requires feature level 15.
//!
//! Such an invoice has no index, event or archive record. Its first HTLC turns it into a stored invoice. Without one, it is
//! dropped when it expires or when newer ones need its place, and is then unknown and cannot be paid.

use super::command::{NewInvoice, ProposedHtlc};
use crate::machine::model::reply::{Reason, Reply, invalid};
use crate::machine::model::{CopyOnWrite, InvoiceKind};
use crate::types::{LogTimeMs, PaymentHash};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of provisional invoices. At the rate that three replicas allow, each lasts at least five minutes.
pub const PROVISIONAL_INVOICES_MAX: usize = 10_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProvisionalInvoices {
    by_hash: BTreeMap<PaymentHash, CopyOnWrite<NewInvoice>>,
    by_expiry: BTreeSet<(LogTimeMs, PaymentHash)>,
}

impl ProvisionalInvoices {
    /// Refusing new invoices instead would let one flood block every payer until its invoices have expired.
    pub(crate) fn insert(&mut self, new: &NewInvoice) -> Reply {
        if new.terms.kind != InvoiceKind::Stored {
            return invalid(Reason::NotStored);
        }
        self.remove(&new.hash);
        if self.by_hash.len() >= PROVISIONAL_INVOICES_MAX
            && let Some(&(_, first)) = self.by_expiry.first()
        {
            self.remove(&first);
        }
        self.by_expiry.insert((new.terms.expires_at_ms, new.hash));
        self.by_hash.insert(new.hash, CopyOnWrite::new(new.clone()));
        Reply::InvoiceAdded { add_index: 0 }
    }

    pub(crate) fn contains(&self, hash: &PaymentHash) -> bool {
        self.by_hash.contains_key(hash)
    }

    /// Returns the invoice that an HTLC pays.
    pub(crate) fn get(&self, htlc: &ProposedHtlc) -> Option<&NewInvoice> {
        self.by_hash.get(&htlc.hash).map(|new| &**new).filter(|new| new.secret == htlc.secret)
    }

    pub(crate) fn remove(&mut self, hash: &PaymentHash) {
        if let Some(old) = self.by_hash.remove(hash) {
            self.by_expiry.remove(&(old.terms.expires_at_ms, *hash));
        }
    }

    pub(crate) fn forget_expired(&mut self, time_ms: LogTimeMs) {
        while let Some(&(_, hash)) = self.by_expiry.first().filter(|first| first.0 <= time_ms) {
            self.remove(&hash);
        }
    }
}
