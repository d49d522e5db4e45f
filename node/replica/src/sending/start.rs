//! Starts a payment for an application's call.
//!
//! After a call has ended with an error, its application may track the hash, get NOT_FOUND and refund its user. The
//! first request is therefore sent only if the call is still open when the payment is committed.

use super::choice::{Answer, Choice, choose};
use super::core;
use super::draining::SendPermit;
use super::isolation::HashView;
use super::nodes::{NodeRecord, STALLED};
use super::paths::STARTS_AT_PAYER;
use super::quotes::Destination;
use super::records::failure;
use super::survey::NodeSurvey;
use super::timers::{RETRY_PAUSE, START_WITHIN, TURN_WAIT};
use super::{SendError, Sender, not_reconciled};
use mux_proto::lnrpc::payment::PaymentStatus;
use mux_proto::routerrpc::SendPaymentRequest;
use mux_raft::floor;
use mux_raft::machine::Command;
use mux_raft::machine::books::disk_space::NewWork;
use mux_raft::machine::model::{FrontNodeMode, PayDetails};
use mux_raft::machine::receiving::internal::InvoiceClaim;
use mux_raft::machine::sending::{
    AttemptRequest, AttemptTag, Failure, FailureReason, NewPayment, Outcome, OutgoingPayment, PaymentOrder,
    SendingCommand,
};
use mux_raft::types::{ApplicationId, Msat, NodePubkey, PaymentHash, Scope};
use muxd_common::task;
use prost::Message as _;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};

const TAKEN: &str = "another application was paying this hash: send it again";

fn too_many() -> Failure {
    let why = "too many of this budget's payments have failed or are being sent: try again later";
    failure(FailureReason::NoRoute, why)
}

/// A validated request to pay an invoice.
pub struct Order {
    /// The invoice's payment hash.
    pub hash: PaymentHash,
    /// The root key whose budget pays, or an application's budget key.
    pub root_key: u64,
    /// The invoice. If it is empty, `options` has the destination.
    pub payment_request: String,
    /// The amount without fees.
    pub amount_msat: Msat,
    /// The highest routing fee.
    pub fee_limit_msat: Msat,
    /// The time in which to try routes.
    pub timeout_ms: u64,
    /// The fields of the application's request that LND gets unchanged.
    pub options: SendPaymentRequest,
    /// What the paying nodes quote a fee for.
    pub destination: Destination,
    /// Why the payment must fail without an attempt, if it must.
    pub refusal: Option<&'static str>,
    /// Set if the invoice is the cluster's own, and the request allows it to be paid without a route.
    pub claim: Option<InvoiceClaim>,
    /// What a call of `Pay` adds. If its key has started a payment, nothing is started, whatever the result says.
    pub details: PayDetails,
}

/// The result of a request to pay.
pub enum Started {
    /// The call's payment, which has already failed if the cluster refused it.
    Payment(Box<OutgoingPayment>),
    /// An earlier payment of the hash is in flight.
    InFlight,
    /// The hash is paid.
    Paid,
    /// Nothing was proposed, for this reason. The call may report a failure only if tracking the hash would.
    Declined(Failure),
}

impl Started {
    /// Returns what prevents a new payment after this one, if anything does.
    pub fn blocked_by(latest: &OutgoingPayment) -> Option<Self> {
        match latest.outcome() {
            None => Some(Self::InFlight),
            Some(Outcome::Succeeded(_)) => Some(Self::Paid),
            Some(Outcome::Failed(_)) => None,
        }
    }

    /// Returns what prevents a new payment, if another client of a front node has sent one.
    pub fn blocked_at(records: &[(NodePubkey, NodeRecord)]) -> Option<Self> {
        let statuses =
            || records.iter().filter_map(|(_, record)| Some(record.as_ref().ok()?.as_ref()?.0.status()));
        if statuses().any(|status| status == PaymentStatus::Succeeded) {
            return Some(Self::Paid);
        }
        statuses().any(|status| status != PaymentStatus::Failed).then_some(Self::InFlight)
    }
}

