//! What a restored cluster remembers about the clusters before it, from feature level 12 on.
//!
//! Each restore starts a *generation*. Its indexes and sequence numbers start above those of every earlier generation,
//! and its stateless invoices carry its [`RestoreMark`].
//!
//! * `install` puts the invoices from the journals into a backup's state, before the new cluster starts.
//! * `earlier_invoices` has the rules for HTLCs that pay an invoice of an earlier generation.
//! * `coverage` has what is known about each front node, and the invariant. `tls_issuers` says which keys are current.
//! * `lineage` has what the proxies' fences and journals need. `late_receipts` adds receipts to a running cluster.

mod coverage;
mod earlier_invoices;
mod install;
mod late_receipts;
mod lineage;
mod tls_issuers;

pub(super) use earlier_invoices::Admission;
pub use install::InvoiceNumbers;
pub use lineage::FenceToken;
pub(super) use lineage::Lineage;
pub use lineage::Takeover;
pub(super) use tls_issuers::IssuerHistory;
pub use tls_issuers::TlsIssuers;

use super::apply::ApplyEffects;
use super::front_nodes::FrontNodeView;
use super::level;
use super::model::InvoiceTerms;
use super::receipt::Receipt;
use super::reply::{Reply, invalid};
use super::state::{State, StateSinceLevel1, StateSinceLevel2};
use crate::types::{BlockHeight, CircuitKey, LogTimeMs, NodePubkey, PaymentHash, PaymentSecret};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU8;
use std::ops::Range;

/// A generation's numbers start at the time of its restore multiplied by this, which no cluster can outrun. They have
/// 15 digits until 2093, so spreadsheets keep them exact.
pub const NUMBERS_PER_MS: u64 = 256;

/// The maximum number of pending HTLCs in one entry. Keeps an entry below the log store's 7 KB limit.
pub const PENDING_PER_ENTRY_MAX: usize = 100;

/// The snapshot section of a restored cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Recovery {
    /// The restores that led to this state, oldest first.
    generations: Vec<Generation>,
    /// The invoices from before this generation accept no new payment. 0 if all do.
    voided_before: u64,
    gaps: Vec<RestoreGap>,
    are_gaps_accepted: bool,
    /// The gaps that were accepted before the latest restore.
    earlier_gaps: Vec<RestoreGap>,
    /// The front nodes that no replica has checked since the restore, with the cursors of their journals at that time.
    unchecked: BTreeMap<NodePubkey, Vec<Vec<u8>>>,
    /// The HTLCs that an earlier generation may have accepted and that LND has not replayed yet, with their expiries.
    pending: BTreeMap<PaymentHash, BTreeMap<CircuitKey, BlockHeight>>,
    /// The hold invoices that exist only for the sake of such HTLCs.
    revived: BTreeSet<PaymentHash>,
    /// The lowest block height in the backup.
    backup_height: BlockHeight,
    /// The sequence number of the last event that was pruned since the first restore.
    last_pruned_event: u64,
    /// The time until which LND may replay HTLCs of a channel that was closing at a node with a gap.
    closes_until_ms: LogTimeMs,
    /// Snapshots store this and the following fields in their extension.
    #[serde(skip)]
    pub(super) lineage: Lineage,
    /// The payments with an HTLC that was pending after a proxy's downtime, and that no record explains. An earlier
    /// generation may have settled it, so no other HTLC may pay the invoice.
    #[serde(skip)]
    pub(super) unexplained: BTreeSet<PaymentHash>,
    #[serde(skip)]
    pub(super) issuers: IssuerHistory,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Generation {
    /// All numbers of this generation are higher.
    base: u64,
    mark: RestoreMark,
    /// The sequence number of the last event in the backup.
    backup_event: u64,
    /// The sequence number of the last event in the backup or the journals.
    recovered_event: u64,
    /// The log time of the backup.
    backup_ms: LogTimeMs,
}

/// The 23 random bits that identify a generation in the payment secrets of its stateless invoices.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreMark {
    /// The value of [`InvoiceTerms::restore_epoch`], which is below 128, and 0 in a cluster that was never restored.
    pub key_epoch: NonZeroU8,
    /// The first bytes of the payment secret.
    pub prefix: [u8; 2],
}

impl RestoreMark {
    fn is_on(self, terms: &InvoiceTerms, secret: &PaymentSecret) -> bool {
        terms.restore_epoch() == self.key_epoch.get() && secret.0.starts_with(&self.prefix)
    }
}

