//! Prints the results of `bench firewall`.

use super::{mib, number, table};
use crate::bench::FirewallResults;
use crate::progress::ProgressLog;

pub(super) fn print(progress: &ProgressLog, firewall: &FirewallResults) {
    let modes = [("enforcing", &firewall.enforcing), ("observing", &firewall.observing)];
    let mut all = table(&["Firewall (µs)", "calls", "p50", "p99", "max"]);
    for (mode, calls) in modes {
        for (call, times) in [
            ("decision", &calls.decision),
            ("resolution", &calls.resolution),
            ("queue check", &calls.queue_check),
            ("reconciliation", &calls.reconciliation),
        ] {
            let figures = [times.p50_us, times.p99_us, times.max_us].map(number);
            all.add_row([format!("{call}, {mode}"), times.count.to_string()].into_iter().chain(figures));
        }
    }
    progress.print(&format!("\n{all}"));
    progress.print(&format!("{} peers, {} limits.", firewall.peers, firewall.limits));
    for (mode, calls) in modes {
        progress.print(&format!(
            "While {mode}: {} forwarded, {} queued, {} refused; {} HTLCs pending at the end.",
            calls.forwarded, calls.queued, calls.refused, calls.pending
        ));
    }
    let mut memory = table(&["Forwards to invented scids", "memory MiB"]);
    for sample in &firewall.memory {
        memory.add_row([sample.forwards.to_string(), mib(sample.resident_bytes)]);
    }
    progress.print(&format!("\n{memory}"));
}
