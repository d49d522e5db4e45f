//! Determines which front nodes this replica connects to, and with which settings.
//!
//! The Raft log defines the set of front nodes. A node's connection settings come from this replica's configuration if
//! it lists the node, and otherwise from the Raft log. A replica can thus use its own tunnel or its own mount path for
//! the secrets. Of a configured node, `muxcli front-node join` replaces only the macaroon.

use super::config::LinksConfig;
use crate::joined::reference;
use mux_raft::machine::State;
use mux_raft::machine::model::{FrontNode, FrontNodeAccess, FrontNodeMode};
use mux_raft::types::NodePubkey;
use muxd_front_node::{CertificateSource, EndpointConfig, FrontNodeConfig};
use std::collections::BTreeMap;
use std::path::Path;

/// Returns the configured front nodes that were not removed, and those whose connection settings are in the Raft log.
#[doc(hidden)]
pub fn wanted(config: &LinksConfig, state: &State) -> BTreeMap<NodePubkey, FrontNodeConfig> {
    let here = |front: &&FrontNode| !config.front_nodes.iter().any(|known| known.node == front.node);
    let logged = state.front_nodes().filter(here).filter_map(|front| {
        let access = state.front_node_access(&front.node)?;
        Some((front.node, from_log(front, access, &config.dir)))
    });
    let own = config.front_nodes.iter().filter(|front| !is_removed(state, &front.node));
    own.map(|front| (front.node, with_renewal(front, state))).chain(logged).collect()
}

fn with_renewal(front: &FrontNodeConfig, state: &State) -> FrontNodeConfig {
    let access = state.front_node_access(&front.node);
    let renewed = access.and_then(|access| reference::renewed_path(&front.node, access, &front.macaroon));
    FrontNodeConfig { macaroon: renewed.unwrap_or_else(|| front.macaroon.clone()), ..front.clone() }
}

/// Returns whether an operator removed the node. A removal overrides every configuration file.
pub(crate) fn is_removed(state: &State, node: &NodePubkey) -> bool {
    state.front_node_mode(node) == FrontNodeMode::Removed
}

/// Converts a front node's record in the Raft log to its configuration.
#[doc(hidden)]
pub fn from_log(front: &FrontNode, access: &FrontNodeAccess, dir: &Path) -> FrontNodeConfig {
    let endpoints = access.endpoints.iter().map(|endpoint| EndpointConfig {
        address: endpoint.address.clone(),
        tls_cert: CertificateSource::Log(endpoint.tls_cert.clone()),
    });
    FrontNodeConfig {
        node: front.node,
        alias: front.alias.clone(),
        endpoints: endpoints.collect(),
        macaroon: reference::path(&front.node, access, dir),
        zone: access.zone.clone(),
        policy: front.policy,
    }
}

/// Returns whether the alias and connection settings are equal, in which case a running link needs no restart.
pub(super) fn is_reached_alike(one: &FrontNodeConfig, other: &FrontNodeConfig) -> bool {
    one.alias == other.alias && one.endpoints == other.endpoints && one.macaroon == other.macaroon
}
