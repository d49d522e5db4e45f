use super::assign;
use super::journal::{
    Comparer, DecisionSource, Evidence, FenceVerdicts, FenceView, ReceiptSource, generation_source,
};
use super::node_locks::NodeLocks;
use super::refusals::RefusalHistory;
use super::start_check::{ALL_PROXIES_WAIT, confirm_state};
use super::status::LinkPhase;
use super::supervisor::{Supervisor, SupervisorContext};
use super::view::{CurrentConnection, FrontNodeView, NodeFacts};
use super::{LinkStatus, LinksConfig};
use crate::NodeWiring;
use crate::definition::Definition;
use crate::zones::Zones;
use futures::stream::{FuturesUnordered, StreamExt as _};
use mux_proto::mux::proxy::v1::{CheckFenceRequest, fence_status::Verdict};
use mux_raft::consensus::Consensus;
use mux_raft::types::{LogIndex, LogTimeMs, NodePubkey, PaymentHash};
use muxd_common::task;
use muxd_front_node::{Dialer, FrontNodeConfig, LndClient};
use muxd_lightning::screen::HtlcScreener;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Maximum time for a handover, after which the shutdown continues without it.
const HANDOVER_DEADLINE: Duration = Duration::from_secs(5);

/// Interval at which a handover checks whether it is complete.
const HANDOVER_POLL: Duration = Duration::from_millis(20);

/// Maximum time to wait for the tasks to exit after they are cancelled.
const STOP_DEADLINE: Duration = Duration::from_secs(5);

/// Minimum interval between checks of the state for added, changed or removed front nodes.
const TARGETS_INTERVAL: Duration = Duration::from_millis(200);

/// Longer than a proxy waits for an entry and then for its disk.
const LOG_COPY_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The interval between attempts to reach a fence.
const FENCE_RETRY: Duration = Duration::from_millis(500);

/// Finishes a call even if its result is dropped. Many reset streams make HTTP/2 close the connection, which also carries the HTLCs.
fn run_to_end<T: Send + 'static>(
    call: impl Future<Output = T> + Send + 'static,
) -> tokio::task::JoinHandle<T> {
    task::spawn(call)
}

/// A handle to all running links of this replica. Clones refer to the same links.
#[derive(Clone)]
pub struct Links {
    running: Arc<RwLock<BTreeMap<NodePubkey, RunningLink>>>,
    node_locks: Arc<NodeLocks>,
    zones: Zones,
    shared: Arc<LinkDependencies>,
    refusals: Arc<RefusalHistory>,
    draining: watch::Sender<bool>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

struct RunningLink {
    front: FrontNodeConfig,
    status: Arc<RwLock<LinkStatus>>,
    connection: CurrentConnection,
    decisions: DecisionSource,
    stop: CancellationToken,
}

struct LinkDependencies {
    config: Arc<LinksConfig>,
    definition: Arc<Definition>,
    consensus: Arc<dyn Consensus>,
    screener: Arc<dyn HtlcScreener>,
    wiring: NodeWiring,
    verdicts: FenceVerdicts,
}

impl LinkDependencies {
    fn access_to(&self, front: &FrontNodeConfig) -> (ReceiptSource, Dialer) {
        let NodeWiring { lnd, met, blocking, .. } = &self.wiring;
        let receipts = ReceiptSource {
            node: front.node,
            key: self.screener.journal_key(),
            consensus: Arc::clone(&self.consensus),
            blocking: blocking.clone(),
            compared: watch::Sender::new(None),
            can_bypass: front.endpoints.len() > 1,
            verdicts: self.verdicts.clone(),
        };
        let dialer = Dialer::new(front.clone(), &self.config.network, Arc::clone(lnd), met.clone());
        let generation = generation_source(&receipts);
        (receipts, dialer.with_generation(generation))
    }
}

impl Links {
    /// Starts a supervisor per front node, and the task that assigns links while this replica is the leader.
    /// Supervisors are started and stopped as the Raft log adds and removes front nodes.
    pub fn start(
        mut config: LinksConfig,
        definition: Arc<Definition>,
        consensus: Arc<dyn Consensus>,
        screener: Arc<dyn HtlcScreener>,
        wiring: NodeWiring,
    ) -> Self {
        // The leader must not register such a node again with the fees of the file.
        config.front_nodes.retain(|front| !definition.local().is_initial(&front.node));
        let zones = Zones::new(config.assign.zones.clone());
        let (config, verdicts) = (Arc::new(config), FenceVerdicts::default());
        let shared = Arc::new(LinkDependencies { config, definition, consensus, screener, wiring, verdicts });
        let links = Self {
            running: Arc::default(),
            node_locks: Arc::default(),
            zones,
            shared: Arc::clone(&shared),
            refusals: Arc::default(),
            draining: watch::Sender::new(false),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
        };
        let (draining, stop) = (links.draining.subscribe(), links.stop.clone());
        let (config, consensus) = (Arc::clone(&shared.config), Arc::clone(&shared.consensus));
        let running = Arc::clone(&links.running);
        let proxied = move || {
            let running = running.read();
            running.iter().filter(|(_, link)| link.connection.is_proxied()).map(|(node, _)| *node).collect()
        };
        links.tasks.spawn(assign::run(config, consensus, links.zones(), proxied, draining, stop));
        let registered = Arc::clone(&shared.definition).register_initial(Arc::clone(&shared.consensus));
        links.tasks.spawn(links.stop.clone().run_until_cancelled_owned(Box::pin(registered)));
        links.follow(&shared);
        let (running, consensus, definition) =
            (Arc::clone(&links.running), Arc::clone(&shared.consensus), Arc::clone(&shared.definition));
        links.tasks.spawn(links.stop.clone().run_until_cancelled_owned(Box::pin(async move {
            let comparisons = || {
                let effective = consensus.state().read(|state| definition.refresh(state));
                let running = running.read();
                effective.fronts.keys().map(|node| running.get(node)?.connection.comparison()).collect()
            };
            confirm_state(&*consensus, comparisons).await;
        })));
        let following = links.clone();
        links.tasks.spawn(async move { following.follow_targets(shared).await });
        links.tasks.close();
        links
    }

