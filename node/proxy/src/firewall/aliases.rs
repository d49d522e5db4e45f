//! The aliases of peers, looked up in LND's graph when an operator lists the peers.

use mux_proto::mux::v1::FirewallPeer;
use mux_raft::types::NodePubkey;
use muxd_front_node::{LndClient, LndError};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The time for the lookups of one call. The next call continues with the remaining peers.
const LOOKUPS_MAX: Duration = Duration::from_secs(2);

const VALID_FOR: Duration = Duration::from_secs(6 * 3_600);

/// The alias of each peer, and when it was looked up.
#[derive(Debug, Default)]
pub(super) struct AliasCache(Mutex<BTreeMap<NodePubkey, (String, Instant)>>);

impl AliasCache {
    /// Sets the aliases that are known or can be looked up in time.
    pub(super) async fn fill(&self, lnd: &LndClient, peers: &mut [FirewallPeer]) {
        self.0.lock().retain(|_, (_, at)| at.elapsed() < VALID_FOR);
        let key = |peer: &FirewallPeer| NodePubkey::try_from(&*peer.peer).ok();
        let unknown: Vec<_> =
            peers.iter().filter_map(key).filter(|key| !self.0.lock().contains_key(key)).collect();
        let _ = timeout(LOOKUPS_MAX, self.look_up(lnd, unknown)).await;
        let known = self.0.lock();
        for peer in peers {
            peer.alias =
                key(peer).and_then(|key| known.get(&key)).map(|(alias, _)| alias.clone()).unwrap_or_default();
        }
    }

    async fn look_up(&self, lnd: &LndClient, peers: Vec<NodePubkey>) {
        for peer in peers {
            let alias = match lnd.node_info(&peer, false).await {
                Ok(info) => info.node.unwrap_or_default().alias,
                Err(LndError::Rpc { code: tonic::Code::NotFound, .. }) => String::new(),
                Err(_) => return,
            };
            self.0.lock().insert(peer, (alias, Instant::now()));
        }
    }
}
