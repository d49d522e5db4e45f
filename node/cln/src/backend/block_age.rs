//! Reads the time of CLN's last block from its header.
//!
//! `getinfo` has no block time, and warns only during the first sync (lightningd/chaintopology.c). A node whose chain
//! backend is behind would therefore seem current, and the cluster could settle HTLCs that have expired.

use super::session::Session;
use crate::protocol::BLOCK_METHOD;
use mux_machine::types::BlockHeight;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::ops::Range;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Status;

/// LND reports itself as not synced once its last block is this many seconds old.
const SYNCED_FOR_S: u64 = 2 * 3_600;

/// How long a caller waits for the chain backend. It then gets the time of the block that was read before.
const READ_WAIT: Duration = Duration::from_secs(2);

/// The position of the timestamp in a block, in hex digits.
const TIME_DIGITS: Range<usize> = 136..144;

/// A function that returns the Unix time in seconds.
pub(super) type UnixClock = fn() -> u64;

/// The result of [`BLOCK_METHOD`].
#[derive(Deserialize)]
struct RawBlock {
    block: Option<String>,
}

/// The last block that was read. It is stored, so that a new session knows it while the chain backend is down.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BlockTime {
    height: Option<BlockHeight>,
    pub(super) unix_s: u64,
    /// Set only in a record from version 0.7.0 of the plugin, whose time is not that of the block. Version 0.10.0 requires
    /// the field.
    is_estimated: bool,
}

impl BlockTime {
    fn of(height: BlockHeight, raw: RawBlock) -> Result<Self, Status> {
        let time = raw.block.and_then(|block| u32::from_str_radix(block.get(TIME_DIGITS)?, 16).ok());
        let time = time.ok_or_else(|| Status::not_found("the chain backend does not have the block"))?;
        Ok(Self { height: Some(height), unix_s: time.swap_bytes().into(), is_estimated: false })
    }

    /// Forgets an estimate, and the time of a block above `tip`.
    pub(super) fn up_to(self, tip: BlockHeight) -> Self {
        if self.height <= Some(tip) && !self.is_estimated { self } else { Self::default() }
    }

    pub(super) const fn is_recent(self, now_s: u64) -> bool {
        now_s.saturating_sub(self.unix_s) <= SYNCED_FOR_S
    }
}

impl Session {
    /// Returns the time of the block at `height`, or that of an earlier one if the chain backend does not respond.
    pub(super) async fn time_of_block(&self, height: BlockHeight) -> BlockTime {
        self.wanted_block.send_replace(Some(height));
        let mut known = self.block_time.subscribe();
        let _ = timeout(READ_WAIT, known.wait_for(|known| known.height >= Some(height))).await;
        *self.block_time.borrow()
    }

    /// Reads one block at a time, so that a slow chain backend gets no additional calls.
    pub(super) async fn keep_reading_blocks(&self) -> Result<!, Status> {
        let mut wanted = self.wanted_block.subscribe();
        loop {
            let (height, known) = (*wanted.borrow_and_update(), *self.block_time.borrow());
            if let Some(height) = height.filter(|_| known.height != height) {
                let result = self.plugin.call(BLOCK_METHOD, json!({ "height": height })).await;
                match result.and_then(|raw| BlockTime::of(height, raw)) {
                    Ok(time) => {
                        self.block_time.send_replace(time);
                        self.store().put_block_time(time).await?;
                    }
                    Err(error) => {
                        tracing::warn!(height, error = error.message(), "failed to read a block's time")
                    }
                }
            }
            let _ = wanted.changed().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_block_comes_only_from_its_header() {
        let time = |block| BlockTime::of(0, RawBlock { block }).ok().map(|time| time.unix_s);
        assert_eq!(time(Some(format!("{}29ab5f49ffff001d", "00".repeat(68)))), Some(1_231_006_505));
        assert_eq!([time(None), time(Some("00".into()))], [None; 2]);
        let stored: BlockTime =
            serde_json::from_str(r#"{"height":0,"unix_s":1,"is_estimated":true}"#).unwrap();
        assert_eq!(stored.up_to(0), BlockTime::default());
    }
}
