//! Renders a replica's configuration by filling its values into the commented example.

use super::plan::{ClusterPlan, ReplicaPlan};
use crate::config::{EXAMPLE, FrontNode};
use muxd_common::config::set_key;
use std::fmt::Write as _;
use toml_edit::{DocumentMut, Value};

/// A function that returns the content of `muxd.toml`.
pub(super) type Renderer = fn(&ClusterPlan, &ReplicaPlan) -> String;

/// Returns the content of `muxd.toml`, with `cluster.initial_zone` instead of `cluster.zones`.
pub(super) fn config_with_initial_zone(plan: &ClusterPlan, replica: &ReplicaPlan) -> String {
    // Named replicas may share one file.
    if replica.name.is_some() {
        return config(plan, replica);
    }
    let mut without_zones = plan.clone();
    without_zones.replicas.iter_mut().for_each(|member| member.zone.clear());
    let line = format!("initial_zone = {}", quoted(&replica.zone));
    config(&without_zones, replica).replacen("#   initial_zone = \"a\"", &line, 1)
}

/// Returns the content of `muxd.toml`.
pub(super) fn config(plan: &ClusterPlan, replica: &ReplicaPlan) -> String {
    let mut document: DocumentMut =
        example_for(&plan.settings).parse().expect("the example should be valid TOML");
    // The plan's members replace those of the example.
    document["cluster"]["initial_members"].as_table_mut().into_iter().for_each(toml_edit::Table::clear);
    if replica.name.is_some() {
        document["cluster"].as_table_mut().and_then(|keys| keys.remove("replica_id"));
    }
    let mut set = |section: &str, key: &str, value: Value| {
        set_key(&mut document, section, key, value).expect("the example's sections should be tables");
    };
    set("cluster", "name", plan.name.as_str().into());
    set("cluster", "network", plan.network.name().into());
    match &replica.name {
        Some(name) => set("cluster", "replica_name", name.as_str().into()),
        None => set("cluster", "replica_id", replica.id.cast_signed().into()),
    }
    set("raft", "listen", replica.raft_listen.to_string().into());
    set("api", "listen", replica.api_listen.to_string().into());
    set("metrics", "listen", replica.metrics_listen.to_string().into());
    for member in &plan.replicas {
        set("cluster.initial_members", &member.key(), member.raft_address.as_str().into());
        if !member.zone.is_empty() {
            set("cluster.zones", &member.key(), member.zone.as_str().into());
        }
    }
    for (path, value) in &plan.settings {
        let (section, key) = path.rsplit_once('.').unwrap_or_default();
        set(section, key, value.parse().unwrap_or_else(|_| value.as_str().into()));
    }
    let mut text = document.to_string();
    for node in &plan.front_nodes {
        text.push_str(&front_node(node));
    }
    text
}

/// Returns the example with the keys in `values`, and their sections, uncommented.
fn example_for(values: &[(String, String)]) -> String {
    let mut text = String::new();
    let mut section = "";
    for line in EXAMPLE.lines() {
        let written = line.strip_prefix('#').unwrap_or(line);
        let wanted = if let Some(name) = written.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            section = name;
            values.iter().any(|(key, _)| key.rsplit_once('.').is_some_and(|(of, _)| of == name))
        } else {
            let key = written.split_once(" = ").map(|(key, _)| format!("{section}.{key}"));
            values.iter().any(|(name, _)| Some(name) == key.as_ref())
        };
        text.extend([if wanted { written } else { line }, "\n"]);
    }
    text
}

/// Returns whether the example has this `section.key`.
pub(super) fn is_key(key: &str) -> bool {
    let Ok(example) = example_for(&[(key.to_owned(), String::new())]).parse::<toml::Table>() else {
        return false;
    };
    // Sections can be nested.
    let example = toml::Value::Table(example);
    let found = key.split('.').try_fold(&example, |value, name| value.get(name));
    found.is_some_and(|value| !value.is_table())
}

fn front_node(node: &FrontNode) -> String {
    let mut text = format!(
        "\n[[front_nodes]]\npubkey = {}\nalias = {}\nzone = {}\nmacaroon = {}\nfee_base_msat = {}\nfee_ppm = {}\ncltv_delta = {}\n",
        quoted(&node.pubkey.to_string()),
        quoted(&node.alias),
        quoted(&node.zone),
        quoted(&node.macaroon.to_string_lossy()),
        node.fee_base_msat,
        node.fee_ppm,
        node.cltv_delta,
    );
    for endpoint in &node.endpoints {
        let cert = quoted(&endpoint.tls_cert.to_string_lossy());
        // Writing to a string cannot fail.
        let _ = write!(
            text,
            "[[front_nodes.endpoints]]\naddress = {}\ntls_cert = {cert}\n",
            quoted(&endpoint.address)
        );
    }
    text
}

pub(super) fn quoted(text: &str) -> String {
    toml::Value::String(text.to_owned()).to_string()
}
