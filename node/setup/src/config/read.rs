//! Deserializes a replica's [`Config`] from the merged values of the file, the environment and the flags.

use super::join_files::JoinBlock;
use super::monitoring;
use super::sections::{Config, FrontNode, Telemetry};
use figment::value::{Dict, Value};
use muxd_common::config::{ConfigReader, Problem};
use muxd_replica::config::{Lnurl, Security};
use muxd_replica::egress_proxy::EgressProxy;
use serde::Deserialize;
use std::collections::BTreeSet;

/// The key of `[cluster]` that `Cluster` has no field for.
#[derive(Deserialize)]
struct InitialZone {
    #[serde(default)]
    initial_zone: String,
}

/// The key of `[webhooks]` that `Webhooks` has no field for.
#[derive(Deserialize)]
struct WebhookProxy {
    #[serde(default, deserialize_with = "proxy_of")]
    proxy: Option<EgressProxy>,
}

fn proxy_of<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<EgressProxy>, D::Error> {
    let text = String::deserialize(from)?;
    let invalid = |wrong| {
        serde::de::Error::custom(format!("{wrong}: write http://HOST:PORT or http://USER:PASSWORD@HOST:PORT"))
    };
    Some(text).filter(|text| !text.is_empty()).map(|text| text.parse().map_err(invalid)).transpose()
}

/// A deserialized configuration and the errors found while reading it.
pub(super) struct ParsedConfig {
    pub(super) config: Config,
    pub(super) security: Security,
    pub(super) joins: Vec<JoinBlock>,
    pub(super) problems: Vec<Problem>,
    /// Keys whose invalid or missing values were replaced by the example's values.
    pub(super) replaced: BTreeSet<String>,
}

/// Deserializes every section and collects the errors. Values from `example` replace invalid ones, so that reading can
/// continue.
pub(super) fn read(mut given: Dict, example: &Dict) -> ParsedConfig {
    let mut reader = ConfigReader::new(example);
    let nodes = given.remove("front_nodes");
    let has_seed_command = |security: &Value| security.find_ref("seed_command").is_some();
    let is_command_given = given.get("security").is_some_and(has_seed_command);
    let mut security: Security = reader.section(&mut given, "security");
    security.paying_nodes = reader.tables(&mut given, "paying_nodes");
    security.monitoring = monitoring::read(&mut reader, &mut given);
    security.definition.has_webhook_networks =
        given.get("webhooks").is_some_and(|webhooks| webhooks.find_ref("allow").is_some());
    if let Some(Value::Dict(_, cluster)) = given.get_mut("cluster") {
        let zone = split_off(cluster, "initial_zone");
        security.definition.initial_zone =
            reader.table::<InitialZone>("cluster", zone, &Dict::new()).initial_zone;
    }
    if let Some(Value::Dict(_, webhooks)) = given.get_mut("webhooks") {
        let proxy = split_off(webhooks, "proxy");
        security.definition.webhook_proxy =
            reader.table::<WebhookProxy>("webhooks", proxy, &Dict::new()).proxy;
    }
    if is_command_given && let Some(Value::Dict(_, cluster)) = given.get_mut("cluster") {
        // The file is not read then, but its directory is where the bootstrap marker is looked for.
        cluster.entry("seed_file").or_insert("seed");
    }
    let config = Config {
        cluster: reader.section(&mut given, "cluster"),
        raft: reader.section(&mut given, "raft"),
        api: reader.section(&mut given, "api"),
        metrics: reader.section(&mut given, "metrics"),
        log: reader.section(&mut given, "log"),
        lnmux: reader.section(&mut given, "lnmux"),
        invoices: reader.section(&mut given, "invoices"),
        front_nodes: front_nodes(&mut reader, nodes),
        links: reader.section(&mut given, "links"),
        telemetry: telemetry(&mut reader, &mut given),
        shutdown: reader.section(&mut given, "shutdown"),
        webhooks: reader.section(&mut given, "webhooks"),
        lnurl: lnurl(&mut reader, &mut given),
        dir: Default::default(),
    };
    let joins = reader.tables(&mut given, "join_files");
    let (problems, replaced) = reader.finish(&given);
    ParsedConfig { config, security, joins, problems, replaced }
}

fn telemetry(reader: &mut ConfigReader<'_>, given: &mut Dict) -> Telemetry {
    let model = reader.example.get("telemetry").and_then(Value::as_dict).cloned().unwrap_or_default();
    let model = model.get("otlp").and_then(Value::as_dict).cloned().unwrap_or_default();
    let value = given.remove("telemetry").unwrap_or_else(|| Dict::new().into());
    let mut parts = reader.dict("telemetry", value);
    let otlp = parts.remove("otlp").unwrap_or_else(|| Dict::new().into());
    for name in parts.keys() {
        reader.unknown("telemetry", name, &["otlp"]);
    }
    let otlp = reader.dict("telemetry.otlp", otlp);
    Telemetry { otlp: reader.table("telemetry.otlp", otlp, &model) }
}

fn lnurl(reader: &mut ConfigReader<'_>, given: &mut Dict) -> Lnurl {
    let model = reader.example.get("lnurl").and_then(Value::as_dict).cloned().unwrap_or_default();
    let models = model.get("names").and_then(Value::as_array).and_then(|all| all.first());
    let name_model = models.and_then(Value::as_dict).cloned().unwrap_or_default();
    let value = given.remove("lnurl").unwrap_or_else(|| Dict::new().into());
    let mut section = reader.dict("lnurl", value);
    let names = reader.blocks("lnurl.names", section.remove("names"), &name_model);
    Lnurl { names, ..reader.table("lnurl", section, &model) }
}

fn front_nodes(reader: &mut ConfigReader<'_>, nodes: Option<Value>) -> Vec<FrontNode> {
    let models = reader.example.get("front_nodes").and_then(Value::as_array).and_then(|all| all.first());
    let model = models.and_then(Value::as_dict).cloned().unwrap_or_default();
    let endpoints = model.get("endpoints").and_then(Value::as_array).and_then(|all| all.first());
    let endpoint_model = endpoints.and_then(Value::as_dict).cloned().unwrap_or_default();
    let mut read = Vec::new();
    for (at, node) in reader.list("front_nodes", nodes).into_iter().enumerate() {
        let path = format!("front_nodes[{at}]");
        let mut given = reader.dict(&path, node);
        let mut endpoints = Vec::new();
        if let Some(list) = given.remove("endpoints") {
            endpoints = reader.blocks(&format!("{path}.endpoints"), Some(list), &endpoint_model);
            given.insert("endpoints", Vec::<Value>::new());
        }
        read.push(FrontNode { endpoints, ..reader.table(&path, given, &model) });
    }
    read
}

/// Moves `key`, if it is set, into a table of its own.
fn split_off(table: &mut Dict, key: &str) -> Dict {
    table.remove(key).map(|value| (key.to_owned(), value)).into_iter().collect()
}
