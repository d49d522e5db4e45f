//! The tagged extensions of commands, stored records and the state, from feature level 13 on.
//!
//! The released layouts are positional and frozen, so new data is a typed field of an extension, with a tag. A reader
//! refuses an unknown even tag and skips an unknown odd one. All replicas must compute the same state, so a field that
//! `apply` reads or writes has an even tag. Never reuse a tag, or change the type of a released field.
//!
//! An empty extension is not written, which leaves exactly the released encoding. `tagged_fields` has the format.

mod tagged_fields;
#[cfg(test)]
mod tests;

use super::internal::InternalPayments;
use super::model::Invoice;
use super::sending::PaymentsByHash;
pub use tagged_fields::DecodeError;
pub(super) use tagged_fields::{TaggedFields, decode, encode, tagged_struct};

use super::archive::ArchiveRecord;
use super::clock::Calendar;
use super::command::Command;
use super::credential_key::KeyPhase;
use super::definition::DefinitionRecords;
use super::disk_space::DiskSpace;
use super::history::{TermEntry, TermId, TermIds};
use super::ledger::Ledger;
use super::level;
use super::missed_events::MissedEvents;
use super::offers::OfferPayment;
use super::provisional::ProvisionalInvoices;
use super::pruning::PruningProgress;
use super::recovery::{IssuerHistory, Lineage};
use super::refusals::{Refusals, RefusedHtlc};
use super::shares::Shares;
use super::spent_tokens::SpentTokens;
use crate::types::{ApplicationId, CircuitKey, Msat, NodePubkey, PaymentHash};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

tagged_struct! {
    /// The data of a command that its frozen variant has no field for.
    #[non_exhaustive]
    pub struct CommandExtension {
        /// For each of the command's HTLCs, in order: what its payer asked of a BOLT 12 offer.
        2 => pub offer_payments: Vec<Option<OfferPayment>>,
        /// For the successful end of an outgoing payment: what the payee received, unless that is the payment's amount.
        30 => pub sent_msat: Option<Msat>,
        /// For such an end before the reconciliation: the Unix time at which the front node settled the last HTLC.
        32 => pub settled_at_ms: Option<u64>,
        /// For a link report: the HTLCs that the link is about to give up without proposing them.
        50 => pub refusals: Vec<RefusedHtlc>,
        /// For the first commands of a term: the id that its leader chose.
        60 => pub term_id: Option<TermId>,
        /// For an application's command about an existing invoice: that application. A hash can change its owner.
        74 => pub caller: Option<ApplicationId>,
        /// For a link report: whether the node's release carries hold invoices, if the state says otherwise.
        90 => pub carries_holds: Option<bool>,
        /// A hash of what the proposer has read: see [`super::State::unless_changed`].
        94 => pub premise: Option<[u8; 32]>,
        /// For a new invoice: whether it leaves no record until its first HTLC.
        96 => pub is_provisional: bool,
    }
}

tagged_struct! {
    /// The data that follows the frozen fields of an archive record or a receipt.
    #[non_exhaustive]
    pub struct RecordExtension {
        /// For an invoice: what its payer asked of a BOLT 12 offer.
        2 => pub offer_payment: Option<OfferPayment>,
        /// For an outgoing payment: the application that sent it.
        4 => pub owner: Option<ApplicationId>,
        /// For an outgoing payment: what the payee received, unless that is the payment's amount.
        30 => pub sent_msat: Option<Msat>,
        /// For a receipt: the last command that its writer had applied.
        61 => pub last_command: Option<TermEntry>,
    }
}

tagged_struct! {
    /// The last section of a snapshot, with the parts of the state that were added after feature level 12.
    pub(super) struct StateExtension {
        2 => pub(super) disk_space: DiskSpace,
        4 => pub(super) clock: Calendar,
        6 => pub(super) shares: Shares,
        8 => pub(super) pruning: PruningProgress,
        10 => pub(super) lineage: Lineage,
        12 => pub(super) definition: DefinitionRecords,
        14 => pub(super) credential_key: KeyPhase,
        40 => pub(super) ledger: Ledger,
        50 => pub(super) refusals: Refusals,
        60 => pub(super) term_ids: TermIds,
        62 => pub(super) unexplained: BTreeSet<PaymentHash>,
        64 => pub(super) issuers: IssuerHistory,
        66 => pub(super) before_wide_margin: Option<BTreeSet<CircuitKey>>,
        68 => pub(super) internal: InternalPayments,
        70 => pub(super) internal_in_flight: PaymentsByHash,
        72 => pub(super) displaced: VecDeque<Invoice>,
        90 => pub(super) hold_nodes: BTreeMap<NodePubkey, bool>,
        92 => pub(super) canceled_payments: BTreeSet<u64>,
        94 => pub(super) provisional: ProvisionalInvoices,
        96 => pub(super) missed_events: BTreeMap<(u64, bool), MissedEvents>,
        98 => pub(super) spent_tokens: SpentTokens,
    }
}

