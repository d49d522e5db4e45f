//! What a replica's configuration defines.

use crate::config::Security;
use crate::config::payees::Payees;
use crate::ip_network::Network;
use crate::joined::reference;
use mux_raft::machine::State;
use mux_raft::machine::model::{FrontNodeAccess, FrontNodeEndpoint};
use mux_raft::types::{NodePubkey, ReplicaId};
use muxd_front_node::FrontNodeConfig;
use muxd_front_node::join::JoinFile;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

/// When a link checks a macaroon file whose path is in the Raft log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Vetting {
    /// The transport cannot check it.
    #[default]
    Never,
    /// Unless the budget admin chose the path, or it was added below feature level 13. An upgrade thus cuts off no node.
    ExceptOldPaths,
    /// Unless the path has signed terms. This is for the state of a backup, which anybody may have written.
    ExceptSigned,
}

/// The values of the configuration file, the environment and the flags.
#[derive(Clone, Debug, Default)]
pub struct LocalDefinition {
    /// The base of relative paths in the Raft log.
    pub dir: PathBuf,
    /// The front nodes, including those of initial join files.
    pub fronts: Vec<FrontNodeConfig>,
    /// The files of the paying macaroons.
    pub paying: BTreeMap<NodePubkey, PathBuf>,
    pub zones: BTreeMap<ReplicaId, String>,
    pub domain: Option<String>,
    pub webhook_networks: Option<Vec<Network>>,
    pub vetting: Vetting,
    pub(super) initial_files: BTreeMap<NodePubkey, InitialFile>,
    pub(super) initial_zone: String,
    /// Whether there is a `[[front_nodes]]` block.
    pub(super) has_written_blocks: bool,
    /// The other keys that must be equal on all replicas.
    pub(super) shared: BTreeMap<&'static str, String>,
}

/// A join file with `initial = true`, without its secrets.
#[derive(Clone, Debug)]
pub(super) struct InitialFile {
    pub(super) access: FrontNodeAccess,
    pub(super) paying_marker: Option<String>,
    pub(super) fingerprint: String,
}

impl InitialFile {
    fn of(file: &JoinFile) -> Self {
        let endpoints = file.endpoints.iter();
        let access = FrontNodeAccess {
            endpoints: endpoints
                .map(|one| FrontNodeEndpoint { address: one.address.clone(), tls_cert: one.tls_cert.clone() })
                .collect(),
            macaroon: reference::marker(&file.macaroon, None),
            zone: String::new(),
        };
        let paying_marker = file.paying_macaroon.as_ref().map(|macaroon| reference::marker(macaroon, None));
        let fingerprint = file_fingerprint(&file.pubkey, &file.alias, &access, paying_marker.as_deref());
        Self { access, paying_marker, fingerprint }
    }
}

/// Identifies the content of a join file.
pub(super) fn file_fingerprint(
    node: &NodePubkey,
    alias: &str,
    access: &FrontNodeAccess,
    paying_marker: Option<&str>,
) -> String {
    let name = reference::name(node, access);
    reference::digest([name.as_str(), alias, paying_marker.unwrap_or_default()].map(str::as_bytes))
}

impl LocalDefinition {
    pub fn new(
        dir: PathBuf,
        fronts: Vec<FrontNodeConfig>,
        zones: BTreeMap<ReplicaId, String>,
        security: &Security,
    ) -> Self {
        let node_of = |alias: &str| fronts.iter().find(|front| front.alias == alias).map(|front| front.node);
        let paying = security.paying_nodes.iter();
        let paying = paying.filter_map(|one| Some((node_of(&one.alias)?, one.macaroon.clone()))).collect();
        let (sources, revoked) = (&security.definition, BTreeSet::from_iter(&security.revoked_root_keys));
        Self {
            dir,
            paying,
            zones,
            webhook_networks: sources.has_webhook_networks.then(Vec::new),
            initial_files: sources
                .initial_files
                .iter()
                .map(|file| (file.pubkey, InitialFile::of(file)))
                .collect(),
            initial_zone: sources.initial_zone.clone(),
            has_written_blocks: fronts.len() > sources.join_file_count,
            shared: BTreeMap::from([
                ("security.admin_token", security.admin_token.to_string()),
                ("security.revoked_root_keys", format!("{revoked:?}")),
            ]),
            fronts,
            ..Self::default()
        }
    }

    /// Adds the `[lnurl]` section.
    #[must_use]
    pub fn with_payees(mut self, payees: &Payees) -> Self {
        self.domain = payees.domain().map(str::to_owned);
        let names = serde_json::to_string(&Vec::from_iter(payees.settings())).unwrap_or_default();
        self.shared.insert("lnurl.names", names);
        self
    }

    /// Adds the `[webhooks]` section. `authorities` identifies the certificates of `webhooks.tls_ca`.
    pub(crate) fn with_webhooks(
        mut self,
        allow: &[Network],
        give_up_after: Duration,
        authorities: &str,
    ) -> Self {
        if !allow.is_empty() {
            self.webhook_networks = Some(allow.to_vec());
        }
        self.shared.insert("webhooks.give_up_after_secs", give_up_after.as_secs().to_string());
        self.shared.insert("webhooks.tls_ca", authorities.to_owned());
        self
    }

    /// Returns whether the node is from an initial join file.
    pub(crate) fn is_initial(&self, node: &NodePubkey) -> bool {
        self.initial_files.contains_key(node)
    }

    /// Returns whether `configured` is from an initial join file, and `logged` is the Raft log's copy of that file.
    pub(crate) fn is_copy_of(&self, logged: &FrontNodeConfig, configured: &FrontNodeConfig) -> bool {
        let Some(file) = self.initial_files.get(&configured.node) else { return false };
        // The name covers the addresses and the certificates.
        let name = reference::name(&configured.node, &file.access);
        let copied = reference::copied_path(&name, &file.access.macaroon, &configured.macaroon);
        self.fronts.contains(configured)
            && logged.alias == configured.alias
            && copied.as_ref() == Some(&logged.macaroon)
    }

    /// Returns whether the node's initial join file was applied, so that the Raft log takes precedence.
    pub fn is_applied(&self, state: &State, node: &NodePubkey) -> bool {
        let file = self.initial_files.get(node);
        file.is_some_and(|file| state.cluster.definition().applied_files.contains(&file.fingerprint))
    }

    /// Returns the node's configuration, if that takes precedence.
    pub fn configured(&self, state: &State, node: &NodePubkey) -> Option<&FrontNodeConfig> {
        self.fronts.iter().find(|front| front.node == *node).filter(|_| !self.is_applied(state, node))
    }

    /// Returns whether the configuration lists the paying nodes. Initial join files alone leave that to the Raft log.
    pub(super) fn lists_payers(&self) -> bool {
        self.paying.keys().any(|node| !self.is_initial(node))
    }

    /// Returns whether the configuration lists the paying nodes without this one. The Raft log then cannot let it pay,
    /// because a restore relies on that list.
    pub fn excludes_payer(&self, node: &NodePubkey) -> bool {
        self.lists_payers() && !self.paying.contains_key(node)
    }

    /// Returns the node's paying macaroon, if the configuration lets it pay.
    pub fn paying_file(&self, state: &State, node: &NodePubkey) -> Option<&PathBuf> {
        self.paying.get(node).filter(|_| !self.is_applied(state, node))
    }
}
