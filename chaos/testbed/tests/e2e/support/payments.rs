//! Background payments that run during a test.

use super::{SOON, TestCluster};
use mux_testbed::demo::LoadJob;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::task::JoinHandle;

/// Makes one payment after another until stopped. The final ledger check detects lost payments.
pub struct BackgroundPayments {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicUsize>,
    task: JoinHandle<()>,
}

impl BackgroundPayments {
    pub fn start(world: &TestCluster) -> Self {
        let (stop, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let (load, until, count) = (world.load.clone(), Arc::clone(&stop), Arc::clone(&done));
        let task = tokio::spawn(async move {
            while !until.load(Ordering::Relaxed) {
                load.run(LoadJob::Pay { stored: true, open_amount: false, parts: 2 }).await.unwrap();
                count.fetch_add(1, Ordering::Relaxed);
            }
        });
        Self { stop, done, task }
    }

    /// Waits until `more` additional payments have completed.
    pub async fn wait_for_more(&self, more: usize) {
        let enough = self.done.load(Ordering::Relaxed) + more;
        let began = Instant::now();
        while self.done.load(Ordering::Relaxed) < enough {
            assert!(began.elapsed() < SOON * 2 && !self.task.is_finished(), "payments have stopped");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub async fn stop(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.unwrap();
    }
}