    /// Returns the replicas' zones, which the link assignment takes into account.
    pub fn zones(&self) -> Zones {
        self.zones.clone()
    }

    async fn follow_targets(self, shared: Arc<LinkDependencies>) {
        let mut applied = shared.consensus.state().watch();
        loop {
            tokio::select! {
                () = self.stop.cancelled() => return,
                changed = applied.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
            }
            self.follow(&shared);
            sleep(TARGETS_INTERVAL).await;
        }
    }

    /// Starts and stops links to match the configuration and the applied state.
    fn follow(&self, shared: &LinkDependencies) {
        let wanted = shared.consensus.state().read(|state| shared.definition.refresh(state)).fronts.clone();
        let mut running = self.running.write();
        running.retain(|node, link| {
            let stays = wanted.contains_key(node);
            if !stays {
                tracing::info!(front_node = %link.front.alias, "front node removed: stopping its link");
                link.stop.cancel();
            }
            stays
        });
        for (node, front) in wanted {
            let former = running.remove(&node);
            let is_unchanged = former.as_ref().is_some_and(|link| {
                is_reached_alike(&link.front, &front)
                    || shared.definition.local().is_copy_of(&front, &link.front)
            });
            let link = match former {
                Some(link) if is_unchanged => RunningLink { front, ..link },
                Some(link) => {
                    tracing::info!(front_node = %front.alias, "front node changed: restarting its link");
                    link.stop.cancel();
                    self.start_link(shared, front)
                }
                None => self.start_link(shared, front),
            };
            running.insert(node, link);
        }
    }

    /// Spawns a supervisor, which first waits for the node's previous link, if any, to stop.
    fn start_link(&self, shared: &LinkDependencies, front: FrontNodeConfig) -> RunningLink {
        let status = Arc::new(RwLock::new(LinkStatus::new(front.node, &front.alias)));
        let (connection, stop) = (CurrentConnection::default(), self.stop.child_token());
        let (receipts, dialer) = shared.access_to(&front);
        let decisions =
            DecisionSource { receipts, screener: Arc::clone(&shared.screener), rescue: shared.config.rescue };
        let parts = SupervisorContext {
            refusals: Arc::clone(&self.refusals),
            decisions: decisions.clone(),
            front: front.clone(),
            dialer: Arc::new(dialer),
            config: Arc::clone(&shared.config),
            consensus: Arc::clone(&shared.consensus),
            screener: Arc::clone(&shared.screener),
            wiring: shared.wiring.clone(),
            status: Arc::clone(&status),
            connection: connection.clone(),
            draining: self.draining.subscribe(),
            stop: stop.clone(),
        };
        let (node_locks, stopped) = (Arc::clone(&self.node_locks), stop.clone());
        self.tasks.spawn(async move {
            if let Some(lock) = stopped.run_until_cancelled(node_locks.take(parts.front.node)).await {
                Supervisor::run(parts, lock).await;
            }
        });
        RunningLink { front, status, connection, decisions, stop }
    }

