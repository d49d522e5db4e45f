//! Lets a new replica take the place of the one that had its Raft address.

use super::add_replica::AddReplica;
use super::pki::hosts_of;
use super::ports::FixedPorts;
use super::recovery_file::{StoredReplica, configs_in};
use mux_raft::types::ReplicaId;
use std::collections::BTreeMap;
use std::path::Path;

/// The id of the latest replica at each Raft address, as far as a cluster directory knows.
pub(super) struct AddressHolders(BTreeMap<String, ReplicaId>);

impl AddressHolders {
    /// Reads the configurations in `dir`, and ignores the replica `new`.
    pub(super) fn of(dir: &Path, new: ReplicaId) -> Self {
        let mut known = BTreeMap::new();
        for path in configs_in(dir).unwrap_or_default() {
            let Ok(replica) = StoredReplica::collect(&path, &mut Vec::new()) else { continue };
            for (id, address) in replica.initial_members() {
                known.entry(id).or_insert(address);
            }
            // A moved replica's own file is the most reliable.
            known.extend(replica.address().map(|own| (replica.id, own)));
        }
        known.remove(&new);
        Self(known.into_iter().map(|(id, address)| (address, id)).collect())
    }

    pub(super) fn at(&self, address: &str) -> Option<ReplicaId> {
        self.0.get(address).copied()
    }
}

impl AddReplica {
    /// Returns the latest replica that had the new one's Raft address.
    pub fn replaced(&self) -> Option<ReplicaId> {
        AddressHolders::of(&self.dir, self.replica.id).at(&self.replica.raft_address)
    }

    /// Takes over the names, the zone and the listeners that are not fixed from the configuration of the replaced replica,
    /// which also becomes the default template. Returns whether there is such a configuration.
    pub fn inherit(&mut self, fixed: FixedPorts) -> bool {
        let Some(id) = self.replaced() else { return false };
        let mut paths =
            self.like.clone().into_iter().chain([self.dir.join(format!("replica-{id}/muxd.toml"))]);
        let found = paths.find_map(|path| {
            let former = StoredReplica::collect(&path, &mut Vec::new()).ok()?;
            (former.id == id).then_some((path, former))
        });
        let Some((path, former)) = found else { return false };
        let replica = &mut self.replica;
        for (section, listener, is_fixed) in [
            ("raft", &mut replica.raft_listen, fixed.raft),
            ("api", &mut replica.api_listen, fixed.api),
            ("metrics", &mut replica.metrics_listen, fixed.metrics),
        ] {
            *listener = former.listener(section).filter(|_| !is_fixed).unwrap_or(*listener);
        }
        if replica.zone.is_empty() {
            let listed = || former.config.get("cluster")?.get("zones")?.get(id.to_string())?.as_str();
            replica.zone =
                listed().or_else(|| former.text("cluster", "initial_zone")).unwrap_or_default().to_owned();
        }
        let certificate = former.file_at("raft", "tls_cert").unwrap_or_default();
        let (mut hosts, identity) =
            (hosts_of(&String::from_utf8_lossy(&certificate)), format!("replica-{id}"));
        let own = replica.raft_hosts(&self.hosts);
        hosts.retain(|host| *host != identity && *host != format!("{identity}.mux") && !own.contains(host));
        self.hosts.extend(hosts);
        self.like.get_or_insert(path);
        true
    }
}