impl Sender {
    /// Commits a payment by the deadline, and sends its first request.
    pub async fn start(self: &Arc<Self>, mut order: Order, deadline: Instant) -> Result<Started, SendError> {
        let reached = floor::reach(self.consensus.state(), deadline).await;
        reached.map_err(|error| SendError::Unavailable(error.to_string()))?;
        if self.was_just_paused() {
            let why = "this replica was paused, so the request may be outdated: send it again";
            return Err(SendError::Unavailable(why.into()));
        }
        let Some(permit) = self.permits.take() else {
            let why = "this replica is shutting down, and has not sent the payment: use another replica";
            return Err(SendError::Unavailable(why.into()));
        };
        let scope = Scope::of(ApplicationId::of_budget_key(order.root_key));
        let is_own = order.claim.is_some();
        let claim = order.claim.take().filter(|_| self.is_on() && self.why_routed().is_none());
        if claim.is_some() {
            order.fee_limit_msat = Msat::ZERO;
        }
        if let Some(why) = self.wait_for_turn(&order, scope, deadline).await? {
            return Ok(Started::Declined(why));
        }
        match claim {
            Some(claim) => Box::pin(self.start_internal(order, claim, scope, deadline, permit)).await,
            None => self.start_routed(order, is_own, scope, deadline, permit).await,
        }
    }

    async fn start_routed(
        self: &Arc<Self>,
        order: Order,
        is_own: bool,
        scope: Scope,
        deadline: Instant,
        permit: SendPermit,
    ) -> Result<Started, SendError> {
        let hash = order.hash;
        let (view, NodeSurvey { mut records, candidates }) = tokio::join!(
            self.current_view(scope, hash, deadline),
            Box::pin(self.survey(&hash, &order.destination, &[]))
        );
        let mut view = view?;
        // Hiding a payment from the caller must never allow an attempt.
        let (follows, is_taken) = (view.follows, view.is_taken() || Started::blocked_at(&records).is_some());
        if is_taken && scope != Scope::Cluster {
            // A record may belong to a payment that started after the first read.
            view = self.current_view(scope, hash, deadline).await?;
            view.hide_records(&mut records);
        }
        if let Some(blocked) =
            view.latest.as_ref().and_then(Started::blocked_by).or_else(|| Started::blocked_at(&records))
        {
            return Ok(blocked);
        }
        if self.read(|state| state.needs_payment_reconciliation()) {
            return Err(not_reconciled());
        }
        let id = self.new_tag();
        let node = choose(&candidates, &order.destination.paths, &[]);
        let has_usable = candidates.iter().any(|one| one.answer != Answer::Unusable);
        let attempt = match (order.refusal.or_else(|| is_taken.then_some(TAKEN)), node) {
            (Some(why), _) => Err(failure(FailureReason::Refused, why)),
            (None, Some(Choice::Track(_))) => Err(failure(FailureReason::Refused, TAKEN)),
            (None, Some(Choice::Send(node))) => Ok(core::plan(node, id, self.now_ms(), order.timeout_ms)),
            (None, None) if has_usable => Err(failure(FailureReason::NoRoute, STARTS_AT_PAYER)),
            (None, None) if let Some(node) = self.node_to_wait_for() => Ok(AttemptRequest::waiting(node, id)),
            (None, None) => Err(failure(FailureReason::NoRoute, &self.why_no_node(&records))),
        };
        let attempt = attempt.map_err(|failed| self.explain_own(|| is_own, failed));
        let (quota, calls_max) = (self.quota(scope, Some(order.root_key)), self.calls_max(order.root_key));
        let take_record = |is_refused| quota.take_record(is_refused, calls_max);
        if let Some(why) = self.why_declined(&order, attempt.as_ref().err(), take_record) {
            return Ok(Started::Declined(why));
        }
        let Order {
            root_key,
            payment_request,
            amount_msat,
            fee_limit_msat,
            timeout_ms,
            options,
            details,
            ..
        } = order;
        let order = PaymentOrder { payment_request, options: options.encode_to_vec() };
        let payment = NewPayment { hash, id, root_key, order, amount_msat, fee_limit_msat, timeout_ms };
        let command = self.start_command(SendingCommand::Start { payment, follows, attempt }, details);
        // The task outlives a cancelled call, so that it can fail a payment that was committed anyway.
        let (reply, replied) = oneshot::channel();
        let task = Arc::clone(self).commit_and_send(command, (scope, hash, id), deadline, reply, permit);
        task::spawn(self.stop.clone().run_until_cancelled_owned(Box::pin(task)));
        replied.await.unwrap_or_else(|_| Err(SendError::Unknown("this replica is shutting down".into())))
    }

