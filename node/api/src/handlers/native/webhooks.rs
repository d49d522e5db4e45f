//! `mux.v1.WebhookService`: manages the webhooks that receive invoice state changes and outgoing payments.

use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::{Context, deadline, fresh_request};
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::view::bytes;
use futures::future::BoxFuture;
use mux_proto::mux::raft::v1::relay_request::Call;
use mux_proto::mux::raft::v1::{RelayResponse, ReportRequest};
use mux_proto::mux::v1 as proto;
use mux_proto::mux::v1::webhook_service_server::WebhookService;
use mux_raft::machine::applications::{ApplicationCommand, NewWebhook, PaymentDeliveries};
use mux_raft::machine::{Command, DeadLetter, MissedEvents, Rejection, Reply, ScopedState, State, Webhook};
use mux_raft::types::{ApplicationId, ReplicaId, Scope};
use muxd_access::audit;
use muxd_replica::webhook::{ConnectionPool, EVENT_TYPES, FeedReader, Message, Sender, SigningKey, Target};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::{Request, Response, Status};

/// The timeout for the DNS lookup when a webhook is registered.
const LOOK_UP_MAX: Duration = Duration::from_secs(3);

/// The timeout for removing a dead letter after its redelivery. It is short because the client is waiting for the
/// response.
const DEAD_LETTER_REMOVAL_TIMEOUT: Duration = Duration::from_secs(3);

/// The time for the leader's test. It exceeds the timeouts of one attempt, and is below that of `muxcli`.
const LEADER_TEST_MAX: Duration = Duration::from_secs(30);

/// The implementation of `mux.v1.WebhookService`.
#[derive(Clone)]
pub struct Webhooks(pub Arc<Context>);

/// A webhook with the parts that the state keeps beside its record.
struct FoundWebhook {
    webhook: Webhook,
    owner: Option<ApplicationId>,
    payments: Option<PaymentDeliveries>,
    event_types: Vec<String>,
    pending_events: u64,
    /// For invoices, and for outgoing payments.
    missed: [Option<MissedEvents>; 2],
}

impl FoundWebhook {
    fn find(state: ScopedState<'_>, id: u64) -> Option<Self> {
        let (webhook, all) = (state.webhook(id)?.clone(), state.unscoped());
        let owner = all.applications.webhook_owner(id);
        let pending_events = all.scoped(Scope::of(owner)).event_count_after(webhook.told.without_gap());
        let missed = [false, true].map(|of_payments| all.applications.missed_events(id, of_payments));
        Some(Self {
            webhook,
            owner,
            payments: all.applications.payment_deliveries(id).cloned(),
            event_types: all.applications.event_types(id).into_iter().flatten().cloned().collect(),
            pending_events,
            missed,
        })
    }

    /// Returns the command that removes an event from the dead letters, if it is one.
    fn removal_of(&self, sequence: u64, is_payment: bool) -> Option<Command> {
        let id = self.webhook.id;
        let (dead, command) = if is_payment {
            let command = ApplicationCommand::RemovePaymentDeadLetter { id, sequence };
            (&self.payments.as_ref()?.dead, Command::Application(Box::new(command)))
        } else {
            (&self.webhook.dead, Command::RemoveDeadLetter { id, sequence })
        };
        dead.iter().any(|letter| letter.sequence == sequence).then_some(command)
    }
}

#[tonic::async_trait]
impl WebhookService for Webhooks {
    async fn add_webhook(
        &self,
        request: Request<proto::AddWebhookRequest>,
    ) -> RpcResult<proto::AddWebhookResponse> {
        let (context, deadline) = (&*self.0, deadline(request.metadata()));
        let owner = context.requested_owner(&request.get_ref().application).await?;
        if owner.is_some() {
            audit::describe(&request, |_| format!("application {}", context.application_name(owner)));
        }
        let proto::AddWebhookRequest { url, description, paused, payments, event_types, .. } =
            request.into_inner();
        let types = Some(selected_types(&event_types)?).filter(|types| !types.is_empty());
        let payments = payments || names_payments(types.as_ref());
        let (url, warnings) = context.validate_url(&url).await?;
        let new = NewWebhook { owner, url, description, active: !paused, payments };
        let command = Command::Application(Box::new(ApplicationCommand::AddWebhook(new)))
            .extended(|extension| extension.event_types = types);
        let id = match context.submit(command, fresh_request(), deadline).await?.reply {
            Reply::Webhook { id } => id,
            other => return Err(ApiError::unexpected(&other).into()),
        };
        tracing::info!(webhook = id, "webhook added");
        let secret = SigningKey::of_valid(&context.valid_keys()?, id, owner).to_text().to_string();
        Ok(Response::new(proto::AddWebhookResponse { webhook: Some(context.webhook(id)?), secret, warnings }))
    }

