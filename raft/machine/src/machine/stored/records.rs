//! The encodings of invoices, and of the records in the archive and the journals.
//!
//! | data | positional encoding | in an extension, from feature level 13 on |
//! |---|---|---|
//! | an HTLC's [`OfferPayment`] | the custom record [`OFFER_RECORD`] | in the command's |
//! | an invoice's [`OfferPayment`] | hexadecimal, in place of the payment request | in the archive and the journals, not in snapshots |
//! | an outgoing payment's owner | its budget key | in the archive |
//! | what a payee received | none | in the archive |
//! | an invoice's annotation, and a payment's details | in [`LastField`], from feature level 15 on | never |

use super::layout::fields;
use super::layout::{DecodeError, TaggedFields, Tags, decode, encode, is_default};
use crate::machine::model::archive::{ArchiveRecord, NewRecord, roll};
use crate::machine::model::parts::{CustomRecords, Part};
use crate::machine::model::payment::OutgoingPayment;
use crate::machine::model::{Invoice, InvoiceKind, OfferPayment, PendingRecord};
use crate::machine::restore::history::TermEntry;
use crate::machine::restore::receipt::JournalRecord;
use crate::machine::state::State;
use crate::types::{ApplicationId, Msat};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
/// The type of the record that holds an [`OfferPayment`]. A payer's custom records start at 65,536.
const OFFER_RECORD: u64 = 65_535;

const MISPLACED: DecodeError = DecodeError::Invalid("an extension has a field of another kind of record");

impl OfferPayment {
    pub(crate) fn in_records(records: &CustomRecords) -> Option<Self> {
        Self::decode(&records.0.iter().find(|(kind, _)| *kind == OFFER_RECORD)?.1)
    }
}

impl Part {
    /// Returns the custom records that the payer sent, each with its type.
    pub fn payer_records(&self) -> impl Iterator<Item = &(u64, Vec<u8>)> {
        self.custom_records.0.iter().filter(|(kind, _)| *kind != OFFER_RECORD)
    }
}

/// The optional last field of a frozen layout. The first two variants are encoded like an `Option`.
#[derive(Serialize, Deserialize)]
enum LastField<T, More> {
    None,
    Some(T),
    WithMore(Option<T>, More),
}

impl<'a, T, More: Default + PartialEq> LastField<&'a T, &'a More> {
    fn of(last: Option<&'a T>, more: &'a More) -> Self {
        if is_default(more) { last.map_or(Self::None, Self::Some) } else { Self::WithMore(last, more) }
    }
}

impl<T, More: Default> LastField<T, More> {
    fn split(self) -> (Option<T>, More) {
        match self {
            Self::None => (None, More::default()),
            Self::Some(last) => (Some(last), More::default()),
            Self::WithMore(last, more) => (last, more),
        }
    }
}

/// Implements the layout of [`OutgoingPayment`].
macro_rules! payment_layout {
    ($($field:ident),+) => {
        impl Serialize for OutgoingPayment {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                ($(&self.$field,)+ LastField::of(self.end.as_ref(), &self.details)).serialize(serializer)
            }
        }

        impl<'de> Deserialize<'de> for OutgoingPayment {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let ($($field,)+ last) = Deserialize::deserialize(deserializer)?;
                let (end, details) = LastField::split(last);
                Ok(Self { $($field,)+ end, partial_msat: None, details })
            }
        }
    };
}

payment_layout!(
    hash,
    id,
    index,
    root_key,
    order,
    amount_msat,
    fee_limit_msat,
    created_at_ms,
    retry_until_ms,
    attempts
);

/// Implements the layout of [`Invoice`], in which one string holds either the payment request or the offer payment.
macro_rules! invoice_layout {
    ([$($before:ident),+], [$($after:ident),+]) => {
        impl Serialize for Invoice {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let offer_payment = self.offer_payment.as_ref().map(|payment| hex::encode(payment.encode()));
                let text = offer_payment.as_ref().unwrap_or(&self.payment_request);
                let last = LastField::of(self.preimage.as_ref(), &self.annotation);
                (($(&self.$before),+), text, ($(&self.$after),+), last).serialize(serializer)
            }
        }

        impl<'de> Deserialize<'de> for Invoice {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let (($($before),+), payment_request, ($($after),+), last) = Deserialize::deserialize(deserializer)?;
                let (preimage, annotation) = LastField::split(last);
                let mut invoice = Self { $($before,)+ payment_request, offer_payment: None, $($after,)+ preimage, annotation };
                if invoice.terms.kind == InvoiceKind::Stateless
                    && let Some(payment) = hex::decode(&invoice.payment_request).ok().and_then(|bytes| OfferPayment::decode(&bytes))
                {
                    (invoice.payment_request, invoice.offer_payment) = (String::new(), Some(Box::new(payment)));
                }
                Ok(invoice)
            }
        }
    };
}

invoice_layout!(
    [hash, secret, terms, state],
    [
        description,
        description_hash,
        add_index,
        decision_index,
        settle_index,
        created_at_ms,
        decided_at_ms,
        finalized_at_ms,
        attempt,
        set,
        received_msat
    ]
);

/// The data that follows the frozen fields of an archive record or a receipt.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordExtension {
    /// For an invoice: what its payer asked of a BOLT 12 offer.
    pub offer_payment: Option<OfferPayment>,
    /// For an outgoing payment: the application that sent it.
    pub owner: Option<ApplicationId>,
    /// For an outgoing payment: what the payee received, unless that is the payment's amount.
    pub sent_msat: Option<Msat>,
    /// For a receipt: the last command that its writer had applied.
    pub last_command: Option<TermEntry>,
}

