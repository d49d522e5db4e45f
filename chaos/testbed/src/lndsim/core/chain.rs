use mux_proto::{chainrpc::BlockEpoch, lndsim::v1 as ctl};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// Maximum number of reorganizations that are recorded. Older ones are only counted.
const FORKS_KEPT: usize = 64;

/// LND does not consider itself synced if its best block is older than this (lnwallet/btcwallet/btcwallet.go,
/// `IsSynced`).
const STALE_MS: u64 = 2 * 60 * 60 * 1_000;

/// The blockchain, and how much of it the node has seen.
///
/// A block's hash is derived from the network, the height and the reorganizations below it, so simulated nodes on one
/// network agree on hashes without communicating.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chain {
    network: String,
    tip: u32,
    /// For each reorganization, the height of the first replaced block. The oldest reorganization comes first.
    forks: Vec<u32>,
    forks_total: u64,
    seen: u32,
    /// Whether a test has frozen the node's view of the chain, so that it sees no new blocks.
    pub frozen: bool,
    /// Number of blocks by which the node lags behind the tip.
    pub lag_blocks: u32,
    /// If false, `GetInfo` never reports the node as synced. See [`Self::is_synced`] for the other conditions.
    pub synced: bool,
    /// The time at which the newest block was mined, in Unix milliseconds; 0 if not known yet.
    pub found_unix_ms: u64,
    /// Whether the chain backend is stalled: it neither responds nor announces blocks.
    pub backend_stopped: bool,
    /// The rate at which a node that is behind receives blocks; 0 delivers all at once.
    pub blocks_per_second: u32,
    /// Whether the node's claims of HTLC outputs are kept from confirming.
    #[serde(default)]
    pub(super) claims_stuck: bool,
}

impl Chain {
    /// Creates a chain that the node has seen up to the tip.
    #[must_use]
    pub fn new(network: &str, height: u32) -> Self {
        Self { network: network.to_owned(), tip: height, seen: height, synced: true, ..Self::default() }
    }

    /// Returns `synced_to_chain` for `GetInfo`: false while the node is catching up or the newest block is stale.
    #[must_use]
    pub fn is_synced(&self, now_ms: u64) -> bool {
        let fresh = now_ms.saturating_sub(self.found_unix_ms) <= STALE_MS;
        self.synced && fresh && (self.frozen || self.seen >= self.tip.saturating_sub(self.lag_blocks))
    }

    /// Returns the height that the node has seen.
    #[must_use]
    pub fn height(&self) -> u32 {
        self.seen
    }

    /// Returns the height of the chain's tip.
    #[must_use]
    pub fn tip(&self) -> u32 {
        self.tip
    }

    /// Returns the hash of a block on the current branch.
    #[must_use]
    pub fn hash(&self, height: u32) -> [u8; 32] {
        let below = self.forks.iter().filter(|fork| **fork <= height).count() as u64;
        let buried = self.forks_total.saturating_sub(self.forks.len() as u64);
        let mut hasher = Sha256::new();
        hasher.update(self.network.as_bytes());
        hasher.update(height.to_be_bytes());
        hasher.update(if below == 0 { 0 } else { below + buried }.to_be_bytes());
        hasher.finalize().into()
    }

    /// Returns LND's notification for the block at this height.
    #[must_use]
    pub fn epoch(&self, height: u32) -> BlockEpoch {
        BlockEpoch { hash: self.hash(height).to_vec().into(), height }
    }

    /// Adds blocks to the chain; the node sees them with [`Self::next_seen`].
    pub fn mine(&mut self, blocks: u32, now_ms: u64) {
        self.tip = self.tip.saturating_add(blocks);
        if blocks > 0 {
            self.found_unix_ms = now_ms;
        }
    }

    /// Truncates the chain to `height`. The node's view follows immediately.
    pub fn disconnect_to(&mut self, height: u32) {
        if height >= self.tip {
            return;
        }
        if self.forks.len() >= FORKS_KEPT {
            self.forks.remove(0);
        }
        self.forks.push(height.saturating_add(1));
        self.forks_total = self.forks_total.saturating_add(1);
        self.tip = height;
        self.seen = self.seen.min(height);
    }

    /// Advances the node's view by one block and returns the new height, or `None` if no block is available.
    pub fn next_seen(&mut self) -> Option<u32> {
        if self.frozen || self.backend_stopped || self.seen >= self.tip.saturating_sub(self.lag_blocks) {
            return None;
        }
        self.seen = self.seen.saturating_add(1);
        Some(self.seen)
    }

    /// Returns the chain state for the control API.
    #[must_use]
    pub fn view(&self, now_ms: u64) -> ctl::ChainView {
        ctl::ChainView {
            height: self.seen,
            hash: self.hash(self.seen).to_vec().into(),
            tip_height: self.tip,
            synced_to_chain: self.is_synced(now_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_nodes_of_one_network_agree_on_hashes_until_one_reorganises() {
        let (mut a, b) = (Chain::new("regtest", 100), Chain::new("regtest", 90));
        assert_eq!(a.hash(95), b.hash(95));
        assert_ne!(a.hash(95), Chain::new("simnet", 100).hash(95));
        let (kept, replaced) = (a.hash(97), a.hash(99));
        a.disconnect_to(97);
        a.mine(3, 1);
        assert_eq!((a.tip(), a.height()), (100, 97));
        assert_eq!(a.hash(97), kept);
        assert_ne!(a.hash(99), replaced);
    }

    #[test]
    fn a_lagging_or_frozen_node_does_not_see_the_tip() {
        let mut chain = Chain::new("regtest", 100);
        chain.lag_blocks = 2;
        chain.mine(3, 1);
        assert_eq!(chain.next_seen(), Some(101));
        assert_eq!(chain.next_seen(), None);
        chain.lag_blocks = 0;
        chain.frozen = true;
        assert_eq!(chain.next_seen(), None);
        chain.frozen = false;
        assert_eq!(chain.next_seen(), Some(102));
    }

    #[test]
    fn a_node_is_synced_if_it_has_all_blocks_and_the_tip_is_recent() {
        let mut chain = Chain::new("regtest", 100);
        chain.mine(1, 5_000);
        assert!(!chain.is_synced(5_000), "the node has not seen the newest block yet");
        chain.next_seen();
        assert!(chain.is_synced(5_000 + STALE_MS));
        assert!(!chain.is_synced(5_001 + STALE_MS));
        chain.mine(1, 5_001 + STALE_MS);
        chain.next_seen();
        assert!(chain.is_synced(5_001 + STALE_MS), "a new block makes the node synced again");
    }
}
