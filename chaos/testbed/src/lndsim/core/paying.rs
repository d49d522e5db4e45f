//! The lifecycle of an outgoing payment (routing/payment_lifecycle.go).
//!
//! The node sends one HTLC at a time, for the whole amount, unless the invoice asks for two parts. A timeout, a deadline
//! or a cancellation prevents only *new* HTLCs, and so does a restart.

use super::{
    Core, Output, Record, Rejected, Reply,
    input::SendPayment,
    memory::TimerEvent,
    payment::{Payment, PaymentHtlc, PaymentTerms},
    payment_request::msat_of,
};
use crate::lndsim::payee::{PayeeBehavior, RouteResult};
use mux_proto::{
    lndsim::v1::{self as ctl, Power},
    lnrpc::{PaymentFailureReason as Reason, payment::PaymentStatus},
    routerrpc::{RouteFeeRequest, SendPaymentRequest},
};
use mux_raft::types::{PaymentHash, Preimage};
use sha2::{Digest as _, Sha256};

/// The timeout of a request whose `timeout_seconds` is 0.
const DEFAULT_TIMEOUT_MS: u64 = 60_000;
/// The fee limit of a probe.
const PROBE_FEE_LIMIT_SAT: i64 = 100_000_000;
/// The time from a payment's record to the first read of its lifecycle, on the SQL store.
const SQL_READ_MS: u64 = 10;
/// The interval at which a payment checks whether a stalled chain backend has returned.
const BACKEND_POLL_MS: u64 = 100;
/// The number of blocks until an outgoing HTLC expires.
pub(super) const ROUTE_CLTV: u32 = 123;

/// The limits of a payment for which the node may still send HTLCs. LND keeps them only in memory.
#[derive(Clone, Debug)]
pub(super) struct PaymentSession {
    fee_limit_msat: u64,
    /// The channels that the payment may use, or none for all.
    channels: Vec<u64>,
    /// The earlier of the payment's timeout and, if it is cancelable, its gRPC deadline.
    until_ms: u64,
    is_canceled: bool,
}

impl Core {
    /// Validates a request and writes its record, whether or not the caller is still there.
    pub(super) fn send_payment(&mut self, send: &SendPayment) -> Result<Reply, Rejected> {
        self.require_router()?;
        let mut terms = self.payment_terms(&send.request)?;
        if send.is_relayed {
            terms.behavior = PayeeBehavior::default();
        }
        self.begin_payment(terms, send)
    }

    /// Pays an invoice's amount with a hash that its receiver does not know, as `EstimateRouteFee` does
    /// (routerrpc/router_server.go).
    pub(super) fn probe(&mut self, probe: &RouteFeeRequest) -> Result<Reply, Rejected> {
        self.require_router()?;
        let request = SendPaymentRequest {
            payment_request: probe.payment_request.clone(),
            timeout_seconds: probe.timeout.cast_signed(),
            fee_limit_sat: PROBE_FEE_LIMIT_SAT,
            ..SendPaymentRequest::default()
        };
        let mut terms = self.payment_terms(&request)?;
        let unknown =
            Sha256::new().chain_update(terms.hash.0).chain_update(self.db.payments_total.to_be_bytes());
        (terms.hash, terms.payment_request) = (PaymentHash(unknown.finalize().into()), String::new());
        if terms.behavior.result != RouteResult::NoRoute {
            terms.behavior.result = RouteResult::Refuse;
        }
        self.begin_payment(
            terms,
            &SendPayment { request, deadline_ms: None, caller_is_gone: false, is_relayed: false },
        )
    }

    fn require_router(&self) -> Result<(), Rejected> {
        if self.mem.power != Power::ServerActive {
            return Err(Rejected::Precondition("router shutting down".to_owned()));
        }
        Ok(())
    }

    fn begin_payment(&mut self, terms: PaymentTerms, send: &SendPayment) -> Result<Reply, Rejected> {
        let request = &send.request;
        let fee_limit_msat = msat_of(request.fee_limit_sat, request.fee_limit_msat)?;
        let hash = terms.hash;
        match self.db.payments.get(&hash).map(Payment::status) {
            None | Some(PaymentStatus::Failed) => {}
            Some(PaymentStatus::Initiated) => return Err(Rejected::Exists("payment already exists")),
            Some(PaymentStatus::Succeeded) => return Err(Rejected::Exists("invoice is already paid")),
            Some(_) => return Err(Rejected::Exists("payment is in transition")),
        }
        self.db.payments_total += 1;
        let index = self.db.payments_total;
        self.store_payment(Payment { terms, index, created_ms: self.now_ms, htlcs: vec![], failure: None });
        let timeout_ms = match request.timeout_seconds {
            0 => DEFAULT_TIMEOUT_MS,
            // LND applies a timeout only if it is positive.
            seconds => u64::try_from(seconds).map_or(u64::MAX, |seconds| seconds * 1_000),
        };
        let deadline_ms = send.deadline_ms.filter(|_| request.cancelable).unwrap_or(u64::MAX);
        let session = PaymentSession {
            fee_limit_msat,
            channels: request.outgoing_chan_ids.clone(),
            until_ms: self.now_ms.saturating_add(timeout_ms).min(deadline_ms),
            is_canceled: request.cancelable && send.caller_is_gone,
        };
        self.mem.sessions.insert(hash, session);
        if self.db.settings.paying.sql_store {
            self.mem.schedule(self.now_ms.saturating_add(SQL_READ_MS), TimerEvent::LifecycleDue(hash));
        } else {
            self.start_lifecycle(hash);
        }
        Ok(Reply::Paying(hash, index))
    }

