//! The client API's services, and their listener.

use super::handled::Handling;
use super::readiness::Work;
use crate::api::{
    Cluster, Context, Invoices, LndServices, LnmuxService, Webhooks, answer_elsewhere, fail_payments,
};
use crate::macaroon::{Admission, Revocations, check_revocation};
use crate::rest::connection::Http1;
use crate::rest::{Origins, Rest};
use mux_proto::lndapi::invoicesrpc::invoices_server::InvoicesServer as LndInvoicesServer;
use mux_proto::lndapi::lnrpc::lightning_server::LightningServer;
use mux_proto::lndapi::lnrpc::state_server::StateServer;
use mux_proto::lndapi::verrpc::versioner_server::VersionerServer;
use mux_proto::lnmux::service_server::ServiceServer;
use mux_proto::mux::v1::cluster_service_server::ClusterServiceServer;
use mux_proto::mux::v1::invoice_service_server::InvoiceServiceServer;
use mux_proto::mux::v1::webhook_service_server::WebhookServiceServer;
use mux_raft::network::{Guests, ServerTls, tls_incoming_until};
use muxd_common::tls::ApiTls;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_stream::StreamExt as _;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

/// Idle connections are asked for a sign of life this often, and closed without one.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Longer than a living client is silent.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// A client that begins a TLS handshake has to end it, and to say something.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Who has connected when the API stops is let in within this time.
const LATECOMERS: Duration = Duration::from_millis(400);

/// Streams that a client may open on one connection: more than the calls that are served there
/// ([`super::handled::CALLS_PER_CONNECTION`]), so that one too many is refused with a reason, and does not wait for ever at
/// its client.
const STREAMS_PER_CONNECTION: u32 = 11_000;

/// Names that `grpc.health.v1` knows, and what each needs; the empty one is the whole. The last one is no service, but those
/// calls of all that need no quorum.
const HEALTH_NAMES: [(&str, Work); 8] = [
    ("", Work::Any),
    ("lnmux.Service", Work::Any),
    ("mux.v1.InvoiceService", Work::Any),
    ("mux.v1.WebhookService", Work::Any),
    ("lnrpc.Lightning", Work::Any),
    ("invoicesrpc.Invoices", Work::Any),
    // Its status is asked for when there is no quorum.
    ("mux.v1.ClusterService", Work::WithoutQuorum),
    ("without-quorum", Work::WithoutQuorum),
];

