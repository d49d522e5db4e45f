//! Block deadlines of undecided HTLCs.
//!
//! A deadline is derived from the HTLC's expiry and the `margin_blocks` setting. An application may rely on the
//! deadline of an accepted set, so from feature level 7 on a larger margin does not apply to sets that were already
//! accepted.

use super::{ReceivingHandler, SetView};
use crate::machine::model::{Htlc, Settings, WIDE_MARGIN_BLOCKS};
use crate::machine::{Reply, State, level};
use crate::mutant::{Mutant, planted};
use crate::types::{BlockHeight, CircuitKey};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The deadlines that the HTLCs of accepted sets had when the settings last changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) struct PinnedDeadlines(BTreeMap<CircuitKey, BlockHeight>);

impl PinnedDeadlines {
    pub(in crate::machine) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the later of two deadlines: the one saved for the HTLC, if any, and the one under the current settings.
    pub(in crate::machine) fn of(&self, htlc: &Htlc, settings: &Settings) -> BlockHeight {
        let pinned = self.0.get(&htlc.key).copied().unwrap_or(0);
        htlc.settle_deadline(settings.margin_blocks).max(pinned)
    }

    pub(in crate::machine) fn remove(&mut self, key: &CircuitKey) {
        self.0.remove(key);
    }
}

impl SetView<'_> {
    pub(in crate::machine) fn htlc_deadline(&self, htlc: &Htlc) -> BlockHeight {
        self.deadlines.of(htlc, &self.core.settings)
    }
}

/// The lowest `cltv_delta` with which an invoice from before [`State::widen_margin`] stays payable, and is held as long.
const WIDE_CLTV_DELTA_MIN: u16 = 31;

impl State {
    /// Returns whether the leader must propose [`crate::machine::Command::WidenMargin`].
    #[must_use]
    pub fn awaits_wide_margin(&self) -> bool {
        self.feature_level() >= level::WIDE_MARGIN
            && self.before_wide_margin.is_none()
            && self.front_nodes().next().is_some()
            // An HTLC that a restore has yet to learn of was promised the later deadline.
            && !self.is_reconciling()
            && self.holds_awaiting_replay().next().is_none()
    }

    /// Returns whether an HTLC is decided early enough for a wide margin of the protective force-close.
    #[must_use]
    pub fn has_wide_margin(&self, key: &CircuitKey) -> bool {
        self.settings().margin_blocks >= WIDE_MARGIN_BLOCKS
            && !self.before_wide_margin.as_ref().is_some_and(|keys| keys.contains(key))
    }

    /// Returns `margin_blocks` if it is lower than recommended, and will not rise by itself.
    #[must_use]
    pub fn narrow_margin(&self) -> Option<BlockHeight> {
        Some(self.settings().margin_blocks)
            .filter(|margin| self.before_wide_margin.is_some() && *margin < WIDE_MARGIN_BLOCKS)
    }

    pub(in crate::machine) fn widen_margin(&mut self) -> Reply {
        let mut policies =
            self.front_nodes().flat_map(|front| front.former_policies.iter().chain([&front.policy]));
        let may_widen = policies.all(|policy| policy.cltv_delta >= WIDE_CLTV_DELTA_MIN)
            && self.settings().margin_blocks == Settings::default().margin_blocks;
        drop(policies);
        if self.before_wide_margin.is_some() {
            return Reply::Done;
        }
        let pending = self.core.htlcs.values().filter(|htlc| may_widen && !htlc.final_state.is_final());
        self.before_wide_margin = Some(pending.map(|htlc| htlc.key).collect());
        if may_widen {
            let undecided = self.core.htlcs.values().filter(|htlc| htlc.verdict.is_none());
            self.deadlines =
                PinnedDeadlines(undecided.map(|htlc| (htlc.key, self.htlc_deadline(htlc))).collect());
            self.core.settings.margin_blocks = WIDE_MARGIN_BLOCKS;
            self.rebuild_index();
        }
        Reply::Done
    }
}

impl ReceivingHandler<'_> {
    /// Records the deadlines of all accepted sets. The caller then changes the settings and rebuilds the index.
    pub(in crate::machine) fn pin_deadlines(&mut self) {
        if self.extended.feature_level() < level::COMMITMENTS || planted(Mutant::MarginAdvancesDeadline) {
            return;
        }
        let keys = self.sets().accepted_sets().flat_map(|invoice| &invoice.set).flat_map(|set| &set.parts);
        let pinned =
            keys.filter_map(|key| Some((*key, self.sets().htlc_deadline(self.core.htlcs.get(key)?))));
        *self.deadlines = PinnedDeadlines(pinned.collect());
    }
}
