//! The reserve of disk space, from feature level 13 on.
//!
//! The leader records the *headroom* that a quorum of the replicas has: the space that is left once everything accepted
//! so far has finished. As it falls, the cluster passes through the [`DiskStage`]s. Between two measurements, each entry
//! reduces the headroom by an estimate of what it stores.
//!
//! `apply` refuses nothing because of the disk. Proposers call [`Books::disk_refusal`] first, so that refused work adds
//! nothing to the Raft log.

use super::Books;
use crate::machine::model::archive::{ArchiveRecord, NewRecord};
use crate::machine::model::reply::Reply;
use crate::machine::model::{Invoice, InvoiceState};
use crate::types::ApplicationId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The disk space of an event, which is archived twice if it has an owner.
pub(crate) const EVENT_BYTES: u64 = 200;
/// The encoded size of an invoice without its texts.
const INVOICE_FIELD_BYTES: usize = 160;
/// The least and the most disk space that the final record of a stored invoice takes.
pub(crate) const FINAL_RECORD_BYTES: (u64, u64) = (1_500, 16_000);
/// Retention can append a record again, but only one that is older than this.
const RECENT_MS: u64 = 3_600_000;

/// An operation on the disk space. This is a stored format: only append new variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskSpaceCommand {
    /// Records the headroom that a quorum of the replicas has. Proposed by the leader.
    Measured(Headroom),
}

/// The disk space that a replica has for new work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Headroom {
    /// The space that is left once all accepted work has finished.
    pub bytes: u64,
    /// The part of that space that the replica keeps for itself.
    pub reserve_bytes: u64,
}

/// What the cluster refuses for lack of disk space. Each stage includes the previous ones. This is a stored format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DiskStage {
    /// Nothing is refused.
    #[default]
    Normal,
    /// An application may add only as much as it leaves for the others.
    Shares,
    /// Stored invoices, offers and outgoing payments are refused.
    NoRecords,
    /// New incoming payments and stateless invoices are refused.
    NoPayments,
}

/// A kind of work that the cluster can refuse.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewWork {
    /// A stored invoice, an offer or an outgoing payment.
    Record,
    /// An incoming payment, or the creation or cancellation of a stateless invoice that has none.
    IncomingPayment,
}

/// The reason why new work is refused. The text is meant for applications.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiskRefusal {
    /// The cluster refuses this work for everybody.
    #[error(
        "the cluster is low on disk space and only finishes what it has accepted: retry after its operator has added \
         disk space"
    )]
    Reserve,
    /// The application has added more than it would leave for the others.
    #[error(
        "the cluster is low on disk space, and this application has used its share: retry after the cluster's \
         operator has added disk space"
    )]
    Share,
}

/// Estimates the disk space of an archive record with its index entries. The pages of a B-tree are half full.
#[must_use]
pub fn stored_bytes(encoded_bytes: usize) -> u64 {
    u64::try_from(encoded_bytes).unwrap_or(u64::MAX).saturating_mul(2).saturating_add(300)
}

fn final_record_bytes(invoice: &Invoice) -> u64 {
    let texts = invoice.payment_request.len().saturating_add(invoice.description.len());
    stored_bytes(texts.saturating_add(INVOICE_FIELD_BYTES)).saturating_add(EVENT_BYTES)
}

impl Headroom {
    /// Returns the headroom below which a stage begins.
    #[must_use]
    pub fn threshold(self, stage: DiskStage) -> u64 {
        match stage {
            DiskStage::Normal => u64::MAX,
            DiskStage::Shares => self.reserve_bytes.saturating_mul(5),
            DiskStage::NoRecords => self.reserve_bytes.saturating_mul(2),
            DiskStage::NoPayments => self.reserve_bytes,
        }
    }

    /// Returns the stage that follows `current`. A stage ends a quarter of the reserve above its threshold, so that it
    /// does not flap.
    #[must_use]
    pub fn stage_after(self, current: DiskStage) -> DiskStage {
        let applies = |stage: &DiskStage| {
            let margin = if *stage <= current { self.reserve_bytes / 4 } else { 0 };
            self.bytes < self.threshold(*stage).saturating_add(margin)
        };
        [DiskStage::NoPayments, DiskStage::NoRecords, DiskStage::Shares]
            .into_iter()
            .find(applies)
            .unwrap_or_default()
    }
}

/// The snapshot section of the disk space.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DiskSpace {
    pub(crate) stage: DiskStage,
    /// The last measurement, less what was added since. Unused in the normal stage.
    pub(crate) headroom: Headroom,
    /// What each application has added since the normal stage ended.
    pub(crate) added: BTreeMap<ApplicationId, u64>,
    /// The disk space of the final records that the unfinished stored invoices will need.
    pub(crate) owed_bytes: u64,
}

