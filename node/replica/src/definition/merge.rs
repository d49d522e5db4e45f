//! Combines the configuration with the Raft log. The configuration takes precedence.
//!
//! A replica can thus reach a node through its own tunnel, or mount the secrets at its own path. Of a configured node, a
//! join replaces only the macaroons and the certificate, and only until the configured ones change.

use super::certificates::CertificateFiles;
use super::local::{LocalDefinition, Vetting};
use crate::ip_network::Network;
use crate::joined::reference;
use mux_raft::machine::State;
use mux_raft::machine::cluster::definition::{JoinTerms, PayingTerms, Subject};
use mux_raft::machine::model::{FrontNode, FrontNodeAccess, FrontNodeMode};
use mux_raft::types::{NodePubkey, ReplicaId};
use muxd_front_node::{CertificateSource, EndpointConfig, FrontNodeConfig};
use muxd_lightning::keys::DefinitionKey;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The values that a replica applies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effective {
    /// The front nodes that the replica connects to.
    pub fronts: BTreeMap<NodePubkey, FrontNodeConfig>,
    /// The nodes whose terms in the Raft log have a valid MAC.
    pub signed_nodes: BTreeSet<NodePubkey>,
    /// The nodes that have a paying macaroon, including removed ones.
    pub paying: BTreeMap<NodePubkey, PayingMacaroon>,
    /// The nodes that the Raft log has given the right to pay, also if their records are ignored.
    logged_payers: BTreeSet<NodePubkey>,
    /// Whether only the configuration gives the right to pay.
    are_payers_configured: bool,
    pub webhook_networks: Vec<Network>,
    /// The keys of the records that are ignored because their MAC is wrong.
    pub rejected: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PayingMacaroon {
    /// A path or pseudo-path.
    pub path: PathBuf,
    /// Whether the node may start payments. Otherwise the macaroon only tracks earlier ones.
    pub is_on: bool,
}

impl Effective {
    /// Returns the nodes that may start payments, including removed ones.
    pub fn sending_nodes(&self) -> impl Iterator<Item = NodePubkey> {
        self.paying.iter().filter(|(_, paying)| paying.is_on).map(|(node, _)| *node)
    }

    /// Returns the nodes that may have paid after a backup of this state. Sending may have been turned on since.
    pub fn possible_payers(&self) -> BTreeSet<NodePubkey> {
        let present =
            self.paying.keys().chain(&self.logged_payers).filter(|node| self.fronts.contains_key(*node));
        present.copied().chain(self.sending_nodes()).collect()
    }

    /// Returns whether no entry that a restore lacks can have let another node pay. A node that only a journal names may
    /// mean that the configuration is outdated.
    pub fn knows_all_payers(&self, state: &State) -> bool {
        let is_unknown = |node: NodePubkey| {
            !self.fronts.contains_key(&node)
                && state.cluster.all_front_nodes().all(|front| front.node != node)
        };
        let mut unread = state.restore.restore_gaps().iter().filter_map(|gap| gap.node);
        // Signed tags came with the same feature level as the right to pay in the Raft log.
        self.are_payers_configured && !(state.restore.lacks_only_signed_payments() && unread.any(is_unknown))
    }

    /// Returns whether the restore has the payments of every node, so that no operator must check the list of payers. That
    /// list may be outdated, or another replica may have had a longer one.
    pub(crate) fn has_all_payments(&self, state: &State) -> bool {
        let mut nodes = state.cluster.front_nodes().map(|front| &front.node).chain(self.fronts.keys());
        self.knows_all_payers(state) && nodes.all(|node| state.restore.has_all_payments_of(node))
    }

    /// Returns the nodes whose payments a reconciliation must read. Only the budget admin, or an operator who can edit the
    /// configuration, can give up a lost one.
    pub(crate) fn payers_to_reconcile(&self, state: &State) -> BTreeSet<NodePubkey> {
        let used = state
            .sending
            .nodes_used_for_sending()
            .iter()
            .filter(|node| state.cluster.front_node(node).is_some());
        used.copied().chain(self.possible_payers()).collect()
    }

    /// Returns whether a restored cluster reconciles its payments without an operator: the restore has them all, and an
    /// earlier cluster can reach each paying node only through a fenced proxy.
    pub fn reconciles_by_itself(&self, state: &State) -> bool {
        let is_cut_off =
            |node: &NodePubkey| self.fronts.get(node).is_some_and(|front| front.endpoints.len() == 1);
        let payers = self.payers_to_reconcile(state);
        !payers.is_empty() && payers.iter().all(is_cut_off) && self.has_all_payments(state)
    }

    pub fn may_pay(&self, node: &NodePubkey) -> bool {
        self.paying.get(node).is_some_and(|paying| paying.is_on)
    }

    /// Returns the path of every macaroon in use, with its node's alias.
    pub fn macaroons(&self) -> Vec<(String, PathBuf)> {
        let paths = self.fronts.values().flat_map(|front| {
            let paying = self.paying.get(&front.node).map(|paying| &paying.path);
            std::iter::once(&front.macaroon).chain(paying).map(|path| (front.alias.clone(), path.clone()))
        });
        paths.collect()
    }
}

pub(super) fn merge(
    local: &LocalDefinition,
    certificates: &CertificateFiles,
    key: &DefinitionKey,
    state: &State,
) -> Effective {
    let (records, mut effective) = (state.cluster.definition(), Effective::default());
    let logged_networks = verified_networks(key, state);
    if records.webhook_networks.is_some() && logged_networks.is_none() {
        effective.rejected.push("webhooks.allow".into());
    }
    effective.webhook_networks = local.webhook_networks.clone().unwrap_or_else(|| {
        logged_networks.into_iter().flatten().filter_map(|network| network.parse().ok()).collect()
    });
    let nodes = local
        .fronts
        .iter()
        .map(|front| front.node)
        .chain(state.cluster.all_front_nodes().map(|front| front.node));
    for node in nodes.collect::<BTreeSet<_>>() {
        let terms = verified_terms(key, state, &node);
        if records.joins.contains_key(&node) && terms.is_none() {
            let alias =
                state.cluster.front_node(&node).map_or_else(|| node.to_string(), |front| front.alias.clone());
            effective.rejected.push(format!("front_nodes.{alias}"));
        }
        effective.signed_nodes.extend(terms.map(|_| node));
        let front = match local.configured(state, &node) {
            Some(_) if is_removed(state, &node) => None,
            Some(front) => Some(configured(local, certificates, state, front, terms)),
            None => logged(local, state, &node, terms.is_some()),
        };
        effective.fronts.extend(front.map(|front| (node, front)));
        effective.paying.extend(paying(local, state, &node, terms).map(|paying| (node, paying)));
    }
    // An ignored record counts too, because its node may have paid under an earlier credential key.
    let logged =
        records.joins.iter().filter(|(_, signed)| signed.value.paying.as_ref().is_some_and(is_granted));
    effective.logged_payers = logged.map(|(node, _)| *node).collect();
    effective.are_payers_configured = local.lists_payers() && effective.logged_payers.is_empty();
    effective
}

/// Returns whether the terms do more than renew a configured paying macaroon.
fn is_granted(terms: &PayingTerms) -> bool {
    terms.is_on || terms.macaroon.as_deref().is_some_and(|marker| reference::replaced_by(marker).is_none())
}

/// Returns the zones by member slot.
pub fn zones(configured: &BTreeMap<ReplicaId, String>, state: &State) -> BTreeMap<ReplicaId, String> {
    let mut zones = state.cluster.definition().zones.clone();
    zones.extend(configured.clone());
    zones.retain(|_, zone| !zone.is_empty());
    zones
}

/// Returns the domain of the Lightning addresses, which is empty if there is none.
pub fn domain<'a>(configured: Option<&'a str>, state: &'a State) -> &'a str {
    configured.unwrap_or_else(|| state.cluster.definition().domain.as_str())
}

pub(super) fn verified_networks<'a>(key: &DefinitionKey, state: &'a State) -> Option<&'a Vec<String>> {
    let signed = state.cluster.definition().webhook_networks.as_ref()?;
    key.verifies(Subject::WebhookNetworks(&signed.value), &signed.mac).then_some(&signed.value)
}

