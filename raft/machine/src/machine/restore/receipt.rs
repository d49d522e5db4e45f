//! The records that replicas write to the proxies' journals, from which a restore recovers payments.
//!
//! This is a stored format, encoded by position: only append new variants to [`JournalRecord`].

use super::history::{Head, RecordOrigin, TermEntry};
use crate::machine::cluster::clock::Calendar;
use crate::machine::model::parts::Part;
use crate::machine::model::{Event, Htlc, Invoice, SettleModeChange};
use crate::types::{BlockHeight, CircuitKey, NodePubkey};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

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
    pub(crate) settle_mode: Option<SettleModeChange>,
    /// What the invoice's `settle_index` would be if no operator had raised the indexes.
    pub unraised_settle_index: u64,
    /// Only the journal stores this. A receipt in a command lacks it, so `apply` must not read it.
    #[serde(skip)]
    pub(crate) last_command: Option<TermEntry>,
}

impl Receipt {
    /// Returns how far the history of the receipt's writer had come.
    #[must_use]
    pub const fn head(&self) -> Head {
        Head { origin: self.origin, last_command: self.last_command }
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
