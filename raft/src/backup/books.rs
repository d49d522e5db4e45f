//! Merges the records of all journals into the latest version of each invoice.

use super::branches::Branches;
use super::replay::{LogReplay, ReplayLimit};
use super::restore::RestoreError;
use super::scratch::{Map, ScratchDatabase};
use crate::machine::State;
use crate::machine::cluster::clock::Calendar;
use crate::machine::model::{Invoice, InvoiceState};
use crate::machine::restore::history::RecordOrigin;
use crate::machine::restore::receipt::{ClusterRecord, JournalRecord, Receipt};
use crate::machine::restore::{PendingHtlc, RestoreGap, Takeover};
use crate::types::{LogTimeMs, NodePubkey, PaymentHash};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The merged receipt of each payment hash.
pub(super) const RECEIPTS: Map = Map::new("receipts");

/// How far before the backup the journals are read. A link journals the HTLC of a hold invoice before it proposes it.
pub const OVERLAP_MS: LogTimeMs = 600_000;

/// What the journals add to a backup. Records can be added in any order, and more than once.
pub struct RecoveredBooks {
    pub(super) scratch: ScratchDatabase,
    pub(super) backup: RecordOrigin,
    /// Every front node that the backup or a later record names, with its alias.
    pub(super) front_nodes: BTreeMap<NodePubkey, String>,
    /// The front nodes that were read or have a gap, with the cursors of their journals.
    pub(super) cursors: BTreeMap<NodePubkey, Vec<Vec<u8>>>,
    pub(super) gaps: Vec<RestoreGap>,
    pub(super) conflicts: BTreeSet<PaymentHash>,
    pub(super) latest_ms: LogTimeMs,
    /// The highest index, sequence number or generation in any record.
    pub(super) highest_number: u64,
    /// The highest `unraised_settle_index` in the receipts of the backup's own generation.
    pub(super) highest_settle_index: u64,
    /// Whether another restore with gaps has run since the backup.
    pub(super) follows_gaps: bool,
    /// What the restore found at the proxies. Without it, the new cluster has no fence token.
    pub takeover: Option<Takeover>,
    /// Whether the cluster still writes to the journals, so that one may be ahead of another.
    pub is_cluster_running: bool,
    /// Whether the backup's generation has had another history.
    pub branches: Branches,
    /// The pending HTLCs that are all that a proxy's downtime may hide.
    pub unexplained: BTreeMap<NodePubkey, Vec<PendingHtlc>>,
    /// Whether the state may lack internal payments, which have no receipts. The caller clears it after a complete replay.
    pub may_lack_internal: bool,
    /// Whether a later generation has refused all earlier invoices.
    pub(super) follows_voiding: bool,
    backup_calendar: Calendar,
    /// The latest calendar that continues the backup's, with its origin.
    calendar: (RecordOrigin, Calendar),
}

impl RecoveredBooks {
    /// Starts with the state of a backup. The receipts are kept in a temporary file in `dir`, or else in memory.
    ///
    /// # Errors
    /// The file cannot be created.
    pub fn new(backup: &State, dir: Option<&Path>) -> Result<Self, RestoreError> {
        Ok(Self::after(LogReplay::new(backup, dir, ReplayLimit::NONE)?, backup))
    }

    /// Starts with the state that a replay has reached, which then takes the place of the backup.
    #[must_use]
    pub fn after(replay: LogReplay, backup: &State) -> Self {
        let ClusterRecord { origin, front_nodes, .. } = backup.cluster_record();
        let last_sequence = backup.receiving.event_sequence().max(backup.payment_sequence());
        Self {
            scratch: replay.scratch,
            takeover: None,
            is_cluster_running: false,
            may_lack_internal: backup.receiving.may_have_paid_internally(),
            backup: origin,
            front_nodes,
            cursors: BTreeMap::new(),
            gaps: Vec::new(),
            conflicts: BTreeSet::new(),
            latest_ms: origin.time_ms,
            highest_number: backup.receiving.last_numbers().into_iter().fold(last_sequence, u64::max),
            highest_settle_index: 0,
            follows_gaps: false,
            branches: Branches::default(),
            unexplained: BTreeMap::new(),
            follows_voiding: false,
            backup_calendar: backup.cluster.calendar().clone(),
            calendar: (origin, backup.cluster.calendar().clone()),
        }
    }

