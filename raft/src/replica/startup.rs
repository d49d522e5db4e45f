use super::config::{ReplicaConfig, ReplicaDependencies, StartError};
use super::core::{LocalReplica, ReplicaCore, raft_config};
use super::directory::DataDirectory;
use super::gateway::LeaderGatewayService;
use super::leadership::LogTimeKeeper;
use super::peer_status::KnownPeers;
use super::suspension_keeper;
use crate::archive::{Archive, ArchiveOpenError};
use crate::beat::Ticker;
use crate::blocking::{BlockingRunner, BlockingWork};
use crate::clock::OffsetClock;
use crate::consensus::{RaftStatus, StateCell};
use crate::damage::{CHECK_DISK, JOIN_ANEW, OpenPanicContext};
use crate::data_files::DataFiles;
use crate::latch::FatalErrorLatch;
use crate::log::LogStore;
use crate::machine::State;
use crate::network::{
    ArchiveFetcher, ArchiveTransferService, CallerAuth, HANDSHAKE_TIMEOUT, MESSAGE_BYTES_MAX,
    ParticipationGate, ParticipationLevel, PeerAuthorizer, PeerConnections, PeerNetwork, RaftService,
    StoreIdRegistry, TlsMaterial, TlsNet, tls_incoming,
};
use crate::snapshot::Raft;
use crate::snapshot::{SnapshotDirectory, SnapshotError, StateMachineAdapter};
use crate::store::{EngineError, FORMAT_CHECK, StoreOwner};
use crate::types::ReplicaId;
use mux_proto::mux::raft::v1 as pb;
use mux_proto::mux::raft::v1::archive_transfer_server::ArchiveTransferServer;
use mux_proto::mux::raft::v1::leader_gateway_server::LeaderGatewayServer;
use mux_proto::mux::raft::v1::raft_transport_server::RaftTransportServer;
use mux_proto::mux::raft::v1::relay_server::RelayServer;
use std::net::Ipv6Addr;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;

const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(4);

pub(super) struct StartedReplica {
    pub(super) core: Arc<ReplicaCore>,
    pub(super) directory: DataDirectory,
    pub(super) snapshots: SnapshotDirectory,
    /// The TLS certificates. `None` with a custom network.
    pub(super) tls: Option<Arc<TlsMaterial>>,
    pub(super) routes: Routes,
    /// The gRPC server task. `None` with a custom network.
    pub(super) server: Option<JoinHandle<()>>,
    /// Shuts the server down gracefully: it accepts no new calls and closes connections once their calls have finished.
    pub(super) stop_serving: CancellationToken,
    /// The contents of the suspension's file.
    pub(super) suspension: pb::Suspension,
}

struct OpenedStorage {
    directory: DataDirectory,
    /// The replica id: the configured one, or the one that the cluster assigned.
    id: ReplicaId,
    log: LogStore,
    snapshots: SnapshotDirectory,
    archive: Arc<dyn Archive>,
    tls: Option<Arc<TlsMaterial>>,
    suspension: pb::Suspension,
}

