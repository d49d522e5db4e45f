//! Selects the block height that HTLCs are checked against.
//!
//! * A tip is *fresh* if the node is synced and reported it within the last [`HEIGHT_FRESH_MS`] of log time.
//! * The median is computed over the fresh nodes. Nodes further than [`HEIGHT_DEVIATION_MAX`] from it are flagged, and
//!   the median is computed again without them. With an even number of nodes the upper middle value is used: a height
//!   that is too high fails payments, but one that is too low loses money.
//! * If only two fresh nodes disagree, there is no majority: the higher height applies to both and neither is flagged.
//!   Payments through the lower node may then be rejected, which is safe. Flagging either node would be a guess, and a
//!   wrong guess would leave the cluster with only the wrong height.
//! * Pruning uses the lowest height instead, so that one absurdly high tip cannot prune anything.
//!
//! From feature level 4 on, the cluster waits when a height is unknown:
//!
//! * HTLCs are rejected and sets fail only at a height that the chain has certainly *reached*: the lowest fresh and
//!   plausible height or, if there is none, the node's own last height. The chain only grows, so an old tip is a lower
//!   bound.
//! * A set with an HTLC at a node also fails at that node's own last height, if it is plausible. Otherwise LND would
//!   fail the HTLC at that height, with an error for which payers penalize the node.
//! * Only settle decisions use the height that the chain *may have reached*: an old tip plus the blocks that may have
//!   been mined since, unless other nodes report at least that tip's height. If a node is unsynced, or two other nodes
//!   contradict it, only the other nodes' heights are used.
//! * A flagged node stays flagged until it reports a plausible height, even if it or one of the other nodes stops
//!   reporting. It is trusted again earlier only if no other trusted node is left.

use super::{Cluster, NodeView};
use crate::machine::level::Rules;
use crate::machine::model::{
    FrontNode, FrontNodeMode, HEIGHT_DEVIATION_MAX, HEIGHT_FRESH_MS, Tip, UNSEEN_BLOCK_MS, UNSEEN_BLOCKS_MIN,
};
use crate::mutant::{Mutant, planted};
use crate::types::{BlockHeight, LogTimeMs, NodePubkey};

/// The minimum number of front nodes with a recent block height that is needed to flag one height as implausible.
const NODES_TO_FLAG_MIN: usize = 3;

/// An old, higher block height is ignored only if this many front nodes recently reported a plausible, lower one.
const WITNESSES_MIN: usize = 2;

/// What the recent, plausible block heights of the front nodes have in common. Not stored in snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PlausibleTips {
    median: Option<BlockHeight>,
    lowest: Option<BlockHeight>,
    count: usize,
}

