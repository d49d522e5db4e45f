//! Formats outgoing payments and budgets as text and as JSON.

use crate::muxcli::annotation::metadata_text;
use crate::muxcli::output::{pairs, short, table};
use mux_proto::mux::v1::{Budget, OutgoingPayment, OutgoingPaymentState, PaymentAttempt};
use mux_raft::types::ApplicationId;
use muxd_common::input::amount::format_amount;
use muxd_common::input::shown;
use muxd_common::time::format_ms;
use serde_json::{Value, json as value};

pub(in crate::muxcli) const PAYMENT_HEADER: [&str; 8] =
    ["STARTED", "INDEX", "STATE", "AMOUNT", "FEE", "BUDGET", "HASH", "DESCRIPTION"];

pub(super) fn state_name(payment: &OutgoingPayment) -> &'static str {
    match payment.state() {
        OutgoingPaymentState::Unspecified => "unknown",
        OutgoingPaymentState::InFlight => "in-flight",
        OutgoingPaymentState::Succeeded => "succeeded",
        OutgoingPaymentState::Failed => "failed",
    }
}

/// Returns the fee of a payment that succeeded. Other payments have none.
fn fee(payment: &OutgoingPayment) -> Option<String> {
    (payment.state() == OutgoingPaymentState::Succeeded).then(|| format_amount(payment.fee_msat))
}

pub(in crate::muxcli) fn payment_row(payment: &OutgoingPayment) -> Vec<String> {
    // An application's budget has its name, and can be deleted.
    let budget = if payment.application.is_empty() { &payment.budget_name } else { &payment.application };
    vec![
        format_ms(payment.created_at_ms),
        payment.index.to_string(),
        state_name(payment).to_owned(),
        format_amount(payment.amount_msat),
        fee(payment).unwrap_or_else(|| "-".into()),
        if budget.is_empty() { "-".into() } else { budget.clone() },
        hex::encode(&payment.hash),
        payment.description.clone(),
    ]
}

pub(super) fn payment_text(payment: &OutgoingPayment) -> String {
    let rows = [
        ("Hash", hex::encode(&payment.hash)),
        ("State", state_name(payment).to_owned()),
        ("Failure", payment.failure.clone()),
        ("In doubt", payment.doubt.clone()),
        ("Destination", hex::encode(&payment.destination)),
        ("Amount", format_amount(payment.amount_msat)),
        ("Fee", fee(payment).unwrap_or_default()),
        ("Fee limit", format_amount(payment.fee_limit_msat)),
        ("Description", payment.description.clone()),
        ("Recipient", payment.recipient.clone()),
        ("Reference", payment.reference.clone()),
        ("Metadata", metadata_text(&payment.metadata)),
        ("Application", payment.application.clone()),
        ("Budget", payment.budget_name.clone()),
        ("Started", format_ms(payment.created_at_ms)),
        ("Ended", if payment.ended_at_ms == 0 { String::new() } else { format_ms(payment.ended_at_ms) }),
        ("Preimage", hex::encode(&payment.preimage)),
        ("Request", payment.payment_request.clone()),
    ];
    let text = pairs(rows.into_iter().filter(|(_, text)| !text.is_empty()));
    let remedy = if payment.remedy.is_empty() {
        String::new()
    } else {
        format!("\n{}\n", shown::line(&payment.remedy))
    };
    if payment.attempts.is_empty() {
        return text + &remedy;
    }
    let attempts = payment.attempts.iter().zip(1_u32..).map(|(attempt, number)| {
        let result = if attempt.failure.is_empty() { state_name(payment) } else { &attempt.failure };
        vec![number.to_string(), node_name(attempt), result.to_owned()]
    });
    format!("{text}\n{}{remedy}", table(&["ATTEMPT", "FRONT NODE", "RESULT"], attempts))
}

pub(super) fn node_name(attempt: &PaymentAttempt) -> String {
    if attempt.front_node_alias.is_empty() {
        short(&attempt.front_node)
    } else {
        attempt.front_node_alias.clone()
    }
}

pub(in crate::muxcli) fn payment_json(payment: &OutgoingPayment) -> Value {
    let attempt = |attempt: &PaymentAttempt| {
        value!({
            "front_node": hex::encode(&attempt.front_node),
            "front_node_alias": attempt.front_node_alias,
            "failure": attempt.failure,
        })
    };
    value!({
        "hash": hex::encode(&payment.hash),
        "index": payment.index,
        "state": state_name(payment),
        "amount_msat": payment.amount_msat,
        "fee_msat": payment.fee_msat,
        "fee_limit_msat": payment.fee_limit_msat,
        "preimage": hex::encode(&payment.preimage),
        "payment_request": payment.payment_request,
        "description": payment.description,
        "recipient": payment.recipient,
        "reference": payment.reference,
        "metadata": payment.metadata,
        "root_key_id": payment.root_key_id,
        "application": payment.application,
        "budget_name": payment.budget_name,
        "created_at_ms": payment.created_at_ms,
        "ended_at_ms": payment.ended_at_ms,
        "failure": payment.failure,
        "remedy": payment.remedy,
        "destination": hex::encode(&payment.destination),
        "doubt": payment.doubt,
        "internal": payment.internal,
        "attempts": payment.attempts.iter().map(attempt).collect::<Vec<_>>(),
    })
}

/// Returns what a budget can still spend today.
pub(in crate::muxcli) fn left_msat(budget: &Budget) -> u64 {
    let day_max_msat = if budget.revoked { 0 } else { budget.limits.unwrap_or_default().day_max_msat };
    day_max_msat.saturating_sub(budget.spent_msat).saturating_sub(budget.reserved_msat)
}

pub(super) fn budget_table(budgets: &[Budget]) -> String {
    if budgets.is_empty() {
        return "No budgets. Create one with `muxcli budget add`.\n".to_owned();
    }
    let rows = budgets.iter().map(|budget| {
        let limits = budget.limits.unwrap_or_default();
        // The key of an application's budget signs no macaroon, so it cannot be revoked.
        let is_of_application = ApplicationId::of_budget_key(budget.root_key_id).is_some();
        vec![
            budget.name.clone(),
            if is_of_application { "see app show".to_owned() } else { budget.root_key_id.to_string() },
            format_amount(limits.payment_max_msat),
            format_amount(limits.day_max_msat),
            format!("{} + {} ppm", format_amount(limits.fee_base_msat), limits.fee_ppm),
            format_amount(budget.spent_msat),
            format_amount(budget.reserved_msat),
            if budget.revoked { "revoked".to_owned() } else { format_amount(left_msat(budget)) },
        ]
    });
    table(&["BUDGET", "ROOT KEY", "PER PAYMENT", "PER DAY", "FEE LIMIT", "SPENT", "IN FLIGHT", "LEFT"], rows)
}

pub(in crate::muxcli) fn budget_json(budget: &Budget) -> Value {
    let limits = budget.limits.unwrap_or_default();
    value!({
        "name": budget.name,
        "root_key_id": budget.root_key_id,
        "payment_max_msat": limits.payment_max_msat,
        "day_max_msat": limits.day_max_msat,
        "fee_base_msat": limits.fee_base_msat,
        "fee_ppm": limits.fee_ppm,
        "spent_msat": budget.spent_msat,
        "reserved_msat": budget.reserved_msat,
        "left_msat": left_msat(budget),
        "revoked": budget.revoked,
    })
}
