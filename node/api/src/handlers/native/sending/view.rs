//! Converts outgoing payments and budgets to the messages of `mux.v1`.

use crate::handlers::shared::availability;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::view::bytes;
use mux_proto::mux::v1::{self, OutgoingPaymentState};
use mux_raft::machine::State;
use mux_raft::machine::sending::{Outcome, OutgoingPayment};
use mux_raft::types::{ApplicationId, PaymentHash};
use muxd_replica::payout_causes::{description, payee, remedy};
use muxd_replica::sending::payment_for;
use std::collections::BTreeMap;

/// The most payments in doubt that the status lists.
const IN_DOUBT_MAX: usize = 100;

pub(super) fn status(context: &Context) -> v1::GetSendingStatusResponse {
    let doubts = context.sender.doubts();
    let in_doubt: Vec<_> = context.read(|state| {
        state
            .payments_in_flight()
            .filter(|one| doubts.contains_key(&one.hash))
            .take(IN_DOUBT_MAX)
            .cloned()
            .collect()
    });
    let in_doubt = in_doubt.iter().map(|one| payment(context, one, &doubts)).collect();
    let available = availability::of_caller(context);
    let nodes: Vec<_> = available.payers.iter().map(|payer| payer.node.clone()).collect();
    let needs_reconciliation = context.sender.needs_reconciliation();
    let remedy = if nodes.is_empty() { context.sender.sending_remedy() } else { String::new() };
    context.read(|state| {
        let (scope, totals) = (context.scope(), state.sending_totals());
        let keys = state.unscoped().sending.budgets().keys();
        let own_keys = keys.filter(|key| scope.includes(ApplicationId::of_budget_key(**key)));
        v1::GetSendingStatusResponse {
            largest_payment_msat: available.largest_payment_msat(),
            headline: Some(availability::describe(&available)),
            nodes,
            budgets: own_keys.filter_map(|key| budget(state.unscoped(), *key)).collect(),
            needs_reconciliation,
            remedy,
            in_flight: state.payments_in_flight().count() as u64,
            in_doubt,
            succeeded: totals.succeeded,
            failed: totals.failed,
            sent_msat: totals.sent_msat,
            fees_msat: totals.fees_msat,
        }
    })
}

pub(in crate::handlers) fn budget(state: &State, root_key: u64) -> Option<v1::Budget> {
    let budget = state.sending.budgets().get(&root_key)?;
    let limits = v1::BudgetLimits {
        payment_max_msat: budget.limits.payment_max_msat.0,
        day_max_msat: budget.limits.day_max_msat.0,
        fee_base_msat: budget.limits.fee_base_msat.0,
        fee_ppm: budget.limits.fee_ppm,
    };
    Some(v1::Budget {
        root_key_id: root_key,
        name: budget.name.clone(),
        limits: Some(limits),
        spent_msat: budget.spent_msat(state.time_ms()),
        reserved_msat: state.sending.reserved_msat(root_key),
        revoked: state.active_budget(root_key).is_none(),
    })
}

pub(super) fn state(payment: &OutgoingPayment) -> OutgoingPaymentState {
    match payment.outcome() {
        None => OutgoingPaymentState::InFlight,
        Some(Outcome::Succeeded(_)) => OutgoingPaymentState::Succeeded,
        Some(Outcome::Failed(_)) => OutgoingPaymentState::Failed,
    }
}

pub(super) fn payment(
    context: &Context,
    payment: &OutgoingPayment,
    doubts: &BTreeMap<PaymentHash, String>,
) -> v1::OutgoingPayment {
    let payment = &*payment_for(payment, context.scope());
    let attempts = payment.attempts.iter().map(|attempt| v1::PaymentAttempt {
        front_node: crate::handlers::shared::view::node_key(&attempt.request.node),
        front_node_alias: context.sender.alias(&attempt.request.node),
        failure: attempt.failure.as_ref().map(|failure| failure.detail.clone()).unwrap_or_default(),
    });
    // An application can track a payment that is not its own, but does not learn the sender.
    let root_key = if context.scope().includes(payment.owner()) { payment.root_key } else { 0 };
    let budget_name = context
        .read_cluster(|state| state.sending.budgets().get(&root_key).map(|budget| budget.name.clone()));
    let calendar = context.calendar();
    let details =
        if context.scope().includes(payment.owner()) { payment.details.clone() } else { Default::default() };
    let annotation = details.annotation.unwrap_or_default();
    v1::OutgoingPayment {
        reference: annotation.reference,
        metadata: annotation.metadata.into_iter().collect(),
        recipient: details.recipient.map(|recipient| recipient.to_string()).unwrap_or_default(),
        hash: bytes(&payment.hash.0),
        index: payment.index,
        state: state(payment).into(),
        amount_msat: payment.amount_msat.0,
        fee_msat: payment.success().map_or(0, |success| success.fee_msat.0),
        fee_limit_msat: payment.fee_limit_msat.0,
        preimage: payment.success().map(|success| bytes(&success.preimage.0)).unwrap_or_default(),
        payment_request: payment.order.payment_request.clone(),
        description: description(payment).unwrap_or_default(),
        root_key_id: root_key,
        application: context.application_name(ApplicationId::of_budget_key(root_key)),
        budget_name: budget_name.unwrap_or_default(),
        created_at_ms: calendar.date(payment.created_at_ms),
        ended_at_ms: payment.end.as_ref().map_or(0, |end| calendar.date(end.time_ms)),
        failure: match payment.outcome() {
            Some(Outcome::Failed(failure)) => failure.detail.clone(),
            Some(Outcome::Succeeded(_)) | None => String::new(),
        },
        doubt: doubts.get(&payment.hash).filter(|_| payment.end.is_none()).cloned().unwrap_or_default(),
        attempts: attempts.collect(),
        destination: payee(payment).map(|payee| bytes(&payee.0)).unwrap_or_default(),
        remedy: remedy(payment).unwrap_or_default(),
        internal: payment.is_internal(),
    }
}
