//! Connects to the first replica that responds, and fails over to the next replica when a call fails.

mod settings;
mod version_check;

pub(super) use settings::certificate;

use super::args::ConnectionArgs;
use super::endpoint::{CertificateTrust, ReplicaEndpoint};
use super::failover::{CallEffect, Failover, FailoverAction};
use super::failure::{Failure, client_certificate_remedy};
use futures::{StreamExt as _, stream::FuturesUnordered};
use mux_proto::lnrpc::lightning_client::LightningClient;
use mux_proto::mux::v1::application_service_client::ApplicationServiceClient;
use mux_proto::mux::v1::books_service_client::BooksServiceClient;
use mux_proto::mux::v1::certificate_service_client::CertificateServiceClient;
use mux_proto::mux::v1::clock_service_client::ClockServiceClient;
use mux_proto::mux::v1::cluster_service_client::ClusterServiceClient;
use mux_proto::mux::v1::console_service_client::ConsoleServiceClient;
use mux_proto::mux::v1::credential_key_service_client::CredentialKeyServiceClient;
use mux_proto::mux::v1::definition_service_client::DefinitionServiceClient;
use mux_proto::mux::v1::firewall_service_client::FirewallServiceClient;
use mux_proto::mux::v1::invoice_service_client::InvoiceServiceClient;
use mux_proto::mux::v1::join_service_client::JoinServiceClient;
use mux_proto::mux::v1::paying_node_service_client::PayingNodeServiceClient;
use mux_proto::mux::v1::recovery_service_client::RecoveryServiceClient;
use mux_proto::mux::v1::route_hint_service_client::RouteHintServiceClient;
use mux_proto::mux::v1::search_service_client::SearchServiceClient;
use mux_proto::mux::v1::sending_service_client::SendingServiceClient;
use mux_proto::mux::v1::webhook_service_client::WebhookServiceClient;
use mux_proto::routerrpc::router_client::RouterClient;
use muxd_api::handlers::METADATA_KEY;
use muxd_common::connect_error;
use muxd_common::error_chain::chain;
use muxd_common::input::address::{Address, AddressError, GRPC_PORT};
use muxd_lightning::keys::ClusterKeys;
use muxd_replica::macaroon::Bakery;
use settings::{ConnectionSettings, ONE_TIME_ROOT_KEYS, metadata, under_new_root_key};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;

/// Timeout for connecting to one replica, including the handshake. The address may belong to another service that never
/// responds.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(6);

/// The time for which a replica's connection attempt runs alone. The next replica is then tried in parallel, so that a
/// paused replica causes no longer delay.
const HEAD_START: Duration = Duration::from_millis(250);

/// Default timeout for a response. `--timeout` and some commands override it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Ports to try for an address without a port: the replicas' default port, then the usual port of a load balancer.
const PORTS: [u16; 2] = [GRPC_PORT, 443];

/// Short names of the generated clients, for use with [`Client::call`].
pub(super) type InvoiceApi = InvoiceServiceClient<Channel>;
pub(super) type ClockApi = ClockServiceClient<Channel>;
pub(super) type ApplicationApi = ApplicationServiceClient<Channel>;
pub(super) type ClusterApi = ClusterServiceClient<Channel>;
pub(super) type ConsoleApi = ConsoleServiceClient<Channel>;
pub(super) type DefinitionApi = DefinitionServiceClient<Channel>;
pub(super) type FirewallApi = FirewallServiceClient<Channel>;
pub(super) type RecoveryApi = RecoveryServiceClient<Channel>;
pub(super) type RouteHintApi = RouteHintServiceClient<Channel>;
pub(super) type SearchApi = SearchServiceClient<Channel>;
pub(super) type SendingApi = SendingServiceClient<Channel>;
pub(super) type LightningApi = LightningClient<Channel>;

/// A generated gRPC client that [`Client::call`] can create for any replica's connection.
pub(super) trait GrpcClient {
    const NEW: fn(Channel) -> Self;
}

impl GrpcClient for InvoiceApi {
    // A page of invoices with many parts can exceed gRPC's default limit of 4 MiB.
    const NEW: fn(Channel) -> Self = |channel| Self::new(channel).max_decoding_message_size(200 << 20);
}

impl GrpcClient for ApplicationApi {
    // The permissions of thousands of root keys exceed gRPC's default limit of 4 MiB.
    const NEW: fn(Channel) -> Self = |channel| Self::new(channel).max_decoding_message_size(200 << 20);
}

