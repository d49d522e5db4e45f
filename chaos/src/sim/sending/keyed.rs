//! A client that repeats keyed calls of `Pay`, and the LNURL server that it pays.
//!
//! The server gives a new invoice for every request, so only the idempotency key can prevent a second payment.

use super::SendingWorkload;
use super::application::{PATIENCE, authorized};
use super::withdrawals::{FIRST_BUDGET_KEY, RETRY_DELAY, draw_behavior};
use crate::check::sending::{Payout, SendCall, Withdrawal};
use crate::lndsim::payee::{ForeignInvoice, RouteResult};
use crate::sim::net::NetEndpoint;
use crate::sim::trace::{self, Trace};
use crate::sim::{coverage::Condition, payments::RECEIVER, random};
use axum::extract::{Path, State};
use axum::{Json, Router, routing::get};
use futures::future::join_all;
use lightning::bitcoin::bech32::{Bech32, Hrp, encode_upper};
use mux_proto::mux::v1::cluster_service_client::ClusterServiceClient;
use mux_proto::mux::v1::sending_service_client::SendingServiceClient;
use mux_proto::mux::v1::{AcceptRestorationRequest, OutgoingPayment, OutgoingPaymentState, PayRequest};
use mux_raft::network::PeerChannel;
use mux_raft::types::PaymentHash;
use muxd_replica::macaroon::Bakery;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use std::fmt::Arguments;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status, service::Routes};

/// The most keys that have no result yet.
const OPEN_MAX: usize = 12;

/// The number of results after which the client repeats a key only once more, at the end of the run.
const RESULTS_MAX: usize = 3;

/// The time that the operator allows for the client's abandoned calls to end.
const DRAIN: Duration = Duration::from_secs(5);

/// What the server and the client have seen of one idempotency key.
#[derive(Debug, Default)]
struct KeyHistory {
    amount_msat: u64,
    budget: usize,
    invoices: Vec<PaymentHash>,
    answers: Vec<KeyAnswer>,
    /// Whether a call has failed or timed out.
    had_error: bool,
    /// Whether a restored cluster has refused the key as unknown.
    is_refused: bool,
}

#[derive(Debug)]
struct KeyAnswer {
    hash: PaymentHash,
    state: OutgoingPaymentState,
    /// The number of earlier restores.
    restores: usize,
}

struct KeyedState {
    rng: StdRng,
    /// A key is its position in this list.
    keys: Vec<KeyHistory>,
    restores: usize,
}

/// The client and the server of keyed payouts. Clones share all state.
#[derive(Clone)]
pub struct KeyedPayouts {
    sending: SendingWorkload,
    state: Arc<Mutex<KeyedState>>,
    replicas: Vec<PeerChannel>,
    trace: Trace,
}

impl KeyedPayouts {
    /// The server's address in the simulated network. The replicas may reach only the webhook receiver's IP address.
    pub const SERVER: SocketAddr = SocketAddr::new(RECEIVER.ip(), 81);

    /// Creates the workload.
    #[must_use]
    pub fn new(sending: SendingWorkload, replicas: Vec<PeerChannel>, trace: Trace) -> Self {
        let state = KeyedState { rng: random::stream(sending.seed, "keys"), keys: Vec::new(), restores: 0 };
        Self { sending, state: Arc::new(Mutex::new(state)), replicas, trace }
    }

    /// Makes payouts until sending is stopped. Then gets a last result for every key, and pays with a new key.
    pub async fn run(self, port: NetEndpoint) {
        let router = Router::new().route("/{key}", get(terms)).route("/{key}/invoice", get(invoice));
        let router: Router = router.with_state(self.clone());
        port.listen(&Self::SERVER.to_string(), Routes::from(router), Arc::new(|_, _| ()));
        self.sending.state.lock().waiting += 1;
        let mut tasks = Vec::new();
        while !self.sending.is_stopped() {
            if self.open_keys() < OPEN_MAX {
                tasks.push(tokio::spawn(self.clone().repeat(self.new_key())));
            }
            self.pause(2_000).await;
        }
        drop(join_all(tasks).await);
        while !self.pay_with_new_key().await {
            sleep(RETRY_DELAY).await;
        }
        self.sending.state.lock().waiting -= 1;
    }

