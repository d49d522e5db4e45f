//! An application that issues all kinds of invoices, and the payers who pay them, often more than once.

use super::{TIMEOUT, subscriber};
use crate::check::disaster::{DisasterHistory, IssuedInvoice};
use crate::cluster::ReplicaClient;
use crate::ledger::{ExpectedOutcome, Ledger, PaymentOutcome, PaymentRecord};
use crate::payer::{Payer, PaymentPlan, RetryPolicy};
use crate::sim::coverage::{Condition, Coverage};
use crate::sim::host::{Host, HostClock};
use crate::sim::lnd::LndHost;
use crate::sim::payments::BlindedIssuer;
use crate::sim::random;
use crate::sim::trace::{Trace, TraceColumn};
use mux_proto::mux::v1::{AddInvoiceRequest, InvoiceState, Settings, add_invoice_request::What};
use mux_raft::archive::FoundInvoice;
use mux_raft::clock::Clock as _;
use mux_raft::types::{PaymentHash, Preimage, ReplicaId};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use rand::RngExt as _;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Arguments;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The smallest of three unequal parts is above the dust limit.
const AMOUNT_MSAT: Range<u64> = 6_000_000..8_000_000;

const MPP_TIMEOUT_MS: u64 = 5_000;

/// The expiry of the invoices that may expire between a backup and its restore.
const SHORT_EXPIRY_SECS: u64 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OrderKind {
    Stored,
    Stateless,
    Blinded,
    /// The application supplies the preimage when it creates the invoice.
    OwnPreimage,
    /// The application pays out at ACCEPTED, and settles later.
    Hold,
    CanceledHold,
}

#[derive(Clone)]
struct Order {
    kind: OrderKind,
    hash: PaymentHash,
    preimage: Preimage,
    plan: PaymentPlan,
}

struct MerchantState {
    rng: StdRng,
    history: DisasterHistory,
    orders: Vec<Order>,
    in_flight: BTreeSet<PaymentHash>,
    paid: BTreeSet<PaymentHash>,
    /// How many of the first replicas belong to the cluster.
    members: usize,
    is_closed: bool,
}

/// The application and its payers. Clones share all state.
#[derive(Clone)]
pub(super) struct MerchantWorkload {
    state: Arc<Mutex<MerchantState>>,
    replicas: Arc<[ReplicaClient]>,
    payer: Payer,
    blinded: BlindedIssuer,
    clock: HostClock,
    column: TraceColumn,
    trace: Trace,
    coverage: Coverage,
}

impl MerchantWorkload {
    pub(super) fn new(
        host: &Host,
        replicas: Arc<[ReplicaClient]>,
        lnds: &[LndHost],
        blinded: BlindedIssuer,
        trace: Trace,
        coverage: Coverage,
        seed: u64,
    ) -> Self {
        let clock = host.clock().expect("the host should be running").clone();
        let ledger_clock = clock.clone();
        let ledger = Arc::new(Ledger::by_clock(Arc::new(move || ledger_clock.wall_ms())));
        let retries = RetryPolicy {
            attempts_per_part: 3,
            retry_for: Duration::from_secs(10),
            give_up_after: Duration::from_secs(3_600),
            ..RetryPolicy::default()
        };
        let payer = Payer::new(lnds.iter().map(LndHost::peer).collect(), ledger, retries, seed);
        let state = MerchantState {
            rng: random::stream(seed, "shop"),
            history: DisasterHistory::default(),
            orders: Vec::new(),
            in_flight: BTreeSet::new(),
            paid: BTreeSet::new(),
            members: replicas.len(),
            is_closed: false,
        };
        Self {
            state: Arc::new(Mutex::new(state)),
            replicas,
            payer,
            blinded,
            clock,
            column: host.id().0,
            trace,
            coverage,
        }
    }

