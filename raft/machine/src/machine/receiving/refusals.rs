//! The HTLCs that a link gives up without proposing them, from feature level 13 on.
//!
//! LND can replay an HTLC whose FAIL it has accepted, and lists it as pending while the peer withholds its revocation.
//! If the cause of the failure has passed by then, the replay would count towards a payment, although its payer gets it
//! back. A link therefore lists such an HTLC in its link report first, and the state machine then fails its proposals.

use super::{Receiving, ReceivingHandler};
use crate::machine::cluster::{CHANNEL_SLOTS_MAX, NodeView};
use crate::machine::model::FAIL_KEPT_BLOCKS;
use crate::types::{BlockHeight, CircuitKey, NodePubkey};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

/// The maximum number of refused HTLCs in one link report. Keeps an entry below the log store's 7 KB limit.
pub const REFUSALS_PER_ENTRY_MAX: usize = 128;

/// An HTLC that must never count towards a payment, unless the state already has it. This is a stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedHtlc {
    /// Incoming channel at the front node.
    pub chan_id: u64,
    /// Index of the HTLC in that channel.
    pub htlc_id: u64,
    /// The CLTV expiry of the incoming HTLC.
    pub incoming_expiry: BlockHeight,
}

/// The snapshot section of the refused HTLCs, by front node and channel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Refusals(BTreeMap<(NodePubkey, u64), ChannelRefusals>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct ChannelRefusals {
    /// The latest refusals, oldest first, at most as many as a channel can have pending. A peer that keeps a failed
    /// HTLC pending withholds its revocation, so it cannot add the HTLCs that would displace that refusal.
    htlc_ids: VecDeque<u64>,
    /// Above every index that no longer fits into `htlc_ids`. A lower index is failed, except after a restore.
    floor: u64,
    /// The height by which all refused HTLCs have expired.
    expiry: BlockHeight,
}

impl Refusals {
    /// Returns whether the HTLC is refused by its own index, rather than by its channel's floor.
    pub(crate) fn names(&self, key: &CircuitKey) -> bool {
        self.0.get(&(key.node, key.chan_id)).is_some_and(|channel| channel.htlc_ids.contains(&key.htlc_id))
    }

    pub(super) fn is_below_floor(&self, key: &CircuitKey) -> bool {
        self.0.get(&(key.node, key.chan_id)).is_some_and(|channel| key.htlc_id < channel.floor)
    }
}

impl Receiving {
    /// Returns whether the state machine fails this HTLC if it is proposed, even after a restore. A record of the HTLC
    /// takes precedence.
    #[must_use]
    pub fn is_refused(&self, key: &CircuitKey) -> bool {
        self.refusals.names(key)
    }
}

impl ReceivingHandler<'_> {
    pub(crate) fn refuse_htlcs(&mut self, node: NodePubkey, htlcs: &[RefusedHtlc]) {
        // The link waits until it sees the refusal, so that of an expired HTLC must last too.
        let height = self.nodes().certain_height(&node).unwrap_or(0);
        for htlc in htlcs {
            let channel = self.receiving.refusals.0.entry((node, htlc.chan_id)).or_default();
            channel.expiry = channel.expiry.max(htlc.incoming_expiry).max(height);
            channel.htlc_ids.retain(|known| *known != htlc.htlc_id);
            channel.htlc_ids.push_back(htlc.htlc_id);
            if channel.htlc_ids.len() > usize::from(CHANNEL_SLOTS_MAX)
                && let Some(oldest) = channel.htlc_ids.pop_front()
            {
                channel.floor = channel.floor.max(oldest.saturating_add(1));
            }
            self.step.nodes.insert(node);
        }
    }

    /// Drops the channels whose refused HTLCs have all expired, and so are too late to join a set. A removed node keeps
    /// its refusals until then, because it can be added again.
    pub(crate) fn forget_refusals(&mut self) {
        let heights = NodeView { rules: self.rules, now: self.now, cluster: self.cluster };
        self.receiving.refusals.0.retain(|(node, _), channel| {
            let last = channel.expiry.saturating_add(FAIL_KEPT_BLOCKS);
            heights.certain_height(node).is_none_or(|height| height <= last)
        });
    }
}