/// Opens the storage, recovers the state and starts serving the Raft listener.
pub(super) async fn start(
    config: ReplicaConfig,
    mut wiring: ReplicaDependencies,
    awaits_proxies: bool,
    level_hold: Option<u16>,
) -> Result<StartedReplica, StartError> {
    check(&config)?;
    let (latch, blocking) = (FatalErrorLatch::new(), wiring.blocking.clone());
    let listener = wiring.net.is_none().then(|| bind(&config, wiring.listener.take())).transpose()?;
    let OpenedStorage { directory, id, log, snapshots, archive, tls, suspension } =
        open(&config, &wiring, latch.clone()).await?;
    continue_from_snapshot(&config, &blocking, &log, &snapshots).await?;
    let cell = Arc::new(StateCell::new(State::default(), Arc::clone(&archive)));
    cell.suspension().begin(&suspension, awaits_proxies);
    let stores = stores(&config, id, &log, &cell, &latch)?;
    let (net, callers) = net(wiring.net.take(), tls.as_ref())?;
    let partitions = wiring.partitions;
    let peers = PeerConnections::new(
        id,
        config.cluster_id,
        net,
        blocking.clone(),
        partitions.clone(),
        stores.clone(),
    );
    let machine =
        StateMachineAdapter::new(Arc::clone(&cell), snapshots.clone(), blocking.clone(), latch.clone());
    #[cfg(feature = "mutants")]
    let machine = machine.with_mutants(Arc::clone(&wiring.clock));
    let participation = ParticipationGate::new(may(&config, &log));
    if participation.get() == ParticipationLevel::Vote {
        stores.introduce();
    }
    let settings = settings(&config, participation.get() == ParticipationLevel::Vote)?;
    let raft = Box::pin(Raft::new(id, Arc::new(settings), peers.clone(), log.clone(), machine)).await;
    let raft = match raft {
        Ok(raft) => raft,
        Err(error) => {
            log.close().await;
            close(archive, &blocking).await;
            return Err(StartError::Storage(latch.reason().unwrap_or_else(|| error.to_string())));
        }
    };
    let clock = OffsetClock::new(Arc::clone(&wiring.clock), config.wall_offset_ms);
    let local = LocalReplica {
        id,
        timing: config.timing,
        beat: Ticker::default(),
        initial_members: config.initial_members,
        seat: config.id,
        data_dir: config.data_dir,
        comes_back: config.comes_back,
        raft,
        log,
        cell,
        peers,
        heard: Arc::default(),
        participation,
        latch,
        time: LogTimeKeeper::new(Arc::new(clock)),
        supported_nodes: awaits_proxies.then(Default::default),
        known_peers: KnownPeers::new(id, wiring.feature_level_max, level_hold),
        status: watch::Sender::new(RaftStatus { id, ..RaftStatus::default() }),
        removed: OnceLock::new(),
        suspension: Default::default(),
    };
    let core = Arc::new(ReplicaCore::new(Arc::new(local), config.founding));
    let guard = PeerAuthorizer::new(id, config.cluster_id, callers, partitions, stores);
    let routes = routes(&core, guard, &snapshots);
    let stop_serving = CancellationToken::new();
    let server = listener.zip(tls.as_ref()).map(|(listener, tls)| {
        serve(listener, tls, routes.clone(), core.local.latch.clone(), stop_serving.clone())
    });
    Ok(StartedReplica { core, directory, snapshots, tls, routes, server, stop_serving, suspension })
}

/// Builds and validates openraft's configuration. `elects` enables elections from the start.
fn settings(config: &ReplicaConfig, elects: bool) -> Result<openraft::Config, StartError> {
    let settings = raft_config(&config.timing, &config.snapshot).validate();
    let mut settings = settings.map_err(|error| StartError::Config(error.to_string()))?;
    settings.enable_elect = elects;
    Ok(settings)
}

/// Builds the identity that this replica presents to its peers.
fn stores(
    config: &ReplicaConfig,
    id: ReplicaId,
    log: &LogStore,
    cell: &Arc<StateCell>,
    latch: &FatalErrorLatch,
) -> Result<StoreIdRegistry, StartError> {
    let stores = StoreIdRegistry::new(id, config.id, log.id(), Arc::clone(cell), latch.clone())
        .map_err(|error| StartError::Storage(format!("failed to generate random bytes: {error}")))?;
    if config.comes_back && id == config.id && log.is_pristine() {
        stores.be_nameless();
    }
    Ok(stores)
}

/// Reconciles the Raft log with the latest snapshot. openraft assumes that the two are consistent.
async fn continue_from_snapshot(
    config: &ReplicaConfig,
    blocking: &BlockingRunner,
    log: &LogStore,
    snapshots: &SnapshotDirectory,
) -> Result<(), StartError> {
    let (snapshots, cluster_id) = (snapshots.clone(), config.cluster_id);
    // Ignore errors here: a damaged snapshot is reported when its state is loaded.
    let last = move || snapshots.current().ok()??.meta(&cluster_id).ok()?.last_log_id;
    let last = blocking.run(BlockingWork::Open, last).await.ok().flatten();
    let Some(last) = last else { return Ok(()) };
    log.continue_from(last).await.map_err(|error| StartError::Storage(error.to_string()))
}

