//! Fetches macaroons from the other replicas, over their mutual TLS.

use super::reference;
use super::store::MacaroonStore;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use mux_proto::mux::raft::v1::ReportRequest;
use mux_proto::mux::raft::v1::relay_request::Call;
use mux_raft::consensus::Consensus;
use mux_raft::types::ReplicaId;
use parking_lot::Mutex;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The time for one replica's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The time for which a join waits for the other replicas, and the interval at which it asks them.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
const CONFIRM_POLL: Duration = Duration::from_millis(100);

/// The minimum age of a macaroon that is deleted. It exceeds the time that a join can wait for its commit.
const UNUSED_AGE: Duration = Duration::from_secs(900);

/// This replica's macaroons, and its access to those of the other replicas.
pub struct JoinedMacaroons {
    /// The macaroons in the data directory.
    pub store: MacaroonStore,
    consensus: Arc<dyn Consensus>,
    pub(super) missing: Mutex<Vec<(String, String)>>,
}

impl JoinedMacaroons {
    /// Loads the macaroons from a data directory. Does blocking I/O.
    pub fn open(data_dir: &Path, consensus: Arc<dyn Consensus>) -> Arc<Self> {
        Arc::new(Self { store: MacaroonStore::open(data_dir), consensus, missing: Mutex::default() })
    }

    /// Returns the alias of each front node whose macaroon this replica could not get, with the reason.
    pub fn missing(&self) -> Vec<(String, String)> {
        self.missing.lock().clone()
    }

    /// Waits briefly for the other replicas to store a macaroon, and returns those that have not confirmed it.
    pub async fn unconfirmed(&self, name: &str) -> Vec<ReplicaId> {
        let wait = |id| async move {
            let stored = async {
                while self.ask(id, name).await.is_none() {
                    sleep(CONFIRM_POLL).await;
                }
            };
            timeout(CONFIRM_TIMEOUT, stored).await.is_err().then_some(id)
        };
        join_all(self.others().into_iter().map(wait)).await.into_iter().flatten().collect()
    }

    /// Returns a macaroon, after fetching and storing it if necessary.
    pub(super) async fn obtain(&self, name: &str) -> io::Result<Vec<u8>> {
        if let Some(macaroon) = self.store.get(name) {
            return Ok(macaroon);
        }
        let mut responses: FuturesUnordered<_> =
            self.others().into_iter().map(|id| self.ask(id, name)).collect();
        while let Some(response) = responses.next().await {
            if let Some(macaroon) = response {
                self.store.put(name, &macaroon).await?;
                return Ok(macaroon.to_vec());
            }
        }
        Err(io::Error::other("no reachable replica has the macaroon from `muxcli front-node join`"))
    }

    /// Deletes the macaroons that were replaced, or whose node was removed.
    pub(super) async fn delete_unused(&self) {
        // A replica that is still applying its log does not know yet which ones are in use.
        if !self.unused().is_empty() && self.consensus.read_barrier().await.is_ok() {
            for name in self.unused() {
                self.store.remove(&name).await;
            }
        }
    }

    fn unused(&self) -> Vec<String> {
        let mut names = self.store.names_older_than(UNUSED_AGE);
        self.consensus.state().read(|state| {
            for front in state.cluster.front_nodes() {
                if let Some(access) = state.cluster.front_node_access(&front.node) {
                    names.retain(|name| *name != reference::name(&front.node, access));
                }
            }
            for (node, terms) in &state.cluster.definition().joins {
                if let Some(marker) = terms.value.paying.as_ref().and_then(|paying| paying.macaroon.as_ref())
                {
                    names.retain(|name| *name != reference::paying_name(node, marker));
                }
            }
        });
        names
    }

    fn others(&self) -> Vec<ReplicaId> {
        let status = self.consensus.status();
        let status = status.borrow();
        status.members.keys().copied().filter(|id| *id != status.id).collect()
    }

    async fn ask(&self, id: ReplicaId, name: &str) -> Option<Bytes> {
        let call = Call::Report(ReportRequest { joined_macaroons: true, ..Default::default() });
        let response = timeout(RESPONSE_TIMEOUT, self.consensus.relay(id, call)).await.ok()?.ok()?;
        response.joined_macaroons.into_iter().find(|one| one.name == name).map(|one| one.macaroon)
    }
}
