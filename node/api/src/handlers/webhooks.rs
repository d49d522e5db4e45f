//! `mux.v1.WebhookService`: manages the webhooks that receive invoice state changes.

use super::RpcResult;
use super::context::{Context, deadline, fresh_request};
use super::error::ApiError;
use super::view::bytes;
use mux_proto::mux::v1 as proto;
use mux_proto::mux::v1::webhook_service_server::WebhookService;
use mux_raft::machine::{Command, Rejection, Reply, Webhook};
use muxd_replica::audit;
use muxd_replica::webhook::{Change, ConnectionPool, Message, SigningKey, Target};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::{Request, Response};

/// The timeout for the DNS lookup when a webhook is registered.
const LOOK_UP_MAX: Duration = Duration::from_secs(3);

/// The timeout for removing a dead letter after its redelivery. It is short because the client is waiting for the
/// response.
const DEAD_LETTER_REMOVAL_TIMEOUT: Duration = Duration::from_secs(3);

/// The implementation of `mux.v1.WebhookService`.
#[derive(Clone)]
pub struct Webhooks(pub Arc<Context>);

#[tonic::async_trait]
impl WebhookService for Webhooks {
    async fn add_webhook(
        &self,
        request: Request<proto::AddWebhookRequest>,
    ) -> RpcResult<proto::AddWebhookResponse> {
        let (context, deadline) = (&*self.0, deadline(request.metadata()));
        let request = request.into_inner();
        let (url, warnings) = context.validate_url(&request.url).await?;
        let command =
            Command::PutWebhook { id: None, url, description: request.description, active: !request.paused };
        let id = match context.submit(command, fresh_request(), deadline).await?.reply {
            Reply::Webhook { id } => id,
            other => return Err(ApiError::Internal(format!("unexpected reply {other:?}")).into()),
        };
        tracing::info!(webhook = id, "webhook added");
        let secret = SigningKey::of(&context.keys, id).to_text().to_string();
        Ok(Response::new(proto::AddWebhookResponse { webhook: Some(context.webhook(id)?), secret, warnings }))
    }

    async fn list_webhooks(
        &self,
        _: Request<proto::ListWebhooksRequest>,
    ) -> RpcResult<proto::ListWebhooksResponse> {
        self.0.consensus.read_barrier().await.map_err(ApiError::from)?;
        let webhooks = self.0.read(|state| state.webhooks().map(|webhook| info(webhook, state)).collect());
        Ok(Response::new(proto::ListWebhooksResponse { webhooks }))
    }

    async fn update_webhook(
        &self,
        request: Request<proto::UpdateWebhookRequest>,
    ) -> RpcResult<proto::UpdateWebhookResponse> {
        audit::describe(&request, |update| {
            format!("webhook {}{}", update.id, if update.url.is_some() { ", new URL" } else { "" })
        });
        let (context, deadline) = (&*self.0, deadline(request.metadata()));
        let proto::UpdateWebhookRequest { id, url, description, paused } = request.into_inner();
        let (url, warnings) = match url {
            Some(url) => context.validate_url(&url).await.map(|(url, warnings)| (Some(url), warnings))?,
            None => (None, Vec::new()),
        };
        let current = context.current(id).await?;
        let command = Command::PutWebhook {
            id: Some(id),
            url: url.unwrap_or(current.url),
            description: description.unwrap_or(current.description),
            active: paused.map_or(current.active, |paused| !paused),
        };
        context.submit(command, None, deadline).await?;
        tracing::info!(webhook = id, "webhook changed");
        Ok(Response::new(proto::UpdateWebhookResponse { webhook: Some(context.webhook(id)?), warnings }))
    }

    async fn remove_webhook(
        &self,
        request: Request<proto::RemoveWebhookRequest>,
    ) -> RpcResult<proto::RemoveWebhookResponse> {
        audit::describe(&request, |request| format!("webhook {}", request.id));
        let (deadline, id) = (deadline(request.metadata()), request.get_ref().id);
        self.0.submit(Command::RemoveWebhook { id }, fresh_request(), deadline).await?;
        tracing::info!(webhook = id, "webhook removed");
        Ok(Response::new(proto::RemoveWebhookResponse {}))
    }

    async fn get_webhook_secret(
        &self,
        request: Request<proto::GetWebhookSecretRequest>,
    ) -> RpcResult<proto::GetWebhookSecretResponse> {
        audit::describe(&request, |request| format!("webhook {}", request.id));
        let id = self.0.current(request.get_ref().id).await?.id;
        let secret = SigningKey::of(&self.0.keys, id).to_text().to_string();
        Ok(Response::new(proto::GetWebhookSecretResponse { secret }))
    }

    async fn test_webhook(
        &self,
        request: Request<proto::TestWebhookRequest>,
    ) -> RpcResult<proto::TestWebhookResponse> {
        audit::describe(&request, |request| format!("webhook {}", request.id));
        let webhook = self.0.current(request.get_ref().id).await?;
        let message = Message::test(webhook.id, self.0.wiring.clock.wall_ms());
        let attempt = Some(self.0.attempt(&webhook, &message).await?);
        Ok(Response::new(proto::TestWebhookResponse { attempt }))
    }

