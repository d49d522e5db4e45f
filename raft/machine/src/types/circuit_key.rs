use super::NodePubkey;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Identifies an HTLC at a front node. The node's key is included because `chan_id` and `htlc_id` alone can collide
/// between two front nodes that share a channel.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CircuitKey {
    /// The front node that intercepted the HTLC.
    pub node: NodePubkey,
    /// The incoming channel: its short channel id, or the alias of a zero-conf channel.
    pub chan_id: u64,
    /// Index of the HTLC in that channel.
    pub htlc_id: u64,
}

impl fmt::Display for CircuitKey {
    /// Formats the key as `node prefix/block x tx x output/htlc id`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (block, tx, output) =
            (self.chan_id >> 40, (self.chan_id >> 16) & 0xff_ffff, self.chan_id & 0xffff);
        write!(f, "{}/{block}x{tx}x{output}/{}", self.node.short(), self.htlc_id)
    }
}

impl fmt::Debug for CircuitKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