/// Returns the custom network, or else TCP with TLS, together with its method of identifying callers.
fn net(
    given: Option<Arc<dyn PeerNetwork>>,
    tls: Option<&Arc<TlsMaterial>>,
) -> Result<(Arc<dyn PeerNetwork>, CallerAuth), StartError> {
    match (given, tls) {
        (Some(net), _) => Ok((net, CallerAuth::ByNet)),
        (None, Some(tls)) => {
            let net = TlsNet::new(Arc::clone(tls));
            Ok((Arc::new(net), CallerAuth::ByCertificate(Arc::clone(tls))))
        }
        (None, None) => {
            Err(StartError::Config("neither TLS certificates nor a custom network were provided".into()))
        }
    }
}

/// Returns whether the replica may vote from the start. It must verify its identity with its peers first, unless it has
/// an empty Raft log and no configured peers. It is then assumed to be new.
fn may(config: &ReplicaConfig, log: &LogStore) -> ParticipationLevel {
    let alone = log.is_pristine() && config.initial_members.is_empty();
    if alone && log.probation().is_none() { ParticipationLevel::Vote } else { ParticipationLevel::Nothing }
}

fn check(config: &ReplicaConfig) -> Result<(), StartError> {
    let wrong = |reason: &str| Err(StartError::Config(reason.into()));
    if config.id == 0 {
        return wrong("replica id 0 is not allowed");
    }
    if config.timing.heartbeat * 2 >= config.timing.election_min {
        return wrong("the election timeout must be more than two heartbeat intervals");
    }
    if config.snapshot.logs_since_last == 0 {
        return wrong("the snapshot interval must be at least 1 entry");
    }
    Ok(())
}

fn bind(config: &ReplicaConfig, bound: Option<std::net::TcpListener>) -> Result<TcpListener, StartError> {
    // The replica's name may have only IPv6 addresses. Mutual TLS protects this listener on every interface.
    let ip =
        if config.listen.ip().is_unspecified() { Ipv6Addr::UNSPECIFIED.into() } else { config.listen.ip() };
    let listen = || {
        let listener =
            bound.map_or_else(|| mux_raft_io::listen((ip, config.listen.port()).into(), false), Ok)?;
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    };
    listen().map_err(|source| StartError::Listen { address: config.listen, source })
}

/// Opens the files in the data directory. Runs as a separate job, because the storage engines may panic on damaged
/// files.
async fn open(
    config: &ReplicaConfig,
    wiring: &ReplicaDependencies,
    latch: FatalErrorLatch,
) -> Result<OpenedStorage, StartError> {
    let dir = config.data_dir.clone();
    let (config, blocking) = (config.clone(), wiring.blocking.clone());
    let (engine, archive) = (Arc::clone(&wiring.engine), Arc::clone(&wiring.archive));
    let with_tls = wiring.net.is_none();
    let opened = wiring.blocking.run(BlockingWork::Open, move || {
        let tls = if with_tls {
            let tls = TlsMaterial::load(&config.tls, config.id);
            Some(Arc::new(tls.map_err(|error| StartError::Config(error.to_string()))?))
        } else {
            None
        };
        let directory = DataDirectory::open(&config.data_dir)?;
        let id = directory.given_id()?.filter(|_| config.comes_back).unwrap_or(config.id);
        let suspension = suspension_keeper::load(&config.data_dir)?;
        let _opening = OpenPanicContext::begin(&config.data_dir);
        let wrong = |reason: String| StartError::WrongStore { path: config.data_dir.clone(), reason };
        let identity = StoreOwner { cluster_id: config.cluster_id, replica: config.id };
        let log = LogStore::open(engine.as_ref(), &directory.log(), identity, latch.clone(), &blocking)
            .map_err(|error| match error {
                EngineError::Foreign(reason) => wrong(reason),
                error => StartError::Storage(log_unusable(&directory.log(), &error)),
            })?;
        let snapshots = SnapshotDirectory::open(&directory.snapshots(), config.cluster_id).map_err(
            |error| match error {
                SnapshotError::Foreign(_) => wrong(error.to_string()),
                error @ (SnapshotError::Io { .. } | SnapshotError::Damaged { .. }) => {
                    StartError::Storage(error.to_string())
                }
            },
        )?;
        let archive = archive.open(&directory.archive(), &config.cluster_id, latch.clone()).map_err(
            |error| match error {
                ArchiveOpenError::Foreign(reason) => wrong(reason),
                ArchiveOpenError::Unusable(reason) => StartError::Storage(reason),
            },
        )?;
        if !blocking.is_inline() {
            let snapshots = snapshots.clone();
            latch.watch_files(DataFiles::in_directory(
                &config.data_dir,
                Box::new(move || snapshots.latest_name()),
            ));
        }
        Ok(OpenedStorage { directory, id, log, snapshots, archive, tls, suspension })
    });
    let dir = dir.display();
    opened
        .await
        .map_err(|error| StartError::Storage(format!("a file in {dir} is damaged ({error}): {JOIN_ANEW}")))?
}

