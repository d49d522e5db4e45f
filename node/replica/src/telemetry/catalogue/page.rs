use super::{CATALOGUE, Metric, MetricKind};
use std::fmt::Write as _;

const HEAD: &str = "# Metrics

Each process serves its metrics at `GET /metrics`. This page is generated from
`node/replica/src/telemetry/catalogue/entries.rs`.

A name includes its unit. The label `node` is a front node's configured alias, `peer` is a replica id, and `method` is an API
method or `other`. No label contains a payment hash, a peer's key or any other value that callers can choose.
";

/// The start of the help text of a metric that only a proxy exports.
const PROXY_PREFIX: &str = "`muxd proxy`: ";

/// Renders the catalogue as the Markdown page `node/metrics.md`.
#[must_use]
pub fn markdown() -> String {
    let (mut general, mut proxies) = (String::new(), String::new());
    for Metric { name, kind, labels, help, .. } in CATALOGUE {
        let kind = match kind {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram => "histogram",
        };
        let labels: Vec<_> = labels.iter().map(|label| format!("`{label}`")).collect();
        let is_proxy = name.starts_with("mux_proxy_") || name.starts_with("mux_firewall_");
        let rows = if is_proxy { &mut proxies } else { &mut general };
        let help = help.strip_prefix(PROXY_PREFIX).unwrap_or(help);
        // Writing to a string cannot fail.
        let _ = writeln!(rows, "| `{name}` | {kind} | {} | {help} |", labels.join(", "));
    }
    let columns = "| name | type | labels | meaning |\n|---|---|---|---|";
    format!("{HEAD}\n{columns}\n{general}\n## Only at proxies\n\n{columns}\n{proxies}")
}
