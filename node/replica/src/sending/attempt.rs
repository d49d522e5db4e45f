//! Sends and tracks one attempt, commits its end, and continues with the next attempt.

use super::choice::{Choice, choose};
use super::core::{self, PaymentRecord, RequestDelivery, Verdict};
use super::draining::SendPermit;
use super::nodes::{NodeRecord, PayingNodeError, describe};
use super::queue::TriedGrants;
use super::quotes::Destination;
use super::records::{self, failure};
use super::slots::Grant;
use super::timers::{CALL_TIMEOUT, POLL_INTERVAL, RETRY_PAUSE, SENDER_FIRST, SURVEY_LIMIT};
use super::{Sender, blinded_hops};
use crate::macaroon::expiry_caveat;
use crate::payout_causes::failure_with;
use mux_proto::lnrpc::Payment;
use mux_proto::lnrpc::payment::PaymentStatus;
use mux_raft::invariants::{self, precondition};
use mux_raft::machine::State;
use mux_raft::machine::sending::{
    AttemptRequest, AttemptTag, Cause, Failure, FailureReason, Outcome, OutgoingPayment, SendingCommand,
};
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::{Msat, NodePubkey, PaymentHash, Scope};
use muxd_common::input::amount::format_amount;
use muxd_common::input::foreign_invoice::ForeignInvoice;
use muxd_front_node::{HOLDS_CALL, PaymentClient, is_refusal};
use std::sync::OnceLock;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Streaming;

/// The poll interval grows with each this many payments in flight, because those that wait for HTLC slots have no record.
const POLLS_PER_INTERVAL: usize = 100;

/// The state of one attempt on this replica.
struct AttemptTracker<'a> {
    sender: &'a Sender,
    hash: PaymentHash,
    request: AttemptRequest,
    fate: RequestDelivery,
    /// Cancelled once the caller has canceled the payment.
    canceled: CancellationToken,
    /// The grants with which this process has found no route at the node.
    tried: &'a mut Vec<Grant>,
    /// The grant of the request that this process has sent, unless it was final.
    restriction: Option<Grant>,
    /// What the payee received, according to the record that proved the success.
    sent_msat: &'a OnceLock<Msat>,
}

impl Sender {
    /// Follows a payment from this attempt on, until it ends or another replica starts the next attempt. `permit` says
    /// that this process has just proposed the attempt and has not sent its request.
    pub(super) async fn drive(
        &self,
        hash: PaymentHash,
        mut request: AttemptRequest,
        mut permit: Option<SendPermit>,
    ) {
        let mut tried = TriedGrants::new();
        let counted = permit
            .as_ref()
            .and_then(|_| self.read(|state| Some(state.sending.payment_in_flight(&hash)?.root_key)));
        loop {
            let closed = self.watches.lock().track(hash, request.tag);
            let (mut fate, tried) = (RequestDelivery::Pending, tried.entry(request.node).or_default());
            if request.only_tracks() && !request.waits() {
                // Nothing is sent, and only the node's record can end the attempt, so that no other node pays.
                (fate, permit) = (RequestDelivery::Refused(Cause::OtherClient.failure()), None);
            }
            let (sent_msat, canceled) = (&OnceLock::new(), self.watches.lock().canceled(request.tag));
            let tracker = AttemptTracker {
                sender: self,
                hash,
                request,
                fate,
                canceled,
                tried,
                restriction: None,
                sent_msat,
            };
            let Some(outcome) = closed.run_until_cancelled(Box::pin(tracker.run(permit))).await else {
                return;
            };
            if let (Outcome::Succeeded(_), Some(root_key)) = (&outcome, counted) {
                self.quota(Scope::Cluster, Some(root_key)).note_success();
            }
            // A replica that is shutting down leaves the next attempt to the others, if LND shows them the failure.
            permit = match &outcome {
                Outcome::Failed(failure)
                    if failure.reason == FailureReason::Refused
                        || matches!(failure.cause(), Cause::TooSlow | Cause::Disabled) =>
                {
                    Some(self.permits.force())
                }
                _ => self.permits.take(),
            };
            if permit.is_none() && matches!(outcome, Outcome::Failed(_)) {
                return;
            }
            let sent_msat = sent_msat.get().copied();
            let Some(next) = self.advance(&hash, request.tag, outcome, sent_msat).await else { return };
            request = next;
        }
    }

