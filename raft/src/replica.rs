//! One replica: Raft, its storage and its network, behind the [`Consensus`] trait.
//!
//! [`Replica::start`] opens the data directory, serves the Raft listener and participates in the cluster until
//! [`Replica::shutdown`]. Any I/O error in the log, vote, snapshot or archive stops the replica permanently
//! ([`Replica::stopped`]), as does a committed command that this version does not know. There is no retry, because the
//! contents of the disk are then unknown. The process is expected to exit with code 70 and be restarted.
//!
//! A replica whose files are deleted or replaced stops too, but its process must keep running, because the open files
//! may be the last copy of the data: see [`Consensus::lost_files`].
//!
//! * `config`: the startup settings. `startup`: opens the storage and recovers the state. `core`: connects the topics.
//! * `directory`: the data directory. `quarantine`: moves the data of a removed replica out of the way.
//! * `disk_space`: measures the volume, and keeps the cluster's reserve of disk space.
//! * `admission`: checks that this replica may vote, and bootstraps a new cluster.
//! * `members`: membership changes, draining and removal.
//! * `leadership`: failover, leadership transfer and the leader's periodic tasks.
//! * `failure_detector`: detects peers whose process has exited.
//! * `propose`, `group_commit`, `read`, `read_rounds`: proposals and read barriers.
//! * `gateway`: the RPCs between replicas that are not part of Raft. `stream_takeover`: requests to take over a stream.
//! * `peer_status`: the status that peers report. `status_keeper`: this replica's status and gauges.
//! * `suspension_keeper`: stores and spreads the cluster's suspension.
//! * `upgrade`: raises the cluster's feature level. `divergence`: checks that all replicas have the same state.

mod admission;
mod config;
mod core;
pub(crate) mod directory;
mod disk_space;
mod divergence;
#[cfg(feature = "mutants")]
mod early_answer;
mod failure_detector;
mod gateway;
mod group_commit;
mod leadership;
mod members;
mod peer_status;
mod propose;
mod quarantine;
mod read;
mod read_rounds;
mod relay;
mod startup;
mod status_keeper;
mod stream_takeover;
mod suspension_keeper;
mod upgrade;

use crate::beat::Ticker;
use crate::consensus::{
    Committed, Consensus, HandshakeFailure, ProposeError, RaftStatus, RelayHandler, StateCell,
    TakeoverRequests,
};
pub use crate::damage::blame;
pub use crate::latch::FatalErrorLatch;
use crate::log_chunk::LogChunk;
use crate::machine::{Command, RequestId};
use crate::members::{MemberChange, MemberChanged, MemberError, MemberView};
use crate::network::{ConnectionLimiter, HandshakeParties, ParticipationLevel, ServerTls, TlsMaterial};
use crate::snapshot::SnapshotDirectory;
use crate::suspension::{AWAITS_PROXIES, SuspensionState};
use crate::types::{LogIndex, NodePubkey, ReplicaId};
pub use config::{
    BootstrapMarker, BootstrapPolicy, ReplicaConfig, ReplicaDependencies, SnapshotConfig, StartError, Timing,
    TlsPaths,
};
use core::ReplicaCore;
use futures::future::{BoxFuture, FutureExt as _};
use mux_proto::mux::raft::v1::{RelayResponse, relay_request::Call};
use startup::StartedReplica;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
pub use suspension_keeper::note_fencing_restore;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

/// Maximum time to wait for openraft's tasks to stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time to wait for in-flight calls at shutdown.
const SERVER_TIMEOUT: Duration = Duration::from_secs(1);

/// A running replica. Dropping it triggers the same shutdown as [`Replica::shutdown`], but does not wait for it.
#[derive(Debug)]
pub struct Replica {
    core: Arc<ReplicaCore>,
    tls: Option<Arc<TlsMaterial>>,
    routes: Routes,
    stop: CancellationToken,
    closed: watch::Receiver<bool>,
}

