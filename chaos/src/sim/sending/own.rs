//! Applications that pay the cluster's own invoices, while outside payers and cancellations race with them.

use super::SendingWorkload;
use super::application::authorized;
use super::withdrawals::{BUDGET_ADMIN_KEY, RETRY_DELAY};
use crate::check::sending::ReportedStatus;
use crate::cluster::ReplicaClient;
use crate::ledger::{ExpectedOutcome, Ledger};
use crate::payer::{Payer, PaymentPlan, RetryPolicy};
use crate::sim::trace::{self, Trace};
use crate::sim::{coverage::Condition, lnd::LndHost, random};
use mux_proto::mux::v1::add_invoice_request::What;
use mux_proto::mux::v1::application_service_client::ApplicationServiceClient;
use mux_proto::mux::v1::cluster_service_client::ClusterServiceClient;
use mux_proto::mux::v1::invoice_service_client::InvoiceServiceClient;
use mux_proto::mux::v1::sending_service_client::SendingServiceClient;
use mux_proto::mux::v1::{
    AddApplicationRequest, AddInvoiceRequest, ConfirmBackupRequest, GetSendingStatusRequest, InvoiceState,
    ReconcilePaymentsRequest, ResolvePaymentRequest, Settings, resolve_payment_request,
};
use mux_raft::machine::restore::{MAY_LACK_INTERNAL, RestoreGap};
use mux_raft::network::PeerChannel;
use mux_raft::types::{PaymentHash, PaymentSecret, Preimage};
use muxd_replica::macaroon::{Bakery, Macaroon};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use std::collections::BTreeMap;
use std::fmt::Arguments;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Each of two unequal parts is above the dust limit.
pub(super) const AMOUNT_MSAT: u64 = 6_000_000;

const RUNNING_MAX: usize = 24;

/// The parties of an order start within this many milliseconds, which is about the time of an internal payment.
const RACE_MS: u64 = 250;

/// An invoice, and what its payee has done and seen.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnOrder {
    /// The payment requests of the application and of the outside payer. They differ if a hold invoice has taken the hash of
    /// a stateless one.
    pub(super) requests: [String; 2],
    /// The preimage of a hold invoice.
    preimage: Option<Preimage>,
    /// Whether the payee cancels the invoice at some time.
    pub(super) cancels: bool,
    /// Whether the payee has seen its hold invoice as ACCEPTED.
    pub(super) was_accepted: bool,
    /// Whether a cancellation has succeeded since the last restore.
    pub(super) is_canceled: bool,
    /// Whether a later restore has reported that internal payments may be missing.
    pub(super) is_in_gap: bool,
}

#[derive(Debug)]
pub(super) struct OwnState {
    rng: StdRng,
    pub(super) orders: BTreeMap<PaymentHash, OwnOrder>,
    /// The application that takes the hashes of stateless invoices. Only disaster runs have it, because in others the
    /// checks could not tell a displaced hold invoice from one that has reached its deadline.
    pub(super) squatter: Option<Macaroon>,
    /// The times of the restores that may lack internal payments.
    pub(super) gap_ends_ms: Vec<u64>,
    is_enabled: bool,
    /// The number of orders that are running, and of their outside payers.
    running: usize,
    paying_outside: usize,
}

/// The payers and payees of the cluster's own invoices. Clones share all state.
#[derive(Clone)]
pub struct OwnPayments {
    pub(super) sending: SendingWorkload,
    pub(super) state: Arc<Mutex<OwnState>>,
    replicas: Vec<PeerChannel>,
    outside: Payer,
    trace: Trace,
}

impl OwnPayments {
    /// How often the driver starts an order.
    pub const INTERVAL: Duration = Duration::from_millis(500);