    /// Starts a payment once the chain backend reports the best block (routing/router.go).
    pub(super) fn start_lifecycle(&mut self, hash: PaymentHash) {
        let Some(session) = self.mem.sessions.get(&hash) else { return };
        if self.db.chain.backend_stopped {
            self.mem.schedule(self.now_ms.saturating_add(BACKEND_POLL_MS), TimerEvent::LifecycleDue(hash));
        } else if self.db.settings.paying.sql_store && self.stop_reason(session).is_some() {
            // The SQL store refuses the lifecycle's first read if the context is done, and the lifecycle exits.
            self.mem.sessions.remove(&hash);
        } else {
            self.schedule_route(hash);
        }
    }

    /// Handles the departure of the caller of a cancelable payment.
    pub(super) fn cancel_payment(&mut self, hash: PaymentHash, index: u64) {
        if self.db.payments.get(&hash).is_some_and(|payment| payment.index == index)
            && let Some(session) = self.mem.sessions.get_mut(&hash)
        {
            session.is_canceled = true;
        }
    }

    fn stop_reason(&self, session: &PaymentSession) -> Option<Reason> {
        if self.now_ms >= session.until_ms {
            return Some(Reason::FailureReasonTimeout);
        }
        session.is_canceled.then_some(Reason::FailureReasonCanceled)
    }

    /// Starts the search for a route, unless the payment must stop. As in LND, the limits are checked before the search
    /// and not after it.
    fn schedule_route(&mut self, hash: PaymentHash) {
        let session = self.mem.sessions.get(&hash);
        // After a restart, LND resumes a payment with an empty session, which has no routes.
        let stop = session.map_or(Some(Reason::FailureReasonNoRoute), |session| self.stop_reason(session));
        let Some(reason) = stop else {
            let at_ms = self.now_ms.saturating_add(self.db.settings.paying.pathfinding_ms);
            return self.mem.schedule(at_ms, TimerEvent::RouteFound(hash));
        };
        self.fail_payment(hash, reason);
    }

    /// Sends the payment's next HTLC, or fails the payment if there is no route.
    pub(super) fn send_payment_htlc(&mut self, hash: PaymentHash) {
        let (Some(payment), Some(session)) = (self.db.payments.get(&hash), self.mem.sessions.get(&hash))
        else {
            return;
        };
        let (mut payment, limits) = (payment.clone(), (session.fee_limit_msat, session.channels.as_slice()));
        let terms = &payment.terms;
        let chan_id = match self.find_route(terms.amount_msat, &terms.behavior, payment.htlcs.len(), limits) {
            Ok(chan_id) => chan_id,
            Err(reason) => return self.fail_payment(hash, reason),
        };
        let (expiry, sent_ms) = (self.db.chain.height().saturating_add(ROUTE_CLTV), self.now_ms);
        for (amount_msat, fee_msat) in terms.parts(payment.htlcs.len()) {
            let htlc = PaymentHtlc { chan_id, amount_msat, fee_msat, expiry, sent_ms, resolved: None };
            if let Some(channel) = self.channel_mut(chan_id) {
                channel.local_msat -= htlc.total_msat();
            }
            payment.htlcs.push(htlc);
        }
        self.outputs.push(Output::Commitment(chan_id));
        self.store_payment(payment);
        self.await_payment_htlc(hash);
    }

    /// Returns the first channel of a route, after `tried` routes have failed.
    pub(super) fn find_route(
        &self,
        amount_msat: u64,
        behavior: &PayeeBehavior,
        tried: usize,
        (fee_limit_msat, allowed): (u64, &[u64]),
    ) -> Result<u64, Reason> {
        let usable = self.db.channels.values().filter(|channel| {
            self.is_active(channel.chan_id) && (allowed.is_empty() || allowed.contains(&channel.chan_id))
        });
        let balances = usable.map(|channel| (channel.sendable_msat(), channel.chan_id));
        if balances.clone().map(|(msat, _)| msat).sum::<u64>() < amount_msat {
            return Err(Reason::FailureReasonInsufficientBalance);
        }
        let exists = behavior.result != RouteResult::NoRoute || tried < behavior.failing_routes.into();
        let is_usable = exists && !self.db.settings.paying.no_route && behavior.fee_msat <= fee_limit_msat;
        let total_msat = amount_msat.saturating_add(behavior.fee_msat);
        let best = balances.max().filter(|(msat, _)| is_usable && *msat >= total_msat);
        best.map(|(_, chan_id)| chan_id).ok_or(Reason::FailureReasonNoRoute)
    }