impl Replica {
    /// Opens the data directory, binds the listener and joins the cluster, or bootstraps it with the other initial
    /// members. Returns once the recovered state is readable; a leader may not be known yet.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start(config: ReplicaConfig) -> Result<Arc<Self>, StartError> {
        Self::start_with(config, ReplicaDependencies::default()).await
    }

    /// Returns the new id that the cluster assigned, if this replica started with an empty disk and took over its
    /// predecessor's member slot. The replica then stops, and must be restarted to run under the new id.
    #[must_use]
    pub fn comes_back_as(&self) -> Option<ReplicaId> {
        self.core.membership.comes_back_as.get().copied()
    }

    /// Returns whether the replica is stopping in order to be restarted immediately. That happens when it was assigned
    /// a new id, or when it was removed and an operator has added its name again.
    #[must_use]
    pub fn starts_anew(&self) -> bool {
        self.core.membership.comes_back_as.get().is_some() || self.core.membership.set_aside.get().is_some()
    }

    /// Returns whether the whole archive has been verified since startup and found intact.
    #[must_use]
    pub fn archive_is_checked(&self) -> bool {
        self.core.local.cell.archive().is_checked()
    }

    /// Starts a replica like [`Replica::start`], with components replaced for tests and fault injection.
    ///
    /// # Errors
    /// See [`StartError`].
    // This is not an `async fn`, because every crate that awaits it would compile its body again, including everything
    // that it calls and spawns: the whole replica and openraft.
    pub fn start_with(
        config: ReplicaConfig,
        wiring: ReplicaDependencies,
    ) -> BoxFuture<'static, Result<Arc<Self>, StartError>> {
        Self::launch(config, wiring, false, None)
    }

    /// Starts a replica like [`Replica::start_with`], which serves only once its links or another replica confirm its state.
    /// The cluster's feature level does not rise above `level_hold`, and waits for [`Consensus::note_supported`].
    pub fn start_awaiting_proxies(
        config: ReplicaConfig,
        wiring: ReplicaDependencies,
        level_hold: Option<u16>,
    ) -> BoxFuture<'static, Result<Arc<Self>, StartError>> {
        Self::launch(config, wiring, true, level_hold)
    }

    fn launch(
        config: ReplicaConfig,
        wiring: ReplicaDependencies,
        awaits_proxies: bool,
        level_hold: Option<u16>,
    ) -> BoxFuture<'static, Result<Arc<Self>, StartError>> {
        Box::pin(async move {
            let started = Box::pin(startup::start(config, wiring, awaits_proxies, level_hold)).await?;
            let (core, tls, routes) =
                (Arc::clone(&started.core), started.tls.clone(), started.routes.clone());
            let stop = CancellationToken::new();
            let (closed_sender, closed) = watch::channel(false);
            tokio::spawn(supervise(started, stop.clone(), closed_sender));
            Ok(Arc::new(Self { core, tls, routes, stop, closed }))
        })
    }

    /// Stops participating in the cluster, writes the queued entries and closes the store. Idempotent.
    pub async fn shutdown(&self) {
        self.stop.cancel();
        let mut closed = self.closed.clone();
        let _ = closed.wait_for(|closed| *closed).await;
    }

    /// Waits until the replica stops with a fatal error (I/O error, unknown command) and returns the reason. Never
    /// returns after a normal [`Replica::shutdown`], or after the replica has [lost its files](Consensus::lost_files).
    pub async fn stopped(&self) -> String {
        let reason = self.core.local.latch.tripped().await;
        if self.lost_files().is_some() { std::future::pending().await } else { reason }
    }

    /// Lets the replica keep a ballast file in its data directory, and purge the Raft log earlier than
    /// [`SnapshotConfig`] says if the volume is too small for it.
    pub fn fit_to_volume(&self) {
        self.core.disk.fits_to_volume.store(true, Ordering::Relaxed);
    }

    /// Reloads the certificate, key and CA for new connections between replicas. Returns `false` if they have not
    /// changed. Blocks while it reads the three small files.
    ///
    /// # Errors
    /// A message if the files cannot be used. The previous certificates stay in use.
    pub fn reload_certificates(&self) -> Result<bool, String> {
        self.tls.as_ref().map_or(Ok(false), |tls| tls.reload().map_err(|error| error.to_string()))
    }

    /// Like [`Replica::reload_certificates`], but reads other files.
    pub fn reload_certificates_from(&self, paths: &TlsPaths) -> Result<bool, String> {
        self.tls.as_ref().map_or(Ok(false), |tls| tls.reload_from(paths).map_err(|error| error.to_string()))
    }

    /// Returns the TLS configuration and the connections of the Raft listener, or `None` with a custom network.
    #[must_use]
    pub fn listener(&self) -> Option<(ServerTls, ConnectionLimiter)> {
        self.tls.as_ref().map(|tls| (tls.server(), tls.inbound.clone()))
    }

    /// Returns the gRPC services for other replicas, to be served by a custom [`ReplicaDependencies::net`]. Each request must carry
    /// a [`CallerId`](crate::network::CallerId). The routes keep the replica's components alive, so stop calling them
    /// and drop them when the replica stops.
    #[must_use]
    pub fn routes(&self) -> Routes {
        self.routes.clone()
    }

    /// Returns the number of archive records fetched from other replicas for snapshots since startup.
    #[must_use]
    pub fn archive_records_fetched(&self) -> u64 {
        self.core.archive_fetched.load(Ordering::Acquire)
    }

    /// Subscribes to the set of connected members, whose exit this replica would detect immediately; see
    /// [`Consensus::gone`].
    #[must_use]
    pub fn connected(&self) -> watch::Receiver<BTreeSet<ReplicaId>> {
        self.core.detector.connected()
    }

    /// Returns a shared handle to the applied state.
    #[must_use]
    pub fn cell(&self) -> Arc<StateCell> {
        Arc::clone(&self.core.local.cell)
    }

    fn require_unsuspended(&self) -> Result<(), ProposeError> {
        self.suspension().map_or(Ok(()), |reason| Err(ProposeError::Unavailable(reason)))
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Runs the replica's tasks until shutdown or a fatal error. Then closes, in this order: the listener (so that nothing
/// more is acknowledged), Raft, the log, the archive (once no snapshot is being written) and the directory lock.
async fn supervise(started: StartedReplica, shutdown: CancellationToken, closed: watch::Sender<bool>) {
    let StartedReplica { core, directory, snapshots, server, stop_serving, suspension, .. } = started;
    let (mut tasks, stop) = (JoinSet::new(), shutdown.child_token());
    tasks.spawn(status_keeper::keep_status(Arc::clone(&core), stop.clone()));
    let mut background = vec![
        group_commit::append_proposals(Arc::clone(&core.proposer)).boxed(),
        leadership::lead(Arc::clone(&core)).boxed(),
        upgrade::keep_feature_level(Arc::clone(&core)).boxed(),
        suspension_keeper::store(Arc::clone(&core.local), suspension).boxed(),
        suspension_keeper::exchange(Arc::clone(&core.local)).boxed(),
        divergence::compare_states(Arc::clone(&core.local)).boxed(),
        members::announce_leaving(Arc::clone(&core.local), Arc::clone(&core.leaving)).boxed(),
        members::notice_removal(Arc::clone(&core.membership)).boxed(),
        members::follow_addresses(Arc::clone(&core.membership)).boxed(),
        members::promote_replacements(Arc::clone(&core.membership)).boxed(),
        members::add_desired_members(Arc::clone(&core.membership)).boxed(),
        failure_detector::monitor_peers(Arc::clone(&core)).boxed(),
        leadership::replace_dead_leader(Arc::clone(&core.failover)).boxed(),
    ];
    if core.local.participation.get() != ParticipationLevel::Vote {
        background.push(admission::bootstrap_or_join(Arc::clone(&core)).boxed());
    }
    // The results of a simulation must not depend on the disk of its machine.
    if !core.local.peers.blocking().is_inline() {
        background.push(disk_space::watch_volume(Arc::clone(&core), snapshots.clone()).boxed());
        background.push(disk_space::record_headroom(Arc::clone(&core)).boxed());
    }
    for task in background {
        let stop = stop.clone();
        tasks.spawn(async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = task => {}
            }
        });
    }
    let reason = tokio::select! {
        biased;
        () = stop.cancelled() => None,
        _ = core.local.latch.tripped() => core.local.latch.exit_reason(),
    };
    core.local.status.send_modify(|status| {
        status.leads = false;
        status.quorum = false;
        status.fatal.clone_from(&reason);
    });
    stop.cancel();
    core.proposer.close();
    if core.local.latch.loss().is_some() {
        // The archive stays open for a backup, and the listener for the calls that report the loss.
        stop_raft(&core).await;
        while tasks.join_next().await.is_some() {}
        status_keeper::publish(&core, &core.local.metrics());
        shutdown.cancelled().await;
        stop_serving.cancel();
    } else {
        stop_serving.cancel();
        stop_raft(&core).await;
    }
    close(&core, server).await;
    if timeout(SHUTDOWN_TIMEOUT, idle(&snapshots)).await.is_err() {
        tracing::error!("timed out at shutdown waiting for a snapshot to be written");
    }
    startup::close(Arc::clone(core.local.cell.archive()), core.local.peers.blocking()).await;
    drop(directory);
    while tasks.join_next().await.is_some() {}
    closed.send_replace(true);
}

