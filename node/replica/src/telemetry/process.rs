//! Process and disk metrics. The process metrics use the standard Prometheus names.

use std::path::Path;

/// Sets the gauges of the file system that holds `data_dir`.
pub fn record_disk(data_dir: &Path) {
    if let Ok(disk) = rustix::fs::statvfs(data_dir) {
        metrics::gauge!("mux_data_dir_free_bytes").set(product(disk.f_bavail, disk.f_frsize));
        metrics::gauge!("mux_data_dir_size_bytes").set(product(disk.f_blocks, disk.f_frsize));
        let used = disk.f_blocks.saturating_sub(disk.f_bfree);
        metrics::gauge!("mux_data_dir_used_bytes").set(product(used, disk.f_frsize));
    }
}

/// Updates the process metrics. Skips values that are unavailable, for example without `/proc`.
pub fn record_process() {
    let dropped = muxd_common::output::dropped_lines();
    for (kind, lines) in [("log", dropped.log), ("audit", dropped.audit)] {
        metrics::counter!("mux_dropped_log_lines_total", "kind" => kind).absolute(lines);
    }
    let process = metrics_process::collector::collect();
    if let Some(seconds) = process.cpu_seconds_total {
        metrics::counter!("process_cpu_seconds_total").absolute(seconds as u64);
    }
    if let Some(seconds) = process.start_time_seconds {
        metrics::gauge!("process_start_time_seconds").set(seconds as f64);
    }
    if let Some(bytes) = process.resident_memory_bytes {
        metrics::gauge!("process_resident_memory_bytes").set(bytes as f64);
    }
    if let Some(open) = process.open_fds {
        metrics::gauge!("process_open_fds").set(open as f64);
    }
    // The collector reports an unlimited number as 0.
    if let Some(limit) = process.max_fds.filter(|limit| *limit > 0) {
        metrics::gauge!("process_max_fds").set(limit as f64);
    }
}

fn product(count: u64, size: u64) -> f64 {
    count.saturating_mul(size) as f64
}