/// Returns a node's terms if they were signed for its present addresses, certificates and macaroon.
pub(super) fn verified_terms<'a>(
    key: &DefinitionKey,
    state: &'a State,
    node: &NodePubkey,
) -> Option<&'a JoinTerms> {
    let signed = state.cluster.definition().joins.get(node)?;
    let is_for_access = match state.cluster.front_node_access(node) {
        Some(access) => reference::name(node, access) == signed.value.access,
        None => is_removed(state, node),
    };
    (is_for_access && key.verifies(Subject::Join(node, &signed.value), &signed.mac)).then_some(&signed.value)
}

/// Returns whether an operator removed the node. A removal overrides every configuration file.
pub(crate) fn is_removed(state: &State, node: &NodePubkey) -> bool {
    state.cluster.front_node_mode(node) == FrontNodeMode::Removed
}

fn configured(
    local: &LocalDefinition,
    certificates: &CertificateFiles,
    state: &State,
    front: &FrontNodeConfig,
    terms: Option<&JoinTerms>,
) -> FrontNodeConfig {
    let Some(access) = state.cluster.front_node_access(&front.node) else { return front.clone() };
    let name = reference::name(&front.node, access);
    let renewed = reference::renewed_path(&name, &access.macaroon, &front.macaroon);
    // An administrator may have replaced the certificate before the configuration let the node pay.
    let terms = terms.filter(|terms| terms.paying.is_some() || !local.paying.contains_key(&front.node));
    FrontNodeConfig {
        endpoints: configured_endpoints(certificates, front, access, terms),
        macaroon: renewed.unwrap_or_else(|| front.macaroon.clone()),
        ..front.clone()
    }
}

