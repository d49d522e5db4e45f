//! The records that replicas write to the proxies' journals, from which a restore recovers payments.
//!
//! This is a stored format, encoded by position: only append new variants to [`JournalRecord`]. From feature level 13
//! on, a receipt can be followed by the extension of its invoice.

use super::archive::ArchivedInvoice;
use super::clock::Calendar;
use super::extension::RecordExtension;
use super::history::Head;
use super::model::{Event, EventKind, Htlc, Invoice};
use super::parts::Part;
use super::receiving::settle_index::{SettleModeChange, settle_mode_of};
use super::state::State;
use crate::types::{BlockHeight, CircuitKey, LogIndex, LogTimeMs, NodePubkey, PaymentHash};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// One record of a journal, before it is encrypted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JournalRecord {
    /// A version of an invoice.
    Receipt(Box<Receipt>),
    /// The cluster that writes the journal.
    Cluster(ClusterRecord),
    /// The corrections of the cluster's dates. It is written only if there are any, which needs feature level 13.
    Calendar(RecordOrigin, Calendar),
    /// The cluster refuses all invoices of earlier generations, and may have canceled them. Needs feature level 14.
    Voided(RecordOrigin),
    /// The cluster may have made internal payments, which have no receipts. Needs feature level 14.
    PaysInternally(RecordOrigin),
}

impl JournalRecord {
    /// Encodes the record.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let encoded = match self {
            Self::Receipt(receipt) if !receipt.extension.is_empty() => {
                let mut frozen = receipt.clone();
                receipt.extension.remove_from_invoice(&mut frozen.invoice);
                postcard::to_vec(&(Self::Receipt(frozen), receipt.extension.to_fields()))
            }
            _ => postcard::to_vec(self),
        };
        encoded.expect("serializing a journal record should not fail")
    }

    /// Decodes a record. Returns `None` if a newer version wrote it.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut record, rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        let Self::Receipt(receipt) = &mut record else { return rest.is_empty().then_some(record) };
        let extension = RecordExtension::decode_after_record(rest).ok()?;
        extension.copy_to_invoice(&mut receipt.invoice).ok()?;
        receipt.extension = extension;
        Some(record)
    }

    /// Returns the point at which the record was read from the state.
    #[must_use]
    pub fn origin(&self) -> RecordOrigin {
        match self {
            Self::Receipt(receipt) => receipt.origin,
            Self::Cluster(cluster) => cluster.origin,
            Self::Calendar(origin, _) | Self::Voided(origin) | Self::PaysInternally(origin) => *origin,
        }
    }
}

/// A point in the history of a cluster and its restores. Later points compare greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RecordOrigin {
    /// The log time.
    pub time_ms: LogTimeMs,
    /// The cluster's [`State::generation`].
    pub generation: u64,
    /// The index of the last applied entry.
    pub index: LogIndex,
}

impl RecordOrigin {
    /// Returns whether a backup lacks this point. It lacks all of a later generation, even one whose clock was behind.
    pub fn follows(self, backup: Self) -> bool {
        self > backup || self.generation > backup.generation
    }
}

/// Everything that a restore needs to rebuild an invoice. A later receipt supersedes an earlier one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// The point at which the invoice had this version.
    pub origin: RecordOrigin,
    /// The invoice.
    pub invoice: Invoice,
    /// The HTLCs of its set, at all front nodes.
    pub htlcs: Vec<Htlc>,
    /// The details of its HTLCs.
    pub parts: Vec<Part>,
    /// Its recent changes of state, by sequence number.
    pub events: BTreeMap<u64, Event>,
    /// For a hold invoice: the HTLCs that the link is about to propose, each with its expiry.
    pub offered: BTreeMap<CircuitKey, BlockHeight>,
    pub(super) settle_mode: Option<SettleModeChange>,
    /// What the invoice's `settle_index` would be if no operator had raised the indexes.
    pub unraised_settle_index: u64,
    /// Only the journal stores this. A receipt in a command lacks it, so `apply` must not read it.
    #[serde(skip)]
    extension: RecordExtension,
}

impl Receipt {
    /// Returns how far the history of the receipt's writer had come.
    #[must_use]
    pub const fn head(&self) -> Head {
        Head { origin: self.origin, last_command: self.extension.last_command }
    }
}

/// Lets a restore learn of the front nodes and the other restores that are newer than its backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterRecord {
    /// The point at which this was true.
    pub origin: RecordOrigin,
    /// The alias of each front node.
    pub front_nodes: BTreeMap<NodePubkey, String>,
    /// Whether the cluster comes from a restore with gaps.
    pub has_gaps: bool,
}

impl State {
    /// Returns the point that this state has reached.
    #[must_use]
    pub fn origin(&self) -> RecordOrigin {
        RecordOrigin { time_ms: self.time_ms(), generation: self.generation(), index: self.applied().index }
    }

    /// Describes this cluster for the journals.
    #[must_use]
    pub fn cluster_record(&self) -> ClusterRecord {
        let front_nodes = self.front_nodes().map(|front| (front.node, front.alias.clone())).collect();
        ClusterRecord { origin: self.origin(), front_nodes, has_gaps: !self.restore_gaps().is_empty() }
    }

    /// Returns the receipt of an in-memory invoice.
    #[must_use]
    pub fn receipt(&self, hash: &PaymentHash) -> Option<Receipt> {
        let invoice = self.invoice(hash)?.clone();
        let keys = invoice.set.iter().flat_map(|set| &set.parts);
        let htlcs = keys.filter_map(|key| self.htlc(key)).cloned().collect();
        Some(self.receipt_of(self.head(), ArchivedInvoice { invoice, htlcs }, self.parts_of(hash).to_vec()))
    }

    /// Returns the receipt of an invoice that was read at `head`, with those of its events that are still in memory.
    pub fn receipt_of(&self, head: Head, found: ArchivedInvoice, parts: Vec<Part>) -> Receipt {
        let ArchivedInvoice { invoice, htlcs } = found;
        let accepted_at_ms = invoice.set.as_ref().map_or(0, |set| set.accepted_at_ms);
        let times = [invoice.created_at_ms, accepted_at_ms, invoice.decided_at_ms, invoice.finalized_at_ms];
        let events = BTreeSet::from(times)
            .into_iter()
            .flat_map(|time_ms| self.events_at(time_ms))
            .filter(|event| event.hash == invoice.hash)
            .filter(|event| !matches!(event.kind, EventKind::HtlcJoined { .. } | EventKind::HtlcFinal { .. }))
            .map(|event| (event.sequence, event.clone()))
            .collect();
        let settle_mode = settle_mode_of(&self.settle_modes, &invoice).copied();
        let unraised_settle_index = self.unraised_settle_index(invoice.settle_index);
        let mut extension = RecordExtension::of_invoice(self.feature_level(), &invoice);
        extension.last_command = head.last_command;
        Receipt {
            origin: head.origin,
            invoice,
            htlcs,
            parts,
            events,
            offered: BTreeMap::new(),
            settle_mode,
            unraised_settle_index,
            extension,
        }
    }

    fn events_at(&self, time_ms: LogTimeMs) -> impl Iterator<Item = &Event> {
        let first = self.core.events.partition_point(|event| event.time_ms < time_ms);
        self.core.events.range(first..).take_while(move |event| event.time_ms == time_ms)
    }
}
