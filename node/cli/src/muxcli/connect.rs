//! Connecting to a replica, whichever answers, and going on to the next when one cannot do what it is asked.

use super::args::Target;
use super::failure::Failure;
use super::turns::{Effect, Next, Turns};
use super::way::{Trust, Way};
use mux_proto::lndapi::lnrpc::lightning_client::LightningClient;
use mux_proto::mux::v1::cluster_service_client::ClusterServiceClient;
use mux_proto::mux::v1::invoice_service_client::InvoiceServiceClient;
use mux_proto::mux::v1::webhook_service_client::WebhookServiceClient;
use mux_raft::text_file;
use muxd_common::input::address::{Address, GRPC_PORT, NoAddress};
use muxd_common::input::{encoded, mask};
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use muxd_replica::api::{AdminToken, METADATA_KEY};
use muxd_replica::config::{ApiAuth, Config};
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;

/// For one replica, handshake and all; the next is tried then. What listens may be no replica, and say nothing.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(6);

/// The same where others are named, too: the first that answers is as good. If none does in this time, each gets all of it.
const HANDSHAKE_SOON: Duration = Duration::from_secs(2);

/// For an answer, unless `--timeout` or the command says otherwise.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Of an address without a port: where replicas listen, then where a load balancer before them does.
const PORTS: [u16; 2] = [GRPC_PORT, 443];

/// For [`Client::call`].
pub(super) type InvoiceApi = InvoiceServiceClient<Channel>;
pub(super) type ClusterApi = ClusterServiceClient<Channel>;

/// The ways to one replica: an address without a port has several.
type Ways = Vec<Way>;

/// A connected client.
pub(super) struct Client {
    /// As they were named, from the one that is connected on.
    replicas: Vec<Ways>,
    channel: Channel,
    macaroon: Option<MetadataValue<Ascii>>,
    timeout: Option<Duration>,
}

impl Client {
    pub(super) async fn connect(target: &Target) -> Result<Self, Failure> {
        let reach = Reach::of(target)?;
        let mut replicas = Vec::new();
        for typed in &reach.rpc {
            let addresses = addresses(typed).map_err(|error| Failure::Usage(format!("--rpc: {error}")))?;
            let ways = addresses.iter().map(|address| Way::new(address, &reach.trust));
            replicas.push(ways.collect::<Result<Ways, _>>()?);
        }
        let timeout = target.timeout.map(Duration::from_secs);
        let channel = first(&mut replicas, timeout).await?;
        Ok(Self { replicas, channel, macaroon: reach.macaroon, timeout })
    }

    /// Goes to the next replica that answers.
    pub(super) async fn reconnect(&mut self) -> Result<(), Failure> {
        self.replicas.rotate_left(1);
        self.channel = first(&mut self.replicas, self.timeout).await?;
        Ok(())
    }

    /// Makes a call, at one replica after the other until one has an answer: see [`Turns`]. All that together takes no longer than
    /// one may.
    ///
    /// # Errors
    /// What the last one said, or all of them.
    pub(super) async fn call<Q: Clone, A>(
        &mut self,
        effect: Effect,
        message: Q,
        ask: impl AsyncFn(Channel, tonic::Request<Q>) -> Result<tonic::Response<A>, Status>,
    ) -> Result<A, Failure> {
        let ends = Instant::now() + self.timeout_or(ANSWER_TIMEOUT);
        let left = || ends.saturating_duration_since(Instant::now());
        let mut turns = Turns::new(effect, self.replicas.len());
        loop {
            let request = self.request_within(message.clone(), turns.share(left()));
            let mut failure = match ask(self.channel.clone(), request).await {
                Ok(answer) => return Ok(answer.into_inner()),
                Err(status) => self.told_by(effect.failure(status)),
            };
            loop {
                match turns.after(failure, left()) {
                    Next::End(failure) => return Err(failure),
                    Next::Ask(pause) => sleep(pause).await,
                }
                match self.go_on(turns.share(left())).await {
                    Ok(()) => break,
                    Err(why) => failure = Failure::Unavailable(why),
                }
            }
        }
    }

    /// To the next replica, and no further. A connection to the only one mends itself.
    async fn go_on(&mut self, limit: Duration) -> Result<(), String> {
        if self.replicas.len() > 1 {
            self.replicas.rotate_left(1);
            let ways = self.replicas.first().map(Vec::as_slice).unwrap_or_default();
            self.channel =
                reach(ways, Some(limit), HANDSHAKE_TIMEOUT).await.map_err(|errors| errors.join("; "))?;
        }
        Ok(())
    }