    /// Creates the workload. Its outside payers use these nodes.
    #[must_use]
    pub fn new(sending: SendingWorkload, replicas: Vec<PeerChannel>, lnds: &[LndHost], trace: Trace) -> Self {
        let (mut rng, clock) = (random::stream(sending.seed, "own payments"), sending.clone());
        let ledger = Arc::new(Ledger::by_clock(Arc::new(move || clock.now_ms())));
        let once = RetryPolicy {
            attempts_per_part: 1,
            give_up_after: Duration::from_secs(3_600),
            ..RetryPolicy::default()
        };
        let outside = Payer::new(lnds.iter().map(LndHost::peer).collect(), ledger, once, rng.random());
        let state = OwnState {
            rng,
            orders: BTreeMap::new(),
            squatter: None,
            gap_ends_ms: Vec::new(),
            is_enabled: false,
            running: 0,
            paying_outside: 0,
        };
        Self { sending, state: Arc::new(Mutex::new(state)), replicas, outside, trace }
    }

    /// Returns a clone that calls only the first `members` replicas.
    #[must_use]
    pub fn at_first(&self, members: usize) -> Self {
        Self { replicas: self.replicas[..members].to_vec(), ..self.clone() }
    }

    /// Returns whether an outside payer is waiting for its result.
    #[must_use]
    pub fn is_paying_outside(&self) -> bool {
        self.state.lock().paying_outside > 0
    }

    /// Returns the hash and the amount of every order.
    #[must_use]
    pub fn amounts(&self) -> BTreeMap<PaymentHash, u64> {
        self.state.lock().orders.keys().map(|hash| (*hash, AMOUNT_MSAT)).collect()
    }

    /// Turns the setting on, as soon as the feature level allows it.
    pub async fn enable(self) {
        // With a retention period, the call does not write the other settings, which another client changes.
        let settings =
            Settings { internal_payments: Some(true), keep_finished_ms: Some(0), ..Settings::default() };
        while self.replica().update_settings(settings).await.is_err() {
            sleep(RETRY_DELAY).await;
        }
        self.state.lock().is_enabled = true;
    }

    /// Prepares a disaster run while it has no faults: grants the budgets, and adds the squatter.
    pub async fn prepare(self) -> Result<(), String> {
        self.sending.grant_budgets(&self.replicas, &mut self.draw(StdRng::from_rng)).await;
        let request = AddApplicationRequest { name: "squatter".into(), ..Default::default() };
        let added = ApplicationServiceClient::new(self.channel()).add_application(request).await;
        let macaroon = added.map_err(|status| status.to_string())?.into_inner().macaroon;
        self.state.lock().squatter = Macaroon::parse(&macaroon).ok();
        self.enable().await;
        Ok(())
    }

    /// Reports a backup of this log time. While every copy of the Raft log has a later hole, internal payments must wait.
    pub async fn confirm_backup(self, cluster_id: [u8; 32], log_time_ms: u64) {
        let request = ConfirmBackupRequest { log_time_ms, cluster_id: cluster_id.to_vec().into() };
        drop(ClusterServiceClient::new(self.channel()).confirm_backup(request).await);
    }

    /// Issues an invoice, and returns once all its parties have their results.
    pub async fn order(self) {
        let is_ready = |state: &OwnState| state.is_enabled && state.running < RUNNING_MAX;
        if !is_ready(&self.state.lock()) || self.sending.is_stopped() {
            return;
        }
        let Some((hash, order)) = Box::pin(self.issue()).await.filter(|_| !self.sending.is_stopped()) else {
            return;
        };
        let (is_hold, is_shared) = (order.preimage.is_some(), order.requests[0] != order.requests[1]);
        self.log(format_args!(
            "{hash} is issued: hold {is_hold}, shared {is_shared}, cancels {}",
            order.cancels
        ));
        self.state.lock().orders.insert(hash, order);
        Box::pin(self.race(hash, self.draw(|rng| rng.random_bool(0.6)))).await;
    }

