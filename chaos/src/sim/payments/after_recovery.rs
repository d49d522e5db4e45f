use super::{InFlightGuard, PaymentWorkload};
use crate::cluster::ReplicaClient;
use crate::ledger::PaymentOutcome;
use crate::nemesis::clients::invoice_request;
use crate::payer::{FrontPeer, Payer, PaymentPlan, RetryPolicy};
use rand::RngExt as _;
use rand::rngs::StdRng;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The time limit for settling a payment through each LND node after the faults have ended.
const WITHIN: Duration = Duration::from_secs(60);

/// The delay before retrying with a new invoice.
const RETRY_DELAY: Duration = Duration::from_millis(150);

const AMOUNT_MSAT: u64 = 90_000;

/// The number of payments that the payers from the fault phase make after the recovery.
const PAY_AGAIN: usize = 6;

const RETRY_POLICY: RetryPolicy = RetryPolicy {
    attempts_per_part: 12,
    backoff: Duration::from_millis(200),
    backoff_max: Duration::from_secs(1),
    retry_for: Duration::from_secs(20),
    give_up_after: WITHIN,
};

/// Pays one invoice from each replica through this node, and retries until each is settled. These payments count as in
/// flight as soon as this function is called, even before the future is polled.
pub(super) fn pay(
    payments: PaymentWorkload,
    replicas: Vec<ReplicaClient>,
    peer: Arc<dyn FrontPeer>,
    mut rng: StdRng,
) -> impl Future<Output = ()> {
    let in_flight = InFlightGuard::begin(&payments);
    async move {
        let node = peer.node();
        let payer = Payer::new(vec![peer], Arc::clone(&payments.shared.ledger), RETRY_POLICY, rng.random());
        let mut last = String::from("no invoice was created yet");
        let settled = async {
            for replica in &replicas {
                while let Err(why) = try_to_pay(&payer, replica).await {
                    last = why;
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        };
        match tokio::time::timeout(WITHIN, settled).await {
            Ok(()) => drop(payments.shared.fresh.fetch_add(1, Ordering::Relaxed)),
            Err(_) => {
                let node = node.short();
                let text = format!(
                    "payments through {node} did not settle within {WITHIN:?} after convergence: {last}"
                );
                payments.shared.problems.lock().push(text);
            }
        }
        drop(in_flight);
    }
}

/// Makes further payments with the payers from the fault phase, whose mission control still holds earlier failures. The
/// availability check evaluates these together with all other payments.
pub(super) fn pay_again(
    payments: PaymentWorkload,
    replica: ReplicaClient,
    payer: Payer,
) -> impl Future<Output = ()> {
    let in_flight = InFlightGuard::begin(&payments);
    async move {
        for _ in 0..PAY_AGAIN {
            // Ignore errors: the ledger records failed payments, and [`pay`] checks invoice creation.
            let _ = try_to_pay(&payer, &replica).await;
        }
        drop(in_flight);
    }
}

/// Creates an invoice and pays it. The error explains why it did not settle.
async fn try_to_pay(payer: &Payer, replica: &ReplicaClient) -> Result<(), String> {
    let request = invoice_request("fresh", AMOUNT_MSAT);
    let made = replica.add_invoice(request).await.map_err(|error| error.to_string())?;
    let plan = PaymentPlan::new("fresh", made.payment_request, 1);
    let payment = payer.pay(&plan).await.map_err(|error| error.to_string())?;
    let ends = payer.ledger().payment(payment).ends;
    if ends == [PaymentOutcome::Settled] { Ok(()) } else { Err(format!("{ends:?}")) }
}

impl PaymentWorkload {
    /// Returns the number of LND nodes through which payments settled after [`super::PaymentsHost::pay_after_recovery`].
    #[must_use]
    pub fn paid_after_recovery(&self) -> usize {
        self.shared.fresh.load(Ordering::Relaxed)
    }
}
