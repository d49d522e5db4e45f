//! `muxcli payment status`.

use super::view::{budget_json, budget_table, node_name, payment_json};
use crate::muxcli::connect::{Client, SendingApi};
use crate::muxcli::failover::CallEffect;
use crate::muxcli::failure::Failure;
use crate::muxcli::output::{json, pairs, table, yes};
use mux_proto::mux::v1::{GetSendingStatusRequest, GetSendingStatusResponse, OutgoingPayment, PayingNode};
use muxd_common::input::amount::format_amount;
use serde_json::{Value, json as value};

pub(in crate::muxcli) async fn get(client: &mut Client) -> Result<GetSendingStatusResponse, Failure> {
    client.call(CallEffect::Reads, GetSendingStatusRequest {}, SendingApi::get_sending_status).await
}

pub(super) async fn run(client: &mut Client, as_json: bool) -> Result<String, Failure> {
    let status = get(client).await?;
    Ok(if as_json { json(&to_json(&status)) } else { to_text(&status) })
}

fn to_text(status: &GetSendingStatusResponse) -> String {
    let sending = if status.needs_reconciliation {
        "off after a restore: run `muxcli payment reconcile`".to_owned()
    } else if !status.nodes.is_empty() {
        "on".to_owned()
    } else if status.remedy.is_empty() {
        "off".to_owned()
    } else {
        format!("off: {}", status.remedy)
    };
    let mut parts = vec![pairs([
        ("Sending", sending),
        ("Can send", largest(status)),
        ("In flight", status.in_flight.to_string()),
        ("Succeeded", status.succeeded.to_string()),
        ("Failed", status.failed.to_string()),
        ("Sent", format_amount(status.sent_msat)),
        ("Fees", format_amount(status.fees_msat)),
    ])];
    if !status.nodes.is_empty() {
        let header = ["PAYING NODE", "STATE", "OUTBOUND", "IN FLIGHT", "EXCLUSIVE", "LAST ERROR"];
        parts.push(table(&header, status.nodes.iter().map(node_row)));
    }
    parts.push(budget_table(&status.budgets));
    if !status.in_doubt.is_empty() {
        parts.push(table(
            &["IN DOUBT", "AMOUNT", "FRONT NODE", "REASON"],
            status.in_doubt.iter().map(doubt_row),
        ));
        parts.push(
            "ALARM: these payments stay in flight until their front node reports the outcome. Reconnect the node. If it \
             is lost for good, use `muxcli payment resolve`.\n"
                .to_owned(),
        );
    }
    parts.join("\n")
}

fn largest(status: &GetSendingStatusResponse) -> String {
    match (&status.headline, status.largest_payment_msat) {
        (Some(headline), _) if headline.state == "unchecked" => format!("unchecked. {}", headline.text),
        (_, 0) => "nothing".to_owned(),
        (_, msat) => format!("about {} in one payment", format_amount(msat)),
    }
}

fn node_row(node: &PayingNode) -> Vec<String> {
    let state = match (node.connected, node.disabled) {
        (false, _) => "disconnected",
        (true, true) => "disabled",
        (true, false) if !node.problem.is_empty() => "cannot pay",
        (true, false) => "connected",
    };
    let outbound = format_amount(node.outbound_msat);
    let error = if node.problem.is_empty() { &node.last_error } else { &node.problem };
    vec![
        node.alias.clone(),
        state.to_owned(),
        outbound,
        node.in_flight.to_string(),
        yes(node.exclusive),
        error.clone(),
    ]
}

fn doubt_row(payment: &OutgoingPayment) -> Vec<String> {
    let node = payment.attempts.last().map(node_name).unwrap_or_default();
    vec![hex::encode(&payment.hash), format_amount(payment.amount_msat), node, payment.doubt.clone()]
}

fn to_json(status: &GetSendingStatusResponse) -> Value {
    let node = |node: &PayingNode| {
        value!({
            "pubkey": hex::encode(&node.pub_key),
            "alias": node.alias,
            "connected": node.connected,
            "disabled": node.disabled,
            "outbound_msat": node.outbound_msat,
            "in_flight": node.in_flight,
            "last_error": node.last_error,
            "problem": node.problem,
            "sendable_msat": node.sendable_msat,
            "exclusive": node.exclusive,
        })
    };
    value!({
        "needs_reconciliation": status.needs_reconciliation,
        "largest_payment_msat": status.largest_payment_msat,
        "in_flight": status.in_flight,
        "succeeded": status.succeeded,
        "failed": status.failed,
        "sent_msat": status.sent_msat,
        "fees_msat": status.fees_msat,
        "nodes": status.nodes.iter().map(node).collect::<Vec<_>>(),
        "budgets": status.budgets.iter().map(budget_json).collect::<Vec<_>>(),
        "in_doubt": status.in_doubt.iter().map(payment_json).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::mux::v1::Headline;

    #[test]
    fn the_status_promises_no_amount_while_a_cap_is_unchecked() {
        let headline =
            Headline { state: "unchecked".into(), text: "It is unknown whether alice can pay.".into() };
        let status = GetSendingStatusResponse {
            largest_payment_msat: 5_000_000,
            headline: Some(headline),
            ..Default::default()
        };
        assert_eq!(largest(&status), "unchecked. It is unknown whether alice can pay.");
    }
}
