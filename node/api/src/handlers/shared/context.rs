//! The view of a replica that a call has, with helpers to propose commands and read the replicated state.
//!
//! Each application has its own [`Context`], which reads and changes only what the application owns.

mod derived;
mod disk_space;
mod ownership;

use super::alarm_history::AlarmHistory;
use super::cluster_events::ClusterEventLog;
use super::error::ApiError;
use super::last_backup::BackupRecord;
use super::lnd_state::{CopyChecks, InvoiceEventFeed};
use super::relay::Relay;
use super::shared_lookup::LookupBatchQueue;
use crate::sharing::{ApplicationShare, ReadTurn, ReplicaShares};
use mux_proto::mux::v1::{Consistency, PaymentInterval};
use mux_raft::archive::{FoundInvoice, ScopedCell};
use mux_raft::blocking::BlockingWork;
use mux_raft::consensus::{Committed, Consensus, ProposeError, StateCell};
use mux_raft::machine::applications::Application;
use mux_raft::machine::model::{Event, InvoiceState};
use mux_raft::machine::{ArchiveUnreadable, Command, Reply, RequestId, ScopedState, State};
use mux_raft::trace;
use mux_raft::types::{ApplicationId, LogIndex, NodePubkey, PaymentHash, ReplicaId, Scope};
use muxd_access::grpc_timeout::parse_timeout;
use muxd_access::macaroon::Revocations;
use muxd_console::token::SpentHere;
use muxd_lightning::keys::{ClusterKeys, Network};
use muxd_replica::NodeWiring;
use muxd_replica::clocks::FrontNodeClocks;
use muxd_replica::config::Monitoring;
use muxd_replica::credentials::Keyring;
use muxd_replica::definition::{Definition, LocalDefinition};
use muxd_replica::joined::JoinedMacaroons;
use muxd_replica::link::{LinkStatus, Links};
use muxd_replica::lnurl::{AddressDirectory, Payees};
use muxd_replica::offers::OfferMessenger;
use muxd_replica::sending::Sender;
use muxd_replica::webhook::LatestFailures;
use muxd_replica::zones::Zones;
use muxd_setup::certificates::CertificateInstaller;
use muxd_setup::config::{FrontNode, Invoices};
use std::collections::BTreeMap;
use std::ops::{Deref, Range};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore, mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataMap;

/// The timeout for a call that has no deadline.
const DEADLINE_DEFAULT: Duration = Duration::from_secs(10);

/// The longest time that a call waits for a decision, regardless of its deadline.
const DEADLINE_MAX: Duration = Duration::from_secs(600);

/// Time subtracted from the client's deadline, so that the client receives the replica's response before it times out.
const DEADLINE_RESERVE: Duration = Duration::from_millis(200);

/// Delay before a command is proposed again after an unknown outcome.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Capacity of the drain request queue. One is enough, because the replica exits after a drain.
const DRAINS_QUEUED_MAX: usize = 1;

/// The number of characters of an unknown name that an error repeats.
const NAME_SHOWN_MAX: usize = 64;

/// The most concurrent `FetchInvoice` calls of one scope. The replica allows four times as many.
pub(crate) const FETCHES_MAX: usize = 16;

/// A callback that returns the status of this replica's links. The list is empty while there are no links.
pub type LinkView = Arc<dyn Fn() -> Vec<LinkStatus> + Send + Sync>;

/// For each payment index, a channel that is closed when that payment has ended.
pub(crate) type PaymentWaiters = parking_lot::Mutex<BTreeMap<u64, watch::Sender<()>>>;

/// The API's configuration.
#[derive(Clone, Debug)]
pub struct ApiConfig {
    /// The cluster's name.
    pub cluster_name: String,
    /// The cluster's id.
    pub cluster_id: [u8; 32],
    /// The cluster's Bitcoin network.
    pub network: Network,
    /// Default values for new invoices.
    pub invoices: Invoices,
    /// The setting `lnmux.return_preimage`.
    pub return_preimage: bool,
    /// The configured Lightning addresses.
    pub payees: Payees,
    /// The front nodes in this replica's configuration file.
    pub front_nodes: Vec<FrontNode>,
    /// The directory of the configuration file. Relative macaroon paths are resolved against it.
    pub dir: PathBuf,
}