    pub(super) fn start_command(&self, start: SendingCommand, details: PayDetails) -> Command {
        self.read(|state| state.sending_command(start)).extended(|extension| extension.pay_details = details)
    }

    /// Waits until a call may ask the front nodes, or returns why it is declined without asking them.
    async fn wait_for_turn(
        &self,
        order: &Order,
        scope: Scope,
        deadline: Instant,
    ) -> Result<Option<Failure>, SendError> {
        let (quota, calls_max) = (self.quota(scope, Some(order.root_key)), self.calls_max(order.root_key));
        let why_declined =
            || self.why_declined(order, None, |is_refused| quota.has_record(is_refused, calls_max));
        if why_declined().is_some() {
            // The applied state may be outdated.
            self.current_view(scope, order.hash, deadline).await?;
            if let Some(why) = why_declined() {
                return Ok(Some(why));
            }
        }
        let paced = timeout_at(deadline.min(Instant::now() + TURN_WAIT), quota.pace_send()).await;
        Ok(paced.err().map(|_| too_many()))
    }

    /// Returns why a payment must not be recorded, if it must not. `may_record` learns whether it would be refused.
    pub(super) fn why_declined(
        &self,
        order: &Order,
        refusal: Option<&Failure>,
        may_record: impl FnOnce(bool) -> bool,
    ) -> Option<Failure> {
        let owner = ApplicationId::of_budget_key(order.root_key);
        if let Some(refusal) = self.read(|state| state.books.disk_refusal(NewWork::Record, owner)) {
            return Some(failure(FailureReason::NoRoute, &refusal.to_string()));
        }
        // An outage of the front nodes is not the caller's fault, and only a record can report a failure during one.
        let refusal = refusal.filter(|failure| failure.reason == FailureReason::Refused);
        let by_state =
            self.read(|state| state.payment_refusal(order.root_key, order.amount_msat, order.fee_limit_msat));
        let unpayable = || order.refusal.map(|why| failure(FailureReason::Refused, why));
        let refusal = by_state.or_else(|| refusal.cloned()).or_else(unpayable);
        (!may_record(refusal.is_some())).then(|| refusal.unwrap_or_else(too_many))
    }

    /// Returns the limit of calls per second of the application that has this budget.
    pub(super) fn calls_max(&self, root_key: u64) -> Option<u32> {
        let id = ApplicationId::of_budget_key(root_key)?;
        self.read(|state| state.applications.application(id)?.settings.calls_per_second_max)
    }

    /// Returns a caller's view of a hash by a linearizable read.
    pub(super) async fn current_view(
        &self,
        scope: Scope,
        hash: PaymentHash,
        deadline: Instant,
    ) -> Result<HashView, SendError> {
        let barrier = timeout_at(deadline, self.consensus.read_barrier()).await;
        let barrier = barrier.map_err(|_| SendError::Unavailable("timed out waiting for a quorum".into()))?;
        barrier.map_err(|error| SendError::Unavailable(error.to_string()))?;
        self.view(scope, hash).await
    }

    async fn commit_and_send(
        self: Arc<Self>,
        command: Command,
        (scope, hash, id): (Scope, PaymentHash, AttemptTag),
        deadline: Instant,
        reply: oneshot::Sender<Result<Started, SendError>>,
        permit: SendPermit,
    ) {
        let committed = self.propose(command, deadline).await;
        let open = self.open_payment(&hash, id);
        let request = open.as_ref().and_then(|payment| Some(payment.open_attempt()?.request));
        let is_in_time = committed.is_ok() && Instant::now() < deadline;
        let started = match (committed, open) {
            (_, Some(payment)) => Ok(Started::Payment(Box::new(payment))),
            (Err(error), None) => Err(error),
            (Ok(()), None) => self.own_or_blocking(scope, hash, id).await,
        };
        let is_unknown = matches!(started, Err(SendError::Unknown(_)));
        let is_open = reply.send(started).is_ok();
        if let Some(request) = request.filter(|_| is_open && is_in_time) {
            return self.drive(hash, request, Some(permit)).await;
        }
        // Only this process knows that a late payment was never sent. Any other must wait for the cutoff.
        while is_unknown && self.open_payment(&hash, id).is_none() && deadline.elapsed() < START_WITHIN {
            sleep(RETRY_PAUSE).await;
        }
        let failure =
            failure(FailureReason::Canceled, "the call ended or timed out before the payment was sent");
        self.end_attempt(&hash, id, Outcome::Failed(failure), None, None).await;
    }

