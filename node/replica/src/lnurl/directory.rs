//! Combines the configured Lightning addresses with those in the replicated state.

use super::addresses::Addresses;
use crate::config::payees::Payees;
use mux_raft::consensus::Consensus;
use muxd_lightning::keys::ClusterKeys;
use parking_lot::Mutex;
use std::sync::Arc;

/// The source of a replica's current [`Addresses`].
#[doc(hidden)]
pub struct AddressDirectory {
    configured: Payees,
    keys: Arc<ClusterKeys>,
    consensus: Arc<dyn Consensus>,
    /// The latest addresses, with the state's address revision from which they were built.
    latest: Mutex<(u64, Arc<Addresses>)>,
}

impl AddressDirectory {
    #[must_use]
    pub fn new(configured: Payees, keys: Arc<ClusterKeys>, consensus: Arc<dyn Consensus>) -> Self {
        let latest = Mutex::new((0, Arc::new(Addresses::new(&configured, Arc::clone(&keys)))));
        Self { configured, keys, consensus, latest }
    }

    /// Returns the addresses that this replica has applied. It takes the state's lock, so the caller must not hold it.
    pub fn current(&self) -> Arc<Addresses> {
        let mut latest = self.latest.lock();
        let changed = self.consensus.state().read(|state| {
            let revision = state.address_revision();
            (revision != latest.0)
                .then(|| (revision, state.addresses().clone(), state.address_names().clone()))
        });
        if let Some((revision, added, names)) = changed {
            let payees = self.configured.clone().with_added(&added);
            *latest = (revision, Arc::new(Addresses::with_names(payees, &names, Arc::clone(&self.keys))));
        }
        Arc::clone(&latest.1)
    }
}