async fn idle(snapshots: &SnapshotDirectory) {
    while snapshots.is_busy() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn stop_raft(core: &ReplicaCore) {
    match timeout(SHUTDOWN_TIMEOUT, core.local.raft.shutdown()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::error!(%error, "Raft shut down with an error"),
        Err(_) => tracing::error!("timed out waiting for Raft to shut down"),
    }
    // Signal the exit only after Raft has stopped, because peers take over as soon as they see this replica as gone.
    core.detector.end();
}

async fn close(core: &ReplicaCore, server: Option<JoinHandle<()>>) {
    if let Some(server) = server {
        let server_handle = server.abort_handle();
        if timeout(SERVER_TIMEOUT, server).await.is_err() {
            server_handle.abort();
        }
    }
    core.local.log.close().await;
}

#[async_trait::async_trait]
impl Consensus for Replica {
    async fn propose(
        &self,
        command: Command,
        request_id: Option<RequestId>,
    ) -> Result<Committed, ProposeError> {
        self.require_unsuspended()?;
        self.core.proposer.propose(command, request_id).await
    }

    async fn read_barrier(&self) -> Result<LogIndex, ProposeError> {
        self.require_unsuspended()?;
        let (deadline, suspension) =
            (Instant::now() + self.core.local.timing.propose, self.state().suspension());
        let index = self.unconfirmed_read_barrier().await?;
        if suspension.awaits_proxies() {
            let is_decided = |state: &SuspensionState| !state.is_comparing();
            let is_late = timeout_at(deadline, suspension.subscribe().wait_for(is_decided)).await.is_err();
            if is_late {
                return Err(ProposeError::Unavailable(AWAITS_PROXIES.into()));
            }
        }
        self.require_unsuspended().map(|()| index)
    }

    async fn unconfirmed_read_barrier(&self) -> Result<LogIndex, ProposeError> {
        read_rounds::read_barrier(&self.core.reader).await
    }

    fn last_read_index(&self) -> LogIndex {
        self.core.reader.last_read_index.load(std::sync::atomic::Ordering::Relaxed)
    }

    fn state(&self) -> &StateCell {
        &self.core.local.cell
    }

    fn status(&self) -> watch::Receiver<RaftStatus> {
        self.core.local.status.subscribe()
    }

    async fn transfer_leader(&self, target: Option<ReplicaId>) -> Result<ReplicaId, ProposeError> {
        self.core.transfer.transfer_leader(target).await
    }

    async fn members(&self) -> Result<Vec<MemberView>, ProposeError> {
        self.core.membership.members(false).await
    }

    async fn reserve_drain(&self) -> Result<Vec<MemberView>, ProposeError> {
        self.core.membership.members(true).await
    }

    async fn change_members(&self, change: MemberChange) -> Result<MemberChanged, MemberError> {
        self.core.membership.change_members(change).await
    }

    async fn found(&self) -> Result<(), MemberError> {
        self.core.founding.found(&self.core.local).await
    }

    fn gone(&self) -> watch::Receiver<BTreeSet<ReplicaId>> {
        self.core.detector.gone()
    }

    fn level_hold_of(&self, member: ReplicaId) -> Option<u16> {
        self.core.local.known_peers.hold_of(member)
    }

    fn reaches(&self, node: NodePubkey, reached: bool) {
        self.core.local.known_peers.reaches(node, reached);
    }

    fn note_supported(&self, node: NodePubkey, is_supported: bool) {
        self.core.local.supported_nodes.iter().for_each(|nodes| _ = nodes.lock().insert(node, is_supported));
    }

    fn report_outside_time(&self, time: crate::clock::OutsideTime) {
        self.core.local.time.report_outside(time);
    }

    async fn await_stream(&self, holder: ReplicaId, node: NodePubkey) {
        stream_takeover::await_stream(&self.core.local, holder, node).await;
    }

    fn awaited(&self) -> watch::Receiver<TakeoverRequests> {
        self.core.awaited.subscribe()
    }

    async fn relay(&self, target: ReplicaId, call: Call) -> Result<RelayResponse, tonic::Status> {
        relay::send(&self.core.local, target, call).await
    }

    async fn test_handshake(&self, target: ReplicaId) -> Option<HandshakeFailure> {
        let local = &self.core.local;
        let (tls, address) = (self.tls.as_ref()?, local.address_of(target)?);
        let peer_slot = local.cell.read(|state| state.cluster.members.seat_of(target));
        let has_quorum = local.status.borrow().quorum;
        tls.test_handshake(HandshakeParties { own: local.id, peer: target, peer_slot, has_quorum }, &address)
            .await
    }

    fn set_relay_handler(&self, handler: std::sync::Weak<dyn RelayHandler>) {
        self.core.relay_handler.get_or_init(|| handler);
    }

    fn beat(&self) -> Ticker {
        self.core.local.beat
    }

    fn lost_files(&self) -> Option<String> {
        self.core.local.latch.loss()
    }

    fn is_log_stalled(&self) -> bool {
        self.core.local.log.is_stalled()
    }

    fn applied_entries(&self, first: LogIndex) -> Option<LogChunk> {
        let local = &self.core.local;
        let applied = local.cell.read(|state| state.applied().index);
        if first > applied {
            return None;
        }
        let entries = local.log.first_of_range(first..=applied, LogChunk::BYTES_MAX);
        let hash = local.cell.hashes().after(entries.last()?.log_id.index);
        Some(local.cell.read(|state| LogChunk::new(state, &entries, hash)))
    }

    fn set_suspension(&self, reason: Option<String>) {
        *self.core.local.suspension.lock() = reason;
    }

    fn suspension(&self) -> Option<String> {
        self.core.local.suspension_reason()
    }

    fn leave(&self) {
        self.core.leaving.leave();
    }
}