    async fn list_webhooks(
        &self,
        _: Request<proto::ListWebhooksRequest>,
    ) -> RpcResult<proto::ListWebhooksResponse> {
        self.0.consensus.read_barrier().await.map_err(ApiError::from)?;
        let found: Vec<_> = self
            .0
            .read(|state| state.webhooks().filter_map(|one| FoundWebhook::find(state, one.id)).collect());
        let webhooks = found.into_iter().map(|found| info(&self.0, found)).collect();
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
        let proto::UpdateWebhookRequest { id, url, description, paused, payments, event_types } =
            request.into_inner();
        let types = event_types.map(|selection| selected_types(&selection.types)).transpose()?;
        let payments = payments.or_else(|| names_payments(types.as_ref()).then_some(true));
        let (url, warnings) = match url {
            Some(url) => context.validate_url(&url).await.map(|(url, warnings)| (Some(url), warnings))?,
            None => (None, Vec::new()),
        };
        let FoundWebhook { webhook: found, payments: deliveries, .. } = context.current(id).await?;
        let switch =
            |enabled| Command::Application(Box::new(ApplicationCommand::SetWebhookPayments { id, enabled }));
        // The feature level can forbid this step, so it comes first. Discarding events is final, so it comes last.
        if payments == Some(true) && deliveries.is_none() {
            context.submit(switch(true), fresh_request(), deadline).await?;
        }
        let put = |state: &State| {
            let current = state.applications.webhook(id).unwrap_or(&found);
            Ok(Command::PutWebhook {
                id: Some(id),
                url: url.as_ref().unwrap_or(&current.url).clone(),
                description: description.as_ref().unwrap_or(&current.description).clone(),
                active: paused.map_or(current.active, |paused| !paused),
            }
            .extended(|extension| extension.event_types.clone_from(&types)))
        };
        context.submit_derived(put, deadline).await?;
        if payments == Some(false) && deliveries.is_some() {
            context.submit(switch(false), fresh_request(), deadline).await?;
        }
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
        let found = self.0.current(request.get_ref().id).await?;
        let secret =
            SigningKey::of_valid(&self.0.valid_keys()?, found.webhook.id, found.owner).to_text().to_string();
        Ok(Response::new(proto::GetWebhookSecretResponse { secret }))
    }

    async fn test_webhook(
        &self,
        request: Request<proto::TestWebhookRequest>,
    ) -> RpcResult<proto::TestWebhookResponse> {
        audit::describe(&request, |request| format!("webhook {}", request.id));
        let found = self.0.current(request.get_ref().id).await?;
        let attempt = match self.0.test_on_leader(found.webhook.id).await? {
            Some(attempt) => attempt,
            None => self.0.test_webhook_here(found.webhook.id).await?,
        };
        Ok(Response::new(proto::TestWebhookResponse { attempt: Some(attempt) }))
    }

    async fn redeliver_event(
        &self,
        request: Request<proto::RedeliverEventRequest>,
    ) -> RpcResult<proto::RedeliverEventResponse> {
        audit::describe(&request, |request| format!("webhook {}", request.id));
        let is_awaited_until = request.metadata().get("grpc-timeout").map(|_| deadline(request.metadata()));
        let request = request.into_inner();
        let found = self.0.current(request.id).await?;
        let message = message_of(&self.0, &found, request.sequence, request.payment).await?;
        let attempt = self.0.attempt(&found, &message).await?;
        let mut warnings = Vec::new();
        if attempt.delivered {
            let latest = Instant::now() + DEAD_LETTER_REMOVAL_TIMEOUT;
            let deadline = is_awaited_until.map_or(latest, |until| until.min(latest));
            warnings.extend(self.0.remove_dead_letter(request, deadline).await);
        }
        Ok(Response::new(proto::RedeliverEventResponse { attempt: Some(attempt), warnings }))
    }

