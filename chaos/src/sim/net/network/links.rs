//! The state of each direction between two machines.

use crate::sim::host::HostId;
use crate::sim::net::conditions::NetConditions;
use crate::sim::net::packet::Packet;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

#[derive(Debug, Default)]
pub(super) struct DirectedLink {
    pub(super) conditions: Option<NetConditions>,
    /// Whether traffic is blocked. Packets are queued, because TCP would keep retransmitting them.
    pub(super) held: bool,
    pub(super) waiting: Vec<Packet>,
    pub(super) refuses: bool,
}

/// The links, keyed by (from, to). A sidecar uses the links of the host whose machine it shares.
#[derive(Debug, Default)]
pub(super) struct Links {
    directed: BTreeMap<(HostId, HostId), DirectedLink>,
    /// For each sidecar, the host whose machine it shares.
    pub(super) sidecars: BTreeMap<HostId, HostId>,
}

impl Links {
    /// Replaces each sidecar with the host whose machine it shares.
    pub(super) fn machines(&self, (from, to): (HostId, HostId)) -> (HostId, HostId) {
        [from, to].map(|host| self.sidecars.get(&host).copied().unwrap_or(host)).into()
    }

    pub(super) fn get(&self, between: &(HostId, HostId)) -> Option<&DirectedLink> {
        self.directed.get(&self.machines(*between))
    }

    pub(super) fn entry(&mut self, between: (HostId, HostId)) -> Entry<'_, (HostId, HostId), DirectedLink> {
        self.directed.entry(self.machines(between))
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &DirectedLink> {
        self.directed.values()
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut DirectedLink> {
        self.directed.values_mut()
    }
}
