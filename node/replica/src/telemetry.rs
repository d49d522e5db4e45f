//! A replica's log output, metrics, traces and panic handling.
//!
//! * [`init_logs`] writes text or JSON lines to standard error and exports spans to a collector.
//! * [`install_metrics`] installs the Prometheus recorder. [`Sampler`] updates the gauges that are derived from the
//!   state.
//! * [`exit_on_panic`] logs any panic and exits, because a replica that has lost a task must not keep running.
//!
//! Labels have bounded cardinality: states, codes and configured aliases. They never contain hashes, peer keys or
//! secrets.

mod catalogue;
mod certificates;
mod otlp;
mod panic;
mod process;
pub mod recent;
mod sampler;
mod subscriber;

pub use catalogue::{CATALOGUE, Metric, MetricKind, describe, install_metrics, markdown};
pub use certificates::{CertificateFile, ExpiryMonitor};
pub use muxd_common::logs::{ending, init_lines};
pub use panic::exit_on_panic;
pub use process::{record_disk, record_process};
pub use sampler::Sampler;
pub use sampler::invoices_by_state;
pub use subscriber::{Telemetry, init_logs};

/// Exit code after a fatal error (`EX_SOFTWARE` in sysexits.h).
pub const EXIT_FATAL: i32 = 70;

pub fn count_failed_reload() {
    metrics::counter!("mux_reload_failures_total").increment(1);
}