    /// Counts a restore. Call it before the restored cluster starts.
    pub fn note_restore(&self) {
        self.state.lock().restores += 1;
    }

    /// Returns the violations, given all money that left the front nodes.
    #[must_use]
    pub fn check(&self, payouts: &[Payout]) -> Vec<String> {
        let (coverage, mut problems) = (&self.sending.coverage, Vec::new());
        for (key, history) in self.state.lock().keys.iter().enumerate() {
            let paid: Vec<_> =
                payouts.iter().map(|one| one.hash).filter(|hash| history.invoices.contains(hash)).collect();
            if paid.len() > 1 {
                problems.push(format!("key {key} was paid {} times: {paid:?}", paid.len()));
            }
            for answer in history.answers.iter().filter(|one| one.state != OutgoingPaymentState::InFlight) {
                if (answer.state == OutgoingPaymentState::Succeeded) != paid.contains(&answer.hash) {
                    problems.push(format!("key {key} got {answer:?}, but its payouts are {paid:?}"));
                }
            }
            for (earlier, later) in history.answers.iter().zip(history.answers.iter().skip(1)) {
                let (is_restored, is_paid) =
                    (earlier.restores < later.restores, paid.contains(&earlier.hash));
                // A restore can lose a failed payment without a trace, which frees its key.
                let may_differ = is_restored && !is_paid;
                if earlier.hash != later.hash && !may_differ {
                    problems.push(format!("key {key} names two payments: {earlier:?} and {later:?}"));
                }
                coverage.met_if(Condition::KeyRestored, is_restored && is_paid);
            }
            let is_paid = !paid.is_empty();
            coverage.met_if(Condition::KeyRaced, is_paid && history.invoices.len() > 1);
            coverage.met_if(Condition::KeyRetried, is_paid && history.had_error);
            coverage.met_if(Condition::KeyLost, is_paid && history.is_refused);
        }
        problems
    }

    fn open_keys(&self) -> usize {
        self.state.lock().keys.iter().filter(|one| one.answers.is_empty() && !one.is_refused).count()
    }

    fn new_key(&self) -> usize {
        let KeyedState { rng, keys, restores } = &mut *self.state.lock();
        // A budget does not count the payments that a restore has adopted, so it can be overspent afterwards.
        let budget = usize::from(rng.random_bool(0.2) && *restores == 0);
        keys.push(KeyHistory {
            amount_msat: rng.random_range(10_000..500_000),
            budget,
            ..Default::default()
        });
        keys.len() - 1
    }

