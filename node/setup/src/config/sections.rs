//! The configuration sections and keys, with their defaults. `example.toml` documents them for operators.

use super::names::id_of_key;
use mux_raft::types::{NodePubkey, ReplicaId};
use muxd_common::input::address::listener_of;
use muxd_common::input::duration::{milliseconds_of, seconds_of};
use muxd_common::input::identifier::identifier_of;
use muxd_common::logs::Log;
use muxd_lightning::invoice::DEFAULT_MIN_FINAL_CLTV;
use muxd_lightning::keys;
use muxd_replica::config::Lnurl;
use muxd_replica::ip_network::Network;
use serde::de::IntoDeserializer as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

/// A replica's configuration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The identity of the cluster and of this replica.
    pub cluster: Cluster,
    /// Replication and storage.
    pub raft: Raft,
    /// The client API.
    pub api: Api,
    /// The HTTP listener for metrics and probes.
    #[serde(default)]
    pub metrics: Metrics,
    /// The log output.
    #[serde(default)]
    pub log: Log,
    /// The lnmux-compatible API.
    #[serde(default)]
    pub lnmux: Lnmux,
    /// Defaults for new invoices.
    #[serde(default)]
    pub invoices: Invoices,
    /// The LND nodes.
    #[serde(default)]
    pub front_nodes: Vec<FrontNode>,
    /// Timeouts and force-close settings of the links to LND.
    #[serde(default)]
    pub links: Links,
    /// Graceful shutdown.
    #[serde(default)]
    pub shutdown: Shutdown,
    /// Allowed destinations and retry period of webhooks.
    #[serde(default)]
    pub webhooks: Webhooks,
    /// Lightning addresses.
    #[serde(default)]
    pub lnurl: Lnurl,
    /// The configuration file's directory, against which relative paths are resolved.
    #[serde(skip)]
    pub dir: PathBuf,
    /// Trace export.
    #[serde(default)]
    pub telemetry: Telemetry,
}

/// The `[shutdown]` section.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Shutdown {
    /// Maximum time from SIGTERM to process exit, in seconds.
    #[serde(deserialize_with = "seconds_of")]
    pub grace_secs: u64,
}

impl Default for Shutdown {
    fn default() -> Self {
        Self { grace_secs: 10 }
    }
}

/// The `[webhooks]` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Webhooks {
    /// Networks that webhooks may target in addition to public addresses.
    #[serde(deserialize_with = "list_of")]
    pub allow: Vec<Network>,
    /// Time in seconds for which a failing delivery is retried before it is dead-lettered.
    #[serde(deserialize_with = "seconds_of")]
    pub give_up_after_secs: u64,
    /// PEM file with CAs to trust in addition to the public ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_ca: Option<PathBuf>,
}

impl Default for Webhooks {
    fn default() -> Self {
        Self { allow: Vec::new(), give_up_after_secs: 3 * 24 * 3_600, tls_ca: None }
    }
}

/// The `[cluster]` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    /// The cluster name, which is part of the cluster id.
    pub name: String,
    /// The Bitcoin network of the front nodes.
    #[serde(deserialize_with = "network_from_text", serialize_with = "network_to_text")]
    pub network: keys::Network,
    /// File with the cluster's seed.
    pub seed_file: PathBuf,
    /// Path of the bootstrap marker. `None` uses `founding-order` next to the seed, if that file exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub founding_order: Option<PathBuf>,
    /// This replica's id. If only `replica_name` is set, it is 0 until loading derives it from the name.
    #[serde(default)]
    pub replica_id: ReplicaId,
    /// This replica's name, as an alternative to `replica_id`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica_name: Option<String>,
    /// The initial members: replica id → `host:port` of the Raft listener. In the file, a replica name can replace the
    /// id, as in `zones`.
    #[serde(deserialize_with = "by_replica", serialize_with = "by_replica_text")]
    pub initial_members: BTreeMap<ReplicaId, String>,
    /// Whether this replica is not an initial member and waits to be added to a running cluster.
    #[serde(default)]
    pub join: bool,
    /// The zone of each replica. A replica that is not listed has no zone.
    #[serde(default, deserialize_with = "by_replica", serialize_with = "by_replica_text")]
    pub zones: BTreeMap<ReplicaId, String>,
}

