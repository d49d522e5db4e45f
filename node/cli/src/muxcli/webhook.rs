//! `muxcli webhook …`.

use super::app::parse_name;
use super::connect::Client;
use super::failure::Failure;
use super::output::{json, print_secret, render, short, table, warn, yes};
use clap::Subcommand;
use mux_proto::mux::v1::{
    AddWebhookRequest, Attempt, DeadLetter, DiscardDeadLettersRequest, EventTypes, GetWebhookSecretRequest,
    ListWebhooksRequest, MissedEvents, RedeliverEventRequest, RemoveWebhookRequest, TestWebhookRequest,
    UpdateWebhookRequest, Webhook,
};
use muxd_common::input::count::count;
use muxd_common::input::switch::switch;
use muxd_common::time::format_ms;
use serde_json::{Value, json as value};
use std::time::Duration;

/// Default timeout for a test or a redelivery. It is longer than a replica's own delivery timeout.
const ATTEMPT_MAX: Duration = Duration::from_secs(45);

/// `muxcli webhook …`
#[derive(Debug, Subcommand)]
pub enum WebhookCommand {
    /// Register a URL that receives all future invoice events, and print the secret that signs them.
    Add {
        /// URL to send events to, such as https://shop.example/payments
        url: String,
        /// Free-form description.
        #[arg(long, short, default_value = "")]
        description: String,
        /// Send only the events of this application, which then owns the webhook.
        #[arg(long, value_name = "NAME", value_parser = parse_name)]
        app: Option<String>,
        /// Also send the start and the end of each outgoing payment.
        #[arg(long)]
        payments: bool,
        /// Send only events of these types, such as invoice.settled,payment.failed
        #[arg(long, value_name = "TYPES", value_delimiter = ',')]
        events: Vec<String>,
    },
    /// List the webhooks and their delivery progress.
    List,
    /// Change the URL or the description of a webhook, or which events it receives.
    Change {
        /// Id of the webhook.
        #[arg(value_parser = count::<u64>)]
        id: u64,
        /// New URL.
        #[arg(long, required_unless_present_any = ["description", "payments", "events"])]
        url: Option<String>,
        /// New description.
        #[arg(long, short)]
        description: Option<String>,
        /// Whether to send outgoing payments from now on. "off" discards the undelivered ones.
        #[arg(long, value_name = "on|off", value_parser = switch)]
        payments: Option<bool>,
        /// Send only events of these types from now on, or "all".
        #[arg(long, value_name = "TYPES", value_delimiter = ',')]
        events: Option<Vec<String>>,
    },
    /// Pause deliveries until the webhook is resumed. No events are lost, unless retention removes them.
    Pause {
        /// Id of the webhook.
        #[arg(value_parser = count::<u64>)]
        id: u64,
    },
    /// Resume deliveries, starting with the events that were missed.
    Resume {
        /// Id of the webhook.
        #[arg(value_parser = count::<u64>)]
        id: u64,
    },
    /// Remove a webhook and discard its pending deliveries.
    Remove {
        /// Id of the webhook.
        #[arg(value_parser = count::<u64>)]
        id: u64,
    },
    /// Print the signing secret of a webhook.
    Secret {
        /// Id of the webhook.
        #[arg(value_parser = count::<u64>)]
        id: u64,
    },
    /// Send one test event and report the result.
    Test {
        /// Id of the webhook.
        #[arg(value_parser = count::<u64>)]
        id: u64,
    },
    /// List dead letters: undelivered events that are no longer retried.
    DeadLetters {
        /// List only the dead letters of the webhook with this id.
        #[arg(value_parser = count::<u64>)]
        id: Option<u64>,
    },
    /// Send an event again and report the result. A successful delivery removes it from the dead letters.
    Redeliver {
        /// Id of the webhook.
        #[arg(value_parser = count::<u64>)]
        id: u64,
        /// Sequence number of the event, as shown by `dead-letters`.
        #[arg(value_parser = count::<u64>)]
        sequence: u64,
        /// The event is that of an outgoing payment. These have their own sequence numbers.
        #[arg(long)]
        payment: bool,
    },
    /// Remove dead letters without delivering them.
    Discard {
        /// Id of the webhook.
        #[arg(value_parser = count::<u64>)]
        id: u64,
        /// Sequence number of the event, as shown by `dead-letters`.
        #[arg(value_parser = count::<u64>, required_unless_present = "all")]
        sequence: Option<u64>,
        /// The event is that of an outgoing payment.
        #[arg(long)]
        payment: bool,
        /// Discard all dead letters, and the ranges of missed events.
        #[arg(long, conflicts_with_all = ["sequence", "payment"])]
        all: bool,
    },
}