    fn await_payment_htlc(&mut self, hash: PaymentHash) {
        if let Some(at_ms) = self.db.payments.get(&hash).and_then(resolution_time) {
            self.mem.schedule(at_ms, TimerEvent::PaymentHtlcDue(hash));
        }
    }

    /// Settles or fails the payment's oldest HTLC in flight, if its time has come.
    pub(super) fn resolve_payment_htlc(&mut self, hash: PaymentHash) {
        let is_due = |payment: &&Payment| resolution_time(payment).is_some_and(|at_ms| at_ms <= self.now_ms);
        let payment = self.db.payments.get(&hash).filter(is_due).cloned();
        let Some(mut payment) = payment.filter(|_| !self.db.settings.paying.hold_htlcs) else { return };
        let behavior = payment.terms.behavior;
        let result = (payment.htlcs.len() > behavior.failing_routes.into()).then_some(behavior.result);
        let is_settled = match result {
            Some(RouteResult::Succeed | RouteResult::SettlePartsApart) => true,
            Some(RouteResult::SettleOnePart) => payment.settled().next().is_none(),
            Some(RouteResult::Refuse | RouteResult::NoRoute) | None => false,
        };
        let Some(htlc) = payment.htlcs.iter_mut().find(|htlc| htlc.resolved.is_none()) else { return };
        htlc.resolved = Some((self.now_ms, is_settled));
        if let Some(channel) = self.channel_mut(htlc.chan_id) {
            let side = if is_settled { &mut channel.remote_msat } else { &mut channel.local_msat };
            *side += htlc.total_msat();
        }
        self.outputs.push(Output::Commitment(htlc.chan_id));
        if result == Some(RouteResult::Refuse) {
            payment.fail(Reason::FailureReasonIncorrectPaymentDetails);
        }
        self.store_payment(payment);
        if result.is_none() {
            self.schedule_route(hash);
        } else {
            self.await_payment_htlc(hash);
        }
    }

    /// Resolves the HTLC of a payment that went to another node.
    pub(super) fn end_relay(&mut self, hash: PaymentHash, preimage: Option<Preimage>) {
        let Some(payment) = self.db.payments.get_mut(&hash) else { return };
        match preimage {
            Some(preimage) => payment.terms.preimage = preimage,
            None => payment.terms.behavior.result = RouteResult::Refuse,
        }
        self.resolve_payment_htlc(hash);
    }

    fn fail_payment(&mut self, hash: PaymentHash, reason: Reason) {
        if let Some(mut payment) = self.db.payments.get(&hash).cloned() {
            payment.fail(reason);
            self.store_payment(payment);
        }
    }

    fn store_payment(&mut self, payment: Payment) {
        if !payment.is_open() {
            self.mem.sessions.remove(&payment.terms.hash);
        }
        self.outputs.push(Output::Payment(Box::new(self.payment_message(&payment))));
        self.dirty.records.push(Record::Payment(Box::new(payment.clone())));
        self.db.payments.insert(payment.terms.hash, payment);
    }

    /// After a restart, awaits the HTLCs that are in flight and fails the other open payments (routing/router.go).
    pub(super) fn resume_payments(&mut self) {
        for (hash, has_htlc) in self.open_payments() {
            if has_htlc { self.await_payment_htlc(hash) } else { self.schedule_route(hash) }
        }
    }

    /// Returns the hash of each open payment, and whether it has an HTLC in flight.
    pub(super) fn open_payments(&self) -> Vec<(PaymentHash, bool)> {
        let open = self.db.payments.values().filter(|payment| payment.is_open());
        open.map(|payment| (payment.terms.hash, payment.htlc_in_flight().is_some())).collect()
    }

    pub(super) fn set_paying(&mut self, request: &ctl::SetPayingRequest) {
        self.db.settings.paying.update(request);
        self.dirty.settings = true;
        if request.hold_htlcs == Some(false) && self.mem.power == Power::ServerActive {
            self.open_payments().into_iter().for_each(|(hash, _)| self.resolve_payment_htlc(hash));
        }
    }
}

/// Returns the time at which the network resolves the payment's HTLC, if one is in flight and its result is known.
fn resolution_time(payment: &Payment) -> Option<u64> {
    let htlc = payment.htlc_in_flight().filter(|_| !payment.terms.awaits_relay())?;
    let holds = 1 + payment.settled().count() as u64;
    Some(htlc.sent_ms.saturating_add(payment.terms.behavior.hold_ms.saturating_mul(holds)))
}
