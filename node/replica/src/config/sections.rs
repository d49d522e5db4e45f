//! The sections and keys themselves, with their defaults. What they mean is in `example.toml`.

use super::names::id_of_key;
use crate::ip_network::Network;
use mux_raft::types::{NodePubkey, ReplicaId};
use muxd_common::input::address::listener_of;
use muxd_common::input::duration::{milliseconds_of, seconds_of};
use muxd_common::input::identifier::identifier_of;
use muxd_common::logs::Log;
use muxd_lightning::invoice::{DEFAULT_EXPIRY_S, DEFAULT_MIN_FINAL_CLTV};
use muxd_lightning::keys;
use serde::de::IntoDeserializer as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::path::PathBuf;

/// A replica's configuration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Who this replica is.
    pub cluster: Cluster,
    /// Replication and storage.
    pub raft: Raft,
    /// The client API.
    pub api: Api,
    /// HTTP: metrics and probes.
    #[serde(default)]
    pub metrics: Metrics,
    /// Logs.
    #[serde(default)]
    pub log: Log,
    /// The lnmux-compatible API.
    #[serde(default)]
    pub lnmux: Lnmux,
    /// Defaults of invoices.
    #[serde(default)]
    pub invoices: Invoices,
    /// The LND nodes.
    #[serde(default)]
    pub front_nodes: Vec<FrontNode>,
    /// How links behave.
    #[serde(default)]
    pub links: Links,
    /// How the replica ends.
    #[serde(default)]
    pub shutdown: Shutdown,
    /// Where webhooks may go, and for how long they are tried.
    #[serde(default)]
    pub webhooks: Webhooks,
    /// Lightning addresses.
    #[serde(default)]
    pub lnurl: Lnurl,
    /// The file's directory, to which relative paths are relative.
    #[serde(skip)]
    pub dir: PathBuf,
    /// What is told to others about what goes on here.
    #[serde(default)]
    pub telemetry: Telemetry,
}

/// `[shutdown]`
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Shutdown {
    /// Longest time from SIGTERM to the end of the process.
    #[serde(deserialize_with = "seconds_of")]
    pub grace_secs: u64,
}

impl Default for Shutdown {
    fn default() -> Self {
        Self { grace_secs: 10 }
    }
}

/// `[webhooks]`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Webhooks {
    /// Networks that are open to them beside public addresses.
    #[serde(deserialize_with = "list_of")]
    pub allow: Vec<Network>,
    /// A delivery that fails for so long is given up.
    #[serde(deserialize_with = "seconds_of")]
    pub give_up_after_secs: u64,
    /// Authorities that are trusted beside the public ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_ca: Option<PathBuf>,
}

impl Default for Webhooks {
    fn default() -> Self {
        Self { allow: Vec::new(), give_up_after_secs: 3 * 24 * 3_600, tls_ca: None }
    }
}

/// `[lnurl]`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Lnurl {
    /// What stands behind the @; empty: none are served.
    pub domain: String,
    /// HTTP listener for the proxy that has the domain's certificate.
    #[serde(deserialize_with = "listener_of")]
    pub listen: SocketAddr,
    /// Who can be paid.
    pub names: Vec<LnurlName>,
}

impl Default for Lnurl {
    fn default() -> Self {
        Self { domain: String::new(), listen: SocketAddr::from(([127, 0, 0, 1], 9_180)), names: Vec::new() }
    }
}

/// `[[lnurl.names]]`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LnurlName {
    /// What stands before the @.
    pub name: String,
    /// What payers read; empty: the address.
    #[serde(default)]
    pub description: String,
    /// Least amount.
    #[serde(default = "default_min_sat")]
    pub min_sat: u64,
    /// Greatest.
    #[serde(default = "default_max_sat")]
    pub max_sat: u64,
    /// Characters that a payer may write; 0: none.
    #[serde(default)]
    pub comment_max: usize,
    /// What his wallet shows after the payment.
    #[serde(default)]
    pub success_message: String,
    /// And a page that it offers to open.
    #[serde(default)]
    pub success_url: String,
}

fn default_min_sat() -> u64 {
    1
}

fn default_max_sat() -> u64 {
    1_000_000
}

/// `[cluster]`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    /// The cluster's name; part of its id.
    pub name: String,
    /// The chain the front nodes live on.
    #[serde(deserialize_with = "network_from_text", serialize_with = "network_to_text")]
    pub network: keys::Network,
    /// File with the cluster's seed.
    pub seed_file: PathBuf,
    /// File with the word that the cluster is new; `None`: `founding-order` beside the seed, if it is there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub founding_order: Option<PathBuf>,
    /// This replica; 0 until its name says which it is.
    #[serde(default)]
    pub replica_id: ReplicaId,
    /// Its name, instead of a number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica_name: Option<String>,
    /// The first members: id → `host:port` of their Raft listeners. In files a name may stand for a number, here and in the
    /// zones.
    #[serde(deserialize_with = "by_replica", serialize_with = "by_replica_text")]
    pub initial_members: BTreeMap<ReplicaId, String>,
    /// This replica is none of the first members and waits to be added.
    #[serde(default)]
    pub join: bool,
    /// Where the replicas run; one that is not named is nowhere special.
    #[serde(default, deserialize_with = "by_replica", serialize_with = "by_replica_text")]
    pub zones: BTreeMap<ReplicaId, String>,
}

