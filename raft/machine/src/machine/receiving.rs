//! The rules for incoming payments. They form one unit, because they call each other: an HTLC can complete a set, a
//! complete set fails its competitors, and the reconciliation after a restore can delay or force each of these steps.
//!
//! * `invoices`: creation and cancellation. `intercepted`: validation of HTLCs. `sets`: HTLC sets. `settle`: the
//!   settle decision. `finals`: final HTLC resolutions. `timers`: timeouts and block deadlines. `events`: events for
//!   subscribers. `retention`: pruning records from memory.
//! * `commitments`: the rules for accepted hold invoices. `deadlines`: the height at which an undecided set fails.
//! * `competing_sets`, `junk_parts`, `channel_share`: the defenses against jamming.
//! * `settle_index`: when LND's API reports an invoice as settled. `part_details`: the details that applications see.
//! * `reconciliation`: HTLCs that are undetermined after a restore. `recovery::earlier_invoices` adds the rules for
//!   invoices from before a restore.

pub(super) mod channel_share;
mod commitments;
pub(super) mod competing_sets;
pub(super) mod deadlines;
mod events;
mod finals;
pub(super) mod intercepted;
pub(super) mod invoices;
mod junk_parts;
mod part_details;
mod reconciliation;
mod retention;
pub(super) mod sets;
pub(super) mod settle;
pub(super) mod settle_index;
pub(super) mod timers;

use super::applications::Applications;
use super::apply::ApplyEffects;
use super::archive_reads::LoadedRecords;
use super::channels::HoldCarriers;
use super::front_nodes::FrontNodeView;
use super::heights::HeightView;
use super::index::{RecordHandler, StateIndexes};
use super::model::{Htlc, Invoice, InvoiceState};
use super::offers::OfferBook;
use super::ownership::Ownership;
use super::parts::Part;
use super::recovery::Recovery;
use super::refusals::Refusals;
use super::state::{StateSinceLevel1, StateSinceLevel2};
use crate::types::{CircuitKey, NodePubkey, PaymentHash};
use channel_share::ChannelSlots;
use competing_sets::CompetingSets;
use deadlines::PinnedDeadlines;
use settle_index::SettleModeChange;
use std::collections::BTreeMap;

/// Applies the rules for invoices and their HTLCs. It has no access to outgoing payments, budgets or webhooks.
pub(super) struct ReceivingHandler<'a> {
    pub(super) recalled: &'a LoadedRecords,
    pub(super) holds: &'a HoldCarriers,
    pub(super) slots: &'a ChannelSlots,
    pub(super) refusals: &'a Refusals,
    pub(super) applications: &'a Applications,
    pub(super) ownership: &'a mut Ownership,
    pub(super) core: &'a mut StateSinceLevel1,
    pub(super) extended: &'a mut StateSinceLevel2,
    pub(super) index: &'a mut StateIndexes,
    pub(super) deadlines: &'a mut PinnedDeadlines,
    pub(super) competing: &'a mut CompetingSets,
    pub(super) settle_modes: &'a mut Vec<SettleModeChange>,
    pub(super) offers: &'a mut OfferBook,
    pub(super) parts: &'a mut BTreeMap<PaymentHash, Vec<Part>>,
    pub(super) recovery: &'a mut Recovery,
    pub(super) step: &'a mut ApplyEffects,
}

/// The queries on HTLC sets that both the rules and the public API use.
#[derive(Clone, Copy)]
pub(super) struct SetView<'a> {
    pub(super) heights: HeightView<'a>,
    pub(super) core: &'a StateSinceLevel1,
    pub(super) extended: &'a StateSinceLevel2,
    pub(super) index: &'a StateIndexes,
    pub(super) deadlines: &'a PinnedDeadlines,
    pub(super) competing: &'a CompetingSets,
    pub(super) slots: &'a ChannelSlots,
}

impl<'a> SetView<'a> {
    pub(super) fn held_on_channel(&self, node: &NodePubkey, chan_id: u64) -> u32 {
        self.index.held.get(&(*node, chan_id)).copied().unwrap_or(0)
    }

    pub(super) fn undecided_sets(self) -> impl Iterator<Item = &'a Invoice> {
        self.index.sets.iter().filter_map(move |hash| self.core.invoice(hash))
    }

    pub(super) fn accepted_sets(self) -> impl Iterator<Item = &'a Invoice> {
        self.undecided_sets().filter(|invoice| invoice.state == InvoiceState::Accepted)
    }
}

impl ReceivingHandler<'_> {
    pub(super) fn nodes(&self) -> FrontNodeView<'_> {
        FrontNodeView::of(self.core, &self.extended.front_nodes)
    }

    pub(super) fn heights(&self) -> HeightView<'_> {
        HeightView::of(self.core, self.extended, self.index)
    }

    pub(super) fn sets(&self) -> SetView<'_> {
        let Self { core, extended, index, deadlines, competing, slots, .. } = self;
        SetView { heights: self.heights(), core, extended, index, deadlines, competing, slots }
    }

    fn records(&mut self) -> RecordHandler<'_> {
        let Self { core, index, deadlines, competing, .. } = self;
        RecordHandler { core, index, deadlines, competing }
    }

    /// Returns an invoice from memory, or from the archive if the current entry refers to it.
    pub(super) fn known_invoice(&self, hash: &PaymentHash) -> Option<&Invoice> {
        self.core.invoice(hash).or_else(|| self.recalled.invoices.get(hash))
    }

    /// Returns an HTLC from memory, or from the archive if the current entry refers to it.
    fn known_htlc(&self, key: &CircuitKey) -> Option<&Htlc> {
        self.core.htlcs.get(key).or_else(|| self.recalled.htlcs.get(key))
    }
}
