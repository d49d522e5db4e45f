//! Compares the cluster with another server that has lnmux's API, in alternating rounds with one load generator.

mod plot;
mod server;

use super::{
    BenchOptions,
    onions::PaymentShape,
    setup,
    shop::{InvoiceCall, LoadPoint, MerchantLoad},
};
use crate::progress::ProgressLog;
use anyhow::Result;
use serde::Serialize;
use server::ComparedServer;
use std::time::Duration;

/// The number of payments in flight that the summary reports. It runs for longer than the others.
pub(super) const MAIN_LOAD: usize = 64;

const LOADS: [usize; 5] = [1, 4, 16, MAIN_LOAD, 256];

/// The pause between frequent `AddInvoice` calls.
const FREQUENT: Duration = Duration::from_millis(4);

/// The pause between sparse calls. Each of three replicas then gets no call for longer than the revocation lease of
/// 250 ms.
const SPARSE: Duration = Duration::from_millis(110);

/// The results of one server in `bench compare`.
#[derive(Clone, Debug, Serialize)]
pub struct ServerResults {
    /// `cluster`, or the name of the other program.
    pub name: String,
    /// The median of each figure over the rounds.
    pub median: ServerRound,
    /// The figures of each round.
    pub rounds: Vec<ServerRound>,
}

/// The figures of one run of a server, which starts with new LND nodes.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ServerRound {
    /// `AddInvoice` calls of lnmux's API per second. The cluster stores these invoices.
    pub invoices_per_s: f64,
    /// Stateless invoices per second, through the cluster's own API. `None` for another server.
    pub stateless_per_s: Option<f64>,
    /// The median duration of lnmux's `AddInvoice` with one call at a time, a few milliseconds apart.
    pub add_invoice_p50_ms: f64,
    /// Its 99th percentile.
    pub add_invoice_p99_ms: f64,
    /// The median duration with calls that are 110 ms apart.
    pub sparse_add_invoice_p50_ms: f64,
    /// Its 99th percentile.
    pub sparse_add_invoice_p99_ms: f64,
    /// The median time from interception to SETTLE at low load, in milliseconds.
    pub p50_ms: f64,
    /// Its 99th percentile.
    pub p99_ms: f64,
    /// The results with more and more payments in flight.
    pub loads: Vec<LoadPoint>,
}

pub(super) async fn measure(options: &BenchOptions, progress: &ProgressLog) -> Result<Vec<ServerResults>> {
    let (mut own, mut others) = (Vec::new(), Vec::new());
    for round in 1..=if options.quick { 1 } else { options.rounds.get() } {
        if let Some(program) = &options.server {
            progress.say(format!("compare: round {round}, {}.", program.display()));
            let mut server = ComparedServer::start(program, options, round).await?;
            let shop = MerchantLoad::open(vec![server.client.clone()], &server.lnds).await;
            others.push(
                async { run(shop?, options, false).await }.await.map_err(|error| server.explain(&error))?,
            );
            server.stop().await?;
        }
        progress.say(format!("compare: round {round}, the cluster."));
        let mut cluster = setup::start(options, &format!("compare-{round}")).await?;
        let clients = setup::application_clients(&cluster).await?;
        setup::give_first_link_to_leader(&mut cluster).await?;
        own.push(run(MerchantLoad::open(clients, &cluster.lnds).await?, options, true).await?);
    }
    let name = options.server.as_ref().and_then(|program| program.file_name());
    let other = name.map(|name| summarize(name.to_string_lossy().into_owned(), others));
    let all: Vec<_> = other.into_iter().chain([summarize("cluster".into(), own)]).collect();
    if let Some(file) = &options.plot {
        plot::write(file, &all)?;
    }
    Ok(all)
}