    /// Returns the call's payment after it has ended, or else the payment that a concurrent call started.
    pub(super) async fn own_or_blocking(
        &self,
        scope: Scope,
        hash: PaymentHash,
        id: AttemptTag,
    ) -> Result<Started, SendError> {
        let view = self.view(scope, hash).await.map_err(|error| SendError::Unknown(error.to_string()))?;
        match view.latest {
            Some(latest) if latest.id == id => Ok(Started::Payment(Box::new(latest))),
            latest => latest.as_ref().and_then(Started::blocked_by).ok_or_else(|| {
                SendError::Unknown("another call sent the same payment hash at the same time".into())
            }),
        }
    }

    fn why_no_node(&self, records: &[(NodePubkey, NodeRecord)]) -> String {
        if !self.is_on() {
            return format!("sending is off on this replica: {}", self.sending_remedy());
        }
        let reason = |(node, record): &(NodePubkey, NodeRecord)| {
            let is_enabled = self.read(|state| state.cluster.front_node_mode(node) == FrontNodeMode::Active);
            let unused = if is_enabled { STALLED } else { "it is disabled" };
            let why = record.as_ref().err().map_or_else(|| unused.to_owned(), ToString::to_string);
            format!("; {}: {why}", self.alias(node))
        };
        format!("no paying node is available{}", records.iter().map(reason).collect::<String>())
    }

    /// Returns a front node's name for messages.
    pub fn alias(&self, node: &NodePubkey) -> String {
        if node.is_internal() {
            return "internal".into();
        }
        self.read(|state| {
            state.cluster.front_node(node).map_or_else(|| node.short(), |front| front.alias.clone())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::local::{LocalConsensus, SimulatedOutcome};
    use mux_raft::machine::model::FrontNodePolicy;
    use mux_raft::machine::sending::BudgetLimits;

    #[tokio::test(start_paused = true)]
    async fn a_payment_that_is_committed_after_its_call_has_failed_is_failed_without_a_cutoff() {
        let (log, node) = (Arc::new(LocalConsensus::new(1, 1_000)), NodePubkey([2; 33]));
        let (hash, id, msat) = (PaymentHash([1; 32]), AttemptTag([1; 16]), Msat(1_000));
        let commit = |command| log.commit(Command::Sending(Box::new(command)), None);
        let policy = FrontNodePolicy { scid: 9_000_000 << 40, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
        log.commit(Command::raise_feature_level(), None);
        log.commit(Command::PutFrontNode { node, alias: "alice".into(), policy }, None);
        let limits =
            BudgetLimits { payment_max_msat: msat, day_max_msat: msat, fee_base_msat: Msat(0), fee_ppm: 0 };
        let budget = SendingCommand::SetBudget { root_key: 77, name: "shop".into(), limits };

        // The log applies each proposal at once, so another command stands in for the one that is delayed.
        log.set_weather(SimulatedOutcome::AnswerLate);
        let sender = Sender::new(Arc::clone(&log) as _, Default::default(), Default::default());
        let ((reply, replied), permit) = (oneshot::channel(), sender.permits.take().unwrap());
        let call = Arc::clone(&sender).commit_and_send(
            Command::Sending(Box::new(budget)),
            (Scope::Cluster, hash, id),
            Instant::now() + START_WITHIN,
            reply,
            permit,
        );
        let call = tokio::spawn(Box::pin(call));
        assert!(matches!(replied.await.unwrap(), Err(SendError::Unknown(_))));

        sleep(START_WITHIN / 2).await;
        log.set_weather(SimulatedOutcome::Fair);
        let order = PaymentOrder { payment_request: "lnbcrt1".into(), options: Vec::new() };
        let payment = NewPayment {
            hash,
            id,
            root_key: 77,
            order,
            amount_msat: msat,
            fee_limit_msat: Msat(0),
            timeout_ms: 60_000,
        };
        commit(SendingCommand::Start {
            payment,
            follows: 0,
            attempt: Ok(core::plan(node, id, 1_000, 60_000)),
        });
        assert!(sender.open_payment(&hash, id).is_some());
        call.await.unwrap();
        assert!(matches!(sender.find(hash).await.unwrap().unwrap().outcome(), Some(Outcome::Failed(_))));
    }
}