/// Returns the configured addresses, with the certificates of the join if those replace the configured ones.
pub(super) fn configured_endpoints(
    certificates: &CertificateFiles,
    front: &FrontNodeConfig,
    access: &FrontNodeAccess,
    terms: Option<&JoinTerms>,
) -> Vec<EndpointConfig> {
    let replaced = terms.and_then(|terms| terms.replaced_certificates.as_ref());
    if replaced.is_none_or(|replaced| *replaced != certificates.fingerprint(front)) {
        return front.endpoints.clone();
    }
    let joined: Vec<&str> = access.endpoints.iter().map(|endpoint| endpoint.tls_cert.as_str()).collect();
    let tls_cert = CertificateSource::Log(joined.join("\n"));
    let replace =
        |own: &EndpointConfig| EndpointConfig { address: own.address.clone(), tls_cert: tls_cert.clone() };
    front.endpoints.iter().map(replace).collect()
}

fn logged(
    local: &LocalDefinition,
    state: &State,
    node: &NodePubkey,
    is_signed: bool,
) -> Option<FrontNodeConfig> {
    let access = state.cluster.front_node_access(node)?;
    let mut front = from_log(state.cluster.front_node(node)?, access, &local.dir);
    let is_vetted = match local.vetting {
        Vetting::Never => false,
        Vetting::ExceptOldPaths => state.cluster.definition().checked_paths.contains(node),
        Vetting::ExceptSigned => !is_signed,
    };
    if is_vetted && !reference::is_joined(access) {
        front.macaroon = reference::added_path(&front.macaroon);
    }
    // Anybody can copy a marker, but only the owner of its macaroon can get it signed for another endpoint.
    let file = local.initial_files.get(node).filter(|file| {
        file.access.macaroon == access.macaroon && (is_signed || file.access.endpoints == access.endpoints)
    });
    let own = local.fronts.iter().find(|own| own.node == *node).filter(|_| file.is_some());
    let copied = own.and_then(|own| {
        reference::copied_path(&reference::name(node, access), &access.macaroon, &own.macaroon)
    });
    Some(FrontNodeConfig { macaroon: copied.unwrap_or(front.macaroon), ..front })
}

fn paying(
    local: &LocalDefinition,
    state: &State,
    node: &NodePubkey,
    terms: Option<&JoinTerms>,
) -> Option<PayingMacaroon> {
    let paying = terms.and_then(|terms| terms.paying.as_ref());
    let marker = paying.and_then(|paying| paying.macaroon.as_deref());
    let named = marker.map(|marker| (reference::paying_name(node, marker), marker));
    if let Some(file) = local.paying_file(state, node) {
        let renewed = named.and_then(|(name, marker)| reference::renewed_path(&name, marker, file));
        return Some(PayingMacaroon { path: renewed.unwrap_or_else(|| file.clone()), is_on: true });
    }
    let (name, marker) = named?;
    let has_copy =
        local.initial_files.get(node).is_some_and(|file| file.paying_marker.as_deref() == Some(marker));
    let copy = local.paying.get(node).filter(|_| has_copy);
    let copied = copy.and_then(|file| reference::copied_path(&name, marker, file));
    Some(PayingMacaroon {
        path: copied.unwrap_or_else(|| reference::stored_path(&name)),
        is_on: paying?.is_on && !local.excludes_payer(node),
    })
}

/// Converts a front node's record in the Raft log to its configuration.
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
