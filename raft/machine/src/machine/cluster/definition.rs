//! The part of the cluster's definition that is kept in the Raft log, from feature level 13 on.
//!
//! The state machine only stores these records. Each replica merges them with its configuration file. Backups are not
//! authenticated, so a record that grants a privilege has a MAC. The replicas verify it, because only they have the key.

use super::credential_key::KeyPhase;
use super::links::unknown;
use super::{Cluster, ClusterHandler};
use crate::machine::level::SINCE;
use crate::machine::model::reply::{Reason, Reply, invalid};
use crate::machine::model::{FrontNodeAccess, FrontNodeMode, FrontNodePolicy};
use crate::types::{NodePubkey, ReplicaId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum length of a domain or a zone, in bytes.
pub const NAME_BYTES_MAX: usize = 255;

/// The maximum number of networks that webhooks may reach.
pub const NETWORKS_MAX: usize = 64;

/// The maximum length of a network, a fingerprint or a marker, in bytes. Keeps an entry below the log store's 7 KB limit.
const TEXT_BYTES_MAX: usize = 80;

/// A message authentication code.
pub type Mac = [u8; 32];

/// A value with the MAC of its [`Subject`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signed<T> {
    /// The value, which is untrusted until the MAC is verified.
    pub value: T,
    /// The MAC.
    pub mac: Mac,
}

/// What a MAC covers. Stored MACs depend on the encoding, so only append variants.
#[derive(Clone, Copy, Debug, Serialize)]
pub enum Subject<'a> {
    /// The networks that webhooks may reach.
    WebhookNetworks(&'a [String]),
    /// The terms of one front node.
    Join(&'a NodePubkey, &'a JoinTerms),
}

/// What a join established beyond the node's [`FrontNodeAccess`]. Stored MACs depend on the encoding, so add no field here or
/// to [`PayingTerms`], but to [`DefinitionRecords`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTerms {
    /// A hash of the addresses, the certificates and the link's macaroon. The terms apply to no other.
    pub access: String,
    /// For a node in the configuration file: the fingerprint of the certificates there that the join replaces.
    pub replaced_certificates: Option<String>,
    /// Set if the budget admin has approved the addresses and certificates for payments.
    pub paying: Option<PayingTerms>,
}

/// A front node's right to pay.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PayingTerms {
    /// The marker of the paying macaroon, if a join brought one. The macaroon itself is never in the Raft log.
    pub macaroon: Option<String>,
    /// Whether the node may start payments. Otherwise the macaroon only tracks earlier ones.
    pub is_on: bool,
}

/// The stored records. A field with its default value is not encoded, so a new one changes no [`Self::digest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DefinitionRecords {
    /// Increases with every change.
    pub revision: u64,
    /// The domain of the Lightning addresses, or empty.
    pub domain: String,
    /// The replicas' zones by member slot. An empty one was cleared.
    pub zones: BTreeMap<ReplicaId, String>,
    /// The networks that webhooks may reach in addition to public addresses.
    pub webhook_networks: Option<Signed<Vec<String>>>,
    /// The terms of the joined nodes. A removed node keeps those that only the budget admin may end.
    pub joins: BTreeMap<NodePubkey, Signed<JoinTerms>>,
    /// The fingerprints of the join files that were applied.
    pub applied_files: BTreeSet<String>,
    /// The nodes that an administrator gave an address or a macaroon's path at this level, or that a backup had without
    /// signed terms. Their links check that file.
    pub checked_paths: BTreeSet<NodePubkey>,
    /// The nodes that are disabled because no replica defines them.
    pub left_nodes: BTreeSet<NodePubkey>,
}

/// A change to the [`DefinitionRecords`]. `replaces` is the MAC of the record that the proposer has read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DefinitionCommand {
    /// Sets the domain of the Lightning addresses.
    SetDomain(String),
    /// Sets a replica's zone.
    SetZone {
        /// The replica's member slot.
        seat: ReplicaId,
        /// The zone, or empty for none.
        zone: String,
        /// Whether to keep a zone that was set or cleared earlier.
        is_initial: bool,
    },
    /// Replaces the networks that webhooks may reach.
    SetWebhookNetworks {
        /// The networks in CIDR notation.
        networks: Signed<Vec<String>>,
        /// The former record's MAC.
        replaces: Option<Mac>,
    },
    /// Adds or changes a front node, together with its terms.
    Join(Box<Join>),
    /// Replaces the terms of a joined node.
    SetTerms {
        /// The front node.
        node: NodePubkey,
        /// The new terms.
        terms: Signed<JoinTerms>,
        /// The former record's MAC.
        replaces: Mac,
    },
    /// Begins a rotation of the credential key, or ends its overlap. That changes which MACs are valid.
    SetCredentialKey(KeyPhase),
    /// Disables a front node that no replica defines any longer, or enables it after its return.
    SetLeft {
        /// The front node.
        node: NodePubkey,
        /// Whether it has left the configuration.
        has_left: bool,
    },
}

