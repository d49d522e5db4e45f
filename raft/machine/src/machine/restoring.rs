//! Reconciliation with LND after the state was restored from a backup. `receiving::reconciliation` has the rules.
//!
//! The original cluster may have made settle or fail decisions after the backup was taken, so a restored cluster checks
//! with LND first. Every HTLC without a final resolution in the backup is *undetermined* until LND reports its outcome or
//! replays it on a new stream. LND also replays HTLCs that were resolved long ago, but links only propose those that
//! the channel still lists, so a proposed replay shows that the HTLC is unresolved.
//!
//! While an HTLC of a set is undetermined (below feature level 4: while any HTLC is), the set is not decided, and no
//! timeout, block deadline or channel close fails it. LND fails an HTLC back on its own before it expires. LND may also
//! list an HTLC and never replay it. That blocks only the HTLC's own set, and at most until its expiry.
//!
//! If LND settled an HTLC that is undecided in the backup, the original cluster must have decided to settle. The rest
//! of the set is then settled too, including HTLCs that arrived after the backup. From feature level 4 on, this also
//! applies if LND replayed the HTLC first: LND had sent the preimage, but its peer had not signed yet.
//!
//! LND can only look up resolutions by circuit key, so payments that started after the backup come from the proxies'
//! journals: see [`super::recovery`].

use super::apply::ApplyEffects;
use super::archive::{ArchiveLookup, ArchiveUnreadable, NewRecord};
use super::level;
use super::model::{EventKind, Htlc, Invoice, InvoiceState, Verdict};
use super::state::{LogPosition, State};
use super::stores::ReplicaStoreRegistry;
use crate::invariants::precondition;
use crate::types::{CircuitKey, LogTimeMs, NodePubkey, PaymentHash};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;

/// The progress and findings of the reconciliation after a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreStatus {
    /// The last entry in the backup.
    pub at: LogPosition,
    /// Log time of the backup.
    pub time_ms: LogTimeMs,
    /// The number of HTLCs that were undetermined at the time of the restore.
    pub asked: u64,
    /// HTLCs still undetermined.
    pub in_doubt: BTreeSet<CircuitKey>,
    /// The differences between LND's reports and the backup.
    pub differences: Vec<BackupDifference>,
    /// The HTLCs that were still undetermined when an operator stopped the wait.
    pub given_up: BTreeSet<CircuitKey>,
    /// The invoices whose settle decision was inferred from LND's reports.
    pub proved: BTreeSet<PaymentHash>,
    /// The front nodes that have had no session since the restore. They may hold HTLCs that arrived after the backup.
    pub unheard: BTreeSet<NodePubkey>,
    /// Whether the wait for undetermined HTLCs is over, because none are left or an operator stopped it.
    pub ended: bool,
    /// The log time by which the last front node to connect is assumed to have replayed all its HTLCs.
    pub closes_at_ms: LogTimeMs,
    /// Whether the reconciliation is complete: every front node has connected and `closes_at_ms` has passed.
    pub closed: bool,
}

/// An HTLC whose outcome in LND differs from its state in the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupDifference {
    /// The HTLC.
    pub key: CircuitKey,
    /// The payment hash of the invoice that the HTLC paid or tried to pay.
    pub hash: PaymentHash,
    /// The kind of difference.
    pub kind: DifferenceKind,
}

/// The way in which an HTLC's outcome in LND differs from the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DifferenceKind {
    /// Undecided in the backup, but settled in LND. The settle decision was made after the backup and is recorded
    /// again.
    SettledSince,
    /// Undecided in the backup, but failed in LND.
    FailedSince,
    /// Decided to settle in the backup, but failed in LND. The funds were not received.
    LostSince,
    /// Failed in the backup, but settled in LND.
    SettledAgainstVerdict,
}

impl State {
    /// Returns the status of the restore, if this cluster was restored from a backup.
    #[must_use]
    pub fn restored(&self) -> Option<&RestoreStatus> {
        self.extended.restored.as_ref()
    }

    /// Returns whether HTLCs are still undetermined after a restore.
    #[must_use]
    pub fn is_reconciling(&self) -> bool {
        self.extended.is_reconciling()
    }

    /// Returns the on-chain HTLCs that were rejected after the restore and have no final resolution yet. The original
    /// cluster may have decided to settle them, which this cluster cannot know.
    pub fn refused_on_chain_since_restoration(&self) -> impl Iterator<Item = &Htlc> {
        let restored_at = self.extended.restored.as_ref().map(|restored| restored.at.index);
        let unresolved = restored_at.map(|at| self.index.unresolved.iter().map(move |key| (at, key)));
        unresolved.into_iter().flatten().filter_map(|(at, key)| {
            let refused = |htlc: &&Htlc| {
                matches!(htlc.verdict, Some(Verdict::Fail(_))) && htlc.on_chain && htlc.decided_at_index > at
            };
            self.core.htlcs.get(key).filter(refused)
        })
    }

