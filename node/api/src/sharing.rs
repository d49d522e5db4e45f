//! Shares one replica among the applications that call it.
//!
//! Each application has a bounded number of open calls. While others use the cluster too, it also gets a bounded part
//! of the replica's processing time, and its further calls wait. That bound spares an application that is alone.
//! The calls that need no macaroon have one more share, because any application can make them without a name.

mod calls;

pub(crate) use calls::{RunningPlace, share_replica};

use mux_raft::consensus::Consensus;
use mux_raft::types::{ApplicationId, LogIndex};
use muxd_common::rate::{Rate, RateLimiter};
use muxd_common::task;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep};

/// How long after its last call, invoice or payment another client still counts as using the cluster.
const ACTIVE_FOR: Duration = Duration::from_secs(60);

/// The rate of an account, whose tokens are microseconds. An application may spend one second ahead without waiting. Its
/// overdraft is at most one second, so that one expensive call does not block its next ones for long.
const ACCOUNT: Rate = Rate::per_second(1_000_000, 1_000_000).with_debt_max(1_000_000);

/// Each of an application's two accounts earns one in this many seconds of each worker thread. Only a call's own code is
/// timed, and TLS, HTTP/2 and Raft take several times as long.
const TIME_SHARE: u32 = 16;

/// Like [`TIME_SHARE`], for the calls that need no macaroon. They are cheap, and clients make few of them.
const PUBLIC_TIME_SHARE: u32 = 128;

/// The longest delay of work that must not be refused. A payment must start within three seconds of its call.
const DELAY_MAX: Duration = Duration::from_millis(500);

/// The number of an application's calls that run at once, not counting streams. More wait.
const RUNNING_MAX: usize = 256;

/// The number of an application's concurrent archive reads, and of its lists that can take hundreds of megabytes.
const READS_MAX: usize = 2;

/// The estimated time of a call outside its handler. It is charged first, so that queued calls do not start together.
const CALL_TIME: Duration = Duration::from_micros(100);

/// The estimated time to wake one subscription and to find that an entry does not concern it.
const WAKE_TIME: Duration = Duration::from_micros(10);

tokio::task_local! {
    /// Whether the current call sends, tracks, settles or cancels, and so must not be refused.
    static IS_ESSENTIAL: bool;
}

fn is_essential() -> bool {
    IS_ESSENTIAL.try_with(|is_essential| *is_essential).unwrap_or(false)
}

/// The shares of all applications that have called this replica.
pub(crate) struct ReplicaShares {
    common: Arc<CommonUsage>,
    all: Mutex<BTreeMap<Option<ApplicationId>, Arc<ApplicationShare>>>,
}

struct CommonUsage {
    consensus: Arc<dyn Consensus>,
    /// The latest caller, and the latest other one, with the times of their calls.
    callers: Mutex<[Option<(ApplicationId, Instant)>; 2]>,
    open: OpenCalls,
}

/// The number of open calls of each [`calls::CallKind`] that has a bound.
type OpenCalls = [AtomicU64; 3];

/// What one application uses of this replica.
pub(crate) struct ApplicationShare {
    /// `None` for the calls that need no macaroon.
    id: Option<ApplicationId>,
    common: Arc<CommonUsage>,
    workers: u32,
    /// The time of ordinary calls, and that of essential ones, so that neither kind delays the other.
    accounts: [Mutex<RateLimiter>; 2],
    started: Instant,
    /// Lets the waiting calls proceed in order.
    queue: tokio::sync::Mutex<()>,
    /// The number of delays so far.
    delays: AtomicU32,
    open: OpenCalls,
    running: Arc<Semaphore>,
    lists: Arc<Semaphore>,
    reads: Arc<Semaphore>,
    applied: OnceLock<watch::Sender<LogIndex>>,
}

/// An application's permission for one read of the archive.
pub(crate) struct ReadTurn {
    share: Arc<ApplicationShare>,
    /// Absent for an essential call, which does not queue behind other reads.
    permit: Option<OwnedSemaphorePermit>,
}

impl ReadTurn {
    /// Runs the read on the current thread, and charges its time.
    pub(crate) fn run<T>(self, read: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        let result = read();
        IS_ESSENTIAL.sync_scope(self.permit.is_none(), || self.share.charge(started.elapsed()));
        result
    }
}

impl ReplicaShares {
    pub(crate) fn new(consensus: Arc<dyn Consensus>) -> Self {
        let common = CommonUsage { consensus, callers: Mutex::default(), open: OpenCalls::default() };
        Self { common: Arc::new(common), all: Mutex::default() }
    }

    pub(crate) fn of(&self, id: ApplicationId) -> Arc<ApplicationShare> {
        self.of_caller(Some(id))
    }