impl DiskSpace {
    fn measure(&mut self, headroom: Headroom) {
        self.stage = headroom.stage_after(self.stage);
        self.headroom = if self.stage == DiskStage::Normal { Headroom::default() } else { headroom };
        // The applications are charged with no more than is really missing. Space that retention has freed, or that
        // was added to the volume, is therefore credited to them.
        let missing = u128::from(headroom.threshold(DiskStage::Shares).saturating_sub(headroom.bytes));
        let charged: u128 = self.added.values().copied().map(u128::from).sum();
        if charged > missing {
            self.added.retain(|_, bytes| {
                let scaled = u128::from(*bytes).saturating_mul(missing).checked_div(charged).unwrap_or(0);
                *bytes = u64::try_from(scaled).unwrap_or(u64::MAX);
                *bytes > 0
            });
        }
    }

    pub(crate) fn charge(&mut self, owner: Option<ApplicationId>, bytes: u64) {
        if self.stage == DiskStage::Normal {
            return;
        }
        self.headroom.bytes = self.headroom.bytes.saturating_sub(bytes);
        self.stage = self.stage.max(self.headroom.stage_after(self.stage));
        if let Some(owner) = owner {
            let added = self.added.entry(owner).or_default();
            *added = added.saturating_add(bytes);
        }
    }

    /// Accounts for a record. A stored invoice pays for its final record when it is created.
    pub(crate) fn note_record(&mut self, new: &NewRecord, now_ms: u64) {
        let bytes = stored_bytes(new.bytes.len());
        let is_recent = |time_ms: u64| now_ms.saturating_sub(time_ms) < RECENT_MS;
        match &new.record {
            ArchiveRecord::Invoice(archived) => {
                let (invoice, owed) = (&archived.invoice, final_record_bytes(&archived.invoice));
                if invoice.state == InvoiceState::Open && is_recent(invoice.created_at_ms) {
                    self.owed_bytes = self.owed_bytes.saturating_add(owed);
                    self.charge(invoice.owner(), bytes.saturating_add(owed));
                } else if invoice.state != InvoiceState::Open && is_recent(invoice.finalized_at_ms) {
                    let prepaid = if invoice.payment_request.is_empty() { 0 } else { owed };
                    self.owed_bytes = self.owed_bytes.saturating_sub(prepaid);
                    self.charge(invoice.owner(), bytes.saturating_sub(prepaid));
                }
            }
            // Retention removes the order from a payment that it appends again.
            ArchiveRecord::Payment(payment) | ArchiveRecord::RefusedPayment(payment)
                if payment.order != Default::default() || payment.partial_msat.is_some() =>
            {
                self.charge(payment.owner(), bytes);
            }
            _ => {}
        }
    }
}

impl Books {
    pub(crate) fn execute_disk_space(&mut self, command: &DiskSpaceCommand) -> Reply {
        match command {
            DiskSpaceCommand::Measured(headroom) => self.disk_space.measure(*headroom),
        }
        Reply::Done
    }

    /// Returns what the cluster refuses for lack of disk space.
    #[must_use]
    pub fn disk_stage(&self) -> DiskStage {
        self.disk_space.stage
    }

    /// Estimates the disk space that the unfinished invoices will take when they are paid, canceled or expired.
    #[must_use]
    pub fn disk_owed_bytes(&self) -> u64 {
        // Invoices from before feature level 13 are not counted individually.
        self.disk_space.owed_bytes.max(self.resting_count().saturating_mul(FINAL_RECORD_BYTES.0))
    }

    /// Returns whether a measurement differs enough from the state to be worth an entry.
    #[must_use]
    pub fn is_disk_measurement_due(&self, measured: Headroom) -> bool {
        let DiskSpace { stage, headroom, .. } = self.disk_space;
        let has_moved = measured.reserve_bytes != headroom.reserve_bytes
            || measured.bytes.abs_diff(headroom.bytes) > measured.reserve_bytes / 16;
        measured.stage_after(stage) != stage || (stage != DiskStage::Normal && has_moved)
    }

    /// Returns the reason, if any, why new work for this owner must not be proposed. The operator's own records have no
    /// owner, and no share.
    #[must_use]
    pub fn disk_refusal(&self, work: NewWork, owner: Option<ApplicationId>) -> Option<DiskRefusal> {
        let DiskSpace { stage, headroom, added, .. } = &self.disk_space;
        let refused_from = match work {
            NewWork::Record => DiskStage::NoRecords,
            NewWork::IncomingPayment => DiskStage::NoPayments,
        };
        if *stage >= refused_from {
            return Some(DiskRefusal::Reserve);
        }
        let left = headroom.bytes.saturating_sub(headroom.threshold(refused_from));
        (*added.get(&owner?)? > left).then_some(DiskRefusal::Share)
    }
}