    /// Compares the cluster with a node's proxy, through settings that no link has yet. That can end the wait for the proxies, so the
    /// settings of a known node can be repaired without a Raft log entry on a state that may be outdated. The caller must have
    /// passed a read barrier.
    ///
    /// # Errors
    /// The proxy does not respond, or no link could use it.
    pub async fn compare_with(&self, front: &FrontNodeConfig) -> anyhow::Result<()> {
        let (source, dialer) = self.shared.access_to(front);
        let suspension = self.shared.consensus.state().suspension();
        let (revision, others) = (suspension.revision(), sleep(ALL_PROXIES_WAIT));
        let client = dialer.attach().await?.client;
        let comparer = Comparer { source: &source, dialer: &dialer, client: &client, alias: &front.alias };
        if comparer.compare_once(revision).await? == Some(Evidence::Head) && suspension.awaits_proxies() {
            others.await;
            suspension.confirm(revision);
        }
        Ok(())
    }

    /// Returns this replica's view of every front node.
    #[must_use]
    pub fn status(&self) -> Vec<LinkStatus> {
        self.running.read().values().map(|link| link.status.read().clone()).collect()
    }

    pub fn views(&self) -> Vec<FrontNodeView> {
        self.running.read().values().map(|link| link.connection.view(&link.front)).collect()
    }

    /// Returns what the choice of route hints needs to know about each front node.
    #[must_use]
    pub fn node_facts(&self) -> BTreeMap<NodePubkey, NodeFacts> {
        let running = self.running.read();
        running.values().map(|link| (link.front.node, link.connection.facts(&link.front))).collect()
    }

    /// Returns the node's connection, if its link already has these addresses and certificates.
    pub(crate) fn client_of(&self, front: &FrontNodeConfig) -> Option<LndClient> {
        let running = self.running.read();
        let link = running.get(&front.node).filter(|link| link.front.endpoints == front.endpoints)?;
        link.connection.view(&link.front).client
    }

    /// Returns whether a front node has a fence, or has not been asked yet.
    pub fn may_have_fence(&self) -> bool {
        self.views().iter().any(|view| !matches!(view.fence, FenceView::Absent))
    }

    /// Returns the alias and address of each endpoint at which no fence has admitted this replica since it started.
    /// Omits nodes with one endpoint, whose view shows the fence.
    pub fn unconfirmed_fences(&self) -> Vec<(String, String)> {
        let mut found = Vec::new();
        for front in self.front_nodes().into_iter().filter(|front| front.endpoints.len() > 1) {
            for endpoint in front.endpoints {
                if !self.shared.verdicts.is_current(front.node, &endpoint.address) {
                    found.push((front.alias.clone(), endpoint.address));
                }
            }
        }
        found
    }

    /// Returns the alias of a front node whose proxy has recently refused this cluster for the sake of another.
    pub(crate) fn node_of_other_cluster(&self) -> Option<String> {
        self.shared.verdicts.node_of_other_cluster()
    }

    /// Returns once a front node has confirmed that it serves this cluster, and its proxy has the invoice's decision on disk. A
    /// node without a fence serves every cluster.
    ///
    /// The proxy then refuses a takeover for some seconds.
    pub async fn confirm_settle(&self, node: NodePubkey, hash: PaymentHash, log_time_ms: LogTimeMs) {
        loop {
            let parts = |link: &RunningLink| {
                Some((link.connection.view(&link.front).client?, link.decisions.clone()))
            };
            let link = self.running.read().get(&node).and_then(parts);
            if let Some((client, decisions)) = link {
                let request = CheckFenceRequest { log_time_ms, has_settled: true, ..Default::default() };
                let confirm = async move {
                    let Some(fence) = client.check_fence(request).await.ok()? else { return Some(true) };
                    let is_current = fence.verdict() == Verdict::Current;
                    Some(
                        is_current
                            && !(fence.log.is_some()
                                && decisions.hand_over_invoice(&client, hash).await.ok()?.is_volatile),
                    )
                };
                if matches!(run_to_end(Box::pin(confirm)).await, Ok(Some(true))) {
                    return;
                }
            }
            sleep(FENCE_RETRY).await;
        }
    }

