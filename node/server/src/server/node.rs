//! The parts of a replica that run on top of consensus, without listeners, files or signals.

use super::readiness::{CallClass, Readiness};
use super::settings;
use anyhow::bail;
use futures::future::{BoxFuture, join};
use mux_raft::clock::Clock;
use mux_raft::consensus::{Consensus, RaftStatus};
use mux_raft::types::ReplicaId;
use muxd_access::macaroon::{Admission, RevokedCredentials};
use muxd_api::handlers::{ApiConfig, Context, DrainOrder, DrainReport, LinkView};
use muxd_api::server::ApiRoutes;
use muxd_common::task;
use muxd_lightning::keys::ClusterKeys;
use muxd_lightning::screen::ClusterScreener;
use muxd_replica::NodeWiring;
use muxd_replica::clocks::FrontNodeClocks;
use muxd_replica::config::Security;
use muxd_replica::credentials::Keyring;
use muxd_replica::definition::{Definition, Vetting};
use muxd_replica::joined::JoinedNet;
use muxd_replica::link::{Links, LinksConfig};
use muxd_replica::lnurl::{AddressDirectory, Issuer};
use muxd_replica::macaroon::Bakery;
use muxd_replica::offers::OfferMessenger;
use muxd_replica::sending::{GuardedNet, PayingNodes};
use muxd_replica::takeover;
use muxd_replica::telemetry::Sampler;
use muxd_replica::webhook::{self, Dispatcher};
use muxd_replica::zones::{ZoneGauge, Zones};
use muxd_setup::certificates::CertificateInstaller;
use muxd_setup::config::{ApiAuth, Config};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::service::Routes;

/// The interval between updates of the gauges and the health status.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The part of the handover time that is reserved for the leadership transfer. The links get the rest.
const TRANSFER_MAX: Duration = Duration::from_secs(3);

/// The time that a handover waits without a quorum, in case an election is in progress.
const QUORUM_MAX: Duration = Duration::from_secs(3);

const TRANSFER_RETRY: Duration = Duration::from_millis(200);

/// The configuration of a [`Node`].
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The settings of the client API.
    pub api: ApiConfig,
    /// The authentication mode of the client API.
    pub auth: ApiAuth,
    /// The settings of the links and their assignment to replicas.
    pub links: LinksConfig,
}

impl NodeConfig {
    /// Extracts the node's settings from the replica's configuration.
    #[must_use]
    pub fn of(config: &Config, keys: &ClusterKeys) -> Self {
        let api = ApiConfig {
            cluster_name: config.cluster.name.clone(),
            cluster_id: keys.cluster_id(&config.cluster.name, config.cluster.network),
            network: config.cluster.network,
            invoices: config.invoices.clone(),
            return_preimage: config.lnmux.return_preimage,
            payees: config.payees(),
            front_nodes: config.front_nodes.clone(),
            dir: config.dir.clone(),
        };
        Self { api, auth: config.api.auth, links: settings::links(config, keys) }
    }
}

/// A replica's links, link assignment, HTLC validation, client API and periodic gauge updates. The caller starts
/// consensus, and stops it after the node. Dropping the node stops only the gauge, clock and webhook tasks.
pub struct Node {
    consensus: Arc<dyn Consensus>,
    links: Links,
    api: ApiRoutes,
    context: Arc<Context>,
    drains: mpsc::Receiver<DrainOrder>,
    raft: watch::Receiver<RaftStatus>,
    readiness: Arc<Readiness>,
    /// Cancelled to close the API's streams.
    streams: CancellationToken,
    _housekeeping: AbortOnDropHandle<()>,
    _webhooks: AbortOnDropHandle<()>,
    _clocks: AbortOnDropHandle<()>,
}

/// The reason why a replica must shut down.
#[derive(Debug)]
pub enum NodeEnd {
    /// An operator requested a drain.
    Drain(DrainOrder),
    /// The replica was removed from the cluster, for the given reason.
    Removed(String),
}

