//! The aliases of peers, looked up in LND's graph when an operator lists the peers.

use mux_machine::types::NodePubkey;
use muxd_front_node::{LndClient, LndError};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, timeout};

const VALID_FOR: Duration = Duration::from_secs(6 * 3_600);

/// The alias of each peer, and when it was looked up.
#[derive(Debug, Default)]
pub(super) struct AliasCache(Mutex<BTreeMap<NodePubkey, (String, Instant)>>);

impl AliasCache {
    /// Sets the alias for each public key, if it is known or can be looked up within `limit`. The next call continues
    /// with the remaining peers.
    pub(super) async fn fill(&self, lnd: &LndClient, limit: Duration, peers: Vec<(&[u8], &mut String)>) {
        self.0.lock().retain(|_, (_, at)| at.elapsed() < VALID_FOR);
        let keys = peers.iter().filter_map(|(key, _)| NodePubkey::try_from(*key).ok());
        let unknown: BTreeSet<_> = keys.filter(|key| !self.0.lock().contains_key(key)).collect();
        let _ = timeout(limit, self.look_up(lnd, unknown)).await;
        let known = self.0.lock();
        for (key, alias) in peers {
            let found = NodePubkey::try_from(key).ok().and_then(|key| known.get(&key));
            *alias = found.map(|(alias, _)| alias.clone()).unwrap_or_default();
        }
    }

    async fn look_up(&self, lnd: &LndClient, peers: BTreeSet<NodePubkey>) {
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
