//! The life of an outgoing payment, from its start to the archive.

use super::command::{NewPayment, ORDER_BYTES_MAX};
use super::isolation::StartVerdict;
use super::{Sending, SendingHandler};
use crate::machine::level::Rules;
use crate::machine::model::CopyOnWrite;
use crate::machine::model::archive::ArchiveRecord;
use crate::machine::model::payment::{
    Attempt, AttemptRequest, AttemptTag, Failure, FailureReason, Outcome, OutgoingPayment, PaymentEnd,
    SendingTotals,
};
use crate::machine::model::reply::{Reason, Reply, invalid};
use crate::mutant::{Mutant, planted};
use crate::types::{Msat, NodePubkey, PaymentHash, Scope};

/// The maximum number of attempts of one payment.
pub const ATTEMPTS_MAX: usize = 16;

/// The maximum number of payments in flight.
pub const IN_FLIGHT_MAX: usize = 2_000;

impl Sending {
    /// Checks that a budget may have another payment in flight. With the rule `shares`, it gets three quarters of
    /// what the other budgets leave.
    pub(crate) fn check_capacity(&self, rules: &Rules, root_key: u64) -> Result<(), Failure> {
        let refuse = |detail| Err(Failure::new(FailureReason::NoRoute, detail));
        let free = IN_FLIGHT_MAX.saturating_sub(self.in_flight.len()).saturating_sub(self.internal.len());
        if free == 0 {
            return refuse(format!("{IN_FLIGHT_MAX} payments are in flight already"));
        }
        let own = self.all_in_flight().filter(|payment| payment.root_key == root_key).count();
        if rules.shares && own >= free.saturating_mul(3) {
            return refuse(format!("the budget has used up its share of payments in flight, with {own}"));
        }
        Ok(())
    }
}