/// A period for which a restore may lack payments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreGap {
    /// The front node, or `None` if it is unknown.
    pub node: Option<NodePubkey>,
    /// The front node's alias.
    pub alias: String,
    /// The start of the period.
    pub from_ms: LogTimeMs,
    /// The end of the period.
    pub to_ms: LogTimeMs,
    /// The cause, for operators.
    pub cause: String,
}

/// The cause of the gap of a cluster with internal payments whose Raft log was not replayed to its end. It is stored, and
/// identifies that gap.
pub const MAY_LACK_INTERNAL: &str = "internal payments may be missing, because only a whole copy of the Raft log has them: \
                                     check the applications' payments to each other by hand";

impl RestoreGap {
    /// Returns whether this node may have accepted or settled HTLCs without a record.
    fn is_at(&self, node: &NodePubkey) -> bool {
        self.node.is_none_or(|known| known == *node) && self.cause != MAY_LACK_INTERNAL
    }
}

/// An incoming HTLC that a front node lists as pending.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingHtlc {
    /// The incoming channel.
    pub chan_id: u64,
    /// The index of the HTLC in that channel.
    pub htlc_id: u64,
    /// The payment hash.
    pub hash: PaymentHash,
    /// The CLTV expiry.
    pub expiry: BlockHeight,
}

/// A step that completes a restore. Each is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryCommand {
    /// Records HTLCs that were pending when the cluster first reached a front node with a gap.
    NotePending {
        /// The front node.
        node: NodePubkey,
        /// The HTLCs, at most [`PENDING_PER_ENTRY_MAX`].
        htlcs: Vec<PendingHtlc>,
    },
    /// Lets a front node receive payments of earlier invoices.
    FinishCheck {
        /// The front node.
        node: NodePubkey,
        /// The current cursor of its journal, if it was read.
        cursor: Option<Vec<u8>>,
    },
    /// Lets subscribers resume across the gaps, at an operator's request.
    AcceptGaps,
    /// Records that a front node with a gap may have a channel whose close is unconfirmed. LND neither lists nor
    /// replays its HTLCs until the close confirms.
    NoteClosing {
        /// The front node.
        node: NodePubkey,
    },
    /// Records a payment or a cancellation of an earlier generation. Requires feature level 13.
    AddReceipt {
        /// The receipt.
        receipt: Box<Receipt>,
        /// Whether no other invoice has the receipt's indexes.
        are_numbers_free: bool,
    },
    /// Records that a journal was read after the restore. Requires feature level 13.
    FinishJournal {
        /// The front node.
        node: NodePubkey,
        /// The gaps that remain at that node.
        gaps: Vec<RestoreGap>,
    },
    /// Records that no fenced replica can settle these payments at a front node any more, and that the node's journal
    /// was read since. Requires feature level 13.
    FinishWithdrawal {
        /// The front node.
        node: NodePubkey,
        /// The payment hashes.
        hashes: Vec<PaymentHash>,
    },
    /// Records pending HTLCs that no record explains, so that only they can pay their invoices. Requires feature level 14.
    NoteUnexplained {
        /// The front node.
        node: NodePubkey,
        /// The HTLCs, at most [`PENDING_PER_ENTRY_MAX`].
        htlcs: Vec<PendingHtlc>,
    },
    /// Records the issuers of a replica's certificates. Requires feature level 14.
    NoteIssuers(TlsIssuers),
    /// Records that a recovery file was written, with the issuers of each replica in it. Requires feature level 14.
    NoteRecoveryFile(Vec<TlsIssuers>),
}

impl RecoveryCommand {
    /// Returns the feature level that introduced the command.
    pub(super) const fn level(&self) -> u16 {
        match self {
            Self::AddReceipt { .. } | Self::FinishJournal { .. } | Self::FinishWithdrawal { .. } => {
                level::LINEAGE
            }
            Self::NoteUnexplained { .. } | Self::NoteIssuers(_) | Self::NoteRecoveryFile(_) => {
                level::RESTORE_RECORDS
            }
            _ => level::RECOVERY,
        }
    }
}

impl Recovery {
    pub(super) fn is_empty(&self) -> bool {
        self.generations.is_empty()
    }

    pub(super) fn note_pruned_event(&mut self, sequence: u64) {
        if !self.is_empty() {
            self.last_pruned_event = sequence;
            let originals = &mut self.lineage.original_events;
            *originals = originals.split_off(&sequence.saturating_add(1));
        }
    }