    /// Waits until one proxy's copy of the Raft log has this entry, or until every proxy has recorded a gap or is overdue.
    pub async fn await_log_copy(&self, index: LogIndex) {
        let has_copy =
            |view: &FrontNodeView| matches!(&view.fence, FenceView::Present(status) if status.log.is_some());
        let clients: Vec<_> =
            self.views().into_iter().filter(has_copy).filter_map(|view| view.client).collect();
        let mut calls: FuturesUnordered<_> = clients
            .iter()
            .cloned()
            .map(|client| run_to_end(async move { client.await_log(index).await }))
            .collect();
        let is_stored = async {
            while let Some(response) = calls.next().await {
                if matches!(response, Ok(Ok(true))) {
                    return true;
                }
            }
            false
        };
        if !clients.is_empty() && timeout(LOG_COPY_TIMEOUT, is_stored).await != Ok(true) {
            tracing::warn!(
                index,
                "no proxy has stored a revocation yet, so a restore could undo it: take a backup"
            );
        }
    }

    /// Returns the HTLCs that the links failed back.
    pub fn refusals(&self) -> &RefusalHistory {
        &self.refusals
    }

    /// Keeps the refusals across restarts in this directory. Blocks.
    pub fn keep_refusals_in(&self, dir: &Path) {
        self.tasks.spawn(Arc::clone(&self.refusals).keep_in(dir, self.stop.clone()));
    }

    /// Returns the settings with which this replica connects to each front node.
    #[must_use]
    pub fn front_nodes(&self) -> Vec<FrontNodeConfig> {
        self.running.read().values().map(|link| link.front.clone()).collect()
    }

    /// Transfers this replica's links to other replicas, for a shutdown or a drain. Links that are assigned to it later
    /// are transferred too. Returns when this replica has no open stream, or after 5 seconds.
    pub async fn handover(&self) {
        self.handover_within(HANDOVER_DEADLINE).await;
    }

    /// Performs a [`Self::handover`] with a custom timeout. Returns the aliases of the front nodes whose streams are
    /// still open on this replica.
    pub async fn handover_within(&self, limit: Duration) -> Vec<String> {
        self.draining.send_replace(true);
        let deadline = Instant::now() + limit;
        let owned = || {
            let owning = self.status().into_iter().filter(|status| owns(status.phase));
            owning.map(|status| status.alias).collect()
        };
        loop {
            let owned: Vec<String> = owned();
            if owned.is_empty() || Instant::now() >= deadline {
                return owned;
            }
            sleep(HANDOVER_POLL).await;
        }
    }

    /// Returns whether a [`Self::handover`] was started and not cancelled by [`Self::resume`].
    #[must_use]
    pub fn is_draining(&self) -> bool {
        *self.draining.borrow()
    }

    /// Accepts links again after a [`Self::handover`].
    pub fn resume(&self) {
        self.draining.send_replace(false);
    }

    /// Closes the streams and stops all tasks.
    pub async fn stop(&self) {
        self.stop.cancel();
        if timeout(STOP_DEADLINE, self.tasks.wait()).await.is_err() {
            tracing::warn!("timed out waiting for the links to stop");
        }
    }
}

/// Returns whether the alias and connection settings are equal, in which case a running link needs no restart.
fn is_reached_alike(one: &FrontNodeConfig, other: &FrontNodeConfig) -> bool {
    one.alias == other.alias && one.endpoints == other.endpoints && one.macaroon == other.macaroon
}

fn owns(phase: LinkPhase) -> bool {
    match phase {
        LinkPhase::Opening | LinkPhase::Joining | LinkPhase::Up | LinkPhase::Degraded => true,
        LinkPhase::Disconnected
        | LinkPhase::Refused
        | LinkPhase::Standby
        | LinkPhase::Yielding
        | LinkPhase::Stopped => false,
    }
}