    /// Names the replica that is connected, if there are others.
    fn told_by(&self, failure: Failure) -> Failure {
        let Some(way) = self.replicas.first().and_then(|ways| ways.first()).filter(|_| self.has_choice())
        else {
            return failure;
        };
        match failure {
            Failure::Unavailable(why) => Failure::Unavailable(format!("{}: {why}", way.address())),
            Failure::Unknown(why) => Failure::Unknown(format!("{}: {why}", way.address())),
            Failure::Refused(_) | Failure::Usage(_) => failure,
        }
    }

    pub(super) fn invoices(&self) -> InvoiceServiceClient<Channel> {
        InvoiceServiceClient::new(self.channel.clone())
    }

    pub(super) fn lightning(&self) -> LightningClient<Channel> {
        LightningClient::new(self.channel.clone())
    }

    pub(super) fn cluster(&self) -> ClusterServiceClient<Channel> {
        ClusterServiceClient::new(self.channel.clone())
    }

    pub(super) fn webhooks(&self) -> WebhookServiceClient<Channel> {
        WebhookServiceClient::new(self.channel.clone())
    }

    /// A call with macaroon and deadline.
    pub(super) fn request<T>(&self, message: T) -> tonic::Request<T> {
        self.request_within(message, self.timeout_or(ANSWER_TIMEOUT))
    }

    /// The same with a deadline of its own.
    pub(super) fn request_within<T>(&self, message: T, timeout: Duration) -> tonic::Request<T> {
        let mut request = self.stream(message);
        request.set_timeout(timeout);
        request
    }

    /// `--timeout`, or what the command takes otherwise.
    pub(super) fn timeout_or(&self, default: Duration) -> Duration {
        self.timeout.unwrap_or(default)
    }

    /// More than one replica is named, and any of them may have answered.
    pub(super) fn has_choice(&self) -> bool {
        self.replicas.len() > 1
    }

    /// A call without a deadline.
    pub(super) fn stream<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        if let Some(macaroon) = &self.macaroon {
            request.metadata_mut().insert(METADATA_KEY, macaroon.clone());
        }
        request
    }
}

/// Where something that was typed may listen.
fn addresses(typed: &str) -> Result<Vec<Address>, NoAddress> {
    let mut addresses =
        PORTS.iter().map(|port| Address::parse(typed, Some(*port))).collect::<Result<Vec<_>, _>>()?;
    addresses.dedup();
    Ok(addresses)
}

/// Connects to the first that answers, and puts it first. `limit`: for all together. Each gets its share of what is left of it.
async fn first(replicas: &mut [Ways], limit: Option<Duration>) -> Result<Channel, Failure> {
    let ends = limit.map(|limit| Instant::now() + limit);
    let rounds: &[Duration] =
        if replicas.len() > 1 { &[HANDSHAKE_SOON, HANDSHAKE_TIMEOUT] } else { &[HANDSHAKE_TIMEOUT] };
    let mut errors = Vec::new();
    for patience in rounds {
        // What was said in time says more.
        if !errors.is_empty() && ends.is_some_and(|ends| ends <= Instant::now()) {
            break;
        }
        errors.clear();
        for at in 0..replicas.len() {
            let waiting = u32::try_from(replicas.len() - at).unwrap_or(u32::MAX);
            let share = ends.map(|ends| ends.saturating_duration_since(Instant::now()) / waiting);
            let ways = replicas.get(at).map(Vec::as_slice).unwrap_or_default();
            match reach(ways, share, *patience).await {
                Ok(channel) => {
                    replicas.rotate_left(at);
                    return Ok(channel);
                }
                Err(said) => errors.extend(said),
            }
        }
    }
    Err(Failure::Unavailable(format!("no replica answers ({})", errors.join("; "))))
}

/// Connects to one replica, or says for each way why not. `limit`: for all together; `patience`: for each.
async fn reach(ways: &[Way], limit: Option<Duration>, patience: Duration) -> Result<Channel, Vec<String>> {
    let ends = limit.map(|limit| Instant::now() + limit);
    let mut errors = Vec::new();
    for (way, left) in ways.iter().zip((1..=u32::try_from(ways.len()).unwrap_or(u32::MAX)).rev()) {
        let share = ends.map(|ends| ends.saturating_duration_since(Instant::now()) / left);
        let limit = share.map_or(patience, |share| share.min(patience));
        let why = match timeout(limit, way.connect()).await {
            Ok(Ok(channel)) => return Ok(channel),
            Ok(Err(error)) => explained(&error),
            Err(_) => "something listens there and does not answer: is it a replica's API?".to_owned(),
        };
        errors.push(format!("{}: {why}", way.address()));
    }
    Err(errors)
}

/// Where, whom to trust, and what to show.
struct Reach {
    rpc: Vec<String>,
    trust: Trust,
    macaroon: Option<MetadataValue<Ascii>>,
}