    pub(super) fn history(&self) -> MappedMutexGuard<'_, DisasterHistory> {
        MutexGuard::map(self.state.lock(), |state| &mut state.history)
    }

    pub(super) fn ledger(&self) -> &Ledger {
        self.payer.ledger()
    }

    pub(super) fn in_flight(&self) -> usize {
        self.state.lock().in_flight.len()
    }

    pub(super) fn is_paid_out(&self, hash: &[u8]) -> bool {
        self.history().invoices.iter().any(|(known, invoice)| invoice.is_paid_out && known.0 == hash)
    }

    /// Checks the failures and the offer details of blinded payments, and returns the violations.
    pub(super) fn check_blinded(&self, books: &BTreeMap<PaymentHash, FoundInvoice>) -> Vec<String> {
        let MerchantState { history, paid, .. } = &*self.state.lock();
        for hash in self.blinded.hashes().iter().filter(|hash| paid.contains(*hash)) {
            let is_earlier = history.invoices.get(hash).is_some_and(|one| one.restores < history.restores);
            self.coverage.met_if(Condition::BlindedRestored, is_earlier && books.contains_key(hash));
        }
        let lost = books.values().filter_map(|found| self.blinded.check(&found.invoice));
        self.ledger().snapshot().iter().filter_map(PaymentRecord::revealing_failure).chain(lost).collect()
    }

    pub(super) fn note_restore(&self) {
        let mut state = self.state.lock();
        state.members = 1;
        state.history.restores += 1;
    }

    /// Adds these replicas to the restored cluster, and uses each once it is a member.
    pub(super) async fn add_members(self, joining: Vec<(ReplicaId, String)>) {
        let restores = self.history().restores;
        for (id, address) in joining {
            let mut is_added = false;
            while !is_added {
                is_added = self.replica().add_member(id, &address, TIMEOUT).await.is_ok();
                self.pause(400).await;
                if self.history().restores != restores {
                    return;
                }
            }
            self.state.lock().members += 1;
            self.coverage.met(Condition::RestoredClusterGrew);
        }
    }

    /// Stops or resumes new orders.
    pub(super) fn set_closed(&self, is_closed: bool) {
        self.state.lock().is_closed = is_closed;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Returns the client of a random member.
    pub(super) fn replica(&self) -> ReplicaClient {
        let members = self.state.lock().members;
        self.replicas[self.draw(|rng| rng.random_range(0..members))].clone()
    }

    fn draw<T>(&self, draw: impl FnOnce(&mut StdRng) -> T) -> T {
        draw(&mut self.state.lock().rng)
    }

    /// Sleeps for a random time.
    pub(super) async fn pause(&self, max_ms: u64) {
        tokio::time::sleep(self.draw(|rng| random::time_in(rng, &(1..=max_ms)))).await;
    }

    pub(super) fn log(&self, text: Arguments<'_>) {
        self.trace.event(self.clock.now(), self.column, text);
    }

    /// Configures the cluster, and starts the subscribers and the orders.
    pub(super) async fn open(self) {
        let settings = Settings {
            mpp_timeout_ms: Some(MPP_TIMEOUT_MS),
            lnd_settled_at_decision: Some(self.draw(|rng| rng.random_bool(0.25))),
            ..Settings::default()
        };
        while self.replica().update_settings(settings).await.is_err() {
            self.pause(400).await;
        }
        // A subscriber can only resume after an index above 0, so it does not receive the first payment.
        self.clone().sell_one().await;
        self.history().invoices.clear();
        self.pause(1_000).await;
        subscriber::start_all(&self);
        tokio::spawn(async move {
            loop {
                if !self.is_closed() {
                    tokio::spawn(self.clone().serve_customer());
                }
                self.pause(900).await;
            }
        });
    }

    /// Returns once a new invoice has been paid.
    pub(super) async fn sell_one(self) {
        loop {
            if let Some(order) = self.issue(OrderKind::Stateless).await
                && self.pay(&order, 1).await
            {
                return;
            }
            self.pause(2_000).await;
        }
    }

    pub(super) async fn pay_all_again(self) {
        let orders = self.state.lock().orders.clone();
        futures::future::join_all(orders.iter().map(|order| self.pay(order, 1))).await;
    }

    async fn serve_customer(self) {
        use OrderKind::{Blinded, CanceledHold, Hold, OwnPreimage, Stateless, Stored};
        let order = match self.draw(|rng| rng.random_range(0..15)) {
            0..3 => self.issue(Stored).await,
            3..6 => self.issue(Stateless).await,
            6..9 => self.issue(Hold).await,
            9 => self.issue(CanceledHold).await,
            10 => self.issue(OwnPreimage).await,
            11..13 => self.issue(Blinded).await,
            _ => {
                let MerchantState { orders, rng, .. } = &mut *self.state.lock();
                Some(orders[rng.random_range(0..orders.len())].clone())
            }
        };
        let Some(order) = order else { return };
        self.pause(3_000).await;
        if !self.is_closed() {
            self.pay(&order, self.draw(|rng| rng.random_range(1..=3))).await;
        }
    }

    async fn issue(&self, kind: OrderKind) -> Option<Order> {
        if kind == OrderKind::Blinded && !Box::pin(BlindedIssuer::is_supported(self.replica())).await {
            return None;
        }
        let (preimage, amount_msat) =
            self.draw(|rng| (Preimage(rng.random()), rng.random_range(AMOUNT_MSAT)));
        let mut request = AddInvoiceRequest {
            amount_msat,
            what: Some(What::Description("simulated".into())),
            expiry_secs: if self.draw(|rng| rng.random_bool(0.2)) { SHORT_EXPIRY_SECS } else { 0 },
            ..AddInvoiceRequest::default()
        };
        match kind {
            OrderKind::Stored => {}
            OrderKind::Stateless | OrderKind::Blinded => request.stateless = true,
            OrderKind::OwnPreimage => request.preimage = preimage.0.to_vec().into(),
            OrderKind::Hold | OrderKind::CanceledHold => {
                request.payment_hash = preimage.payment_hash().0.to_vec().into()
            }
        }
        let added = self.replica().add_invoice(request).await.ok()?;
        let (hash, plan) = if kind == OrderKind::Blinded {
            self.draw(|rng| self.blinded.issue(&added.payment_request, rng))?
        } else {
            (PaymentHash::try_from(&*added.hash).ok()?, PaymentPlan::new("order", &added.payment_request, 1))
        };
        self.log(format_args!("{hash} is issued: {kind:?}, expires at {}", added.expires_at_ms));
        let order = Order { kind, hash, preimage, plan };
        let MerchantState { history, orders, .. } = &mut *self.state.lock();
        history.note_number("add_index", added.add_index, &hash);
        history
            .invoices
            .insert(hash, IssuedInvoice { amount_msat, restores: history.restores, is_paid_out: false });
        orders.push(order.clone());
        Some(order)
    }

    /// Pays an invoice, and returns whether the payment settled. Two payers never overlap, because their parts could
    /// form one set that exceeds the amount.
    async fn pay(&self, order: &Order, parts: usize) -> bool {
        let hash = order.hash;
        if !self.state.lock().in_flight.insert(hash) {
            return false;
        }
        let restores = self.history().restores;
        let plan = PaymentPlan { parts, ..order.plan.clone() }.expecting(ExpectedOutcome::Any);
        let plan = plan.slowly(self.draw(|rng| random::time_in(rng, &(0..=400))));
        let paid = tokio::select! {
            biased;
            paid = Box::pin(self.payer.pay(&plan)) => paid,
            never = Box::pin(self.resolve_hold(order)) => never,
        };
        let ends = paid.map(|id| self.ledger().payment(id).ends).unwrap_or_default();
        self.log(format_args!("{hash}: the payment in {parts} parts ends with {ends:?}"));
        let is_settled = ends == [PaymentOutcome::Settled];
        let MerchantState { history, in_flight, paid, .. } = &mut *self.state.lock();
        in_flight.remove(&hash);
        if let Some(invoice) = history.invoices.get_mut(&hash) {
            let is_repeat = paid.contains(&hash) && invoice.restores < restores;
            self.coverage.met_if(
                Condition::RepeatRefused,
                is_repeat && matches!(ends[..], [PaymentOutcome::Failed(_)]),
            );
            if is_settled {
                invoice.restores = restores;
                paid.insert(hash);
            }
        }
        is_settled
    }

    /// Waits until a hold invoice is accepted, and then settles or cancels it, again after each restore.
    async fn resolve_hold(&self, order: &Order) -> ! {
        if !matches!(order.kind, OrderKind::Hold | OrderKind::CanceledHold) {
            std::future::pending::<!>().await;
        }
        let (hash, settles) = (order.hash, order.kind == OrderKind::Hold);
        loop {
            self.pause(1_000).await;
            if matches!(self.replica().invoice(hash).await, Ok(Some(one)) if one.state() == InvoiceState::Accepted)
            {
                break;
            }
        }
        self.log(format_args!("{hash} is seen as ACCEPTED"));
        self.history().invoices.entry(hash).and_modify(|invoice| invoice.is_paid_out = settles);
        let (accepted_in, mut resolved_in) = (self.history().restores, None);
        self.pause(8_000).await;
        loop {
            let restores = self.history().restores;
            if resolved_in != Some(restores) {
                let result = if settles {
                    self.replica().settle_with(&order.preimage).await.map(drop)
                } else {
                    self.replica().cancel(hash, "").await
                };
                self.log(format_args!(
                    "{hash} is resolved: {:?}",
                    result.as_ref().map_err(ToString::to_string)
                ));
                self.coverage.met_if(
                    Condition::HoldSettledAfterRestore,
                    settles && result.is_ok() && restores > accepted_in,
                );
                resolved_in = result.ok().map(|()| restores);
            }
            self.pause(3_000).await;
        }
    }
}
