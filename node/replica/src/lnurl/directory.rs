//! Combines the configured Lightning addresses with those in the replicated state.

use super::addresses::Addresses;
use crate::config::payees::Payees;
use crate::definition::domain;
use mux_raft::consensus::Consensus;
use mux_raft::machine::State;
use muxd_lightning::keys::ClusterKeys;
use parking_lot::Mutex;
use std::sync::Arc;

/// The source of a replica's current [`Addresses`].
pub struct AddressDirectory {
    configured: Payees,
    keys: Arc<ClusterKeys>,
    consensus: Arc<dyn Consensus>,
    /// The latest addresses, with the revisions of the state's addresses and definition from which they were built.
    latest: Mutex<((u64, u64), Arc<Addresses>)>,
}

impl AddressDirectory {
    #[must_use]
    pub fn new(configured: Payees, keys: Arc<ClusterKeys>, consensus: Arc<dyn Consensus>) -> Self {
        let latest = Mutex::new(((0, 0), Arc::new(Addresses::new(&configured, Arc::clone(&keys)))));
        Self { configured, keys, consensus, latest }
    }

    /// Returns the configured addresses, on the cluster's domain.
    pub fn configured_at(&self, state: &State) -> Payees {
        self.configured.on_domain(domain(self.configured.domain(), state))
    }

    /// Returns the addresses that this replica has applied. It takes the state's lock, so the caller must not hold it.
    pub fn current(&self) -> Arc<Addresses> {
        let mut latest = self.latest.lock();
        let changed = self.consensus.state().read(|state| {
            let revision = (state.applications.address_revision(), state.cluster.definition().revision);
            (revision != latest.0).then(|| {
                (
                    revision,
                    self.configured_at(state),
                    state.applications.addresses().clone(),
                    state.applications.address_names().clone(),
                )
            })
        });
        if let Some((revision, configured, added, names)) = changed {
            let payees = configured.with_added(&added);
            *latest = (revision, Arc::new(Addresses::with_names(payees, &names, Arc::clone(&self.keys))));
        }
        Arc::clone(&latest.1)
    }
}