impl Reach {
    /// Flags and environment win over the configuration.
    fn of(target: &Target) -> Result<Self, Failure> {
        let config = match &target.config {
            Some(path) => Some(Config::parse(path, &[]).map_err(|error| Failure::Usage(error.to_string()))?),
            None => None,
        };
        let rpc = if target.rpc.is_empty() {
            config.as_ref().map(|config| vec![local_address(config)]).ok_or_else(|| missing("--rpc"))?
        } else {
            target.rpc.clone()
        };
        let trust = match (&target.tls_cert, &config) {
            (Some(path), _) => Trust::Issuers(certificate(path)?),
            (None, Some(config)) => own_certificate(&config.api.tls_cert)?,
            (None, None) => return Err(missing("--tls-cert")),
        };
        let macaroon = match (&target.macaroon, &config) {
            (Some(path), _) => Some(metadata(&encoded::macaroon(&read("--macaroon", path)?))?),
            (None, Some(config)) => derived(config)?,
            // A cluster with api.auth = "none" needs none; any other one will say so.
            (None, None) => None,
        };
        Ok(Self { rpc, trust, macaroon })
    }
}

fn certificate(path: &Path) -> Result<Vec<u8>, Failure> {
    Ok(text_file::pem(&read("--tls-cert", path)?).into_owned())
}

/// What the replica of this machine shows. If somebody else issued it, his certificate is not there, and for this machine's address
/// it may not have been issued.
fn own_certificate(path: &Path) -> Result<Trust, Failure> {
    let pem = certificate(path)?;
    let issued = x509_parser::pem::parse_x509_pem(&pem).is_ok_and(|(_, first)| {
        first.parse_x509().is_ok_and(|certificate| certificate.issuer() != certificate.subject())
    });
    Ok(if issued { Trust::Exactly(path.to_owned()) } else { Trust::Issuers(pem) })
}

fn local_address(config: &Config) -> String {
    let listen = config.api.listen;
    if listen.ip().is_unspecified() { format!("127.0.0.1:{}", listen.port()) } else { listen.to_string() }
}

fn derived(config: &Config) -> Result<Option<MetadataValue<Ascii>>, Failure> {
    if config.api.auth == ApiAuth::None {
        return Ok(None);
    }
    let seed = ClusterSeed::load(&config.cluster.seed_file)
        .map_err(|error| Failure::Usage(format!("{error}; or give --macaroon")))?;
    let token = AdminToken::derive(&ClusterKeys::derive(&seed));
    metadata(&token.to_file_bytes()).map(Some)
}

/// Secret: it does not print.
fn metadata(macaroon: &[u8]) -> Result<MetadataValue<Ascii>, Failure> {
    let mut value: MetadataValue<Ascii> = hex::encode(macaroon)
        .parse()
        .map_err(|_| Failure::Usage("--macaroon: this file cannot be sent".into()))?;
    value.set_sensitive(true);
    Ok(value)
}

fn read(flag: &str, path: &Path) -> Result<Vec<u8>, Failure> {
    std::fs::read(path).map_err(|error| Failure::Usage(format!("{flag} {}: {error}", mask::path(path))))
}

fn missing(flag: &str) -> Failure {
    Failure::Usage(format!(
        "{flag} is missing: give --rpc and --tls-cert (and --macaroon), or --config muxd.toml"
    ))
}

/// An error with its causes, and what to do where that is known.
fn explained(error: &dyn std::error::Error) -> String {
    let mut text = chain(error);
    // rustls' words.
    if text.contains("certificate expired") {
        text.push_str(
            " (this replica's certificate, api.tls_cert, has ended: put a new one in its place, which needs no \
             restart, and give the new one as --tls-cert)",
        );
    } else if text.contains("invalid peer certificate") {
        text.push_str(
            " (it is not the certificate in --tls-cert, nor issued by it for this address: give the replica's current \
             api.tls_cert)",
        );
    }
    text
}

pub(super) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_port_it_is_that_of_replicas_before_any_other() {
        let of = |typed| addresses(typed).unwrap().iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(of("localhost"), ["localhost:10009", "localhost:443"]);
        assert_eq!(of("https://mux.example/"), ["mux.example:10009", "mux.example:443"]);
        assert_eq!(of("localhost:7"), ["localhost:7"]);
    }

    #[tokio::test]
    async fn what_listens_and_says_nothing_is_not_waited_for() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let address = Address::parse(&silent.local_addr().unwrap().to_string(), None).unwrap();
        let way = Way::new(&address, &Trust::Issuers(made.cert.pem().into())).unwrap();
        let failure = first(&mut [vec![way]], Some(Duration::from_millis(100))).await.map(drop).unwrap_err();
        assert!(failure.to_string().contains("something listens there"), "{failure}");
    }
}
