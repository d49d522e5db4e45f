//! Block deadlines of undecided HTLCs.
//!
//! A deadline is derived from the HTLC's expiry and the `margin_blocks` setting. An application may rely on the
//! deadline of an accepted set, so from feature level 7 on a larger margin does not apply to sets that were already
//! accepted.

use super::{ReceivingHandler, SetView};
use crate::machine::model::reply::Reply;
use crate::machine::model::{Htlc, Settings, WIDE_MARGIN_BLOCKS};
use crate::mutant::{Mutant, planted};
use crate::types::{BlockHeight, CircuitKey, LogTimeMs, PaymentHash};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The deadlines that the HTLCs of accepted sets had when the settings last changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PinnedDeadlines(BTreeMap<CircuitKey, BlockHeight>);

impl PinnedDeadlines {
    /// Returns the later of two deadlines: the one saved for the HTLC, if any, and the one under the current settings.
    pub(crate) fn of(&self, htlc: &Htlc, settings: &Settings) -> BlockHeight {
        let pinned = self.0.get(&htlc.key).copied().unwrap_or(0);
        htlc.settle_deadline(settings.margin_blocks).max(pinned)
    }

    pub(crate) fn remove(&mut self, key: &CircuitKey) {
        self.0.remove(key);
    }
}

impl SetView<'_> {
    /// Returns the height at which this HTLC's set fails if it is still undecided.
    #[must_use]
    pub fn htlc_deadline(&self, htlc: &Htlc) -> BlockHeight {
        self.receiving.deadlines.of(htlc, &self.cluster.settings)
    }

    /// Returns the height at which the invoice's undecided set fails and can no longer be settled: the earliest
    /// deadline of its HTLCs. Returns `None` if the invoice has no undecided set.
    #[must_use]
    pub fn settle_deadline_height(&self, hash: &PaymentHash) -> Option<BlockHeight> {
        let invoice = self.receiving.invoice(hash).filter(|invoice| !invoice.state.is_decided())?;
        let parts = invoice.set.iter().flat_map(|set| &set.parts);
        parts.filter_map(|key| self.receiving.htlcs.get(key)).map(|htlc| self.htlc_deadline(htlc)).min()
    }

    /// Estimates the log time at which [`Self::settle_deadline_height`] is reached, assuming ten minutes per block.
    /// Returns `None` if the invoice has no undecided set or no height is known.
    #[must_use]
    pub fn settle_deadline_ms(&self, hash: &PaymentHash) -> Option<LogTimeMs> {
        let deadline = self.settle_deadline_height(hash)?;
        let parts = self.receiving.invoice(hash)?.set.iter().flat_map(|set| &set.parts);
        let height = parts.filter_map(|key| self.nodes().height_for(&key.node)).max()?;
        let left_ms = LogTimeMs::from(deadline.saturating_sub(height)).saturating_mul(BLOCK_MS);
        Some(self.now.time_ms.saturating_add(left_ms))
    }

    /// Returns whether the leader must propose [`crate::machine::Command::WidenMargin`].
    #[must_use]
    pub fn awaits_wide_margin(&self) -> bool {
        self.rules.wide_margin
            && self.receiving.before_wide_margin.is_none()
            && self.cluster.front_nodes().next().is_some()
            // An HTLC that a restore has yet to learn of was promised the later deadline.
            && !self.restore.is_reconciling()
            && self.holds_awaiting_replay().next().is_none()
    }

    /// Returns whether an HTLC is decided early enough for a wide margin of the protective force-close.
    #[must_use]
    pub fn has_wide_margin(&self, key: &CircuitKey) -> bool {
        self.cluster.settings().margin_blocks >= WIDE_MARGIN_BLOCKS
            && !self.receiving.before_wide_margin.as_ref().is_some_and(|keys| keys.contains(key))
    }

    /// Returns `margin_blocks` if it is lower than recommended, and will not rise by itself.
    #[must_use]
    pub fn narrow_margin(&self) -> Option<BlockHeight> {
        Some(self.cluster.settings().margin_blocks)
            .filter(|margin| self.receiving.before_wide_margin.is_some() && *margin < WIDE_MARGIN_BLOCKS)
    }
}

/// The lowest `cltv_delta` with which an invoice from before `WidenMargin` stays payable, and is held as long.
const WIDE_CLTV_DELTA_MIN: u16 = 31;

impl ReceivingHandler<'_> {
    /// Records the deadlines of all accepted sets. The caller then changes the settings and rebuilds the index.
    pub(crate) fn pin_deadlines(&mut self) {
        if !self.rules.commitments || planted(Mutant::MarginAdvancesDeadline) {
            return;
        }
        let keys = self.receiving.accepted_sets().flat_map(|invoice| &invoice.set).flat_map(|set| &set.parts);
        let pinned =
            keys.filter_map(|key| Some((*key, self.sets().htlc_deadline(self.receiving.htlcs.get(key)?))));
        self.receiving.deadlines = PinnedDeadlines(pinned.collect());
    }

    pub(crate) fn widen_margin(&mut self) -> Reply {
        let mut policies =
            self.cluster.front_nodes().flat_map(|front| front.former_policies.iter().chain([&front.policy]));
        let may_widen = policies.all(|policy| policy.cltv_delta >= WIDE_CLTV_DELTA_MIN)
            && self.cluster.settings().margin_blocks == Settings::default().margin_blocks;
        drop(policies);
        if self.receiving.before_wide_margin.is_some() {
            return Reply::Done;
        }
        let pending = self.receiving.htlcs.values().filter(|htlc| may_widen && !htlc.final_state.is_final());
        self.receiving.before_wide_margin = Some(pending.map(|htlc| htlc.key).collect());
        if may_widen {
            let undecided = self.receiving.htlcs.values().filter(|htlc| htlc.verdict.is_none());
            self.receiving.deadlines =
                PinnedDeadlines(undecided.map(|htlc| (htlc.key, self.sets().htlc_deadline(htlc))).collect());
            self.cluster.settings.margin_blocks = WIDE_MARGIN_BLOCKS;
            self.rebuild_index();
        }
        Reply::Done
    }
}

/// The average block interval in milliseconds.
const BLOCK_MS: LogTimeMs = 600_000;