/// The state of the API calls in one scope: the whole cluster, or one application.
pub struct Context {
    shared: Arc<SharedContext>,
    scope: Scope,
    /// What the scope's application uses of this replica.
    share: Option<Arc<ApplicationShare>>,
    /// The event reader that the scope's subscriptions of the LND-compatible API share.
    pub(crate) feed: InvoiceEventFeed,
    payment_history: Arc<Mutex<PaymentHistory>>,
    pub(crate) own_fetches: Semaphore,
}

/// The state that the calls of all scopes share.
pub struct SharedContext {
    pub(crate) config: ApiConfig,
    pub(crate) consensus: Arc<dyn Consensus>,
    /// The keys from the seed alone. Credentials need those of [`Context::valid_keys`].
    pub(crate) keys: Arc<ClusterKeys>,
    pub keyring: Arc<Keyring>,
    pub(crate) revocations: Arc<Revocations>,
    pub(crate) addresses: Arc<AddressDirectory>,
    pub definition: Arc<Definition>,
    pub(crate) links: LinkView,
    pub(crate) wiring: NodeWiring,
    /// Cancelled when the replica shuts down, which ends streams and waiting calls.
    pub(crate) stop: CancellationToken,
    /// Round-robin counter that selects the first front node for the next invoice's route hints.
    pub(crate) rotation: AtomicUsize,
    /// Sends drain requests to the task that shuts this replica down. Unset if only the API runs.
    pub(crate) drains: OnceLock<mpsc::Sender<DrainOrder>>,
    /// Becomes true when this process has released its ports and its data directory. Unset before a shutdown.
    pub released: OnceLock<watch::Receiver<bool>>,
    /// The replicas' zones. Unset if only the API runs.
    pub zones: OnceLock<Zones>,
    /// The links themselves. Unset if only the API runs.
    pub running_links: OnceLock<Links>,
    /// Unset if only the API runs.
    pub certificates: OnceLock<Arc<CertificateInstaller>>,
    /// The readings of the front nodes' clocks. Unset if only the API runs.
    pub clocks: OnceLock<Arc<FrontNodeClocks>>,
    /// The macaroons of `muxcli front-node join`. Unset without a data directory.
    pub joined: OnceLock<Arc<JoinedMacaroons>>,
    /// The failures of the webhook dispatcher. Unset if only the API runs.
    pub webhook_failures: OnceLock<LatestFailures>,
    pub sender: Arc<Sender>,
    /// Unset if only the API runs.
    pub(crate) offers: OnceLock<Arc<OfferMessenger>>,
    pub(crate) all_fetches: Semaphore,
    /// The bytes that large pages may still take.
    pub(crate) page_budget: Arc<Semaphore>,
    /// Held while a piece of a page of invoices is converted. With many such tasks ready, the runtime would not poll Raft's
    /// sockets and timers for a second.
    pub(crate) page_turn: Mutex<()>,
    /// The calls that wait for the end of a payment. The first one creates this.
    pub(crate) payment_waiters: OnceLock<Arc<PaymentWaiters>>,
    /// The state of the calls that the LND-compatible API passes on to the front nodes.
    pub(crate) relay: Relay,
    pub(crate) copy_checks: Arc<CopyChecks>,
    /// Notifies subscriptions of a lost quorum. The first subscription creates the channel.
    pub(crate) outages: OnceLock<watch::Sender<()>>,
    /// Locked while this replica checks the books.
    pub(crate) books_check: Arc<Mutex<()>>,
    /// The console's spent tokens that the Raft log does not have yet.
    pub(crate) spent_tokens: SpentHere,
    /// The log time of the latest backup that a client confirmed to this process, or 0.
    pub(crate) verified_backup_ms: AtomicU64,
    /// Unset if the replica has no data directory.
    pub(crate) backup_record: OnceLock<BackupRecord>,
    pub(crate) cluster_events: parking_lot::Mutex<ClusterEventLog>,
    pub(crate) alarm_history: parking_lot::Mutex<AlarmHistory>,
    /// Unset if the defaults apply.
    pub(crate) monitoring: OnceLock<Monitoring>,
    /// Keeps the console's expensive calls to one at a time.
    console_turn: Arc<Mutex<()>>,
    shared_lookup: LookupBatchQueue,
    pub(crate) shares: Arc<ReplicaShares>,
}

/// The sums of the invoice events that have been counted.
#[derive(Debug, Default)]
pub(crate) struct PaymentHistory {
    /// By log time, in the steps of the console's `series`.
    pub(crate) steps: BTreeMap<u64, PaymentInterval>,
    /// The sequence numbers of the counted events. `None` before the first call.
    pub(crate) counted: Option<Range<u64>>,
    /// The time after which no older event is missing.
    pub(crate) covered_after_ms: u64,
}