impl SendingHandler<'_> {
    pub(super) fn start_payment(
        &mut self,
        new: &NewPayment,
        follows: u64,
        attempt: &Result<AttemptRequest, Failure>,
    ) -> Reply {
        if self.sending.needs_payment_reconciliation(self.restored) {
            return invalid(Reason::NotReconciled);
        }
        if new.order.payment_request.len().saturating_add(new.order.options.len()) > ORDER_BYTES_MAX {
            return invalid(Reason::OrderTooLong(ORDER_BYTES_MAX));
        }
        let internal = attempt.as_ref().ok().filter(|request| request.node.is_internal());
        if internal.is_some() && !self.may_be_internal {
            return invalid(Reason::InternalPaymentsOff);
        }
        let is_in_flight = self.details.key.is_some_and(|key| self.sending.keyed_payment(&key.id).is_some());
        if (is_in_flight || self.loaded.is_key_archived) && !planted(Mutant::SendIgnoresKey) {
            return Reply::Done;
        }
        let (live, last_index) = self.predecessors(new, internal.is_some());
        let is_next = last_index == follows || planted(Mutant::SendStartsAgain);
        let verdict = match new.owner().filter(|_| self.rules.applications) {
            Some(owner) => self.judge_owned_start(owner, live, last_index, follows),
            None if is_next && live.is_none() => StartVerdict::Proceed,
            None => StartVerdict::Ignore,
        };
        match verdict {
            StartVerdict::Proceed => match internal {
                Some(request) => self.begin_internal(new, *request),
                None => self.begin_payment(new, attempt),
            },
            StartVerdict::Refuse(why) => self.refuse_payment(new, why),
            StartVerdict::Ignore => {}
        }
        Reply::Done
    }

    /// Returns the payment that prevents a new one, and the highest index with its hash.
    ///
    /// A hash is paid once over a route, and once internally. Nobody can track both, so those must have different owners.
    fn predecessors(&self, new: &NewPayment, is_internal: bool) -> (Option<&OutgoingPayment>, u64) {
        let routed = self.sending.payment_in_flight(&new.hash).or(self.loaded.payment.as_ref());
        let internal =
            self.sending.internal.get(&new.hash).map(|one| &**one).or(self.loaded.internal_payment.as_ref());
        let (same, other) = if is_internal { (internal, routed) } else { (routed, internal) };
        let other = other.filter(|one| one.is_trackable_in(Scope::of(new.owner())));
        let last_index = routed.into_iter().chain(internal).map(|one| one.index).max();
        (other.into_iter().chain(same).find(|one| !one.has_failed()), last_index.unwrap_or(0))
    }

    /// Even a payment that its budget refuses gets the attempt, which marks it as internal.
    fn begin_internal(&mut self, new: &NewPayment, request: AttemptRequest) {
        let budgeted = self.sending.check_budget(
            self.applications,
            self.now.time_ms,
            new.root_key,
            new.amount_msat,
            Msat::ZERO,
        );
        let allowed = budgeted.and_then(|_| self.sending.check_capacity(self.rules, new.root_key));
        let attempts = vec![Attempt { request, is_seen: false, failure: None }];
        let payment = OutgoingPayment { attempts, fee_limit_msat: Msat::ZERO, ..self.new_payment(new) };
        self.sending.internal.insert(new.hash, CopyOnWrite::new(payment));
        if let Err(failure) = allowed {
            self.end_internal(&new.hash, Outcome::Failed(failure));
        }
    }

    pub(crate) fn end_internal(&mut self, hash: &PaymentHash, outcome: Outcome) {
        let Some(mut payment) = self.sending.internal.remove(hash).map(CopyOnWrite::into_inner) else {
            return;
        };
        if let (Outcome::Failed(failure), Some(attempt)) = (&outcome, payment.attempts.last_mut()) {
            attempt.failure = Some(failure.clone());
        }
        self.finish_payment(payment, outcome);
    }

    fn begin_payment(&mut self, new: &NewPayment, attempt: &Result<AttemptRequest, Failure>) {
        let budgeted = self.sending.check_budget(
            self.applications,
            self.now.time_ms,
            new.root_key,
            new.amount_msat,
            new.fee_limit_msat,
        );
        let allowed = budgeted.and_then(|limit| {
            let request = attempt.clone()?;
            self.check_node(&request.node)?;
            self.sending.check_capacity(self.rules, new.root_key).map(|()| (limit, request))
        });
        let mut payment = self.new_payment(new);
        match allowed {
            Ok((fee_limit, request)) => {
                payment.fee_limit_msat = fee_limit;
                self.open_attempt(payment, request);
            }
            Err(failure) => self.finish_payment(payment, Outcome::Failed(failure)),
        }
    }

    fn check_node(&self, node: &NodePubkey) -> Result<(), Failure> {
        let removed = || Failure::new(FailureReason::NoRoute, format!("front node {node} was removed"));
        self.cluster.front_node(node).map(drop).ok_or_else(removed)
    }

    /// Creates the record of a payment without attempts, and assigns its index.
    pub(super) fn new_payment(&mut self, new: &NewPayment) -> OutgoingPayment {
        let latest = self
            .loaded
            .payment
            .iter()
            .chain(self.loaded.internal_payment.as_ref())
            .max_by_key(|one| one.index);
        if latest.is_some_and(OutgoingPayment::has_failed) {
            self.sending.totals.replaced = self.sending.totals.replaced.saturating_add(1);
        }
        self.numbered_payment(new)
    }

    /// Creates a record like [`Self::new_payment`], but counts it only in its owner's totals.
    pub(super) fn numbered_payment(&mut self, new: &NewPayment) -> OutgoingPayment {
        if let Some(owner) = self.loaded.owned_payment.as_ref().and_then(OutgoingPayment::owner) {
            let totals = &mut self.applications.ownership.history_mut(owner).sending;
            totals.replaced = totals.replaced.saturating_add(1);
        }
        OutgoingPayment {
            hash: new.hash,
            id: new.id,
            index: self.next_payment_sequence(),
            root_key: new.root_key,
            order: new.order.clone(),
            amount_msat: new.amount_msat,
            fee_limit_msat: new.fee_limit_msat,
            created_at_ms: self.now.time_ms,
            retry_until_ms: self.now.time_ms.saturating_add(new.timeout_ms),
            attempts: Vec::new(),
            end: None,
            partial_msat: None,
            details: self.details.clone(),
        }
    }

    fn next_payment_sequence(&mut self) -> u64 {
        self.sending.last_sequence = self.sending.last_sequence.max(self.earlier_sequence).saturating_add(1);
        self.sending.last_sequence
    }

    pub(super) fn open_attempt(&mut self, mut payment: OutgoingPayment, request: AttemptRequest) {
        self.sending.used_nodes.insert(request.node);
        payment.attempts.push(Attempt { request, is_seen: false, failure: None });
        self.sending.in_flight.insert(payment.hash, CopyOnWrite::new(payment));
    }

    fn tagged_attempt(&self, hash: &PaymentHash, tag: AttemptTag) -> Option<&Attempt> {
        self.sending.payment_in_flight(hash)?.open_attempt().filter(|attempt| attempt.request.tag == tag)
    }

    pub(super) fn note_attempt_seen(&mut self, hash: &PaymentHash, tag: AttemptTag) -> Reply {
        let payment = self.sending.in_flight.get_mut(hash);
        let attempt = payment.and_then(|payment| payment.make_mut().attempts.last_mut());
        if let Some(attempt) = attempt.filter(|attempt| attempt.request.tag == tag) {
            attempt.is_seen = true;
        }
        Reply::Done
    }

    pub(super) fn cancel_payment(&mut self, hash: &PaymentHash, id: AttemptTag) -> Reply {
        let Sending { in_flight, internal, canceled, .. } = &mut *self.sending;
        let mut payments = in_flight.get(hash).into_iter().chain(internal.get(hash));
        canceled.extend(payments.find(|payment| payment.id == id).map(|payment| payment.index));
        Reply::Done
    }

    pub(super) fn end_attempt(
        &mut self,
        hash: &PaymentHash,
        tag: AttemptTag,
        outcome: &Outcome,
        next: Option<AttemptRequest>,
    ) -> Reply {
        match outcome {
            Outcome::Succeeded(success) if success.preimage.payment_hash() != *hash => {
                return invalid(Reason::PreimageMismatch);
            }
            // The original cluster may have paid through another node after this attempt failed.
            Outcome::Failed(_) if self.sending.needs_payment_reconciliation(self.restored) => {
                return invalid(Reason::NotReconciled);
            }
            Outcome::Succeeded(_) | Outcome::Failed(_) => {}
        }
        if self.tagged_attempt(hash, tag).is_none() {
            return Reply::Done;
        }
        let Some(mut payment) = self.sending.in_flight.remove(hash).map(CopyOnWrite::into_inner) else {
            return Reply::Done;
        };
        if let (Outcome::Failed(failure), Some(attempt)) = (outcome, payment.attempts.last_mut()) {
            attempt.failure = Some(failure.clone());
            // A node's report of another client's payment outlasts the limits of attempts, or the caller would refund a paid hash.
            let keeps_reports = self.rules.kept_reports && payment.attempts.len() < 2 * ATTEMPTS_MAX;
            let is_report = |next: &AttemptRequest| {
                keeps_reports && next.only_tracks() && self.check_node(&next.node).is_ok()
            };
            if let Some(next) = next.filter(|next| is_report(next) || self.may_retry(&payment, &next.node)) {
                self.open_attempt(payment, next);
                return Reply::Done;
            }
        }
        self.finish_payment(payment, outcome.clone());
        Reply::Done
    }

    fn may_retry(&self, payment: &OutgoingPayment, node: &NodePubkey) -> bool {
        self.now.time_ms < payment.retry_until_ms
            && !self.sending.canceled.contains(&payment.index)
            && payment.attempts.len() < ATTEMPTS_MAX
            && self.sending.active_budget(self.applications, payment.root_key).is_some()
            && self.cluster.front_node(node).is_some()
    }

    pub(super) fn resolve_payment(
        &mut self,
        hash: &PaymentHash,
        tag: AttemptTag,
        outcome: &Outcome,
    ) -> Reply {
        let fence_ms = self.tagged_attempt(hash, tag).map_or(0, |attempt| attempt.request.fence_ms);
        if matches!(outcome, Outcome::Failed(_)) && self.date_ms < fence_ms {
            let left_s = fence_ms.saturating_sub(self.date_ms).div_ceil(1_000);
            return invalid(Reason::RequestMayArrive(left_s));
        }
        self.end_attempt(hash, tag, outcome, None)
    }

    /// Charges the budget, and moves the payment to the archive.
    fn finish_payment(&mut self, payment: OutgoingPayment, mut outcome: Outcome) {
        if self.sending.canceled.remove(&payment.index)
            && let Outcome::Failed(failure) = &mut outcome
            && failure.reason != FailureReason::Resolved
        {
            let detail = "the caller canceled the payment by ending its call".to_owned();
            *failure = Failure::new(FailureReason::CanceledByCaller, detail);
        }
        let payment = self.ended_payment(payment, outcome);
        if let Some(cost_msat) = count(&mut self.sending.totals, &payment)
            && let Some(budget) = self.sending.budgets.get_mut(&payment.root_key)
        {
            budget.charge(self.now.time_ms, cost_msat);
        }
        self.archived.push(ArchiveRecord::Payment(Box::new(payment)).into());
    }

    /// Gives a payment its end, and counts it in its owner's totals.
    pub(super) fn ended_payment(
        &mut self,
        mut payment: OutgoingPayment,
        outcome: Outcome,
    ) -> OutgoingPayment {
        let names_payee = payment.order.payment_request.is_empty() && matches!(outcome, Outcome::Failed(_));
        if !names_payee || !self.rules.kept_reports {
            payment.order.options = Vec::new();
        }
        let (sequence, time_ms) = (self.next_payment_sequence(), self.now.time_ms);
        payment.end = Some(PaymentEnd { sequence, time_ms, archived_at_ms: time_ms, outcome });
        payment.partial_msat =
            self.sent_msat.filter(|_| payment.success().is_some() && !planted(Mutant::SendCountsFailedParts));
        if let Some(owner) = payment.owner() {
            count(&mut self.applications.ownership.history_mut(owner).sending, &payment);
        }
        payment
    }
}

/// Adds a finished payment to the totals. Returns its cost in msat if it succeeded.
fn count(totals: &mut SendingTotals, payment: &OutgoingPayment) -> Option<u64> {
    let Some(success) = payment.success() else {
        totals.failed = totals.failed.saturating_add(1);
        return None;
    };
    let (Msat(amount), Msat(fee)) =
        if success.is_foreign { Default::default() } else { (payment.sent_msat(), success.fee_msat) };
    totals.succeeded = totals.succeeded.saturating_add(1);
    totals.sent_msat = totals.sent_msat.saturating_add(amount);
    totals.fees_msat = totals.fees_msat.saturating_add(fee);
    Some(amount.saturating_add(fee))
}
