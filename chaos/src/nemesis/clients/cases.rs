//! Invoices whose complete history is recorded. Each is created, looked up at all replicas, paid once or twice, and
//! settled or cancelled while the payment is in flight.

use super::{CallEffect, ClientContext, InvoiceAction, RETRY_DELAY, TRY_FOR, effect};
use crate::{
    check::invoice::{Action, Outcome},
    ledger::ExpectedOutcome,
    payer::{Payer, PaymentPlan},
};
use mux_proto::mux::v1::{AddInvoiceRequest, AddInvoiceResponse, add_invoice_request::What};
use mux_raft::types::PaymentHash;
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::{sync::Arc, time::Duration};
use tokio::{task::JoinSet, time::Instant};

/// Number of clients that poll each invoice.
const LOOKERS: usize = 2;

/// Maximum delay between two lookups by one client.
const LOOK_EVERY_MAX: Duration = Duration::from_millis(700);

/// Maximum number of lookups per client. More would slow down the linearizability check without adding information.
const LOOKS_MAX: usize = 25;

/// Number of final lookups at random replicas, after the invoice has stopped changing.
const LAST_LOOKS: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InvoiceScenario {
    /// The invoice is paid in this number of parts.
    Pay(usize),
    /// A hold invoice is paid in this number of parts. The application supplies the preimage or cancels.
    Hold(usize),
    /// Two payers pay the invoice concurrently.
    PayTwice,
    /// The invoice is cancelled at a random time during the payment.
    CancelInFlight,
    /// The invoice is cancelled and then paid.
    PayCanceled,
}

impl InvoiceScenario {
    fn draw(rng: &mut StdRng) -> Self {
        match rng.random_range(0..10) {
            0..=1 => Self::Pay(1),
            2 => Self::Pay(3),
            3..=4 => Self::Hold(rng.random_range(1..=3)),
            5..=6 => Self::PayTwice,
            7..=8 => Self::CancelInFlight,
            _ => Self::PayCanceled,
        }
    }
}

/// Descriptions of calls that returned a different result when repeated with the same idempotency key.
pub(crate) type IdempotencyViolations = Arc<Mutex<Vec<String>>>;

/// Runs scenarios sequentially until the round is over.
pub(crate) async fn run(clients: ClientContext, payer: Payer, doubles: IdempotencyViolations, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    while !clients.is_over() {
        let case = ScenarioRunner { clients: &clients, payer: &payer, doubles: &doubles };
        case.once(&mut rng).await;
    }
}

struct ScenarioRunner<'a> {
    clients: &'a ClientContext,
    payer: &'a Payer,
    doubles: &'a IdempotencyViolations,
}

impl ScenarioRunner<'_> {
    async fn once(&self, rng: &mut StdRng) {
        let script = InvoiceScenario::draw(rng);
        let Some((invoice, hash)) = self.add(script, rng).await else { return };
        let mut lookers = JoinSet::new();
        for _ in 0..LOOKERS {
            lookers.spawn(look(self.clients.clone(), hash, StdRng::from_rng(rng)));
        }
        self.play(script, &invoice, hash, rng).await;
        lookers.shutdown().await;
        for _ in 0..LAST_LOOKS {
            let client = self.clients.roster.any(rng);
            // A failed lookup adds nothing to the history.
            let _ = self.clients.look(&client, hash).await;
        }
    }

    async fn play(
        &self,
        script: InvoiceScenario,
        invoice: &AddInvoiceResponse,
        hash: PaymentHash,
        rng: &mut StdRng,
    ) {
        // The application may cancel in any scenario, so any payment outcome is acceptable.
        let plan = |label: &str, parts| {
            PaymentPlan::new(label, invoice.payment_request.clone(), parts).expecting(ExpectedOutcome::Any)
        };
        let soon = Duration::from_millis(rng.random_range(0..1_500));
        let mut other = StdRng::from_rng(rng);
        match script {
            InvoiceScenario::Pay(parts) => self.pay(&plan("history", parts)).await,
            InvoiceScenario::Hold(parts) => self.pay(&plan(crate::ledger::check::HOLD_LABEL, parts)).await,
            InvoiceScenario::PayTwice => {
                // Use single-part payments, because parts from two payers could combine into one HTLC set.
                let (one, two) = (plan("history, first of two", 1), plan("history, second of two", 1));
                tokio::join!(self.pay(&one), async {
                    tokio::time::sleep(soon / 8).await;
                    self.pay(&two).await;
                });
            }
            InvoiceScenario::CancelInFlight => {
                let slow = plan("history, cancelled in flight", 3).slowly(soon / 2);
                tokio::join!(self.pay(&slow), async {
                    tokio::time::sleep(soon).await;
                    self.clients.resolve_invoice(hash, InvoiceAction::Cancel, &mut other).await;
                });
            }
            InvoiceScenario::PayCanceled => {
                let certain = self.clients.resolve_invoice(hash, InvoiceAction::Cancel, &mut other).await;
                let expect = if certain { ExpectedOutcome::Fail } else { ExpectedOutcome::Any };
                self.pay(&plan("history, cancelled before", 1).expecting(expect)).await;
            }
        }
    }

    async fn pay(&self, plan: &PaymentPlan) {
        // The invoice may have no usable route hint, in which case nothing is paid.
        let _ = self.payer.pay(plan).await;
    }

    /// Creates an invoice, retrying at random replicas with one idempotency key, then repeats the call to check
    /// idempotency.
    async fn add(
        &self,
        script: InvoiceScenario,
        rng: &mut StdRng,
    ) -> Option<(AddInvoiceResponse, PaymentHash)> {
        let held = matches!(script, InvoiceScenario::Hold(_)).then(|| self.clients.new_hold(rng));
        let request = AddInvoiceRequest {
            amount_msat: rng.random_range(20_000..2_000_000),
            what: Some(What::Description("nemesis".into())),
            idempotency_key: hex::encode(rng.random::<[u8; 16]>()),
            payment_hash: held.map_or_else(Default::default, |hash| hash.0.to_vec().into()),
            ..AddInvoiceRequest::default()
        };
        let since = self.clients.history.moment();
        let deadline = Instant::now() + TRY_FOR;
        let made = loop {
            let result = self.clients.roster.any(rng).add_invoice(request.clone()).await;
            match result {
                Ok(made) => break made,
                Err(_) if Instant::now() >= deadline => return None,
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        };
        let hash = PaymentHash::try_from(made.hash.as_ref()).ok()?;
        if held.is_some_and(|held| held != hash) {
            // An older replica does not support hold invoices and created a regular invoice with its own hash.
            return None;
        }
        self.clients.history.answered(hash, Action::Add, since, Outcome::Done);
        self.clients.known.lock().insert(hash);
        let again = self.clients.roster.any(rng).add_invoice(request).await;
        match (effect(&again), again) {
            (CallEffect::Done, Ok(again)) if again.hash == made.hash => {}
            (CallEffect::Nothing | CallEffect::Unknown, _) => {}
            (_, again) => self.doubles.lock().push(format!("{hash}: the repeated call returned {again:?}")),
        }
        Some((made, hash))
    }
}

/// Polls the invoice at random replicas, up to [`LOOKS_MAX`] times.
async fn look(clients: ClientContext, hash: PaymentHash, mut rng: StdRng) {
    for _ in 0..LOOKS_MAX {
        let client = clients.roster.any(&mut rng);
        // A failed lookup adds nothing to the history.
        let _ = clients.look(&client, hash).await;
        tokio::time::sleep(LOOK_EVERY_MAX.mul_f64(rng.random())).await;
    }
}
