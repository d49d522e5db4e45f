//! Prints the results of `bench offers`.

use super::{latency_table, mib, number, row, table};
use crate::bench::OfferResults;
use crate::progress::ProgressLog;

pub(super) fn print(progress: &ProgressLog, results: &OfferResults) {
    let mut requests = latency_table("Invoice requests (ms)", "n");
    requests.add_row(row("round trip from a peer of the front node", &results.request));
    let mut floods = table(&[
        "Junk at one proxy",
        "per second",
        "HTLC p50 ms",
        "HTLC p99 ms",
        "AddInvoice p99 ms",
        "proxy MiB",
        "replica MiB",
    ]);
    let by_round = |bytes: &[u64]| bytes.iter().copied().map(mib).collect::<Vec<_>>().join(", ");
    for flood in &results.floods {
        floods.add_row([
            flood.junk.to_owned(),
            number(flood.junk_per_s),
            number(flood.htlc.p50_ms),
            number(flood.htlc.p99_ms),
            number(flood.add_invoice.p99_ms),
            by_round(&flood.proxy_bytes),
            by_round(&flood.replica_bytes),
        ]);
    }
    progress.print(&format!("\n{requests}\n\n{floods}\nMemory is listed for each round."));
    let (proxy, replica): (Vec<_>, Vec<_>) = results.sustained_bytes.iter().copied().unzip();
    let (proxy, replica) = (by_round(&proxy), by_round(&replica));
    progress.print(&format!("MiB during a flood without payments: proxy {proxy}; replica {replica}."));
}