    /// Ends an attempt, and returns the next one if this process has committed it.
    async fn advance(
        &self,
        hash: &PaymentHash,
        tag: AttemptTag,
        outcome: Outcome,
        sent_msat: Option<Msat>,
    ) -> Option<AttemptRequest> {
        let closed = self.watches.lock().track(*hash, tag);
        let next = closed.run_until_cancelled(Box::pin(self.plan_next(hash, tag, &outcome))).await?;
        self.end_attempt(hash, tag, outcome, sent_msat, next).await;
        next.filter(|next| self.open_payment(hash, next.tag).is_some())
    }

    /// Returns a payment if its open attempt has this tag.
    pub(super) fn open_payment(&self, hash: &PaymentHash, tag: AttemptTag) -> Option<OutgoingPayment> {
        self.read(|state| {
            let payment = state.sending.payment_in_flight(hash)?;
            // Each step of a payment begins here.
            if invariants::are_enabled() {
                core::check_invariants(payment);
            }
            (payment.open_attempt()?.request.tag == tag).then(|| payment.clone())
        })
    }

    pub(super) async fn plan_next(
        &self,
        hash: &PaymentHash,
        tag: AttemptTag,
        outcome: &Outcome,
    ) -> Option<AttemptRequest> {
        let Outcome::Failed(failure) = outcome else { return None };
        let mut payment = self.open_payment(hash, tag)?;
        let (left_ms, started) =
            (payment.retry_until_ms.saturating_sub(self.read(State::time_ms)), Instant::now());
        let destination = Destination::of_payment(&payment)?;
        let is_path_failure = failure.reason == FailureReason::Error && !destination.paths.is_empty();
        if !is_path_failure && !core::is_retryable(&payment, failure.reason) {
            return None;
        }
        payment.attempts.last_mut()?.failure = Some(failure.clone());
        let survey = self.survey(hash, &destination, &payment.attempts).await;
        match choose(&survey.candidates, &destination.paths, &payment.attempts)? {
            Choice::Track(node) => Some(AttemptRequest::tracking(node, self.new_tag())),
            Choice::Send(node) => {
                let left_ms = left_ms
                    .checked_sub(started.elapsed().as_millis().try_into().ok()?)
                    .filter(|ms| *ms > 0)?;
                Some(core::plan(node, self.new_tag(), self.now_ms(), left_ms))
            }
        }
    }

    /// Proposes the end of an attempt until the applied state shows that it has ended.
    pub(super) async fn end_attempt(
        &self,
        hash: &PaymentHash,
        tag: AttemptTag,
        outcome: Outcome,
        sent_msat: Option<Msat>,
        next: Option<AttemptRequest>,
    ) {
        let failure = match &outcome {
            Outcome::Failed(failure) => Some(failure.detail.clone()),
            Outcome::Succeeded(_) => None,
        };
        let command = SendingCommand::EndAttempt { hash: *hash, tag, outcome, next };
        while self.open_payment(hash, tag).is_some() {
            // The feature level may have risen since the last try.
            let end = self.end_command(command.clone(), sent_msat);
            if failure.is_some() && self.read(State::needs_payment_reconciliation) {
                sleep(POLL_INTERVAL).await;
            } else if self.propose(end, Instant::now() + CALL_TIMEOUT).await.is_err() {
                sleep(RETRY_PAUSE).await;
            } else if let Some(why) = &failure {
                tracing::info!(payment_hash = %hash, "an attempt of an outgoing payment failed: {why}");
            }
        }
    }

    pub(super) async fn client(&self, node: &NodePubkey) -> Result<PaymentClient, PayingNodeError> {
        self.nodes().ok_or(PayingNodeError::SendingOff)?.client(node).await
    }
}

