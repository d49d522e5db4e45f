//! Incoming payments. Their rules form one unit, because they call each other: an HTLC can complete a set, a complete set
//! fails its competitors, and the reconciliation after a restore can delay or force each of these steps.
//!
//! * `command`: the commands' arguments. `index`, `queries`: the records and how to read them. `invariants`: what holds for them.
//! * `invoices`: creation and cancellation. `provisional`: the invoices that strangers have requested and not paid.
//! * `intercepted`: validation of HTLCs. [`refusals`]: those that a link has given up. `sets`: HTLC sets.
//! * `gate`: the settlement preconditions. `settle`: the settle decision. `finals`: final HTLC resolutions.
//! * `timers`, `deadlines`: timeouts and block deadlines. `commitments`: the rules for accepted hold invoices.
//! * `competing_sets`, `junk_parts`, `channel_share`: the defenses against jamming.
//! * `events`, `settle_index`, `part_details`: what applications see. `retention`: pruning records from memory.
//! * [`internal`]: the invoices that internal payments have reserved.
//! * `reconciliation`, `earlier_invoices`: the HTLCs and invoices from before a restore.

mod channel_share;
mod command;
mod commitments;
pub(crate) mod competing_sets;
mod deadlines;
mod earlier_invoices;
mod events;
mod finals;
mod gate;
pub(crate) mod index;
mod intercepted;
pub mod internal;
mod invariants;
pub(crate) mod invoices;
mod junk_parts;
mod part_details;
mod provisional;
mod queries;
mod reconciliation;
pub mod refusals;
mod retention;
pub(crate) mod sets;
pub(crate) mod settle;
pub(crate) mod settle_index;
mod timers;

pub use command::{
    CancelScope, FINALS_PER_ENTRY_MAX, FinalOutcome, HTLCS_PER_ENTRY_MAX, HtlcFinal, NewInvoice, ProposedHtlc,
};
pub use gate::{GateObstacle, GateReport, ObstacleCause};
pub use invoices::DELETED_MAX;
pub use provisional::PROVISIONAL_INVOICES_MAX;

use super::applications::Applications;
use super::cluster::{Cluster, NodeView};
use super::model::parts::Part;
use super::model::{CopyOnWrite, Event, Htlc, Invoice, Now, SettleModeChange, Step};
use super::restore::Restore;
use crate::machine::level::Rules;
use crate::types::{CircuitKey, LogTimeMs, PaymentHash, Preimage};
use competing_sets::CompetingSets;
use deadlines::PinnedDeadlines;
use index::{RecordHandler, StateIndexes};
use internal::InternalPayments;
use provisional::ProvisionalInvoices;
use refusals::Refusals;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The data of this topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Receiving {
    pub(crate) invoices: BTreeMap<PaymentHash, CopyOnWrite<Invoice>>,
    pub(crate) provisional: ProvisionalInvoices,
    /// The invoices that applications have deleted, and that are not pruned yet.
    pub(crate) deleted: BTreeSet<PaymentHash>,
    /// The latest hold invoices that lost their hash to another owner, newest first.
    pub(crate) displaced: VecDeque<Invoice>,
    pub(crate) internal: InternalPayments,
    pub(crate) htlcs: BTreeMap<CircuitKey, Htlc>,
    pub(crate) parts: BTreeMap<PaymentHash, Vec<Part>>,
    pub(crate) competing: CompetingSets,
    pub(crate) refusals: Refusals,
    /// The preimages of settle requests that wait for the settlement preconditions. No accessor exposes them.
    pub(crate) intents: BTreeMap<PaymentHash, Preimage>,
    /// The log time until which accept and MPP timeouts are suspended.
    pub(crate) grace_until_ms: LogTimeMs,
    pub(crate) deadlines: PinnedDeadlines,
    /// The HTLCs that were pending when `WidenMargin` was applied, with or without an effect.
    pub(crate) before_wide_margin: Option<BTreeSet<CircuitKey>>,
    pub(crate) last_add_index: u64,
    pub(crate) last_decision_index: u64,
    pub(crate) last_settle_index: u64,
    /// The number of settle indexes that an operator has skipped, by the last one that each raise skipped.
    pub(crate) skipped_settles: BTreeMap<u64, u64>,
    /// Each change made by `SetSettledAtDecision`, oldest first.
    pub(crate) settle_modes: Vec<SettleModeChange>,
    pub(crate) last_event: u64,
    pub(crate) events: VecDeque<Event>,
    pub(crate) index: StateIndexes,
}

/// The queries on HTLC sets that also depend on front nodes, the time or a restore.
#[derive(Clone, Copy, Debug)]
pub struct SetView<'a> {
    pub(crate) rules: &'a Rules,
    pub(crate) now: Now,
    pub(crate) cluster: &'a Cluster,
    pub(crate) restore: &'a Restore,
    pub(crate) receiving: &'a Receiving,
}

impl<'a> SetView<'a> {
    fn nodes(&self) -> NodeView<'a> {
        NodeView { rules: self.rules, now: self.now, cluster: self.cluster }
    }
}

/// Applies the rules for invoices and their HTLCs. It has no access to outgoing payments or budgets.
pub(crate) struct ReceivingHandler<'a> {
    pub(crate) rules: &'a Rules,
    pub(crate) now: Now,
    pub(crate) cluster: &'a mut Cluster,
    pub(crate) applications: &'a mut Applications,
    pub(crate) restore: &'a mut Restore,
    pub(crate) receiving: &'a mut Receiving,
    pub(crate) step: &'a mut Step,
}

impl ReceivingHandler<'_> {
    fn nodes(&self) -> NodeView<'_> {
        self.sets().nodes()
    }

    fn sets(&self) -> SetView<'_> {
        let Self { rules, now, cluster, restore, receiving, .. } = self;
        SetView { rules, now: *now, cluster, restore, receiving }
    }

    fn edit(&mut self) -> RecordHandler<'_> {
        self.receiving.edit(&self.cluster.settings)
    }

    /// Returns an invoice from memory, or from the archive if the current entry refers to it.
    pub(crate) fn known_invoice(&self, hash: &PaymentHash) -> Option<&Invoice> {
        self.receiving.invoice(hash).or_else(|| self.step.loaded.invoices.get(hash))
    }

    /// Returns an HTLC from memory, or from the archive if the current entry refers to it.
    fn known_htlc(&self, key: &CircuitKey) -> Option<&Htlc> {
        self.receiving.htlcs.get(key).or_else(|| self.step.loaded.htlcs.get(key))
    }
}
