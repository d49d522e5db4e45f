//! `demo shop`: sends payments at a steady rate to a running cluster, for example during an upgrade.

use super::{DemoError, ShopOptions};
use crate::{
    cluster::{ClusterError, InvoiceCreator, ReplicaClient},
    ledger::{Ledger, PaymentOutcome, PaymentRecord},
    payer::{FrontPeer, LndPeer, Payer, PaymentPlan, RetryPolicy},
};
use mux_proto::mux::v1::{AddInvoiceRequest, add_invoice_request::What};
use serde::Serialize;
use serde_json::json;
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    process::ExitCode,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};
use tokio::{
    signal::unix::{SignalKind, signal},
    task::{JoinError, JoinSet},
    time::{Instant, MissedTickBehavior},
};

const AMOUNT_MSAT: u64 = 21_000;

/// Number of payers. Each has its own mission control, so it avoids routes that failed recently.
const PAYERS: usize = 100;

/// A payment or a wait for an invoice that takes longer than this many milliseconds is reported as slow.
const SLOW_MS: u64 = 1_000;

/// The result of creating and paying one invoice.
struct Order {
    wait: InvoiceWait,
    /// An error if no payment could be attempted.
    result: Result<(), DemoError>,
}

/// The time that an order spent in `AddInvoice`, including retries, whether or not it got an invoice.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
struct InvoiceWait {
    started_unix_ms: u128,
    waited_ms: u128,
}

/// Statistics of the `AddInvoice` calls, which the payer's ledger does not cover.
#[derive(Debug, Default)]
struct InvoiceStats {
    /// Number of orders without a payment attempt, by error.
    errors: BTreeMap<String, u64>,
    slow: Vec<InvoiceWait>,
    longest_ms: Option<u128>,
}

impl InvoiceStats {
    fn record(&mut self, ended: Result<Order, JoinError>) {
        let error = match ended {
            Ok(Order { wait, result }) => {
                self.longest_ms = self.longest_ms.max(Some(wait.waited_ms));
                if wait.waited_ms > u128::from(SLOW_MS) {
                    self.slow.push(wait);
                }
                result.err().map(|error| error.to_string())
            }
            Err(error) => Some(error.to_string()),
        };
        if let Some(error) = error {
            *self.errors.entry(error).or_default() += 1;
        }
    }
}

pub(super) async fn run(options: ShopOptions) -> Result<ExitCode, DemoError> {
    let mut terminate = signal(SignalKind::terminate())?;
    let (merchant, payer) = (merchant(&options)?, connect_payer(&options.lnd).await?.remembering(PAYERS));
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / options.rate);
    // Catch up on payments that a busy machine delayed.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let (mut orders, mut invoices) = (JoinSet::new(), InvoiceStats::default());
    let began = Instant::now();
    loop {
        tokio::select! {
            _ = ticks.tick() => drop(orders.spawn(order(merchant.clone(), payer.clone()))),
            Some(ended) = orders.join_next() => invoices.record(ended),
            _ = terminate.recv() => break,
        }
    }
    let seconds = began.elapsed().as_secs_f64();
    while let Some(ended) = orders.join_next().await {
        invoices.record(ended);
    }
    Ok(report(payer.ledger(), seconds, &invoices))
}

fn merchant(options: &ShopOptions) -> Result<InvoiceCreator, DemoError> {
    let clients = options.replica.iter().map(|address| ReplicaClient::new(*address, &options.files));
    let clients: Result<Vec<_>, _> = clients.collect();
    Ok(InvoiceCreator::new(clients.map_err(ClusterError::from)?))
}

/// Creates a payer that pays through the simulated LND nodes with these control addresses.
pub(super) async fn connect_payer(lnds: &[SocketAddr]) -> Result<Payer, DemoError> {
    let mut peers: Vec<Arc<dyn FrontPeer>> = Vec::new();
    for address in lnds {
        let peer = LndPeer::connect(&address.to_string()).await.map_err(ClusterError::from)?;
        peers.push(Arc::new(peer));
    }
    Ok(Payer::new(peers, Arc::default(), RetryPolicy::default(), rand::random()))
}

async fn order(merchant: InvoiceCreator, payer: Payer) -> Order {
    let request = AddInvoiceRequest {
        amount_msat: AMOUNT_MSAT,
        what: Some(What::Description("shop".into())),
        ..AddInvoiceRequest::default()
    };
    let started_unix_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    let began = Instant::now();
    let invoice = merchant.add_invoice(request).await;
    let wait = InvoiceWait { started_unix_ms, waited_ms: began.elapsed().as_millis() };
    let result = match invoice {
        Ok(invoice) => pay(&payer, invoice.payment_request).await,
        Err(error) => Err(error.into()),
    };
    Order { wait, result }
}

async fn pay(payer: &Payer, payment_request: String) -> Result<(), DemoError> {
    let mut plan = PaymentPlan::new("shop", payment_request, 1);
    plan.stored = true;
    payer.pay(&plan).await?;
    Ok(())
}

/// Prints the results as one JSON object. The exit code is 0 only if every invoice was created and paid.
fn report(ledger: &Ledger, seconds: f64, invoices: &InvoiceStats) -> ExitCode {
    let payments = ledger.snapshot();
    let unpaid: Vec<_> =
        payments.iter().filter(|payment| payment.ends != [PaymentOutcome::Settled]).collect();
    let took_ms = |payment: &&PaymentRecord| payment.ended_unix_ms.saturating_sub(payment.started_unix_ms);
    let slow: Vec<_> = payments.iter().filter(|payment| took_ms(payment) > SLOW_MS).collect();
    let (paid, all) = (payments.len() - unpaid.len(), payments.len());
    let summary = json!({
        "seconds": seconds,
        "payments": all,
        "paid": paid,
        "htlcs": ledger.totals().htlcs,
        "longest_ms": payments.iter().map(|payment| took_ms(&payment)).max(),
        "longest_invoice_ms": invoices.longest_ms,
        "no_invoice": invoices.errors,
        "unpaid": unpaid,
        "slow": slow,
        "slow_invoices": invoices.slow,
    });
    crate::progress::print_line(&summary.to_string());
    if unpaid.is_empty() && invoices.errors.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

#[cfg(test)]
mod tests {
    use super::{InvoiceStats, InvoiceWait, Order};

    #[test]
    fn a_long_wait_is_reported_whether_or_not_the_invoice_was_created() {
        let wait = |waited_ms| InvoiceWait { started_unix_ms: 1, waited_ms };
        let mut stats = InvoiceStats::default();
        stats.record(Ok(Order { wait: wait(27_000), result: Ok(()) }));
        stats.record(Ok(Order { wait: wait(30_000), result: Err(std::io::Error::other("down").into()) }));
        stats.record(Ok(Order { wait: wait(5), result: Ok(()) }));
        assert_eq!(stats.slow, [wait(27_000), wait(30_000)]);
        assert_eq!(stats.longest_ms, Some(30_000));
        assert_eq!(stats.errors.values().sum::<u64>(), 1);
    }
}