impl GrpcClient for ClockApi {
    const NEW: fn(Channel) -> Self = Self::new;
}

impl GrpcClient for RecoveryApi {
    const NEW: fn(Channel) -> Self = Self::new;
}

impl GrpcClient for ClusterApi {
    const NEW: fn(Channel) -> Self = Self::new;
}

impl GrpcClient for ConsoleApi {
    const NEW: fn(Channel) -> Self = |channel| Self::new(channel).max_decoding_message_size(200 << 20);
}

impl GrpcClient for DefinitionApi {
    const NEW: fn(Channel) -> Self = Self::new;
}

impl GrpcClient for FirewallApi {
    // The peers of several large front nodes exceed gRPC's default limit of 4 MiB.
    const NEW: fn(Channel) -> Self = |channel| Self::new(channel).max_decoding_message_size(200 << 20);
}

impl GrpcClient for RouteHintApi {
    const NEW: fn(Channel) -> Self = Self::new;
}

impl GrpcClient for SearchApi {
    const NEW: fn(Channel) -> Self = |channel| Self::new(channel).max_decoding_message_size(200 << 20);
}

impl GrpcClient for SendingApi {
    // A page of 1,000 payments with long payment requests exceeds gRPC's default limit of 4 MiB.
    const NEW: fn(Channel) -> Self = |channel| Self::new(channel).max_decoding_message_size(200 << 20);
}

impl GrpcClient for LightningApi {
    const NEW: fn(Channel) -> Self = Self::new;
}

/// The candidate endpoints of one replica. An address without a port has one endpoint for each of [`PORTS`].
type ReplicaEndpoints = Vec<ReplicaEndpoint>;

/// A connection to one replica, with the other replicas to fail over to.
pub(super) struct Client {
    /// The replicas in command-line order, rotated so that the connected replica is first.
    replicas: Vec<ReplicaEndpoints>,
    channel: Channel,
    certificate_file: PathBuf,
    macaroon: Option<MetadataValue<Ascii>>,
    /// Present if the macaroon is derived from the seed.
    bakery: Option<Bakery>,
    timeout: Option<Duration>,
}

impl Client {
    pub(super) async fn connect(target: &ConnectionArgs) -> Result<Self, Failure> {
        Self::connect_trusting(target, false).await
    }

    /// With `is_pinned`, accepts exactly the certificates in the trusted file, regardless of their names and dates.
    pub(super) async fn connect_trusting(target: &ConnectionArgs, is_pinned: bool) -> Result<Self, Failure> {
        let mut reach = ConnectionSettings::of(target)?;
        if is_pinned {
            reach.trust = CertificateTrust::Exactly(reach.certificate_file.clone());
        }
        let mut replicas = Vec::new();
        for typed in &reach.rpc {
            let addresses = addresses(typed).map_err(|error| Failure::Usage(format!("--rpc: {error}")))?;
            let endpoints = addresses
                .iter()
                .map(|address| ReplicaEndpoint::new(address, &reach.trust, reach.own.as_ref()));
            replicas.push(endpoints.collect::<Result<ReplicaEndpoints, _>>()?);
        }
        let timeout = target.timeout.map(Duration::from_secs);
        let channel = first(&mut replicas, timeout).await?;
        let ConnectionSettings { certificate_file, macaroon, bakery, .. } = reach;
        let client = Self { replicas, channel, certificate_file, macaroon, bakery, timeout };
        Box::pin(client.check_version()).await?;
        Ok(client)
    }

    /// Connects to the next replica that responds.
    pub(super) async fn reconnect(&mut self) -> Result<(), Failure> {
        self.replicas.rotate_left(1);
        self.channel = first(&mut self.replicas, self.timeout).await?;
        Ok(())
    }

    /// Sends a request to one replica after another until one handles it, as [`Failover`] decides. All attempts share
    /// one timeout. If all replicas are unavailable, the error combines their failures.
    pub(super) async fn call<C: GrpcClient, Q: Clone, A>(
        &mut self,
        effect: CallEffect,
        message: Q,
        method: impl AsyncFn(&mut C, tonic::Request<Q>) -> Result<tonic::Response<A>, Status>,
    ) -> Result<A, Failure> {
        self.call_within(self.timeout_or(ANSWER_TIMEOUT), effect, message, method).await
    }