    /// Repeats a key, often concurrently, until a call that began after sending was stopped has a result.
    async fn repeat(self, key: usize) {
        let mut results = 0;
        loop {
            let (is_last, calls) = (self.sending.is_stopped(), self.draw(|rng| rng.random_range(1..=3_u8)));
            let has_result = join_all((0..calls).map(|_| self.call(key))).await.contains(&true);
            if has_result && is_last {
                return;
            }
            results += usize::from(has_result);
            self.pause(if has_result { 5_000 } else { 2_000 }).await;
            while results >= RESULTS_MAX && !self.sending.is_stopped() {
                sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Returns whether a new key pays. The client has given up all earlier keys, so the operator may accept their loss.
    async fn pay_with_new_key(&self) -> bool {
        let key = self.new_key();
        while !self.call(key).await {
            sleep(RETRY_DELAY).await;
        }
        if self.change(key, |history| history.is_refused) {
            sleep(DRAIN).await;
            self.log(format_args!("the operator accepts the loss of idempotency keys"));
            // The restored state may also be older than the budgets.
            self.sending.grant_budgets(&self.replicas, &mut self.draw(StdRng::from_rng)).await;
            let request = AcceptRestorationRequest { gaps: false, lost_keys: true };
            while ClusterServiceClient::new(self.channel()).accept_restoration(request).await.is_err() {
                sleep(RETRY_DELAY).await;
            }
        }
        self.change(key, |history| {
            history.answers.iter().any(|one| one.state == OutgoingPaymentState::Succeeded)
        })
    }

    /// Calls `Pay` at a random replica, and returns whether the call has a result.
    async fn call(&self, key: usize) -> bool {
        self.pause(150).await;
        let (amount_msat, budget) = self.change(key, |history| (history.amount_msat, history.budget));
        let destination = encode_upper::<Bech32>(Hrp::parse_unchecked("lnurl"), url_of(key).as_bytes())
            .expect("the URL should fit into bech32");
        let idempotency_key = key.to_string();
        let request = PayRequest {
            destination,
            amount_msat,
            idempotency_key,
            timeout_seconds: 3,
            ..Default::default()
        };
        let macaroon = Bakery::new(&self.sending.keys)
            .bake_spending(FIRST_BUDGET_KEY + budget as u64, &self.draw(|rng| rng.random()));
        let patience =
            self.draw(|rng| if rng.random_bool(0.15) { random::time_in(rng, &(10..=800)) } else { PATIENCE });
        let mut client = SendingServiceClient::new(self.channel());
        match timeout(patience, Box::pin(client.pay(authorized(request, &macaroon)))).await {
            Ok(Ok(payment)) => self.note_answer(key, payment.get_ref()),
            Ok(Err(status)) => self.note_error(key, &status),
            Err(_) => self.note_error(key, &Status::cancelled("the client hung up")),
        }
    }

    /// Records an answer, and returns whether the payment has ended.
    fn note_answer(&self, key: usize, payment: &OutgoingPayment) -> bool {
        let hash = PaymentHash::try_from(&*payment.hash).expect("a hash should have 32 bytes");
        let (state, restores) = (payment.state(), self.state.lock().restores);
        self.log(format_args!("key {key}: {hash} is {state:?} {}", payment.failure));
        self.change(key, |history| history.answers.push(KeyAnswer { hash, state, restores }));
        state != OutgoingPaymentState::InFlight
    }

    /// Records an error, and returns whether a restored cluster has refused the key as unknown.
    fn note_error(&self, key: usize, status: &Status) -> bool {
        let is_refused = status.code() == Code::FailedPrecondition
            && status.message().contains("--lost-keys")
            && self.state.lock().restores > 0;
        self.log(format_args!("key {key}: {:?}, refused as unknown: {is_refused}", status.code()));
        self.change(key, |history| {
            history.had_error = true;
            history.is_refused |= is_refused;
        });
        is_refused
    }

    fn change<T>(&self, key: usize, change: impl FnOnce(&mut KeyHistory) -> T) -> T {
        change(&mut self.state.lock().keys[key])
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

    async fn pause(&self, max_ms: u64) {
        sleep(self.draw(|rng| random::time_in(rng, &(0..=max_ms)))).await;
    }
}

fn url_of(key: usize) -> String {
    format!("http://{}/{key}", KeyedPayouts::SERVER)
}

async fn terms(Path(key): Path<usize>) -> Json<Value> {
    let callback = format!("{}/invoice", url_of(key));
    Json(json!({ "tag": "payRequest", "minSendable": 1, "maxSendable": 1_000_000, "callback": callback }))
}

/// Issues a new invoice, and adds it to the history, so that the checks of amounts, fees and budgets cover it.
async fn invoice(State(keyed): State<KeyedPayouts>, Path(key): Path<usize>) -> Json<Value> {
    let (amount_msat, budget) = keyed.change(key, |history| (history.amount_msat, history.budget));
    let mut issued =
        ForeignInvoice::new(keyed.draw(|rng| rng.random()), amount_msat, keyed.sending.now_ms() / 1_000);
    if !keyed.sending.is_stopped() {
        issued.behavior = keyed.draw(|rng| draw_behavior(rng, RouteResult::Succeed));
    }
    let hash = issued.hash();
    keyed.log(format_args!("key {key}: {hash} is issued"));
    keyed.change(key, |history| history.invoices.push(hash));
    let history = &mut keyed.sending.state.lock().history;
    history.withdrawals.insert(hash, Withdrawal { amount_msat, budget });
    history.calls.push(SendCall { hash, fee_limit_msat: u64::MAX, handled_ms: None });
    Json(json!({ "pr": issued.encode() }))
}