/// A drain request, sent to the task that shuts this replica down.
#[derive(Debug)]
pub struct DrainOrder {
    /// The time limit for the whole drain.
    pub timeout: Duration,
    /// The channel for the report, which is sent before the API shuts down.
    pub report: oneshot::Sender<DrainReport>,
}

/// The result of a drain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DrainReport {
    /// The leader after the drain.
    pub leader: Option<ReplicaId>,
    /// The steps that were unfinished when the timeout expired.
    pub not_done: Vec<String>,
}

impl Deref for Context {
    type Target = SharedContext;

    fn deref(&self) -> &SharedContext {
        &self.shared
    }
}

impl Context {
    /// Creates the cluster-wide context from a replica's components. Cancelling `stop` ends all streams.
    #[must_use]
    pub fn new(
        config: ApiConfig,
        consensus: Arc<dyn Consensus>,
        keys: Arc<ClusterKeys>,
        links: LinkView,
        wiring: NodeWiring,
        stop: CancellationToken,
    ) -> Arc<Self> {
        let local = wiring.webhooks.add_to(LocalDefinition::default().with_payees(&config.payees));
        let definition = Definition::new(local, keys.definition().clone());
        Self::with_definition(
            config,
            definition,
            consensus,
            Keyring::open(keys, Vec::new()),
            links,
            wiring,
            stop,
        )
    }

    /// Creates the context like [`Self::new`], with the definition that the other components share.
    pub fn with_definition(
        config: ApiConfig,
        definition: Arc<Definition>,
        consensus: Arc<dyn Consensus>,
        keyring: Arc<Keyring>,
        links: LinkView,
        wiring: NodeWiring,
        stop: CancellationToken,
    ) -> Arc<Self> {
        let keys = Arc::clone(keyring.seed_keys());
        super::last_backup::record_backup_saved(0);
        super::last_backup::record_backup_stored(0);
        let addresses =
            Arc::new(AddressDirectory::new(config.payees.clone(), Arc::clone(&keys), Arc::clone(&consensus)));
        let shared = Arc::new(SharedContext {
            sender: Sender::new(Arc::clone(&consensus), wiring.clone(), stop.clone()),
            shares: Arc::new(ReplicaShares::new(Arc::clone(&consensus))),
            revocations: Arc::new(Revocations::new(Arc::clone(&consensus))),
            config,
            consensus,
            keys,
            keyring,
            addresses,
            definition,
            links,
            wiring,
            stop,
            rotation: AtomicUsize::new(0),
            drains: OnceLock::new(),
            released: OnceLock::new(),
            zones: OnceLock::new(),
            running_links: OnceLock::new(),
            certificates: OnceLock::new(),
            clocks: OnceLock::new(),
            joined: OnceLock::new(),
            webhook_failures: OnceLock::new(),
            offers: OnceLock::new(),
            all_fetches: Semaphore::new(4 * FETCHES_MAX),
            page_budget: Arc::new(Semaphore::new(super::pages::BUDGET_BYTES)),
            page_turn: Mutex::default(),
            payment_waiters: OnceLock::new(),
            relay: Relay::default(),
            copy_checks: Arc::default(),
            outages: OnceLock::new(),
            books_check: Arc::default(),
            spent_tokens: SpentHere::default(),
            verified_backup_ms: AtomicU64::new(0),
            backup_record: OnceLock::new(),
            cluster_events: parking_lot::Mutex::default(),
            alarm_history: parking_lot::Mutex::default(),
            monitoring: OnceLock::new(),
            console_turn: Arc::default(),
            shared_lookup: LookupBatchQueue::default(),
        });
        Self::in_scope(shared, Scope::Cluster)
    }

    fn in_scope(shared: Arc<SharedContext>, scope: Scope) -> Arc<Self> {
        Arc::new(Self {
            share: scope.application().map(|id| shared.shares.of(id)),
            shared,
            scope,
            feed: InvoiceEventFeed::default(),
            payment_history: Arc::default(),
            own_fetches: Semaphore::new(FETCHES_MAX),
        })
    }

    /// Creates an application's context, with empty caches.
    pub(crate) fn for_application(&self, id: ApplicationId) -> Arc<Self> {
        Self::in_scope(Arc::clone(&self.shared), Scope::Application(id))
    }

    pub(crate) fn scope(&self) -> Scope {
        self.scope
    }