pub(super) async fn run(
    client: &mut Client,
    command: WebhookCommand,
    as_json: bool,
) -> Result<String, Failure> {
    match command {
        WebhookCommand::Add { url, description, app, payments, events: event_types } => {
            let (application, paused) = (app.unwrap_or_default(), false);
            let request = AddWebhookRequest { url, description, paused, application, payments, event_types };
            add(client, request, as_json).await
        }
        WebhookCommand::List => {
            let webhooks = list(client).await?;
            Ok(if as_json {
                json(&value!({ "webhooks": webhooks.iter().map(to_json).collect::<Vec<_>>() }))
            } else if webhooks.is_empty() {
                "No webhooks.\n".to_owned()
            } else {
                to_table(&webhooks)
            })
        }
        WebhookCommand::Change { id, url, description, payments, events } => {
            let event_types =
                events.map(|types| EventTypes { types: if types == ["all"] { Vec::new() } else { types } });
            let request = UpdateWebhookRequest { id, url, description, paused: None, payments, event_types };
            update(client, request, "updated", as_json).await
        }
        WebhookCommand::Pause { id } => {
            let request = UpdateWebhookRequest { id, paused: Some(true), ..Default::default() };
            update(client, request, "paused", as_json).await
        }
        WebhookCommand::Resume { id } => {
            let request = UpdateWebhookRequest { id, paused: Some(false), ..Default::default() };
            update(client, request, "resumed", as_json).await
        }
        WebhookCommand::Remove { id } => {
            let request = client.request(RemoveWebhookRequest { id });
            client.webhooks().remove_webhook(request).await.map_err(Failure::of_write)?;
            Ok(if as_json { json(&value!({ "removed": id })) } else { format!("webhook {id} was removed\n") })
        }
        WebhookCommand::Secret { id } => {
            let request = client.request(GetWebhookSecretRequest { id });
            let answer = client.webhooks().get_webhook_secret(request).await.map_err(Failure::of_read)?;
            let secret = answer.into_inner().secret;
            Ok(if as_json { json(&value!({ "secret": secret })) } else { format!("{secret}\n") })
        }
        WebhookCommand::Test { id } => {
            let request = client.request_within(TestWebhookRequest { id }, client.timeout_or(ATTEMPT_MAX));
            let answer = client.webhooks().test_webhook(request).await.map_err(Failure::of_read)?;
            format_attempt(&answer.into_inner().attempt.unwrap_or_default(), as_json)
        }
        WebhookCommand::Discard { id, sequence, payment, .. } => {
            let request = client.request(DiscardDeadLettersRequest { id, sequence, payment });
            client.webhooks().discard_dead_letters(request).await.map_err(Failure::of_write)?;
            Ok(render(as_json, &value!({ "discarded": true }), "discarded\n"))
        }
        WebhookCommand::DeadLetters { id } => dead_letters(client, id, as_json).await,
        WebhookCommand::Redeliver { id, sequence, payment } => {
            let request = RedeliverEventRequest { id, sequence, payment };
            let request = client.request_within(request, client.timeout_or(ATTEMPT_MAX));
            let answer = client.webhooks().redeliver_event(request).await.map_err(Failure::of_read)?;
            let answer = answer.into_inner();
            warn(&answer.warnings);
            format_attempt(&answer.attempt.unwrap_or_default(), as_json)
        }
    }
}

async fn add(client: &Client, wanted: AddWebhookRequest, as_json: bool) -> Result<String, Failure> {
    let request = client.request(wanted);
    let answer = client.webhooks().add_webhook(request).await.map_err(Failure::of_write)?.into_inner();
    warn(&answer.warnings);
    let webhook = answer.webhook.unwrap_or_default();
    let text = format!("webhook {} was added; its signing secret is:\n{}\n", webhook.id, answer.secret);
    let result = value!({ "webhook": to_json(&webhook), "secret": answer.secret });
    let remedy =
        format!("the new webhook's secret was not delivered: run `muxcli webhook secret {}`", webhook.id);
    print_secret(&render(as_json, &result, &text), &remedy)?;
    Ok(String::new())
}

async fn update(
    client: &Client,
    request: UpdateWebhookRequest,
    done: &str,
    as_json: bool,
) -> Result<String, Failure> {
    let answer =
        client.webhooks().update_webhook(client.request(request)).await.map_err(Failure::of_write)?;
    let answer = answer.into_inner();
    warn(&answer.warnings);
    let webhook = answer.webhook.unwrap_or_default();
    Ok(if as_json { json(&to_json(&webhook)) } else { format!("webhook {} was {done}\n", webhook.id) })
}

async fn list(client: &Client) -> Result<Vec<Webhook>, Failure> {
    let request = client.request(ListWebhooksRequest {});
    Ok(client.webhooks().list_webhooks(request).await.map_err(Failure::of_read)?.into_inner().webhooks)
}