    /// Like [`Self::call`], with this timeout.
    pub(super) async fn call_within<C: GrpcClient, Q: Clone, A>(
        &mut self,
        limit: Duration,
        effect: CallEffect,
        message: Q,
        method: impl AsyncFn(&mut C, tonic::Request<Q>) -> Result<tonic::Response<A>, Status>,
    ) -> Result<A, Failure> {
        let ends = Instant::now() + limit;
        let left = || ends.saturating_duration_since(Instant::now());
        let mut failover = Failover::new(effect, self.replicas.len());
        loop {
            let request = self.request_within(message.clone(), failover.share(left()));
            let mut failure = match method(&mut C::NEW(self.channel.clone()), request).await {
                Ok(answer) => return Ok(answer.into_inner()),
                Err(status) => self.with_address(effect.failure(status)),
            };
            loop {
                match failover.after(failure, left()) {
                    FailoverAction::End(failure) => return Err(failure),
                    FailoverAction::Retry(pause) => sleep(pause).await,
                }
                match self.connect_to_next(failover.untried(), failover.share(left())).await {
                    Ok(()) => break,
                    Err(next) => failure = next,
                }
            }
        }
    }

    /// Connects to one of the next `untried` replicas, or returns the error of the first. With a single replica this
    /// does nothing, because its channel reconnects automatically.
    async fn connect_to_next(&mut self, untried: usize, limit: Duration) -> Result<(), Failure> {
        if self.replicas.len() > 1 {
            self.replicas.rotate_left(1);
            let connected = race(self.replicas.get_mut(..untried).unwrap_or_default(), Some(limit)).await;
            self.channel = connected
                .map_err(|errors| Failure::Unavailable(errors.into_iter().next().unwrap_or_default()))?;
        }
        Ok(())
    }

    /// Replaces a credential that is derived from the seed with one that can be revoked alone, and returns its root key.
    pub(super) fn make_revocable(&mut self) -> Result<Option<u64>, Failure> {
        let Some((root_key, macaroon)) = self.bakery.as_ref().map(under_new_root_key) else {
            return Ok(None);
        };
        self.macaroon = Some(metadata(&macaroon)?);
        Ok(Some(root_key))
    }

    /// Returns a client for the same connection, with an administrator's macaroon of these keys. It does not fail over.
    pub(super) fn with_keys(&self, keys: &ClusterKeys) -> Result<Self, Failure> {
        Ok(Self {
            replicas: Vec::new(),
            channel: self.channel.clone(),
            certificate_file: self.certificate_file.clone(),
            macaroon: Some(metadata(&under_new_root_key(&Bakery::new(keys)).1)?),
            bakery: None,
            timeout: self.timeout,
        })
    }

    /// Returns a budget admin macaroon if the credential is derived from the seed, and otherwise the given one.
    fn budget_admin(&self) -> Result<Option<MetadataValue<Ascii>>, Failure> {
        let Some(bakery) = &self.bakery else { return Ok(self.macaroon.clone()) };
        let macaroon = bakery.bake_budget_admin(rand::random_range(ONE_TIME_ROOT_KEYS), &rand::random());
        metadata(&macaroon.to_bytes()).map(Some)
    }

    /// Makes all later calls as the budget admin, if the credential is derived from the seed.
    pub(super) fn become_budget_admin(&mut self) -> Result<(), Failure> {
        self.macaroon = self.budget_admin()?;
        Ok(())
    }

    /// Builds one request like [`Self::request`], as the budget admin if the credential is derived from the seed.
    pub(super) fn budget_admin_request<T>(&self, message: T) -> Result<tonic::Request<T>, Failure> {
        let mut request = self.request(message);
        if let Some(macaroon) = self.budget_admin()? {
            request.metadata_mut().insert(METADATA_KEY, macaroon);
        }
        Ok(request)
    }

    /// Returns the `host:port` of the connected replica.
    pub(super) fn address(&self) -> &str {
        self.replicas.first().and_then(|endpoints| endpoints.first()).map_or("", ReplicaEndpoint::address)
    }

    /// Returns the `host:port` of each replica, starting with the connected one.
    pub(super) fn replica_addresses(&self) -> Vec<String> {
        self.replicas.iter().filter_map(|endpoints| Some(endpoints.first()?.address().to_owned())).collect()
    }

    /// Returns the path of the certificate by which this client verifies the replicas.
    pub(super) fn certificate_file(&self) -> &Path {
        &self.certificate_file
    }

