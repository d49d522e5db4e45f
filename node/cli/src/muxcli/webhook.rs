//! `muxcli webhook …`.

use super::connect::Client;
use super::failure::Failure;
use super::output::{json, note, short, table};
use clap::Subcommand;
use mux_proto::mux::v1::{
    AddWebhookRequest, Attempt, DeadLetter, GetWebhookSecretRequest, ListWebhooksRequest,
    RedeliverEventRequest, RemoveWebhookRequest, TestWebhookRequest, UpdateWebhookRequest, Webhook,
};
use muxd_common::input::count::count;
use muxd_common::time::format_ms;
use serde_json::{Value, json as value};
use std::time::Duration;

/// Longer than a replica tries.
const ATTEMPT_MAX: Duration = Duration::from_secs(45);

/// `muxcli webhook …`
#[derive(Debug, Subcommand)]
pub enum WebhookCommand {
    /// Registers a URL that hears of every change of an invoice from now on, and prints the secret that they are signed with.
    Add {
        /// As in https://shop.example/payments
        url: String,
        /// For people.
        #[arg(long, short, default_value = "")]
        description: String,
    },
    /// Shows all webhooks and how far they are.
    List,
    /// Changes where a webhook goes, or its description.
    Change {
        /// Its number.
        #[arg(value_parser = count::<u64>)]
        id: u64,
        /// The new URL.
        #[arg(long, required_unless_present = "description")]
        url: Option<String>,
        /// For people.
        #[arg(long, short)]
        description: Option<String>,
    },
    /// Delivers nothing until it is resumed. Nothing is lost.
    Pause {
        /// Its number.
        #[arg(value_parser = count::<u64>)]
        id: u64,
    },
    /// Delivers again, beginning with what was missed.
    Resume {
        /// Its number.
        #[arg(value_parser = count::<u64>)]
        id: u64,
    },
    /// Removes a webhook, with what it has not delivered.
    Remove {
        /// Its number.
        #[arg(value_parser = count::<u64>)]
        id: u64,
    },
    /// Prints the secret again.
    Secret {
        /// Its number.
        #[arg(value_parser = count::<u64>)]
        id: u64,
    },
    /// Sends a test event once, and says what came of it.
    Test {
        /// Its number.
        #[arg(value_parser = count::<u64>)]
        id: u64,
    },
    /// Shows events that were given up and not delivered since.
    DeadLetters {
        /// Only this webhook's.
        #[arg(value_parser = count::<u64>)]
        id: Option<u64>,
    },
    /// Sends an event once more, and says what came of it. Delivered, it is no dead letter any more.
    Redeliver {
        /// The webhook's number.
        #[arg(value_parser = count::<u64>)]
        id: u64,
        /// The event's, as `dead-letters` shows it.
        #[arg(value_parser = count::<u64>)]
        sequence: u64,
    },
}

pub(super) async fn run(
    client: &mut Client,
    command: WebhookCommand,
    as_json: bool,
) -> Result<String, Failure> {
    match command {
        WebhookCommand::Add { url, description } => add(client, url, description, as_json).await,
        WebhookCommand::List => {
            let webhooks = list(client).await?;
            Ok(if as_json {
                json(&value!({ "webhooks": webhooks.iter().map(to_json).collect::<Vec<_>>() }))
            } else if webhooks.is_empty() {
                "There is no webhook.\n".to_owned()
            } else {
                to_table(&webhooks)
            })
        }
        WebhookCommand::Change { id, url, description } => {
            let request = UpdateWebhookRequest { id, url, description, paused: None };
            update(client, request, "changed", as_json).await
        }
        WebhookCommand::Pause { id } => {
            let request = UpdateWebhookRequest { id, paused: Some(true), ..Default::default() };
            update(client, request, "paused", as_json).await
        }
        WebhookCommand::Resume { id } => {
            let request = UpdateWebhookRequest { id, paused: Some(false), ..Default::default() };
            update(client, request, "active", as_json).await
        }
        WebhookCommand::Remove { id } => {
            let request = client.request(RemoveWebhookRequest { id });
            client.webhooks().remove_webhook(request).await.map_err(Failure::of_write)?;
            Ok(if as_json { json(&value!({ "removed": id })) } else { format!("webhook {id} is removed\n") })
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
            told(&answer.into_inner().attempt.unwrap_or_default(), as_json)
        }
        WebhookCommand::DeadLetters { id } => dead_letters(client, id, as_json).await,
        WebhookCommand::Redeliver { id, sequence } => {
            let request = RedeliverEventRequest { id, sequence };
            let request = client.request_within(request, client.timeout_or(ATTEMPT_MAX));
            let answer = client.webhooks().redeliver_event(request).await.map_err(Failure::of_read)?;
            let answer = answer.into_inner();
            warn(&answer.warnings);
            told(&answer.attempt.unwrap_or_default(), as_json)
        }
    }
}

