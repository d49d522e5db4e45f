//! Moves the leadership away from a replica that lacks the credential key, because only the leader delivers webhooks.

use super::Keyring;
use mux_proto::mux::raft::v1::ReportRequest;
use mux_proto::mux::raft::v1::relay_request::Call;
use mux_raft::consensus::Consensus;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The time for another replica's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause after a failed transfer, because each attempt holds up the proposals.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(10);

impl Keyring {
    /// Transfers the leadership to a voter that has the key, if this replica lacks it and there is such a voter.
    pub(crate) async fn hand_over_if_missing(&self, consensus: &dyn Consensus) {
        let missing =
            consensus.state().read(|state| self.at(state).is_err().then(|| state.cluster.credential_key()));
        let Some(missing) = missing else { return };
        let status = consensus.status().borrow().clone();
        for (id, member) in &status.members {
            if !member.voter || *id == status.id || status.leaving.contains(id) {
                continue;
            }
            let call = Call::Report(ReportRequest { credential_key: true, ..Default::default() });
            let Ok(Ok(response)) = timeout(RESPONSE_TIMEOUT, consensus.relay(*id, call)).await else {
                continue;
            };
            if response.credential_key.is_none_or(|key| key.fingerprint[..] != missing.fingerprint[..]) {
                continue;
            }
            tracing::warn!(
                "transferring leadership to replica {id}, because this replica lacks the credential key"
            );
            if consensus.transfer_leader(Some(*id)).await.is_ok() {
                return;
            }
            sleep(PAUSE_AFTER_FAILURE).await;
        }
    }
}
