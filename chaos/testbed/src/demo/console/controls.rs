//! The demo's own routes. A POST needs the JSON media type, which a page of another origin cannot send without a
//! preflight request.

use super::traffic::Traffic;
use crate::cluster::{Cluster, ClusterError, ReplicaClient};
use crate::demo::DemoError;
use crate::ledger::PaymentOutcome;
use crate::payer::PaymentPlan;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use mux_proto::mux::v1::AddInvoiceRequest;
use mux_raft::types::PaymentHash;
use serde::Deserialize;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::{Mutex, OnceCell};

/// The amount that pays an invoice without one.
const ANY_AMOUNT_MSAT: u64 = 21_000;

/// The number of payments that arrive after [`Action::LoseQuorum`].
const WAITING_PAYMENTS: usize = 10;

pub(super) struct Controls {
    cluster: Mutex<Cluster>,
    clients: Vec<ReplicaClient>,
    traffic: Traffic,
    webhook_url: String,
    has_webhook: OnceCell<()>,
    is_receiver_up: AtomicBool,
}

/// `chaos/console/tests/faults.test.js` fails until it has a case for a new action.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    Traffic(bool),
    /// Whether the webhook's receiver accepts events.
    Receiver(bool),
    Kill(u64),
    Start(u64),
    /// Kills all replicas but one, and then sends payments, which the proxies hold.
    LoseQuorum,
    /// Pays an invoice in two parts.
    Pay {
        hash: PaymentHash,
        amount_msat: Option<u64>,
    },
    /// Opens a channel from a new peer with this alias to each front node.
    AddPeer(String),
}

impl Controls {
    pub(super) async fn start(
        cluster: Cluster,
        address: SocketAddr,
        with_traffic: bool,
    ) -> Result<Arc<Self>, DemoError> {
        let controls = Arc::new(Self {
            clients: cluster.replicas.iter().map(|replica| replica.client.clone()).collect(),
            traffic: Traffic::new(&cluster).await?,
            cluster: Mutex::new(cluster),
            webhook_url: format!("http://{address}/demo/webhook"),
            has_webhook: OnceCell::new(),
            is_receiver_up: AtomicBool::new(true),
        });
        if with_traffic {
            controls.act(Action::Traffic(true)).await?;
        }
        Ok(controls)
    }

    pub(super) fn router(self: Arc<Self>) -> Router {
        Router::new()
            .route("/", get(log_in))
            .route(
                "/demo/controls.js",
                get(([(CONTENT_TYPE, "text/javascript")], include_str!("controls.js"))),
            )
            .route("/demo/controls.css", get(([(CONTENT_TYPE, "text/css")], include_str!("controls.css"))))
            .route("/demo/state", get(state))
            .route("/demo/action", post(act))
            .route("/demo/webhook", post(receive_event))
            .with_state(self)
    }

    async fn act(&self, action: Action) -> Result<(), DemoError> {
        match action {
            Action::Traffic(is_on) => {
                self.traffic.switch(is_on).await?;
                self.add_webhook().await?;
            }
            Action::Receiver(is_up) => {
                self.is_receiver_up.store(is_up, Ordering::Relaxed);
                self.add_webhook().await?;
            }
            Action::Kill(id) | Action::Start(id) => {
                let mut cluster = self.cluster.lock().await;
                let at = cluster.replicas.iter().position(|replica| replica.id == id);
                let at = at.ok_or_else(|| DemoError::StepFailed(format!("there is no replica {id}")))?;
                match (action, cluster.replicas[at].process.is_running()) {
                    (Action::Kill(_), true) => {
                        cluster.replicas[at].process.kill().await.map_err(ClusterError::from)?
                    }
                    (Action::Start(_), false) => cluster.restart_replica(at)?,
                    _ => {}
                }
            }
            Action::LoseQuorum => self.lose_quorum().await?,
            Action::Pay { hash, amount_msat } => self.pay(hash, amount_msat).await?,
            Action::AddPeer(alias) => self.traffic.add_peer(&alias).await?,
        }
        Ok(())
    }

