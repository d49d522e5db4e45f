//! Runs a replica process, from its configuration to its shutdown.

use super::ApiTls;
use super::HttpServer;
use super::TestOverrides;
use super::http::router_with;
use super::lnurl_server::LnurlServer;
use super::node::{Node, NodeConfig, NodeEnd};
use super::open_files;
use super::readiness::Readiness;
use super::reload::{ReloadTargets, Reloader};
use super::reloading::{BackgroundCheck, FileCheck as _};
use super::settings;
use futures::future::maybe_done;
use mux_raft::clock::{Clock, OffsetClock, SystemClock};
use mux_raft::consensus::Consensus;
use mux_raft::replica::{BootstrapPolicy, Replica, ReplicaDependencies, StartError, TlsPaths};
use muxd_api::handlers::DrainReport;
use muxd_api::handlers::alarms::AlarmGauge;
use muxd_api::rest::Origins;
use muxd_api::server::ApiServer;
use muxd_common::tls::read_client_ca;
use muxd_front_node::{ClientIdentity, TlsNet, VerifiedNodes};
use muxd_lightning::keys::ClusterKeys;
use muxd_replica::NodeWiring;
use muxd_replica::config::Security;
use muxd_replica::definition::{self, DefinitionGauges};
use muxd_replica::joined::{JoinedMacaroons, JoinedNet};
use muxd_replica::shutdown::{self, step};
use muxd_replica::telemetry::{self, EXIT_FATAL};
use muxd_setup::certificates::{CertificateInstaller, CertificateStore, Listeners, TlsFiles};
use muxd_setup::config::{Config, DataDirOwner};
use muxd_setup::founding_order::{ENDED, has_ended};
use muxd_setup::kubernetes::{self, BootstrapRecord};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::signal::unix::Signal;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;

/// The interval between updates of the process gauges, which is shorter than a usual Prometheus scrape interval.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// The interval between the snapshots of the metrics, from which the console derives alarms.
const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(60);

/// The interval between checks whether the cluster has got a domain for Lightning addresses.
const DOMAIN_INTERVAL: Duration = Duration::from_millis(500);

/// The interval between checks for rotated certificates and macaroons.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// The timeouts for stopping each component, after the handover has finished or timed out.
const API_CALLS_MAX: Duration = Duration::from_millis(700);
const LINKS_STOP_MAX: Duration = Duration::from_secs(1);
const REPLICA_STOP_MAX: Duration = Duration::from_secs(1);
const HTTP_STOP_MAX: Duration = Duration::from_millis(300);
const API_STOP_MAX: Duration = Duration::from_millis(300);

/// How much of the time that its handover has left a drain may add to [`REPLICA_STOP_MAX`].
const DRAIN_SPARE_MAX: Duration = Duration::from_secs(5);

/// The part of [`API_STOP_MAX`] in which a `muxcli drain` in the replica's own container can print the response. The
/// exit of PID 1 kills it.
const DRAIN_CALLER_EXIT: Duration = Duration::from_millis(200);

/// The sum of the stop timeouts, plus a margin for the process to exit.
const CLOSING_MAX: Duration = Duration::from_millis(3_900);

/// How long before the end of the grace period the process force-exits, to precede SIGKILL from systemd or Kubernetes.
const LIMIT_RESERVE: Duration = Duration::from_millis(300);

/// The reason why a replica failed to start or stopped running.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The operator must correct the configuration. The replica did not start.
    #[error("{0}")]
    Config(String),
    /// The replica hit a fatal error.
    #[error("{0}")]
    Fatal(String),
    /// The replica is switching to a new replica ID, which requires an immediate restart of the process.
    #[error("{0}")]
    Again(String),
}

