//! Block deadlines of undecided HTLCs.
//!
//! A deadline is derived from the HTLC's expiry and the `margin_blocks` setting. An application may rely on the
//! deadline of an accepted set, so from feature level 7 on a larger margin does not apply to sets that were already
//! accepted.

use super::{ReceivingHandler, SetView};
use crate::machine::level;
use crate::machine::model::{Htlc, Settings};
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
