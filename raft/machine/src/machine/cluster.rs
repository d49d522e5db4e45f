//! The cluster itself: its settings, its replicas and its front nodes. It knows nothing of invoices or payments.
//!
//! * `members`, `desired_members`, `stores`: the replicas, their member slots and their data directories.
//! * `front_nodes`, `links`, `channels`: front nodes, their link owners and sessions, and which channels carry hold invoices.
//! * `heights`: which block height applies. [`clock`]: the corrections of dates.
//! * [`definition`]: what replaces configuration keys. [`credential_key`]: its rotation. `firewall`: the proxies' rules.

mod channels;
pub mod clock;
pub mod credential_key;
pub mod definition;
mod desired_members;
mod firewall;
mod front_nodes;
mod heights;
mod links;
mod members;
mod stores;

pub use channels::{CHANNEL_SLOTS_MAX, CHANNELS_PER_ENTRY_MAX, SLOTS_PER_ENTRY_MAX};
pub use desired_members::{NAME_LENGTH_MAX, NAMES_MAX};
pub use firewall::{FIREWALL_BYTES_PER_ENTRY_MAX, FIREWALL_RULES_MAX, FirewallChange};
pub use front_nodes::ACCESS_BYTES_MAX;
pub use links::ChainTip;
pub(crate) use links::unknown;
pub use members::Members;

use super::model::{FrontNode, FrontNodeExtra, Now, RequestId, Settings, Step};
use crate::machine::level::Rules;
use crate::types::NodePubkey;
use channels::HoldCarriers;
use clock::Calendar;
use credential_key::KeyPhase;
use definition::DefinitionRecords;
use firewall::FirewallRules;
use heights::PlausibleTips;
use std::collections::{BTreeMap, VecDeque};

/// The data of this topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    /// The replicas.
    pub members: Members,
    pub(crate) settings: Settings,
    /// Every front node, including removed ones.
    pub(crate) front_nodes: BTreeMap<NodePubkey, FrontNode>,
    /// Front nodes that were added, disabled or removed at run time.
    pub(crate) extra: BTreeMap<NodePubkey, FrontNodeExtra>,
    /// The ids of each front node's recent interceptor streams, newest last, to detect a delayed duplicate `LinkUp`.
    pub(crate) former_streams: BTreeMap<NodePubkey, VecDeque<RequestId>>,
    pub(crate) holds: HoldCarriers,
    /// The number of incoming HTLC slots of each channel that has fewer than [`CHANNEL_SLOTS_MAX`].
    pub(crate) slots: BTreeMap<(NodePubkey, u64), u16>,
    pub(crate) tips: PlausibleTips,
    pub(crate) calendar: Calendar,
    pub(crate) definition: DefinitionRecords,
    pub(crate) credential_key: KeyPhase,
    pub(crate) firewall: FirewallRules,
}

/// The front nodes at one log time and Raft term.
#[derive(Clone, Copy, Debug)]
pub struct NodeView<'a> {
    pub(crate) rules: &'a Rules,
    pub(crate) now: Now,
    pub(crate) cluster: &'a Cluster,
}

/// Changes front nodes, their links and their channels, and the definition.
pub(crate) struct ClusterHandler<'a> {
    pub(crate) rules: &'a Rules,
    pub(crate) now: Now,
    pub(crate) cluster: &'a mut Cluster,
    pub(crate) step: &'a mut Step,
}

impl Cluster {
    /// Returns the cluster-wide settings.
    #[must_use]
    pub fn settings(&self) -> &Settings {
        &self.settings
    }
}

impl ClusterHandler<'_> {
    fn nodes(&self) -> NodeView<'_> {
        NodeView { rules: self.rules, now: self.now, cluster: self.cluster }
    }
}