async fn add(client: &Client, url: String, description: String, as_json: bool) -> Result<String, Failure> {
    let request = client.request(AddWebhookRequest { url, description, paused: false });
    let answer = client.webhooks().add_webhook(request).await.map_err(Failure::of_write)?.into_inner();
    warn(&answer.warnings);
    let webhook = answer.webhook.unwrap_or_default();
    Ok(if as_json {
        json(&value!({ "webhook": to_json(&webhook), "secret": answer.secret }))
    } else {
        format!("webhook {} is added; its events are signed with\n{}\n", webhook.id, answer.secret)
    })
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
    Ok(if as_json { json(&to_json(&webhook)) } else { format!("webhook {} is {done}\n", webhook.id) })
}

fn warn(warnings: &[String]) {
    warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
}

async fn list(client: &Client) -> Result<Vec<Webhook>, Failure> {
    let request = client.request(ListWebhooksRequest {});
    Ok(client.webhooks().list_webhooks(request).await.map_err(Failure::of_read)?.into_inner().webhooks)
}

async fn dead_letters(client: &Client, id: Option<u64>, as_json: bool) -> Result<String, Failure> {
    let webhooks = list(client).await?;
    if let Some(id) = id.filter(|id| webhooks.iter().all(|webhook| webhook.id != *id)) {
        return Err(Failure::Refused(format!("there is no webhook {id}")));
    }
    let wanted = webhooks.iter().filter(|webhook| id.is_none_or(|id| id == webhook.id));
    let letters: Vec<_> =
        wanted.flat_map(|webhook| webhook.dead_letters.iter().map(|letter| (webhook.id, letter))).collect();
    if as_json {
        let letters: Vec<_> = letters.iter().map(|(id, letter)| letter_to_json(*id, letter)).collect();
        return Ok(json(&value!({ "dead_letters": letters })));
    }
    if letters.is_empty() {
        return Ok("No event was given up.\n".to_owned());
    }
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
    Ok(table(&["WEBHOOK", "EVENT", "INVOICE", "ATTEMPTS", "GIVEN UP", "LAST ERROR"], rows))
}

fn told(attempt: &Attempt, as_json: bool) -> Result<String, Failure> {
    if !attempt.delivered {
        return Err(Failure::Refused(format!("not delivered: {}", attempt.error)));
    }
    Ok(if as_json {
        json(&value!({
            "delivered": true,
            "duration_ms": attempt.duration_ms,
        }))
    } else {
        format!("delivered in {} ms\n", attempt.duration_ms)
    })
}

fn to_table(webhooks: &[Webhook]) -> String {
    let rows = webhooks.iter().map(|webhook| {
        vec![
            webhook.id.to_string(),
            if webhook.paused { "paused" } else { "active" }.to_owned(),
            webhook.delivered_sequence.to_string(),
            webhook.pending_events.to_string(),
            webhook.dead_letters_total.to_string(),
            webhook.url.clone(),
            webhook.description.clone(),
        ]
    });
    table(&["ID", "STATE", "DELIVERED", "PENDING", "GIVEN UP", "URL", "DESCRIPTION"], rows)
}

fn to_json(webhook: &Webhook) -> Value {
    value!({
        "id": webhook.id,
        "url": webhook.url,
        "description": webhook.description,
        "paused": webhook.paused,
        "created_at_ms": webhook.created_at_ms,
        "delivered_sequence": webhook.delivered_sequence,
        "pending_events": webhook.pending_events,
        "dead_letters": webhook.dead_letters.iter().map(|letter| letter_to_json(webhook.id, letter)).collect::<Vec<_>>(),
        "dead_letters_total": webhook.dead_letters_total,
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
