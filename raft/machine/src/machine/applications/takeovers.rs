//! The invoices that an application created on a front node before it moved to the cluster, from feature level 15 on.
//!
//! The invoices stay on the node. The state has the hashes of those that are not final, and the settlements since the takeover.

use crate::types::{ApplicationId, LogTimeMs, NodePubkey, PaymentHash};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The most open or accepted invoices that an application can take over.
pub const TAKEOVER_INVOICES_MAX: usize = 10_000;

/// The most hashes in one [`TakeoverCommand::List`].
pub const TAKEOVER_BATCH_MAX: usize = 200;

/// The size limit of [`NodeSettlement::invoice`].
pub const SETTLEMENT_BYTES_MAX: usize = 6_000;

/// For how long after its end a takeover still reaches the node. The application may not have seen the settlements between
/// its stop and the takeover yet.
pub const TAKEOVER_GRACE_MS: LogTimeMs = 7 * 24 * 3_600_000;

/// For how long the state keeps a takeover that is not running.
pub const TAKEOVER_KEPT_MS: LogTimeMs = 30 * 24 * 3_600_000;

/// A step of a takeover. This is a stored format: only append new variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TakeoverCommand {
    /// Replaces any incomplete takeover of the application, and raises the cluster's indexes to the node's.
    Begin(NodeScan),
    /// Adds invoices that the scan found open or accepted. The takeover counts from the last batch on.
    List {
        /// The [`NodeScan::id`].
        scan: u64,
        /// At most [`TAKEOVER_BATCH_MAX`] hashes.
        hashes: Vec<PaymentHash>,
        /// Whether this batch completes the list.
        is_last: bool,
    },
    /// Records that a listed invoice is final. Changes nothing if that is known.
    Resolve {
        /// The invoice's payment hash.
        hash: PaymentHash,
        /// `None` if the invoice was canceled or deleted.
        settlement: Option<NodeSettlement>,
    },
}

/// What one pass through a node's invoices has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeScan {
    /// A random number, which keeps the batches of concurrent scans apart.
    pub id: u64,
    /// The front node.
    pub node: NodePubkey,
    /// The node's last `add_index`. Later invoices are not taken over.
    pub add_index: u64,
    /// The node's last `settle_index`. Later settlements get an index of the cluster.
    pub settle_index: u64,
    /// The node's last `payment_index`. The application may track the payments up to it.
    pub payment_index: u64,
    /// An `add_index` up to which all invoices are final.
    pub final_until: u64,
}

/// A settled invoice as its node reports it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSettlement {
    /// The node's `settle_index`.
    pub node_index: u64,
    /// The encoded `lnrpc.Invoice`, which contains the preimage.
    pub invoice: Vec<u8>,
}

impl fmt::Debug for NodeSettlement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeSettlement").field("node_index", &self.node_index).finish_non_exhaustive()
    }
}

/// A settlement that has a `settle_index` of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptSettlement {
    /// The invoice's payment hash.
    pub hash: PaymentHash,
    /// The log time at which it got the index.
    pub indexed_at_ms: LogTimeMs,
    /// The node's record.
    pub settlement: NodeSettlement,
}

/// One application's takeover of a node's invoices.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    /// The node and its indexes.
    pub scan: NodeScan,
    /// The invoices that are not known to be final.
    pub open: BTreeSet<PaymentHash>,
    /// The settlements after the scan, by the cluster's `settle_index`.
    pub settled: BTreeMap<u64, KeptSettlement>,
    /// The log time of the last change, which is the end once no invoice is open.
    pub changed_at_ms: LogTimeMs,
    pub(crate) is_complete: bool,
}

impl Takeover {
    /// Returns whether the cluster waits for an invoice to become final.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.is_complete && !self.open.is_empty()
    }

    pub(crate) fn is_within(&self, period_ms: LogTimeMs, now_ms: LogTimeMs) -> bool {
        self.is_running() || now_ms < self.changed_at_ms.saturating_add(period_ms)
    }
}

/// The takeovers of all applications.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeovers {
    pub(crate) all: BTreeMap<ApplicationId, Takeover>,
    /// The number of settle indexes that takeovers have ever used.
    pub(crate) indexes_used: usize,
}

impl Takeovers {
    /// Returns an application's takeover, unless its list is incomplete.
    #[must_use]
    pub fn of(&self, id: ApplicationId) -> Option<&Takeover> {
        self.all.get(&id).filter(|takeover| takeover.is_complete)
    }

    /// Returns the running takeover of a node's invoices.
    #[must_use]
    pub fn running_at(&self, node: &NodePubkey) -> Option<(ApplicationId, &Takeover)> {
        let found = self.all.iter().find(|(_, one)| one.scan.node == *node && one.is_running());
        found.map(|(id, takeover)| (*id, takeover))
    }

    /// Returns whether an application may still track the payments that it made through a node.
    pub(crate) fn has_payments_at(&self, node: &NodePubkey) -> bool {
        self.all.values().any(|one| one.is_complete && one.scan.node == *node && one.scan.payment_index > 0)
    }

    /// Gives up the open invoices of a node that is removed.
    pub(crate) fn abandon(&mut self, node: &NodePubkey, now_ms: LogTimeMs) {
        self.all.retain(|_, one| one.is_complete || one.scan.node != *node);
        for takeover in self.all.values_mut().filter(|one| one.scan.node == *node && one.is_running()) {
            takeover.open.clear();
            takeover.changed_at_ms = now_ms;
        }
    }

    pub(crate) fn forget_old(&mut self, now_ms: LogTimeMs) {
        self.all.retain(|_, takeover| takeover.is_within(TAKEOVER_KEPT_MS, now_ms));
    }
}
