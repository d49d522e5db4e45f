//! The replicated state and its accessors. Only [`State::apply`] changes it.
//!
//! `StateSinceLevel1` and the later sections hold the stored data. `StateIndexes` is derived from that data, updated with it,
//! and rebuilt when a snapshot is decoded.

use super::application_data::{ApplicationData, RootKey};
use super::applications::Applications;
use super::archive::ArchiveTip;
use super::archive_reads::LoadedRecords;
use super::channels::HoldCarriers;
use super::clock::Calendar;
use super::command::RequestId;
use super::credential_key::KeyPhase;
use super::definition::DefinitionRecords;
use super::desired_members::DesiredMembers;
use super::disk_space::DiskSpace;
use super::firewall::FirewallRules;
use super::history::TermIds;
use super::index::StateIndexes;
use super::internal::InternalPayments;
use super::ledger::Ledger;
use super::level;
use super::member_slots::MemberSlots;
use super::model::{
    Event, FrontNode, FrontNodeAccess, FrontNodeExtra, FrontNodeMode, Htlc, Invoice, InvoiceState, Settings,
    Verdict,
};
use super::offers::OfferBook;
use super::ownership::Ownership;
use super::parts::Part;
use super::provisional::ProvisionalInvoices;
use super::pruning::PruningProgress;
use super::raised_indexes::RaisedIndexes;
use super::receiving::channel_share::ChannelSlots;
use super::receiving::competing_sets::CompetingSets;
use super::receiving::deadlines::PinnedDeadlines;
use super::receiving::settle_index::SettleModeChange;
use super::recovery::Recovery;
use super::refusals::Refusals;
use super::reply::Reply;
use super::restoring::RestoreStatus;
use super::sending::Sending;
use super::shared::CopyOnWrite;
use super::shares::Shares;
use super::stores::ReplicaStoreRegistry;
use super::unpaid::UnpaidIndex;
use super::webhooks::Webhook;
use crate::types::{
    CircuitKey, LogIndex, LogTimeMs, NodePubkey, PaymentHash, Preimage, ReplicaId, Scope, StoreId,
};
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

impl std::fmt::Display for LogPosition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} (term {})", self.index, self.term)
    }
}

/// The replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub(super) core: StateSinceLevel1,
    pub(super) extended: StateSinceLevel2,
    /// For each replica that replaced another one, the id of the original replica. Used from feature level 4 on.
    pub(super) member_slots: MemberSlots,
    /// The desired members, from feature level 4 on.
    pub(super) wanted: DesiredMembers,
    /// The index of archived unpaid invoices, from feature level 5 on.
    pub(super) unpaid: UnpaidIndex,
    /// Macaroon root keys, deleted invoices and webhooks, from feature level 6 on.
    pub(super) application_data: ApplicationData,
    /// The block deadlines that accepted sets had when the settings last changed. Used from feature level 7 on.
    pub(super) deadlines: PinnedDeadlines,
    /// Each change made by `SetSettledAtDecision`, oldest first. Used from feature level 7 on.
    pub(super) settle_modes: Vec<SettleModeChange>,
    /// The channels that may carry hold invoices, from feature level 8 on.
    pub(super) holds: HoldCarriers,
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
    /// The applications that share the cluster, from feature level 12 on.
    pub(super) applications: Applications,
    /// The owners of events and the totals of each owner, from feature level 12 on.
    pub(super) ownership: Ownership,
    /// The indexes that an operator has skipped, from feature level 12 on.
    pub(super) raised: RaisedIndexes,
    /// The BOLT 12 offers, from feature level 12 on.
    pub(super) offers: OfferBook,
    /// The disk space of the replicas, from feature level 13 on.
    pub(super) disk_space: DiskSpace,
    /// The HTLCs that links gave up without proposing them, from feature level 13 on.
    pub(super) refusals: Refusals,
    /// The corrections of the time, from feature level 13 on.
    pub(super) clock: Calendar,
    /// What each application uses of the shared resources, from feature level 13 on.
    pub(super) shares: Shares,
    /// The progress of retention, from feature level 13 on.
    pub(super) pruning: PruningProgress,
    /// The cluster's definition, from feature level 13 on.
    pub(super) definition: DefinitionRecords,
    /// The credential key that is in force, from feature level 13 on.
    pub(super) credential_key: KeyPhase,
    /// The amounts of all payments, from feature level 13 on.
    pub(super) ledger: Ledger,
    /// The ids of the latest terms, from feature level 14 on.
    pub(super) term_ids: TermIds,
    /// The HTLCs that were pending when [`super::Command::WidenMargin`] was applied, with or without an effect.
    pub(super) before_wide_margin: Option<BTreeSet<CircuitKey>>,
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
    /// Snapshots store this and the following fields in their extension.
    #[serde(skip)]
    pub(super) internal: InternalPayments,
    /// The latest hold invoices that lost their hash to another owner, newest first.
    #[serde(skip)]
    pub(super) displaced: VecDeque<Invoice>,
    #[serde(skip)]
    pub(super) provisional: ProvisionalInvoices,
}