    /// Prefixes `failure` with the address of the connected replica, if several replicas are listed.
    fn with_address(&self, failure: Failure) -> Failure {
        let endpoint = self.replicas.first().and_then(|endpoints| endpoints.first());
        let Some(endpoint) = endpoint.filter(|_| self.has_several_replicas()) else { return failure };
        match failure {
            Failure::Unavailable(why) => Failure::Unavailable(format!("{}: {why}", endpoint.address())),
            Failure::Unknown(why) => Failure::Unknown(format!("{}: {why}", endpoint.address())),
            Failure::Refused(_) | Failure::Usage(_) => failure,
        }
    }

    pub(super) fn invoices(&self) -> InvoiceServiceClient<Channel> {
        InvoiceServiceClient::new(self.channel.clone())
    }

    pub(super) fn lightning(&self) -> LightningClient<Channel> {
        LightningClient::new(self.channel.clone())
    }

    pub(super) fn router(&self) -> RouterClient<Channel> {
        RouterClient::new(self.channel.clone())
    }

    pub(super) fn sending(&self) -> SendingApi {
        SendingApi::new(self.channel.clone())
    }

    pub(super) fn cluster(&self) -> ClusterServiceClient<Channel> {
        ClusterServiceClient::new(self.channel.clone())
    }

    pub(super) fn joins(&self) -> JoinServiceClient<Channel> {
        JoinServiceClient::new(self.channel.clone())
    }

    pub(super) fn definitions(&self) -> DefinitionApi {
        DefinitionApi::new(self.channel.clone())
    }

    pub(super) fn paying_nodes(&self) -> PayingNodeServiceClient<Channel> {
        PayingNodeServiceClient::new(self.channel.clone())
    }

    pub(super) fn certificates(&self) -> CertificateServiceClient<Channel> {
        CertificateServiceClient::new(self.channel.clone())
    }

    pub(super) fn credential_key(&self) -> CredentialKeyServiceClient<Channel> {
        CredentialKeyServiceClient::new(self.channel.clone())
    }

    pub(super) fn books(&self) -> BooksServiceClient<Channel> {
        BooksServiceClient::new(self.channel.clone())
    }

    pub(super) fn console(&self) -> ConsoleApi {
        ConsoleApi::NEW(self.channel.clone())
    }

    pub(super) fn webhooks(&self) -> WebhookServiceClient<Channel> {
        WebhookServiceClient::new(self.channel.clone())
    }

    /// Builds a request with the macaroon and the default deadline.
    pub(super) fn request<T>(&self, message: T) -> tonic::Request<T> {
        self.request_within(message, self.timeout_or(ANSWER_TIMEOUT))
    }

    pub(super) fn request_within<T>(&self, message: T, timeout: Duration) -> tonic::Request<T> {
        let mut request = self.stream(message);
        request.set_timeout(timeout);
        request
    }

    pub(super) fn timeout_or(&self, default: Duration) -> Duration {
        self.timeout.unwrap_or(default)
    }

    pub(super) fn has_several_replicas(&self) -> bool {
        self.replicas.len() > 1
    }

    /// Builds a request with the macaroon and no deadline.
    pub(super) fn stream<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        if let Some(macaroon) = &self.macaroon {
            request.metadata_mut().insert(METADATA_KEY, macaroon.clone());
        }
        request
    }
}

/// Expands an `--rpc` value into the addresses to try.
fn addresses(typed: &str) -> Result<Vec<Address>, AddressError> {
    let mut addresses =
        PORTS.iter().map(|port| Address::parse(typed, Some(*port))).collect::<Result<Vec<_>, _>>()?;
    addresses.dedup();
    Ok(addresses)
}

/// Connects to the first replica that responds, and rotates it to the front. `limit` is the total timeout.
async fn first(replicas: &mut [ReplicaEndpoints], limit: Option<Duration>) -> Result<Channel, Failure> {
    let unreachable = |errors: Vec<String>| format!("no replica is reachable ({})", errors.join("; "));
    race(replicas, limit).await.map_err(|errors| Failure::Unavailable(unreachable(errors)))
}