    /// Returns the log time from which the journals must be read.
    #[must_use]
    pub fn since_ms(&self) -> LogTimeMs {
        self.backup.time_ms.saturating_sub(OVERLAP_MS)
    }

    /// Returns whether a later generation wrote this cursor. Its clock may have been behind the backup's, so the whole
    /// journal must be read.
    #[must_use]
    pub fn is_of_later_generation(&self, cursor: &[u8]) -> bool {
        cursor
            .first_chunk()
            .is_some_and(|generation| u64::from_be_bytes(*generation) > self.backup.generation)
    }

    /// Returns the corrections of the dates, including those that followed the backup.
    #[must_use]
    pub fn calendar(&self) -> &Calendar {
        &self.calendar.1
    }

    /// Returns whether the backup or a later record names this front node.
    #[must_use]
    pub fn has_front_node(&self, node: &NodePubkey) -> bool {
        self.front_nodes.contains_key(node)
    }

    /// Records the result of reading a front node's journals. A node that is never reported gets a gap.
    pub fn finish_node(&mut self, node: NodePubkey, cursors: Vec<Vec<u8>>, gaps: Vec<RestoreGap>) {
        self.cursors.insert(node, cursors);
        self.gaps.extend(gaps);
    }

    /// Adds an authenticated record.
    ///
    /// # Errors
    /// The temporary file cannot be written.
    pub fn add(&mut self, record: JournalRecord) -> Result<(), RestoreError> {
        let origin = record.origin();
        self.latest_ms = self.latest_ms.max(origin.time_ms);
        self.highest_number = self.highest_number.max(origin.generation);
        match record {
            JournalRecord::Receipt(receipt) if origin.follows(self.backup) || !receipt.offered.is_empty() => {
                return self.add_receipt(*receipt);
            }
            JournalRecord::Cluster(cluster) if origin.follows(self.backup) => {
                self.front_nodes.extend(cluster.front_nodes);
                self.follows_gaps |= cluster.has_gaps && origin.generation != self.backup.generation;
            }
            JournalRecord::Calendar(_, calendar)
                if origin > self.calendar.0 && calendar.continues(&self.backup_calendar) =>
            {
                self.calendar = (origin, calendar);
            }
            JournalRecord::Voided(_) => self.follows_voiding |= origin.generation > self.backup.generation,
            JournalRecord::PaysInternally(_) => self.may_lack_internal |= origin.follows(self.backup),
            JournalRecord::Receipt(_) | JournalRecord::Cluster(_) | JournalRecord::Calendar(..) => {}
        }
        Ok(())
    }

    fn add_receipt(&mut self, mut receipt: Receipt) -> Result<(), RestoreError> {
        let Invoice { hash, add_index, decision_index, settle_index, .. } = receipt.invoice;
        let numbers = receipt.events.keys().copied().chain([add_index, decision_index, settle_index]);
        self.highest_number = numbers.fold(self.highest_number, u64::max);
        if receipt.origin.generation == self.backup.generation {
            self.highest_settle_index = self.highest_settle_index.max(receipt.unraised_settle_index);
        }
        if let Some(mut other) = self.scratch.get::<Receipt>(RECEIPTS, &hash.0)? {
            if precedence(&other) > precedence(&receipt) {
                std::mem::swap(&mut other, &mut receipt);
            }
            if other.invoice.state.is_decided() && !other.invoice.is_same_payment(&receipt.invoice) {
                self.conflicts.insert(hash);
            }
            receipt.events.extend(other.events);
            receipt.offered.extend(other.offered);
        }
        self.scratch.put(RECEIPTS, &hash.0, &receipt)
    }
}

/// A settle decision outranks every version without one, even a later version from a restore that lacked it.
fn precedence(receipt: &Receipt) -> (bool, bool, RecordOrigin) {
    let state = receipt.invoice.state;
    (state.is_decided(), matches!(state, InvoiceState::Settled | InvoiceState::Partial), receipt.origin)
}
