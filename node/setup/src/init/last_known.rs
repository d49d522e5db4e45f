//! What the Raft log knows better than a recovery file, which may be older.

use super::InitError;
use super::recovery_file::RecoveryFile;
use mux_raft::machine::State;
use mux_raft::types::ReplicaId;
use muxd_lightning::keys::ClusterKeys;
use std::collections::{BTreeMap, BTreeSet};

/// The corrections that a restored state makes to the files of the new cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LastKnown {
    /// The file's members that the cluster had removed.
    pub(super) removed: BTreeSet<ReplicaId>,
    pub(super) zones: BTreeMap<ReplicaId, String>,
    /// The number of the cluster's credential key, if the file lacks that key.
    pub(super) lost_key: Option<u32>,
}

impl RecoveryFile {
    /// Returns the corrections, and a warning for each way in which the file is outdated.
    pub fn compare_with(&self, state: &State) -> Result<(LastKnown, Vec<String>), InitError> {
        let listed: BTreeSet<ReplicaId> = self.members.keys().filter_map(|id| id.parse().ok()).collect();
        let is_retired = |seat: &ReplicaId| {
            state.cluster.members.retired_replicas().contains(&state.cluster.members.holder_of(*seat))
        };
        let unlisted: Vec<_> = state
            .cluster
            .members
            .member_slots()
            .filter(|seat| !is_retired(seat) && !listed.contains(seat))
            .collect();
        let mut removed: BTreeSet<_> = listed.iter().copied().filter(is_retired).collect();
        let mut warnings = Vec::new();
        // The removed members stand in for those whose addresses are unknown, so that the cluster keeps its size.
        if !unlisted.is_empty() || removed == listed {
            removed.clear();
            warnings.push(format!(
                "the recovery file is older than the cluster's members, so the new cluster has the replicas {} of that file",
                muxd_common::logs::list(&listed)
            ));
        }
        if !state.restore.has_current_issuers(&self.issuers()) {
            warnings.push(
                "the recovery file is from before the TLS keys were replaced, so the new cluster has the old keys, even if they \
                 were leaked, and clients with the newer api.pem refuse it. Use a newer file. If there is none, give clients the \
                 restored api.pem, and run `muxcli certificates renew --replace-keys` at once"
                    .into(),
            );
        }
        let (logged, keys) =
            (state.cluster.credential_key(), self.credential_keys(&ClusterKeys::derive(&self.seed()?))?);
        let lost_key =
            (logged.number > 0 && !keys.is_some_and(|keys| keys.fits(logged))).then_some(logged.number);
        if let Some(number) = lost_key {
            warnings.push(format!(
                "the recovery file lacks credential key {number}, so the new cluster has a new key, and no earlier macaroon or \
                 webhook secret is valid. Use a newer file. If there is none, issue them again from the restored directory, as after \
                 `muxcli keys rotate`"
            ));
        }
        Ok((LastKnown { removed, zones: state.cluster.definition().zones.clone(), lost_key }, warnings))
    }
}
