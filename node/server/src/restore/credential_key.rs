//! Gives a restored cluster the credential key of its files, so that no backup brings older credentials back.

use super::JournalSources;
use mux_raft::backup::RestoreError;
use mux_raft::machine::State;
use muxd_replica::credentials::KEY_FILE;

impl JournalSources<'_> {
    /// Fails if the state has come to a key that the files lack.
    pub(super) fn require_credential_key(&self, state: &State) -> Result<(), RestoreError> {
        let number = state.cluster.credential_key().number;
        if self.keyring.as_ref().map_or(number == 0, |keyring| keyring.at(state).is_ok()) {
            return Ok(());
        }
        Err(RestoreError::Refused(format!(
            "the cluster has rotated its credential key, and key {number} is missing: use the recovery file from after that \
             rotation. With --config, put {KEY_FILE} from the cluster directory next to the seed file"
        )))
    }

    /// Moves the state on to the files' phase. Its records are not signed again, because the holder of a retired key can
    /// have forged them.
    pub(super) fn adopt_credential_key(&self, state: &mut State) {
        if let Some(file) = self.keyring.as_ref().and_then(|keyring| keyring.newest_file()) {
            state.cluster.advance_credential_key(file.phase());
        }
    }
}