/// The arguments of `Command::PutFrontNodeAccess`, and the terms that take effect with them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    /// The front node.
    pub node: NodePubkey,
    /// The node's name.
    pub alias: String,
    /// The virtual scid and the fees of the hop.
    pub policy: FrontNodePolicy,
    /// The connection settings.
    pub access: FrontNodeAccess,
    /// The terms.
    pub terms: Signed<JoinTerms>,
    /// The MAC of the former terms.
    pub replaces: Option<Mac>,
    /// The fingerprint of the join file that counts as applied afterwards.
    pub file: Option<String>,
    /// Whether to leave the node as it is if `file` was already applied, or if the node was removed.
    pub is_initial: bool,
}

impl DefinitionCommand {
    pub(crate) fn level(&self) -> u16 {
        if matches!(self, Self::SetLeft { .. }) { SINCE.left_nodes } else { SINCE.definition }
    }

    /// Returns whether the command can take a privilege away.
    pub(crate) fn is_revocation(&self) -> bool {
        match self {
            Self::SetDomain(_) | Self::SetZone { .. } | Self::SetLeft { .. } => false,
            Self::SetWebhookNetworks { .. } | Self::SetTerms { .. } | Self::SetCredentialKey(_) => true,
            Self::Join(join) => join.terms.value.paying.is_some(),
        }
    }

    fn is_too_long(&self) -> bool {
        let is_long = |text: &String| text.len() > TEXT_BYTES_MAX;
        let has_long_text = |terms: &JoinTerms| {
            let marker = terms.paying.iter().flat_map(|paying| &paying.macaroon);
            marker.chain(&terms.replaced_certificates).chain([&terms.access]).any(is_long)
        };
        match self {
            Self::SetDomain(name) | Self::SetZone { zone: name, .. } => name.len() > NAME_BYTES_MAX,
            Self::SetWebhookNetworks { networks, .. } => {
                networks.value.len() > NETWORKS_MAX || networks.value.iter().any(is_long)
            }
            Self::Join(join) => join.file.iter().any(is_long) || has_long_text(&join.terms.value),
            Self::SetTerms { terms, .. } => has_long_text(&terms.value),
            Self::SetCredentialKey(_) | Self::SetLeft { .. } => false,
        }
    }
}

impl DefinitionRecords {
    /// Returns the MAC of a node's terms, for `replaces`.
    #[must_use]
    pub fn mac_of(&self, node: &NodePubkey) -> Option<Mac> {
        self.joins.get(node).map(|terms| terms.mac)
    }

    fn paying_terms(&self, node: &NodePubkey) -> Option<&PayingTerms> {
        self.joins.get(node)?.value.paying.as_ref()
    }

    fn note_change(&mut self) {
        self.revision = self.revision.saturating_add(1);
    }

    /// Keeps the right to pay of a removed node, so that an administrator cannot hide its payments from a reconciliation.
    /// Also keeps a paying node's replaced certificate, or adding the node again would bring back the configured one.
    pub(crate) fn note_removal(&mut self, node: &NodePubkey) {
        if self.left_nodes.remove(node) || self.joins.contains_key(node) {
            self.note_change();
        }
        let is_replaced =
            self.joins.get(node).is_some_and(|terms| terms.value.replaced_certificates.is_some());
        if !self.paying_terms(node).is_some_and(|paying| paying.is_on || is_replaced) {
            self.joins.remove(node);
        }
    }
}

impl Cluster {
    /// Returns the part of the cluster's definition that is in the Raft log. Its MACs are not verified.
    #[must_use]
    pub fn definition(&self) -> &DefinitionRecords {
        &self.definition
    }

    /// Returns whether the links already send this macaroon file to these addresses without a check.
    #[must_use]
    pub fn has_unchecked_path(&self, node: &NodePubkey, access: &FrontNodeAccess) -> bool {
        let Some(now) = self.front_node_access(node) else { return false };
        !self.definition.checked_paths.contains(node)
            && now.macaroon == access.macaroon
            && access.endpoints.iter().all(|new| now.endpoints.iter().any(|old| old.address == new.address))
    }

