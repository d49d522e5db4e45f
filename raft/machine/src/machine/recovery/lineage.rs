//! The place of a restored cluster among the clusters of its seed, from feature level 13 on.

use super::Recovery;
use crate::machine::apply::ApplyEffects;
use crate::machine::level;
use crate::machine::model::InvoiceState;
use crate::machine::receipt::RecordOrigin;
use crate::machine::state::State;
use crate::mutant::{Mutant, planted};
use crate::types::{LogTimeMs, NodePubkey, PaymentHash, ReplicaId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What a proxy's fence compares. A cluster that no version from 0.9.0 on has restored has the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FenceToken {
    /// Higher than that of every generation that the restore knew.
    pub counter: u64,
    /// A random number, which tells two restores with the same counter apart.
    pub id: u64,
}

/// The snapshot section of the latest restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) struct Lineage {
    token: FenceToken,
    /// The last entry that the restore had, from the backup or from a copy of the Raft log.
    pub(super) parent: Option<RecordOrigin>,
    /// The front nodes whose journals the restore could not read.
    pub(super) unread: BTreeSet<NodePubkey>,
    /// The payments that a fenced replica may settle or may have settled, by hash and front node, with the address of
    /// the proxy. An entry stays until that proxy has withdrawn the HTLCs and its journal has been read.
    pub(super) unresolved: BTreeMap<(PaymentHash, NodePubkey), String>,
    /// Whether an operator has ended the wait for those front nodes.
    pub(super) is_wait_ended: bool,
    /// The number of settle indexes for which no receipt has been read yet.
    pub(super) missing_payments: u64,
    /// The front nodes that were fenced, and paid nothing that the restore lacks.
    complete_payers: BTreeSet<NodePubkey>,
    /// The front nodes that the restore read, or whose journals it awaits.
    pub(super) front_nodes: BTreeSet<NodePubkey>,
    /// Whether every payment that the restore may lack has a signed tag.
    has_signed_tags: bool,
    /// The [`State::unreconciled_since_ms`] of the backup.
    unreconciled_since_ms: Option<LogTimeMs>,
    /// The sequence number and time that an earlier generation gave to each event that was recovered late.
    pub(super) original_events: BTreeMap<u64, (u64, LogTimeMs)>,
}

/// What a restore found out at the proxies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Takeover {
    pub token: FenceToken,
    /// The front nodes whose journals could not be read.
    pub unread: BTreeSet<NodePubkey>,
    /// The payments that a fenced replica can still settle, by hash and front node, with the address of the proxy.
    pub unresolved: BTreeMap<(PaymentHash, NodePubkey), String>,
    /// The front nodes that were fenced, and paid nothing that the restored state lacks.
    pub complete_payers: BTreeSet<NodePubkey>,
    /// The front nodes that the restore read, or that the backup or a journal names.
    pub front_nodes: BTreeSet<NodePubkey>,
    /// The front nodes whose addresses, certificates and macaroon have a valid MAC in the restored state.
    pub signed_nodes: BTreeSet<NodePubkey>,
    /// The front nodes that have an outgoing payment in any copy of the Raft log. The reconciliation must read them.
    pub payers: BTreeSet<NodePubkey>,
}

impl Lineage {
    pub(in crate::machine) const fn is_empty(&self) -> bool {
        self.parent.is_none()
    }
}

impl Recovery {
    /// Returns whether an invoice of an earlier generation may have been paid in a gap.
    pub(super) fn may_lack_payments(&self) -> bool {
        !self.lineage.is_empty() && !self.gaps.is_empty() && !planted(Mutant::RestoreTrustsGaps)
    }

    /// Returns the front nodes at which a fenced cluster may have settled this payment without this cluster's knowledge.
    pub(in crate::machine) fn unresolved_at(&self, hash: PaymentHash) -> impl Iterator<Item = &NodePubkey> {
        let nodes = (hash, NodePubkey([0; 33]))..=(hash, NodePubkey([u8::MAX; 33]));
        self.lineage.unresolved.range(nodes).map(|((_, node), _)| node)
    }

    /// Returns whether a fenced replica may settle this payment. LND may then report a settle before its receipt is read.
    pub(in crate::machine) fn is_left_to_fenced(&self, hash: PaymentHash) -> bool {
        self.unresolved_at(hash).next().is_some()
    }

    /// Makes those payments fail instead of waiting. Returns whether any of them waited.
    pub(in crate::machine) fn end_wait_for_fenced_settles(&mut self) -> bool {
        !self.lineage.unresolved.is_empty() && !std::mem::replace(&mut self.lineage.is_wait_ended, true)
    }

    /// Returns the highest `add_index` whose invoice must not expire, because a journal may still show that it was paid.
    pub(in crate::machine) fn last_undecidable_invoice(&self) -> u64 {
        if self.lineage.unread.is_empty() || self.are_gaps_accepted { 0 } else { self.generation() }
    }
}

impl State {
    /// Returns what this cluster shows to the proxies' fences.
    #[must_use]
    pub fn fence_token(&self) -> FenceToken {
        self.recovery.lineage.token
    }

    /// Returns the last entry of the earlier generation that the latest restore had.
    #[must_use]
    pub fn parent_origin(&self) -> Option<RecordOrigin> {
        self.recovery.lineage.parent
    }

