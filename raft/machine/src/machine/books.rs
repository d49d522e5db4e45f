//! What remains of finished payments: the archive, its retention, the ledger, and the disk space that they take.
//!
//! * `archiving`: moves finished invoices and old events to the archive. `unpaid`: does that for invoices without an HTLC.
//! * `pruning`: retention. [`ledger`]: the amounts of all payments, which retention keeps.
//! * [`disk_space`]: the reserve of disk space.

mod archiving;
pub mod disk_space;
pub mod ledger;
mod pruning;
mod unpaid;

use super::applications::Applications;
use super::cluster::Cluster;
use super::model::archive::ArchiveTip;
use super::model::{InvoiceState, Now, Step};
use super::receiving::Receiving;
use super::receiving::index::RecordHandler;
use super::restore::Restore;
use crate::machine::level::Rules;
use crate::types::LogTimeMs;
use disk_space::DiskSpace;
use ledger::Ledger;
use pruning::PruningProgress;
use std::collections::BTreeMap;
use unpaid::UnpaidIndex;

/// The data of this topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Books {
    pub(crate) archive: ArchiveTip,
    /// The number of finished invoices in the archive, by state. Pruned invoices are not counted.
    pub(crate) archived_counts: BTreeMap<InvoiceState, u64>,
    pub(crate) unpaid: UnpaidIndex,
    pub(crate) keep_finished_ms: Option<LogTimeMs>,
    pub(crate) pruning: PruningProgress,
    /// The number of records at the end of the archive that retention would only move.
    pub(crate) lasting_tail: u64,
    pub(crate) ledger: Ledger,
    pub(crate) disk_space: DiskSpace,
}

impl Books {
    /// Returns the range and rolling hash of the archived records.
    #[must_use]
    pub fn archive_tip(&self) -> &ArchiveTip {
        &self.archive
    }

    /// Returns how long finished invoices are kept. `None` means forever.
    #[must_use]
    pub fn keep_finished_ms(&self) -> Option<LogTimeMs> {
        self.keep_finished_ms
    }

    /// Returns the number that the entry's next archive record gets.
    pub(crate) fn next_record(&self, step: &Step) -> u64 {
        self.archive.next.saturating_add(step.archived.len() as u64)
    }
}

/// Moves records between memory and the archive, and prunes the archive.
pub(crate) struct ArchiveHandler<'a> {
    pub(crate) rules: &'a Rules,
    pub(crate) now: Now,
    pub(crate) cluster: &'a Cluster,
    pub(crate) applications: &'a mut Applications,
    pub(crate) restore: &'a mut Restore,
    pub(crate) receiving: &'a mut Receiving,
    pub(crate) books: &'a mut Books,
    pub(crate) step: &'a mut Step,
}

impl ArchiveHandler<'_> {
    fn edit(&mut self) -> RecordHandler<'_> {
        self.receiving.edit(&self.cluster.settings)
    }
}