    async fn discard_dead_letters(
        &self,
        request: Request<proto::DiscardDeadLettersRequest>,
    ) -> RpcResult<proto::DiscardDeadLettersResponse> {
        let proto::DiscardDeadLettersRequest { id, sequence, payment } = *request.get_ref();
        let which = sequence.map_or_else(|| "all".to_owned(), |sequence| format!("event {sequence}"));
        audit::describe(&request, |_| format!("webhook {id}, {which}"));
        let found = self.0.current(id).await?;
        let command = match sequence {
            None => Command::Application(Box::new(ApplicationCommand::DiscardDeadLetters { id })),
            Some(sequence) => found.removal_of(sequence, payment).ok_or_else(|| {
                ApiError::NotFound(format!("{which} is not a dead letter: see `muxcli webhook dead-letters`"))
            })?,
        };
        self.0.submit(command, fresh_request(), deadline(request.metadata())).await?;
        Ok(Response::new(proto::DiscardDeadLettersResponse {}))
    }
}

impl Context {
    /// Validates a webhook URL. Returns the normalized URL and any warnings. A forbidden address is an error, because
    /// every delivery to it would fail.
    async fn validate_url(&self, url: &str) -> Result<(String, Vec<String>), ApiError> {
        let target = Target::parse(url).map_err(|error| ApiError::Invalid(format!("url: {error}")))?;
        self.consensus.read_barrier().await?;
        let sender = self.webhook_sender();
        let judged = timeout(LOOK_UP_MAX, sender.addresses(&target)).await;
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

    pub(super) fn webhook_sender(&self) -> Sender {
        let effective = self.read_cluster(|state| self.definition.at(state));
        self.wiring.webhooks.sender.allowing(&effective.webhook_networks)
    }

    /// Lets the leader make the attempt, because it makes the real deliveries, with its own configuration and network.
    /// Returns `None` if this replica is the leader, or if there is none.
    async fn test_on_leader(&self, id: u64) -> Result<Option<proto::Attempt>, ApiError> {
        let leader = {
            let status = self.consensus.status();
            let status = status.borrow();
            status.leader.filter(|leader| *leader != status.id)
        };
        let Some(leader) = leader else { return Ok(None) };
        let call = Call::Report(ReportRequest { test_webhook: Some(id), ..Default::default() });
        attempt_of_leader(leader, self.consensus.relay(leader, call)).await
    }

    pub(super) async fn test_webhook_here(&self, id: u64) -> Result<proto::Attempt, ApiError> {
        let found = self.find_webhook(id)?;
        self.attempt(&found, &Message::test(id, self.wiring.clock.wall_ms())).await
    }

    async fn current(&self, id: u64) -> Result<FoundWebhook, ApiError> {
        self.consensus.read_barrier().await?;
        self.find_webhook(id)
    }

    fn find_webhook(&self, id: u64) -> Result<FoundWebhook, ApiError> {
        let found = self.read(|state| FoundWebhook::find(state, id));
        found.ok_or_else(|| ApiError::NotFound(format!("there is no webhook {id}")))
    }

    fn webhook(&self, id: u64) -> Result<proto::Webhook, ApiError> {
        Ok(info(self, self.find_webhook(id)?))
    }

    /// Removes a redelivered event from the dead letters. A failure is returned only as a warning, because the delivery
    /// itself succeeded.
    async fn remove_dead_letter(
        &self,
        event: proto::RedeliverEventRequest,
        deadline: Instant,
    ) -> Option<String> {
        let proto::RedeliverEventRequest { id, sequence, payment } = event;
        let command = self.find_webhook(id).ok()?.removal_of(sequence, payment)?;
        let struck = self.submit(command, None, deadline).await;
        // If the webhook was removed, its dead letters were removed with it.
        let error = struck
            .err()
            .filter(|error| !matches!(error, ApiError::Rejected(Rejection::UnknownWebhook(_))))?;
        Some(format!("the event was delivered, but it may still be listed as a dead letter: {error}"))
    }

    /// Makes one attempt to deliver a message to the webhook from this replica.
    async fn attempt(&self, found: &FoundWebhook, message: &Message) -> Result<proto::Attempt, ApiError> {
        let target = Target::parse(&found.webhook.url)
            .map_err(|error| ApiError::Precondition(format!("the webhook's URL is invalid: {error}")))?;
        let key = SigningKey::of_valid(&self.valid_keys()?, found.webhook.id, found.owner);
        let now_s = self.wiring.clock.wall_ms() / 1_000;
        let started = Instant::now();
        let sent =
            self.webhook_sender().send(&target, &key, message, now_s, &ConnectionPool::default()).await;
        let duration_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let error = sent.err().map(|failure| failure.error);
        Ok(proto::Attempt { delivered: error.is_none(), error: error.unwrap_or_default(), duration_ms })
    }
}

async fn attempt_of_leader(
    leader: ReplicaId,
    relayed: BoxFuture<'_, Result<RelayResponse, Status>>,
) -> Result<Option<proto::Attempt>, ApiError> {
    let why = match timeout(LEADER_TEST_MAX, relayed).await {
        Ok(Ok(response)) => return Ok(response.webhook_attempt),
        Ok(Err(status)) => status.message().to_owned(),
        Err(_) => format!("no response within {} s: check `muxcli status`", LEADER_TEST_MAX.as_secs()),
    };
    Err(ApiError::Unavailable(format!("the leader, replica {leader}: {why}")))
}

fn selected_types(names: &[String]) -> Result<BTreeSet<String>, ApiError> {
    let known = |name: &String| EVENT_TYPES.into_iter().find(|known| known.eq_ignore_ascii_case(name.trim()));
    let types: Option<_> = names.iter().map(|name| known(name).map(str::to_owned)).collect();
    types.ok_or_else(|| ApiError::Invalid(format!("event_types: choose from {}", EVENT_TYPES.join(", "))))
}

fn names_payments(types: Option<&BTreeSet<String>>) -> bool {
    types.into_iter().flatten().any(|name| name.starts_with("payment."))
}

/// Builds the message of an event. It reads in the scope of the webhook's owner, so that not even an operator can send one
/// application's event to another.
async fn message_of(
    context: &Context,
    found: &FoundWebhook,
    sequence: u64,
    is_payment: bool,
) -> Result<Message, ApiError> {
    if is_payment && found.payments.is_none() {
        return Err(ApiError::Precondition(format!(
            "webhook {0} does not receive outgoing payments: run muxcli webhook change {0} --payments on",
            found.webhook.id
        )));
    }
    let (consensus, blocking, addresses) =
        (&context.consensus, &context.wiring.blocking, &*context.addresses);
    let reader = FeedReader { scope: Scope::of(found.owner), consensus, blocking, addresses };
    let message = reader
        .message(sequence, is_payment)
        .await
        .map_err(|error| ApiError::Internal(format!("{error:#}")))?;
    message.ok_or_else(|| {
        let place = if found.owner.is_some() { " in the webhook's application" } else { "" };
        ApiError::NotFound(format!(
            "event {sequence} does not exist{place}, is no longer kept, or is not a state change"
        ))
    })
}

fn info(context: &Context, found: FoundWebhook) -> proto::Webhook {
    let FoundWebhook { webhook, owner, payments, event_types, pending_events, missed } = found;
    let [missed, missed_payments] =
        missed.map(|range| range.map(|MissedEvents { first, last }| proto::MissedEvents { first, last }));
    proto::Webhook {
        id: webhook.id,
        url: webhook.url,
        description: webhook.description,
        paused: !webhook.active,
        created_at_ms: context.calendar().date(webhook.created_at_ms),
        delivered_sequence: webhook.told.without_gap(),
        event_types,
        pending_events,
        missed,
        dead_letters: webhook.dead.into_iter().map(dead_letter).collect(),
        dead_letters_total: webhook.dead_total,
        application: context.application_name(owner),
        payments: payments.map(|payments| proto::WebhookPayments {
            delivered_sequence: payments.told.without_gap(),
            dead_letters: payments.dead.into_iter().map(dead_letter).collect(),
            dead_letters_total: payments.dead_total,
            missed: missed_payments,
        }),
    }
}

fn dead_letter(letter: DeadLetter) -> proto::DeadLetter {
    let DeadLetter { sequence, hash, attempts, error, time_ms } = letter;
    proto::DeadLetter { sequence, hash: bytes(&hash.0), attempts, error, time_ms }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_test_fails_as_unavailable_if_the_leader_never_responds() {
        let failed = attempt_of_leader(2, Box::pin(std::future::pending())).await;
        assert!(matches!(failed, Err(ApiError::Unavailable(why)) if why.contains("replica 2: no response")));
    }
}