/// The `[raft]` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Raft {
    /// Listen address for the other replicas.
    #[serde(deserialize_with = "listener_of")]
    pub listen: SocketAddr,
    /// Certificate of the CA that issues the replicas' certificates.
    pub tls_ca: PathBuf,
    /// This replica's certificate.
    pub tls_cert: PathBuf,
    /// Private key for `tls_cert`.
    pub tls_key: PathBuf,
    /// Directory of the Raft log and the archive.
    pub data_dir: PathBuf,
    /// Interval between the leader's heartbeats, in milliseconds.
    #[serde(default = "default_heartbeat_ms", deserialize_with = "milliseconds_of")]
    pub heartbeat_ms: u64,
    /// Minimum election timeout, in milliseconds.
    #[serde(default = "default_election_min_ms", deserialize_with = "milliseconds_of")]
    pub election_min_ms: u64,
    /// Maximum election timeout, in milliseconds.
    #[serde(default = "default_election_max_ms", deserialize_with = "milliseconds_of")]
    pub election_max_ms: u64,
}

fn default_heartbeat_ms() -> u64 {
    100
}

fn default_election_min_ms() -> u64 {
    300
}

fn default_election_max_ms() -> u64 {
    600
}

/// The `[api]` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Api {
    /// Listen address of the client API (TLS).
    #[serde(deserialize_with = "listener_of")]
    pub listen: SocketAddr,
    /// The API's TLS certificate.
    pub tls_cert: PathBuf,
    /// Private key for `tls_cert`.
    pub tls_key: PathBuf,
    /// The authentication mode.
    #[serde(default)]
    pub auth: ApiAuth,
    /// Origins that may call the REST API from a browser (CORS).
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "list_of")]
    pub rest_cors: Vec<String>,
}

/// The authentication mode of the client API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ApiAuth {
    /// Clients must send a macaroon of this cluster.
    #[default]
    Macaroon,
    /// No authentication: any client that reaches the port has full access.
    None,
}

/// The `[metrics]` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Metrics {
    /// HTTP listen address for `/metrics`, `/livez` and `/readyz`.
    #[serde(deserialize_with = "listener_of")]
    pub listen: SocketAddr,
    /// The networks that may read `/metrics` besides this machine, if `listen` is a wildcard address.
    #[serde(deserialize_with = "list_of", skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<Network>,
}

impl Metrics {
    /// Returns whether a client may read the metrics, which show the revenue. An explicit listen address admits all that reach it.
    #[must_use]
    pub fn admits(&self, client: IpAddr) -> bool {
        let client = client.to_canonical();
        !self.listen.ip().is_unspecified()
            || client.is_loopback()
            || self.allow.iter().any(|one| one.contains(client))
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self { listen: SocketAddr::from(([127, 0, 0, 1], 9_101)), allow: Vec::new() }
    }
}

/// The `[telemetry]` section.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Telemetry {
    /// Span export to an OpenTelemetry collector.
    pub otlp: Otlp,
}

/// The `[telemetry.otlp]` section.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Otlp {
    /// Address of an OpenTelemetry collector, as `http://host:4317`. If empty, no spans are exported.
    pub endpoint: String,
    /// Fraction of payments, and of calls without a trace context, whose spans are exported.
    pub sample_ratio: f64,
}

impl Default for Otlp {
    fn default() -> Self {
        Self { endpoint: String::new(), sample_ratio: 0.01 }
    }
}

/// The `[lnmux]` section.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Lnmux {
    /// Whether `AddInvoice` returns the preimage, as lnmux does.
    pub return_preimage: bool,
}

/// The `[invoices]` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Invoices {
    /// Default invoice expiry, in seconds. Without it, each API has its own default.
    #[serde(deserialize_with = "optional_seconds")]
    pub expiry_secs: Option<u64>,
    /// BOLT 11 `min_final_cltv_expiry_delta`, in blocks.
    pub min_final_cltv: u16,
    /// Number of route hints per invoice.
    pub hints: usize,
}

fn optional_seconds<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    seconds_of(deserializer).map(Some)
}

