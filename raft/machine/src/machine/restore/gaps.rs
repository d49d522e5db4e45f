//! The periods for which a restore may lack payments.

use super::Restore;
use crate::machine::cluster::Cluster;
use crate::machine::cluster::clock::Calendar;
use crate::machine::model::Invoice;
use crate::types::{LogTimeMs, NodePubkey};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;

/// The number of gaps beyond which a running cluster adds no other.
const GAPS_MAX: usize = 100;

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
    pub(super) fn is_at(&self, node: &NodePubkey) -> bool {
        self.node.is_none_or(|known| known == *node) && self.cause != MAY_LACK_INTERNAL
    }
}

impl Calendar {
    /// Returns a gap with dates instead of log times, for display.
    #[must_use]
    pub fn dated_gap(&self, gap: &RestoreGap) -> RestoreGap {
        let Range { start: from_ms, end: to_ms } = self.period(&(gap.from_ms..gap.to_ms));
        RestoreGap { from_ms, to_ms, ..gap.clone() }
    }
}

impl Restore {
    /// Returns the periods for which the restore may lack payments.
    #[must_use]
    pub fn restore_gaps(&self) -> &[RestoreGap] {
        &self.gaps
    }

    /// Returns the gaps of every restore that led to this state.
    pub fn all_restore_gaps(&self) -> impl Iterator<Item = &RestoreGap> {
        self.earlier_gaps.iter().chain(&self.gaps)
    }

    /// Returns the gaps of the restore, unless an operator has accepted them.
    #[must_use]
    pub fn unaccepted_gaps(&self) -> &[RestoreGap] {
        if self.are_gaps_accepted { &[] } else { &self.gaps }
    }

    /// Returns whether the restore may lack payments of this front node.
    #[must_use]
    pub fn has_gap_at(&self, node: &NodePubkey) -> bool {
        self.gaps.iter().any(|gap| gap.is_at(node))
    }

    /// Returns whether this front node waits for [`super::RecoveryCommand::FinishCheck`].
    #[must_use]
    pub fn awaits_check(&self, node: &NodePubkey) -> bool {
        self.unchecked.contains_key(node)
    }

    /// Returns whether an unchecked node's cursor has changed since the restore, so that another cluster may have
    /// received payments since then.
    #[must_use]
    pub fn has_journal_changed(&self, node: &NodePubkey, cursor: Option<&Vec<u8>>) -> bool {
        self.unchecked
            .get(node)
            .zip(cursor)
            .is_some_and(|(read, cursor)| !read.is_empty() && !read.contains(cursor))
    }

    /// Returns whether the check of a front node can still add a gap.
    #[must_use]
    pub fn may_find_gaps(&self) -> bool {
        self.unchecked.values().any(|read| !read.is_empty())
    }

    /// Records the gaps, in addition to the unaccepted ones of an earlier restore, and the front nodes to check.
    pub fn set_gaps(&mut self, gaps: Vec<RestoreGap>, cursors: BTreeMap<NodePubkey, Vec<Vec<u8>>>) {
        if self.are_gaps_accepted {
            self.earlier_gaps.append(&mut self.gaps);
        }
        self.gaps.extend(gaps);
        self.are_gaps_accepted = false;
        let unread = self.gaps.iter().filter_map(|gap| Some((gap.node?, Vec::new())));
        self.unchecked = unread.chain(cursors).collect();
    }

    pub(crate) fn finish_check(
        &mut self,
        cluster: &Cluster,
        time_ms: LogTimeMs,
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
            alias: cluster.front_node(&node).map(|front| front.alias.clone()).unwrap_or_default(),
            from_ms: self.status.as_ref().map_or(0, |restored| restored.time_ms),
            to_ms: time_ms,
            cause: "the journal changed after the restore read it, so all earlier invoices are refused"
                .into(),
        });
        self.are_gaps_accepted = false;
        self.refuse_earlier_invoices();
    }

    pub(crate) fn finish_journal(&mut self, node: &NodePubkey, gaps: &[RestoreGap], time_ms: LogTimeMs) {
        if !self.lineage.unread.remove(node) {
            return gaps.iter().for_each(|gap| self.add_gap(gap.clone()));
        }
        let from_ms = self.lineage.parent.map_or(0, |parent| parent.time_ms);
        self.gaps.retain(|gap| gap.node != Some(*node) || gap.from_ms < from_ms);
        self.gaps.extend_from_slice(gaps);
        let missing = self.lineage.missing_payments;
        if missing > 0 && self.gaps.is_empty() {
            let cause = format!("at least {missing} settle indexes have no receipt");
            self.gaps.push(RestoreGap { node: None, alias: String::new(), from_ms, to_ms: time_ms, cause });
        }
    }

    /// Reports a payment that the books cannot hold.
    pub(crate) fn add_conflict(&mut self, invoice: &Invoice) {
        let cause = format!("invoice {} was paid, but has another outcome: record it by hand", invoice.hash);
        let time_ms = invoice.decided_at_ms;
        self.add_gap(RestoreGap {
            node: None,
            alias: String::new(),
            from_ms: time_ms,
            to_ms: time_ms,
            cause,
        });
    }

    /// Adds a gap that the operator has not seen.
    fn add_gap(&mut self, new: RestoreGap) {
        let is_same = |gap: &RestoreGap| (gap.node, &gap.cause) == (new.node, &new.cause);
        if self.gaps.len() < GAPS_MAX && !self.gaps.iter().chain(&self.earlier_gaps).any(is_same) {
            self.gaps.push(new);
            self.are_gaps_accepted = false;
        }
    }

    /// Only its invoice shows that a receipt is already in the ledger, so retention waits for an unread journal.
    pub(crate) fn is_retention_suspended(&self) -> bool {
        self.awaits_any_journal() && !self.unaccepted_gaps().is_empty()
    }
}