    /// Returns the caller's application, even if it was removed during the call.
    pub(crate) fn own_application(&self) -> Option<Application> {
        let id = self.scope.application()?;
        self.read_cluster(|state| state.applications.all_applications().get(&id).cloned())
    }

    /// Resolves an application's name or id. An application can name only itself.
    ///
    /// Data outlives its application, so this also resolves a removed application, and an id that only owns records.
    pub(crate) fn application_named(&self, name: &str) -> Result<ApplicationId, ApiError> {
        let found = self.read_cluster(|state| {
            let all = state.applications.all_applications();
            let is_known = |id: &ApplicationId| {
                all.contains_key(id)
                    || !state.scoped(Scope::Application(*id)).invoice_counts().is_empty()
                    || state.ledger().is_some_and(|ledger| ledger.has_rows_of(*id))
            };
            let removed = all.values().filter(|application| application.name == name);
            (state.applications.application_named(name).map(|application| application.id))
                .or_else(|| name.parse::<ApplicationId>().ok().filter(is_known))
                .or_else(|| Some(removed.max_by_key(|application| application.created_at_ms)?.id))
        });
        found.filter(|id| self.scope.includes(Some(*id))).ok_or_else(|| {
            let remedy = match self.scope {
                Scope::Cluster => "`muxcli app list` shows the applications",
                Scope::Application(_) => "an application's macaroon can name only its own application",
            };
            let shown: String = name.chars().take(NAME_SHOWN_MAX).collect();
            ApiError::NotFound(format!("unknown application {shown:?}: {remedy}"))
        })
    }

    /// Returns the owner of a new address or webhook: the named application, or else the caller's.
    pub(crate) async fn requested_owner(&self, name: &str) -> Result<Option<ApplicationId>, ApiError> {
        if name.is_empty() {
            return Ok(self.scope().application());
        }
        self.consensus.read_barrier().await?;
        self.application_named(name).map(Some)
    }

    /// Returns an owner's name, or its id if it is unknown or another application has taken the name. Reads the state,
    /// so do not call it inside [`Self::read`].
    pub(crate) fn application_name(&self, owner: Option<ApplicationId>) -> String {
        let Some(id) = owner else { return String::new() };
        let name = self.read_cluster(|state| {
            let application = state.applications.all_applications().get(&id)?;
            let is_taken =
                application.is_removed && state.applications.application_named(&application.name).is_some();
            (!is_taken).then(|| application.name.clone())
        });
        name.unwrap_or_else(|| id.to_string())
    }

    /// Returns the receiver of drain requests, for the task that shuts this replica down. Only the first call's
    /// receiver gets requests.
    #[must_use]
    pub fn drain_orders(&self) -> mpsc::Receiver<DrainOrder> {
        let (orders_to, orders) = mpsc::channel(DRAINS_QUEUED_MAX);
        // Keep the first sender if this is called again, so that only one task can start a shutdown.
        let _ = self.drains.set(orders_to);
        orders
    }

    /// Returns a token that is cancelled when the replica shuts down.
    pub(crate) fn stop(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Returns the consensus handle, for the middleware in front of the services.
    pub fn consensus(&self) -> Arc<dyn Consensus> {
        Arc::clone(&self.consensus)
    }

    /// Returns the name of a front node's implementation, or an empty string if it is unknown.
    pub(crate) fn kind_of(&self, node: &NodePubkey) -> String {
        let kind = self
            .running_links
            .get()
            .and_then(|links| links.views().iter().find(|view| view.node == *node)?.kind);
        kind.map(|kind| kind.label().to_owned()).unwrap_or_default()
    }

    /// Reads the caller's part of the in-memory state.
    pub(crate) fn read<T>(&self, reader: impl FnOnce(ScopedState<'_>) -> T) -> T {
        self.consensus.state().scoped(self.scope).read(reader)
    }

    /// Reads the whole in-memory state, whoever the caller is. Use it only for what has no owner, such as settings.
    pub(crate) fn read_cluster<T>(&self, reader: impl FnOnce(&State) -> T) -> T {
        self.consensus.state().read(reader)
    }

    /// Subscribes to applied entries, for a subscription of which a client can open thousands.
    pub(crate) fn applied(&self) -> watch::Receiver<LogIndex> {
        self.share.as_ref().map_or_else(|| self.consensus.state().watch(), ApplicationShare::applied)
    }

    /// Reads the caller's part of the state and the archive, like [`Self::look_up_cluster`].
    pub(crate) async fn look_up<T: Send + 'static>(
        &self,
        reader: impl FnOnce(ScopedCell<'_>) -> Result<T, ArchiveUnreadable> + Send + 'static,
    ) -> Result<T, ApiError> {
        let scope = self.scope;
        self.look_up_cluster(move |cell| reader(cell.scoped(scope))).await
    }

    /// Reads the whole state and archive on a blocking thread, because the archive's disk may be slow.
    pub(crate) async fn look_up_cluster<T: Send + 'static>(
        &self,
        reader: impl FnOnce(&StateCell) -> Result<T, ArchiveUnreadable> + Send + 'static,
    ) -> Result<T, ApiError> {
        self.look_up_in(self.read_turn().await, reader).await
    }

    async fn read_turn(&self) -> Option<ReadTurn> {
        Some(self.share.as_ref()?.turn_to_read().await)
    }

    async fn look_up_in<T: Send + 'static>(
        &self,
        turn: Option<ReadTurn>,
        reader: impl FnOnce(&StateCell) -> Result<T, ArchiveUnreadable> + Send + 'static,
    ) -> Result<T, ApiError> {
        let consensus = Arc::clone(&self.consensus);
        let job = move || match turn {
            Some(turn) => turn.run(|| reader(consensus.state())),
            None => reader(consensus.state()),
        };
        let read = self.wiring.blocking.run(BlockingWork::Archive, job).await;
        let read =
            read.map_err(|error| ApiError::Internal(format!("could not read the archive: {error}")))?;
        read.map_err(|error| ApiError::Internal(error.to_string()))
    }