    /// Does what the operator must after a restore, waits for all results, and pays every invoice again in both ways.
    pub async fn pay_all_again(self) {
        let admin = Bakery::new(&self.sending.keys)
            .bake_budget_admin(BUDGET_ADMIN_KEY, &self.draw(|rng| rng.random()));
        let request = || authorized(ReconcilePaymentsRequest { former_replicas_stopped: true }, &admin);
        while let Err(status) = SendingServiceClient::new(self.channel()).reconcile_payments(request()).await
        {
            self.log(format_args!("the reconciliation fails: {status}"));
            sleep(RETRY_DELAY).await;
        }
        while self.sending.state.lock().waiting > 0 {
            self.fail_unsent(&admin).await;
            sleep(RETRY_DELAY).await;
        }
        self.sending.stop();
        self.log(format_args!("all own invoices are paid again"));
        futures::future::join_all(self.amounts().into_keys().map(|hash| self.race(hash, true))).await;
    }

    /// A restore leaves an attempt in doubt if its request never reached LND, which could also have deleted its record.
    async fn fail_unsent(&self, admin: &Macaroon) {
        let mut client = SendingServiceClient::new(self.channel());
        let status = client.get_sending_status(authorized(GetSendingStatusRequest {}, admin)).await;
        let in_doubt = status.map(|status| status.into_inner().in_doubt).unwrap_or_default();
        for payment in in_doubt.into_iter().filter(|payment| payment.doubt.contains("was deleted")) {
            self.log(format_args!("the operator fails the payment with index {}", payment.index));
            let outcome = Some(resolve_payment_request::Outcome::Failed(true));
            let request = ResolvePaymentRequest { hash: payment.hash, outcome, fee_msat: 0 };
            drop(client.resolve_payment(authorized(request, admin)).await);
        }
    }

    async fn issue(&self) -> Option<(PaymentHash, OwnOrder)> {
        let request = |stateless, held: Option<&Preimage>| {
            let payment_hash = held.map(|one| one.payment_hash().0.to_vec().into()).unwrap_or_default();
            let (amount_msat, what) = (AMOUNT_MSAT, Some(What::Description("own".into())));
            AddInvoiceRequest { amount_msat, what, stateless, payment_hash, ..Default::default() }
        };
        let (kind, cancels) = self.draw(|rng| (rng.random_range(0..4), rng.random_bool(0.3)));
        let preimage = (kind == 0).then(|| Preimage(self.draw(|rng| rng.random())));
        let added = self.replica().add_invoice(request(kind >= 2, preimage.as_ref())).await.ok()?;
        let hash = PaymentHash::try_from(&*added.hash).ok()?;
        let requests = [added.payment_request.clone(), added.payment_request];
        let mut order = OwnOrder { requests, preimage, cancels, ..OwnOrder::default() };
        let squatter = self.state.lock().squatter.clone();
        if let Some(squatter) = squatter.filter(|_| kind == 3) {
            // This payee knows the preimage, as a swap service does after it has paid out.
            let secret = PaymentSecret((*added.payment_secret).try_into().ok()?);
            (order.preimage, order.cancels) = (self.sending.keys.secrets().preimage(&hash, &secret), false);
            let request = authorized(request(false, order.preimage.as_ref()), &squatter);
            let added = InvoiceServiceClient::new(self.channel()).add_invoice(request).await.ok()?;
            order.requests[self.draw(|rng| rng.random_range(0..2))] = added.into_inner().payment_request;
        }
        Some((hash, order))
    }