    /// Returns whether the restore could not read this front node's journal, and no replica has done so since.
    #[must_use]
    pub fn awaits_journal(&self, node: &NodePubkey) -> bool {
        self.recovery.lineage.unread.contains(node)
    }

    /// Returns whether [`Self::awaits_journal`] holds for any front node.
    #[must_use]
    pub fn awaits_any_journal(&self) -> bool {
        !self.recovery.lineage.unread.is_empty()
    }

    /// Returns the payments that a fenced replica could settle at this node and that this cluster has not accepted, each
    /// with the address of the proxy.
    pub fn unaccepted_fenced_payments(&self, node: NodePubkey) -> impl Iterator<Item = (&PaymentHash, &str)> {
        let is_accepted =
            |hash| self.invoice(hash).is_some_and(|invoice| invoice.state == InvoiceState::Accepted);
        let payments = self.recovery.lineage.unresolved.iter();
        payments
            .filter(move |((hash, at), _)| *at == node && !is_accepted(hash))
            .map(|((hash, _), proxy)| (hash, proxy.as_str()))
    }

    /// Returns the addresses of the proxies for whose journals the payments of open invoices wait.
    #[must_use]
    pub fn awaited_proxies(&self) -> BTreeSet<&str> {
        let lineage = &self.recovery.lineage;
        let is_open = |hash| self.invoice(hash).is_none_or(|invoice| invoice.state == InvoiceState::Open);
        let payments = lineage.unresolved.iter().filter(|_| !lineage.is_wait_ended);
        payments
            .filter(|((hash, node), _)| self.front_node(node).is_some() && is_open(hash))
            .map(|(_, proxy)| proxy.as_str())
            .collect()
    }

    /// Records how many payments the unread journals must supply.
    pub const fn expect_late_payments(&mut self, count: u64) {
        self.recovery.lineage.missing_payments = count;
    }

    /// Returns whether the restore fenced this front node, and has every payment that the node was asked to send.
    #[must_use]
    pub fn has_all_payments_of(&self, node: &NodePubkey) -> bool {
        self.recovery.lineage.complete_payers.contains(node)
    }

    /// Returns whether the restore is known to have fenced a proxy.
    #[must_use]
    pub fn has_fenced_a_proxy(&self) -> bool {
        !self.recovery.lineage.complete_payers.is_empty()
    }

    /// Returns whether the restore read this front node's journal or left a gap for it.
    #[must_use]
    pub fn is_known_to_restore(&self, node: &NodePubkey) -> bool {
        self.recovery.lineage.front_nodes.contains(node)
    }

    /// Returns whether this history has used a front node that it still has. Only there does another generation concern it: any
    /// other node may have served a rehearsal.
    #[must_use]
    pub fn has_used(&self, node: &NodePubkey) -> bool {
        self.front_node(node).is_some_and(|front| front.last_session > 0 || self.is_known_to_restore(node))
    }

    /// Returns whether every outgoing payment that the restore may lack has a signed tag.
    #[must_use]
    pub fn lacks_only_signed_payments(&self) -> bool {
        self.recovery.lineage.has_signed_tags
    }

    /// Returns the time from which outgoing payments may be missing, unless they are reconciled. The backup of a cluster
    /// that was not reconciled also lacks those since the earlier backup.
    #[must_use]
    pub fn unreconciled_since_ms(&self) -> Option<LogTimeMs> {
        let restored = self.restored().filter(|_| self.needs_payment_reconciliation())?;
        Some(self.recovery.lineage.unreconciled_since_ms.unwrap_or(restored.time_ms))
    }

    /// Returns the sequence number and time under which an earlier generation announced this event.
    #[must_use]
    pub fn original_event(&self, sequence: u64) -> Option<(u64, LogTimeMs)> {
        self.recovery.lineage.original_events.get(&sequence).copied()
    }

    /// Records a restore of this state. Call it before anything else changes the state.
    pub fn begin_lineage(&mut self, takeover: Takeover) {
        let Takeover { token, unread, unresolved, mut complete_payers, front_nodes, signed_nodes, payers } =
            takeover;
        let origin = self.origin();
        let unreconciled_since_ms = self.unreconciled_since_ms();
        let is_reconciled = unreconciled_since_ms.is_none();
        let has_signed_tags = self.feature_level() >= level::LINEAGE
            && (is_reconciled || self.recovery.lineage.has_signed_tags);
        let former = std::mem::take(&mut self.recovery.lineage);
        if !is_reconciled {
            complete_payers.retain(|node| former.complete_payers.contains(node));
        }
        self.recovery.lineage = Lineage {
            token,
            parent: Some(origin),
            unread,
            unresolved,
            is_wait_ended: false,
            missing_payments: 0,
            complete_payers,
            front_nodes,
            has_signed_tags,
            unreconciled_since_ms,
            original_events: former.original_events,
        };
        // The new replicas note their own issuers.
        self.recovery.issuers = Default::default();
        self.check_paths_except(&signed_nodes);
        self.sending.note_used_nodes(payers);
        self.sending.distrust_missing_records();
        self.raise_feature_level(&mut ApplyEffects::default(), level::LINEAGE.max(self.feature_level()));
    }

    /// Lets a member of a restored cluster use an id that the earlier cluster had retired.
    pub fn reinstate_replica(&mut self, replica: ReplicaId) {
        self.extended.retired_replicas.remove(&replica);
    }
}
