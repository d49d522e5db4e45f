//! Detects peers whose process has exited.
//!
//! The operating system closes a process's connections however it dies, and the other end notices within a millisecond.
//! Missing heartbeats take half a second to show the same. Each replica therefore keeps an idle streaming call open to
//! every other member. A host that loses power closes nothing, and is detected only when HTTP/2 pings time out.

use super::core::{LocalReplica, ReplicaCore};
use crate::types::ReplicaId;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use mux_proto::mux::raft::v1 as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Status, Streaming};

/// Interval between checks for membership changes.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum time to wait for a peer's first response. A stalled peer accepts the connection but never responds.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum and maximum delay between attempts to reconnect to a peer. The delay doubles after each attempt.
const PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(500));

/// The response stream of `Stay`, the idle RPC that a peer keeps open to detect this replica's exit.
pub(crate) type LivenessStream = BoxStream<'static, Result<pb::StayResponse, Status>>;

/// A peer that does not respond on a new connection within this time is provisionally treated as unreachable.
const GRACE: Duration = Duration::from_millis(20);

/// How long a peer must be unreachable before that is logged. Longer than a normal restart takes.
const AWAY: Duration = Duration::from_secs(5);

/// Tracks which peers have disconnected from this replica, and serves the calls by which peers monitor this replica.
#[derive(Debug, Default)]
pub(crate) struct FailureDetector {
    connected: watch::Sender<BTreeSet<ReplicaId>>,
    gone: watch::Sender<BTreeSet<ReplicaId>>,
    /// The disconnected peers that also failed an immediate reconnect, which indicates more than a broken connection.
    unreached: watch::Sender<BTreeSet<ReplicaId>>,
    ended: CancellationToken,
}

impl FailureDetector {
    /// Subscribes to the set of connected peers, whose exit would be detected immediately.
    pub(crate) fn connected(&self) -> watch::Receiver<BTreeSet<ReplicaId>> {
        self.connected.subscribe()
    }

    /// See [`Consensus::gone`](crate::consensus::Consensus::gone).
    pub(crate) fn gone(&self) -> watch::Receiver<BTreeSet<ReplicaId>> {
        self.gone.subscribe()
    }

    /// Subscribes to the set of disconnected peers that also failed an immediate reconnect.
    pub(crate) fn unreached(&self) -> watch::Receiver<BTreeSet<ReplicaId>> {
        self.unreached.subscribe()
    }

    /// Closes all monitoring calls, so that the peers see this replica as dead.
    pub(crate) fn end(&self) {
        self.ended.cancel();
    }

    /// Returns a stream that stays open until this replica shuts down.
    pub(crate) fn stay(&self) -> Result<LivenessStream, Status> {
        if self.ended.is_cancelled() {
            return Err(Status::unavailable("this replica has shut down"));
        }
        let first = futures::stream::iter([Ok(pb::StayResponse {})]);
        let silence = self.ended.clone().cancelled_owned().into_stream();
        Ok(first.chain(silence.filter_map(|()| std::future::ready(None))).boxed())
    }

    fn lost(&self, id: ReplicaId) {
        self.connected.send_if_modified(|connected| connected.remove(&id));
        self.gone.send_if_modified(|gone| gone.insert(id));
    }

    fn not_reached(&self, id: ReplicaId) {
        // A peer that was never connected does not count as failed.
        let gone = self.gone.borrow().contains(&id);
        self.unreached.send_if_modified(|unreached| gone && unreached.insert(id));
    }

    fn found(&self, id: ReplicaId) {
        self.unreached.send_if_modified(|unreached| unreached.remove(&id));
        self.gone.send_if_modified(|gone| gone.remove(&id));
    }

    /// Forgets the peers that are no longer members.
    fn keep(&self, members: &BTreeMap<ReplicaId, String>) {
        for known in [&self.unreached, &self.gone, &self.connected] {
            known.send_if_modified(|known| {
                let before = known.len();
                known.retain(|id| members.contains_key(id));
                known.len() != before
            });
        }
    }
}

/// Keeps a monitoring call open to every other member.
pub(crate) async fn monitor_peers(core: Arc<ReplicaCore>) {
    let mut with: BTreeMap<ReplicaId, (String, AbortOnDropHandle<()>)> = BTreeMap::new();
    loop {
        let members: BTreeMap<_, _> = core.local.other_members().into_iter().collect();
        with.retain(|id, (address, _)| members.get(id) == Some(address));
        for (id, address) in &members {
            with.entry(*id).or_insert_with(|| {
                let staying = monitor_peer(Arc::clone(&core), *id, address.clone());
                (address.clone(), AbortOnDropHandle::new(tokio::spawn(staying)))
            });
        }
        core.detector.keep(&members);
        core.local.beat.next(POLL_INTERVAL).await;
    }
}

/// Keeps a monitoring call open to one member.
async fn monitor_peer(core: Arc<ReplicaCore>, id: ReplicaId, address: String) {
    let (least, most) = PAUSES;
    let mut pause = least;
    let mut away_since: Option<Instant> = None;
    loop {
        let mut beginning = pin!(begin(&core.local, id, &address));
        let begun = match timeout(GRACE, &mut beginning).await {
            Ok(begun) => begun,
            Err(_) => {
                core.detector.not_reached(id);
                beginning.await
            }
        };
        match begun {
            Ok(mut answers) => {
                let since = Instant::now();
                core.detector.found(id);
                core.local.peers.reached(id);
                away_since = None;
                core.detector.connected.send_if_modified(|connected| connected.insert(id));
                while let Ok(Some(pb::StayResponse {})) = answers.message().await {}
                core.detector.lost(id);
                tracing::debug!(replica = id, "lost the connection to a replica");
                if since.elapsed() >= most {
                    // Reconnect immediately, because only the connection may have failed.
                    pause = least;
                    continue;
                }
            }
            Err(status) => {
                core.detector.not_reached(id);
                // A follower makes no other calls to its peers, so log the unreachable peer and the reason here.
                if away_since.get_or_insert_with(Instant::now).elapsed() >= AWAY {
                    let places = core.membership.places_text(id, Some(&address));
                    core.local.peers.not_reached(id, &places, &status);
                }
            }
        }
        sleep(pause).await;
        pause = (pause * 2).min(most);
    }
}

/// Opens the monitoring call and waits for the peer's first response.
async fn begin(
    local: &LocalReplica,
    id: ReplicaId,
    address: &str,
) -> Result<Streaming<pb::StayResponse>, Status> {
    let begins = async {
        let message = pb::StayRequest { header: Some(local.peers.header(id)) };
        let mut answers = local.gateway_at(id, address)?.stay(message).await?.into_inner();
        let first = answers.message().await?;
        first
            .map(|pb::StayResponse {}| answers)
            .ok_or_else(|| Status::unavailable("the peer is shutting down"))
    };
    timeout(ANSWER_TIMEOUT, begins)
        .await
        .unwrap_or_else(|_| Err(Status::deadline_exceeded("the peer did not respond in time")))
}