    async fn race(&self, hash: PaymentHash, has_outside_payer: bool) {
        let order = self.change(hash, |order| order.clone());
        let [own_request, outside_request] = &order.requests;
        // A hold invoice with a shared hash needs the time to be seen as ACCEPTED.
        let race_ms = if own_request == outside_request { RACE_MS } else { 4 * RACE_MS };
        let inside = async {
            let (rng, invoice) = (&mut self.draw(StdRng::from_rng), (hash, AMOUNT_MSAT, own_request.clone()));
            let mut application = self.sending.application(invoice, 0, &self.replicas, rng);
            application.is_own = true;
            self.pause(race_ms).await;
            Box::pin(application.withdraw()).await;
            self.log(format_args!("{hash}: the application has its result"));
        };
        let outside = async {
            if has_outside_payer {
                self.state.lock().paying_outside += 1;
                self.pause(race_ms).await;
                let (parts, gap) =
                    self.draw(|rng| (rng.random_range(1..=2), random::time_in(rng, &(0..=RACE_MS))));
                let plan = PaymentPlan::new("own", outside_request, parts).expecting(ExpectedOutcome::Any);
                drop(Box::pin(self.outside.pay(&plan.slowly(gap))).await);
                self.log(format_args!("{hash}: the outside payer has its result"));
                self.state.lock().paying_outside -= 1;
            }
        };
        let cancel = async {
            if order.cancels && self.draw(|rng| rng.random_bool(0.8)) {
                self.pause(race_ms).await;
                self.cancel(hash, own_request).await;
            }
        };
        self.state.lock().running += 1;
        self.sending.state.lock().waiting += 1;
        tokio::select! {
            biased;
            _ = futures::future::join3(inside, outside, cancel) => {}
            never = Box::pin(self.resolve_hold(hash, &order)) => never,
        }
        self.sending.state.lock().waiting -= 1;
        self.state.lock().running -= 1;
    }

    /// Waits until a hold invoice is ACCEPTED, and then keeps settling or canceling it, because a restore can undo that.
    async fn resolve_hold(&self, hash: PaymentHash, order: &OwnOrder) -> ! {
        let Some(preimage) = &order.preimage else { std::future::pending::<!>().await };
        while !self.change(hash, |order| order.was_accepted) {
            self.pause(2 * RACE_MS).await;
            let found = self.replica().invoice(hash).await.ok().flatten();
            let is_accepted =
                found.is_some_and(|one| one.state() == InvoiceState::Accepted && !one.stateless);
            self.change(hash, |order| order.was_accepted |= is_accepted);
        }
        loop {
            self.pause(4_000).await;
            if order.cancels {
                self.cancel(hash, "").await;
            } else {
                drop(self.replica().settle_with(preimage).await);
            }
        }
    }

    async fn cancel(&self, hash: PaymentHash, payment_request: &str) {
        let is_canceled = self.replica().cancel(hash, payment_request).await.is_ok();
        self.change(hash, |order| order.is_canceled |= is_canceled);
    }

    /// Forgets what a restore may undo: without a gap, that is only a cancellation, and the index of an unpaid payment.
    pub fn note_restore(&self, gaps: &[RestoreGap]) {
        let end_ms = gaps.iter().find(|gap| gap.cause == MAY_LACK_INTERNAL).map(|gap| gap.to_ms);
        let has_gap = end_ms.is_some();
        self.state.lock().gap_ends_ms.extend(end_ms);
        for order in self.state.lock().orders.values_mut() {
            (order.is_canceled, order.is_in_gap) = (false, order.is_in_gap || has_gap);
        }
        for report in &mut self.sending.state.lock().history.reports {
            let is_paid = matches!(report.answer, ReportedStatus::Succeeded(..));
            self.sending.coverage.met_if(Condition::InternalRestored, is_paid && !has_gap);
            report.index *= u64::from(is_paid);
        }
    }

    fn change<T>(&self, hash: PaymentHash, change: impl FnOnce(&mut OwnOrder) -> T) -> T {
        change(self.state.lock().orders.entry(hash).or_default())
    }

    fn log(&self, text: Arguments<'_>) {
        self.trace.event(self.sending.state.lock().now, trace::WORLD, text);
    }

    fn draw<T>(&self, draw: impl FnOnce(&mut StdRng) -> T) -> T {
        draw(&mut self.state.lock().rng)
    }

    fn channel(&self) -> PeerChannel {
        self.replicas[self.draw(|rng| rng.random_range(0..self.replicas.len()))].clone()
    }

    fn replica(&self) -> ReplicaClient {
        ReplicaClient::over(self.channel())
    }

    async fn pause(&self, max_ms: u64) {
        sleep(self.draw(|rng| random::time_in(rng, &(0..=max_ms)))).await;
    }
}
