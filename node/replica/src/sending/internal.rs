//! Pays the cluster's own invoices without a route. [`mux_raft::machine::receiving::internal`] has the steps and their reasons.

use super::draining::SendPermit;
use super::records::failure;
use super::start::{Order, Started};
use super::timers::{DOUBT_AFTER, RETRY_PAUSE, START_WITHIN, TICK};
use super::{SendError, Sender, not_reconciled};
use crate::link::{FenceView, FrontNodeView, is_replayable, is_whole};
use crate::payout_causes::payee;
use futures::future::join_all;
use mux_proto::routerrpc::SendPaymentRequest;
use mux_raft::machine::State;
use mux_raft::machine::model::{Invoice, InvoiceKind};
use mux_raft::machine::receiving::internal::{DueStep, InternalCommand, InvoiceClaim};
use mux_raft::machine::sending::{
    AttemptRequest, Failure, FailureReason, NewPayment, OutgoingPayment, PaymentOrder, SendingCommand,
};
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::{LogIndex, Msat, NodePubkey, PaymentHash, Preimage, Scope};
use muxd_common::task;
use muxd_lightning::keys::ClusterKeys;
use prost::Message as _;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

const IS_OFF: &str = "the setting internal_payments is off";
const NO_JOURNAL: &str = "internal_payments needs a proxy with a working journal, and a backup that is newer than its gaps (`muxcli doctor`)";

/// Returns whether a restore could replay what is now written to this proxy's copy of the Raft log.
fn has_working_copy(view: &FrontNodeView) -> bool {
    let FenceView::Present(status) = &view.fence else { return false };
    view.client.is_some() && status.log.as_ref().is_some_and(is_whole)
}

fn preimage_of(keys: &ClusterKeys, invoice: &Invoice) -> Option<Preimage> {
    match invoice.terms.kind {
        InvoiceKind::Hold => Some(keys.secrets().open_preimage(&invoice.hash, invoice.preimage.as_ref()?)),
        InvoiceKind::Stored | InvoiceKind::Stateless => {
            keys.secrets().preimage(&invoice.hash, &invoice.secret)
        }
    }
}

impl Sender {
    fn front_views(&self) -> Vec<FrontNodeView> {
        self.nodes.get().map(|nodes| nodes.links.views()).unwrap_or_default()
    }