    /// Turns a backup's state into the initial state of a new cluster: clears the link owners and members, and marks
    /// every HTLC without a final resolution as undetermined.
    pub fn begin_anew(&mut self) {
        // Forget channel verification: a channel verified after the backup would look unverified and fail its HTLCs.
        self.holds.channels.clear();
        for front in self.core.front_nodes.values_mut() {
            front.assigned = None;
            front.session = None;
        }
        self.extended.level = self.extended.level.max(level::ARCHIVE);
        self.extended.stores = ReplicaStoreRegistry::default();
        (self.member_slots, self.wanted) = Default::default();
        // The new replicas reuse the ids, and may run elsewhere.
        self.definition.zones.clear();
        let unresolved = self.index.unresolved.iter().copied();
        let in_doubt: BTreeSet<_> = unresolved.filter(|key| self.sets().may_hear_of(key)).collect();
        let unheard = self.front_nodes().map(|front| front.node).collect();
        let asked = u64::try_from(in_doubt.len()).unwrap_or(u64::MAX);
        let (at, time_ms) = (self.core.applied, self.core.time_ms);
        // An earlier restore may have inferred a decision, and still have been waiting for the other parts.
        let lacks_parts = |invoice: &&Invoice| {
            invoice.state == InvoiceState::Settling
                && invoice.set.as_ref().is_some_and(|set| set.sum_msat < set.total_msat)
        };
        let waiting =
            self.extended.restored.take().filter(|former| !former.closed).map(|former| former.proved);
        let incomplete = self.decided_from(1).filter(lacks_parts).map(|invoice| invoice.hash);
        let proved = incomplete.chain(waiting.into_iter().flatten()).collect();
        self.extended.restored =
            Some(RestoreStatus { at, time_ms, asked, in_doubt, proved, unheard, ..RestoreStatus::default() });
        // Change the hash so that this state is never mistaken for that of the original cluster.
        let mut hasher = Sha256::new_with_prefix(b"restored");
        hasher.update(self.core.chain_hash);
        self.core.chain_hash = hasher.finalize().into();
        self.rebuild_index();
    }

    /// Cancels the in-memory open invoices that have no HTLCs, emits a `Voided` event for each, and returns their
    /// number. They may have been paid after the backup and could otherwise be paid twice. Call this after
    /// [`Self::begin_anew`], and use [`Self::void_resting`] for archived unpaid invoices.
    pub fn void_open(&mut self) -> u64 {
        let unpaid = self.core.invoices.values();
        let unpaid = unpaid.filter(|invoice| invoice.state == InvoiceState::Open && invoice.set.is_none());
        let open: Vec<_> = unpaid.map(|invoice| invoice.hash).collect();
        self.void(&mut ApplyEffects::default(), &open);
        u64::try_from(open.len()).unwrap_or(u64::MAX)
    }

    /// Cancels one batch of archived unpaid invoices, like [`Self::void_open`]. Batching bounds the memory use. Returns
    /// the records to append to the archive before the next call, or an empty list when no invoices are left.
    ///
    /// # Errors
    /// Fails if the invoices cannot be read from the archive.
    pub fn void_resting(&mut self, archive: &dyn ArchiveLookup) -> Result<Vec<NewRecord>, ArchiveUnreadable> {
        let unpaid = self.unpaid.first_resting((LogTimeMs::MAX, 0), archive)?;
        if unpaid.is_empty() {
            return Ok(Vec::new());
        }
        let hashes: Vec<_> = unpaid.iter().map(|invoice| invoice.hash).collect();
        let mut step = ApplyEffects::default();
        unpaid.into_iter().for_each(|invoice| self.archiving(&mut step).wake(invoice));
        self.void(&mut step, &hashes);
        self.archiving(&mut step).archive_finished();
        Ok(step.archived)
    }

    fn void(&mut self, step: &mut ApplyEffects, open: &[PaymentHash]) {
        precondition!(self.extended.restored.is_some(), "only a restore voids invoices");
        if open.is_empty() {
            return;
        }
        // Raise the feature level, because older versions cannot decode the `Voided` event.
        self.extended.level = self.extended.level.max(level::VOIDED);
        let time_ms = self.core.time_ms;
        for hash in open {
            if self.recovery.is_left_to_fenced(*hash)
                || self.extended.internal.is_reserved(hash)
                || self.recovery.may_have_been_accepted(&self.core, hash)
            {
                continue;
            }
            self.records().change_invoice(hash, |invoice| {
                invoice.state = InvoiceState::Canceled;
                invoice.finalized_at_ms = time_ms;
            });
            self.receiving(step).emit(*hash, EventKind::Voided);
        }
        let mut hasher = Sha256::new_with_prefix(b"voided");
        hasher.update(self.core.chain_hash);
        self.core.chain_hash = hasher.finalize().into();
    }
}
