//! A simulated process: a tokio runtime whose time passes only while the driver steps it.

mod clock;

use super::net::{NetEndpoint, Network};
use super::time::SimTime;
pub use clock::HostClock;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::runtime::{self, Runtime};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The number of tasks polled before the runtime checks its timers. It is fixed because it affects the order of events.
const EVENT_INTERVAL: u32 = 61;
const GLOBAL_QUEUE_INTERVAL: u32 = 31;

/// The ID of a host. It is also the host's column in the trace, so the first ID is 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostId(pub usize);

/// The way in which a process crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashKind {
    /// SIGKILL: the operating system keeps running, resets the process's connections and keeps its writes.
    Killed,
    /// Power loss: peers are not notified, and unsynced writes may be lost.
    PowerCut,
}

/// A simulated process, which is running, paused or down.
#[derive(Debug)]
pub struct Host {
    id: HostId,
    network: Network,
    process: Option<HostProcess>,
}

#[derive(Debug)]
struct HostProcess {
    runtime: Runtime,
    clock: HostClock,
    port: NetEndpoint,
    /// The time up to which the process has run.
    reached: SimTime,
    paused: bool,
    /// The number of threads that the runtime started, which must stay zero.
    threads: Arc<AtomicUsize>,
}

impl Host {
    /// Creates a host whose process is down.
    #[must_use]
    pub fn new(id: HostId, network: Network) -> Self {
        Self { id, network, process: None }
    }

    /// Returns the host's ID.
    #[must_use]
    pub fn id(&self) -> HostId {
        self.id
    }

    /// Starts the process. `main` receives the network endpoint and the clock, and runs from the next step on.
    ///
    /// # Panics
    /// Panics if the process is already running.
    pub fn start<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        now: SimTime,
        wall_offset_ms: i64,
        main: impl FnOnce(NetEndpoint, HostClock) -> F,
    ) {
        assert!(self.process.is_none(), "host {:?} is already running", self.id);
        let threads = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&threads);
        let runtime = runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .event_interval(EVENT_INTERVAL)
            .global_queue_interval(GLOBAL_QUEUE_INTERVAL)
            .on_thread_start(move || {
                counted.fetch_add(1, Ordering::Relaxed);
            })
            .build()
            .expect("building a runtime without I/O should not fail");
        let clock = {
            let _inside = runtime.enter();
            HostClock::new(now, Instant::now(), wall_offset_ms)
        };
        let port = NetEndpoint::new(self.id, self.network.clone(), clock.clone());
        self.network.host_started(self.id);
        runtime.spawn(main(port.clone(), clock.clone()));
        self.process = Some(HostProcess { runtime, clock, port, reached: now, paused: false, threads });
    }

    /// Returns whether the process exists, even if it is paused.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Returns whether the process is paused.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.paused)
    }

    /// Runs the process from `now` to `until`. After a pause, its clock first jumps to `now`. Does nothing if the
    /// process is down or paused.
    pub fn step(&mut self, now: SimTime, until: SimTime) {
        let Some(process) = self.process.as_mut().filter(|process| !process.paused) else { return };
        let missed = now.since(process.reached);
        let packets = self.network.take_due(self.id, until);
        let (clock, port) = (process.clock.clone(), process.port.clone());
        process.runtime.block_on(async move {
            if !missed.is_zero() {
                tokio::time::advance(missed).await;
            }
            for (at, packet) in packets {
                tokio::time::sleep_until(clock.instant(at)).await;
                port.deliver(packet);
            }
            tokio::time::sleep_until(clock.instant(until)).await;
        });
        process.reached = until;
    }

    /// Pauses the process, like SIGSTOP.
    pub fn pause(&mut self) {
        self.set_paused(true);
    }

    /// Resumes the process from the next step on.
    pub fn resume(&mut self) {
        self.set_paused(false);
    }

    fn set_paused(&mut self, paused: bool) {
        if let Some(process) = &mut self.process {
            process.paused = paused;
            self.network.set_paused(self.id, paused);
        }
    }

    /// Crashes the process by dropping every task at its current await point. The caller handles the effects on the
    /// disk.
    ///
    /// # Panics
    /// Panics if the process started a thread, which simulated code must never do.
    pub fn crash(&mut self, how: CrashKind) {
        let Some(process) = self.process.take() else { return };
        self.network.host_ended(self.id, how);
        process.port.cut();
        // Dropping the runtime waits for any threads that it started.
        drop(process.runtime);
        process.port.clear();
        let threads = process.threads.load(Ordering::Relaxed);
        assert_eq!(threads, 0, "host {:?} started threads, which breaks determinism", self.id);
    }

    /// Spawns a task in the process, to run from the next step on. Returns `None` if the process is down.
    pub fn spawn<F>(&self, task: F) -> Option<JoinHandle<F::Output>>
    where
        F: Future + Send + 'static,
        F::Output: Send,
    {
        self.process.as_ref().map(|process| process.runtime.spawn(task))
    }

    /// Returns the process's network endpoint, or `None` if the process is down.
    #[must_use]
    pub fn port(&self) -> Option<&NetEndpoint> {
        self.process.as_ref().map(|process| &process.port)
    }

    /// Returns the process's clock, or `None` if the process is down.
    #[must_use]
    pub fn clock(&self) -> Option<&HostClock> {
        self.process.as_ref().map(|process| &process.clock)
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.crash(CrashKind::Killed);
        }
    }
}