impl Node {
    /// Starts all parts. The routes accept calls when this returns, although a leader may not be known yet.
    ///
    /// # Errors
    /// The API's protobuf descriptors are invalid.
    pub fn start(
        config: NodeConfig,
        security: Security,
        keys: Arc<ClusterKeys>,
        consensus: Arc<dyn Consensus>,
        readiness: Arc<Readiness>,
        wiring: NodeWiring,
    ) -> BoxFuture<'static, Result<Self, String>> {
        Self::start_with_keyring(
            config,
            security,
            Keyring::open(keys, Vec::new()),
            consensus,
            readiness,
            wiring,
        )
    }

    // Not an `async fn`, so that the services' code is compiled only in this crate: see `Replica::start_with`.
    pub(super) fn start_with_keyring(
        config: NodeConfig,
        security: Security,
        keyring: Arc<Keyring>,
        consensus: Arc<dyn Consensus>,
        readiness: Arc<Readiness>,
        wiring: NodeWiring,
    ) -> BoxFuture<'static, Result<Self, String>> {
        Box::pin(async move {
            let (raft, keys) = (consensus.status(), Arc::clone(keyring.seed_keys()));
            readiness.watch_raft(raft.clone());
            let screener = Arc::new(ClusterScreener::new(Arc::clone(&keys)));
            let definition = definition(&config, &security, &keyring, &wiring);
            let (net, tag_key) = (Arc::clone(&wiring.lnd), keys.journal().clone());
            let guarded = GuardedNet::new(Arc::clone(&net), definition.local(), Bakery::new(&keys));
            let wiring =
                NodeWiring { lnd: Arc::new(guarded.with_keyring(Some(Arc::clone(&keyring)))), ..wiring };
            let links =
                Links::start(config.links, definition.clone(), consensus.clone(), screener, wiring.clone());
            let shown = links.clone();
            let view: LinkView = Arc::new(move || shown.status());
            let (streams, clock) = (CancellationToken::new(), Arc::clone(&wiring.clock));
            let revoked = RevokedCredentials { consensus: Arc::clone(&consensus), security };
            let admission = match config.auth {
                ApiAuth::Macaroon => Admission::by_keyring(
                    keyring.clone(),
                    consensus.clone(),
                    Arc::new(revoked),
                    clock.clone(),
                ),
                ApiAuth::None => Admission::of_everybody(),
            };
            let dispatcher =
                dispatcher(&config.api, &definition, &keyring, &consensus, &wiring, links.clone());
            let failures = dispatcher.failures.clone();
            let paying = PayingNodes::new(links.clone(), net, definition.clone(), consensus.clone(), tag_key);
            let (log, stop) = (Arc::clone(&consensus), streams.clone());
            let context = Context::with_definition(config.api, definition, log, keyring, view, wiring, stop);
            let zones = context.zones.get_or_init(|| links.zones()).clone();
            context.running_links.get_or_init(|| links.clone());
            let _clocks = read_clocks(&context, &links, &clock);
            context.webhook_failures.get_or_init(|| failures);
            context.sender.enable(paying);
            let internal = Arc::clone(&context.sender).advance_internal(keys);
            spawn_until(&streams, join(internal, takeover::follow(Arc::clone(&consensus), links.clone())));
            consensus.set_relay_handler(Arc::<Context>::downgrade(&context));
            let drains = context.drain_orders();
            let api = ApiRoutes::new(Arc::clone(&context), admission).await?;
            let _webhooks = AbortOnDropHandle::new(task::spawn(webhook::run(dispatcher, streams.clone())));
            readiness.set_serving();
            let housekeeping = update_gauges_and_health(
                Arc::clone(&context),
                context.serve_offers(Arc::new(links.clone())),
                clock,
                zones,
                api.clone(),
                Arc::clone(&readiness),
            );
            let _housekeeping = AbortOnDropHandle::new(task::spawn(housekeeping));
            Ok(Self {
                consensus,
                links,
                api,
                context,
                drains,
                raft,
                readiness,
                streams,
                _housekeeping,
                _webhooks,
                _clocks,
            })
        })
    }

    /// Lets the API store the macaroons of join files, and starts the task that fetches missing ones and applies the
    /// initial values of the configuration.
    pub(super) fn serve_joins(&self, net: Arc<JoinedNet>) -> AbortOnDropHandle<()> {
        if let Some(macaroons) = &net.macaroons {
            self.context.joined.get_or_init(|| Arc::clone(macaroons));
        }
        let (definition, consensus) = (self.definition(), Arc::clone(&self.consensus));
        let initial = Box::pin(self.definition().apply_initial(Arc::clone(&consensus)));
        let in_use = move || consensus.state().read(|state| definition.at(state)).macaroons();
        AbortOnDropHandle::new(task::spawn(async move {
            tokio::join!(net.maintain(in_use), initial);
        }))
    }

    pub(super) fn context(&self) -> &Arc<Context> {
        &self.context
    }

    pub(super) fn definition(&self) -> Arc<Definition> {
        Arc::clone(&self.context.definition)
    }

    pub(super) fn keyring(&self) -> Arc<Keyring> {
        Arc::clone(&self.context.keyring)
    }

    /// Lets the API renew this replica's certificates.
    pub(super) fn serve_certificates(&self, installer: CertificateInstaller) {
        self.context.certificates.get_or_init(|| Arc::new(installer));
    }

    /// Keeps the refused HTLCs and the time of the last backup in this directory.
    pub(crate) fn with_files_in(self, dir: &std::path::Path) -> Self {
        self.links.keep_refusals_in(dir);
        self.context.keep_backup_time_in(dir);
        self
    }

    /// Makes a `Drain` call wait with its response until the returned sender reports true, or is dropped.
    pub(super) fn delay_drain_response(&self) -> watch::Sender<bool> {
        let (sender, released) = watch::channel(false);
        self.context.released.get_or_init(|| released);
        sender
    }

    /// Returns the client API.
    #[must_use]
    pub fn api(&self) -> &ApiRoutes {
        &self.api
    }

    /// Returns the invoice issuer for Lightning addresses.
    #[must_use]
    pub fn issuer(&self) -> Arc<dyn Issuer> {
        Arc::clone(&self.context) as Arc<dyn Issuer>
    }

    /// Returns the client API's routes for a gRPC server.
    #[must_use]
    pub fn routes(&self) -> Routes {
        self.api.routes()
    }

    /// Returns a handle to the links.
    #[must_use]
    pub fn links(&self) -> Links {
        self.links.clone()
    }

    /// Returns the replica's readiness checks.
    #[must_use]
    pub fn readiness(&self) -> &Arc<Readiness> {
        &self.readiness
    }

    /// Waits until the replica is drained or removed from the cluster. Cancel-safe.
    pub async fn ended(&mut self) -> NodeEnd {
        let Self { drains, raft, .. } = self;
        let removed = async {
            let status = raft.wait_for(|raft| raft.removed.is_some()).await;
            status.map(|status| status.removed.clone().unwrap_or_default()).ok()
        };
        tokio::select! {
            biased;
            Some(order) = drains.recv() => NodeEnd::Drain(order),
            Some(reason) = removed => NodeEnd::Removed(reason),
            else => std::future::pending().await,
        }
    }

    /// Hands the links and then the leadership over to other replicas, by `deadline` at the latest. The links go first,
    /// so that the next leader knows their owners. Then waits for the outgoing payments that depend on this process.
    pub async fn hand_over(&self, deadline: Instant) -> DrainReport {
        self.readiness.drain();
        self.context.sender.begin_drain();
        self.context.drain_offers();
        self.api.set_ready(|_| false).await;
        let mut not_done = Vec::new();
        let left = || deadline.saturating_duration_since(Instant::now());
        self.consensus.leave();
        let for_links = left().saturating_sub(TRANSFER_MAX.min(left() / 2)).min(self.takeover_wait());
        let kept = self.links.handover_within(for_links).await;
        if !kept.is_empty() {
            let alone = if self.is_alone() { ": there is no other replica" } else { "" };
            not_done.push(format!("the streams of {} were not taken over{alone}", kept.join(", ")));
        }
        let leader = self.transfer(deadline).await.unwrap_or_else(|why| {
            not_done.push(format!("leadership was not handed over: {why:#}"));
            None
        });
        for what in &not_done {
            tracing::warn!("{what}; any remaining replicas will take over when they detect the shutdown");
        }
        let payments = self.context.sender.drain(deadline).await;
        if payments > 0 {
            let what = format!(
                "{payments} outgoing payments have not ended, and LND sends no more HTLCs for their attempts"
            );
            tracing::warn!("{what}");
            not_done.push(what);
        }
        let status = self.consensus.status().borrow().clone();
        // Report no leader if it is this stopping replica, or if this replica has lost contact with it.
        let heard = status.leader.filter(|_| status.quorum);
        let leader = leader.or(heard).filter(|leader| *leader != status.id);
        DrainReport { leader, not_done }
    }

    /// Returns how long to wait for other replicas to take over the interceptor streams. Waiting is pointless if no
    /// replica can take them over.
    fn takeover_wait(&self) -> Duration {
        if self.is_alone() {
            Duration::ZERO
        } else if self.consensus.status().borrow().quorum {
            Duration::MAX
        } else {
            QUORUM_MAX
        }
    }

    fn is_alone(&self) -> bool {
        let status = self.consensus.status();
        let status = status.borrow();
        status.members.keys().all(|id| *id == status.id)
    }

    /// Retries the leadership transfer until `deadline`. Returns the new leader, or `None` if this replica is not the
    /// leader or is the only voter.
    async fn transfer(&self, deadline: Instant) -> anyhow::Result<Option<ReplicaId>> {
        loop {
            let status = self.consensus.status().borrow().clone();
            if !status.leads || status.members.values().filter(|member| member.voter).count() < 2 {
                return Ok(None);
            }
            let why = match tokio::time::timeout_at(deadline, self.consensus.transfer_leader(None)).await {
                Ok(Ok(leader)) => {
                    tracing::info!(leader, "transferred the leadership to another replica");
                    return Ok(Some(leader));
                }
                Ok(Err(error)) => error.to_string(),
                Err(_) => "the shutdown deadline passed".to_owned(),
            };
            if Instant::now() + TRANSFER_RETRY >= deadline {
                bail!(why);
            }
            tokio::time::sleep(TRANSFER_RETRY).await;
        }
    }

    /// Closes the API's streams and aborts the calls that wait for a decision.
    pub(crate) fn end_streams(&self) {
        self.streams.cancel();
    }

    /// Closes the API's streams and stops the links, without waiting for clients' calls to complete.
    pub async fn stop(&self) {
        self.end_streams();
        self.links.stop().await;
    }
}