    pub(super) fn generation(&self) -> u64 {
        self.generations.last().map_or(0, |generation| generation.base)
    }

    fn has_gap_at(&self, node: &NodePubkey) -> bool {
        self.gaps.iter().any(|gap| gap.is_at(node))
    }

    fn awaits_check(&self, node: &NodePubkey) -> bool {
        self.unchecked.contains_key(node)
    }

    fn has_journal_changed(&self, node: &NodePubkey, cursor: Option<&Vec<u8>>) -> bool {
        self.unchecked
            .get(node)
            .zip(cursor)
            .is_some_and(|(read, cursor)| !read.is_empty() && !read.contains(cursor))
    }

    fn finish_check(
        &mut self,
        core: &StateSinceLevel1,
        extended: &StateSinceLevel2,
        node: NodePubkey,
        cursor: Option<&Vec<u8>>,
    ) {
        let has_changed = self.has_journal_changed(&node, cursor);
        self.unchecked.remove(&node);
        if !has_changed {
            return;
        }
        self.gaps.push(RestoreGap {
            node: Some(node),
            alias: FrontNodeView::of(core, &extended.front_nodes)
                .front_node(&node)
                .map(|front| front.alias.clone())
                .unwrap_or_default(),
            from_ms: extended.restored.as_ref().map_or(0, |restored| restored.time_ms),
            to_ms: core.time_ms,
            cause: "the journal changed after the restore read it, so all earlier invoices are refused"
                .into(),
        });
        self.are_gaps_accepted = false;
        self.refuse_earlier_invoices();
    }
}

impl State {
    pub(super) fn execute_recovery(&mut self, step: &mut ApplyEffects, command: &RecoveryCommand) -> Reply {
        let Self { recovery, core, extended, .. } = self;
        match command {
            RecoveryCommand::NotePending { htlcs, .. } | RecoveryCommand::NoteUnexplained { htlcs, .. }
                if htlcs.len() > PENDING_PER_ENTRY_MAX =>
            {
                return invalid(format!("more than {PENDING_PER_ENTRY_MAX} in one entry"));
            }
            RecoveryCommand::NotePending { node, htlcs } if recovery.awaits_check(node) => {
                for htlc in htlcs {
                    let key = CircuitKey { node: *node, chan_id: htlc.chan_id, htlc_id: htlc.htlc_id };
                    recovery.expect_replay(core, htlc.hash, key, htlc.expiry);
                }
            }
            RecoveryCommand::NoteClosing { node } if recovery.awaits_check(node) => {
                recovery.await_closes(core.time_ms)
            }
            RecoveryCommand::NotePending { .. } | RecoveryCommand::NoteClosing { .. } => {}
            RecoveryCommand::FinishCheck { node, cursor } => {
                recovery.finish_check(core, extended, *node, cursor.as_ref())
            }
            RecoveryCommand::AcceptGaps if recovery.gaps.is_empty() => {
                return invalid("this cluster does not come from a restore with gaps");
            }
            RecoveryCommand::AcceptGaps => {
                recovery.are_gaps_accepted = true;
                if recovery.may_lack_payments() {
                    recovery.refuse_earlier_invoices();
                }
            }
            RecoveryCommand::AddReceipt { receipt, are_numbers_free } => {
                return self.add_late_receipt(step, receipt, *are_numbers_free);
            }
            RecoveryCommand::FinishJournal { node, gaps } => {
                recovery.finish_journal(node, gaps, core.time_ms)
            }
            RecoveryCommand::FinishWithdrawal { node, hashes } => {
                for hash in hashes {
                    recovery.lineage.unresolved.remove(&(*hash, *node));
                }
            }
            RecoveryCommand::NoteUnexplained { node, htlcs } => self.note_unexplained(*node, htlcs),
            RecoveryCommand::NoteIssuers(issuers) => return recovery.issuers.note(*issuers),
            RecoveryCommand::NoteRecoveryFile(replicas) => {
                return recovery.issuers.note_recovery_file(replicas);
            }
        }
        Reply::Done
    }

