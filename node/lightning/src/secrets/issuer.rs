//! The origin of an invoice, as its payment secret records it.

use super::terms::KEY_EPOCH;
use mux_machine::machine::model::{InvoiceKind, InvoiceTerms};
use mux_machine::machine::restore::RestoreMark;
use mux_machine::types::ApplicationId;

/// The generation of the cluster and the application that issue an invoice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Issuer {
    /// The mark of a restored cluster. Only stateless invoices carry it.
    pub mark: Option<RestoreMark>,
    /// The application that owns the invoice.
    pub owner: Option<ApplicationId>,
    /// How far the cluster's log time is ahead of the date, in seconds. The secret holds the expiry as a log time.
    pub log_offset_s: u64,
}

impl Issuer {
    /// Returns the `key_epoch` in the terms of this issuer's invoices.
    pub(crate) fn key_epoch(self, kind: InvoiceKind) -> u8 {
        let epoch = self.mark_for(kind).map_or(KEY_EPOCH, |mark| mark.key_epoch.get() & !InvoiceTerms::OWNED);
        if self.owner.is_some() { epoch | InvoiceTerms::OWNED } else { epoch }
    }

    /// Writes the mark and the owner into an IV and its packed terms.
    pub(super) fn stamp(self, kind: InvoiceKind, iv: &mut [u8; 16], packed: &mut [u8; 16]) {
        packed[15] = self.key_epoch(kind);
        if let Some(RestoreMark { prefix, .. }) = self.mark_for(kind) {
            iv[..prefix.len()].copy_from_slice(&prefix);
        }
        if let Some(owner) = self.owner {
            iv[InvoiceTerms::OWNER_BYTES].copy_from_slice(&owner.get().to_be_bytes());
        }
    }

    fn mark_for(self, kind: InvoiceKind) -> Option<RestoreMark> {
        self.mark.filter(|_| kind == InvoiceKind::Stateless)
    }
}
