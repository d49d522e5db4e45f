//! Formats applications as text and as JSON.

use crate::muxcli::output::{pairs, table};
use crate::muxcli::sending::{budget_json, left_msat};
use mux_proto::mux::v1::{Application, ApplicationPrivilege, Budget, InvoiceTakeover};
use muxd_common::input::amount::format_amount;
use muxd_common::time::format_ms;
use serde_json::{Value, json as value};

pub(super) fn to_table(applications: &[Application]) -> String {
    if applications.is_empty() {
        return "No applications. Create one with `muxcli app add`.\n".to_owned();
    }
    let rows = applications.iter().map(|application| {
        vec![
            name(application),
            application.id.clone(),
            application.open_invoices.to_string(),
            format_amount(application.received_msat),
            format_amount(application.sent_msat),
            format_amount(application.fees_msat),
            application.budget.as_ref().map_or_else(|| "-".to_owned(), budget_left),
        ]
    });
    table(&["APPLICATION", "ID", "OPEN INVOICES", "RECEIVED", "SENT", "FEES", "BUDGET LEFT"], rows)
}

pub(super) fn to_text(application: &Application) -> String {
    let limit = |max: u64| if max == 0 { "unlimited".to_owned() } else { format!("at most {max}") };
    let root_keys: Vec<_> = application.root_key_ids.iter().map(u64::to_string).collect();
    let mut rows = vec![
        ("Application", name(application)),
        ("Id", application.id.clone()),
        ("Created", format_ms(application.created_at_ms)),
        ("Root keys", root_keys.join(", ")),
        ("Privileges", privileges(application).join(", ")),
        ("Calls per second", limit(application.calls_per_second_max.into())),
        (
            "Open invoices",
            format!("{} ({})", application.open_invoices, limit(application.open_invoices_max)),
        ),
        ("Accepted invoices", application.accepted_invoices.to_string()),
        ("Payments in flight", application.payments_in_flight.to_string()),
        ("Received", format_amount(application.received_msat)),
        ("Sent", format_amount(application.sent_msat)),
        ("Fees", format_amount(application.fees_msat)),
    ];
    if let Some(budget) = &application.budget {
        let limits = budget.limits.unwrap_or_default();
        rows.extend([
            ("Budget left", budget_left(budget)),
            ("Per payment", format_amount(limits.payment_max_msat)),
            ("Fee limit", format!("{} + {} ppm", format_amount(limits.fee_base_msat), limits.fee_ppm)),
        ]);
    } else {
        rows.push(("Budget", String::new()));
    }
    rows.extend(application.takeover.as_ref().map(|takeover| ("Takeover", takeover_text(takeover))));
    pairs(
        rows.into_iter().map(|(label, text)| (label, if text.is_empty() { "none".to_owned() } else { text })),
    )
}

pub(super) fn to_json(application: &Application) -> Value {
    value!({
        "id": application.id,
        "name": application.name,
        "created_at_ms": application.created_at_ms,
        "removed": application.removed,
        "calls_per_second_max": application.calls_per_second_max,
        "open_invoices_max": application.open_invoices_max,
        "accepted_invoices": application.accepted_invoices,
        "payments_in_flight": application.payments_in_flight,
        "privileges": privileges(application),
        "budget": application.budget.as_ref().map(budget_json),
        "root_key_ids": application.root_key_ids,
        "open_invoices": application.open_invoices,
        "received_msat": application.received_msat,
        "sent_msat": application.sent_msat,
        "fees_msat": application.fees_msat,
        "takeover": application.takeover.as_ref().map(|takeover| value!({
            "front_node": takeover.front_node,
            "last_add_index": takeover.last_add_index,
            "open_invoices": takeover.open_invoices,
            "settled_invoices": takeover.settled_invoices,
            "ended_at_ms": takeover.ended_at_ms,
        })),
    })
}

fn takeover_text(takeover: &InvoiceTakeover) -> String {
    let InvoiceTakeover { front_node, last_add_index, open_invoices, settled_invoices, ended_at_ms } =
        takeover;
    let progress = if *ended_at_ms == 0 {
        format!("{open_invoices} open")
    } else {
        format!("ended {}", format_ms(*ended_at_ms))
    };
    format!(
        "the invoices of {front_node} up to add_index {last_add_index}: {settled_invoices} settled since, {progress}"
    )
}

fn name(application: &Application) -> String {
    format!("{}{}", application.name, if application.removed { " (removed)" } else { "" })
}

fn budget_left(budget: &Budget) -> String {
    let per_day = budget.limits.unwrap_or_default().day_max_msat;
    format!("{} of {} per day", format_amount(left_msat(budget)), format_amount(per_day))
}

fn privileges(application: &Application) -> Vec<&'static str> {
    let names = application.privileges.iter().map(|number| match ApplicationPrivilege::try_from(*number) {
        Ok(ApplicationPrivilege::Baking) => "baking",
        Ok(ApplicationPrivilege::SignMessage) => "sign-message",
        Ok(ApplicationPrivilege::Webhooks) => "webhooks",
        Ok(ApplicationPrivilege::Administration) => "administration",
        Ok(ApplicationPrivilege::Unspecified) | Err(_) => "unknown",
    });
    names.collect()
}
