//! The metric catalogue (names, types, labels and help texts) and the Prometheus recorder.

mod entries;
mod page;

pub use entries::CATALOGUE;
use metrics::{Unit, counter, describe_counter, describe_gauge, describe_histogram};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
pub use page::markdown;

/// Default histogram buckets in seconds. They range from a commit on a fast disk to a call that waits for a decision.
const DURATION_BUCKETS: [f64; 16] =
    [0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0];

/// Buckets for HTLC response times, in seconds. An HTLC can wait for the rest of its set, or for an application to
/// settle a hold invoice.
const ANSWER_BUCKETS: [f64; 14] =
    [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 30.0, 60.0, 300.0, 3_600.0];

/// The Prometheus type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// A value that only increases until the process exits.
    Counter,
    /// A current value that can go up and down.
    Gauge,
    /// Observations in fixed buckets.
    Histogram,
}

/// The definition of a metric. Dashboards and alerts depend on it.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// The metric name. Starts with `mux_`, or with `process_` for the standard process metrics.
    pub name: &'static str,
    /// The Prometheus type.
    pub kind: MetricKind,
    /// The unit, `seconds` or `bytes`. `None` if the name states what is counted.
    pub unit: Option<Unit>,
    /// Label names. Each label has a bounded set of values.
    pub labels: &'static [&'static str],
    /// All values of the metric's only label, if they are known in advance.
    pub values: &'static [&'static str],
    /// The help text.
    pub help: &'static str,
}

/// Installs the global Prometheus recorder.
///
/// # Errors
/// A recorder is already installed.
pub fn install_metrics() -> Result<PrometheusHandle, String> {
    let duration = Matcher::Suffix("_seconds".to_owned());
    let answer = Matcher::Full("mux_htlc_answer_duration_seconds".to_owned());
    let handle = PrometheusBuilder::new()
        .set_buckets_for_metric(duration, &DURATION_BUCKETS)
        .and_then(|builder| builder.set_buckets_for_metric(answer, &ANSWER_BUCKETS))
        .and_then(PrometheusBuilder::install_recorder)
        .map_err(|error| error.to_string())?;
    describe();
    begin_at_zero();
    super::recent::follow(handle.clone());
    Ok(handle)
}

/// Initializes counters with known labels to zero. Otherwise PromQL's `increase()` would miss the first event.
fn begin_at_zero() {
    for Metric { name, labels, values, .. } in
        CATALOGUE.iter().filter(|metric| metric.kind == MetricKind::Counter)
    {
        match labels {
            [] => counter!(*name).increment(0),
            [label] => values.iter().for_each(|value| counter!(*name, *label => *value).increment(0)),
            _ => {}
        }
    }
}

/// Registers each metric's unit and help text with the recorder.
pub fn describe() {
    for Metric { name, kind, unit, help, .. } in CATALOGUE {
        match (kind, unit) {
            (MetricKind::Counter, Some(unit)) => describe_counter!(*name, *unit, *help),
            (MetricKind::Counter, None) => describe_counter!(*name, *help),
            (MetricKind::Gauge, Some(unit)) => describe_gauge!(*name, *unit, *help),
            (MetricKind::Gauge, None) => describe_gauge!(*name, *help),
            (MetricKind::Histogram, Some(unit)) => describe_histogram!(*name, *unit, *help),
            (MetricKind::Histogram, None) => describe_histogram!(*name, *help),
        }
    }
}

#[cfg(test)]
mod tests;
