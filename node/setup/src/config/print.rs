//! Renders the effective configuration for `--print-config`.
//!
//! Invalid values are printed as comments, so that the output is still valid TOML. Loading it overrides nothing in the
//! Raft log that the original did not override.

use super::join_files::JoinOrigins;
use super::sections::{Config, FrontNode};
use muxd_common::config::ConfigSources;
use muxd_common::input::{credential, mask};
use muxd_replica::config::{DefinitionSources, Security};
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;
use toml::{Table, Value};

pub(super) struct ValueSources<'a> {
    pub(super) layers: &'a ConfigSources,
    pub(super) origins: &'a JoinOrigins,
    /// Keys whose invalid values were replaced by the example's values.
    pub(super) replaced: &'a BTreeSet<String>,
    /// The value of `RUST_LOG`, if set.
    pub(super) filter: Option<&'a str>,
}

/// Renders TOML that can be loaded again, with the source of each value in a comment.
pub(super) fn print(config: &Config, security: &Security, sources: &ValueSources<'_>) -> String {
    let mut text = String::from("# The configuration in effect. Paths are resolved, secrets are masked.\n");
    let mut table = Table::try_from(config).expect("serializing the configuration should not fail");
    // An argument may be a token for the secret store.
    let words = security.seed_command.iter().enumerate();
    let seed_command =
        words.map(|(at, word)| if at == 0 { mask::text(word) } else { "(masked)".to_owned() }).collect();
    let paying = Value::try_from(&security.paying_nodes).expect("serializing the blocks should not fail");
    table.insert("paying_nodes".into(), paying);
    let sat = Value::Integer(i64::try_from(security.monitoring.min_receivable_sat).unwrap_or(i64::MAX));
    table.insert("monitoring".into(), Value::Table(Table::from_iter([("min_receivable_sat".into(), sat)])));
    let definition = &security.definition;
    let DefinitionSources { initial_files, initial_zone, has_webhook_networks, .. } = definition;
    if let Some(Value::Table(webhooks)) = table.get_mut("webhooks").filter(|_| !*has_webhook_networks) {
        webhooks.remove("allow");
        text.push_str("# webhooks.allow is not set: `muxcli settings` has the value in the Raft log.\n");
    }
    if let Some((Value::Table(webhooks), proxy)) =
        table.get_mut("webhooks").zip(definition.webhook_proxy.as_ref())
    {
        webhooks.insert("proxy".into(), proxy.to_string().into());
    }
    for file in initial_files {
        let _ = writeln!(
            text,
            "# {:?} is from an initial join file: `muxcli front-node list` has its values.",
            file.alias
        );
    }
    if let Some(Value::Table(cluster)) = table.get_mut("cluster").filter(|_| !initial_zone.is_empty()) {
        cluster.insert("initial_zone".into(), initial_zone.as_str().into());
    }
    let security = Value::try_from(Security { seed_command, ..security.clone() });
    table.insert("security".into(), security.expect("serializing the section should not fail"));
    let initial = |block: &Value| {
        let alias = block.get("alias").and_then(Value::as_str)?;
        config.front_nodes.iter().find(|node| node.alias == alias && definition.is_initial(&node.pubkey))
    };
    for (name, value) in &table {
        match value {
            Value::Array(list) => {
                for (at, one) in list.iter().enumerate() {
                    let path = format!("{name}[{at}]");
                    match initial(one) {
                        None => block(&mut text, name, &path, one, sources),
                        Some(node) if name == "front_nodes" => {
                            block(&mut text, "join_files", &path, &join_block(node), sources);
                        }
                        // The join file also stands for the node's `[[paying_nodes]]` block.
                        Some(_) => {}
                    }
                }
            }
            other => section(&mut text, name, name, other, sources),
        }
    }
    text
}

/// Returns the `[[join_files]]` block of a node from an initial join file.
fn join_block(node: &FrontNode) -> Value {
    let mut block = Table::new();
    block.insert("path".into(), Value::String(credential::split(&node.macaroon).0.display().to_string()));
    block.insert("initial".into(), Value::Boolean(true));
    block.insert("zone".into(), Value::String(node.zone.clone()));
    block.insert("fee_base_msat".into(), Value::Integer(node.fee_base_msat.into()));
    block.insert("fee_ppm".into(), Value::Integer(node.fee_ppm.into()));
    block.insert("cltv_delta".into(), Value::Integer(node.cltv_delta.into()));
    Value::Table(block)
}

/// Appends one element of an array of tables. `header` is the TOML header, and `path` is the key as error messages show
/// it.
fn block(text: &mut String, header: &str, path: &str, value: &Value, sources: &ValueSources<'_>) {
    let _ = write!(text, "\n[[{header}]]\n");
    let Some(table) = value.as_table() else { return };
    for (key, value) in table.iter().filter(|(_, value)| !value.is_array()) {
        line(text, key, &format!("{path}.{key}"), value, sources);
    }
    for (key, value) in table {
        let list = value.as_array().map(Vec::as_slice).unwrap_or_default();
        for (at, one) in list.iter().enumerate() {
            let path = format!("{path}.{key}[{at}]");
            block(text, &format!("{header}.{key}"), &path, one, sources);
        }
    }
}

/// Appends a table. `header` is the TOML header, and `path` is the key used to look up the source of each value.
fn section(text: &mut String, header: &str, path: &str, value: &Value, sources: &ValueSources<'_>) {
    let Some(table) = value.as_table() else { return };
    let _ = write!(text, "\n[{header}]\n");
    let is_block =
        |value: &Value| value.as_array().and_then(|list| list.first()).is_some_and(Value::is_table);
    for (key, value) in table.iter().filter(|(_, value)| !value.is_table() && !is_block(value)) {
        line(text, key, &format!("{path}.{key}"), value, sources);
    }
    for (key, value) in table.iter().filter(|(_, value)| is_block(value)) {
        for (at, one) in value.as_array().into_iter().flatten().enumerate() {
            let path = format!("{path}.{key}");
            block(text, &path, &format!("{path}[{at}]"), one, sources);
        }
    }
    for (key, value) in table.iter().filter(|(_, value)| value.is_table()) {
        let path = format!("{path}.{key}");
        section(text, &path, &path, value, sources);
    }
}

fn line(text: &mut String, key: &str, path: &str, value: &Value, sources: &ValueSources<'_>) {
    let path = sources.origins.rename(path);
    if sources.replaced.contains(&path) {
        let _ = writeln!(text, "# {key}: invalid value, see the errors below");
        return;
    }
    let value = match value {
        // Do not mask a public key, although it looks like a secret.
        Value::String(_) if key == "pubkey" => value.clone(),
        Value::String(value) => Value::String(mask::path(Path::new(value))),
        other => other.clone(),
    };
    let origin = sources.layers.origin(&path);
    let _ = match sources.filter.filter(|_| path == "log.filter") {
        Some(filter) => writeln!(text, "{key} = {value} # {origin}; overridden by RUST_LOG={filter:?}"),
        None => writeln!(text, "{key} = {value} # {origin}"),
    };
}