async fn dead_letters(client: &Client, id: Option<u64>, as_json: bool) -> Result<String, Failure> {
    let webhooks = list(client).await?;
    if let Some(id) = id.filter(|id| webhooks.iter().all(|webhook| webhook.id != *id)) {
        return Err(Failure::Refused(format!("webhook {id} does not exist")));
    }
    let (mut invoices, mut payments, mut missed) = (Vec::new(), Vec::new(), Vec::new());
    for webhook in webhooks.iter().filter(|webhook| id.is_none_or(|id| id == webhook.id)) {
        invoices.extend(webhook.dead_letters.iter().map(|letter| (webhook.id, letter)));
        let letters = webhook.payments.iter().flat_map(|progress| &progress.dead_letters);
        payments.extend(letters.map(|letter| (webhook.id, letter)));
        let ranges =
            [("invoice", webhook.missed), ("payment", webhook.payments.as_ref().and_then(|all| all.missed))];
        missed.extend(ranges.into_iter().filter_map(|(topic, range)| Some((webhook.id, topic, range?))));
    }
    if as_json {
        let [invoices, payments] = [invoices, payments].map(|letters| {
            letters.into_iter().map(|(id, letter)| letter_to_json(id, letter)).collect::<Vec<_>>()
        });
        let missed = Vec::from_iter(missed.into_iter().map(|(id, topic, MissedEvents { first, last })| {
            value!({ "webhook": id, "topic": topic, "first": first, "last": last })
        }));
        return Ok(json(
            &value!({ "dead_letters": invoices, "payment_dead_letters": payments, "missed": missed }),
        ));
    }
    let mut parts = Vec::from_iter(missed.into_iter().map(|(id, topic, MissedEvents { first, last })| {
        format!(
            "Webhook {id} missed {topic} events from {first} to {last}, because retention removed them.\n"
        )
    }));
    if !invoices.is_empty() {
        parts.push(letter_table("INVOICE", &invoices));
    }
    if !payments.is_empty() {
        let table = letter_table("PAYMENT", &payments);
        parts.push(format!("Outgoing payments (redeliver them with --payment):\n{table}"));
    }
    Ok(if parts.is_empty() { "No dead letters.\n".to_owned() } else { parts.join("\n") })
}

fn letter_table(subject: &str, letters: &[(u64, &DeadLetter)]) -> String {
    let rows = letters.iter().map(|(id, letter)| {
        vec![
            id.to_string(),
            letter.sequence.to_string(),
            short(&letter.hash),
            letter.attempts.to_string(),
            format_ms(letter.time_ms),
            letter.error.clone(),
        ]
    });
    table(&["WEBHOOK", "EVENT", subject, "ATTEMPTS", "FAILED AT", "LAST ERROR"], rows)
}

fn format_attempt(attempt: &Attempt, as_json: bool) -> Result<String, Failure> {
    if !attempt.delivered {
        return Err(Failure::Refused(format!("delivery failed: {}", attempt.error)));
    }
    let text = format!("delivered in {} ms\n", attempt.duration_ms);
    Ok(render(as_json, &value!({ "delivered": true, "duration_ms": attempt.duration_ms }), &text))
}

fn to_table(webhooks: &[Webhook]) -> String {
    let mut header = vec!["ID", "STATE", "PENDING", "DEAD LETTERS", "URL", "DESCRIPTION"];
    let has_selection = webhooks.iter().any(|webhook| !webhook.event_types.is_empty());
    if has_selection
        || webhooks.iter().any(|webhook| !webhook.application.is_empty() || webhook.payments.is_some())
    {
        header.extend(["APPLICATION", "PAYMENTS"]);
        header.extend(has_selection.then_some("EVENTS"));
    }
    let rows = webhooks.iter().map(|webhook| {
        let dead_payments = webhook.payments.as_ref().map_or(0, |payments| payments.dead_letters_total);
        let row = [
            webhook.id.to_string(),
            if webhook.paused { "paused" } else { "active" }.to_owned(),
            webhook.pending_events.to_string(),
            webhook.dead_letters_total.saturating_add(dead_payments).to_string(),
            webhook.url.clone(),
            webhook.description.clone(),
            webhook.application.clone(),
            yes(webhook.payments.is_some()),
            if webhook.event_types.is_empty() { "all".into() } else { webhook.event_types.join(",") },
        ];
        row[..header.len()].to_vec()
    });
    table(&header, rows)
}

fn to_json(webhook: &Webhook) -> Value {
    let letters = |all: &[DeadLetter]| -> Vec<Value> {
        all.iter().map(|letter| letter_to_json(webhook.id, letter)).collect()
    };
    let payments = webhook.payments.as_ref().map(|payments| {
        value!({
            "delivered_sequence": payments.delivered_sequence,
            "dead_letters": letters(&payments.dead_letters),
            "dead_letters_total": payments.dead_letters_total,
        })
    });
    value!({
        "id": webhook.id,
        "url": webhook.url,
        "description": webhook.description,
        "event_types": webhook.event_types,
        "paused": webhook.paused,
        "created_at_ms": webhook.created_at_ms,
        "delivered_sequence": webhook.delivered_sequence,
        "pending_events": webhook.pending_events,
        "dead_letters": letters(&webhook.dead_letters),
        "dead_letters_total": webhook.dead_letters_total,
        "application": webhook.application,
        "payments": payments,
    })
}

fn letter_to_json(webhook: u64, letter: &DeadLetter) -> Value {
    value!({
        "webhook": webhook,
        "sequence": letter.sequence,
        "hash": hex::encode(&letter.hash),
        "attempts": letter.attempts,
        "error": letter.error,
        "time_ms": letter.time_ms,
    })
}