fn dispatcher(
    api: &ApiConfig,
    definition: &Arc<Definition>,
    keyring: &Arc<Keyring>,
    consensus: &Arc<dyn Consensus>,
    wiring: &NodeWiring,
    links: Links,
) -> Dispatcher {
    let keys = keyring.seed_keys();
    Dispatcher {
        failures: webhook::LatestFailures::default(),
        setup: wiring.webhooks.clone(),
        definition: Arc::clone(definition),
        keyring: Arc::clone(keyring),
        addresses: AddressDirectory::new(api.payees.clone(), Arc::clone(keys), Arc::clone(consensus)),
        consensus: Arc::clone(consensus),
        clock: Arc::clone(&wiring.clock),
        blocking: wiring.blocking.clone(),
        has_fence: Box::new(move || links.may_have_fence()),
    }
}

fn definition(
    config: &NodeConfig,
    security: &Security,
    keyring: &Arc<Keyring>,
    wiring: &NodeWiring,
) -> Arc<Definition> {
    let mut local = wiring.webhooks.add_to(config.links.definition(security).with_payees(&config.api.payees));
    local.vetting = Vetting::ExceptOldPaths;
    Definition::with_keyring(local, Arc::clone(keyring))
}

/// Starts the task that reads the front nodes' clocks.
fn read_clocks(context: &Context, links: &Links, clock: &Arc<dyn Clock>) -> AbortOnDropHandle<()> {
    let clocks = context.clocks.get_or_init(|| FrontNodeClocks::new(context.consensus(), Arc::clone(clock)));
    AbortOnDropHandle::new(task::spawn(Arc::clone(clocks).run(links.clone())))
}

