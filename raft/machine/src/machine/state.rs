//! The replicated state and its accessors. Only [`State::apply`] changes it.
//!
//! `StateSinceLevel1` and the later sections hold the stored data. `StateIndexes` is derived from that data, updated with it,
//! and rebuilt when a snapshot is decoded.

use super::archive::ArchiveTip;
use super::archive_reads::LoadedRecords;
use super::channels::VerifiedChannels;
use super::clients::ApplicationData;
use super::command::RequestId;
use super::desired_members::DesiredMembers;
use super::firewall::FirewallRules;
use super::index::StateIndexes;
use super::level;
use super::member_slots::MemberSlots;
use super::model::{
    Event, FrontNode, FrontNodeExtra, FrontNodeMode, Htlc, Invoice, InvoiceState, Settings, Verdict,
};
use super::parts::Part;
use super::receiving::channel_share::ChannelSlots;
use super::receiving::competing_sets::CompetingSets;
use super::receiving::deadlines::PinnedDeadlines;
use super::receiving::settle_index::SettleModeChange;
use super::recovery::Recovery;
use super::reply::Reply;
use super::restoring::RestoreStatus;
use super::sending::Sending;
use super::shared::CopyOnWrite;
use super::stores::ReplicaStoreRegistry;
use super::unpaid::UnpaidIndex;
use crate::types::{CircuitKey, LogIndex, LogTimeMs, NodePubkey, PaymentHash, Preimage, ReplicaId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Deref, RangeInclusive};

/// The position of an entry in the Raft log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPosition {
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// The entry's index.
    pub index: LogIndex,
}

/// The replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub(super) core: StateSinceLevel1,
    pub(super) extended: StateSinceLevel2,
    /// For each replica that replaced another one, the id of the original replica. Used from feature level 4 on.
    pub(super) seats: MemberSlots,
    /// The desired members, from feature level 4 on.
    pub(super) wanted: DesiredMembers,
    /// The index of archived unpaid invoices, from feature level 5 on.
    pub(super) resting: UnpaidIndex,
    /// Macaroon root keys, deleted invoices and webhooks, from feature level 6 on.
    pub(super) clients: ApplicationData,
    /// The block deadlines that accepted sets had when the settings last changed. Used from feature level 7 on.
    pub(super) deadlines: PinnedDeadlines,
    /// Each change made by `SetSettledAtDecision`, oldest first. Used from feature level 7 on.
    pub(super) settle_modes: Vec<SettleModeChange>,
    /// The channels that may carry hold invoices, from feature level 8 on.
    pub(super) channels: BTreeMap<NodePubkey, VerifiedChannels>,
    /// Competing sets and the arrival of each undecided HTLC, from feature level 9 on.
    pub(super) competing: CompetingSets,
    /// The HTLC slots of channels, from feature level 9 on.
    pub(super) slots: ChannelSlots,
    /// The rules of the proxies' firewalls, from feature level 9 on.
    pub(super) firewall: FirewallRules,
    /// Outgoing payments and budgets, from feature level 11 on.
    pub(super) sending: Sending,
    /// The parts of the invoices in memory, from feature level 11 on.
    pub(super) parts: BTreeMap<PaymentHash, Vec<Part>>,
    /// The restores that led to this state, from feature level 12 on.
    pub(super) recovery: Recovery,
    /// The front nodes through which only the cluster pays, from feature level 12 on.
    pub(super) exclusive_nodes: BTreeSet<NodePubkey>,
    pub(super) index: StateIndexes,
    /// The archived records loaded for the current entry. Empty between entries.
    pub(super) recalled: LoadedRecords,
}