    /// Runs an expensive part of a console call like [`Self::look_up`], but only one at a time, so that read-only
    /// callers cannot take the CPU or the blocking threads from Raft and the links.
    pub(crate) async fn console_work<T: Send + 'static>(
        &self,
        work: impl FnOnce(ScopedCell<'_>, &mut PaymentHistory) -> Result<T, ArchiveUnreadable> + Send + 'static,
    ) -> Result<T, ApiError> {
        // The job owns the guards, so a caller that disconnects does not let the next job start early. Only one job of
        // each scope waits for the turn, so the scopes alternate.
        let mut history = Arc::clone(&self.payment_history).lock_owned().await;
        let (own_turn, scope) = (self.read_turn().await, self.scope);
        let turn = Arc::clone(&self.console_turn).lock_owned().await;
        let job = self.look_up_in(own_turn, move |cell| {
            let _turn = turn;
            work(cell.scoped(scope), &mut history)
        });
        job.await
    }

    /// Reads one page of a list in `scope`, which the caller must be allowed to see. A search is [`Self::console_work`].
    pub(crate) async fn read_page<T: Send + 'static>(
        &self,
        scope: Scope,
        is_search: bool,
        reader: impl FnOnce(ScopedCell<'_>) -> Result<T, ArchiveUnreadable> + Send + 'static,
    ) -> Result<T, ApiError> {
        if is_search {
            self.console_work(move |cell, _| reader(cell.unscoped().scoped(scope))).await
        } else {
            self.look_up_cluster(move |cell| reader(cell.scoped(scope))).await
        }
    }

    /// Finds one of the caller's invoices in memory or in the archive.
    pub(crate) async fn find_invoice(&self, hash: PaymentHash) -> Result<Option<FoundInvoice>, ApiError> {
        let found = self.find_any_invoice(hash).await?;
        Ok(self.consensus.state().scoped(self.scope).own(&hash, found))
    }

    async fn find_any_invoice(&self, hash: PaymentHash) -> Result<Option<FoundInvoice>, ApiError> {
        match self.consensus.state().invoice_in_memory(&hash) {
            Some(found) => Ok(Some(found)),
            None => self.shared_lookup.find(hash, &self.consensus, &self.wiring.blocking).await,
        }
    }

    /// Maps the events' payment hashes to Lightning addresses. Omits invoices that were not created for a Lightning
    /// address.
    pub(crate) async fn addresses_of(
        &self,
        events: impl Iterator<Item = &Event>,
    ) -> Result<BTreeMap<PaymentHash, String>, ApiError> {
        let found = self.addresses.current().of_events(events, &self.consensus, &self.wiring.blocking).await;
        found.map_err(|error| ApiError::Internal(format!("{error:#}")))
    }