/// `[raft]`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Raft {
    /// Listener for the other replicas.
    #[serde(deserialize_with = "listener_of")]
    pub listen: SocketAddr,
    /// Certificate authority of the replicas.
    pub tls_ca: PathBuf,
    /// This replica's certificate.
    pub tls_cert: PathBuf,
    /// Its key.
    pub tls_key: PathBuf,
    /// Where the log and the archive are.
    pub data_dir: PathBuf,
    /// Between heartbeats of the leader.
    #[serde(default = "default_heartbeat_ms", deserialize_with = "milliseconds_of")]
    pub heartbeat_ms: u64,
    /// Least time without a leader before an election.
    #[serde(default = "default_election_min_ms", deserialize_with = "milliseconds_of")]
    pub election_min_ms: u64,
    /// Greatest.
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

/// `[api]`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Api {
    /// gRPC listener, TLS.
    #[serde(deserialize_with = "listener_of")]
    pub listen: SocketAddr,
    /// Its certificate.
    pub tls_cert: PathBuf,
    /// Its key.
    pub tls_key: PathBuf,
    /// Who may call.
    #[serde(default)]
    pub auth: ApiAuth,
    /// Origins whose web pages may call over REST.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "list_of")]
    pub rest_cors: Vec<String>,
}

/// Who may call the API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ApiAuth {
    /// Whoever sends the cluster's macaroon.
    #[default]
    Macaroon,
    /// Whoever reaches the port.
    None,
}

/// `[metrics]`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Metrics {
    /// HTTP listener of `/metrics`, `/livez`, `/readyz`.
    #[serde(deserialize_with = "listener_of")]
    pub listen: SocketAddr,
}

impl Default for Metrics {
    fn default() -> Self {
        Self { listen: SocketAddr::from(([127, 0, 0, 1], 9_101)) }
    }
}

/// `[telemetry]`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Telemetry {
    /// Spans for a collector.
    pub otlp: Otlp,
}

/// `[telemetry.otlp]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Otlp {
    /// `http://host:4317` of an OpenTelemetry collector; empty: none.
    pub endpoint: String,
    /// Share of the payments, and of the calls without a trace of their own, whose spans are exported.
    pub sample_ratio: f64,
}

impl Default for Otlp {
    fn default() -> Self {
        Self { endpoint: String::new(), sample_ratio: 0.01 }
    }
}

/// `[lnmux]`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Lnmux {
    /// Hand out the preimage with a new invoice, as lnmux does.
    pub return_preimage: bool,
}

/// `[invoices]`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Invoices {
    /// How long an invoice is payable.
    #[serde(deserialize_with = "seconds_of")]
    pub expiry_secs: u64,
    /// BOLT 11 `min_final_cltv_expiry_delta`, in blocks.
    pub min_final_cltv: u16,
    /// Route hints an invoice carries.
    pub hints: usize,
}

impl Default for Invoices {
    fn default() -> Self {
        Self { expiry_secs: DEFAULT_EXPIRY_S, min_final_cltv: DEFAULT_MIN_FINAL_CLTV, hints: 3 }
    }
}

/// `[[front_nodes]]`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FrontNode {
    /// Identity key of the LND node.
    #[serde(deserialize_with = "identifier_of")]
    pub pubkey: NodePubkey,
    /// For people and metric labels.
    pub alias: String,
    /// Where its gRPC API answers; several with LND's own leader election.
    pub endpoints: Vec<Endpoint>,
    /// Where it runs; a replica of the same zone is preferred for its link.
    #[serde(default)]
    pub zone: String,
    /// File with a macaroon that permits what the links call.
    pub macaroon: PathBuf,
    /// Fee of the hop to the virtual node, in invoices' hints.
    #[serde(default)]
    pub fee_base_msat: u32,
    /// Fee of the hop, millionths.
    #[serde(default)]
    pub fee_ppm: u32,
    /// Blocks between incoming and outgoing expiry.
    #[serde(default = "default_cltv_delta")]
    pub cltv_delta: u16,
}

fn default_cltv_delta() -> u16 {
    80
}

/// `[[front_nodes.endpoints]]`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Endpoint {
    /// `host:port`.
    pub address: String,
    /// Its certificate, or that of the authority that issues it.
    pub tls_cert: PathBuf,
}

/// `[links]`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Links {
    /// Without a quorum for this long, a replica gives up its streams.
    #[serde(deserialize_with = "milliseconds_of")]
    pub quorum_lost_after_ms: u64,
    /// If nobody took a stream within this time, it is held again, degraded.
    #[serde(deserialize_with = "milliseconds_of")]
    pub degraded_after_ms: u64,
    /// Force-close a channel rather than lose a settled HTLC on it, if the macaroon permits it.
    pub rescue: bool,
    /// Blocks before the last moment at which the alarm is raised (and the channel closed).
    pub rescue_margin_blocks: u32,
}

impl Default for Links {
    fn default() -> Self {
        Self {
            quorum_lost_after_ms: 3_000,
            degraded_after_ms: 10_000,
            rescue: true,
            rescue_margin_blocks: crate::link::RESCUE_MARGIN_MIN,
        }
    }
}

fn network_from_text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<keys::Network, D::Error> {
    String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
}

fn network_to_text<S: Serializer>(network: &keys::Network, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(network)
}

/// A list, or one text with commas between: the environment has nothing else.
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
        .map(|(id, address)| id_of_key(&id).map(|id| (id, address)).map_err(de::Error::custom))
        .collect()
}

fn by_replica_text<S: Serializer>(
    members: &BTreeMap<ReplicaId, String>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_map(members.iter().map(|(id, address)| (id.to_string(), address)))
}
