//! Installs a replica's `tracing` subscriber: the log output and the export of spans.

mod otlp;

use crate::config::Config;
use muxd_common::logs::{filter_of_environment, lines};
use tracing_subscriber::Layer as _;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// A handle for flushing and stopping the span export.
#[must_use]
pub struct Telemetry(Option<otlp::OtlpTracerProvider>);

/// Starts logging to standard error and, if configured, the span export, which requires a tokio runtime. `RUST_LOG`
/// overrides the configured filter.
///
/// # Errors
/// The filter or the collector's address is invalid, or logging is already initialized.
pub fn init_logs(config: &Config) -> Result<Telemetry, String> {
    let lines = lines(&config.log).map_err(|error| format!("{error:#}"))?;
    let exporter = otlp::start(&config.telemetry.otlp, config.cluster.replica_id);
    let (spans, provider) = match exporter.map_err(|error| format!("{error:#}"))? {
        Some((layer, provider)) => {
            let own = Targets::new()
                .with_target("muxd", LevelFilter::DEBUG)
                .with_target("mux_raft", LevelFilter::DEBUG);
            (Some(layer.with_filter(own)), Some(provider))
        }
        None => (None, None),
    };
    let started = tracing_subscriber::registry().with(lines).with(spans).try_init();
    started.map_err(|error| error.to_string())?;
    if let Some(filter) = filter_of_environment().filter(|filter| *filter != config.log.filter) {
        tracing::warn!(filter, configured = config.log.filter, "RUST_LOG overrides log.filter");
    }
    Ok(Telemetry(provider))
}

impl Telemetry {
    /// Flushes the remaining spans and stops the export. Blocks for at most about two seconds.
    pub fn end(self) {
        if let Some(provider) = self.0 {
            provider.end();
        }
    }
}
