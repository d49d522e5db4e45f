//! Tests webhook registration. All deliveries go to test receivers on loopback.

use super::server::{AuthenticatedChannel, Bearer, NOW_MS, Server, soon};
use axum::Router;
use axum::routing::post;
use mux_proto::mux::v1::invoice_service_client::InvoiceServiceClient;
use mux_proto::mux::v1::webhook_service_client::WebhookServiceClient;
use mux_proto::mux::v1::{
    AddInvoiceRequest, AddWebhookRequest, GetWebhookSecretRequest, ListWebhooksRequest,
    RedeliverEventRequest, RemoveWebhookRequest, TestWebhookRequest, UpdateWebhookRequest,
};
use mux_raft::local::SimulatedOutcome;
use mux_raft::machine::applications::{ApplicationCommand, ApplicationSettings, NewRootKey, Privilege};
use mux_raft::machine::sending::{AttemptTag, Failure, FailureReason, NewPayment, SendingCommand};
use mux_raft::machine::{Command, DeadLetter, DeliveryCursor, Reply};
use mux_raft::types::{ApplicationId, Msat, PaymentHash};
use muxd_replica::macaroon::{Bakery, Permission};
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc;
use tonic::Code;

pub(crate) async fn webhooks(server: &Server) -> WebhookServiceClient<AuthenticatedChannel> {
    WebhookServiceClient::new(server.link().await)
}

/// Adds the application `app<number>` with one privilege, and returns a channel with its macaroon.
pub(crate) async fn granted(server: &Server, number: u32, privilege: Privilege) -> AuthenticatedChannel {
    let (id, root_key) = (ApplicationId::new(number).unwrap(), u64::from(number));
    let settings = ApplicationSettings { privileges: [privilege].into(), ..Default::default() };
    for command in [
        ApplicationCommand::Add { id, name: format!("app{number}"), settings },
        ApplicationCommand::PutRootKey(NewRootKey {
            id: root_key,
            application: Some(id),
            ..Default::default()
        }),
    ] {
        assert_eq!(server.run(Command::Application(Box::new(command))), Reply::Done);
    }
    let macaroon =
        Bakery::new(&server.keys).bake_application(id, root_key, &Permission::of_application(), &[1; 16]);
    AuthenticatedChannel::new(
        server.channel().await,
        Bearer(hex::encode(macaroon.to_bytes()).parse().unwrap()),
    )
}

pub(crate) async fn receiver() -> (String, mpsc::Receiver<String>) {
    receiver_that(|| {}).await
}

