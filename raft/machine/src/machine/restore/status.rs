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
//! journals: see [`super::receipt`].

use super::Restore;
use crate::machine::model::LogPosition;
use crate::types::{CircuitKey, LogTimeMs, NodePubkey, PaymentHash};
use serde::{Deserialize, Serialize};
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

impl Restore {
    /// Returns the status of the restore, if this cluster was restored from a backup.
    #[must_use]
    pub fn restored(&self) -> Option<&RestoreStatus> {
        self.status.as_ref()
    }

    /// Returns whether HTLCs are still undetermined after a restore.
    #[must_use]
    pub fn is_reconciling(&self) -> bool {
        self.status.as_ref().is_some_and(|restored| !restored.in_doubt.is_empty())
    }

    /// Returns whether LND may still replay HTLCs that arrived after the backup.
    pub(crate) fn may_parts_follow(&self) -> bool {
        self.status.as_ref().is_some_and(|restored| !restored.closed)
    }
}
