//! The data that feature level 12 keeps in older fields. All other code uses the typed accessors of this module.
//!
//! | data | old encoding | from feature level 13 on |
//! |---|---|---|
//! | an HTLC's [`OfferPayment`] | the custom record [`OFFER_RECORD`] | [`CommandExtension::offer_payments`] |
//! | an invoice's [`OfferPayment`] | hexadecimal, in `payment_request` | [`RecordExtension::offer_payment`] |
//! | an outgoing payment's owner | the lower half of `root_key` | [`RecordExtension::owner`] |
//! | what a payee received, if that is not the payment's amount | eight bytes in the `options` of a payment that succeeded | [`RecordExtension::sent_msat`] |
//! | an invoice's owner | a bit of `key_epoch`, and four bytes of the payment secret | the same, because payers return it |
//! | an [`OfferCommand`] | a variant of [`ApplicationCommand`] | the same |
//!
//! `Invoice` and `OutgoingPayment` are released structs, which cannot gain a field. In memory, and therefore in the
//! frozen sections of a snapshot, they keep the old encoding at every feature level.

use super::applications::ApplicationCommand;
use super::archive::ArchiveRecord;
use super::command::{Command, ProposedHtlc};
use super::extension::{CommandExtension, DecodeError, RecordExtension};
use super::level;
use super::model::{Invoice, InvoiceKind, InvoiceTerms};
use super::offers::{OfferCommand, OfferPayment};
use super::parts::{CustomRecords, Part};
use super::sending::OutgoingPayment;
use crate::types::{ApplicationId, Msat, NodePubkey, PaymentSecret, SessionId};
use std::ops::Range;

/// The type of the record that holds an [`OfferPayment`]. A payer's custom records start at 65,536.
pub const OFFER_RECORD: u64 = 65_535;

/// The upper half of every budget key. It is arbitrary, and stored in payments, so it must never change.
const BUDGET_KEY_PREFIX: u64 = 0x6b1d_93a7 << 32;

const MISPLACED: DecodeError = DecodeError::Invalid("an extension has a field of another kind of record");

impl OfferPayment {
    /// Returns the record with which the validation of an HTLC returns these details.
    #[must_use]
    pub fn to_record(&self) -> (u64, Vec<u8>) {
        (OFFER_RECORD, self.encode())
    }

    pub(super) fn in_records(records: &CustomRecords) -> Option<Self> {
        Self::decode(&records.0.iter().find(|(kind, _)| *kind == OFFER_RECORD)?.1)
    }
}

impl Part {
    /// Returns the custom records that the payer sent, each with its type.
    pub fn payer_records(&self) -> impl Iterator<Item = &(u64, Vec<u8>)> {
        self.custom_records.0.iter().filter(|(kind, _)| *kind != OFFER_RECORD)
    }
}

impl Invoice {
    /// Returns what the payer asked for, if the invoice is for an offer.
    #[must_use]
    pub fn offer_payment(&self) -> Option<OfferPayment> {
        if self.terms.kind != InvoiceKind::Stateless {
            return None;
        }
        OfferPayment::decode(&hex::decode(&self.payment_request).ok()?)
    }

    /// Returns the BOLT 11 payment request, which is empty for a stateless invoice.
    #[must_use]
    pub fn bolt11(&self) -> &str {
        if self.terms.kind == InvoiceKind::Stateless { "" } else { &self.payment_request }
    }

    /// Returns whether the invoice is stateless, and has no offer payment yet.
    pub(super) fn can_take_offer_payment(&self) -> bool {
        self.terms.kind == InvoiceKind::Stateless && self.payment_request.is_empty()
    }

    pub(super) fn set_offer_payment(&mut self, payment: &OfferPayment) {
        self.payment_request = hex::encode(payment.encode());
    }
}

impl OutgoingPayment {
    pub(super) fn differing_sent_msat(&self) -> Option<Msat> {
        let bytes = <[u8; 8]>::try_from(self.order.options.as_slice()).ok()?;
        self.success().map(|_| Msat(u64::from_be_bytes(bytes)))
    }

    /// Has no effect unless the payment has succeeded.
    pub(super) fn set_sent_msat(&mut self, sent: Msat) {
        if self.success().is_some() {
            self.order.options = sent.0.to_be_bytes().to_vec();
        }
    }
}

impl InvoiceTerms {
    /// The bit of `key_epoch` that is set if an application owns the invoice.
    pub const OWNED: u8 = 0x80;
    /// The bytes of an owned invoice's payment secret that hold the owner's id, unencrypted and big-endian.
    pub const OWNER_BYTES: Range<usize> = 12..16;

    /// Returns the owner of the invoice with these terms and this secret. The secret must have been verified.
    #[must_use]
    pub fn owner(&self, secret: &PaymentSecret) -> Option<ApplicationId> {
        if self.key_epoch & Self::OWNED == 0 {
            return None;
        }
        ApplicationId::new(u32::from_be_bytes(*secret.0.get(Self::OWNER_BYTES)?.first_chunk::<4>()?))
    }

    /// Returns 0, or part of the [`RestoreMark`](super::recovery::RestoreMark) of a restored cluster's stateless invoice.
    #[must_use]
    pub fn restore_epoch(&self) -> u8 {
        self.key_epoch & !Self::OWNED
    }
}

impl ApplicationId {
    /// Returns the root key id of the application's budget and payments. It signs no macaroon, so it is never rotated.
    #[must_use]
    pub fn budget_key(self) -> u64 {
        BUDGET_KEY_PREFIX | u64::from(self.get())
    }

