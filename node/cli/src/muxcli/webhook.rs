//! `muxcli webhook …`.

use super::connect::Client;
use super::failure::Failure;
use super::output::{json, render, short, table, warn};
use clap::Subcommand;
use mux_proto::mux::v1::{
    AddWebhookRequest, Attempt, DeadLetter, GetWebhookSecretRequest, ListWebhooksRequest,
    RedeliverEventRequest, RemoveWebhookRequest, TestWebhookRequest, UpdateWebhookRequest, Webhook,
};
use muxd_common::input::count::count;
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
    },
    /// List the webhooks and their delivery progress.
    List,
    /// Change the URL or the description of a webhook.
    Change {
        /// Id of the webhook.
        #[arg(value_parser = count::<u64>)]
        id: u64,
        /// New URL.
        #[arg(long, required_unless_present = "description")]
        url: Option<String>,
        /// New description.
        #[arg(long, short)]
        description: Option<String>,
    },
    /// Pause deliveries until the webhook is resumed. No events are lost.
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
                "No webhooks.\n".to_owned()
            } else {
                to_table(&webhooks)
            })
        }
        WebhookCommand::Change { id, url, description } => {
            let request = UpdateWebhookRequest { id, url, description, paused: None };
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
        WebhookCommand::DeadLetters { id } => dead_letters(client, id, as_json).await,
        WebhookCommand::Redeliver { id, sequence } => {
            let request = RedeliverEventRequest { id, sequence };
            let request = client.request_within(request, client.timeout_or(ATTEMPT_MAX));
            let answer = client.webhooks().redeliver_event(request).await.map_err(Failure::of_read)?;
            let answer = answer.into_inner();
            warn(&answer.warnings);
            format_attempt(&answer.attempt.unwrap_or_default(), as_json)
        }
    }
}

async fn add(client: &Client, url: String, description: String, as_json: bool) -> Result<String, Failure> {
    let request = client.request(AddWebhookRequest { url, description, paused: false });
    let answer = client.webhooks().add_webhook(request).await.map_err(Failure::of_write)?.into_inner();
    warn(&answer.warnings);
    let webhook = answer.webhook.unwrap_or_default();
    let text = format!("webhook {} was added; its signing secret is:\n{}\n", webhook.id, answer.secret);
    Ok(render(as_json, &value!({ "webhook": to_json(&webhook), "secret": answer.secret }), &text))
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
    let wanted = webhooks.iter().filter(|webhook| id.is_none_or(|id| id == webhook.id));
    let letters: Vec<_> =
        wanted.flat_map(|webhook| webhook.dead_letters.iter().map(|letter| (webhook.id, letter))).collect();
    if as_json {
        let letters: Vec<_> = letters.iter().map(|(id, letter)| letter_to_json(*id, letter)).collect();
        return Ok(json(&value!({ "dead_letters": letters })));
    }
    if letters.is_empty() {
        return Ok("No dead letters.\n".to_owned());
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
    Ok(table(&["WEBHOOK", "EVENT", "INVOICE", "ATTEMPTS", "FAILED AT", "LAST ERROR"], rows))
}

fn format_attempt(attempt: &Attempt, as_json: bool) -> Result<String, Failure> {
    if !attempt.delivered {
        return Err(Failure::Refused(format!("delivery failed: {}", attempt.error)));
    }
    let text = format!("delivered in {} ms\n", attempt.duration_ms);
    Ok(render(as_json, &value!({ "delivered": true, "duration_ms": attempt.duration_ms }), &text))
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
    table(&["ID", "STATE", "DELIVERED", "PENDING", "DEAD LETTERS", "URL", "DESCRIPTION"], rows)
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