/// The part of the state that snapshots store at every feature level. The layout has not changed since level 1 and must
/// not change. Later additions are in [`StateSinceLevel2`] and in the other fields of [`State`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StateSinceLevel1 {
    pub(super) applied: LogPosition,
    pub(super) time_ms: LogTimeMs,
    /// The log time until which accept and MPP timeouts are suspended.
    pub(super) grace_until_ms: LogTimeMs,
    pub(super) settings: Settings,
    pub(super) front_nodes: BTreeMap<NodePubkey, FrontNode>,
    /// The ids of each front node's recent interceptor streams, newest last, to detect a delayed duplicate `LinkUp`.
    pub(super) former_streams: BTreeMap<NodePubkey, VecDeque<RequestId>>,
    pub(super) invoices: BTreeMap<PaymentHash, CopyOnWrite<Invoice>>,
    pub(super) htlcs: BTreeMap<CircuitKey, Htlc>,
    /// The preimages of settle requests that wait for the settlement preconditions. No accessor exposes them.
    pub(super) intents: BTreeMap<PaymentHash, Preimage>,
    pub(super) last_add_index: u64,
    pub(super) last_decision_index: u64,
    pub(super) last_settle_index: u64,
    pub(super) last_event: u64,
    pub(super) events: VecDeque<Event>,
    pub(super) requests: BTreeMap<RequestId, (LogTimeMs, Reply)>,
    pub(super) chain_hash: [u8; 32],
}

/// The part of the state that snapshots store from feature level 2 on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StateSinceLevel2 {
    /// The feature level, or 0 if it has never been raised.
    pub(super) level: u16,
    pub(super) archive: ArchiveTip,
    /// The number of finished invoices in the archive, by state. Pruned invoices are not counted.
    pub(super) archived_counts: BTreeMap<InvoiceState, u64>,
    /// The retention period for finished invoices. `None` keeps them forever.
    pub(super) keep_finished_ms: Option<LogTimeMs>,
    pub(super) restored: Option<RestoreStatus>,
    pub(super) stores: ReplicaStoreRegistry,
    /// Front nodes that were added, disabled or removed at run time.
    pub(super) front_nodes: BTreeMap<NodePubkey, FrontNodeExtra>,
    pub(super) retired_replicas: BTreeSet<ReplicaId>,
}

impl State {
    /// Returns the position of the last applied entry.
    #[must_use]
    pub fn applied(&self) -> LogPosition {
        self.core.applied
    }

    /// Returns the current log time.
    #[must_use]
    pub fn time_ms(&self) -> LogTimeMs {
        self.core.time_ms
    }

    /// Returns the cluster-wide settings.
    #[must_use]
    pub fn settings(&self) -> &Settings {
        &self.core.settings
    }

    /// Returns the feature level, which determines the available commands and rules: see [`super::level`].
    #[must_use]
    pub fn feature_level(&self) -> u16 {
        self.extended.level.max(level::FIRST)
    }

    /// Returns the range and rolling hash of the archived records.
    #[must_use]
    pub fn archive_tip(&self) -> &ArchiveTip {
        &self.extended.archive
    }

    /// Returns how long finished invoices are kept. `None` means forever.
    #[must_use]
    pub fn keep_finished_ms(&self) -> Option<LogTimeMs> {
        self.extended.keep_finished_ms
    }

    /// Returns the replicas that were removed or are about to be. Their ids are never reused.
    #[must_use]
    pub fn retired_replicas(&self) -> &BTreeSet<ReplicaId> {
        &self.extended.retired_replicas
    }

    /// Returns the rolling hash over all applied entries.
    #[must_use]
    pub fn chain_hash(&self) -> [u8; 32] {
        self.core.chain_hash
    }

    /// Returns an invoice if it is in memory. Unfinished invoices with an HTLC always are. Finished invoices are in the
    /// archive instead, and from feature level 5 on so are open invoices without a payment attempt.
    #[must_use]
    pub fn invoice(&self, hash: &PaymentHash) -> Option<&Invoice> {
        self.core.invoices.get(hash).map(Deref::deref)
    }

    /// Returns the in-memory invoices with a greater `add_index`, in index order. Tombstones have no `add_index` and
    /// are not included.
    pub fn invoices_after(&self, add_index: u64) -> impl DoubleEndedIterator<Item = &Invoice> {
        self.invoices_added(add_index.saturating_add(1)..=u64::MAX)
    }

    /// Returns the in-memory invoices whose `add_index` is in the range, in index order.
    pub fn invoices_added(&self, numbers: RangeInclusive<u64>) -> impl DoubleEndedIterator<Item = &Invoice> {
        self.numbered(&self.index.by_add_index, numbers)
    }

