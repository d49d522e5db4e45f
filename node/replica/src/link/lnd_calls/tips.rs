//! Tracks a front node's chain tip from its block notifications and, when available, from `GetInfo`.
//!
//! `synced_to_chain` alone does not show whether the height is current. It is also false while LND's subsystems process
//! a block, and when the last block is more than two hours old, which happens on every chain. The node counts as behind
//! only while blocks arrive faster than they can be mined, or when its last block is many hours old on a continuously
//! mined chain.

use mux_proto::chainrpc::BlockEpoch;
use mux_proto::lnrpc::GetInfoResponse;
use mux_raft::machine::command::ChainTip;
use std::collections::VecDeque;
use std::time::Duration;

/// A node counts as catching up if it receives this many blocks within [`CATCHING_UP_WITHIN`] and LND also reports that
/// it is not synced.
const CATCHING_UP_BLOCKS: usize = 4;
const CATCHING_UP_WITHIN: Duration = Duration::from_secs(60);

/// When blocks arrive in quick succession, the node counts as behind after this many blocks without a new `GetInfo`
/// response, even if the last response reported it as synced. `GetInfo` may hang while LND catches up with thousands of
/// blocks.
const BLOCKS_SINCE_INFO_MAX: u32 = 24;

/// On mainnet, a node that reports itself as not synced counts as behind once its last block is this old. Such a gap
/// between blocks occurs once in 500,000 years. With an older tip, the cluster could settle expired HTLCs.
const OLD_BLOCK: Duration = Duration::from_secs(4 * 3_600);

/// The equivalent of [`OLD_BLOCK`] for test networks, where mining is irregular.
const OLD_TEST_BLOCK: Duration = Duration::from_secs(24 * 3_600);

/// Networks on which blocks are mined on demand.
const ON_DEMAND_NETWORKS: [&str; 2] = ["regtest", "simnet"];

/// Returns the age that the last block of a network never reaches, if there is one.
pub(crate) fn old_block_age(network: &str) -> Option<Duration> {
    match network {
        "mainnet" => Some(OLD_BLOCK),
        network => (!ON_DEMAND_NETWORKS.contains(&network)).then_some(OLD_TEST_BLOCK),
    }
}

/// Tracks a node's chain tip and whether it is current. Pure; the caller passes the time since the link started.
#[derive(Debug, Default)]
pub(super) struct TipTracker {
    /// Block age above which the tip counts as outdated. `None` means no limit.
    old_after: Option<Duration>,
    tip: Option<ChainTip>,
    is_synced: bool,
    is_old: bool,
    /// The time at which the block of the last `GetInfo` response becomes old. Notifications do not give a block's age.
    recent_until: Duration,
    /// Arrival times of the most recent blocks.
    blocks: VecDeque<Duration>,
    /// Number of blocks since `is_synced` was last updated.
    blocks_since_info: u32,
}

impl TipTracker {
    /// Creates a tracker. `network` is LND's name for the network.
    pub(super) fn new(network: &str) -> Self {
        Self { old_after: old_block_age(network), is_synced: true, ..Self::default() }
    }

    /// Handles a block notification. The first notification of a subscription is the current tip.
    pub(super) fn epoch(&mut self, epoch: &BlockEpoch, now: Duration) -> Option<ChainTip> {
        let hash = <[u8; 32]>::try_from(&*epoch.hash).ok()?;
        let is_new = self.tip.is_some_and(|tip| tip.height < epoch.height);
        let tip = self.seen(epoch.height, hash, now)?;
        if self.old_after.is_none() || now < self.recent_until {
            return Some(tip);
        }
        // The block can have any age. The protective force-close still needs the heights of new ones.
        is_new.then_some(ChainTip { synced: false, ..tip })
    }

    /// Handles a `GetInfo` response. `unix` is the current Unix time.
    pub(super) fn info(&mut self, info: &GetInfoResponse, now: Duration, unix: Duration) -> Option<ChainTip> {
        let mut hash = [0; 32];
        hex::decode_to_slice(&info.block_hash, &mut hash).ok()?;
        // LND prints block hashes in the reverse of their byte order.
        hash.reverse();
        let block_at = Duration::from_secs(u64::try_from(info.best_header_timestamp).unwrap_or(0));
        (self.is_synced, self.blocks_since_info) = (info.synced_to_chain, 0);
        let age = unix.saturating_sub(block_at);
        self.is_old = !info.synced_to_chain && self.old_after.is_some_and(|old_after| age > old_after);
        self.recent_until = now.saturating_add(self.old_after.unwrap_or_default().saturating_sub(age));
        self.seen(info.block_height, hash, now)
    }

