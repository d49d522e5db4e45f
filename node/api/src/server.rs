//! Assembles the client API's gRPC services and runs their listener.

use crate::dispatch::{Dispatcher, dispatch};
use crate::handlers::native::{
    AddressApi, ApplicationApi, BooksApi, CertificateApi, ClockApi, ConsoleApi, CredentialKeyApi,
    DecommissionApi, DefinitionApi, FirewallApi, JoinApi, LedgerApi, OfferApi, RecoveryApi, RouteHints,
    SearchApi, SendingApi, refuse_if_suspended,
};
use crate::handlers::{
    Cluster, Context, Invoices, LnmuxService, Webhooks, add_lnd_services, answer_elsewhere,
};
use crate::handlers::{InPieces, send_attached};
use crate::hidden_paths::hide_paths;
use crate::instrument::InstrumentLayer;
use crate::rest::connection::Http1;
use crate::rest::{Origins, Rest};
use crate::sharing::share_replica;
use anyhow::anyhow;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::Response;
use mux_proto::lnmux::service_server::ServiceServer;
use mux_proto::mux::v1::address_service_server::AddressServiceServer;
use mux_proto::mux::v1::application_service_server::ApplicationServiceServer;
use mux_proto::mux::v1::books_service_server::BooksServiceServer;
use mux_proto::mux::v1::certificate_service_server::CertificateServiceServer;
use mux_proto::mux::v1::clock_service_server::ClockServiceServer;
use mux_proto::mux::v1::cluster_service_server::ClusterServiceServer;
use mux_proto::mux::v1::console_service_server::ConsoleServiceServer;
use mux_proto::mux::v1::credential_key_service_server::CredentialKeyServiceServer;
use mux_proto::mux::v1::decommission_service_server::DecommissionServiceServer;
use mux_proto::mux::v1::definition_service_server::DefinitionServiceServer;
use mux_proto::mux::v1::firewall_service_server::FirewallServiceServer;
use mux_proto::mux::v1::inspection_service_server::InspectionServiceServer;
use mux_proto::mux::v1::invoice_service_server::InvoiceServiceServer;
use mux_proto::mux::v1::join_service_server::JoinServiceServer;
use mux_proto::mux::v1::ledger_service_server::LedgerServiceServer;
use mux_proto::mux::v1::offer_service_server::OfferServiceServer;
use mux_proto::mux::v1::paying_node_service_server::PayingNodeServiceServer;
use mux_proto::mux::v1::recovery_service_server::RecoveryServiceServer;
use mux_proto::mux::v1::route_hint_service_server::RouteHintServiceServer;
use mux_proto::mux::v1::search_service_server::SearchServiceServer;
use mux_proto::mux::v1::sending_service_server::SendingServiceServer;
use mux_proto::mux::v1::statement_service_server::StatementServiceServer;
use mux_proto::mux::v1::webhook_service_server::WebhookServiceServer;
use mux_raft::network::{ConnectionLimiter, ServerTls, tls_incoming_until};
use muxd_access::audit;
use muxd_access::macaroon::{Admission, check_revocation};
use muxd_common::error_chain::chain;
use muxd_common::task;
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

/// The interval between HTTP/2 pings on an idle connection. The server closes a connection that does not respond.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest time that a client may send nothing. A live client responds to a ping sooner.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The time for a client to complete the TLS handshake and send its first bytes.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The time during shutdown in which clients that have already connected can complete their handshake.
const HANDSHAKE_GRACE: Duration = Duration::from_millis(400);

/// The HTTP/2 stream limit per connection. It exceeds [`crate::instrument::CALLS_PER_CONNECTION`], so that an excess call
/// gets an error instead of waiting forever in the client.
const STREAMS_PER_CONNECTION: u32 = 11_000;

/// The class of calls that readiness is checked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallClass {
    /// All calls.
    Any,
    /// The calls that need no quorum: status, stale reads and stateless invoices. They must stay available when the
    /// quorum is lost.
    WithoutQuorum,
}

/// The service names for `grpc.health.v1`, with the readiness that each requires. The empty name stands for the whole
/// server, and `without-quorum` for all calls that need no quorum.
const HEALTH_NAMES: [(&str, CallClass); 8] = [
    ("", CallClass::Any),
    ("lnmux.Service", CallClass::Any),
    ("mux.v1.InvoiceService", CallClass::Any),
    ("mux.v1.WebhookService", CallClass::Any),
    ("lnrpc.Lightning", CallClass::Any),
    ("invoicesrpc.Invoices", CallClass::Any),
    // Operators query the cluster status when there is no quorum.
    ("mux.v1.ClusterService", CallClass::WithoutQuorum),
    ("without-quorum", CallClass::WithoutQuorum),
];

