//! Hashes of the values that must be equal on all replicas, for the alarm `MuxConfigurationDiffers`.

use super::Definition;
use super::merge::{domain, zones};
use crate::joined::reference;
use mux_raft::machine::State;
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, BTreeSet};

/// One replica's view of the cluster's definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fingerprints {
    /// Identifies the inputs from the Raft log. Replicas with different ones have not applied the same entries yet.
    pub log: u64,
    /// The hash of each key's value.
    pub values: BTreeMap<String, u64>,
}

impl Definition {
    pub fn fingerprints(&self, state: &State) -> Fingerprints {
        let effective = self.refresh(state);
        // The missing key has its own alarm.
        if !self.has_key_of(state) {
            return Fingerprints { log: of_log(state), values: BTreeMap::new() };
        }
        let networks: BTreeSet<String> = effective.webhook_networks.iter().map(ToString::to_string).collect();
        let nodes: Vec<String> = effective.fronts.keys().map(ToString::to_string).collect();
        let mut zones = zones(&self.local.zones, state);
        zones.retain(|seat, _| {
            !state.cluster.members.retired_replicas().contains(&state.cluster.members.holder_of(*seat))
        });
        let merged = [
            ("cluster.zones", format!("{zones:?}")),
            ("front_nodes", nodes.join(" ")),
            ("lnurl.domain", domain(self.local.domain.as_deref(), state).to_owned()),
            ("webhooks.allow", format!("{networks:?}")),
        ];
        let all = merged.into_iter().chain(self.local.shared.clone());
        let mut values: BTreeMap<_, _> = all.map(|(key, value)| (key.to_owned(), hash(&value))).collect();
        for (node, front) in &effective.fronts {
            let alias = state.cluster.front_node(node).map_or(&front.alias, |known| &known.alias);
            let of_node = [
                ("alias", front.alias.clone()),
                ("zone", front.zone.clone()),
                ("fee_base_msat", front.policy.fee_base_msat.to_string()),
                ("fee_ppm", front.policy.fee_ppm.to_string()),
                ("cltv_delta", front.policy.cltv_delta.to_string()),
                ("tls_cert", self.cache.lock().certificates.fingerprint(front)),
                ("sending", effective.may_pay(node).to_string()),
            ];
            values.extend(of_node.map(|(key, value)| (format!("front_nodes.{alias}.{key}"), hash(&value))));
        }
        Fingerprints { log: of_log(state), values }
    }
}

fn of_log(state: &State) -> u64 {
    let nodes = state.cluster.front_nodes().map(|front| {
        let access = state.cluster.front_node_access(&front.node);
        let access = access.map(|access| (reference::name(&front.node, access), &access.zone));
        format!("{} {} {} {access:?}\n", front.node, front.alias, front.policy.scid)
    });
    let retired = state.cluster.members.retired_replicas().len();
    hash(&format!(
        "{} {retired}\n{}",
        state.cluster.definition().revision,
        nodes.collect::<Vec<_>>().concat()
    ))
}

/// Returns a positive number that a gauge represents exactly.
fn hash(value: &str) -> u64 {
    Sha256::digest(value)[..6].iter().fold(1, |hash, byte| (hash << 8) | u64::from(*byte))
}

/// The gauges `mux_setting_fingerprint` and `mux_rejected_records`.
#[derive(Debug, Default)]
pub struct DefinitionGauges {
    /// The keys of the last call, so that those of a removed node are reported as 0.
    keys: Vec<String>,
    rejected: Vec<String>,
}

impl DefinitionGauges {
    /// Updates the gauges, and logs each newly rejected record.
    pub fn record(&mut self, definition: &Definition, state: &State) {
        let values = definition.fingerprints(state).values;
        let earlier = std::mem::replace(&mut self.keys, values.keys().cloned().collect());
        let gone = earlier.into_iter().filter(|key| !values.contains_key(key)).map(|key| (key, 0));
        for (key, hash) in gone.chain(values.clone()) {
            metrics::gauge!("mux_setting_fingerprint", "key" => key).set(hash as f64);
        }
        let rejected = definition.at(state).rejected.clone();
        metrics::gauge!("mux_rejected_records").set(rejected.len() as f64);
        for key in rejected.iter().filter(|key| !self.rejected.contains(key)) {
            tracing::error!(
                record = key,
                "ALARM: this record in the Raft log has a wrong MAC, and is ignored"
            );
        }
        self.rejected = rejected;
    }
}