impl StateSinceLevel2 {
    pub(super) fn feature_level(&self) -> u16 {
        self.level.max(level::FIRST)
    }

    pub(super) fn is_reconciling(&self) -> bool {
        self.restored.as_ref().is_some_and(|restored| !restored.in_doubt.is_empty())
    }

    /// Returns whether LND may still replay HTLCs that arrived after the backup.
    pub(super) fn may_parts_follow(&self) -> bool {
        self.restored.as_ref().is_some_and(|restored| !restored.closed)
    }
}

impl StateSinceLevel1 {
    pub(super) fn invoice(&self, hash: &PaymentHash) -> Option<&Invoice> {
        self.invoices.get(hash).map(Deref::deref)
    }

    pub(super) fn verdict(&self, key: &CircuitKey) -> Option<Verdict> {
        self.htlcs.get(key).and_then(|htlc| htlc.verdict)
    }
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
        self.extended.feature_level()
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
        self.core.invoice(hash)
    }

    /// Returns the in-memory invoices with a greater `add_index`, in index order. Tombstones have no `add_index` and
    /// are not included.
    pub fn invoices_after(&self, add_index: u64) -> impl DoubleEndedIterator<Item = &Invoice> {
        self.invoices_added(add_index.saturating_add(1)..=u64::MAX)
    }

    /// Returns the in-memory invoices whose `add_index` is in the range, in index order.
    pub fn invoices_added(&self, numbers: RangeInclusive<u64>) -> impl DoubleEndedIterator<Item = &Invoice> {
        self.scoped(Scope::Cluster).invoices_added(numbers)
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
        self.scoped(Scope::Cluster).invoices_decided(numbers)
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
        self.scoped(Scope::Cluster).invoices_settled(numbers)
    }

    /// Returns an HTLC if it is in memory.
    #[must_use]
    pub fn htlc(&self, key: &CircuitKey) -> Option<&Htlc> {
        self.core.htlcs.get(key)
    }

    /// Returns the settle or fail decision of an in-memory HTLC.
    #[must_use]
    pub fn verdict(&self, key: &CircuitKey) -> Option<Verdict> {
        self.core.verdict(key)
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
        self.nodes().front_node(node)
    }

    /// Returns all front nodes that were not removed.
    pub fn front_nodes(&self) -> impl Iterator<Item = &FrontNode> {
        self.nodes().front_nodes()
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

    /// Returns the root keys that were used to bake macaroons or were revoked, by id.
    #[must_use]
    pub fn root_keys(&self) -> &BTreeMap<u64, RootKey> {
        &self.application_data.root_keys
    }

    /// Returns whether an application deleted this invoice. A deleted invoice is hidden from clients, and its hash
    /// cannot be reused.
    #[must_use]
    pub fn is_deleted(&self, hash: &PaymentHash) -> bool {
        self.application_data.deleted.contains(hash)
    }

    /// Returns the names of the desired members, by member slot. Empty if the list was never set.
    #[must_use]
    pub fn wanted(&self) -> &BTreeMap<ReplicaId, String> {
        &self.wanted.names
    }

    /// Returns whether a new replica may take this member slot: the slot is desired and its previous replica was
    /// removed.
    #[must_use]
    pub fn is_open(&self, seat: ReplicaId) -> bool {
        self.wanted.is_open(&self.member_slots, &self.extended.retired_replicas, seat)
    }

    /// Returns the values of all firewall rules, ordered by name.
    pub fn firewall_rules(&self) -> impl Iterator<Item = &[u8]> {
        self.firewall.rules.values().map(Vec::as_slice)
    }

    /// Returns the index of the entry that last changed the firewall rules, or 0.
    #[must_use]
    pub fn firewall_revision(&self) -> u64 {
        self.firewall.revision
    }

    /// Returns whether a front node is active, disabled or removed.
    #[must_use]
    pub fn front_node_mode(&self, node: &NodePubkey) -> FrontNodeMode {
        self.nodes().front_node_mode(node)
    }

    /// Returns a front node's connection settings, if they are in the replicated state and the node was not removed.
    #[must_use]
    pub fn front_node_access(&self, node: &NodePubkey) -> Option<&FrontNodeAccess> {
        self.extended.front_nodes.get(node).and_then(|extra| extra.access.as_ref())
    }

    /// Maps the id of every replica that ever replaced another one to its member slot (the original replica's id).
    #[must_use]
    pub fn seats(&self) -> &BTreeMap<ReplicaId, ReplicaId> {
        &self.member_slots.taken
    }

    /// Returns a replica's member slot.
    #[must_use]
    pub fn seat_of(&self, replica: ReplicaId) -> ReplicaId {
        self.member_slots.seat_of(replica)
    }

    /// Returns the replica that currently holds a member slot.
    #[must_use]
    pub fn holder_of(&self, seat: ReplicaId) -> ReplicaId {
        self.member_slots.holder_of(seat)
    }

    /// Returns the member slot of every replica that has had a data directory, including removed ones.
    pub fn member_slots(&self) -> impl Iterator<Item = ReplicaId> {
        self.extended.stores.replicas().map(|replica| self.seat_of(replica))
    }

    /// Maps the id of each current replica that replaced another one to its member slot (the original replica's id).
    #[must_use]
    pub fn successors(&self) -> BTreeMap<ReplicaId, ReplicaId> {
        let taken = self.member_slots.taken.iter().map(|(replica, seat)| (*replica, *seat));
        let has_it = |(replica, seat): &(ReplicaId, ReplicaId)| {
            self.holder_of(*seat) == *replica && !self.retired_replicas().contains(replica)
        };
        taken.filter(has_it).collect()
    }

    /// Returns a replica id that has never been used, according to the replicated state.
    #[must_use]
    pub fn unused_replica_id(&self) -> ReplicaId {
        self.member_slots.unused_replica_id(&self.extended.stores, &self.extended.retired_replicas)
    }

    /// Returns the parts of an in-memory invoice, oldest first.
    #[must_use]
    pub fn parts_of(&self, hash: &PaymentHash) -> &[Part] {
        self.parts.get(hash).map_or(&[], Vec::as_slice)
    }

    /// Returns the parts of this very invoice, if it is in memory. A displaced one shares its hash with another.
    #[must_use]
    pub fn parts_of_invoice(&self, invoice: &Invoice) -> &[Part] {
        let is_current = self.invoice(&invoice.hash).is_some_and(|current| current.secret == invoice.secret);
        if is_current { self.parts_of(&invoice.hash) } else { &[] }
    }

    /// Returns the store that this replica id is bound to, if any.
    #[must_use]
    pub fn store_of(&self, replica: ReplicaId) -> Option<StoreId> {
        self.extended.stores.store_of(replica)
    }

    /// Returns a committed entry that this replica acknowledged. The replica may also have later entries.
    #[must_use]
    pub fn log_end_of(&self, replica: ReplicaId) -> Option<LogPosition> {
        self.extended.stores.log_ends.get(&replica).copied()
    }

    /// Returns all webhooks, ordered by id.
    pub fn webhooks(&self) -> impl Iterator<Item = &Webhook> {
        self.application_data.webhooks.all.values()
    }

    /// Returns the webhook with this id.
    #[must_use]
    pub fn webhook(&self, id: u64) -> Option<&Webhook> {
        self.application_data.webhooks.all.get(&id)
    }
}
