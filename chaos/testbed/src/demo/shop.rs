//! `demo shop`: sends payments at a steady rate to a running cluster, for example during an upgrade.

use super::{DemoError, ShopOptions};
use crate::{
    cluster::{ClusterError, InvoiceCreator, ReplicaClient},
    ledger::{Ledger, PaymentOutcome, PaymentRecord},
    payer::{FrontPeer, LndPeer, Payer, PaymentPlan, RetryPolicy},
};
use mux_proto::mux::v1::{AddInvoiceRequest, add_invoice_request::What};
use serde_json::json;
use std::{collections::BTreeMap, net::SocketAddr, process::ExitCode, sync::Arc, time::Duration};
use tokio::{
    signal::unix::{SignalKind, signal},
    task::JoinSet,
    time::{Instant, MissedTickBehavior},
};

const AMOUNT_MSAT: u64 = 21_000;

/// Number of payers. Each has its own mission control, so it avoids routes that failed recently.
const PAYERS: usize = 100;

/// A payment that takes longer than this many milliseconds is reported as slow.
const SLOW_MS: u64 = 1_000;

/// The result of creating and paying one invoice. It is an error if no payment could be attempted.
type OrderResult = Result<(), DemoError>;

pub(super) async fn run(options: ShopOptions) -> Result<ExitCode, DemoError> {
    let mut terminate = signal(SignalKind::terminate())?;
    let (merchant, payer) = (merchant(&options)?, connect_payer(&options.lnd).await?.remembering(PAYERS));
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / options.rate);
    // Catch up on payments that a busy machine delayed.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let (mut orders, mut no_invoice) = (JoinSet::new(), BTreeMap::new());
    let began = Instant::now();
    loop {
        tokio::select! {
            _ = ticks.tick() => drop(orders.spawn(order(merchant.clone(), payer.clone()))),
            Some(ended) = orders.join_next() => count(&mut no_invoice, ended),
            _ = terminate.recv() => break,
        }
    }
    let seconds = began.elapsed().as_secs_f64();
    while let Some(ended) = orders.join_next().await {
        count(&mut no_invoice, ended);
    }
    Ok(report(payer.ledger(), seconds, &no_invoice))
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

async fn order(merchant: InvoiceCreator, payer: Payer) -> OrderResult {
    let request = AddInvoiceRequest {
        amount_msat: AMOUNT_MSAT,
        what: Some(What::Description("shop".into())),
        ..AddInvoiceRequest::default()
    };
    let invoice = merchant.add_invoice(request).await?;
    let mut plan = PaymentPlan::new("shop", invoice.payment_request, 1);
    plan.stored = true;
    payer.pay(&plan).await?;
    Ok(())
}

fn count(no_invoice: &mut BTreeMap<String, u64>, ended: Result<OrderResult, tokio::task::JoinError>) {
    let wrong = match ended {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    *no_invoice.entry(wrong).or_default() += 1;
}

/// Prints the results as one JSON object. The exit code is 0 only if every invoice was created and paid.
fn report(ledger: &Ledger, seconds: f64, no_invoice: &BTreeMap<String, u64>) -> ExitCode {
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
        "no_invoice": no_invoice,
        "unpaid": unpaid,
        "slow": slow,
    });
    println!("{summary}");
    if unpaid.is_empty() && no_invoice.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