    fn seen(&mut self, height: u32, hash: [u8; 32], now: Duration) -> Option<ChainTip> {
        if self.tip.is_some_and(|tip| tip.height < height) {
            self.blocks.push_back(now);
            self.blocks_since_info = self.blocks_since_info.saturating_add(1);
        }
        while self.blocks.len() > CATCHING_UP_BLOCKS {
            self.blocks.pop_front();
        }
        let first = self.blocks.front().filter(|_| self.blocks.len() == CATCHING_UP_BLOCKS);
        let fast = first.is_some_and(|first| now.saturating_sub(*first) < CATCHING_UP_WITHIN);
        let is_behind = (!self.is_synced && (fast || self.is_old))
            || (fast && self.blocks_since_info > BLOCKS_SINCE_INFO_MAX);
        self.tip = Some(ChainTip { height, hash, synced: !is_behind });
        self.tip
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(1_800_000_000);

    fn info(height: u32, synced: bool, age_hours: u64) -> GetInfoResponse {
        GetInfoResponse {
            block_height: height,
            block_hash: "ab".repeat(32),
            synced_to_chain: synced,
            best_header_timestamp: i64::try_from(NOW.as_secs() - age_hours * 3_600).unwrap(),
            ..GetInfoResponse::default()
        }
    }

    fn epoch(height: u32) -> BlockEpoch {
        BlockEpoch { height, hash: vec![1; 32].into() }
    }

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_block_notification_is_synced_only_after_get_info_has_shown_a_recent_block() {
        let mut tips = TipTracker::new("mainnet");
        assert_eq!(tips.epoch(&epoch(100), seconds(0)), None);
        assert!(!tips.epoch(&epoch(101), seconds(1)).unwrap().synced);
        assert!(tips.info(&info(101, true, 1), seconds(2), NOW).unwrap().synced);
        assert!(tips.epoch(&epoch(102), seconds(3 * 3_600)).unwrap().synced);
        assert_eq!(tips.epoch(&epoch(102), seconds(4 * 3_600)), None);
    }

    #[test]
    fn a_tip_stays_synced_until_the_last_block_exceeds_the_networks_age_limit() {
        let mut tips = TipTracker::new("mainnet");
        assert!(tips.info(&info(100, false, 3), seconds(1), NOW).unwrap().synced);
        assert!(
            !tips.info(&info(100, false, 5), seconds(2), NOW).unwrap().synced,
            "the node is unsynced and its last block is hours old"
        );
        let mut tips = TipTracker::new("testnet");
        assert!(tips.info(&info(100, false, 5), seconds(1), NOW).unwrap().synced);
        assert!(!tips.info(&info(100, false, 25), seconds(2), NOW).unwrap().synced);
        assert!(TipTracker::new("regtest").info(&info(100, false, 25), seconds(2), NOW).unwrap().synced);
    }

    #[test]
    fn a_node_is_not_synced_while_it_catches_up_with_the_chain() {
        let mut tips = TipTracker::new("simnet");
        assert!(tips.info(&info(100, false, 0), seconds(1), NOW).unwrap().synced);
        let behind: Vec<bool> =
            (101..110).map(|height| !tips.epoch(&epoch(height), seconds(2)).unwrap().synced).collect();
        assert_eq!(behind, [false, false, false, true, true, true, true, true, true]);
        assert!(tips.info(&info(110, true, 0), seconds(3), NOW).unwrap().synced);
        let tip = tips.epoch(&epoch(111), seconds(4)).unwrap();
        assert!(tip.synced && tip.height == 111 && tip.hash == [1; 32]);
    }

    #[test]
    fn a_synced_node_becomes_unsynced_after_24_rapid_blocks_without_get_info() {
        let mut tips = TipTracker::new("mainnet");
        assert!(tips.info(&info(100, true, 0), seconds(1), NOW).unwrap().synced);
        let synced = (101..1_000).filter(|height| tips.epoch(&epoch(*height), seconds(2)).unwrap().synced);
        assert_eq!(synced.count(), 24);
        assert!(tips.info(&info(1_000, true, 0), seconds(3), NOW).unwrap().synced);
        assert!(
            tips.epoch(&epoch(1_001), seconds(4)).unwrap().synced,
            "LND reported being synced after those blocks arrived"
        );
    }

    #[test]
    fn a_repeated_tip_is_not_treated_as_a_new_block() {
        let mut tips = TipTracker::new("simnet");
        for second in 0..100 {
            assert!(tips.info(&info(100, false, 0), seconds(second), NOW).unwrap().synced);
        }
    }
}
