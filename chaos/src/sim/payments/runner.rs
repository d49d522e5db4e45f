use super::kind::PaymentKind;
use super::{BlindedIssuer, InFlightGuard, PaymentWorkload};
use crate::check::invoice::{Action, Outcome};
use crate::ledger::check::HOLD_LABEL;
use crate::ledger::{ExpectedOutcome, PaymentOutcome};
use crate::nemesis::clients::{ClientContext, InvoiceAction};
use crate::payer::{Payer, PaymentDefect, PaymentPlan};
use crate::sim::lnd;
use mux_proto::mux::v1::{AddInvoiceRequest, AddInvoiceResponse, InvoiceState, add_invoice_request::What};
use mux_raft::types::PaymentHash;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

const AMOUNT_MSAT: Range<u64> = 20_000..2_000_000;

/// The amounts at which each of four equal parts is above the dust limit.
const DUST_FREE_AMOUNT_MSAT: Range<u64> = 1_600_000..2_000_000;

/// The probability that an invoice has no amount, for the payment kinds that allow this.
const OPEN: f64 = 0.1;

/// How long an application keeps trying to create an invoice.
const TRY_FOR: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(150);

/// The expiry of an invoice that is meant to expire, in seconds.
const SHORT_S: u64 = 2;

/// The number of lookups of an invoice with a recorded history, and the base interval between them.
const LOOKS: usize = 6;
const LOOK_EVERY: Duration = Duration::from_millis(900);

/// The time limit for log time to pass an invoice's expiry.
const EXPIRES_WITHIN: Duration = Duration::from_secs(30);

/// Runs simulated payments. Clones share all state.
#[derive(Clone)]
pub(super) struct PaymentRunner {
    pub(super) payments: PaymentWorkload,
    pub(super) clients: ClientContext,
    pub(super) payer: Payer,
    pub(super) blinded: BlindedIssuer,
}

impl PaymentRunner {
    /// Starts one payment in a new task.
    pub(super) fn begin(&self, rng: &mut StdRng) {
        let kind = PaymentKind::draw(&self.payments.shared.plan.mix, rng);
        self.begin_payment(kind, false, rng);
    }

    /// Starts a payment of this kind in a new task. With `is_flooded`, another peer sends junk parts for its invoice.
    pub(super) fn begin_payment(&self, kind: PaymentKind, is_flooded: bool, rng: &mut StdRng) {
        let (this, rng) = (self.clone(), StdRng::from_rng(rng));
        let in_flight = InFlightGuard::begin(&self.payments);
        tokio::spawn(async move {
            Box::pin(this.play(kind, is_flooded, rng)).await;
            drop(in_flight);
        });
    }

    async fn play(&self, kind: PaymentKind, is_flooded: bool, mut rng: StdRng) {
        let rng = &mut rng;
        if kind == PaymentKind::Forward {
            let peer = rng.random_range(0..self.payer.peers().len());
            self.payer.pay_foreign(peer, lnd::FORWARD_CHANNEL, rng.random_range(AMOUNT_MSAT)).await;
            return;
        }
        let avoids_dust = self.payments.shared.plan.avoids_dust;
        let amount = rng.random_range(if avoids_dust { DUST_FREE_AMOUNT_MSAT } else { AMOUNT_MSAT });
        let expiry_secs = if kind == PaymentKind::Expired { SHORT_S } else { 0 };
        let stateless = matches!(kind, PaymentKind::Stateless(_) | PaymentKind::Blinded(_));
        // For an invoice without an amount, the payer chooses the amount.
        let open = matches!(kind, PaymentKind::Pay(_) | PaymentKind::Stateless(_)) && rng.random_bool(OPEN);
        // The payment hash or preimage, if the application chooses it.
        let (payment_hash, preimage) = match kind {
            PaymentKind::Held(_) => (self.clients.new_hold(rng).0.to_vec().into(), Default::default()),
            PaymentKind::Given(_) => (Default::default(), rng.random::<[u8; 32]>().to_vec().into()),
            _ => Default::default(),
        };
        let request = AddInvoiceRequest {
            amount_msat: if open { 0 } else { amount },
            what: Some(What::Description("simulated".into())),
            expiry_secs,
            stateless,
            idempotency_key: if stateless { String::new() } else { hex::encode(rng.random::<[u8; 16]>()) },
            payment_hash,
            preimage,
            ..AddInvoiceRequest::default()
        };
        let Some((invoice, hash)) = self.add(request, kind.has_history(), rng).await else { return };
        let watching = kind.has_history().then(|| {
            let (clients, rng) = (self.clients.clone(), StdRng::from_rng(rng));
            tokio::spawn(look(clients, hash, rng))
        });
        let dealing = matches!(kind, PaymentKind::Held(_)).then(|| {
            let (clients, rng) = (self.clients.clone(), StdRng::from_rng(rng));
            AbortOnDropHandle::new(tokio::spawn(resolve_held(clients, hash, rng)))
        });
        if is_flooded {
            self.flood_invoice(&invoice.payment_request, amount, rng).await;
        }
        self.pay_as(kind, &invoice, hash, amount, open, rng).await;
        drop(dealing);
        if let Some(watching) = watching {
            // The panic hook reports a panic in the lookup task.
            let _ = watching.await;
        }
    }