/// Returns whether LND's own clock has reached `time_ms`: it then refuses a macaroon that expires at that time.
pub(super) async fn has_clock_reached(client: &PaymentClient, time_ms: u64) -> bool {
    let Some(caveat) = expiry_caveat(time_ms) else { return false };
    let answer = timeout(CALL_TIMEOUT, client.with_caveat(&caveat).track(&PaymentHash([0; 32]))).await;
    let expired = format!("caveat \"{caveat}\" not satisfied: macaroon has expired");
    matches!(answer, Ok(Err(status)) if status.message().contains(&expired))
}

impl AttemptTracker<'_> {
    /// Returns the attempt's outcome as soon as it is proven.
    async fn run(mut self, permit: Option<SendPermit>) -> Outcome {
        let is_sender = permit.is_some();
        if self.request.waits() {
            return self.sender.wait_for_node(&self.hash, self.request.tag, is_sender).await;
        }
        let outcome = self.prove(permit).await;
        let lacks_route = matches!(&outcome, Outcome::Failed(failure)
            if matches!(failure.reason, FailureReason::NoRoute | FailureReason::InsufficientBalance));
        if lacks_route && let Some(grant) = self.restriction {
            self.tried.push(grant);
            return Outcome::Failed(Cause::Restricted.failure());
        }
        if lacks_route && !is_sender {
            sleep(SENDER_FIRST).await;
        }
        let is_vague = matches!(&outcome, Outcome::Failed(failure) if failure.cause() == Cause::NoRoute);
        is_vague
            .then(|| self.sender.read(|state| self.name_fee_limit(state)))
            .flatten()
            .map_or(outcome, Outcome::Failed)
    }

    fn name_fee_limit(&self, state: &State) -> Option<Failure> {
        let payment = state.sending.payment_in_flight(&self.hash)?;
        let budget_msat = state.sending.budgets().get(&payment.root_key)?.limits.fee_max(payment.amount_msat);
        let cause = if payment.fee_limit_msat < budget_msat { Cause::CallerFee } else { Cause::BudgetFee };
        Some(failure_with(cause, &format!(" of {}", format_amount(payment.fee_limit_msat.0))))
    }

    async fn prove(&mut self, permit: Option<SendPermit>) -> Outcome {
        if let Some(permit) = permit
            && let Some(outcome) = self.send(permit).await
        {
            return outcome;
        }
        loop {
            match self.track().await {
                Ok(Verdict::Ended(outcome)) => return outcome,
                Ok(Verdict::NeedsCutoff) if planted(Mutant::SendRepeats) => {
                    self.request.expires_at_ms = self.sender.now_ms() + 10_000;
                    if let Some(outcome) = self.send(self.sender.permits.force()).await {
                        return outcome;
                    }
                }
                Ok(Verdict::NeedsCutoff) if self.is_cut_off().await => {
                    // Only a record that is read after this proof counts.
                    self.fate = RequestDelivery::CutOff;
                    continue;
                }
                Ok(Verdict::NeedsCutoff) => {
                    self.doubt("the request has not reached LND, and LND's clock has not passed its expiry")
                }
                Ok(Verdict::Unclear(why)) => self.doubt(why),
                Ok(Verdict::Confirmed) => self.doubt("the connection to the front node broke"),
                Err(why) => self.doubt(&why.to_string()),
            }
            let intervals =
                self.sender.read(|state| state.sending.payments_in_flight().len()) / POLLS_PER_INTERVAL;
            sleep(POLL_INTERVAL * u32::try_from(intervals).unwrap_or(1).max(1)).await;
        }
    }

    /// Sends the request, and returns the outcome if the call itself proves it. The permit is kept for as long as the
    /// payment depends on this process.
    async fn send(&mut self, permit: SendPermit) -> Option<Outcome> {
        precondition!(self.fate == RequestDelivery::Pending, "a refused or cut-off request is never sent");
        let payment = self.sender.open_payment(&self.hash, self.request.tag)?;
        let refused = |why: &str| failure(FailureReason::Refused, why);
        let prepare = async {
            let message = records::send_request(&payment, &self.request)
                .map_err(|error| refused(&error.to_string()))?;
            let caveat = expiry_caveat(self.request.expires_at_ms)
                .ok_or_else(|| refused("the clock is out of range"))?;
            let index = *self.sender.consensus.state().watch_awaited().borrow();
            let client = self.sender.client(&self.request.node).await;
            let client = client.map_err(|error| match error {
                PayingNodeError::Unreachable => Cause::Unreachable.failure(),
                other => refused(&other.to_string()),
            });
            let client = client?.after_entry(index);
            if !self.sender.nodes().is_some_and(|nodes| nodes.effective().may_pay(&self.request.node)) {
                return Err(refused("sending through the front node was turned off"));
            }
            let client = if planted(Mutant::SendNeverExpires) { client } else { client.with_caveat(&caveat) };
            Ok::<_, Failure>((client, message))
        };
        let (client, mut message) = match prepare.await {
            Ok(prepared) => prepared,
            Err(refusal) => return Some(Outcome::Failed(refusal)),
        };
        let is_safe = Box::pin(self.has_safe_paths(&message.payment_request)).await;
        match is_safe {
            Ok(true) => {}
            Ok(false) => return self.end_refused(refused(blinded_hops::UNSAFE)).await,
            Err(cause) => return Some(Outcome::Failed(cause.failure())),
        }
        let turn = self.sender.wait_for_slots(&payment, &self.request, &mut message, self.tried);
        let turn = self.canceled.run_until_cancelled(Box::pin(turn)).await;
        match turn.unwrap_or_else(|| Err(refused("the payment was canceled before its request was sent"))) {
            Ok(restriction) => self.restriction = restriction,
            Err(why) => return self.end_refused(why).await,
        }
        let (deadline, sent_at) = (core::deadline(&self.request), Instant::now());
        match timeout(deadline, client.try_send(message, deadline)).await.ok()? {
            Ok(None) => return Some(Outcome::Failed(Cause::Unreachable.failure())),
            Ok(Some(response)) => {
                let _permit = (!response.metadata().contains_key(HOLDS_CALL)).then_some(permit);
                match self.follow(Verdict::NeedsCutoff, response.into_inner()).await {
                    Verdict::Ended(outcome) => return Some(outcome),
                    _ => self.doubt("the connection to the front node broke"),
                }
            }
            Err(status) if is_refusal(&status) => {
                let why = match records::refusal(&status) {
                    // The macaroon may have expired meanwhile, so the node gets another attempt.
                    why if sent_at.elapsed() > SURVEY_LIMIT
                        && why.cause() == Cause::Other(FailureReason::Refused) =>
                    {
                        failure_with(Cause::TooSlow, &format!(": {}", status.message()))
                    }
                    why => why,
                };
                return self.end_refused(why).await;
            }
            Err(status) => self.doubt(&describe(&status)),
        }
        None
    }

    async fn has_safe_paths(&self, payment_request: &str) -> Result<bool, Cause> {
        let paths = match ForeignInvoice::stored(payment_request) {
            Ok(invoice) if !invoice.blinded_paths.is_empty() => invoice.blinded_paths,
            _ => return Ok(true),
        };
        let client = self.sender.nodes().and_then(|nodes| nodes.link_client(&self.request.node));
        let client = &client.ok_or(Cause::Unreachable)?;
        blinded_hops::are_safe(&paths, move |key| async move { client.node_info(&key, false).await }).await
    }

    /// Returns the outcome after a refusal, of which only this process knows. Another client may have paid the hash.
    async fn end_refused(&mut self, why: Failure) -> Option<Outcome> {
        self.fate = RequestDelivery::Refused(why);
        match timeout(CALL_TIMEOUT, self.track()).await {
            Ok(Ok(Verdict::Ended(outcome))) => Some(outcome),
            _ => None,
        }
    }

    /// Reads LND's record and its updates, and returns the last verdict.
    async fn track(&self) -> Result<Verdict, PayingNodeError> {
        match self.read_record(None).await? {
            None => Ok(self.judge(None)),
            Some((record, updates)) => Ok(self.follow(self.judge(Some(record)), updates).await),
        }
    }

    /// With `ends_call`, a proxy also ends the call that it holds for that attempt.
    async fn read_record(&self, ends_call: Option<AttemptTag>) -> NodeRecord {
        let client = self.sender.client(&self.request.node).await?;
        let found = timeout(CALL_TIMEOUT, client.track_and_end_call(&self.hash, ends_call)).await;
        Ok(found.map_err(|_| PayingNodeError::Silent)??)
    }

    /// Judges each update until the attempt or the stream ends. After a cancel, it also ends the attempt's call.
    async fn follow(&self, mut verdict: Verdict, mut updates: Streaming<Payment>) -> Verdict {
        let (tag, mut has_ended_call) = (self.request.tag, false);
        while !matches!(verdict, Verdict::Ended(_)) {
            // LND's SQL store leaves a payment in flight if its call ends before its first HTLC.
            let may_end_call = !has_ended_call
                && verdict == Verdict::Confirmed
                && self.sender.watches.lock().has_record(tag);
            let record = tokio::select! {
                biased;
                () = self.canceled.cancelled(), if may_end_call => {
                    // Without a proxy, dropping the sender's stream ends the call.
                    drop(updates);
                    let Ok(Some((record, later))) = Box::pin(self.read_record(Some(tag))).await else { break };
                    (updates, has_ended_call) = (later, true);
                    record
                }
                update = updates.message() => {
                    let Ok(Some(record)) = update else { break };
                    record
                }
            };
            verdict = self.judge(Some(record));
        }
        verdict
    }

    fn judge(&self, record: Option<Payment>) -> Verdict {
        let tag = self.request.tag;
        let sent_msat = record.as_ref().and_then(records::sent_msat);
        let found = record.as_ref().and_then(|record| self.sender.own_tag(record));
        let (is_logged, is_of_payment, is_restored, is_owned) = self.sender.read(|state| {
            let payment = state.sending.payment_in_flight(&self.hash);
            let mut attempts = payment.iter().flat_map(|payment| &payment.attempts);
            (
                payment.and_then(OutgoingPayment::open_attempt).is_some_and(|open| open.is_seen),
                attempts.any(|attempt| Some(attempt.request.tag) == found),
                state.needs_payment_reconciliation(),
                payment.is_some_and(|payment| payment.owner().is_some()),
            )
        });
        // After the backup, the original cluster may have made a further attempt. If that was for another application, its
        // success must not be recorded for the owner in the backup, which would hide it from its sender.
        let is_later = is_restored && found.is_some_and(|other| other != tag);
        if is_later && is_owned {
            return Verdict::Unclear(
                "the original cluster sent this hash again: run `muxcli payment reconcile`",
            );
        }
        if let Some(record) = record.as_ref().filter(|record| record.status() == PaymentStatus::InFlight) {
            // An application must not see the HTLCs of another client's payment.
            self.sender.watches.lock().note_htlcs(tag, &record.htlcs, is_of_payment || !is_owned);
        }
        let record = record.map(|record| PaymentRecord { tag: found, ..records::record(record) });
        let mut watches = self.sender.watches.lock();
        let is_seen = watches.note_record(tag, found == Some(tag));
        let verdict =
            core::judge(&self.hash, tag, is_seen || is_logged, is_of_payment || is_later, &self.fate, record);
        match &verdict {
            Verdict::Confirmed => watches.confirm(tag),
            Verdict::Unclear(why) => watches.doubt(tag, why),
            Verdict::Ended(Outcome::Succeeded(_)) if let Some(msat) = sent_msat => {
                self.sent_msat.get_or_init(|| msat);
            }
            Verdict::Ended(_) | Verdict::NeedsCutoff => {}
        }
        verdict
    }

    async fn is_cut_off(&self) -> bool {
        // The local clocks prove nothing. They only avoid calls that would fail.
        let now_ms = self.sender.wiring.clock.wall_ms().max(self.sender.read(State::date_ms));
        if now_ms < self.request.fence_ms {
            return false;
        }
        let Ok(client) = self.sender.client(&self.request.node).await else { return false };
        has_clock_reached(&client, self.request.fence_ms).await
    }

    fn doubt(&self, why: &str) {
        self.sender.watches.lock().doubt(self.request.tag, why);
    }
}
