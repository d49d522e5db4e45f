//! Background payments at a steady rate, with the outcome of each.

use super::{Network, Payment, SendPayment, wait_until};
use mux_proto::mux::v1::{AddInvoiceRequest, AddInvoiceResponse, Invoice};
use mux_raft::types::PaymentHash;
use mux_testbed::cluster::ReplicaClient;
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::task::{JoinHandle, JoinSet};

/// Interval between the starts of two payments.
const EVERY: Duration = Duration::from_millis(125);

/// Amount of each payment in msat.
pub const AMOUNT_MSAT: u64 = 2_000_000;

/// A background task that makes payments until it is stopped.
pub struct BackgroundPayments {
    stop: Arc<AtomicBool>,
    ended: Arc<AtomicUsize>,
    task: JoinHandle<Vec<Payment>>,
}

impl BackgroundPayments {
    pub fn start(network: &Network) -> Self {
        let (stop, ended) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let (until, count) = (Arc::clone(&stop), Arc::clone(&ended));
        let payers: Vec<_> = network.payers.iter().map(|payer| payer.client.clone()).collect();
        let replicas = network.clients();
        let task = tokio::spawn(async move {
            let mut paying = JoinSet::new();
            let mut next = tokio::time::interval(EVERY);
            for turn in 0.. {
                next.tick().await;
                if until.load(Ordering::Relaxed) {
                    break;
                }
                let (payer, count) = (payers[turn % payers.len()].clone(), Arc::clone(&count));
                let mut replicas = replicas.clone();
                let first = turn % replicas.len();
                replicas.rotate_left(first);
                paying.spawn(async move {
                    let invoice = invoice(&replicas).await;
                    let payment = payer.pay(SendPayment::to(&invoice)).await.unwrap();
                    count.fetch_add(1, Ordering::Relaxed);
                    payment
                });
            }
            paying.join_all().await
        });
        Self { stop, ended, task }
    }

    /// Waits until `more` additional payments have completed.
    pub async fn wait_for_more(&self, more: usize) {
        let enough = self.ended.load(Ordering::Relaxed) + more;
        wait_until(&format!("{enough} payments have completed"), || {
            std::future::ready((self.ended.load(Ordering::Relaxed) >= enough).then_some(()))
        })
        .await;
    }

    /// Stops starting payments, waits for those in flight, and returns all results.
    pub async fn stop(self) -> Vec<Payment> {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.unwrap()
    }
}

/// Creates an invoice on the first replica that responds.
pub async fn invoice(replicas: &[ReplicaClient]) -> AddInvoiceResponse {
    loop {
        for replica in replicas {
            let request = AddInvoiceRequest { amount_msat: AMOUNT_MSAT, ..AddInvoiceRequest::default() };
            if let Ok(invoice) = replica.add_invoice(request).await {
                return invoice;
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub fn hash_of(invoice: &AddInvoiceResponse) -> PaymentHash {
    PaymentHash::try_from(&*invoice.hash).unwrap()
}

pub fn front_nodes_of(invoice: &Invoice) -> usize {
    invoice
        .htlcs
        .iter()
        .filter(|htlc| htlc.verdict == "settle")
        .map(|htlc| &htlc.front_node)
        .collect::<BTreeSet<_>>()
        .len()
}