/// Returns the gRPC reflection service. It is built once per process, because parsing the descriptors takes
/// milliseconds and a simulation starts dozens of replicas.
fn reflection() -> anyhow::Result<Routes> {
    static MADE: OnceLock<Routes> = OnceLock::new();
    if let Some(made) = MADE.get() {
        return Ok(made.clone());
    }
    let service = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(mux_proto::DESCRIPTORS)
        .register_encoded_file_descriptor_set(mux_proto::LND_DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .with_service_name("lnmux.Service")
        .with_service_name("mux.v1.AddressService")
        .with_service_name("mux.v1.ApplicationService")
        .with_service_name("mux.v1.BooksService")
        .with_service_name("mux.v1.CertificateService")
        .with_service_name("mux.v1.ClockService")
        .with_service_name("mux.v1.ClusterService")
        .with_service_name("mux.v1.ConsoleService")
        .with_service_name("mux.v1.CredentialKeyService")
        .with_service_name("mux.v1.DecommissionService")
        .with_service_name("mux.v1.DefinitionService")
        .with_service_name("mux.v1.FirewallService")
        .with_service_name("mux.v1.InspectionService")
        .with_service_name("mux.v1.InvoiceService")
        .with_service_name("mux.v1.LedgerService")
        .with_service_name("mux.v1.JoinService")
        .with_service_name("mux.v1.OfferService")
        .with_service_name("mux.v1.PayingNodeService")
        .with_service_name("mux.v1.RecoveryService")
        .with_service_name("mux.v1.RouteHintService")
        .with_service_name("mux.v1.SearchService")
        .with_service_name("mux.v1.SendingService")
        .with_service_name("mux.v1.StatementService")
        .with_service_name("mux.v1.WebhookService")
        .with_service_name("lnrpc.Lightning")
        .with_service_name("lnrpc.State")
        .with_service_name("verrpc.Versioner")
        .with_service_name("chainrpc.ChainNotifier")
        .with_service_name("invoicesrpc.Invoices")
        .with_service_name("routerrpc.Router")
        .with_service_name("signrpc.Signer")
        .with_service_name("walletrpc.WalletKit")
        .with_service_name("grpc.health.v1.Health")
        .build_v1()
        .map_err(|error| anyhow!(chain(&error)))?;
    Ok(MADE.get_or_init(|| Routes::new(service)).clone())
}

/// Adds the services that answer calls in the scope of `context`.
fn add_services(routes: Routes, context: Arc<Context>) -> axum::Router {
    let routes = routes
        .add_service(AddressServiceServer::new(AddressApi(Arc::clone(&context))))
        .add_service(ApplicationServiceServer::new(ApplicationApi(Arc::clone(&context))))
        .add_service(LedgerServiceServer::new(LedgerApi(Arc::clone(&context))))
        .add_service(StatementServiceServer::new(LedgerApi(Arc::clone(&context))))
        .add_service(ServiceServer::new(LnmuxService(Arc::clone(&context))))
        .add_service(BooksServiceServer::new(BooksApi(Arc::clone(&context))))
        .add_service(CertificateServiceServer::new(CertificateApi(Arc::clone(&context))))
        .add_service(CredentialKeyServiceServer::new(CredentialKeyApi(Arc::clone(&context))))
        .add_service(ClockServiceServer::new(ClockApi(Arc::clone(&context))))
        .add_service(RecoveryServiceServer::new(RecoveryApi(Arc::clone(&context))))
        .add_service(ClusterServiceServer::new(Cluster(Arc::clone(&context))))
        .add_service(ConsoleServiceServer::new(ConsoleApi(Arc::clone(&context))))
        .add_service(InspectionServiceServer::new(ConsoleApi(Arc::clone(&context))))
        .add_service(WebhookServiceServer::new(Webhooks(Arc::clone(&context))))
        .add_service(FirewallServiceServer::new(FirewallApi(Arc::clone(&context))))
        .add_service(RouteHintServiceServer::new(RouteHints(Arc::clone(&context))))
        .add_service(DefinitionServiceServer::new(DefinitionApi(Arc::clone(&context))))
        .add_service(DecommissionServiceServer::new(DecommissionApi(Arc::clone(&context))))
        .add_service(JoinServiceServer::new(JoinApi(Arc::clone(&context))))
        .add_service(OfferServiceServer::new(OfferApi(Arc::clone(&context))))
        .add_service(PayingNodeServiceServer::new(SendingApi(Arc::clone(&context))))
        .add_service(SearchServiceServer::new(SearchApi(Arc::clone(&context))))
        .add_service(SendingServiceServer::new(SendingApi(Arc::clone(&context))))
        .add_service(InvoiceServiceServer::new(Invoices(Arc::clone(&context))));
    let routes = add_lnd_services(routes, &context).into_axum_router();
    routes.layer(from_fn_with_state(context, serve))
}

/// Refuses an unserved RPC, or runs and audits the call. This is one layer, because each outer layer clones it.
async fn serve(State(context): State<Arc<Context>>, request: Request, next: Next) -> Response {
    let path = request.uri().path();
    let refusal =
        context.refuse_spent_token(request.extensions()).or_else(|| answer_elsewhere(&context, path));
    if let Some(refusal) = refusal.or_else(|| refuse_if_suspended(&context, path)) {
        return refusal.into_http();
    }
    let in_pieces = request.extensions().get::<InPieces>().is_some();
    send_attached(audit::log_action(request, next).await, in_pieces)
}

/// The client API's services with their middleware, independent of the transport.
#[derive(Clone)]
pub struct ApiRoutes {
    routes: Routes,
    health: HealthReporter,
}

impl ApiRoutes {
    /// Assembles all services. The health status starts as `NOT_SERVING`.
    ///
    /// # Errors
    /// The protobuf descriptors are invalid.
    pub async fn new(context: Arc<Context>, admission: Admission) -> Result<Self, String> {
        let (health, health_service) = tonic_health::server::health_reporter();
        let stop = context.stop();
        let revocations = Arc::clone(&context.revocations);
        let routes = reflection().map_err(|error| format!("{error:#}"))?;
        let routes = add_services(routes.add_service(health_service), Arc::clone(&context));
        let shares = Arc::clone(&context.shares);
        let dispatcher = Arc::new(Dispatcher::new(context, |own| add_services(Routes::default(), own)));
        // Outermost first. Each `layer` call would add a boxed service, which every outer layer clones for each request.
        let middleware = (
            InstrumentLayer { stop },
            admission.with_applications(),
            from_fn_with_state(shares, share_replica),
            from_fn(hide_paths),
            from_fn_with_state(revocations, check_revocation),
            from_fn_with_state(dispatcher, dispatch),
        );
        let routes = routes.layer(middleware).into();
        let this = Self { routes, health };
        this.set_ready(|_| false).await;
        Ok(this)
    }

    /// Returns the routes for a gRPC server.
    #[must_use]
    pub fn routes(&self) -> Routes {
        self.routes.clone()
    }

    /// Updates the statuses that `grpc.health.v1` reports.
    pub async fn set_ready(&self, is_ready_for: impl Fn(CallClass) -> bool) {
        for (name, work) in HEALTH_NAMES {
            let status = if is_ready_for(work) { ServingStatus::Serving } else { ServingStatus::NotServing };
            self.health.set_service_status(name, status).await;
        }
    }
}

/// The running server of the client API.
pub struct ApiServer {
    address: SocketAddr,
    tls: ServerTls,
    rest: Rest,
    stop: CancellationToken,
    task: JoinHandle<Result<(), tonic::transport::Error>>,
}

impl ApiServer {
    /// Serves the API on `listener` until [`ApiServer::stop`]. `clients` limits the concurrent connections, and
    /// `origins` lists the web origins that may use REST. With `client_ca` (PEM), every client needs a
    /// certificate from that CA.
    ///
    /// # Errors
    /// The certificate, the key or the socket is unusable.
    pub fn start(
        api: &ApiRoutes,
        listener: TcpListener,
        tls: &ApiTls,
        client_ca: Option<&[u8]>,
        clients: usize,
        origins: Origins,
    ) -> anyhow::Result<Self> {
        let address = listener.local_addr()?;
        let also = if client_ca.is_some() { ", security.client_ca" } else { "" };
        let tls = ServerTls::new(&tls.cert, &tls.key, client_ca)
            .map_err(|error| anyhow!("api.tls_cert, api.tls_key{also}: {error}"))?
            .with_http1();
        let rest = Rest::new(api.routes(), origins);
        let router = Server::builder()
            .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
            .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
            .max_concurrent_streams(STREAMS_PER_CONNECTION)
            .add_routes(rest.clone().with_services());
        let stop = CancellationToken::new();
        let stopped = stop.clone().cancelled_owned();
        let limiter = ConnectionLimiter::new("api", clients, SILENCE_MAX);
        let (shown, handshake_timeout) = (tls.clone(), HANDSHAKE_TIMEOUT);
        let incoming =
            tls_incoming_until(listener, shown, limiter, handshake_timeout, stopped, HANDSHAKE_GRACE);
        // `http1` is dropped with the stream of incoming connections, which stops the HTTP/1.1 connections.
        let http1 = Http1::new(rest.clone());
        let incoming = incoming.filter_map(move |connection| match connection {
            Ok(connection) => http1.take(connection).map(Ok),
            Err(error) => Some(Err(error)),
        });
        // tonic closes its connections gracefully when the incoming stream ends. A shutdown signal would instead drop
        // newly accepted connections together with their calls.
        let task = task::spawn(router.serve_with_incoming_shutdown(incoming, std::future::pending()));
        Ok(Self { address, tls, rest, stop, task })
    }

    /// Returns the listen address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the TLS configuration for new connections, which can be replaced while the server runs.
    #[must_use]
    pub fn tls(&self) -> ServerTls {
        self.tls.clone()
    }

    /// Waits until the server task exits, and returns the reason. Before [`ApiServer::stop`], an exit is a failure.
    pub async fn ended(&mut self) -> String {
        match (&mut self.task).await {
            Ok(Ok(())) => "the API server exited".into(),
            Ok(Err(error)) => chain(&error),
            Err(error) => error.to_string(),
        }
    }

    /// Stops accepting connections and waits for all calls to complete. Cancel the context's stop token first, so that
    /// the calls complete promptly.
    pub async fn stop(mut self) {
        self.stop.cancel();
        let why = self.ended().await;
        self.rest.ended().await;
        tracing::debug!(why, "API stopped");
    }
}