pub(super) const RECORD_TAGS: Tags<RecordExtension> = &[
    (2, fields!(offer_payment)),
    (4, fields!(owner)),
    (30, fields!(sent_msat)),
    (61, fields!(last_command)),
];

impl RecordExtension {
    /// Returns whether the record has only its positional fields.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Encodes a record's positional fields, followed by this extension.
    fn encode_after(&self, record: &impl Serialize) -> Vec<u8> {
        if self.is_empty() { encode(record) } else { encode(&(record, TaggedFields::of(self, RECORD_TAGS))) }
    }

    /// Decodes the bytes that follow a record's positional fields.
    pub(super) fn decode_after_record(rest: &[u8]) -> Result<Self, DecodeError> {
        if rest.is_empty() {
            return Ok(Self::default());
        }
        let fields: TaggedFields = decode(rest)?;
        if fields.is_empty() {
            return Err(DecodeError::Invalid("unexpected trailing bytes"));
        }
        fields.read_into(Self::default(), RECORD_TAGS)
    }

    fn copy_to_invoice(&self, invoice: &mut Invoice) -> Result<(), DecodeError> {
        let has_room = invoice.terms.kind == InvoiceKind::Stateless && invoice.offer_payment.is_none();
        if self.owner.is_some() || self.sent_msat.is_some() || (self.offer_payment.is_some() && !has_room) {
            return Err(MISPLACED);
        }
        if let Some(payment) = &self.offer_payment {
            invoice.offer_payment = Some(Box::new(payment.truncated()));
        }
        Ok(())
    }
}

impl ArchiveRecord {
    fn encode(&self, may_extend: bool) -> Vec<u8> {
        let (mut positional, mut extension) = (Cow::Borrowed(self), RecordExtension::default());
        let is_moved = match self {
            Self::Invoice(archived) => archived.invoice.offer_payment.is_some(),
            Self::Payment(payment) | Self::RefusedPayment(payment) => {
                extension.sent_msat = payment.partial_msat;
                payment.owner().is_some()
            }
            _ => false,
        };
        match (is_moved && may_extend).then(|| positional.to_mut()) {
            Some(Self::Invoice(archived)) => {
                extension.offer_payment = archived.invoice.offer_payment.take().map(|payment| *payment)
            }
            Some(Self::Payment(payment) | Self::RefusedPayment(payment)) => {
                (extension.owner, payment.root_key) = (payment.owner(), 0)
            }
            _ => {}
        }
        extension.encode_after(&positional)
    }

    /// Decodes a record of any feature level, and its extension.
    ///
    /// # Errors
    /// Fails if the bytes are malformed, or if a newer version wrote them.
    pub fn decode(bytes: &[u8]) -> Result<(Self, RecordExtension), DecodeError> {
        let (mut record, rest) = postcard::take_from_bytes::<Self>(bytes)?;
        let extension = RecordExtension::decode_after_record(rest)?;
        match &mut record {
            Self::Invoice(archived) => extension.copy_to_invoice(&mut archived.invoice)?,
            Self::Payment(payment) | Self::RefusedPayment(payment) if extension.offer_payment.is_none() => {
                payment.root_key = extension.owner.map_or(payment.root_key, ApplicationId::budget_key);
                payment.partial_msat = extension.sent_msat.filter(|_| payment.success().is_some());
            }
            _ if extension.is_empty() => {}
            _ => return Err(MISPLACED),
        }
        Ok((record, extension))
    }
}

impl NewRecord {
    /// Returns whether the record is stored with an extension.
    #[must_use]
    pub fn has_extension(&self) -> bool {
        ArchiveRecord::decode(&self.bytes).is_ok_and(|(_, extension)| !extension.is_empty())
    }
}

impl State {
    /// Encodes and numbers the records that an entry has appended to the archive.
    pub(crate) fn seal(&mut self, pending: Vec<PendingRecord>) -> Vec<NewRecord> {
        if self.rules.idle_retention {
            pending.iter().for_each(|record| self.books.count_lasting(record));
        }
        let tip = &mut self.books.archive;
        Vec::from_iter(pending.into_iter().map(|PendingRecord { record, had_extension }| {
            let (number, bytes) = (tip.next, record.encode(had_extension.unwrap_or(self.rules.extensions)));
            (tip.next, tip.hash) = (number.saturating_add(1), roll(&tip.hash, &bytes));
            NewRecord { number, bytes, hash_after: tip.hash, record }
        }))
    }
}

impl JournalRecord {
    /// Encodes the record.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let Self::Receipt(receipt) = self else { return encode(self) };
        let mut receipt = receipt.clone();
        let offer_payment = receipt.invoice.offer_payment.take().map(|payment| *payment);
        let extension = RecordExtension {
            offer_payment,
            last_command: receipt.last_command,
            ..RecordExtension::default()
        };
        extension.encode_after(&Self::Receipt(receipt))
    }

    /// Decodes a record. Returns `None` if a newer version wrote it.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut record, rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        let Self::Receipt(receipt) = &mut record else { return rest.is_empty().then_some(record) };
        let extension = RecordExtension::decode_after_record(rest).ok()?;
        extension.copy_to_invoice(&mut receipt.invoice).ok()?;
        receipt.last_command = extension.last_command;
        Some(record)
    }
}