    /// Returns the in-memory invoices with this or a greater `decision_index`, in index order.
    pub fn decided_from(&self, decision_index: u64) -> impl DoubleEndedIterator<Item = &Invoice> {
        self.invoices_decided(decision_index..=u64::MAX)
    }

    /// Returns the in-memory invoices whose `decision_index` is in the range, in index order.
    pub fn invoices_decided(
        &self,
        numbers: RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = &Invoice> {
        self.numbered(&self.index.by_decision_index, numbers)
    }

    /// Returns the in-memory invoices with a greater `settle_index`, in index order.
    pub fn settled_after(&self, settle_index: u64) -> impl DoubleEndedIterator<Item = &Invoice> {
        self.invoices_settled(settle_index.saturating_add(1)..=u64::MAX)
    }

    /// Returns the in-memory invoices whose `settle_index` is in the range, in index order.
    pub fn invoices_settled(
        &self,
        numbers: RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = &Invoice> {
        self.numbered(&self.index.by_settle_index, numbers)
    }

    /// Iterates lazily over a range of an index. The cost depends on the items consumed, not on the size of the range.
    fn numbered<'state>(
        &'state self,
        index: &'state BTreeMap<u64, PaymentHash>,
        numbers: RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = &'state Invoice> {
        // `BTreeMap::range` panics if the start is greater than the end.
        let found = (!numbers.is_empty()).then(|| index.range(numbers));
        found.into_iter().flatten().filter_map(|(_, hash)| self.invoice(hash))
    }

    /// Returns an HTLC if it is in memory.
    #[must_use]
    pub fn htlc(&self, key: &CircuitKey) -> Option<&Htlc> {
        self.core.htlcs.get(key)
    }

    /// Returns the settle or fail decision of an in-memory HTLC.
    #[must_use]
    pub fn verdict(&self, key: &CircuitKey) -> Option<Verdict> {
        self.core.htlcs.get(key).and_then(|htlc| htlc.verdict)
    }

    /// Returns all in-memory HTLCs of a front node.
    pub fn htlcs_of(&self, node: &NodePubkey) -> impl Iterator<Item = &Htlc> {
        let first = CircuitKey { node: *node, chan_id: 0, htlc_id: 0 };
        let last = CircuitKey { node: *node, chan_id: u64::MAX, htlc_id: u64::MAX };
        self.core.htlcs.range(first..=last).map(|(_, htlc)| htlc)
    }

    /// Returns a front node, unless it was removed.
    #[must_use]
    pub fn front_node(&self, node: &NodePubkey) -> Option<&FrontNode> {
        self.core.front_nodes.get(node).filter(|_| self.front_node_mode(node) != FrontNodeMode::Removed)
    }

    /// Returns all front nodes that were not removed.
    pub fn front_nodes(&self) -> impl Iterator<Item = &FrontNode> {
        self.all_front_nodes().filter(|front| self.front_node_mode(&front.node) != FrontNodeMode::Removed)
    }

    /// Returns all front nodes, including removed ones, which may still have HTLCs.
    pub fn all_front_nodes(&self) -> impl Iterator<Item = &FrontNode> {
        self.core.front_nodes.values()
    }

    /// Returns the sequence number of the oldest event in memory, or the next number if there is none. Older events are
    /// in the archive.
    #[must_use]
    pub fn first_event_in_memory(&self) -> u64 {
        self.core
            .events
            .front()
            .map_or_else(|| self.core.last_event.saturating_add(1), |event| event.sequence)
    }

    /// Returns the in-memory events after a sequence number, oldest first.
    pub fn events_after(&self, sequence: u64) -> impl Iterator<Item = &Event> {
        let skipped = self.core.events.partition_point(|event| event.sequence <= sequence);
        self.core.events.range(skipped..)
    }

    /// Returns the last event's sequence number, or 0 if there has been no event.
    #[must_use]
    pub fn event_sequence(&self) -> u64 {
        self.core.last_event
    }
}
