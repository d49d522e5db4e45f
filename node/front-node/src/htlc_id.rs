use mux_raft::types::CircuitKey;

/// An HTLC at this link's front node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HtlcId {
    /// Incoming channel.
    pub chan_id: u64,
    /// Index in that channel.
    pub htlc_id: u64,
}

impl From<CircuitKey> for HtlcId {
    fn from(key: CircuitKey) -> Self {
        Self { chan_id: key.chan_id, htlc_id: key.htlc_id }
    }
}
