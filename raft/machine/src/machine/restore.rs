//! What a cluster knows about the clusters before it, and about its own history.
//!
//! Each restore starts a *generation*. Its indexes and sequence numbers start above those of every earlier generation,
//! and its stateless invoices carry its [`RestoreMark`].
//!
//! * [`status`]: the HTLCs whose outcome the backup lacks. [`receipt`]: the journals' records, which supply later payments.
//! * `gaps`: the periods for which those may be missing. `admission`: whether an invoice from before the restore can be paid.
//! * `lineage`: what the proxies' fences and journals need. `tls_issuers`: which keys are current.
//! * [`history`]: the ids that tell this history from a rolled-back one. `command`: the steps that complete a restore.
//!
//! This topic changes no invoice or payment. `receiving` and `sending` each have a `reconciliation` that asks it, and
//! `spanning::restore` has the steps that change several topics.

mod admission;
mod command;
mod gaps;
pub mod history;
pub(crate) mod lineage;
pub mod receipt;
pub mod status;
mod tls_issuers;

pub(crate) use admission::{Admission, EarlierHtlc};
pub use command::{PENDING_PER_ENTRY_MAX, PendingHtlc, RecoveryCommand};
pub use gaps::{MAY_LACK_INTERNAL, RestoreGap};
pub use lineage::{FenceToken, Takeover};
pub use tls_issuers::TlsIssuers;

use super::model::InvoiceTerms;
use crate::types::{BlockHeight, CircuitKey, LogTimeMs, NodePubkey, PaymentHash, PaymentSecret};
use history::TermIds;
use lineage::Lineage;
use serde::{Deserialize, Serialize};
use status::RestoreStatus;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU8;
use std::ops::Range;
use tls_issuers::IssuerHistory;

/// A generation's numbers start at the time of its restore multiplied by this, which no cluster can outrun. They have
/// 15 digits until 2093, so spreadsheets keep them exact.
pub const NUMBERS_PER_MS: u64 = 256;

/// The data of this topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restore {
    pub(crate) status: Option<RestoreStatus>,
    pub(crate) term_ids: TermIds,
    /// The restores that led to this state, oldest first.
    pub(crate) generations: Vec<Generation>,
    /// The invoices from before this generation accept no new payment. 0 if all do.
    pub(crate) voided_before: u64,
    pub(crate) gaps: Vec<RestoreGap>,
    pub(crate) are_gaps_accepted: bool,
    /// The gaps that were accepted before the latest restore.
    pub(crate) earlier_gaps: Vec<RestoreGap>,
    /// The front nodes that no replica has checked since the restore, with the cursors of their journals at that time.
    pub(crate) unchecked: BTreeMap<NodePubkey, Vec<Vec<u8>>>,
    /// The HTLCs that an earlier generation may have accepted and that LND has not replayed yet, with their expiries.
    pub(crate) pending: BTreeMap<PaymentHash, BTreeMap<CircuitKey, BlockHeight>>,
    /// The hold invoices that exist only for the sake of such HTLCs.
    pub(crate) revived: BTreeSet<PaymentHash>,
    /// The lowest block height in the backup.
    pub(crate) backup_height: BlockHeight,
    /// The sequence number of the last event that was pruned since the first restore.
    pub(crate) last_pruned_event: u64,
    /// The time until which LND may replay HTLCs of a channel that was closing at a node with a gap.
    pub(crate) closes_until_ms: LogTimeMs,
    pub(crate) lineage: Lineage,
    /// The payments with an HTLC that was pending after a proxy's downtime, and that no record explains. An earlier
    /// generation may have settled it, so no other HTLC may pay the invoice.
    pub(crate) unexplained: BTreeSet<PaymentHash>,
    pub(crate) issuers: IssuerHistory,
    /// Whether an earlier generation may have paid with idempotency keys that this state lacks, until an operator accepts that.
    pub may_lack_keys: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Generation {
    /// All numbers of this generation are higher.
    pub(crate) base: u64,
    pub(crate) mark: RestoreMark,
    /// The sequence number of the last event in the backup.
    pub(crate) backup_event: u64,
    /// The sequence number of the last event in the backup or the journals.
    pub(crate) recovered_event: u64,
    /// The log time of the backup.
    pub(crate) backup_ms: LogTimeMs,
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

impl Restore {
    pub(crate) fn is_empty(&self) -> bool {
        self.generations.is_empty()
    }

    pub(crate) fn note_pruned_event(&mut self, sequence: u64) {
        if !self.is_empty() {
            self.last_pruned_event = sequence;
            let originals = &mut self.lineage.original_events;
            *originals = originals.split_off(&sequence.saturating_add(1));
        }
    }

    /// Returns the number above which the latest restore continued all indexes and sequence numbers, or 0.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generations.last().map_or(0, |generation| generation.base)
    }

    /// Returns the lowest block height in the state that the latest restore started from.
    pub fn backup_height(&self) -> BlockHeight {
        self.backup_height
    }

    /// Returns the mark that new stateless invoices must carry.
    #[must_use]
    pub fn restore_mark(&self) -> Option<RestoreMark> {
        self.generations.last().map(|generation| generation.mark)
    }

    /// Returns the time from each generation's backup to its restore. It ends later if the clock was behind.
    pub fn restored_periods(&self) -> impl Iterator<Item = Range<LogTimeMs>> {
        self.generations.iter().map(|one| one.backup_ms..one.base / NUMBERS_PER_MS)
    }

    /// Returns whether events were pruned between `after` and `next`, the first event that is kept after it. A restore
    /// also skips sequence numbers.
    #[must_use]
    pub fn are_events_pruned(&self, after: u64, next: u64) -> bool {
        let Restore { generations, last_pruned_event, .. } = self;
        next > after.saturating_add(1)
            && generations.first().is_none_or(|first| after < first.backup_event.max(*last_pruned_event))
    }

    /// Makes every invoice of an earlier generation refuse new payments.
    pub fn refuse_earlier_invoices(&mut self) {
        self.voided_before = self.generation();
    }

    /// Returns whether the earlier invoices are refused for good, although the restore has no gap that says so.
    pub fn has_voided_earlier_invoices(&self) -> bool {
        let Restore { voided_before, are_gaps_accepted, .. } = *self;
        voided_before != 0 && voided_before == self.generation() && !are_gaps_accepted
    }
}

/// An `add_index`, a `decision_index` and a `settle_index`.
pub type InvoiceNumbers = [u64; 3];
