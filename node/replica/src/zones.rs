//! The zone of each replica, from the platform or from the cluster's definition.

use crate::definition;
use mux_raft::consensus::RaftStatus;
use mux_raft::machine::State;
use mux_raft::types::ReplicaId;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Zone names by replica id.
pub type ZonesById = BTreeMap<ReplicaId, String>;

/// A shared handle to the known zones.
#[derive(Clone, Debug, Default)]
pub struct Zones {
    configured: Arc<ZonesById>,
    /// The zones that the platform reported, by the host name in a member's Raft address.
    by_host: Arc<RwLock<BTreeMap<String, String>>>,
}

impl Zones {
    pub(crate) fn new(configured: ZonesById) -> Self {
        Self { configured: Arc::new(configured), by_host: Arc::default() }
    }

    /// Records the zones of hosts. Other hosts keep their last known zone, because a stopped replica returns to its
    /// volume.
    pub fn learn(&self, by_host: impl IntoIterator<Item = (String, String)>) {
        self.by_host.write().extend(by_host);
    }

    /// Returns the members' zones that the platform reported.
    pub(crate) fn learned(&self, raft: &RaftStatus) -> ZonesById {
        let by_host = self.by_host.read();
        let zone = |address: &str| by_host.get(address.rsplit_once(':')?.0).cloned();
        raft.members.iter().filter_map(|(id, member)| Some((*id, zone(&member.address)?))).collect()
    }

    /// Returns the members' zones. A reported zone takes precedence over a configured one.
    pub fn of_members(&self, raft: &RaftStatus, state: &State) -> ZonesById {
        // A replica inherits the configured zone of the replica that it replaced.
        let (replaced, defined) =
            (state.cluster.members.successors(), definition::zones(&self.configured, state));
        let configured = |id: &ReplicaId| defined.get(replaced.get(id).unwrap_or(id)).cloned();
        let configured = raft.members.keys().filter_map(|id| Some((*id, configured(id)?)));
        configured.chain(self.learned(raft)).filter(|(_, zone)| !zone.is_empty()).collect()
    }
}

/// The gauge `mux_zone_voters`.
#[derive(Debug, Default)]
pub struct ZoneGauge {
    /// Zones stay in this map, so that a zone without voters is reported as 0.
    voters: BTreeMap<String, u32>,
}

impl ZoneGauge {
    /// Records the zones that the platform reports.
    pub fn record(&mut self, raft: &RaftStatus, zones: ZonesById) {
        self.voters.values_mut().for_each(|count| *count = 0);
        for (id, zone) in zones {
            let votes = raft.members.get(&id).is_some_and(|member| member.voter);
            *self.voters.entry(zone).or_default() += u32::from(votes);
        }
        for (zone, count) in &self.voters {
            metrics::gauge!("mux_zone_voters", "zone" => zone.clone()).set(*count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::consensus::Member;

    fn status(voters: &[ReplicaId]) -> RaftStatus {
        let member = |id| Member {
            address: format!("host-{id}:7401"),
            voter: voters.contains(&id),
            ..Member::default()
        };
        RaftStatus { members: (1..=3).map(|id| (id, member(id))).collect(), ..RaftStatus::default() }
    }

    fn by_id(zones: &[(ReplicaId, &str)]) -> ZonesById {
        zones.iter().map(|(id, zone)| (*id, (*zone).to_owned())).collect()
    }

    #[test]
    fn a_reported_zone_replaces_the_configured_one() {
        let zones = Zones::new(by_id(&[(1, "a"), (2, "b"), (3, ""), (9, "c")]));
        zones.learn([("host-2".to_owned(), "c".to_owned())]);
        zones.learn([]);
        assert_eq!(zones.of_members(&status(&[]), &State::default()), by_id(&[(1, "a"), (2, "c")]));
    }

    #[test]
    fn the_gauge_counts_only_voters_and_resets_an_empty_zone() {
        let mut gauge = ZoneGauge::default();
        gauge.record(&status(&[1, 2, 3]), by_id(&[(1, "a"), (2, "b"), (3, "c")]));
        gauge.record(&status(&[1, 2]), by_id(&[(1, "a"), (2, "a"), (3, "c")]));
        assert_eq!(gauge.voters.into_values().collect::<Vec<_>>(), [2, 0, 0]);
    }
}
