//! Prints the results of `bench applications`.

use super::{latency_table, mib, number, row};
use crate::bench::ApplicationResults;
use crate::progress::ProgressLog;

pub(super) fn print(progress: &ProgressLog, results: &ApplicationResults) {
    let mut all = latency_table("One application's reads (ms)", "n");
    for (what, times) in [
        ("first page", &results.first_page),
        ("subscription, resumed by settle_index", &results.resumed_by_settle_index),
        ("subscription, resumed by add_index", &results.resumed_by_add_index),
        ("events, resumed", &results.resumed_events),
    ] {
        all.add_row(row(what, times));
    }
    progress
        .print(&format!("\n{all}\nOne replica, with {} invoices of other applications.", results.invoices));
    let export = &results.export;
    progress.print(&format!(
        "Exported {} ledger rows in {} s, with {} progress lines. The replica grew by {} MiB, and muxcli used {} MiB.",
        export.rows,
        number(export.seconds),
        export.progress_lines,
        mib(export.replica_extra_bytes),
        mib(export.muxcli_bytes)
    ));
}