/// Formats an error from opening the Raft log, with advice for the operator.
fn log_unusable(dir: &Path, error: &EngineError) -> String {
    let dir = dir.display();
    match error {
        EngineError::Io { doing: FORMAT_CHECK, reason } => format!(
            "the Raft log in {dir} was written by a newer version ({reason}): keep the data directory, and start that version again"
        ),
        EngineError::Io { .. } => {
            format!(
                "cannot open the Raft log in {dir}: {error}: {CHECK_DISK}; if the file is damaged, {JOIN_ANEW}"
            )
        }
        EngineError::Damaged(_) | EngineError::Foreign(_) => {
            format!("cannot open the Raft log in {dir}: {error}: {JOIN_ANEW}")
        }
    }
}

/// Flushes the archive's queued records and closes its file, even if other references to it remain.
pub(super) async fn close(archive: Arc<dyn Archive>, blocking: &BlockingRunner) {
    if blocking.run(BlockingWork::Close, move || archive.close()).await.is_err() {
        tracing::error!("failed to close the archive");
    }
}

/// Builds the gRPC services that other replicas call.
fn routes(core: &Arc<ReplicaCore>, guard: PeerAuthorizer, snapshots: &SnapshotDirectory) -> Routes {
    let blocking = core.local.peers.blocking().clone();
    let transport = RaftService {
        raft: core.local.raft.clone(),
        log: core.local.log.clone(),
        cell: Arc::clone(&core.local.cell),
        disk_stall_max: core.local.timing.election_min,
        guard: guard.clone(),
        snapshots: snapshots.clone(),
        blocking: blocking.clone(),
        archives: ArchiveFetcher::new(
            Arc::clone(&core.local.cell),
            core.local.peers.clone(),
            Arc::clone(&core.archive_fetched),
        ),
        heard: Arc::clone(&core.local.heard),
        participation: core.local.participation.clone(),
        latch: core.local.latch.clone(),
    };
    let transport = RaftTransportServer::new(transport)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let archive = Arc::clone(core.local.cell.archive());
    let records = ArchiveTransferService { archive, guard: guard.clone(), blocking };
    let records = ArchiveTransferServer::new(records).max_encoding_message_size(MESSAGE_BYTES_MAX);
    let gateway = LeaderGatewayService { core: Arc::clone(core), guard };
    let relay = RelayServer::new(gateway.clone());
    let gateway = LeaderGatewayServer::new(gateway)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    Routes::new(transport).add_service(gateway).add_service(records).add_service(relay)
}

fn serve(
    listener: TcpListener,
    tls: &TlsMaterial,
    routes: Routes,
    latch: FatalErrorLatch,
    stop: CancellationToken,
) -> JoinHandle<()> {
    let incoming = tls_incoming(listener, tls.server(), tls.inbound.clone(), HANDSHAKE_TIMEOUT);
    let mut server = Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .initial_stream_window_size(2 << 20)
        .initial_connection_window_size(8 << 20);
    let serving = server.add_routes(routes).serve_with_incoming_shutdown(incoming, stop.cancelled_owned());
    tokio::spawn(async move {
        if let Err(error) = Box::pin(serving).await {
            latch.trip(format!("the Raft listener failed: {error}"));
        }
    })
}