    /// Returns why a payment to one of the cluster's invoices must take a route, if it must.
    pub fn why_routed(&self) -> Option<&'static str> {
        if !self.read(|state| state.receiving.pays_internally()) {
            return Some(IS_OFF);
        }
        // Only a link's owner writes a copy.
        let works = |view: &FrontNodeView| {
            has_working_copy(view) && self.read(|state| state.nodes().is_link_live(&view.node))
        };
        (!self.front_views().iter().any(works)).then_some(NO_JOURNAL)
    }

    /// Names the setting in the failure of a payment that found no route to one of the cluster's invoices.
    pub(super) fn explain_own(&self, is_own: impl FnOnce() -> bool, failed: Failure) -> Failure {
        match self.why_routed().filter(|_| failed.reason == FailureReason::NoRoute && is_own()) {
            Some(why) => Failure {
                cause: failed.cause,
                ..failure(
                    failed.reason,
                    &format!("the cluster's own invoice needs a route, because {why}; {}", failed.detail),
                )
            },
            None => failed,
        }
    }

    pub(super) fn is_to_cluster(&self, payment: &OutgoingPayment) -> bool {
        self.keys.get().is_some_and(|keys| payee(payment) == Some(keys.node_pubkey()))
    }

    /// Commits an internal payment by the deadline, and reserves its invoice.
    pub(super) async fn start_internal(
        self: &Arc<Self>,
        order: Order,
        claim: InvoiceClaim,
        scope: Scope,
        deadline: Instant,
        permit: SendPermit,
    ) -> Result<Started, SendError> {
        let (hash, quota) = (order.hash, self.quota(scope, Some(order.root_key)));
        // The caller itself may have paid through a front node, and would refund a payment that fails.
        let found = self.look_up(move |cell| cell.find_invoice(&hash)).await?;
        let has_parts =
            found.is_some_and(|found| found.invoice.set.is_some() && !found.invoice.is_paid_internally());
        let mut records = if has_parts { self.look_up_foreign(&hash, &quota).await } else { Vec::new() };
        let view = self.current_view(scope, hash, deadline).await?;
        view.hide_records(&mut records);
        if let Some(blocked) =
            view.latest.as_ref().and_then(Started::blocked_by).or_else(|| Started::blocked_at(&records))
        {
            return Ok(blocked);
        }
        if self.read(State::needs_payment_reconciliation) {
            return Err(not_reconciled());
        }
        let calls_max = self.calls_max(order.root_key);
        if let Some(why) =
            self.why_declined(&order, None, |is_refused| quota.take_record(is_refused, calls_max))
        {
            return Ok(Started::Declined(why));
        }
        let Order { root_key, payment_request, amount_msat, timeout_ms, options, details, .. } = order;
        // The claim has the custom records.
        let options = SendPaymentRequest { dest: options.dest, ..Default::default() }.encode_to_vec();
        let (id, order) = (self.new_tag(), PaymentOrder { payment_request, options });
        let payment =
            NewPayment { hash, id, root_key, order, amount_msat, fee_limit_msat: Msat::ZERO, timeout_ms };
        let attempt = Ok(AttemptRequest::tracking(NodePubkey::INTERNAL, id));
        let start =
            self.start_command(SendingCommand::Start { payment, follows: view.follows, attempt }, details);
        let (this, (reply, replied)) = (Arc::clone(self), oneshot::channel());
        // As for a routed payment, a call that has ended must not pay any more: see `start`.
        task::spawn(self.stop.clone().run_until_cancelled_owned(Box::pin(async move {
            let committed = this.propose(start, deadline).await;
            let open =
                this.read(|state| state.sending.internal_payment(&hash).filter(|one| one.id == id).cloned());
            let is_in_time = committed.is_ok() && open.is_some() && Instant::now() < deadline;
            let started = match (committed, open) {
                (_, Some(payment)) => Ok(Started::Payment(Box::new(payment))),
                (Err(error), None) => Err(error),
                (Ok(()), None) => this.own_or_blocking(scope, hash, id).await,
            };
            if reply.send(started).is_ok() && is_in_time {
                // Without the reservation, the payment fails by itself.
                let reserve = InternalCommand::Reserve { hash, id, claim }.into();
                let _ = this.propose(reserve, Instant::now() + START_WITHIN).await;
            }
            drop(permit);
        })));
        replied.await.unwrap_or_else(|_| Err(SendError::Unknown("this replica is shutting down".into())))
    }

    /// Proposes the steps of all internal payments. Never returns.
    pub async fn advance_internal(self: Arc<Self>, keys: Arc<ClusterKeys>) {
        let keys = self.keys.get_or_init(|| keys);
        let mut awaited = self.consensus.state().watch_awaited();
        loop {
            let mut due = self.read(State::due_internal_steps);
            if due.is_empty() {
                *self.unjournaled_since.lock() = None;
                let _ = timeout(TICK, awaited.changed()).await;
                continue;
            }
            // The leader may be the only replica that reaches no proxy.
            if !self.consensus.status().borrow().leads {
                sleep(TICK).await;
                let still_due = self.read(State::due_internal_steps);
                due.retain(|one| still_due.iter().any(|other| (other.id, other.step) == (one.id, one.step)));
            }
            let Some(entry) = due.iter().map(|one| one.after).max() else { continue };
            if self.is_journaled(entry).await {
                *self.unjournaled_since.lock() = None;
            } else {
                self.unjournaled_since.lock().get_or_insert_with(Instant::now);
                due.retain(|one| one.after == 0);
            }
            let advance = |DueStep { hash, id, step, paid, .. }| {
                let preimage = paid.and_then(|invoice| preimage_of(keys, &invoice));
                self.propose(
                    InternalCommand::Advance { hash, id, step, preimage }.into(),
                    Instant::now() + START_WITHIN,
                )
            };
            if !join_all(due.into_iter().map(advance)).await.iter().any(Result::is_ok) {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Returns the payments that have waited long for a journal, each with that reason.
    pub(super) fn internal_doubts(&self) -> impl Iterator<Item = (PaymentHash, String)> {
        let is_overdue = self.unjournaled_since.lock().is_some_and(|since| since.elapsed() > DOUBT_AFTER);
        let due = if is_overdue { self.read(State::due_internal_steps) } else { Vec::new() };
        due.into_iter().map(|step| (step.hash, NO_JOURNAL.to_owned()))
    }

    async fn is_journaled(&self, entry: LogIndex) -> bool {
        let views = self.front_views().into_iter().filter(has_working_copy);
        entry == 0 || planted(Mutant::InternalSkipsJournal) || is_replayable(views, entry).await
    }
}
