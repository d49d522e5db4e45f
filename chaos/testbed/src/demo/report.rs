//! The demo's final output: a summary table and an optional JSON line.

use super::{DemoResult, percentile, sending::SendingExample};
use crate::{cluster::Cluster, progress::ProgressLog};
use comfy_table::{CellAlignment, Table, presets::UTF8_FULL_CONDENSED};
use muxd_replica::macaroon::Standard;
use serde_json::{Value, json};

/// Maximum number of violations in the summary. The JSON output has all of them.
const SHOWN_MAX: usize = 20;

pub(super) fn summary(progress: &ProgressLog, outcome: &DemoResult, cluster: &Cluster, files_stay: bool) {
    let totals = &outcome.totals;
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    let mut row = |what: &str, value: String| {
        table.add_row([what.to_owned(), value]);
    };
    row("payments", totals.payments.to_string());
    row("  settled", totals.settled.to_string());
    row("  failed as expected", (totals.failed - totals.failed_unintended).to_string());
    row("  failed unexpectedly", totals.failed_unintended.to_string());
    row("  partially paid", totals.partial.to_string());
    row("  unresolved", totals.undecided.to_string());
    row("HTLCs forwarded to other nodes", format!("{} of {}", totals.forwards_passed, totals.forwards));
    row("HTLCs sent", totals.htlcs.to_string());
    row("received", format!("{} msat", totals.settled_msat));
    for kill in &outcome.kills {
        row("killed", format!("{} ({})", kill.replica, kill.role));
    }
    if let Some(max) = outcome.failover_ms.last() {
        let times = &outcome.failover_ms;
        row(
            "failover",
            format!("p50 {} ms, p95 {} ms, max {max} ms", percentile(times, 50), percentile(times, 95)),
        );
    }
    row("HTLCs failed for lack of an interceptor", outcome.refused.to_string());
    row("guarantees violated", outcome.violations.len().to_string());
    if let Some(column) = table.column_mut(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    progress.print(&format!("\n{table}"));
    for violation in outcome.violations.iter().take(SHOWN_MAX) {
        progress.print(&format!("VIOLATION {}: {}", violation.rule, violation.evidence));
    }
    if outcome.violations.is_empty() && outcome.refused == 0 {
        progress
            .print("The ledger balances: the payers, the LND nodes and all replicas agree on every payment.");
    } else {
        progress.print("The ledger does NOT balance.");
    }
    if files_stay {
        progress.print(&format!("Data and logs: {}", cluster.dir().display()));
    } else {
        progress.print("Data and logs are deleted. Use `--dir DIR` to keep them, or `--keep` to leave the cluster running.");
    }
}

/// Builds the output of `--json`.
pub(super) fn json(outcome: &DemoResult, endpoints: Option<Value>) -> Value {
    let totals = &outcome.totals;
    let times = &outcome.failover_ms;
    let mut line = json!({
        "payments": totals.payments,
        "settled": totals.settled,
        "failed": totals.failed,
        "failed_unintended": totals.failed_unintended,
        "partial": totals.partial,
        "undecided": totals.undecided,
        "forwards": totals.forwards,
        "forwards_passed": totals.forwards_passed,
        "htlcs": totals.htlcs,
        "settled_msat": totals.settled_msat,
        "replicas_killed": outcome.kills.len(),
        "htlcs_refused": outcome.refused,
        "failover_ms": {
            "p50": percentile(times, 50),
            "p95": percentile(times, 95),
            "max": times.last().copied().unwrap_or(0),
            "samples": times,
        },
        "violations": outcome.violations.len(),
        "violation_details": outcome.violations,
    });
    if let (Some(endpoints), Some(line)) = (endpoints, line.as_object_mut()) {
        line.insert("endpoints".into(), endpoints);
    }
    line
}

/// Lists the addresses, credentials and process IDs of the replicas and LND nodes.
pub(super) fn endpoints(cluster: &Cluster, console: &str, sending: &SendingExample) -> Value {
    let replicas: Vec<_> = cluster
        .replicas
        .iter()
        .map(|replica| {
            json!({
                "id": replica.id,
                "grpc": replica.grpc.to_string(),
                "rest": format!("https://{}", replica.grpc),
                "metrics": replica.metrics.to_string(),
                "tls_cert": cluster.tls_cert,
                "macaroon": cluster.macaroon,
                "lnd_macaroons": {
                    "admin": cluster.lnd_macaroon(Standard::Admin),
                    "invoice": cluster.lnd_macaroon(Standard::Invoice),
                    "readonly": cluster.lnd_macaroon(Standard::ReadOnly),
                    "spending": sending.spending_macaroon,
                },
                "pid": replica.process.pid(),
            })
        })
        .collect();
    let lnd: Vec<_> = cluster
        .lnds
        .iter()
        .map(|lnd| {
            json!({
                "alias": lnd.alias,
                "pubkey": lnd.node,
                "grpc": lnd.grpc.to_string(),
                "control": lnd.control_address.to_string(),
                "tls_cert": lnd.tls_cert,
                "macaroon": lnd.macaroon,
                "paying_macaroon": lnd.paying_macaroon,
                "pid": lnd.process.pid(),
            })
        })
        .collect();
    let sending = json!({
        "macaroon": sending.spending_macaroon,
        "budget_admin_macaroon": sending.budget_admin_macaroon,
        "invoice": sending.invoice,
    });
    json!({ "dir": cluster.dir(), "replicas": replicas, "lnd": lnd, "console": console, "sending": sending })
}
