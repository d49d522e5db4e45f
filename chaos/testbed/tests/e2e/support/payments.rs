//! Background payments that run during a test.

use super::{SOON, TestCluster};
use mux_testbed::demo::LoadPaymentKind;
use std::time::Duration;
use tokio::{sync::watch, task::JoinHandle, time::timeout};

/// Pause between payments while the test waits for something else. Without it, one test would use a whole core.
const PAUSE: Duration = Duration::from_millis(250);

/// Makes one payment after another until stopped. The final ledger check detects lost payments.
pub struct BackgroundPayments {
    /// The number of payments that the test waits for. Dropping the sender stops the payments.
    awaited: watch::Sender<usize>,
    done: watch::Receiver<usize>,
    task: JoinHandle<()>,
}

impl BackgroundPayments {
    pub fn start(world: &TestCluster) -> Self {
        Self::with_pause(world, PAUSE)
    }

    pub fn with_pause(world: &TestCluster, pause: Duration) -> Self {
        let ((awaited, mut target), (count, done)) = (watch::channel(0), watch::channel(0));
        let load = world.load.clone();
        let task = tokio::spawn(async move {
            for paid in 1.. {
                load.run(LoadPaymentKind::Pay { stored: true, open_amount: false, parts: 2 }).await.unwrap();
                count.send_replace(paid);
                // Skip the pause while the test waits for payments, so that its next step finds one in flight.
                let _ = timeout(pause, target.wait_for(|target| paid <= *target)).await;
                if target.has_changed().is_err() {
                    break;
                }
            }
        });
        Self { awaited, done, task }
    }

    /// Waits until `more` additional payments have completed.
    pub async fn wait_for_more(&self, more: usize) {
        let mut done = self.done.clone();
        let enough = *done.borrow() + more;
        self.awaited.send_replace(enough);
        let reached = timeout(SOON * 2, done.wait_for(|done| *done >= enough)).await;
        assert!(matches!(reached, Ok(Ok(_))), "payments have stopped");
    }

    pub async fn stop(self) {
        drop(self.awaited);
        self.task.await.unwrap();
    }
}