#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a small positive count")]
async fn run(mut shop: MerchantLoad, options: &BenchOptions, is_cluster: bool) -> Result<ServerRound> {
    let (frequent, sparse, invoices) = if options.quick { (12, 3, 200) } else { (300, 60, 20_000) };
    // The archive works off a load of stored invoices in the background, so the other calls are measured before it.
    let frequent = shop.add_slowly(frequent, FREQUENT).await?;
    let sparse = shop.add_slowly(sparse, SPARSE).await?;
    let stateless_per_s =
        if is_cluster { Some(shop.creation_rate(invoices, InvoiceCall::Stateless).await?) } else { None };
    let invoices_per_s = shop.creation_rate(invoices, InvoiceCall::Lnmux).await?;
    let samples = if options.quick { 20 } else { options.samples / 2 };
    // The first payments are a warm-up.
    let mut per_s = shop.pay(samples / 2 + 1, 1).await?.per_s;
    let low = shop.pay_slowly(samples, PaymentShape::Single).await?;
    let mut loads = Vec::new();
    for in_flight in LOADS {
        // The duration is an estimate from the rate at the previous load.
        let seconds = if in_flight == MAIN_LOAD { 6.0 } else { 2.0 };
        let count = if options.quick { 0 } else { (per_s * seconds) as usize };
        let point = shop.pay(count.max(2 * in_flight), in_flight).await?;
        per_s = point.per_s;
        loads.push(point);
    }
    Ok(ServerRound {
        invoices_per_s,
        stateless_per_s,
        add_invoice_p50_ms: frequent.p50_ms,
        add_invoice_p99_ms: frequent.p99_ms,
        sparse_add_invoice_p50_ms: sparse.p50_ms,
        sparse_add_invoice_p99_ms: sparse.p99_ms,
        p50_ms: low.p50_ms,
        p99_ms: low.p99_ms,
        loads,
    })
}

fn summarize(name: String, rounds: Vec<ServerRound>) -> ServerResults {
    let median = |figure: &dyn Fn(&ServerRound) -> f64| {
        let mut all: Vec<_> = rounds.iter().map(figure).collect();
        all.sort_by(f64::total_cmp);
        all[(all.len() - 1) / 2].midpoint(all[all.len() / 2])
    };
    let load = |at: usize| LoadPoint {
        in_flight: rounds[0].loads[at].in_flight,
        per_s: median(&|round| round.loads[at].per_s),
        p50_ms: median(&|round| round.loads[at].p50_ms),
        p99_ms: median(&|round| round.loads[at].p99_ms),
    };
    let median = ServerRound {
        invoices_per_s: median(&|round| round.invoices_per_s),
        stateless_per_s: rounds[0]
            .stateless_per_s
            .map(|_| median(&|round| round.stateless_per_s.unwrap_or(0.0))),
        add_invoice_p50_ms: median(&|round| round.add_invoice_p50_ms),
        add_invoice_p99_ms: median(&|round| round.add_invoice_p99_ms),
        sparse_add_invoice_p50_ms: median(&|round| round.sparse_add_invoice_p50_ms),
        sparse_add_invoice_p99_ms: median(&|round| round.sparse_add_invoice_p99_ms),
        p50_ms: median(&|round| round.p50_ms),
        p99_ms: median(&|round| round.p99_ms),
        loads: (0..rounds[0].loads.len()).map(load).collect(),
    };
    ServerResults { name, median, rounds }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_takes_the_median_of_each_figure_separately() {
        let round = |per_s, p99_ms| ServerRound {
            invoices_per_s: per_s,
            p99_ms,
            loads: vec![LoadPoint { in_flight: 4, per_s, p50_ms: 1.0, p99_ms }],
            ..ServerRound::default()
        };
        let median =
            summarize(String::new(), vec![round(30.0, 5.0), round(10.0, 6.0), round(20.0, 9.0)]).median;
        assert_eq!([median.invoices_per_s, median.loads[0].per_s, median.loads[0].p99_ms], [20.0, 20.0, 6.0]);
        assert_eq!(summarize(String::new(), vec![round(1.0, 2.0), round(1.0, 3.0)]).median.p99_ms, 2.5);
    }
}