    /// Makes the links check the macaroon files of all other nodes, because anybody may have written them into a backup.
    pub(crate) fn check_paths_except(&mut self, signed: &BTreeSet<NodePubkey>) {
        let logged = self.extra.iter().filter(|(_, extra)| extra.access.is_some());
        self.definition
            .checked_paths
            .extend(logged.map(|(node, _)| *node).filter(|node| !signed.contains(node)));
    }
}

impl ClusterHandler<'_> {
    pub(crate) fn execute_definition(&mut self, command: &DefinitionCommand) -> Reply {
        if command.is_too_long() {
            return invalid(Reason::ValueTooLong);
        }
        match command {
            DefinitionCommand::SetDomain(domain) => domain.clone_into(&mut self.cluster.definition.domain),
            DefinitionCommand::SetZone { seat, zone, is_initial } => {
                if *is_initial && self.cluster.definition.zones.contains_key(seat) {
                    return Reply::Done;
                }
                self.cluster.definition.zones.insert(*seat, zone.clone());
            }
            DefinitionCommand::SetWebhookNetworks { networks, replaces } => {
                if self.cluster.definition.webhook_networks.as_ref().map(|former| former.mac) != *replaces {
                    return invalid(Reason::ChangedMeanwhile);
                }
                self.cluster.definition.webhook_networks = Some(networks.clone());
            }
            DefinitionCommand::SetCredentialKey(phase) => {
                if !self.cluster.advance_credential_key(*phase) {
                    return invalid(Reason::OtherCredentialKey);
                }
            }
            DefinitionCommand::SetLeft { node, has_left } => {
                // A late command must not undo a join, or what an operator did after the return.
                let is_joined = self.cluster.front_node_access(node).is_some();
                if *has_left == self.cluster.definition.left_nodes.contains(node) || (*has_left && is_joined)
                {
                    return Reply::Done;
                }
                let reply = self.set_front_node_disabled(*node, *has_left);
                if reply != Reply::Done {
                    return reply;
                }
                self.cluster.definition.left_nodes.retain(|left| left != node);
                self.cluster.definition.left_nodes.extend(has_left.then_some(*node));
            }
            DefinitionCommand::Join(join) => return self.join_front_node(join),
            DefinitionCommand::SetTerms { node, terms, replaces } => {
                match self.cluster.definition.joins.get_mut(node) {
                    None => return unknown(*node),
                    Some(former) if former.mac != *replaces => return invalid(Reason::ChangedMeanwhile),
                    Some(former) => former.clone_from(terms),
                }
                if self.cluster.front_node(node).is_none() {
                    self.cluster.definition.note_removal(node);
                }
            }
        }
        self.cluster.definition.note_change();
        Reply::Done
    }

    fn join_front_node(&mut self, join: &Join) -> Reply {
        let Join { node, alias, policy, access, terms, replaces, file, is_initial } = join;
        let is_applied =
            file.as_ref().is_some_and(|file| self.cluster.definition.applied_files.contains(file));
        let is_removed = self.cluster.front_node_mode(node) == FrontNodeMode::Removed;
        let is_skipped = *is_initial && (is_applied || is_removed);
        if !is_skipped {
            if self.cluster.definition.mac_of(node) != *replaces {
                return invalid(Reason::ChangedMeanwhile);
            }
            let reply = self.put_front_node_access(*node, alias, *policy, access);
            if reply != Reply::Done {
                return reply;
            }
            self.cluster.definition.joins.insert(*node, terms.clone());
            self.cluster.definition.checked_paths.remove(node);
        }
        self.cluster.definition.applied_files.extend(file.clone());
        self.cluster.definition.note_change();
        Reply::Done
    }

    /// Executes `Command::PutFrontNodeAccess`, which ends the terms of an earlier join.
    pub(crate) fn put_access_without_terms(
        &mut self,
        node: NodePubkey,
        alias: &str,
        policy: FrontNodePolicy,
        access: &FrontNodeAccess,
    ) -> Reply {
        if self.cluster.definition.paying_terms(&node).is_some() {
            return invalid(Reason::NodePays(node));
        }
        let stays_unchecked = self.cluster.has_unchecked_path(&node, access);
        let reply = self.put_front_node_access(node, alias, policy, access);
        if reply != Reply::Done || !self.rules.definition {
            return reply;
        }
        let is_checked_now = !stays_unchecked && self.cluster.definition.checked_paths.insert(node);
        if self.cluster.definition.joins.remove(&node).is_some() || is_checked_now {
            self.cluster.definition.note_change();
        }
        reply
    }
}