/// Runs a replica until it is shut down gracefully or fails.
///
/// # Errors
/// The replica failed to start, hit a fatal error or must be restarted: see [`RunError`].
pub async fn run(config: Config, security: Security, disguise: TestOverrides) -> Result<(), RunError> {
    // Install the signal handlers first, so that from here on a signal causes a graceful shutdown.
    let signal = shutdown::on_signal().map_err(|error| RunError::Fatal(error.to_string()))?;
    let mut signal = Box::pin(signal);
    let hangup = shutdown::on_hangup().map_err(|error| RunError::Fatal(error.to_string()))?;
    let (store, config) = (config.certificate_store(), config.with_renewed_certificates());
    let identity = ClientIdentity::new(&config.raft.tls_cert, &config.raft.tls_key);
    let running = tokio::select! {
        biased;
        name = &mut signal => {
            tracing::info!(signal = name, "received a shutdown signal during startup: exiting");
            return Ok(());
        }
        running = Box::pin(start(config, security, disguise, Arc::clone(&identity))) => running?,
    };
    running.until(signal, hangup, store, identity).await
}

async fn start(
    config: Config,
    security: Security,
    disguise: TestOverrides,
    identity: Arc<ClientIdentity>,
) -> Result<RunningReplica, RunError> {
    let metrics = telemetry::install_metrics().map_err(RunError::Fatal)?;
    let level_hold = super::level_hold().map_err(RunError::Config)?;
    let keys = Arc::new(load_keys(&config, &security).await?);
    let misconfigured = |error: anyhow::Error| RunError::Config(format!("{error:#}"));
    let client_ca = client_ca(&security, &config.certificate_store()).map_err(misconfigured)?;
    let tls = ApiTls::read(&config.api.tls_cert, &config.api.tls_key).map_err(RunError::Config)?;
    let api_listener = bind("api.listen", config.api.listen).await?;
    let http_listener = bind("metrics.listen", config.metrics.listen).await?;
    let webhooks = settings::webhooks(&config.webhooks, &security).map_err(misconfigured)?;
    let lnurl_listener = LnurlServer::bind_if_configured(&config).await?;

    let (readiness, gauge) = (Arc::new(Readiness::default()), Arc::new(AlarmGauge::default()));
    let pages =
        router_with(Arc::clone(&readiness), metrics.clone(), Arc::clone(&gauge), config.metrics.clone());
    let http = HttpServer::start(http_listener, pages).map_err(|error| RunError::Fatal(error.to_string()))?;
    let clock: Arc<dyn Clock> =
        Arc::new(OffsetClock::new(Arc::new(SystemClock::new()), disguise.wall_offset_ms));
    let feature_level_max = disguise.feature_level_max;
    let wiring = ReplicaDependencies {
        feature_level_max,
        clock: Arc::clone(&clock),
        ..ReplicaDependencies::default()
    };
    let mut of_replica = settings::replica(&config, &keys);
    let record = BootstrapRecord::of(&of_replica.cluster_id, &config.cluster.name);
    prepare_bootstrap(&config, record.as_ref(), &mut of_replica.founding).await;
    let replica =
        Replica::start_awaiting_proxies(of_replica, wiring, level_hold).await.map_err(start_error)?;
    replica.fit_to_volume();
    note_owner(&config).await;
    if record.is_none() {
        tokio::spawn(config.marker_usage().record(replica.status()));
    }
    let consensus = Arc::clone(&replica) as Arc<dyn Consensus>;
    let met = VerifiedNodes::kept_in(&config.raft.data_dir);
    let of_node = NodeConfig::of(&config, &keys);
    let (pages_clock, net) = (Arc::clone(&clock), lnd_net(&config, &consensus, identity));
    let wiring = NodeWiring { lnd: net.clone(), clock, met, webhooks, ..NodeWiring::default() };
    let keyring = config.keyring(Arc::clone(&keys));
    let node = Node::start_with_keyring(of_node, security.clone(), keyring, consensus, readiness, wiring);
    let node = node.await.map_err(RunError::Config)?.with_files_in(&config.raft.data_dir);
    let joins = node.serve_joins(net);
    let alarms = node.context().export_alarms(security.monitoring, gauge);
    let _tasks = (kubernetes::spawn(node.links().zones(), record, replica.status()), joins);
    let open_files = open_files::raise_limit();
    let clients = open_files::clients(open_files);
    let (client_ca, origins) = (client_ca.as_deref(), Origins::of(&config.api));
    let api = ApiServer::start(node.api(), api_listener, &tls, client_ca, clients, origins)
        .map_err(misconfigured)?;
    let mut lnurl = LnurlServer::new(&config, node.issuer(), pages_clock);
    lnurl.serve(lnurl_listener).map_err(|error| RunError::Fatal(error.to_string()))?;
    tracing::info!(
        replica = config.cluster.replica_id,
        cluster = config.cluster.name,
        virtual_node = %keys.node_pubkey(),
        seed = %keys.fingerprint(),
        api = %api.address(),
        http = %http.address(),
        raft = %config.raft.listen,
        clients_max = clients,
        open_files_max = open_files,
        "replica started"
    );
    Ok(RunningReplica { config, security, replica, node, api, http, lnurl, metrics, alarms, _tasks })
}

