//! The rules for pruning records from memory.
//!
//! * A fail decision is pruned once the HTLC is final *and* its session has closed. A delayed duplicate proposal is
//!   then stale and cannot add the dead HTLC to a set. It is also pruned
//!   [`FAIL_KEPT_BLOCKS`](crate::machine::model::FAIL_KEPT_BLOCKS) after the HTLC's expiry, when any duplicate is too
//!   late to join. If LND replays a resolved HTLC in a later session, the link does not propose it, because the channel
//!   no longer lists it.
//! * A settle decision is never pruned here. It moves to the archive with its finished invoice: see `archiving`. An
//!   HTLC that LND settled without a decision is kept forever.
//! * A tombstone is pruned one hour after its invoice expires. From then on, the expiry alone rejects HTLCs.

use super::ReceivingHandler;
use super::timers::{highest_key, lowest_key};
use crate::types::{BlockHeight, CircuitKey, NodePubkey, SessionId};
use std::collections::BTreeSet;

impl ReceivingHandler<'_> {
    fn forget_tombstones(&mut self) {
        while let Some((end_ms, hash)) = self.receiving.index.tombstones.first().copied() {
            if end_ms > self.now.time_ms {
                break;
            }
            self.edit().remove_tombstone(&hash);
        }
    }

    /// Prunes the failed, final HTLCs of closed sessions.
    fn forget_ended(&mut self, node: NodePubkey) {
        let session = self.cluster.front_nodes.get(&node).and_then(|front| front.session.as_ref());
        let end: SessionId = session.map_or(SessionId::MAX, |session| session.id);
        let range = (node, 0, lowest_key(node))..(node, end, lowest_key(node));
        let ended: Vec<_> = self.receiving.index.ended.range(range).map(|(_, _, key)| *key).collect();
        for key in ended {
            self.edit().remove_htlc(&key);
        }
    }

    /// Prunes records that are no longer needed, and marks HTLCs whose outcome can no longer be determined as
    /// UNCONFIRMED.
    pub(crate) fn forget(&mut self) {
        self.forget_tombstones();
        let nodes: Vec<_> = self.cluster.front_nodes.keys().copied().collect();
        for node in nodes {
            self.forget_ended(node);
            if let Some(height) = self.nodes().certain_height(&node) {
                for key in below(&self.receiving.index.failed_until, node, height) {
                    if self.restore.status.as_ref().is_some_and(|restored| restored.in_doubt.contains(&key)) {
                        continue;
                    }
                    self.edit().remove_htlc(&key);
                }
                let unconfirmed = below(&self.receiving.index.unconfirmed_after, node, height);
                self.mark_unconfirmed(unconfirmed);
            }
        }
    }
}

/// Returns the node's HTLCs that `index` lists under a block height below `height`.
fn below(
    index: &BTreeSet<(NodePubkey, BlockHeight, CircuitKey)>,
    node: NodePubkey,
    height: BlockHeight,
) -> Vec<CircuitKey> {
    let Some(last) = height.checked_sub(1) else { return Vec::new() };
    let range = (node, 0, lowest_key(node))..=(node, last, highest_key(node));
    index.range(range).map(|(_, _, key)| *key).collect()
}
