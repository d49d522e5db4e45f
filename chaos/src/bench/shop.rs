//! A load generator for any server with lnmux's API: it creates invoices there, and pays them through the server's
//! simulated LND nodes.

use super::{
    drive::{LoadDriver, LoadResults},
    invoices,
    onions::{OnionBuilder, PART_MSAT, PaymentShape},
    quantiles::{Quantiles, micros},
};
use crate::cluster::{Lnd, ReplicaClient};
use anyhow::{Result, ensure};
use futures::future::try_join_all;
use mux_proto::mux::v1::AddInvoiceRequest;
use serde::Serialize;
use std::time::{Duration, Instant};

/// The number of concurrent `AddInvoice` calls.
const CALLS: usize = 64;

/// The delay between payments at low load. It avoids synchronizing with the Raft heartbeats.
pub(super) const PAUSE: Duration = Duration::from_millis(7);

/// The throughput and the latency at one load.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct LoadPoint {
    /// The number of payments in flight.
    pub in_flight: usize,
    /// Settled payments per second.
    pub per_s: f64,
    /// The median time from interception to SETTLE, in milliseconds.
    pub p50_ms: f64,
    /// Its 99th percentile.
    pub p99_ms: f64,
}

/// The call that creates an invoice.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum InvoiceCall {
    /// `AddInvoice` of lnmux's API. The cluster stores these invoices.
    Lnmux,
    /// `AddInvoice` of the cluster's own API, for a stateless invoice.
    Stateless,
}

impl InvoiceCall {
    /// Returns the payment request.
    async fn send(self, client: &ReplicaClient) -> Result<String> {
        if self == Self::Lnmux {
            return Ok(client.lnmux_add_invoice(PART_MSAT).await?);
        }
        let request = AddInvoiceRequest { amount_msat: PART_MSAT, ..invoices::request(true) };
        Ok(client.add_invoice(request).await?.payment_request)
    }
}

pub(super) struct MerchantLoad {
    clients: Vec<ReplicaClient>,
    onions: OnionBuilder,
    driver: LoadDriver,
    unpaid: Vec<String>,
}

impl MerchantLoad {
    /// Connects to the nodes. The calls are spread over `clients`.
    pub(super) async fn open(clients: Vec<ReplicaClient>, lnds: &[Lnd]) -> Result<Self> {
        // An invoice may name only some of the nodes.
        let samples = add_invoices(&clients, 2 * CALLS, InvoiceCall::Lnmux).await?;
        let (onions, driver) = (OnionBuilder::open(lnds, &samples).await?, LoadDriver::open(lnds).await?);
        Ok(Self { clients, onions, driver, unpaid: samples })
    }

    /// Creates invoices after a warm-up, and returns how many it created per second. It keeps those of lnmux's API for
    /// later payments.
    pub(super) async fn creation_rate(&mut self, count: usize, call: InvoiceCall) -> Result<f64> {
        add_invoices(&self.clients, count / 40, call).await?;
        let began = Instant::now();
        let created = add_invoices(&self.clients, count, call).await?;
        let per_s = count as f64 / began.elapsed().as_secs_f64();
        if call == InvoiceCall::Lnmux {
            self.unpaid.extend(created);
        }
        Ok(per_s)
    }

    /// Times one `AddInvoice` call at a time, round-robin over the clients and with a pause before each.
    pub(super) async fn add_slowly(&self, count: usize, pause: Duration) -> Result<Quantiles> {
        // Each client's first call is not counted, because its previous one was at another distance.
        let (warm_up, mut samples) = (self.clients.len(), Vec::new());
        for client in self.clients.iter().cycle().take(warm_up + count) {
            tokio::time::sleep(pause).await;
            let began = Instant::now();
            InvoiceCall::Lnmux.send(client).await?;
            samples.push(micros(began.elapsed()));
        }
        Ok(Quantiles::of(samples.split_off(warm_up)))
    }

    async fn take(&mut self, count: usize) -> Result<Vec<String>> {
        let missing = count.saturating_sub(self.unpaid.len());
        self.unpaid.extend(add_invoices(&self.clients, missing, InvoiceCall::Lnmux).await?);
        Ok(self.unpaid.drain(..count).collect())
    }

    /// Makes one payment at a time, and returns the times from interception to SETTLE.
    pub(super) async fn pay_slowly(&mut self, count: usize, shape: PaymentShape) -> Result<Quantiles> {
        let (invoices, mut samples) = (self.take(count).await?, Vec::new());
        for payment in self.onions.pay(invoices, shape).await? {
            samples.extend(settled(self.driver.run([payment], 1, Duration::MAX).await?)?.delivered_us);
            tokio::time::sleep(PAUSE).await;
        }
        Ok(Quantiles::of(samples))
    }

    /// Keeps this number of payments in flight until it has made `count`.
    pub(super) async fn pay(&mut self, count: usize, in_flight: usize) -> Result<LoadPoint> {
        let invoices = self.take(count).await?;
        let payments = self.onions.pay(invoices, PaymentShape::Single).await?;
        let run = settled(self.driver.run(payments, in_flight, Duration::MAX).await?)?;
        let Quantiles { p50_ms, p99_ms, .. } = run.since_delivery();
        Ok(LoadPoint { in_flight, per_s: run.rate(), p50_ms, p99_ms })
    }
}

fn settled(run: LoadResults) -> Result<LoadResults> {
    ensure!(run.counts.failed == 0, "{} payments failed: {:?}", run.counts.failed, run.counts.reasons);
    Ok(run)
}

async fn add_invoices(clients: &[ReplicaClient], count: usize, call: InvoiceCall) -> Result<Vec<String>> {
    let callers = clients.iter().cycle().take(CALLS).cloned().enumerate().map(|(caller, client)| {
        tokio::spawn(async move {
            let mut invoices = Vec::new();
            for _ in (caller..count).step_by(CALLS) {
                invoices.push(call.send(&client).await?);
            }
            anyhow::Ok(invoices)
        })
    });
    Ok(try_join_all(callers).await?.into_iter().collect::<Result<Vec<_>>>()?.concat())
}