/// Applies what Kubernetes knows to the bootstrap of a new cluster.
async fn prepare_bootstrap(config: &Config, record: Option<&BootstrapRecord>, policy: &mut BootstrapPolicy) {
    if record.is_some_and(BootstrapRecord::exists) {
        tracing::info!(
            "Kubernetes records that this cluster was bootstrapped, so the bootstrap marker counts as expired"
        );
        *policy = ENDED;
    }
    // A replica that has run must start whatever has happened to the zones.
    if !has_ended(policy) && !config.raft.data_dir.join("log").exists() {
        kubernetes::await_zones(config.cluster.initial_members.len()).await;
    }
}

/// Returns a transport that presents the Raft certificate, which a proxy may require. LND never asks for one.
fn lnd_net(config: &Config, consensus: &Arc<dyn Consensus>, identity: Arc<ClientIdentity>) -> Arc<JoinedNet> {
    Arc::new(JoinedNet {
        net: TlsNet::with_identity(identity),
        macaroons: Some(JoinedMacaroons::open(&config.raft.data_dir, Arc::clone(consensus))),
    })
}

/// Reads `security.client_ca`. A Raft CA in it gives way to its successor.
fn client_ca(security: &Security, store: &CertificateStore) -> anyhow::Result<Option<Vec<u8>>> {
    Ok(read_client_ca(security.client_ca.as_deref())?.map(|configured| store.client_ca(configured)))
}

async fn load_keys(config: &Config, security: &Security) -> Result<ClusterKeys, RunError> {
    // A secret store can be down for a while, and supervisors do not restart a replica after a configuration error.
    let failed = if security.seed_command.is_empty() { RunError::Config } else { RunError::Fatal };
    let (config, security) = (config.clone(), security.clone());
    let load = move || config.seed(&security).map(|seed| ClusterKeys::derive(&seed));
    let keys = tokio::task::spawn_blocking(load).await.map_err(|error| RunError::Fatal(error.to_string()))?;
    keys.map_err(failed)
}

/// Records in the data directory which replica owns it, for `muxd check-config`.
async fn note_owner(config: &Config) {
    let (owner, dir) = (DataDirOwner::of(config), config.raft.data_dir.clone());
    let noted = tokio::task::spawn_blocking(move || owner.note(&dir)).await;
    if let Err(error) = noted.map_err(std::io::Error::other).and_then(|noted| noted) {
        tracing::warn!(%error, "cannot record the owner of the data directory");
    }
}

struct RunningReplica {
    config: Config,
    security: Security,
    replica: Arc<Replica>,
    node: Node,
    api: ApiServer,
    http: HttpServer,
    lnurl: LnurlServer,
    metrics: metrics_exporter_prometheus::PrometheusHandle,
    alarms: AbortOnDropHandle<()>,
    /// The tasks for Kubernetes and for the join files.
    _tasks: (Option<AbortOnDropHandle<()>>, AbortOnDropHandle<()>),
}

