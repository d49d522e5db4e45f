//! Runs blocking work, such as disk I/O.
//!
//! In production the work runs on threads, so that no async task waits for a disk. A simulation has one thread and
//! simulated time, so there the work runs inline in the calling task and the simulation decides how long it takes.

use crate::disk_waits::{ARCHIVE_READS, SNAPSHOTS};
use parking_lot::Mutex;
use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

/// A job whose type is erased. The mutex keeps a future that holds it `Sync`.
type Job = Mutex<Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>>;

/// A category of blocking work. A simulation assigns a duration to each category.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BlockingWork {
    /// Opening the files in the data directory.
    Open,
    /// Syncing a batch of the Raft log. The simulated delay falls between
    /// [`Engine::write`](crate::store::Engine::write) and [`Engine::sync`](crate::store::Engine::sync).
    LogSync,
    /// Reading the archive, appending records fetched from another replica, or waiting for space in the archive's write
    /// queue.
    Archive,
    /// Building, installing or reading a snapshot.
    Snapshot,
    /// Writing one chunk of a received snapshot.
    SnapshotPart,
    /// Closing the archive.
    Close,
    /// Validating HTLCs or encrypting failure messages (elliptic-curve operations). May read the archive.
    Screen,
}

type DurationFn = Arc<dyn Fn(BlockingWork) -> Duration + Send + Sync>;

/// The strategy by which a replica runs blocking work: on threads or inline.
#[derive(Clone, Default)]
pub struct BlockingRunner {
    /// The simulated duration of each kind of work. `None` if work runs on threads.
    inline: Option<DurationFn>,
}

impl BlockingRunner {
    /// Runs work on threads, as in production. The Raft log has its own thread; all other work uses tokio's blocking
    /// pool.
    #[must_use]
    pub fn on_threads() -> Self {
        Self::default()
    }

    /// Runs work in the calling task, after sleeping for the duration that `takes` returns (on tokio's clock, which has
    /// millisecond resolution). The Raft log writer becomes a task. For single-threaded simulations.
    #[must_use]
    pub fn inline(takes: impl Fn(BlockingWork) -> Duration + Send + Sync + 'static) -> Self {
        Self { inline: Some(Arc::new(takes)) }
    }

    /// Returns whether all work must run inline, without threads.
    pub(crate) fn is_inline(&self) -> bool {
        self.inline.is_some()
    }

    /// Sleeps for the simulated duration of work that the caller runs next in the same task. Does nothing when work
    /// runs on threads.
    pub(crate) async fn pass(&self, work: BlockingWork) {
        if let Some(takes) = &self.inline {
            let time = takes(work);
            if !time.is_zero() {
                tokio::time::sleep(time).await;
            }
        }
    }

    /// Runs a job. On threads, the job completes even if the caller drops the future. Inline, a job that has not
    /// started is dropped with the future.
    ///
    /// # Errors
    /// See [`WorkFailed`].
    pub async fn run<T: Send + 'static>(
        &self,
        work: BlockingWork,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, WorkFailed> {
        let result = self.run_boxed(work, Mutex::new(Box::new(move || Box::new(job())))).await?;
        Ok(*result.downcast().map_err(|_| WorkFailed("the blocking job returned another type".into()))?)
    }

    /// Not generic, so that tokio's task code is compiled once.
    async fn run_boxed(&self, work: BlockingWork, job: Job) -> Result<Box<dyn Any + Send>, WorkFailed> {
        let job = move || job.into_inner()();
        if !self.is_inline() {
            let job = move || {
                let _wait = match work {
                    BlockingWork::Archive => Some(ARCHIVE_READS.begin()),
                    BlockingWork::Snapshot | BlockingWork::SnapshotPart => Some(SNAPSHOTS.begin()),
                    _ => None,
                };
                job()
            };
            return tokio::task::spawn_blocking(job).await.map_err(|error| WorkFailed(error.to_string()));
        }
        self.pass(work).await;
        catch_unwind(AssertUnwindSafe(job)).map_err(|_| WorkFailed("the blocking job panicked".into()))
    }
}

impl fmt::Debug for BlockingRunner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_inline() { "inline" } else { "on threads" })
    }
}

/// A blocking job panicked, or the runtime has shut down.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct WorkFailed(String);

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn inline_work_runs_on_the_calling_thread_and_takes_the_configured_time() {
        let blocking = BlockingRunner::inline(|work| {
            Duration::from_millis(if work == BlockingWork::Archive { 7 } else { 0 })
        });
        let (started, here) = (Instant::now(), thread::current().id());
        assert_eq!(blocking.run(BlockingWork::Archive, move || thread::current().id()).await.unwrap(), here);
        assert_eq!(started.elapsed(), Duration::from_millis(7));
        blocking.run(BlockingWork::Snapshot, || ()).await.unwrap();
        assert_eq!(started.elapsed(), Duration::from_millis(7));
    }

    #[tokio::test]
    async fn the_threaded_runner_runs_work_on_another_thread() {
        let here = thread::current().id();
        let there = BlockingRunner::on_threads()
            .run(BlockingWork::Archive, move || thread::current().id())
            .await
            .unwrap();
        assert_ne!(there, here);
    }

    #[tokio::test]
    async fn a_panic_in_threaded_or_inline_work_is_returned_as_an_error() {
        for blocking in [BlockingRunner::on_threads(), BlockingRunner::inline(|_| Duration::ZERO)] {
            let failed = blocking.run(BlockingWork::Open, || panic!("a damaged file")).await.unwrap_err();
            assert!(failed.to_string().contains("panicked"), "{failed}");
        }
    }
}
