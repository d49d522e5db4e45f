//! Which nodes and channels may carry the parts of a hold invoice.
//!
//! A node must be able to claim a held HTLC after a force-close and a restart. From feature level 15 on, its link owner
//! records whether its release can.
//!
//! For a node without that record, the rule of level 8 applies: a new channel needs a `VerifyChannels` entry. LND before
//! 0.22 records a force-closed channel with id 0 if it was pending when LND started, and then delivers only one of the
//! on-chain HTLCs that share that id and an index.

use super::links::unknown;
use super::{Cluster, ClusterHandler};
use crate::machine::model::reply::{Reason, Reply, invalid};
use crate::types::{BlockHeight, NodePubkey};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of channels in one entry. Keeps an entry below the log store's 7 KB limit.
pub const CHANNELS_PER_ENTRY_MAX: usize = 512;

/// The block height at which LND's alias scids start. Zero-conf channels use an alias and need no verification.
const ALIAS_HEIGHT: u64 = 16_000_000;

/// Where the parts of hold invoices may arrive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HoldCarriers {
    /// Whether each node's release carries hold invoices.
    pub(crate) nodes: BTreeMap<NodePubkey, bool>,
    pub(crate) channels: BTreeMap<NodePubkey, VerifiedChannels>,
}

/// The verified channels of one front node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VerifiedChannels {
    /// The node's first reported height. No replica saw the opening of earlier channels, so they count as verified.
    since_height: BlockHeight,
    /// The ids of the verified channels that confirmed after `since_height`.
    later: BTreeSet<u64>,
}

impl VerifiedChannels {
    fn contains(&self, chan_id: u64) -> bool {
        let height = chan_id >> 40;
        height <= self.since_height.into() || height >= ALIAS_HEIGHT || self.later.contains(&chan_id)
    }
}

impl ClusterHandler<'_> {
    /// Requires verification of this node's channels that confirm after `height`. Keeps a height that is already set.
    pub(super) fn verify_channels_after(&mut self, node: NodePubkey, height: BlockHeight) {
        if self.rules.verified_channels {
            let first = || VerifiedChannels { since_height: height, later: BTreeSet::new() };
            self.cluster.holds.channels.entry(node).or_insert_with(first);
        }
    }

    pub(crate) fn verify_channels(&mut self, node: NodePubkey, chan_ids: &[u64]) -> Reply {
        if self.cluster.front_node(&node).is_none() {
            return unknown(node);
        }
        if chan_ids.len() > CHANNELS_PER_ENTRY_MAX {
            return invalid(Reason::TooManyChannels(CHANNELS_PER_ENTRY_MAX));
        }
        if let Some(verified) = self.cluster.holds.channels.get_mut(&node) {
            verified.later.extend(chan_ids);
        }
        Reply::Done
    }

    pub(crate) fn set_channel_slots(&mut self, node: NodePubkey, slots: &[(u64, u16)]) -> Reply {
        if self.cluster.front_node(&node).is_none() {
            return unknown(node);
        }
        if slots.len() > SLOTS_PER_ENTRY_MAX {
            return invalid(Reason::TooManySlots(SLOTS_PER_ENTRY_MAX));
        }
        for (chan_id, count) in slots {
            if *count < CHANNEL_SLOTS_MAX {
                self.cluster.slots.insert((node, *chan_id), *count);
            } else {
                self.cluster.slots.remove(&(node, *chan_id));
            }
        }
        Reply::Done
    }
}

/// The number of HTLC slots that BOLT 2 allows in one direction. It is assumed for a channel that has no record.
pub const CHANNEL_SLOTS_MAX: u16 = 483;

/// The maximum number of channels in one `SetChannelSlots` entry. Keeps an entry below the log store's 7 KB limit.
pub const SLOTS_PER_ENTRY_MAX: usize = 400;

impl Cluster {
    /// Returns the id and slot count of each of the node's channels with fewer than [`CHANNEL_SLOTS_MAX`] slots.
    pub fn channel_slots(&self, node: &NodePubkey) -> impl Iterator<Item = (u64, u16)> {
        self.slots.range((*node, 0)..=(*node, u64::MAX)).map(|((_, chan_id), slots)| (*chan_id, *slots))
    }

    /// Returns whether a channel may carry the parts of a hold invoice.
    #[must_use]
    pub fn admits_holds(&self, node: &NodePubkey, chan_id: u64) -> bool {
        let is_verified = || self.holds.channels.get(node).is_none_or(|verified| verified.contains(chan_id));
        self.carries_holds(node).unwrap_or_else(is_verified)
    }

    /// Returns whether a front node's release carries hold invoices, once a link owner has recorded that.
    #[must_use]
    pub fn carries_holds(&self, node: &NodePubkey) -> Option<bool> {
        self.holds.nodes.get(node).copied()
    }
}
