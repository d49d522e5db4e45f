//! Estimates the age of CLN's last block.
//!
//! CLN reports no block time, and warns only during its first sync (lightningd/chaintopology.c). A node whose chain
//! backend gets no more blocks would therefore seem current, and the cluster could settle HTLCs that have expired.

use super::session::Session;
use mux_raft::types::BlockHeight;
use serde::{Deserialize, Serialize};
use tonic::Status;

/// LND reports itself as not synced once its last block is this many seconds old.
const SYNCED_FOR_S: u64 = 2 * 3_600;

/// A function that returns the Unix time in seconds.
pub(super) type UnixClock = fn() -> u64;

/// The highest block so far, and when a proxy first saw it. It is stored, so that no restart makes the block younger.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct HighestBlock {
    height: BlockHeight,
    pub(super) seen_at_s: u64,
}

impl HighestBlock {
    pub(super) const fn is_recent(self, now_s: u64) -> bool {
        now_s.saturating_sub(self.seen_at_s) <= SYNCED_FOR_S
    }
}

impl Session {
    /// Records CLN's current height.
    pub(super) async fn note_height(&self, height: BlockHeight, now_s: u64) -> Result<HighestBlock, Status> {
        let mut highest = self.highest_block.lock().await;
        if height > highest.height {
            let new = HighestBlock { height, seen_at_s: now_s };
            self.store().put_highest_block(new).await?;
            *highest = new;
        }
        Ok(*highest)
    }
}
