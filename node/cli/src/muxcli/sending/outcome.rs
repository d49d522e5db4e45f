//! Sends one payment and learns its outcome. After an error, the payment is tracked and never sent again.

use crate::muxcli::connect::Client;
use crate::muxcli::failure::{self, Failure};
use crate::muxcli::output;
use mux_proto::lnrpc::Payment;
use mux_proto::lnrpc::payment::PaymentStatus;
use mux_proto::routerrpc::{SendPaymentRequest, TrackPaymentRequest};
use mux_raft::types::PaymentHash;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Code, Status, Streaming};

/// The time to wait for the outcome after the cluster has stopped trying routes.
const OUTCOME_MARGIN: Duration = Duration::from_secs(15);

/// A replica starts a payment within 3 seconds of the call or never. Until this long after a failed call, a missing
/// record therefore proves nothing.
const START_WITHIN: Duration = Duration::from_secs(7);

/// Pause before the payment is tracked at the next replica.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

pub(super) fn already_paid(hash: &PaymentHash) -> Failure {
    Failure::Refused(format!("the invoice is already paid: see `muxcli payment show {hash}`"))
}

pub(super) fn earlier_in_flight(hash: &PaymentHash) -> Failure {
    unknown("an earlier payment of this invoice is still in flight", hash)
}

fn unknown(why: &str, hash: &PaymentHash) -> Failure {
    Failure::Unknown(format!(
        "{why}; the payment may still succeed: check it with `muxcli payment show {hash}`"
    ))
}

/// Sends the request, and returns the payment once it has succeeded or failed. `earlier_index` identifies a failed
/// payment of the same hash, so that its record is not taken for this one's.
pub(super) async fn send_once(
    client: &mut Client,
    request: SendPaymentRequest,
    hash: PaymentHash,
    earlier_index: u64,
) -> Result<Payment, Failure> {
    let routing = Duration::from_secs(request.timeout_seconds.unsigned_abs().into());
    let deadline = Instant::now() + routing + OUTCOME_MARGIN;
    let mut tracker = Tracker { hash, earlier_index, is_started: false, last_error: None };
    match timeout_at(deadline, tracker.send(client, request)).await {
        Ok(outcome) => outcome,
        Err(_) if tracker.is_started && tracker.last_error.is_none() => {
            Err(unknown("the payment is still in flight", &hash))
        }
        Err(_) => Err(unknown(tracker.last_error.as_deref().unwrap_or("the replica did not respond"), &hash)),
    }
}

struct Tracker {
    hash: PaymentHash,
    earlier_index: u64,
    /// Whether a replica has reported the payment as in flight.
    is_started: bool,
    /// The error of the latest call, until a replica reports the payment again.
    last_error: Option<String>,
}

impl Tracker {
    async fn send(&mut self, client: &mut Client, request: SendPaymentRequest) -> Result<Payment, Failure> {
        let status = match client.router().send_payment_v2(client.stream(request)).await {
            Ok(updates) => match self.final_update(updates.into_inner()).await {
                Ok(payment) => return Ok(payment),
                Err(status) => status,
            },
            Err(status) => match self.refusal(&status) {
                Some(failure) => return Err(failure),
                None => status,
            },
        };
        let why = self.record_error(client, &status);
        output::note(&format!("muxcli: {why}; tracking the payment without sending it again"));
        let proof_from = Instant::now() + START_WITHIN;
        loop {
            sleep(RETRY_PAUSE).await;
            // If no replica is reachable, the next call reports the error.
            let _ = client.reconnect().await;
            let is_late_enough = Instant::now() >= proof_from;
            match self.track(client).await {
                Ok(Some(payment)) => return Ok(payment),
                Ok(None) if is_late_enough && !self.is_started => {
                    return Err(Failure::Unavailable(format!("the payment was not started: {why}")));
                }
                Ok(None) => {}
                Err(status) => drop(self.record_error(client, &status)),
            }
        }
    }

    /// Returns the failure if the replica itself rejected the request.
    fn refusal(&self, status: &Status) -> Option<Failure> {
        match status.code() {
            Code::AlreadyExists if status.message() == "invoice is already paid" => {
                Some(already_paid(&self.hash))
            }
            Code::AlreadyExists => Some(earlier_in_flight(&self.hash)),
            Code::Internal | Code::DataLoss => None,
            // A load balancer can return UNAVAILABLE after it has forwarded the request, so that is no rejection.
            _ => Some(Failure::of_write(status.clone()))
                .filter(|failure| matches!(failure, Failure::Refused(_))),
        }
    }

    /// Returns the payment's final state, or `None` if the cluster has no record of this payment.
    async fn track(&mut self, client: &Client) -> Result<Option<Payment>, Status> {
        let request =
            TrackPaymentRequest { payment_hash: self.hash.0.to_vec().into(), no_inflight_updates: false };
        let payment = match client.router().track_payment_v2(client.stream(request)).await {
            Ok(updates) => self.final_update(updates.into_inner()).await?,
            Err(status) if status.code() == Code::NotFound => return Ok(None),
            Err(status) => return Err(status),
        };
        let is_earlier =
            payment.status() == PaymentStatus::Failed && payment.payment_index <= self.earlier_index;
        Ok((!is_earlier).then_some(payment))
    }

    async fn final_update(&mut self, mut updates: Streaming<Payment>) -> Result<Payment, Status> {
        while let Some(payment) = updates.message().await? {
            if matches!(payment.status(), PaymentStatus::Succeeded | PaymentStatus::Failed) {
                return Ok(payment);
            }
            (self.is_started, self.last_error) = (true, None);
        }
        Err(Status::unavailable("the replica closed the stream"))
    }

    fn record_error(&mut self, client: &Client, status: &Status) -> String {
        self.last_error.insert(format!("{}: {}", client.address(), failure::text(status))).clone()
    }
}
