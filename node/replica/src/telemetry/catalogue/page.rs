use super::{CATALOGUE, Metric, MetricKind};
use std::fmt::Write as _;

const HEAD: &str = "# Metrics

A replica serves these metrics at `GET /metrics` on `metrics.listen`. This page is generated from
`node/replica/src/telemetry/catalogue/entries.rs` by `MUX_WRITE_METRICS=1 cargo test -p muxd-replica catalogue`. A test fails if
the page is out of date.

The label `node` is a front node's configured alias, `peer` is a replica id, and `method` is an API method or `other`. No label
contains a payment hash, a peer's key or any other value that callers can choose.

| name | type | unit | labels | meaning |
|---|---|---|---|---|
";

/// Renders the catalogue as the Markdown page `node/metrics.md`.
#[must_use]
pub fn markdown() -> String {
    let mut text = HEAD.to_owned();
    for Metric { name, kind, unit, labels, help, .. } in CATALOGUE {
        let kind = match kind {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram => "histogram",
        };
        let labels: Vec<_> = labels.iter().map(|label| format!("`{label}`")).collect();
        let unit = unit.map_or("", |unit| unit.as_str());
        // Writing to a string cannot fail.
        let _ = writeln!(text, "| `{name}` | {kind} | {unit} | {} | {help} |", labels.join(", "));
    }
    text
}