    fn of_caller(&self, id: Option<ApplicationId>) -> Arc<ApplicationShare> {
        let new = || {
            let workers = tokio::runtime::Handle::current().metrics().num_workers();
            Arc::new(ApplicationShare {
                id,
                common: Arc::clone(&self.common),
                workers: u32::try_from(workers).unwrap_or(u32::MAX).max(1),
                accounts: Default::default(),
                started: Instant::now(),
                queue: tokio::sync::Mutex::default(),
                delays: AtomicU32::new(0),
                open: OpenCalls::default(),
                running: Arc::new(Semaphore::new(RUNNING_MAX)),
                lists: Arc::new(Semaphore::new(READS_MAX)),
                reads: Arc::new(Semaphore::new(READS_MAX)),
                applied: OnceLock::new(),
            })
        };
        Arc::clone(self.all.lock().entry(id).or_insert_with(new))
    }
}

impl ApplicationShare {
    /// Returns the account of the current call.
    fn account(&self) -> &Mutex<RateLimiter> {
        &self.accounts[usize::from(is_essential())]
    }

    /// Charges processing time to the current call's account.
    pub(crate) fn charge(&self, spent: Duration) {
        let price = u64::try_from(self.price(spent).as_micros()).unwrap_or(u64::MAX);
        self.account().lock().charge(ACCOUNT, price, self.started.elapsed());
    }

    /// Returns the time in which the application earns `spent`.
    fn price(&self, spent: Duration) -> Duration {
        spent.saturating_mul(if self.id.is_some() { TIME_SHARE } else { PUBLIC_TIME_SHARE }) / self.workers
    }

    /// Waits for the application's turn to read the archive.
    pub(crate) async fn turn_to_read(self: &Arc<Self>) -> ReadTurn {
        let mut permit = None;
        if !is_essential() {
            permit = Arc::clone(&self.reads).acquire_owned().await.ok();
            self.delay().await;
        }
        ReadTurn { share: Arc::clone(self), permit }
    }

    /// Subscribes to applied entries. While the cluster is shared, an application with many subscriptions is notified
    /// less often, because each notification wakes them all.
    pub(crate) fn applied(self: &Arc<Self>) -> watch::Receiver<LogIndex> {
        let forward = || {
            let mut source = self.common.consensus.state().watch();
            let sender = watch::Sender::new(*source.borrow());
            let (share, subscribers) = (Arc::downgrade(self), sender.clone());
            task::spawn(async move {
                while source.changed().await.is_ok() {
                    subscribers.send_replace(*source.borrow_and_update());
                    let count = u32::try_from(subscribers.receiver_count()).unwrap_or(u32::MAX);
                    let Some(pause) = share.upgrade().map(|share| share.pause_after_waking(count)) else {
                        return;
                    };
                    if !pause.is_zero() {
                        sleep(pause).await;
                    }
                }
            });
            sender
        };
        self.applied.get_or_init(forward).subscribe()
    }

    fn pause_after_waking(&self, subscriptions: u32) -> Duration {
        let pause = self.price(WAKE_TIME.saturating_mul(subscriptions));
        // The timer cannot measure a shorter pause.
        if pause >= Duration::from_millis(1) && self.is_shared() { pause } else { Duration::ZERO }
    }

    fn note_call(&self) {
        let Some(own) = self.id else { return };
        let mut callers = self.common.callers.lock();
        if callers[0].is_some_and(|(latest, _)| latest != own) {
            callers[1] = callers[0];
        }
        callers[0] = Some((own, Instant::now()));
    }

    /// Returns whether another application has recently called this replica, or any other client has received or paid.
    fn is_shared(&self) -> bool {
        let Some(own) = self.id else { return true };
        let callers = *self.common.callers.lock();
        let period_ms = u64::try_from(ACTIVE_FOR.as_millis()).unwrap_or(u64::MAX);
        callers.iter().flatten().any(|(id, at)| *id != own && at.elapsed() < ACTIVE_FOR)
            || self.common.consensus.state().read(|state| state.is_used_by_others(own, period_ms))
    }

    /// Returns how long the application must wait until it is within its share of the time again.
    fn overdraft(&self) -> Option<Duration> {
        let overdraft = self.account().lock().wait(ACCOUNT, 0, self.started.elapsed());
        (!overdraft.is_zero() && self.is_shared()).then_some(overdraft)
    }

    /// Waits behind the application's earlier calls until it is within its share of the time.
    pub(crate) async fn wait_in_queue(&self) {
        let _first = self.queue.lock().await;
        // Sleep only once, because running calls and streams can prolong the overdraft without end.
        if let Some(overdraft) = self.overdraft() {
            sleep(overdraft).await;
        }
        self.charge(CALL_TIME);
        // The calls of a burst start one by one, so that Raft runs between them and their time is charged.
        if self.is_shared() {
            tokio::task::yield_now().await;
        }
    }

    /// Waits like a queued call, but at most [`DELAY_MAX`].
    async fn delay(&self) {
        if let Some(overdraft) = self.overdraft() {
            // The delays differ by up to a quarter, so that calls that arrive together do not all continue together.
            let (delay, step) = (overdraft.min(DELAY_MAX), self.delays.fetch_add(1, Relaxed) % 64);
            sleep(delay.saturating_sub(delay * step / 256)).await;
        }
    }
}
