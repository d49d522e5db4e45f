use super::SendingWorkload;
use super::api::CALL_HEADER;
use crate::check::sending::{PaymentReport, ReportedStatus, SendCall};
use crate::sim::coverage::Condition;
use crate::sim::random;
use mux_proto::lnrpc::{Payment, payment::PaymentStatus};
use mux_proto::routerrpc::router_client::RouterClient;
use mux_proto::routerrpc::{SendPaymentRequest, TrackPaymentRequest};
use mux_raft::network::PeerChannel;
use mux_raft::types::{PaymentHash, Preimage};
use muxd_replica::macaroon::{METADATA_KEY, Macaroon};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::{Code, Request, Response, Status, Streaming};

/// The number of times that a user tries one withdrawal.
const TRIES_MAX: usize = 3;

/// The values of `timeout_seconds`. Most are short, because the wait for a cutoff includes the timeout.
const TIMEOUTS_S: [i32; 8] = [1, 2, 3, 3, 3, 5, 10, 0];

/// The time for which an application usually waits for a call's result.
pub(super) const PATIENCE: Duration = Duration::from_secs(20);

/// An application that pays one invoice. Each of its calls goes to a random replica.
pub(super) struct Application {
    pub(super) workload: SendingWorkload,
    pub(super) replicas: Vec<PeerChannel>,
    pub(super) macaroon: Macaroon,
    pub(super) hash: PaymentHash,
    pub(super) payment_request: String,
    /// Whether the invoice is the cluster's own.
    pub(super) is_own: bool,
    pub(super) rng: StdRng,
}

type Updates = Result<Response<Streaming<Payment>>, Status>;

impl Application {
    /// Pays the invoice. After a refund, the user sometimes tries again.
    pub(super) async fn withdraw(mut self) {
        for _ in 0..TRIES_MAX {
            // A fee limit of 0 fails at every node, and leaves FAILED records there for the next try to find.
            let fee_limit_msat =
                if self.rng.random_bool(0.3) { 0 } else { self.rng.random_range(2_000..5_000) };
            let is_refunded =
                matches!(self.pay(fee_limit_msat).await, ReportedStatus::Failed | ReportedStatus::NotFound);
            if !is_refunded || self.workload.is_stopped() || self.rng.random_bool(0.25) {
                break;
            }
            self.pause(2_000).await;
        }
        // A last call checks the result at another replica.
        self.track().await;
    }

    /// Sends the payment, and tracks it until a replica reports a final state.
    pub(super) async fn pay(&mut self, fee_limit_msat: u64) -> ReportedStatus {
        let mut answer = self.send(fee_limit_msat).await;
        if answer.is_none() && self.rng.random_bool(0.2) {
            // Some applications repeat the call, and rely on ALREADY_EXISTS.
            answer = self.send(fee_limit_msat).await;
        }
        loop {
            if let Some(answer) = answer {
                return answer;
            }
            answer = self.track().await;
            let coverage = &self.workload.coverage;
            coverage.met_if(Condition::SendTracked, matches!(answer, Some(ReportedStatus::Succeeded(..))));
            coverage.met_if(Condition::SendNotFound, answer == Some(ReportedStatus::NotFound));
            if answer.is_none() {
                self.pause(1_000).await;
            }
        }
    }

    async fn send(&mut self, fee_limit_msat: u64) -> Option<ReportedStatus> {
        let call = {
            let calls = &mut self.workload.state.lock().history.calls;
            calls.push(SendCall { hash: self.hash, fee_limit_msat, handled_ms: None });
            calls.len() - 1
        };
        let message = SendPaymentRequest {
            payment_request: self.payment_request.clone(),
            fee_limit_msat: i64::try_from(fee_limit_msat).unwrap_or(i64::MAX),
            timeout_seconds: TIMEOUTS_S.choose(&mut self.rng).copied().unwrap_or(0),
            no_inflight_updates: self.rng.random_bool(0.3),
            allow_self_payment: self.is_own,
            cancelable: call % 3 == 0,
            ..SendPaymentRequest::default()
        };
        let mut request = authorized(message, &self.macaroon);
        request.metadata_mut().insert(CALL_HEADER, call.into());
        let is_impatient = self.rng.random_bool(0.15);
        let patience = if is_impatient { random::time_in(&mut self.rng, &(10..=400)) } else { PATIENCE };
        let (mut client, hangs_up) = (self.any_replica(), self.rng.random_bool(0.3));
        let updates = Box::pin(client.send_payment_v2(request));
        timeout(patience, self.follow(Some(call), updates, hangs_up)).await.ok()?
    }

    async fn track(&mut self) -> Option<ReportedStatus> {
        let message =
            TrackPaymentRequest { payment_hash: self.hash.0.to_vec().into(), no_inflight_updates: false };
        let mut client = self.any_replica();
        let updates = Box::pin(client.track_payment_v2(authorized(message, &self.macaroon)));
        timeout(PATIENCE, self.follow(None, updates, false)).await.ok()?
    }

    /// Records a call's answers and returns the final one. With `hangs_up`, ends the call at its first answer.
    async fn follow(
        &self,
        call: Option<usize>,
        updates: impl Future<Output = Updates>,
        hangs_up: bool,
    ) -> Option<ReportedStatus> {
        let began_ms = self.workload.now_ms();
        let record = |index, answer: ReportedStatus| {
            let mut state = self.workload.state.lock();
            let time_ms = began_ms..=state.now_ms;
            state.history.reports.push(PaymentReport {
                hash: self.hash,
                call,
                time_ms,
                index,
                answer: answer.clone(),
            });
            answer
        };
        let mut updates = match updates.await {
            Ok(updates) => updates.into_inner(),
            Err(status) => return answer_in(&status).map(|answer| record(0, answer)),
        };
        loop {
            let payment = updates.message().await.ok()??;
            match record(payment.payment_index, answer_of(&payment)) {
                ReportedStatus::InFlight if hangs_up => return None,
                ReportedStatus::InFlight => {}
                answer => return Some(answer),
            }
        }
    }

    fn any_replica(&mut self) -> RouterClient<PeerChannel> {
        RouterClient::new(self.replicas[self.rng.random_range(0..self.replicas.len())].clone())
    }

    async fn pause(&mut self, max_ms: u64) {
        sleep(random::time_in(&mut self.rng, &(0..=max_ms))).await;
    }
}

pub(super) fn authorized<T>(message: T, macaroon: &Macaroon) -> Request<T> {
    let value =
        hex::encode(macaroon.to_bytes()).parse().expect("hexadecimal digits should be a valid header");
    let mut request = Request::new(message);
    request.metadata_mut().insert(METADATA_KEY, value);
    request
}

fn answer_of(payment: &Payment) -> ReportedStatus {
    match payment.status() {
        PaymentStatus::Succeeded => {
            let preimage =
                hex::decode(&payment.payment_preimage).ok().and_then(|bytes| bytes.try_into().ok());
            ReportedStatus::Succeeded(preimage.map(Preimage), payment.fee_msat.unsigned_abs())
        }
        PaymentStatus::Failed => ReportedStatus::Failed,
        PaymentStatus::InFlight | PaymentStatus::Initiated | PaymentStatus::Unknown => {
            ReportedStatus::InFlight
        }
    }
}

/// Returns what an error says about the payment. Most errors say nothing.
fn answer_in(status: &Status) -> Option<ReportedStatus> {
    match (status.code(), status.message()) {
        (Code::NotFound, _) => Some(ReportedStatus::NotFound),
        (Code::AlreadyExists, "invoice is already paid") => Some(ReportedStatus::AlreadyPaid),
        _ => None,
    }
}