impl RunningReplica {
    /// Supervises the replica until a signal, a drain, its removal or a fatal error.
    async fn until(
        mut self,
        signal: impl Future<Output = &'static str>,
        mut hangup: Signal,
        store: CertificateStore,
        identity: Arc<ClientIdentity>,
    ) -> Result<(), RunError> {
        let reloader = Arc::new(Mutex::new(self.reloader(&store, identity)));
        self.serve_certificates(store, Arc::clone(&reloader));
        let context = Arc::clone(self.node.context());
        let _issuers = AbortOnDropHandle::new(tokio::spawn(async move {
            loop {
                context.note_issuers().await;
                sleep(SAMPLE_INTERVAL).await;
            }
        }));
        let mut sampled = tokio::time::interval(SAMPLE_INTERVAL);
        let mut snapshots =
            tokio::time::interval_at(Instant::now() + SNAPSHOT_INTERVAL / 4, SNAPSHOT_INTERVAL);
        let (mut reloading, mut gauges) = (BackgroundCheck::default(), DefinitionGauges::default());
        let mut domain_check = tokio::time::interval(DOMAIN_INTERVAL);
        let mut reload = tokio::time::interval(RELOAD_INTERVAL);
        let stopped = self.replica.clone();
        let stopped = stopped.stopped();
        tokio::pin!(stopped);
        let grace = Duration::from_secs(self.config.shutdown.grace_secs);
        let replica = Arc::clone(&self.replica);
        let mut signal =
            Box::pin(async move { (signal.await, kubernetes::await_spare(&*replica, grace).await) });
        let (why, grace, report) = loop {
            tokio::select! {
                biased;
                reason = &mut stopped => return Err(if self.replica.starts_anew() {
                    RunError::Again(reason)
                } else {
                    RunError::Fatal(format!("consensus stopped: {reason}"))
                }),
                why = self.api.ended() => return Err(RunError::Fatal(why)),
                (name, left) = &mut signal => break (name, left, None),
                end = self.node.ended() => match end {
                    NodeEnd::Drain(order) => break ("drain", order.timeout, Some(order.report)),
                    NodeEnd::Removed(reason) => {
                        tracing::error!("{reason}");
                        break ("removed", grace, None);
                    }
                },
                _ = sampled.tick() => {
                    telemetry::record_process();
                    telemetry::record_disk(&self.config.raft.data_dir);
                    self.replica.state().read(|state| gauges.record(&self.node.definition(), state));
                    self.metrics.run_upkeep();
                }
                _ = domain_check.tick(), if !self.lnurl.is_serving() => {
                    if self.replica.state().read(|state| !definition::domain(None, state).is_empty()) {
                        self.lnurl.try_to_serve().await;
                    }
                }
                _ = snapshots.tick() => telemetry::recent::take_snapshot(),
                _ = reload.tick() => reloading.begin(|| Arc::clone(&reloader)),
                Some(()) = hangup.recv() => {
                    tracing::info!("SIGHUP: reloading certificates and macaroons");
                    reloading.begin(|| Arc::clone(&reloader));
                }
                () = reloading.ended() => {}
            }
        };
        tracing::info!(signal = why, grace_ms = grace.as_millis(), "stopping");
        self.stop(grace, report).await;
        Ok(())
    }

