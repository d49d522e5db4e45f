//! The revoked credentials of a replica: those in the Raft log and those in its configuration.

use mux_raft::consensus::Consensus;
use muxd_replica::config::Security;
use muxd_replica::macaroon::RootKeys;
use std::sync::Arc;

pub struct RevokedCredentials {
    pub consensus: Arc<dyn Consensus>,
    pub security: Security,
}

impl RootKeys for RevokedCredentials {
    fn is_revoked(&self, id: u64) -> bool {
        self.security.revoked_root_keys.contains(&id) || is_revoked_in_log(&*self.consensus, id)
    }

    fn is_admin_token_revoked(&self) -> bool {
        !self.security.admin_token
    }
}

pub(super) fn is_revoked_in_log(consensus: &dyn Consensus, id: u64) -> bool {
    consensus.state().read(|state| state.applications.root_keys().get(&id).is_some_and(|key| key.revoked))
}