/// What tells clients about the services. Made once: reading the descriptions takes milliseconds, and a simulation starts
/// replicas by the dozen in one process.
fn reflection() -> Result<Routes, String> {
    static MADE: OnceLock<Routes> = OnceLock::new();
    if let Some(made) = MADE.get() {
        return Ok(made.clone());
    }
    let service = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(mux_proto::DESCRIPTORS)
        // After those of the client, which have the same names and fewer fields.
        .register_encoded_file_descriptor_set(mux_proto::lndapi::DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .with_service_name("lnmux.Service")
        .with_service_name("mux.v1.ClusterService")
        .with_service_name("mux.v1.InvoiceService")
        .with_service_name("mux.v1.WebhookService")
        .with_service_name("lnrpc.Lightning")
        .with_service_name("lnrpc.State")
        .with_service_name("verrpc.Versioner")
        .with_service_name("invoicesrpc.Invoices")
        .with_service_name("routerrpc.Router")
        .with_service_name("grpc.health.v1.Health")
        .build_v1()
        .map_err(|error| super::run::chain(&error))?;
    Ok(MADE.get_or_init(|| Routes::new(service)).clone())
}

/// The calls of the API, to be served over whatever brings them.
#[derive(Clone)]
pub struct ApiRoutes {
    routes: Routes,
    health: HealthReporter,
}

impl ApiRoutes {
    /// All services. Health begins as "not serving".
    ///
    /// # Errors
    /// A text: the descriptions of the services cannot be used.
    pub async fn new(context: Arc<Context>, admission: Admission) -> Result<Self, String> {
        let (health, health_service) = tonic_health::server::health_reporter();
        let stop = context.stop();
        let services = reflection()?
            .add_service(health_service)
            .add_service(ServiceServer::new(LnmuxService(Arc::clone(&context))))
            .add_service(ClusterServiceServer::new(Cluster(Arc::clone(&context))))
            .add_service(WebhookServiceServer::new(Webhooks(Arc::clone(&context))))
            .add_service(InvoiceServiceServer::new(Invoices(Arc::clone(&context))))
            .add_service(LightningServer::new(LndServices(Arc::clone(&context))))
            .add_service(StateServer::new(LndServices(Arc::clone(&context))))
            .add_service(VersionerServer::new(LndServices(Arc::clone(&context))))
            .add_service(LndInvoicesServer::new(LndServices(Arc::clone(&context))));
        let revocations = Arc::new(Revocations::new(context.consensus()));
        let routes = services.into_axum_router();
        let routes = routes.layer(axum::middleware::from_fn_with_state(Arc::clone(&context), fail_payments));
        let routes = routes.layer(axum::middleware::from_fn_with_state(context, answer_elsewhere));
        let routes = routes.layer(axum::middleware::from_fn_with_state(revocations, check_revocation));
        let routes = routes.layer(admission).layer(Handling { stop }).into();
        let this = Self { routes, health };
        this.set_ready(|_| false).await;
        Ok(this)
    }

    /// What serves them.
    #[must_use]
    pub fn routes(&self) -> Routes {
        self.routes.clone()
    }

    /// What `grpc.health.v1` answers from now on.
    pub async fn set_ready(&self, is_ready_for: impl Fn(Work) -> bool) {
        for (name, work) in HEALTH_NAMES {
            let status = if is_ready_for(work) { ServingStatus::Serving } else { ServingStatus::NotServing };
            self.health.set_service_status(name, status).await;
        }
    }
}

/// The API's listener, running.
pub struct ApiServer {
    address: SocketAddr,
    tls: ServerTls,
    rest: Rest,
    stop: CancellationToken,
    task: JoinHandle<Result<(), tonic::transport::Error>>,
}

impl ApiServer {
    /// Serves on a bound listener until [`ApiServer::stop`]. `clients`: most connections at the same time. `origins`: whose web
    /// pages may call over REST.
    ///
    /// # Errors
    /// A text: certificate or key cannot be used, or the socket.
    pub fn start(
        api: &ApiRoutes,
        listener: TcpListener,
        tls: &ApiTls,
        clients: usize,
        origins: Origins,
    ) -> Result<Self, String> {
        let address = listener.local_addr().map_err(|error| error.to_string())?;
        let tls = ServerTls::new(&tls.cert, &tls.key, None)
            .map_err(|error| format!("api.tls_cert, api.tls_key: {error}"))?
            .with_http1();
        let rest = Rest::new(api.routes(), origins)?;
        let router = Server::builder()
            .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
            .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
            .max_concurrent_streams(STREAMS_PER_CONNECTION)
            .add_routes(rest.clone().with_services());
        let stop = CancellationToken::new();
        let stopped = stop.clone().cancelled_owned();
        let guests = Guests::new("api", clients, SILENCE_MAX);
        let (shown, patience) = (tls.clone(), HANDSHAKE_TIMEOUT);
        let incoming = tls_incoming_until(listener, shown, guests, patience, stopped, LATECOMERS);
        // Dropped with the stream when no more are coming.
        let http1 = Http1::new(rest.clone());
        let incoming = incoming.filter_map(move |connection| match connection {
            Ok(connection) => http1.take(connection).map(Ok),
            Err(error) => Some(Err(error)),
        });
        // It says goodbye to its connections when no more are coming. Told to stop by itself it would drop those that were just
        // made, with the calls in them.
        let task = tokio::spawn(router.serve_with_incoming_shutdown(incoming, std::future::pending()));
        Ok(Self { address, tls, rest, stop, task })
    }

    /// Where it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// What it shows to new connections; can be exchanged while it runs.
    #[must_use]
    pub fn tls(&self) -> ServerTls {
        self.tls.clone()
    }

    /// Waits until it ends by itself, which it should not.
    pub async fn ended(&mut self) -> String {
        match (&mut self.task).await {
            Ok(Ok(())) => "the API server ended".into(),
            Ok(Err(error)) => super::run::chain(&error),
            Err(error) => error.to_string(),
        }
    }

    /// Takes no more connections, and waits until all calls are answered: soon, if the context's token is cancelled, which has to
    /// come first.
    pub async fn stop(mut self) {
        self.stop.cancel();
        let why = self.ended().await;
        self.rest.ended().await;
        tracing::debug!(why, "API stopped");
    }
}
