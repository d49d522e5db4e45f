//! The place of a restored cluster among the clusters of its seed, from feature level 13 on.

use super::Restore;
use super::history::RecordOrigin;
use crate::types::{LogTimeMs, NodePubkey, PaymentHash};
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
pub(crate) struct Lineage {
    pub(crate) token: FenceToken,
    /// The last entry that the restore had, from the backup or from a copy of the Raft log.
    pub(crate) parent: Option<RecordOrigin>,
    /// The front nodes whose journals the restore could not read.
    pub(crate) unread: BTreeSet<NodePubkey>,
    /// The payments that a fenced replica may settle or may have settled, by hash and front node, with the address of
    /// the proxy. An entry stays until that proxy has withdrawn the HTLCs and its journal has been read.
    pub(crate) unresolved: BTreeMap<(PaymentHash, NodePubkey), String>,
    /// Whether an operator has ended the wait for those front nodes.
    pub(crate) is_wait_ended: bool,
    /// The number of settle indexes for which no receipt has been read yet.
    pub(crate) missing_payments: u64,
    /// The front nodes that were fenced, and paid nothing that the restore lacks.
    pub(crate) complete_payers: BTreeSet<NodePubkey>,
    /// The front nodes that the restore read, or whose journals it awaits.
    pub(crate) front_nodes: BTreeSet<NodePubkey>,
    /// Whether every payment that the restore may lack has a signed tag.
    pub(crate) has_signed_tags: bool,
    /// The [`crate::machine::State::unreconciled_since_ms`] of the backup.
    pub(crate) unreconciled_since_ms: Option<LogTimeMs>,
    /// The sequence number and time that an earlier generation gave to each event that was recovered late.
    pub(crate) original_events: BTreeMap<u64, (u64, LogTimeMs)>,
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
    pub(crate) const fn is_empty(&self) -> bool {
        self.parent.is_none()
    }
}

impl Restore {
    /// Returns the front nodes at which a fenced cluster may have settled this payment without this cluster's knowledge.
    pub(super) fn unresolved_at(&self, hash: PaymentHash) -> impl Iterator<Item = &NodePubkey> {
        let nodes = (hash, NodePubkey([0; 33]))..=(hash, NodePubkey([u8::MAX; 33]));
        self.lineage.unresolved.range(nodes).map(|((_, node), _)| node)
    }

    /// Returns whether a fenced replica may settle this payment. LND may then report a settle before its receipt is read.
    pub(crate) fn is_left_to_fenced(&self, hash: PaymentHash) -> bool {
        self.unresolved_at(hash).next().is_some()
    }

    /// Makes those payments fail instead of waiting. Returns whether any of them waited.
    pub(crate) fn end_wait_for_fenced_settles(&mut self) -> bool {
        !self.lineage.unresolved.is_empty() && !std::mem::replace(&mut self.lineage.is_wait_ended, true)
    }

    /// Returns the highest `add_index` whose invoice must not expire, because a journal may still show that it was paid.
    pub(crate) fn last_undecidable_invoice(&self) -> u64 {
        if self.lineage.unread.is_empty() || self.are_gaps_accepted { 0 } else { self.generation() }
    }

    /// Returns what this cluster shows to the proxies' fences.
    #[must_use]
    pub fn fence_token(&self) -> FenceToken {
        self.lineage.token
    }

    /// Returns the last entry of the earlier generation that the latest restore had.
    #[must_use]
    pub fn parent_origin(&self) -> Option<RecordOrigin> {
        self.lineage.parent
    }

    /// Returns whether the restore could not read this front node's journal, and no replica has done so since.
    #[must_use]
    pub fn awaits_journal(&self, node: &NodePubkey) -> bool {
        self.lineage.unread.contains(node)
    }

    /// Returns whether [`Self::awaits_journal`] holds for any front node.
    #[must_use]
    pub fn awaits_any_journal(&self) -> bool {
        !self.lineage.unread.is_empty()
    }

    /// Records how many payments the unread journals must supply.
    pub const fn expect_late_payments(&mut self, count: u64) {
        self.lineage.missing_payments = count;
    }

    /// Returns whether the restore fenced this front node, and has every payment that the node was asked to send.
    #[must_use]
    pub fn has_all_payments_of(&self, node: &NodePubkey) -> bool {
        self.lineage.complete_payers.contains(node)
    }

    /// Returns whether the restore is known to have fenced a proxy.
    #[must_use]
    pub fn has_fenced_a_proxy(&self) -> bool {
        !self.lineage.complete_payers.is_empty()
    }

    /// Returns whether the restore read this front node's journal or left a gap for it.
    #[must_use]
    pub fn is_known_to_restore(&self, node: &NodePubkey) -> bool {
        self.lineage.front_nodes.contains(node)
    }

    /// Returns whether every outgoing payment that the restore may lack has a signed tag.
    #[must_use]
    pub fn lacks_only_signed_payments(&self) -> bool {
        self.lineage.has_signed_tags
    }

    /// Returns the sequence number and time under which an earlier generation announced this event.
    #[must_use]
    pub fn original_event(&self, sequence: u64) -> Option<(u64, LogTimeMs)> {
        self.lineage.original_events.get(&sequence).copied()
    }
}
