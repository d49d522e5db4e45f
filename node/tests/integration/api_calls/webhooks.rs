//! Tests webhook registration. All deliveries go to test receivers on loopback.

use super::server::{AuthenticatedChannel, NOW_MS, Server, soon};
use axum::Router;
use axum::routing::post;
use mux_proto::mux::v1::webhook_service_client::WebhookServiceClient;
use mux_proto::mux::v1::{
    AddWebhookRequest, GetWebhookSecretRequest, ListWebhooksRequest, RedeliverEventRequest,
    RemoveWebhookRequest, TestWebhookRequest, UpdateWebhookRequest,
};
use mux_raft::local::SimulatedOutcome;
use mux_raft::machine::{Command, DeadLetter, DeliveryCursor};
use mux_raft::types::PaymentHash;
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc;
use tonic::Code;

pub(crate) async fn webhooks(server: &Server) -> WebhookServiceClient<AuthenticatedChannel> {
    WebhookServiceClient::new(server.link().await)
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
async fn a_webhook_is_registered_tried_changed_and_removed() {
    let server = Server::start().await;
    let (mut api, (url, mut got)) = (webhooks(&server).await, receiver().await);
    server.add(1_000).await;
    let request = AddWebhookRequest { url: url.clone(), description: "shop".into(), paused: false };
    let added = api.add_webhook(request).await.unwrap().into_inner();
    let webhook = added.webhook.unwrap();
    assert_eq!((webhook.id, webhook.url, webhook.delivered_sequence), (1, url, 1), "from now on");
    let secret = api.get_webhook_secret(GetWebhookSecretRequest { id: 1 }).await.unwrap().into_inner().secret;
    assert!(secret == added.secret && secret.starts_with("whsec_"));

    let attempt = api.test_webhook(TestWebhookRequest { id: 1 }).await.unwrap().into_inner().attempt.unwrap();
    assert!(attempt.delivered, "{attempt:?}");
    assert!(soon(got.recv()).await.unwrap().contains("webhook.test"));
    let request = RedeliverEventRequest { id: 1, sequence: 1 };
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
async fn a_dead_letter_that_is_delivered_leaves_the_list_if_the_log_can_be_written() {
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
    let request = RedeliverEventRequest { id: 1, sequence: 1 };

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

/// These requests are rejected without opening a connection.
#[tokio::test]
async fn what_makes_no_sense_or_is_not_allowed_is_refused() {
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
    let request =
        AddWebhookRequest { url: "http://127.0.0.1/".into(), description: "x".repeat(201), paused: true };
    assert_eq!(api.add_webhook(request).await.unwrap_err().code(), Code::InvalidArgument);
    assert_eq!(api.test_webhook(TestWebhookRequest { id: 9 }).await.unwrap_err().code(), Code::NotFound);
    assert_eq!(api.remove_webhook(RemoveWebhookRequest { id: 9 }).await.unwrap_err().code(), Code::NotFound);
    let request = UpdateWebhookRequest { id: 9, paused: Some(true), ..Default::default() };
    assert_eq!(api.update_webhook(request).await.unwrap_err().code(), Code::NotFound);
}