impl NodeView<'_> {
    /// Returns the height that this node's HTLCs are checked against, or `None` if no height is known. This is the
    /// greater of the node's last height and the median of the fresh, plausible heights. From feature level 4 on, a
    /// flagged node's own height is ignored.
    #[must_use]
    pub fn height_for(&self, node: &NodePubkey) -> Option<BlockHeight> {
        if node.is_internal() {
            return self.cluster.tips.median.or_else(|| {
                self.cluster.front_nodes().filter_map(|front| own_height(front, self.rules)).max()
            });
        }
        let front = self.cluster.front_nodes.get(node)?;
        own_height(front, self.rules).max(self.cluster.tips.median)
    }

    pub(crate) fn has_fresh_height(&self, front: &FrontNode) -> bool {
        is_fresh(front, self.now.time_ms)
    }

    /// Returns the height against which a new HTLC is validated, or `None` if this node's HTLCs cannot be validated
    /// yet.
    pub(crate) fn accept_height(&self, front: &FrontNode) -> Option<BlockHeight> {
        if !self.rules.waits_for_heights {
            // Some node must have reported a height recently, and this node's height must be plausible.
            let known = self.has_fresh_height(front) || self.cluster.tips.median.is_some();
            return self.height_for(&front.node).filter(|_| known && !front.height_flagged);
        }
        let own = front.tip.filter(|tip| tip.synced && !front.height_flagged).map(|tip| tip.height);
        self.cluster.tips.lowest.or(own)
    }

    /// Returns the height that is compared with the deadlines of undecided sets with an HTLC at this node.
    pub(crate) fn deadline_height(&self, node: &NodePubkey) -> Option<BlockHeight> {
        if !self.rules.waits_for_heights {
            return self.height_for(node);
        }
        if node.is_internal() {
            return self.cluster.tips.lowest;
        }
        if planted(Mutant::FailsByGuess) {
            return self.cluster.front_nodes.get(node).and_then(|front| self.possible_height(front));
        }
        let front = self.cluster.front_nodes.get(node)?;
        let own = front.tip.filter(|_| !front.height_flagged).map(|tip| tip.height);
        own.max(self.cluster.tips.lowest)
    }

    /// Estimates an upper bound for the current chain height. Returns `None` if there is no basis for an estimate.
    pub(crate) fn possible_height(&self, front: &FrontNode) -> Option<BlockHeight> {
        if self.has_fresh_height(front) && !front.height_flagged {
            return self.height_for(&front.node);
        }
        let own = front.tip.filter(|tip| tip.synced);
        let Some(median) = self.cluster.tips.median else {
            // The chain has reached any height that a synced node reported, however old the report is.
            let seen = self.cluster.front_nodes().filter_map(|front| front.tip.filter(|tip| tip.synced));
            let reached = seen.map(|tip| tip.height).max();
            return own.map(|tip| self.with_unseen_blocks(tip)).max(reached.filter(|_| own.is_some()));
        };
        // One node with a lower height is not enough to overrule a tip: its chain backend may be stalled.
        let is_outvoted = |tip: &Tip| {
            self.cluster.tips.count >= WITNESSES_MIN
                && tip.height > median.saturating_add(HEIGHT_DEVIATION_MAX)
        };
        let ahead = own.filter(|tip| tip.height > median && !is_outvoted(tip));
        Some(ahead.map_or(median, |tip| self.with_unseen_blocks(tip)))
    }

    fn with_unseen_blocks(&self, tip: Tip) -> BlockHeight {
        let age_ms = self.now.time_ms.saturating_sub(tip.confirmed_at_ms);
        let found = age_ms.checked_div(UNSEEN_BLOCK_MS).and_then(|blocks| BlockHeight::try_from(blocks).ok());
        let unseen = found.unwrap_or(BlockHeight::MAX).max(UNSEEN_BLOCKS_MIN);
        tip.height.saturating_add(if planted(Mutant::OldTipIsPresent) { 0 } else { unseen })
    }

    /// Returns a height that the chain has reached even if some nodes are wrong: the minimum of this node's height and
    /// all fresh heights.
    pub(crate) fn certain_height(&self, node: &NodePubkey) -> Option<BlockHeight> {
        let front = self.cluster.front_nodes.get(node)?;
        // A removed node no longer reports a height, so only the other nodes' heights are used.
        let own = match self.cluster.front_node_mode(node) {
            FrontNodeMode::Removed => None,
            FrontNodeMode::Active | FrontNodeMode::Disabled => Some(front.tip?.height),
        };
        let fresh = self.cluster.front_nodes.values().filter(|front| self.has_fresh_height(front));
        fresh.filter_map(|front| front.tip).map(|tip| tip.height).chain(own).min()
    }

    /// Returns the lowest height that any node reported recently.
    pub(crate) fn lowest_fresh_height(&self) -> Option<BlockHeight> {
        let fresh = self.cluster.front_nodes.values().filter(|front| self.has_fresh_height(front));
        fresh.filter_map(|front| front.tip).map(|tip| tip.height).min()
    }
}

impl Cluster {
    /// Recomputes the median height and the deviation flags from the current tips and log time.
    pub(crate) fn refresh_heights(&mut self, rules: &Rules, time_ms: LogTimeMs) {
        let stays = rules.waits_for_heights;
        let fresh = |front: &FrontNode| front.tip.filter(|_| is_fresh(front, time_ms)).map(|tip| tip.height);
        let all: Vec<_> = self.front_nodes.values().filter_map(fresh).collect();
        // Flagging a height as implausible needs recent reports from three nodes. With fewer, old flags may remain.
        let upheld = self.front_nodes.values().filter(|front| !front.height_flagged).filter_map(fresh);
        let reference = match all.len() {
            NODES_TO_FLAG_MIN.. => upper_median(all.clone()),
            _ => upper_median(upheld.collect()).filter(|_| stays),
        };
        let can_flag = all.len() >= NODES_TO_FLAG_MIN;
        for front in self.front_nodes.values_mut() {
            let was_flagged = stays && front.height_flagged;
            front.height_flagged = match (fresh(front), reference) {
                (None, _) => was_flagged,
                (Some(_), None) => false,
                (Some(height), Some(median)) => {
                    (can_flag || was_flagged) && height.abs_diff(median) > HEIGHT_DEVIATION_MAX
                }
            };
        }
        let plausible = self.front_nodes.values().filter(|front| !front.height_flagged).filter_map(fresh);
        let plausible: Vec<_> = plausible.collect();
        let (lowest, count) = (plausible.iter().min().copied(), plausible.len());
        self.tips = PlausibleTips { median: upper_median(plausible), lowest, count };
    }
}

/// Returns the node's last reported height. From feature level 4 on, returns `None` if that height is flagged as
/// implausible.
fn own_height(front: &FrontNode, rules: &Rules) -> Option<BlockHeight> {
    let is_refuted = front.height_flagged && rules.waits_for_heights;
    front.tip.filter(|_| !is_refuted).map(|tip| tip.height)
}

/// Returns whether the node is synced and reported its tip recently.
fn is_fresh(front: &FrontNode, time_ms: LogTimeMs) -> bool {
    front.tip.is_some_and(|tip| tip.synced && time_ms.saturating_sub(tip.confirmed_at_ms) <= HEIGHT_FRESH_MS)
}

fn upper_median(mut heights: Vec<BlockHeight>) -> Option<BlockHeight> {
    heights.sort_unstable();
    heights.get(heights.len().checked_div(2)?).copied()
}
