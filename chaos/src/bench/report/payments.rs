//! Prints the results of `bench compare`, `bench zones` and `bench stability`.

use super::{number, table};
use crate::bench::{ServerResults, ServerRound, StabilityResults, ZoneResults, compare::MAIN_LOAD};
use crate::progress::ProgressLog;

type Figure = fn(&ServerRound) -> Option<f64>;

const FIGURES: [(&str, Figure); 10] = [
    ("settled per second, 64 in flight", |round| {
        Some(round.loads.iter().find(|at| at.in_flight == MAIN_LOAD)?.per_s)
    }),
    ("p99 at that load, ms", |round| Some(round.loads.iter().find(|at| at.in_flight == MAIN_LOAD)?.p99_ms)),
    ("HTLC to SETTLE at low load, p50, ms", |round| Some(round.p50_ms)),
    ("HTLC to SETTLE at low load, p99, ms", |round| Some(round.p99_ms)),
    ("AddInvoice, 4 ms apart, p50, ms", |round| Some(round.add_invoice_p50_ms)),
    ("AddInvoice, 4 ms apart, p99, ms", |round| Some(round.add_invoice_p99_ms)),
    ("AddInvoice, 110 ms apart, p50, ms", |round| Some(round.sparse_add_invoice_p50_ms)),
    ("AddInvoice, 110 ms apart, p99, ms", |round| Some(round.sparse_add_invoice_p99_ms)),
    ("invoices per second", |round| Some(round.invoices_per_s)),
    ("stateless invoices per second", |round| round.stateless_per_s),
];

pub(super) fn print_comparison(progress: &ProgressLog, servers: &[ServerResults]) {
    let names = servers.iter().map(|server| server.name.as_str());
    let mut summary = table(&Vec::from_iter(["Median (each round)"].into_iter().chain(names)));
    for (name, figure) in FIGURES {
        let cell = |server: &ServerResults| {
            let rounds = Vec::from_iter(server.rounds.iter().filter_map(figure).map(number)).join(", ");
            figure(&server.median).map_or_else(String::new, |median| format!("{} ({rounds})", number(median)))
        };
        summary.add_row([name.to_owned()].into_iter().chain(servers.iter().map(cell)));
    }
    let mut loads = table(&["Latency against load", "in flight", "payments/s", "p50 ms", "p99 ms"]);
    for server in servers {
        for at in &server.median.loads {
            let figures = [at.per_s, at.p50_ms, at.p99_ms].map(number);
            loads.add_row([server.name.clone(), at.in_flight.to_string()].into_iter().chain(figures));
        }
    }
    progress.print(&format!("\n{summary}\n\n{loads}"));
}

pub(super) fn print_zones(progress: &ProgressLog, layouts: &[ZoneResults]) {
    let mut all = table(&[
        "Round trip, replicas",
        "leader's link: p50 / p99 ms",
        "follower's link",
        "in flight",
        "payments/s",
        "p50 / p99 ms",
    ]);
    let pair = |p50_ms, p99_ms| format!("{} / {}", number(p50_ms), number(p99_ms));
    for ZoneResults {
        round_trip_ms,
        replicas,
        owner_is_leader: leader,
        owner_is_follower: follower,
        loaded,
    } in layouts
    {
        all.add_row([
            format!("{round_trip_ms} ms, {replicas}"),
            pair(leader.p50_ms, leader.p99_ms),
            pair(follower.p50_ms, follower.p99_ms),
            loaded.in_flight.to_string(),
            number(loaded.per_s),
            pair(loaded.p50_ms, loaded.p99_ms),
        ]);
    }
    progress.print(&format!("\n{all}"));
}

pub(super) fn print_stability(progress: &ProgressLog, results: &StabilityResults) {
    let StabilityResults { seconds, busy_threads, elections, link_moves, settled, failed } = results;
    progress.print(&format!(
        "\nIn {seconds} s next to {busy_threads} busy threads: {elections} elections and {link_moves} link moves. {} payments \
         settled (p50 {} ms, p99 {} ms, max {} ms), and {failed} failed.",
        settled.count,
        number(settled.p50_ms),
        number(settled.p99_ms),
        number(settled.max_ms),
    ));
}