    /// Returns an invoice's state. Uses a blocking thread only if the invoice is not in memory.
    pub(crate) async fn state_of(&self, hash: PaymentHash) -> Result<Option<InvoiceState>, ApiError> {
        match self.read(|state| state.invoice(&hash).map(|invoice| invoice.state)) {
            Some(state) => Ok(Some(state)),
            None => Ok(self.find_invoice(hash).await?.map(|found| found.invoice.state)),
        }
    }

    /// Waits for a read barrier, unless the client requested a stale read.
    pub(crate) async fn barrier(&self, consistency: i32) -> Result<(), ApiError> {
        match Consistency::try_from(consistency) {
            Ok(Consistency::Stale) => Ok(()),
            Ok(Consistency::Unspecified | Consistency::Linearizable) => {
                self.consensus.read_barrier().await?;
                Ok(())
            }
            Err(_) => Err(ApiError::Invalid(format!("unknown consistency level {consistency}"))),
        }
    }

    /// Returns the id under which the state machine knows a request of this caller.
    pub(super) fn scoped_request(&self, request: RequestId) -> RequestId {
        self.scope.application().map_or(request, |id| ownership::request_of(id, request))
    }

    /// Commits a command once, retrying until the deadline.
    ///
    /// After an unknown outcome, the same command is proposed again. The state machine detects the duplicate by its
    /// request id. A command without an id must be idempotent. The state machine keeps request ids for a long time, so
    /// idempotent commands omit the id to save memory.
    ///
    /// An application may submit only commands about what it owns, and has its own request ids. If its command would
    /// change nothing, it gets the reply without a Raft log entry.
    ///
    /// # Errors
    /// Returns [`ProposeError::Unknown`] only if the deadline passes or the replica shuts down first.
    pub(crate) async fn submit(
        &self,
        command: Command,
        request: Option<RequestId>,
        deadline: Instant,
    ) -> Result<Committed, ApiError> {
        command.invoice_hash().inspect(record_payment_hash);
        let request = request.map(|request| self.scoped_request(request));
        if let Scope::Application(id) = self.scope
            && let Some(answered) = Box::pin(self.screen(id, &command, request, deadline)).await?
        {
            return accepted(answered);
        }
        Box::pin(self.check_disk_space(&command, request, deadline)).await?;
        let command = match self.scope {
            Scope::Cluster => command,
            Scope::Application(id) => self.read_cluster(|state| state.for_caller(command, id)),
        };
        let mut unknown = None;
        loop {
            let outcome = tokio::time::timeout_at(deadline, self.consensus.propose(command.clone(), request));
            let why = match outcome.await {
                Ok(Ok(committed)) => {
                    if let Some(links) = self.running_links.get().filter(|_| command.is_revocation()) {
                        Box::pin(links.await_log_copy(committed.at.index)).await;
                    }
                    return accepted(committed);
                }
                Ok(Err(ProposeError::Unknown(why))) => why,
                // Only a failure of the first attempt proves that the command had no effect. After an unknown outcome,
                // the earlier attempt may still be committed.
                Ok(Err(error)) if unknown.is_none() => return Err(error.into()),
                Ok(Err(error)) => error.to_string(),
                Err(_) => "timed out waiting for a quorum".to_owned(),
            };
            let again = Instant::now() + RETRY_PAUSE;
            if again >= deadline || self.stop.is_cancelled() {
                return Err(ProposeError::Unknown(why).into());
            }
            unknown = Some(why);
            tokio::time::sleep_until(again).await;
        }
    }
}

/// Records the payment hash in the current span, so that the call's trace and later log lines contain it.
pub(crate) fn record_payment_hash(hash: &PaymentHash) {
    let span = tracing::Span::current();
    span.record("payment_hash", tracing::field::display(hash));
    trace::link_payment(&span, &hash.0);
}

fn accepted(committed: Committed) -> Result<Committed, ApiError> {
    match committed.reply {
        Reply::Rejected(rejection) => Err(rejection.into()),
        _ => Ok(committed),
    }
}

/// Returns a random request id, for a call that has no idempotency key.
pub(crate) fn fresh_request() -> Option<RequestId> {
    Some(RequestId(rand::random()))
}

/// Returns the call's deadline: the client's `grpc-timeout` minus a reserve, or the default timeout.
pub(crate) fn deadline(metadata: &MetadataMap) -> Instant {
    let requested =
        metadata.get("grpc-timeout").and_then(|value| value.to_str().ok()).and_then(parse_timeout);
    let wait = requested.map_or(DEADLINE_DEFAULT, |requested| requested.saturating_sub(DEADLINE_RESERVE));
    Instant::now() + wait.min(DEADLINE_MAX)
}