/// Starts a receiver that calls `does` before each response.
async fn receiver_that(does: impl Fn() + Clone + Send + Sync + 'static) -> (String, mpsc::Receiver<String>) {
    let (to, got) = mpsc::channel(16);
    let hook = async move |body: String| {
        does();
        to.send(body).await.unwrap();
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/hook", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, Router::new().route("/hook", post(hook))).await });
    (url, got)
}

#[tokio::test]
async fn a_webhook_is_added_tested_updated_and_removed() {
    let server = Server::start().await;
    let (mut api, (url, mut got)) = (webhooks(&server).await, receiver().await);
    server.add(1_000).await;
    let request = AddWebhookRequest { url: url.clone(), description: "shop".into(), ..Default::default() };
    let added = api.add_webhook(request).await.unwrap().into_inner();
    let webhook = added.webhook.unwrap();
    assert_eq!((webhook.id, webhook.url, webhook.delivered_sequence), (1, url, 1), "from now on");
    let secret = api.get_webhook_secret(GetWebhookSecretRequest { id: 1 }).await.unwrap().into_inner().secret;
    assert!(secret == added.secret && secret.starts_with("whsec_"));

    let attempt = api.test_webhook(TestWebhookRequest { id: 1 }).await.unwrap().into_inner().attempt.unwrap();
    assert!(attempt.delivered, "{attempt:?}");
    assert!(soon(got.recv()).await.unwrap().contains("webhook.test"));
    let request = RedeliverEventRequest { id: 1, sequence: 1, payment: false };
    assert!(api.redeliver_event(request).await.unwrap().into_inner().attempt.unwrap().delivered);
    assert!(soon(got.recv()).await.unwrap().contains(r#""type":"invoice.open""#));

    let request = UpdateWebhookRequest { id: 1, paused: Some(true), ..Default::default() };
    api.update_webhook(request).await.unwrap();
    let listed = api.list_webhooks(ListWebhooksRequest {}).await.unwrap().into_inner().webhooks;
    assert!(listed.len() == 1 && listed[0].paused && listed[0].description == "shop", "{listed:?}");
    api.remove_webhook(RemoveWebhookRequest { id: 1 }).await.unwrap();
    assert!(api.list_webhooks(ListWebhooksRequest {}).await.unwrap().into_inner().webhooks.is_empty());
}

#[tokio::test]
async fn a_redelivered_dead_letter_is_removed_only_if_the_cluster_has_a_quorum() {
    let server = Server::start().await;
    let consensus = Arc::clone(&server.consensus);
    let weather = Arc::new(Mutex::new(SimulatedOutcome::NoQuorum));
    let sky = Arc::clone(&weather);
    let (mut api, (url, mut got)) =
        (webhooks(&server).await, receiver_that(move || consensus.set_weather(*sky.lock().unwrap())).await);
    api.add_webhook(AddWebhookRequest { url, ..Default::default() }).await.unwrap();
    let hash = PaymentHash(server.add(1_000).await.hash.as_ref().try_into().unwrap());
    let letter = DeadLetter { sequence: 1, hash, attempts: 9, error: "503".into(), time_ms: NOW_MS };
    server.run(Command::NoteDeliveries { id: 1, told: DeliveryCursor::all_until(1), dead: vec![letter] });
    let request = RedeliverEventRequest { id: 1, sequence: 1, payment: false };

    let answer = api.redeliver_event(request).await.unwrap().into_inner();
    assert!(soon(got.recv()).await.unwrap().contains("invoice.open"));
    assert!(answer.attempt.unwrap().delivered, "the receiver has it, whatever became of the log");
    assert!(
        answer.warnings.len() == 1 && answer.warnings[0].contains("still be listed"),
        "{:?}",
        answer.warnings
    );

    *weather.lock().unwrap() = SimulatedOutcome::Fair;
    server.consensus.set_weather(SimulatedOutcome::Fair);
    let listed = api.list_webhooks(ListWebhooksRequest {}).await.unwrap().into_inner().webhooks;
    assert_eq!(listed[0].dead_letters.len(), 1);
    let answer = api.redeliver_event(request).await.unwrap().into_inner();
    assert!(answer.attempt.unwrap().delivered && answer.warnings.is_empty(), "{:?}", answer.warnings);
    let listed = api.list_webhooks(ListWebhooksRequest {}).await.unwrap().into_inner().webhooks;
    assert_eq!((listed[0].dead_letters.len(), listed[0].dead_letters_total), (0, 1));
}

#[tokio::test]
async fn dead_letters_are_discarded_singly_or_together() {
    let server = Server::start().await;
    let (mut api, (url, _got)) = (webhooks(&server).await, receiver().await);
    api.add_webhook(AddWebhookRequest { url, ..Default::default() }).await.unwrap();
    for sequence in 1..=3 {
        let hash = PaymentHash(server.add(1_000).await.hash.as_ref().try_into().unwrap());
        let dead = vec![DeadLetter { sequence, hash, attempts: 9, error: "503".into(), time_ms: NOW_MS }];
        server.run(Command::NoteDeliveries { id: 1, told: DeliveryCursor::all_until(sequence), dead });
    }
    for (sequence, is_found, left) in [(Some(2), true, 2), (Some(2), false, 2), (None, true, 0)] {
        let request = mux_proto::mux::v1::DiscardDeadLettersRequest { id: 1, sequence, payment: false };
        assert_eq!(api.discard_dead_letters(request).await.is_ok(), is_found);
        let listed = api.list_webhooks(ListWebhooksRequest {}).await.unwrap().into_inner().webhooks;
        assert_eq!(listed[0].dead_letters.len(), left);
    }
}

/// These requests are rejected without opening a connection.
#[tokio::test]
async fn invalid_or_forbidden_urls_long_descriptions_and_unknown_ids_are_refused() {
    let server = Server::start().await;
    let mut api = webhooks(&server).await;
    for (url, why) in [
        ("", "empty"),
        ("ftp://127.0.0.1", "https://"),
        ("https://10.0.0.1/hook", "webhooks.allow"),
        ("https://[::1]/hook", "webhooks.allow"),
    ] {
        let request = AddWebhookRequest { url: url.into(), ..Default::default() };
        let error = api.add_webhook(request).await.unwrap_err();
        assert!(error.code() == Code::InvalidArgument && error.message().contains(why), "{url}: {error}");
    }
    let request = AddWebhookRequest {
        url: "http://127.0.0.1/".into(),
        description: "x".repeat(201),
        paused: true,
        ..Default::default()
    };
    assert_eq!(api.add_webhook(request).await.unwrap_err().code(), Code::InvalidArgument);
    assert_eq!(api.test_webhook(TestWebhookRequest { id: 9 }).await.unwrap_err().code(), Code::NotFound);
    assert_eq!(api.remove_webhook(RemoveWebhookRequest { id: 9 }).await.unwrap_err().code(), Code::NotFound);
    let request = UpdateWebhookRequest { id: 9, paused: Some(true), ..Default::default() };
    assert_eq!(api.update_webhook(request).await.unwrap_err().code(), Code::NotFound);
}

#[tokio::test]
async fn an_application_has_only_its_own_webhooks_and_they_get_only_its_events() {
    let (server, (url, mut got)) = (Server::start().await, receiver().await);
    let channel = granted(&server, 1, Privilege::Webhooks).await;
    let (mut operator, mut own) = (webhooks(&server).await, WebhookServiceClient::new(channel.clone()));
    let mut other = WebhookServiceClient::new(granted(&server, 2, Privilege::Webhooks).await);
    let new =
        |name: &str| AddWebhookRequest { url: url.clone(), application: name.into(), ..Default::default() };
    let secret = operator.add_webhook(new("app1")).await.unwrap().into_inner().secret;
    own.add_webhook(new("")).await.unwrap();
    operator.add_webhook(new("")).await.unwrap();
    server.add(1_000).await;
    let request = AddInvoiceRequest { amount_msat: 1_000, ..Default::default() };
    let hash = InvoiceServiceClient::new(channel).add_invoice(request).await.unwrap().into_inner().hash;

    let listed = own.list_webhooks(ListWebhooksRequest {}).await.unwrap().into_inner().webhooks;
    let listed: Vec<_> =
        listed.iter().map(|one| (one.id, one.application.as_str(), one.pending_events)).collect();
    assert_eq!(listed, [(1, "app1", 1), (2, "app1", 1)]);
    let shown = own.get_webhook_secret(GetWebhookSecretRequest { id: 1 }).await.unwrap().into_inner();
    assert_eq!(shown.secret, secret);

    let event = |id, sequence| RedeliverEventRequest { id, sequence, payment: false };
    for id in [1, 3] {
        let errors = [
            other.get_webhook_secret(GetWebhookSecretRequest { id }).await.unwrap_err(),
            other.test_webhook(TestWebhookRequest { id }).await.unwrap_err(),
            other.redeliver_event(event(id, 2)).await.unwrap_err(),
            other.update_webhook(UpdateWebhookRequest { id, ..Default::default() }).await.unwrap_err(),
            other.remove_webhook(RemoveWebhookRequest { id }).await.unwrap_err(),
        ];
        assert!(errors.iter().all(|error| error.code() == Code::NotFound), "{errors:?}");
    }
    assert_eq!(other.add_webhook(new("app1")).await.unwrap_err().code(), Code::NotFound);
    assert_eq!(operator.redeliver_event(event(1, 1)).await.unwrap_err().code(), Code::NotFound);
    own.redeliver_event(event(1, 2)).await.unwrap();
    assert!(soon(got.recv()).await.unwrap().contains(&hex::encode(hash)));
}

#[tokio::test]
async fn a_payment_is_redelivered_only_to_a_webhook_that_receives_it() {
    let (server, (url, mut got)) = (Server::start().await, receiver().await);
    let mut api = WebhookServiceClient::new(granted(&server, 1, Privilege::Webhooks).await);
    api.add_webhook(AddWebhookRequest { url, ..Default::default() }).await.unwrap();
    let event = |sequence| RedeliverEventRequest { id: 1, sequence, payment: true };
    assert_eq!(api.redeliver_event(event(2)).await.unwrap_err().code(), Code::FailedPrecondition);
    let switch = |payments| UpdateWebhookRequest { id: 1, payments, ..Default::default() };
    api.update_webhook(switch(Some(true))).await.unwrap();
    for number in [1_u8, 2] {
        let payment = NewPayment {
            hash: PaymentHash([number; 32]),
            id: AttemptTag([number; 16]),
            root_key: ApplicationId::new(number.into()).unwrap().budget_key(),
            order: Default::default(),
            amount_msat: Msat(1_000),
            fee_limit_msat: Msat(10),
            timeout_ms: 0,
        };
        let attempt = Err(Failure::new(FailureReason::NoRoute, "no route"));
        server.run(Command::Sending(Box::new(SendingCommand::Start { payment, follows: 0, attempt })));
    }
    let (hash, told) = (PaymentHash([1; 32]), DeliveryCursor::all_until(4));
    let dead = vec![DeadLetter { sequence: 2, hash, attempts: 9, error: "503".into(), time_ms: NOW_MS }];
    server.run(Command::Application(Box::new(ApplicationCommand::NotePaymentDeliveries {
        id: 1,
        told,
        dead,
    })));

    assert_eq!(api.redeliver_event(event(4)).await.unwrap_err().code(), Code::NotFound);
    api.redeliver_event(event(2)).await.unwrap();
    assert!(soon(got.recv()).await.unwrap().contains(r#""type":"payment.failed""#));
    let webhook = api.update_webhook(switch(None)).await.unwrap().into_inner().webhook.unwrap();
    let payments = webhook.payments.unwrap();
    assert_eq!((payments.dead_letters.len(), payments.dead_letters_total), (0, 1));
    let webhook = api.update_webhook(switch(Some(false))).await.unwrap().into_inner().webhook.unwrap();
    assert_eq!(webhook.payments, None);
}