    fn reloader(&self, store: &CertificateStore, identity: Arc<ClientIdentity>) -> Reloader {
        let (replica, links) = (Arc::clone(&self.replica), self.node.links());
        let (security, reached) = (self.security.clone(), self.node.links());
        let definition = self.node.definition();
        let (for_api, for_raft, for_expiry) = (store.clone(), store.clone(), store.clone());
        let (for_clients, keyring) = ((self.security.clone(), store.clone()), self.node.keyring());
        Reloader::new(ReloadTargets {
            api: self.api.tls(),
            api_files: Box::new(move || {
                let TlsFiles { api_cert, api_key, .. } = for_api.in_use();
                (api_cert, api_key)
            }),
            client_ca: Box::new(move || client_ca(&for_clients.0, &for_clients.1)),
            credential_keys: Box::new(move || keyring.reload()),
            raft: Box::new(move || {
                let TlsFiles { raft_ca: ca, raft_cert: cert, raft_key: key, .. } = for_raft.in_use();
                identity.use_files(&cert, &key);
                let paths = TlsPaths { ca, cert, key, domain: TlsPaths::DEFAULT_DOMAIN.into() };
                replica.reload_certificates_from(&paths).map_err(anyhow::Error::msg)
            }),
            front_nodes: Box::new(move || {
                definition.read_certificates();
                links.front_nodes()
            }),
            ending: Box::new(move || {
                let own = settings::certificates(&for_expiry.in_use(), &security);
                own.into_iter().chain(settings::lnd_certificates(reached.front_nodes())).collect()
            }),
        })
    }

    fn serve_certificates(&self, store: CertificateStore, reloader: Arc<Mutex<Reloader>>) {
        let Some((raft, inbound)) = self.replica.listener() else { return };
        let listeners = Listeners {
            raft,
            api: self.api.tls(),
            reload: Box::new(move || reloader.lock().look()),
            close_raft_connections: Box::new(move || inbound.close_all()),
        };
        self.node.serve_certificates(CertificateInstaller::new(store, listeners));
    }

    /// Shuts the replica down gracefully within `grace`.
    async fn stop(self, grace: Duration, report: Option<oneshot::Sender<DrainReport>>) {
        let deadline = Instant::now() + grace.saturating_sub(CLOSING_MAX);
        shutdown::arm_hard_limit(grace.saturating_sub(LIMIT_RESERVE), EXIT_FATAL);
        self.alarms.abort();
        let announced = timeout_at(deadline, self.node.context().announce_shutdown());
        let (_, handed_over) = tokio::join!(announced, self.node.hand_over(deadline));
        let (released, mut spare) = (self.node.delay_drain_response(), Duration::ZERO);
        let waits_for_caller = report.is_some() && std::process::id() == 1;
        if let Some(report) = report {
            spare = deadline.saturating_duration_since(Instant::now()).min(DRAIN_SPARE_MAX);
            // The client that requested the drain may have disconnected.
            let _ = report.send(handed_over);
        }
        self.node.end_streams();
        // The API closes its port now. A `Drain` call keeps its connection open until the last step.
        let mut api = pin!(maybe_done(self.api.stop()));
        let _ = timeout(API_CALLS_MAX, api.as_mut()).await;
        if let Some(lnurl) = self.lnurl.into_server() {
            step("LNURL", HTTP_STOP_MAX, lnurl.stop()).await;
        }
        step("links", LINKS_STOP_MAX, self.node.stop()).await;
        telemetry::ending();
        let (replica, mut is_unlocked) = (&self.replica, false);
        let consensus = async {
            replica.shutdown().await;
            is_unlocked = true;
        };
        step("consensus", REPLICA_STOP_MAX + spare, consensus).await;
        step("HTTP", HTTP_STOP_MAX, self.http.stop()).await;
        released.send_replace(is_unlocked);
        drop(released);
        let respond = async {
            if waits_for_caller {
                sleep(DRAIN_CALLER_EXIT).await;
            }
            api.await;
        };
        step("API", API_STOP_MAX, respond).await;
        tracing::info!("stopped");
    }
}

pub(super) async fn bind(key: &str, address: SocketAddr) -> Result<TcpListener, RunError> {
    mux_raft::network::listen(address, false)
        .and_then(TcpListener::from_std)
        .map_err(|error| RunError::Config(format!("{key}: cannot listen on {address}: {error}")))
}

fn start_error(error: StartError) -> RunError {
    match error {
        StartError::Config(_)
        | StartError::Locked(_)
        | StartError::WrongStore { .. }
        | StartError::Listen { .. } => RunError::Config(error.to_string()),
        StartError::Storage(_) => RunError::Fatal(error.to_string()),
    }
}