    async fn lose_quorum(&self) -> Result<(), DemoError> {
        let mut plans = Vec::new();
        for _ in 0..WAITING_PAYMENTS {
            let request = AddInvoiceRequest { amount_msat: ANY_AMOUNT_MSAT, ..AddInvoiceRequest::default() };
            let invoice = self.at_any(|client| client.add_invoice(request.clone())).await?;
            plans.push(PaymentPlan::new("without a quorum", invoice.payment_request, 1));
        }
        let mut cluster = self.cluster.lock().await;
        let mut has_survivor = false;
        for replica in &mut cluster.replicas {
            if replica.process.is_running() {
                if has_survivor {
                    replica.process.kill().await.map_err(ClusterError::from)?;
                }
                has_survivor = true;
            }
        }
        drop(cluster);
        for plan in plans {
            let payer = self.traffic.payer().clone();
            tokio::spawn(async move { payer.pay(&plan).await });
        }
        Ok(())
    }

    async fn add_webhook(&self) -> Result<(), DemoError> {
        let add = async || self.at_any(|client| client.add_webhook(&self.webhook_url)).await.map(drop);
        self.has_webhook.get_or_try_init(add).await.copied()
    }

    /// Returns when the payment has ended, which for a hold invoice takes until its decision.
    async fn pay(&self, hash: PaymentHash, amount_msat: Option<u64>) -> Result<(), DemoError> {
        let invoice = self.at_any(|client| client.invoice(hash)).await?;
        let invoice = invoice.ok_or_else(|| DemoError::StepFailed("there is no such invoice".into()))?;
        let mut plan = PaymentPlan::new("from the console", invoice.payment_request, 2);
        plan.amount_msat = amount_msat.or_else(|| (invoice.amount_msat == 0).then_some(ANY_AMOUNT_MSAT));
        let payer = self.traffic.payer();
        let id = payer.pay(&plan).await?;
        match payer.ledger().payment(id).ends.first() {
            Some(PaymentOutcome::Settled) => Ok(()),
            Some(PaymentOutcome::Failed(_)) => {
                Err(DemoError::StepFailed("the payment was failed back".into()))
            }
            _ => Err(DemoError::StepFailed("the payer has stopped waiting for the result".into())),
        }
    }

    /// Returns the result of the first replica at which the call succeeds.
    async fn at_any<'a, T, E: std::fmt::Display, F: Future<Output = Result<T, E>>>(
        &'a self,
        call: impl Fn(&'a ReplicaClient) -> F,
    ) -> Result<T, DemoError> {
        let mut last = String::new();
        for client in &self.clients {
            match call(client).await {
                Ok(result) => return Ok(result),
                Err(error) => last = error.to_string(),
            }
        }
        Err(DemoError::StepFailed(format!("no replica could serve the call: {last}")))
    }
}

impl IntoResponse for DemoError {
    fn into_response(self) -> Response {
        (StatusCode::CONFLICT, self.to_string()).into_response()
    }
}

async fn log_in(State(controls): State<Arc<Controls>>) -> Result<Redirect, DemoError> {
    let ticket = controls.at_any(ReplicaClient::login_ticket).await?;
    Ok(Redirect::to(&format!("/console/#login={ticket}")))
}

async fn state(State(controls): State<Arc<Controls>>) -> Json<Value> {
    let mut cluster = controls.cluster.lock().await;
    let replicas = cluster.replicas.iter_mut();
    let replicas: Vec<_> = replicas
        .map(|replica| json!({ "id": replica.id, "running": replica.process.is_running() }))
        .collect();
    let receiver = controls.is_receiver_up.load(Ordering::Relaxed);
    Json(json!({ "traffic": controls.traffic.is_on(), "receiver": receiver, "replicas": replicas }))
}

async fn act(State(controls): State<Arc<Controls>>, Json(action): Json<Action>) -> Result<(), DemoError> {
    controls.act(action).await
}

async fn receive_event(State(controls): State<Arc<Controls>>, _body: bytes::Bytes) -> StatusCode {
    if controls.is_receiver_up.load(Ordering::Relaxed) {
        StatusCode::OK
    } else {
        StatusCode::INTERNAL_SERVER_ERROR
    }
}
