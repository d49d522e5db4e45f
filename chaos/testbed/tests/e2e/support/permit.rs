//! Limits how many clusters run at once, because replicas miss their heartbeats on an overloaded machine.
//!
//! The test target sets the range `CLUSTERS_PER_CORE`. Its minimum may always run. More clusters start only while the
//! processors have time to spare.

use crate::CLUSTERS_PER_CORE;
use std::{sync::LazyLock, time::Duration};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};

/// The time over which the load is measured. It includes the start of the previous cluster.
const SAMPLE_TIME: Duration = Duration::from_millis(700);

/// The idle time that an additional cluster needs, in percent of all processors.
const IDLE_PERCENT_MIN: u64 = 25;

/// Waits until the machine has room for another cluster. Hold the permit while the cluster runs.
pub async fn cluster_permit() -> SemaphorePermit<'static> {
    static CORES: LazyLock<usize> =
        LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));
    static PERMITS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(CLUSTERS_PER_CORE.end() * *CORES));
    static QUEUE: Mutex<()> = Mutex::const_new(());
    let _turn = QUEUE.lock().await;
    let permit = PERMITS.acquire().await.unwrap();
    while PERMITS.available_permits() < (CLUSTERS_PER_CORE.end() - CLUSTERS_PER_CORE.start()) * *CORES {
        if idle_percent().await >= IDLE_PERCENT_MIN {
            break;
        }
    }
    permit
}

async fn idle_percent() -> u64 {
    let (idle_before, all_before) = cpu_ticks();
    tokio::time::sleep(SAMPLE_TIME).await;
    let (idle, all) = cpu_ticks();
    100 * idle.saturating_sub(idle_before) / all.saturating_sub(all_before).max(1)
}

/// Returns the idle time and the total time of all processors, as proc_stat(5) describes them.
fn cpu_ticks() -> (u64, u64) {
    let stat = std::fs::read_to_string("/proc/stat").unwrap();
    let ticks: Vec<u64> =
        stat.split_whitespace().skip(1).take(8).map(|field| field.parse().unwrap()).collect();
    (ticks[3], ticks.iter().sum())
}