    /// Returns the application whose [budget key](Self::budget_key) this is.
    #[must_use]
    pub fn of_budget_key(root_key: u64) -> Option<Self> {
        Self::new(u32::try_from(root_key ^ BUDGET_KEY_PREFIX).ok()?)
    }
}

impl RecordExtension {
    /// Returns the extension with which a cluster at this feature level stores an invoice.
    pub(super) fn of_invoice(feature_level: u16, invoice: &Invoice) -> Self {
        let offer_payment = if feature_level >= level::EXTENSIONS { invoice.offer_payment() } else { None };
        Self { offer_payment, ..Self::default() }
    }

    /// Returns the extension with which a cluster at this feature level stores an outgoing payment.
    pub(super) fn of_payment(feature_level: u16, payment: &OutgoingPayment) -> Self {
        let owner = payment.owner().filter(|_| feature_level >= level::EXTENSIONS);
        Self { owner, sent_msat: payment.differing_sent_msat(), ..Self::default() }
    }

    /// Clears the old encoding of this extension's values, before a record is stored.
    pub(super) fn remove_from_record(&self, record: &mut ArchiveRecord) {
        match record {
            ArchiveRecord::Invoice(archived) => self.remove_from_invoice(&mut archived.invoice),
            ArchiveRecord::Payment(payment) | ArchiveRecord::RefusedPayment(payment) => {
                if self.owner.is_some() {
                    payment.root_key = 0;
                }
                if self.sent_msat.is_some() {
                    payment.order.options = Vec::new();
                }
            }
            _ => {}
        }
    }

    pub(super) fn remove_from_invoice(&self, invoice: &mut Invoice) {
        if self.offer_payment.is_some() {
            invoice.payment_request.clear();
        }
    }

    /// Puts this extension's values where the accessors of a decoded record find them.
    pub(super) fn copy_to_record(&self, record: &mut ArchiveRecord) -> Result<(), DecodeError> {
        match record {
            ArchiveRecord::Invoice(archived) => self.copy_to_invoice(&mut archived.invoice),
            ArchiveRecord::Payment(payment) | ArchiveRecord::RefusedPayment(payment)
                if self.offer_payment.is_none() =>
            {
                if let Some(owner) = self.owner {
                    payment.root_key = owner.budget_key();
                }
                if let Some(sent_msat) = self.sent_msat {
                    payment.set_sent_msat(sent_msat);
                }
                Ok(())
            }
            _ if self.is_empty() => Ok(()),
            _ => Err(MISPLACED),
        }
    }

    pub(super) fn copy_to_invoice(&self, invoice: &mut Invoice) -> Result<(), DecodeError> {
        let is_of_payment = self.owner.is_some() || self.sent_msat.is_some();
        if is_of_payment || (self.offer_payment.is_some() && !invoice.can_take_offer_payment()) {
            return Err(MISPLACED);
        }
        if let Some(payment) = &self.offer_payment {
            invoice.set_offer_payment(payment);
        }
        Ok(())
    }
}

impl Command {
    /// Returns the command that proposes these HTLCs at this feature level. `records` has the records that the
    /// validation of each HTLC returned.
    #[must_use]
    pub fn for_htlcs(
        (node, session): (NodePubkey, SessionId),
        htlcs: Vec<ProposedHtlc>,
        mut records: Vec<CustomRecords>,
    ) -> Self {
        let mut offer_payments = Vec::new();
        let is_offer_record = |(kind, _): &(u64, Vec<u8>)| *kind == OFFER_RECORD;
        if records.iter().flat_map(|one| &one.0).any(is_offer_record) {
            for one in &mut records {
                offer_payments.push(OfferPayment::in_records(one));
                one.0.retain(|record| !is_offer_record(record));
            }
        }
        let base = if records.iter().all(|one| one.0.is_empty()) {
            Self::OfferHtlcs { node, session, offers: htlcs }
        } else {
            Self::OfferHtlcsWithRecords { node, session, offers: htlcs, records }
        };
        base.with_extension(CommandExtension { offer_payments, ..CommandExtension::default() })
    }

    /// Returns the HTLCs that the command proposes.
    #[must_use]
    pub fn htlcs(&self) -> &[ProposedHtlc] {
        match self.base() {
            Self::OfferHtlcs { offers: htlcs, .. } | Self::OfferHtlcsWithRecords { offers: htlcs, .. } => {
                htlcs.as_slice()
            }
            _ => &[],
        }
    }

    /// Returns the operation on BOLT 12 offers that this command is, if any.
    #[must_use]
    pub fn to_offer_command(&self) -> Option<OfferCommand> {
        let Self::Application(command) = self.base() else { return None };
        match &**command {
            ApplicationCommand::PutOffer(record) => Some(OfferCommand::Put(record.clone())),
            ApplicationCommand::SetOfferDisabled { id, disabled } => {
                Some(OfferCommand::SetDisabled { id: *id, disabled: *disabled })
            }
            _ => None,
        }
    }
}

impl From<OfferCommand> for Command {
    fn from(command: OfferCommand) -> Self {
        Self::Application(Box::new(match command {
            OfferCommand::Put(record) => ApplicationCommand::PutOffer(record),
            OfferCommand::SetDisabled { id, disabled } => {
                ApplicationCommand::SetOfferDisabled { id, disabled }
            }
        }))
    }
}