/// Runs a task until `stop` is cancelled.
fn spawn_until<T: Send + 'static>(stop: &CancellationToken, work: impl Future<Output = T> + Send + 'static) {
    task::spawn(stop.clone().run_until_cancelled_owned(Box::pin(work)));
}

/// Updates the gauges and the health status, and checks the outgoing payments and the offers, periodically. Never returns.
async fn update_gauges_and_health(
    context: Arc<Context>,
    offers: Arc<OfferMessenger>,
    clock: Arc<dyn Clock>,
    zones: Zones,
    api: ApiRoutes,
    readiness: Arc<Readiness>,
) {
    let consensus = context.consensus();
    let (mut sampler, mut zone_gauge) = (Sampler::default(), ZoneGauge::default());
    let mut sampled = tokio::time::interval(SAMPLE_INTERVAL);
    loop {
        sampled.tick().await;
        let cell = consensus.state();
        sampler.sample(|reader| cell.read(|state| reader(state)), clock.wall_ms());
        context.record_receivable();
        context.record_guarantees();
        context.record_cluster_events();
        context.record_restore_gaps();
        context.sender.tick();
        offers.tick();
        let raft = consensus.status().borrow().clone();
        zone_gauge.record(&raft, cell.read(|state| zones.of_members(&raft, state)));
        let undetermined =
            cell.read(|state| state.restore.restored().map_or(0, |restored| restored.in_doubt.len()));
        readiness.set_in_doubt(u64::try_from(undetermined).unwrap_or(u64::MAX));
        readiness.set_lost_files(consensus.lost_files().is_some());
        readiness.set_log_stalled(consensus.is_log_stalled());
        readiness.set_lacks_key(context.record_missing_key());
        let ready = readiness.is_ready_for(CallClass::Any);
        metrics::gauge!("mux_ready").set(f64::from(u8::from(ready)));
        api.set_ready(|work| readiness.is_ready_for(work)).await;
    }
}
