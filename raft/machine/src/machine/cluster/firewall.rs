//! The rules of the proxies' HTLC firewalls, from feature level 9 on.
//!
//! The state machine only stores the rules, as named byte strings. A new kind of rule therefore needs no new level.

use super::Cluster;
use crate::machine::model::reply::{Reason, Reply, invalid};
use crate::types::LogIndex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of firewall rules.
pub const FIREWALL_RULES_MAX: usize = 10_000;

/// The maximum size of the names and values in one entry. Keeps an entry below the log store's 7 KB limit.
pub const FIREWALL_BYTES_PER_ENTRY_MAX: usize = 6_000;

/// A change to one firewall rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirewallChange {
    /// The rule's name.
    pub name: Vec<u8>,
    /// The rule's new value, or `None` to remove it.
    pub value: Option<Vec<u8>>,
}

impl FirewallChange {
    /// Returns whether the changes are within [`FIREWALL_BYTES_PER_ENTRY_MAX`].
    #[must_use]
    pub fn fit_in_one_entry(changes: &[Self]) -> bool {
        // Each change has three bytes of framing, unless it is long.
        let size = |change: &Self| {
            change.name.len().saturating_add(change.value.as_ref().map_or(0, Vec::len)).saturating_add(3)
        };
        changes.iter().map(size).fold(0, usize::saturating_add) <= FIREWALL_BYTES_PER_ENTRY_MAX
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FirewallRules {
    pub(crate) revision: u64,
    pub(crate) rules: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl FirewallRules {
    pub(crate) fn change_firewall(&mut self, log_index: LogIndex, changes: &[FirewallChange]) -> Reply {
        if !FirewallChange::fit_in_one_entry(changes) {
            return invalid(Reason::FirewallChangeTooLong);
        }
        let rules = &mut self.rules;
        let is_new = |change: &&FirewallChange| change.value.is_some() && !rules.contains_key(&change.name);
        let added: BTreeSet<_> = changes.iter().filter(is_new).map(|change| &change.name).collect();
        if rules.len().saturating_add(added.len()) > FIREWALL_RULES_MAX {
            return invalid(Reason::TooManyFirewallRules(FIREWALL_RULES_MAX));
        }
        for FirewallChange { name, value } in changes {
            match value {
                Some(value) => rules.insert(name.clone(), value.clone()),
                None => rules.remove(name),
            };
        }
        self.revision = log_index;
        Reply::Done
    }
}

impl Cluster {
    /// Returns the values of all firewall rules, ordered by name.
    pub fn firewall_rules(&self) -> impl Iterator<Item = &[u8]> {
        self.firewall.rules.values().map(Vec::as_slice)
    }

    /// Returns the index of the entry that last changed the firewall rules, or 0.
    #[must_use]
    pub fn firewall_revision(&self) -> u64 {
        self.firewall.revision
    }
}