    async fn pay_as(
        &self,
        kind: PaymentKind,
        invoice: &AddInvoiceResponse,
        hash: PaymentHash,
        amount: u64,
        open: bool,
        rng: &mut StdRng,
    ) {
        let plan = |label: &str, parts| PaymentPlan::new(label, invoice.payment_request.clone(), parts);
        let soon = Duration::from_millis(rng.random_range(0..1_500));
        match kind {
            PaymentKind::Pay(parts) => {
                let label = if open { "any amount" } else { "stored" };
                self.pay(&plan(label, parts).of(amount).slowly(soon / 8)).await;
            }
            PaymentKind::TwoPhase(parts) => {
                self.pay(&plan("two-phase", parts).expecting(ExpectedOutcome::Any)).await
            }
            PaymentKind::Stateless(parts) => self.pay(&plan("stateless", parts).of(amount).stateless()).await,
            PaymentKind::Blinded(parts) => Box::pin(self.pay_blinded(invoice, parts, rng)).await,
            PaymentKind::Overpaid => {
                let more = amount + rng.random_range(1..amount);
                self.pay(&plan("overpaid", 1 + usize::from(more.is_multiple_of(2))).of(more)).await;
            }
            PaymentKind::Twice => {
                // Each payer sends one part, because parts from two payers could combine into one HTLC set.
                let either = |label| plan(label, 1).expecting(ExpectedOutcome::Any);
                let (one, other) = (either("first of two"), either("second of two"));
                tokio::join!(self.pay(&one), async {
                    tokio::time::sleep(soon / 8).await;
                    self.pay(&other).await;
                });
            }
            PaymentKind::Again => self.pay_twice(plan("paid once", 1), "paid again").await,
            PaymentKind::Probe(deviation) => {
                let parts = if deviation == PaymentDefect::Incomplete { 3 } else { 1 };
                let mut bad = plan("probe", parts).deviating(deviation);
                if deviation == PaymentDefect::Incomplete {
                    // A block deadline or an LND node may fail the HTLCs before the MPP timeout does.
                    bad.expect = Some(ExpectedOutcome::Fail);
                }
                if deviation == PaymentDefect::TooSoon && self.payments.shared.plan.blocks_jump {
                    bad.expect = Some(ExpectedOutcome::Any);
                }
                if deviation == PaymentDefect::Canceled
                    && !self.clients.resolve_invoice(hash, InvoiceAction::Cancel, rng).await
                {
                    bad.expect = Some(ExpectedOutcome::Any);
                }
                self.pay(&bad).await;
            }
            PaymentKind::Expired => {
                let certain = self.wait_for_log_time(invoice.expires_at_ms, rng).await;
                let mut late = plan("expired", 1).deviating(PaymentDefect::Expired);
                late.expect = (!certain).then_some(ExpectedOutcome::Any);
                self.pay(&late).await;
            }
            PaymentKind::Canceled => {
                let slow = plan("cancelled in flight", 3).slowly(soon / 2).expecting(ExpectedOutcome::Any);
                let mut other = StdRng::from_rng(rng);
                tokio::join!(self.pay(&slow), async {
                    tokio::time::sleep(soon).await;
                    self.clients.resolve_invoice(hash, InvoiceAction::Cancel, &mut other).await;
                });
            }
            PaymentKind::Held(parts) => {
                self.pay(&plan(HOLD_LABEL, parts).expecting(ExpectedOutcome::Any)).await
            }
            PaymentKind::Given(parts) => self.pay(&plan("given", parts)).await,
            PaymentKind::Forward => {}
        }
    }