impl Default for Invoices {
    fn default() -> Self {
        Self { expiry_secs: None, min_final_cltv: DEFAULT_MIN_FINAL_CLTV, hints: 3 }
    }
}

/// A `[[front_nodes]]` block: one LND node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FrontNode {
    /// Identity key of the LND node.
    #[serde(deserialize_with = "identifier_of")]
    pub pubkey: NodePubkey,
    /// Short name for output and metric labels.
    pub alias: String,
    /// The node's gRPC endpoints. There are several if it uses LND's leader election.
    pub endpoints: Vec<Endpoint>,
    /// The node's zone. A replica in the same zone is preferred as its link owner.
    #[serde(default)]
    pub zone: String,
    /// Path of a macaroon that permits the LND calls that a link makes.
    pub macaroon: PathBuf,
    /// Base fee in msat of the hop to the virtual node, as announced in route hints.
    #[serde(default)]
    pub fee_base_msat: u32,
    /// Proportional fee of the hop to the virtual node, in parts per million.
    #[serde(default)]
    pub fee_ppm: u32,
    /// CLTV expiry delta of the hop to the virtual node, in blocks.
    #[serde(default = "default_cltv_delta")]
    pub cltv_delta: u16,
}

pub(super) fn default_cltv_delta() -> u16 {
    80
}

/// A `[[front_nodes.endpoints]]` block: one gRPC endpoint of a front node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Endpoint {
    /// The endpoint's `host:port`.
    pub address: String,
    /// The endpoint's TLS certificate, or the certificate of the CA that issued it.
    pub tls_cert: PathBuf,
}

/// The `[links]` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Links {
    /// Time in milliseconds without a quorum after which a replica releases its interceptor streams.
    #[serde(deserialize_with = "milliseconds_of")]
    pub quorum_lost_after_ms: u64,
    /// Time in milliseconds after which a replica reopens a released stream in degraded mode, if no other replica has
    /// taken it.
    #[serde(deserialize_with = "milliseconds_of")]
    pub degraded_after_ms: u64,
    /// Whether to force-close a channel instead of losing a settled HTLC on it. The macaroon must permit this.
    pub rescue: bool,
    /// Safety margin of the protective force-close: the alarm fires and the channel is closed this many blocks before
    /// it would be too late to claim the HTLC. Unset, it follows the cluster's `margin_blocks`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rescue_margin_blocks: Option<u32>,
}

impl Default for Links {
    fn default() -> Self {
        Self {
            quorum_lost_after_ms: 3_000,
            degraded_after_ms: 10_000,
            rescue: true,
            rescue_margin_blocks: None,
        }
    }
}

fn network_from_text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<keys::Network, D::Error> {
    String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
}

fn network_to_text<S: Serializer>(network: &keys::Network, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(network)
}

/// Deserializes a list or a comma-separated string. Environment variables can only provide the string.
fn list_of<'de, T: Deserialize<'de>, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    struct List<T>(PhantomData<T>);
    impl<'de, T: Deserialize<'de>> de::Visitor<'de> for List<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list")
        }

        fn visit_str<E: de::Error>(self, text: &str) -> Result<Vec<T>, E> {
            let all = text.split(',').map(str::trim).filter(|one| !one.is_empty());
            all.map(|one| T::deserialize(one.to_owned().into_deserializer())).collect()
        }

        fn visit_seq<A: de::SeqAccess<'de>>(self, list: A) -> Result<Vec<T>, A::Error> {
            Vec::deserialize(de::value::SeqAccessDeserializer::new(list))
        }
    }
    deserializer.deserialize_any(List(PhantomData))
}

fn by_replica<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<ReplicaId, String>, D::Error> {
    let text = BTreeMap::<String, String>::deserialize(deserializer)?;
    text.into_iter()
        .map(|(id, address)| id_of_key(&id).map(|id| (id, address)))
        .collect::<anyhow::Result<_>>()
        .map_err(|error| de::Error::custom(format!("{error:#}")))
}

fn by_replica_text<S: Serializer>(
    members: &BTreeMap<ReplicaId, String>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_map(members.iter().map(|(id, address)| (id.to_string(), address)))
}