    async fn redeliver_event(
        &self,
        request: Request<proto::RedeliverEventRequest>,
    ) -> RpcResult<proto::RedeliverEventResponse> {
        audit::describe(&request, |request| format!("webhook {}", request.id));
        let is_awaited_until = request.metadata().get("grpc-timeout").map(|_| deadline(request.metadata()));
        let proto::RedeliverEventRequest { id, sequence } = request.into_inner();
        let webhook = self.0.current(id).await?;
        let found = self.0.look_up(move |cell| cell.list_events(sequence.saturating_sub(1), 1)).await?;
        let event = found.first().filter(|event| event.sequence == sequence);
        let event = event.ok_or_else(|| {
            ApiError::NotFound(format!("event {sequence} does not exist or is no longer kept"))
        })?;
        let addresses = self.0.addresses_of(std::iter::once(event)).await?;
        let change = Change::of(event, &addresses).ok_or_else(|| {
            ApiError::Invalid(format!(
                "event {sequence} is not an invoice state change, so webhooks do not receive it"
            ))
        })?;
        let attempt = self.0.attempt(&webhook, &Message::of(&change)).await?;
        let mut warnings = Vec::new();
        if attempt.delivered {
            let latest = Instant::now() + DEAD_LETTER_REMOVAL_TIMEOUT;
            let deadline = is_awaited_until.map_or(latest, |until| until.min(latest));
            warnings.extend(self.0.remove_dead_letter(id, sequence, deadline).await);
        }
        Ok(Response::new(proto::RedeliverEventResponse { attempt: Some(attempt), warnings }))
    }
}

impl Context {
    /// Validates a webhook URL. Returns the normalized URL and any warnings. A forbidden address is an error, because
    /// every delivery to it would fail.
    async fn validate_url(&self, url: &str) -> Result<(String, Vec<String>), ApiError> {
        let target = Target::parse(url).map_err(|error| ApiError::Invalid(format!("url: {error}")))?;
        let judged = timeout(LOOK_UP_MAX, self.wiring.webhooks.sender.addresses(&target)).await;
        let warnings = match judged {
            Ok(Ok(_)) => Vec::new(),
            Ok(Err(refused)) if refused.is_forbidden => {
                return Err(ApiError::Invalid(format!("url: {refused}")));
            }
            Ok(Err(unknown)) => vec![unknown.to_string()],
            Err(_) => vec![format!("the DNS lookup of {} timed out", target.host)],
        };
        Ok((target.url().to_owned(), warnings))
    }

    async fn current(&self, id: u64) -> Result<Webhook, ApiError> {
        self.consensus.read_barrier().await?;
        self.read(|state| state.webhook(id).cloned()).ok_or_else(|| webhook_not_found(id))
    }

    fn webhook(&self, id: u64) -> Result<proto::Webhook, ApiError> {
        let found = self.read(|state| state.webhook(id).map(|found| info(found, state)));
        found.ok_or_else(|| webhook_not_found(id))
    }

    /// Removes a redelivered event from the dead letters. A failure is returned only as a warning, because the delivery
    /// itself succeeded.
    async fn remove_dead_letter(&self, id: u64, sequence: u64, deadline: Instant) -> Option<String> {
        let is_dead = self.read(|state| {
            state.webhook(id).is_some_and(|webhook| webhook.dead.iter().any(|dead| dead.sequence == sequence))
        });
        if !is_dead {
            return None;
        }
        let struck = self.submit(Command::RemoveDeadLetter { id, sequence }, None, deadline).await;
        // If the webhook was removed, its dead letters were removed with it.
        let error = struck
            .err()
            .filter(|error| !matches!(error, ApiError::Rejected(Rejection::UnknownWebhook(_))))?;
        Some(format!("the event was delivered, but it may still be listed as a dead letter: {error}"))
    }

    /// Makes one attempt to deliver a message to the webhook from this replica.
    async fn attempt(&self, webhook: &Webhook, message: &Message) -> Result<proto::Attempt, ApiError> {
        let target = Target::parse(&webhook.url)
            .map_err(|error| ApiError::Precondition(format!("the webhook's URL is invalid: {error}")))?;
        let (key, now_s) = (SigningKey::of(&self.keys, webhook.id), self.wiring.clock.wall_ms() / 1_000);
        let started = Instant::now();
        let sent =
            self.wiring.webhooks.sender.send(&target, &key, message, now_s, &ConnectionPool::default()).await;
        let duration_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let error = sent.err().map(|failure| failure.error);
        Ok(proto::Attempt { delivered: error.is_none(), error: error.unwrap_or_default(), duration_ms })
    }
}

fn webhook_not_found(id: u64) -> ApiError {
    ApiError::NotFound(format!("there is no webhook {id}"))
}

fn info(webhook: &Webhook, state: &mux_raft::machine::State) -> proto::Webhook {
    let dead_letters = webhook.dead.iter().map(|dead| proto::DeadLetter {
        sequence: dead.sequence,
        hash: bytes(&dead.hash.0),
        attempts: dead.attempts,
        error: dead.error.clone(),
        time_ms: dead.time_ms,
    });
    let delivered = webhook.told.without_gap();
    proto::Webhook {
        id: webhook.id,
        url: webhook.url.clone(),
        description: webhook.description.clone(),
        paused: !webhook.active,
        created_at_ms: webhook.created_at_ms,
        delivered_sequence: delivered,
        pending_events: state.event_count_after(delivered),
        dead_letters: dead_letters.collect(),
        dead_letters_total: webhook.dead_total,
    }
}
