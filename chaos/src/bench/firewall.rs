//! Measures the time and memory that the HTLC firewall needs. It calls the firewall directly, with a simulated clock.
//!
//! * `node` describes the channels and the rules.
//! * `traffic` sends and resolves forwards, and times each call.

mod node;
mod traffic;

use super::{BenchOptions, Quantiles, usage};
use crate::progress::ProgressLog;
use anyhow::Result;
use serde::Serialize;
use std::time::Duration;
use traffic::{NextHops, Traffic};

/// The simulated time between two forwards while the calls are timed.
const TIMED_INTERVAL: Duration = Duration::from_millis(1);

/// The simulated time between two forwards to invented scids. A million of them take more than a day, which fills the
/// peers' counts for the last day.
const INVENTED_INTERVAL: Duration = Duration::from_millis(100);

/// Results of `bench firewall`.
#[derive(Clone, Debug, Serialize)]
pub struct FirewallResults {
    /// Number of peers, with one channel each.
    pub peers: u64,
    /// Number of configured limits.
    pub limits: usize,
    /// The calls of a firewall that enforces its rules.
    pub enforcing: FirewallCalls,
    /// The calls of a firewall that only observes.
    pub observing: FirewallCalls,
    /// The memory usage before and during the forwards to invented scids.
    pub memory: Vec<FirewallMemory>,
}

/// The decisions and call times in one mode.
#[derive(Clone, Debug, Serialize)]
pub struct FirewallCalls {
    /// Number of forwards that were resumed at once.
    pub forwarded: usize,
    /// Number of forwards that were queued.
    pub queued: usize,
    /// Number of forwards that were refused at once.
    pub refused: usize,
    /// Number of pending and queued HTLCs at the end.
    pub pending: usize,
    /// Time to decide on a forward.
    pub decision: CallTimes,
    /// Time to handle a resolution, including the queued forwards that it releases.
    pub resolution: CallTimes,
    /// Time for the periodic check of all queues.
    pub queue_check: CallTimes,
    /// Time to reconcile the firewall with a decoded channel list.
    pub reconciliation: CallTimes,
}

/// Percentiles of a function's duration, in microseconds.
#[derive(Clone, Debug, Serialize)]
pub struct CallTimes {
    /// Number of calls.
    pub count: usize,
    /// The median.
    pub p50_us: f64,
    /// The 99th percentile.
    pub p99_us: f64,
    /// The maximum.
    pub max_us: f64,
}

impl CallTimes {
    fn of(samples_ns: Vec<u64>) -> Self {
        // `Quantiles` divides by 1,000, so nanoseconds become microseconds.
        let all = Quantiles::of(samples_ns);
        Self { count: all.count, p50_us: all.p50_ms, p99_us: all.p99_ms, max_us: all.max_ms }
    }
}

/// The memory usage after a number of forwards to invented scids.
#[derive(Clone, Debug, Serialize)]
pub struct FirewallMemory {
    /// Number of forwards so far.
    pub forwards: u64,
    /// Resident memory of the whole benchmark process, in bytes.
    pub resident_bytes: u64,
}

pub(super) async fn measure(options: &BenchOptions, progress: &ProgressLog) -> Result<FirewallResults> {
    // Memory comes first, because memory that the timed runs have freed could hide growth.
    let (samples, batch) = if options.quick { (2, 10_000) } else { (5, 1_000_000) };
    progress.say(format!("firewall: sending {} forwards to invented scids.", samples * batch));
    let memory = sample_memory(samples, batch).await;
    let (warm_up, timed) = if options.quick { (5_000, 15_000) } else { (60_000, 1_000_000) };
    progress.say(format!("firewall: timing {timed} forwards in each mode."));
    Ok(FirewallResults {
        peers: node::PEERS,
        limits: node::rules(true).limits.len(),
        enforcing: time_calls(true, warm_up, timed).await,
        observing: time_calls(false, warm_up, timed).await,
        memory,
    })
}

/// Uses an observing firewall, which tracks every forward because it refuses none.
async fn sample_memory(samples: u64, batch: u64) -> Vec<FirewallMemory> {
    let sample =
        |forwards| FirewallMemory { forwards, resident_bytes: usage::resident_bytes(std::process::id()) };
    let mut memory = vec![sample(0)];
    let mut traffic = Traffic::new(node::rules(false), NextHops::Invented, INVENTED_INTERVAL);
    for number in 1..=samples {
        traffic.run_untimed(batch).await;
        memory.push(sample(number * batch));
    }
    memory
}

async fn time_calls(enforce: bool, warm_up: u64, timed: u64) -> FirewallCalls {
    let mut traffic = Traffic::new(node::rules(enforce), NextHops::Peers, TIMED_INTERVAL);
    traffic.run_untimed(warm_up).await;
    let samples = traffic.run(timed).await;
    FirewallCalls {
        forwarded: samples.forwarded,
        queued: samples.queued,
        refused: samples.refused,
        pending: traffic.pending(),
        decision: CallTimes::of(samples.decision_ns),
        resolution: CallTimes::of(samples.resolution_ns),
        queue_check: CallTimes::of(samples.queue_check_ns),
        reconciliation: CallTimes::of(samples.reconciliation_ns),
    }
}