    /// Pays an invoice, and then pays it again in one part under another label.
    async fn pay_twice(&self, plan: PaymentPlan, label: &str) {
        let Ok(first) = self.payer.pay(&plan).await else { return };
        let paid = self.payer.ledger().payment(first).ends == [PaymentOutcome::Settled];
        // If the first payment did not settle, the second one may.
        let expect = (!paid).then_some(ExpectedOutcome::Any);
        let again = PaymentPlan { label: label.into(), parts: 1, expect, ..plan };
        self.pay(&again.deviating(PaymentDefect::AlreadyPaid)).await;
    }

    async fn pay_blinded(&self, stateless: &AddInvoiceResponse, parts: usize, rng: &mut StdRng) {
        use PaymentDefect::{Incomplete, TooLittle, Underfunded, UnknownHash, WrongSecret};
        if !BlindedIssuer::is_supported(self.clients.roster.any(rng)).await {
            return;
        }
        let Some((_, plan)) = self.blinded.issue(&stateless.payment_request, rng) else { return };
        // A blinded failure has no block height, which would excuse a payment that ran out of blocks.
        let expect = self.payments.shared.plan.blocks_jump.then_some(ExpectedOutcome::Any);
        match rng.random_range(0..16_usize) {
            defect @ 0..5 => {
                let deviation = [UnknownHash, WrongSecret, TooLittle, Underfunded, Incomplete][defect];
                let parts = if deviation == Incomplete { 3 } else { 1 };
                self.pay(&PaymentPlan { deviation, parts, ..plan }).await;
            }
            5..7 => self.pay_twice(PaymentPlan { expect, ..plan }, "blinded").await,
            _ => self.pay(&PaymentPlan { expect, parts, ..plan }).await,
        }
    }

    async fn pay(&self, plan: &PaymentPlan) {
        // The invoice may have no usable route hint, in which case nothing is paid.
        let _ = self.payer.pay(plan).await;
    }

    /// Creates an invoice, retrying at random replicas with the same idempotency key.
    async fn add(
        &self,
        request: AddInvoiceRequest,
        has_history: bool,
        rng: &mut StdRng,
    ) -> Option<(AddInvoiceResponse, PaymentHash)> {
        let since = self.clients.history.moment();
        let deadline = Instant::now() + TRY_FOR;
        let made = loop {
            match self.clients.roster.any(rng).add_invoice(request.clone()).await {
                Ok(made) => break made,
                Err(_) if Instant::now() >= deadline => return None,
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        };
        let hash = PaymentHash::try_from(made.hash.as_ref()).ok()?;
        if has_history {
            self.clients.history.answered(hash, Action::Add, since, Outcome::Done);
            self.clients.known.lock().insert(hash);
            if rng.random_bool(0.3)
                && let Ok(again) = self.clients.roster.any(rng).add_invoice(request).await
                && again.hash != made.hash
            {
                let text = format!(
                    "invoice {hash}: a retry with the same idempotency key returned a different invoice"
                );
                self.payments.shared.problems.lock().push(text);
            }
        }
        Some((made, hash))
    }

    /// Waits until the cluster's log time has passed `log_time_ms`. Returns false if that could not be confirmed in
    /// time.
    async fn wait_for_log_time(&self, log_time_ms: u64, rng: &mut StdRng) -> bool {
        let deadline = Instant::now() + EXPIRES_WITHIN;
        while Instant::now() < deadline {
            if let Ok(status) = self.clients.roster.any(rng).status().await
                && status.log_time_ms > log_time_ms
            {
                return true;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        false
    }
}

/// Acts as a hold invoice's application: settles or cancels the invoice whenever it is accepted.
async fn resolve_held(clients: ClientContext, hash: PaymentHash, mut rng: StdRng) {
    loop {
        tokio::time::sleep(LOOK_EVERY.mul_f64(rng.random_range(0.1..1.0))).await;
        let client = clients.roster.any(&mut rng);
        if let Ok(Some(InvoiceState::Accepted)) = clients.look(&client, hash).await {
            let resolution = if rng.random_bool(0.2) { InvoiceAction::Cancel } else { InvoiceAction::Settle };
            clients.resolve_invoice(hash, resolution, &mut rng).await;
        }
    }
}

/// Looks an invoice up repeatedly at random replicas.
async fn look(clients: ClientContext, hash: PaymentHash, mut rng: StdRng) {
    for _ in 0..LOOKS {
        let client = clients.roster.any(&mut rng);
        // A failed lookup adds nothing to the history.
        let _ = clients.look(&client, hash).await;
        tokio::time::sleep(LOOK_EVERY.mul_f64(rng.random_range(0.2..2.0))).await;
    }
}
