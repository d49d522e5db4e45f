//! The `[security]` section: revoked credentials, client certificates and the source of the seed. It also carries the
//! paying nodes, the sources of the definition and the `[monitoring]` section.

use mux_raft::types::NodePubkey;
use muxd_common::input::count::count;
use muxd_front_node::join::JoinFile;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::path::PathBuf;

/// The `[security]` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Security {
    /// Whether the API accepts the admin token, `admin.macaroon`.
    pub admin_token: bool,
    /// Root keys whose macaroons the API refuses, in addition to those that are revoked in the Raft log.
    #[serde(deserialize_with = "root_keys_of", serialize_with = "root_keys_to_toml")]
    pub revoked_root_keys: Vec<u64>,
    /// PEM file with the CAs of the API's clients. If it is set, every client must present a certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_ca: Option<PathBuf>,
    /// A program that prints the seed, and its arguments. If it is not empty, `cluster.seed_file` is not read.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "command_of")]
    pub seed_command: Vec<String>,
    /// The `[[paying_nodes]]` blocks, and the join files that have a paying macaroon.
    #[serde(skip)]
    pub paying_nodes: Vec<PayingNode>,
    #[serde(skip)]
    pub definition: DefinitionSources,
    #[serde(skip)]
    pub monitoring: Monitoring,
}

impl Default for Security {
    fn default() -> Self {
        Self {
            admin_token: true,
            revoked_root_keys: Vec::new(),
            client_ca: None,
            seed_command: Vec::new(),
            paying_nodes: Vec::new(),
            definition: DefinitionSources::default(),
            monitoring: Monitoring::default(),
        }
    }
}

/// A `[[paying_nodes]]` block: a front node through which the cluster may pay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PayingNode {
    /// The alias of a `[[front_nodes]]` block.
    pub alias: String,
    /// Path of an LND macaroon that permits sending, tracking and listing payments.
    pub macaroon: PathBuf,
}

/// What decides whether the configuration or the Raft log takes precedence. `Config` has no fields for it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DefinitionSources {
    /// The join files with `initial = true`. Their nodes are also among the configured ones.
    pub initial_files: Vec<JoinFile>,
    /// `cluster.initial_zone`.
    pub initial_zone: String,
    /// The number of configured front nodes that come from a join file.
    pub join_file_count: usize,
    /// Whether `webhooks.allow` is set, even to an empty list.
    pub has_webhook_networks: bool,
    /// `webhooks.proxy`.
    pub webhook_proxy: Option<crate::egress_proxy::EgressProxy>,
}

impl DefinitionSources {
    pub fn is_initial(&self, node: &NodePubkey) -> bool {
        self.initial_files.iter().any(|file| file.pubkey == *node)
    }
}

/// The `[monitoring]` section.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Monitoring {
    /// The payment that the cluster must be able to receive, also after losing one of several front nodes.
    pub min_receivable_sat: u64,
}

impl Default for Monitoring {
    fn default() -> Self {
        Self { min_receivable_sat: 100_000 }
    }
}

/// Any value. Environment variables, flags and templates each write a list of numbers in their own way.
#[derive(Deserialize)]
#[serde(untagged)]
enum LooseValue {
    Whole(u64),
    Fraction(f64),
    Text(String),
    List(Vec<LooseValue>),
    Other(de::IgnoredAny),
}

impl LooseValue {
    fn root_keys(self) -> Option<Vec<u64>> {
        /// Above this, a floating-point number may have been rounded to another id.
        const EXACT_MAX: f64 = 9e15;
        match self {
            Self::Whole(id) => Some(vec![id]),
            // Helm renders every number of a values file as a floating-point number.
            Self::Fraction(id) if id < EXACT_MAX => id.to_string().parse().ok().map(|id| vec![id]),
            Self::Text(text) => {
                let ids = text.split(',').map(str::trim).filter(|id| !id.is_empty());
                ids.map(|id| count(id).ok()).collect()
            }
            Self::List(list) => {
                list.into_iter().map(Self::root_keys).collect::<Option<Vec<_>>>().map(|ids| ids.concat())
            }
            Self::Fraction(_) | Self::Other(_) => None,
        }
    }

    fn command(self) -> Option<Vec<String>> {
        let word = |value| if let Self::Text(word) = value { Some(word) } else { None };
        let words: Vec<String> = match self {
            Self::Text(program) if !program.contains(char::is_whitespace) => vec![program],
            Self::List(list) => list.into_iter().map(word).collect::<Option<_>>()?,
            _ => return None,
        };
        words.first().is_none_or(|program| !program.is_empty()).then_some(words)
    }
}

fn root_keys_of<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u64>, D::Error> {
    let wrong = "expected a list of root key ids: write whole numbers, as in [0, 1000002]";
    LooseValue::deserialize(deserializer)?.root_keys().ok_or_else(|| de::Error::custom(wrong))
}

/// Writes the ids that exceed TOML's signed integers as text.
fn root_keys_to_toml<S: Serializer>(ids: &[u64], serializer: S) -> Result<S::Ok, S::Error> {
    let value = |id: &u64| i64::try_from(*id).map_or_else(|_| id.to_string().into(), toml::Value::Integer);
    serializer.collect_seq(ids.iter().map(value))
}

/// The error does not quote the value, which may contain a token.
fn command_of<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let wrong = "expected a program and its arguments: write a list of quoted words, as in \
                 [\"vault\", \"kv\", \"get\", \"-field=seed\", \"secret/mux\"]";
    LooseValue::deserialize(deserializer)?.command().ok_or_else(|| de::Error::custom(wrong))
}