    /// Returns the number above which the latest restore continued all indexes and sequence numbers, or 0.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.recovery.generation()
    }

    /// Returns the lowest block height in the state that the latest restore started from.
    pub fn backup_height(&self) -> BlockHeight {
        self.recovery.backup_height
    }

    /// Returns the mark that new stateless invoices must carry.
    #[must_use]
    pub fn restore_mark(&self) -> Option<RestoreMark> {
        self.recovery.generations.last().map(|generation| generation.mark)
    }

    /// Returns the periods for which the restore may lack payments.
    #[must_use]
    pub fn restore_gaps(&self) -> &[RestoreGap] {
        &self.recovery.gaps
    }

    /// Returns the gaps of every restore that led to this state.
    pub fn all_restore_gaps(&self) -> impl Iterator<Item = &RestoreGap> {
        self.recovery.earlier_gaps.iter().chain(&self.recovery.gaps)
    }

    /// Returns the time from each generation's backup to its restore. It ends later if the clock was behind.
    pub fn restored_periods(&self) -> impl Iterator<Item = Range<LogTimeMs>> {
        self.recovery.generations.iter().map(|one| one.backup_ms..one.base / NUMBERS_PER_MS)
    }

    /// Returns the gaps of the restore, unless an operator has accepted them.
    #[must_use]
    pub fn unaccepted_gaps(&self) -> &[RestoreGap] {
        if self.recovery.are_gaps_accepted { &[] } else { &self.recovery.gaps }
    }

    /// Returns whether the restore may lack payments of this front node.
    #[must_use]
    pub fn has_gap_at(&self, node: &NodePubkey) -> bool {
        self.recovery.has_gap_at(node)
    }

    /// Returns whether this front node waits for [`RecoveryCommand::FinishCheck`].
    #[must_use]
    pub fn awaits_check(&self, node: &NodePubkey) -> bool {
        self.recovery.awaits_check(node)
    }

    /// Returns whether events were pruned between `after` and `next`, the first event that is kept after it. A restore
    /// also skips sequence numbers.
    #[must_use]
    pub fn are_events_pruned(&self, after: u64, next: u64) -> bool {
        let Recovery { generations, last_pruned_event, .. } = &self.recovery;
        next > after.saturating_add(1)
            && generations.first().is_none_or(|first| after < first.backup_event.max(*last_pruned_event))
    }

    /// Returns an upper bound for the number of events after a sequence number, which is exact within a generation.
    #[must_use]
    pub fn event_count_after(&self, after: u64) -> u64 {
        let skipped = |one: &Generation| one.base.saturating_sub(one.recovered_event.max(after));
        let numbers = self.core.last_event.saturating_sub(after);
        self.recovery.generations.iter().map(skipped).fold(numbers, u64::saturating_sub)
    }

    /// Returns whether an unchecked node's cursor has changed since the restore, so that another cluster may have
    /// received payments since then.
    #[must_use]
    pub fn has_journal_changed(&self, node: &NodePubkey, cursor: Option<&Vec<u8>>) -> bool {
        self.recovery.has_journal_changed(node, cursor)
    }

    /// Returns whether the check of a front node can still add a gap.
    #[must_use]
    pub fn may_find_gaps(&self) -> bool {
        self.recovery.unchecked.values().any(|read| !read.is_empty())
    }

    /// Makes every invoice of an earlier generation refuse new payments.
    pub fn refuse_earlier_invoices(&mut self) {
        self.recovery.refuse_earlier_invoices();
    }

    /// Returns whether the earlier invoices are refused for good, although the restore has no gap that says so.
    pub fn has_voided_earlier_invoices(&self) -> bool {
        let Recovery { voided_before, are_gaps_accepted, .. } = self.recovery;
        voided_before != 0 && voided_before == self.generation() && !are_gaps_accepted
    }

    /// Lets only these pending HTLCs pay their invoices.
    pub fn note_unexplained(&mut self, node: NodePubkey, htlcs: &[PendingHtlc]) {
        for htlc in htlcs {
            let key = CircuitKey { node, chan_id: htlc.chan_id, htlc_id: htlc.htlc_id };
            self.expect_replay(htlc.hash, key, htlc.expiry);
            self.recovery.unexplained.insert(htlc.hash);
            self.raise_feature_level(
                &mut ApplyEffects::default(),
                level::RESTORE_RECORDS.max(self.feature_level()),
            );
        }
    }

    /// Records that an earlier generation may have accepted this HTLC.
    pub fn expect_replay(&mut self, hash: PaymentHash, key: CircuitKey, expiry: BlockHeight) {
        self.recovery.expect_replay(&self.core, hash, key, expiry);
    }

    /// Returns the open hold invoices with an HTLC that an earlier generation may have accepted.
    pub fn holds_awaiting_replay(&self) -> impl Iterator<Item = &PaymentHash> {
        self.recovery.pending.keys().filter(|hash| self.recovery.is_earlier_open_hold(&self.core, hash))
    }
}