/// Connects like [`first`], but returns the error of each replica.
async fn race(replicas: &mut [ReplicaEndpoints], limit: Option<Duration>) -> Result<Channel, Vec<String>> {
    let (ends, count) =
        (limit.map(|limit| Instant::now() + limit), u32::try_from(replicas.len()).unwrap_or(u32::MAX));
    let head_start = limit.map_or(HEAD_START, |limit| HEAD_START.min(limit / count.max(1)));
    let (mut waiting, mut attempts) = (replicas.iter_mut().enumerate(), FuturesUnordered::new());
    let mut errors = BTreeMap::new();
    let (at, channel) = loop {
        if let Some((at, endpoints)) = waiting.next() {
            let left = ends.map(|ends| ends.saturating_duration_since(Instant::now()));
            attempts.push(async move { (at, reach(endpoints, left).await) });
        }
        match timeout(head_start, attempts.next()).await {
            Ok(Some((at, Ok(channel)))) => break (at, channel),
            Ok(Some((at, Err(causes)))) => drop(errors.insert(at, causes.join("; "))),
            Ok(None) => return Err(errors.into_values().collect()),
            Err(_) => {}
        }
    };
    drop(attempts);
    replicas.rotate_left(at);
    Ok(channel)
}

/// Connects to one replica, or returns an error for each of its endpoints. `limit` is the total timeout.
/// The connected endpoint becomes the first.
async fn reach(endpoints: &mut [ReplicaEndpoint], limit: Option<Duration>) -> Result<Channel, Vec<String>> {
    let ends = limit.map(|limit| Instant::now() + limit);
    let mut errors = Vec::new();
    for (at, endpoint) in endpoints.iter().enumerate() {
        let left = u32::try_from(endpoints.len() - at).unwrap_or(u32::MAX);
        let share = ends.map(|ends| ends.saturating_duration_since(Instant::now()) / left);
        let limit = share.map_or(HANDSHAKE_TIMEOUT, |share| share.min(HANDSHAKE_TIMEOUT));
        let why = match timeout(limit, endpoint.connect()).await {
            Ok(Ok(channel)) => {
                endpoints.rotate_left(at);
                return Ok(channel);
            }
            Ok(Err(error)) => explained(&error),
            Err(_) => {
                "connection timed out: check that this is the API address of a running replica".to_owned()
            }
        };
        errors.push(format!("{}: {why}", endpoint.address()));
    }
    Err(errors)
}

/// Describes a failed connection, with a remedy if the cause is a known one.
fn explained(error: &dyn std::error::Error) -> String {
    if let Some(text) = connect_error::explain(error, "replica") {
        return text;
    }
    let mut text = chain(error).trim_start_matches("transport error: ").to_owned();
    // These fragments come from rustls' error messages.
    if text.contains("certificate expired") {
        text.push_str(
            " (the replica's certificate, api.tls_cert, has expired: replace it, or run \
             `muxcli certificates renew`; neither needs a restart)",
        );
    } else if text.contains("invalid peer certificate") {
        text.push_str(
            " (the server's certificate does not match --tls-cert or is not valid for this address: pass the cluster's current \
             api.pem, and check that the port is not LND's)",
        );
    } else {
        text.push_str(client_certificate_remedy(error));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_without_a_port_tries_port_10009_and_then_443() {
        let of = |typed| addresses(typed).unwrap().iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(of("localhost"), ["localhost:10009", "localhost:443"]);
        assert_eq!(of("https://mux.example/"), ["mux.example:10009", "mux.example:443"]);
        assert_eq!(of("localhost:7"), ["localhost:7"]);
    }

    #[test]
    fn connection_errors_have_a_remedy() {
        let of = |cause| explained(&std::io::Error::other(format!("transport error: {cause}")));
        let refused = of("tcp connect error: Connection refused (os error 111)");
        assert_eq!(refused, "connection refused: start the replica, or correct the address");
        let other = of("invalid peer certificate: UnknownIssuer");
        assert!(other.starts_with("invalid peer certificate") && other.contains("not LND's"), "{other}");
    }

    #[tokio::test]
    async fn connecting_to_a_listener_that_never_responds_times_out() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let address = Address::parse(&silent.local_addr().unwrap().to_string(), None).unwrap();
        let endpoint =
            ReplicaEndpoint::new(&address, &CertificateTrust::Issuers(made.cert.pem().into()), None).unwrap();
        let failure =
            first(&mut [vec![endpoint]], Some(Duration::from_millis(100))).await.map(drop).unwrap_err();
        assert!(failure.to_string().contains("connection timed out"), "{failure}");
    }
}
