//! Measures invoice creation through the client API.

use super::{
    BenchOptions,
    quantiles::{Quantiles, micros},
};
use crate::{cluster::Cluster, progress::ProgressLog};
use anyhow::Result;
use futures::{StreamExt as _, stream};
use mux_proto::mux::v1::{AddInvoiceRequest, add_invoice_request::What};
use serde::Serialize;
use std::time::Instant;

/// Number of concurrent calls, distributed round-robin over the replicas.
const CALLS: usize = 32;

const COUNT: usize = 10_000;

/// Results of creating invoices of one kind.
#[derive(Clone, Debug, Serialize)]
pub struct InvoiceCreationStats {
    /// `stored` (committed to the Raft log before it is returned) or `stateless`.
    pub kind: &'static str,
    /// Number of concurrent calls.
    pub calls: usize,
    /// Number of invoices created.
    pub made: usize,
    /// Invoices created per second.
    pub per_s: f64,
    /// Latency from request to response.
    pub answered: Quantiles,
}

pub(super) async fn measure(
    cluster: &Cluster,
    options: &BenchOptions,
    progress: &ProgressLog,
) -> Result<Vec<InvoiceCreationStats>> {
    let count = if options.quick { 60 } else { COUNT };
    progress
        .say(format!("invoices: creating {count} stored and {count} stateless, {CALLS} calls at a time."));
    Ok(vec![make(cluster, count, false).await?, make(cluster, count, true).await?])
}

pub(super) fn request(stateless: bool) -> AddInvoiceRequest {
    AddInvoiceRequest {
        amount_msat: 100_000,
        what: Some(What::Description("benchmark".into())),
        stateless,
        ..AddInvoiceRequest::default()
    }
}

pub(super) async fn make(cluster: &Cluster, count: usize, stateless: bool) -> Result<InvoiceCreationStats> {
    make_with(cluster, count, || request(stateless)).await
}

/// Creates `count` invoices of one kind in concurrent calls, calling `request` once for each.
#[allow(clippy::cast_precision_loss, reason = "rates are approximate")]
pub(super) async fn make_with(
    cluster: &Cluster,
    count: usize,
    request: impl Fn() -> AddInvoiceRequest,
) -> Result<InvoiceCreationStats> {
    let stateless = request().stateless;
    let clients = super::setup::clients(cluster);
    let began = Instant::now();
    let mut calls = stream::iter(0..count)
        .map(|number| {
            let (client, request) = (clients[number % clients.len()].clone(), request());
            tokio::spawn(async move {
                let began = Instant::now();
                client.add_invoice(request).await.map(|_| micros(began.elapsed()))
            })
        })
        .buffer_unordered(CALLS);
    let mut samples = Vec::with_capacity(count);
    while let Some(ended) = calls.next().await {
        samples.push(ended??);
    }
    Ok(InvoiceCreationStats {
        kind: if stateless { "stateless" } else { "stored" },
        calls: CALLS,
        made: samples.len(),
        per_s: samples.len() as f64 / began.elapsed().as_secs_f64(),
        answered: Quantiles::of(samples),
    })
}