/// The number with which postcard encodes [`Command::Extended`].
const EXTENDED_VARIANT: u32 = 42;

/// A command with an extension, which [`Command::with_extension`] creates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "StoredCommand", try_from = "StoredCommand")]
pub struct ExtendedCommand {
    base: Command,
    extension: CommandExtension,
}

/// The base command stays encoded, so that the decoder can refuse nested commands before it recurses.
#[derive(Serialize, Deserialize)]
struct StoredCommand {
    base: Vec<u8>,
    fields: TaggedFields,
}

impl From<ExtendedCommand> for StoredCommand {
    fn from(command: ExtendedCommand) -> Self {
        Self { base: encode(&command.base), fields: command.extension.to_fields() }
    }
}

impl TryFrom<StoredCommand> for ExtendedCommand {
    type Error = DecodeError;

    fn try_from(stored: StoredCommand) -> Result<Self, DecodeError> {
        if postcard::take_from_bytes::<u32>(&stored.base)?.0 == EXTENDED_VARIANT {
            return Err(DecodeError::Invalid("a command has two extensions"));
        }
        Ok(Self { base: decode(&stored.base)?, extension: CommandExtension::from_fields(&stored.fields)? })
    }
}

impl ExtendedCommand {
    /// Returns the highest feature level that the base command or a field of the extension needs.
    pub(super) fn level(&self) -> u16 {
        // Every field is named, so that a new one does not compile until it has a level.
        let CommandExtension {
            offer_payments: _,
            sent_msat: _,
            settled_at_ms: _,
            refusals: _,
            term_id,
            caller,
            carries_holds,
            premise,
            is_provisional,
        } = &self.extension;
        let levels = [
            term_id.map(|_| level::HEADS),
            caller.map(|_| level::SQUATTERS),
            carries_holds.map(|_| level::HOLD_NODES),
            premise.map(|_| level::PREMISES),
            is_provisional.then_some(level::PROVISIONAL_INVOICES),
            Some(level::EXTENSIONS),
        ];
        levels.into_iter().flatten().fold(self.base.level(), u16::max)
    }
}

impl Command {
    /// Sets the command's extension. An empty one leaves the base command, with its feature level and encoding.
    #[must_use]
    pub fn with_extension(self, extension: CommandExtension) -> Self {
        let base = match self {
            Self::Extended(extended) => extended.base,
            base => base,
        };
        if extension == CommandExtension::default() {
            return base;
        }
        Self::Extended(Box::new(ExtendedCommand { base, extension }))
    }

    /// Returns the command without its extension. Match on this to learn what a command does.
    #[must_use]
    pub fn base(&self) -> &Self {
        match self {
            Self::Extended(extended) => &extended.base,
            base => base,
        }
    }

    /// Returns the command's extension, if it has one.
    #[must_use]
    pub fn extension(&self) -> Option<&CommandExtension> {
        match self {
            Self::Extended(extended) => Some(&extended.extension),
            _ => None,
        }
    }
}

impl RecordExtension {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Decodes the bytes that follow a record's frozen fields.
    pub(super) fn decode_after_record(rest: &[u8]) -> Result<Self, DecodeError> {
        if rest.is_empty() {
            return Ok(Self::default());
        }
        let fields: TaggedFields = decode(rest)?;
        if fields.is_empty() {
            return Err(DecodeError::Invalid("unexpected trailing bytes"));
        }
        Self::from_fields(&fields)
    }
}

impl ArchiveRecord {
    /// Encodes the frozen fields, followed by the extension.
    pub(super) fn encode(&self, extension: &RecordExtension) -> Vec<u8> {
        if extension.is_empty() {
            return encode(self);
        }
        let mut record = self.clone();
        extension.remove_from_record(&mut record);
        [encode(&record), encode(&extension.to_fields())].concat()
    }

    /// Decodes a record of any feature level, and its extension.
    ///
    /// # Errors
    /// Fails if the bytes are malformed, or if a newer version wrote them.
    pub fn decode(bytes: &[u8]) -> Result<(Self, RecordExtension), DecodeError> {
        let (mut record, rest) = postcard::take_from_bytes::<Self>(bytes)?;
        let extension = RecordExtension::decode_after_record(rest)?;
        extension.copy_to_record(&mut record)?;
        Ok((record, extension))
    }
}
