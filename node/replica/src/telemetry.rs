//! A replica's metrics and panic handling. `muxd_setup::logs` starts the log output and the traces.
//!
//! * [`install_metrics`] installs the Prometheus recorder. [`Sampler`] updates the gauges that are derived from the
//!   state.
//! * [`exit_on_panic`] logs any panic and exits, because a replica that has lost a task must not keep running.
//!
//! Labels have bounded cardinality: states, codes and configured aliases. They never contain hashes, peer keys or
//! secrets.

mod catalogue;
mod panic;
mod process;
pub mod recent;
mod sampler;

pub use catalogue::{CATALOGUE, Metric, MetricKind, describe, install_metrics, markdown};
pub use muxd_common::logs::{ending, init_lines};
pub use panic::exit_on_panic;
pub use process::{record_disk, record_process};
pub use sampler::Sampler;
pub use sampler::invoices_by_state;

/// Exit code after a fatal error (`EX_SOFTWARE` in sysexits.h).
pub const EXIT_FATAL: i32 = 70;

pub fn count_failed_reload() {
    metrics::counter!("mux_reload_failures_total").increment(1);
}
