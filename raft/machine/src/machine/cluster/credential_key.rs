//! Which credential key is in force, from feature level 13 on. The key itself is never in the Raft log.

use super::Cluster;
use serde::{Deserialize, Serialize};

/// How far the rotations of the credential key have come. The default is a cluster that has never rotated it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPhase {
    /// The key's number, which counts the rotations. Key 0 is derived from the seed alone.
    pub number: u32,
    /// A hash of the key.
    pub fingerprint: [u8; 16],
    /// Whether the previous key is still valid.
    pub overlaps: bool,
}

impl KeyPhase {
    /// Returns a value that is greater for a later phase.
    #[must_use]
    pub fn rank(&self) -> (u32, bool) {
        (self.number, !self.overlaps)
    }

    /// Returns whether the credentials of the key with this number are no longer valid.
    #[must_use]
    pub fn has_retired(&self, number: u32) -> bool {
        number < self.number.saturating_sub(u32::from(self.overlaps))
    }
}

impl Cluster {
    /// Returns the phase of the credential key.
    #[must_use]
    pub fn credential_key(&self) -> KeyPhase {
        self.credential_key
    }

    /// Moves to a later phase, and never back. Returns whether the state has that phase's key afterwards. Only a restore
    /// calls this without an entry.
    pub fn advance_credential_key(&mut self, next: KeyPhase) -> bool {
        let now = self.credential_key;
        let is_same_key = (next.number, next.fingerprint) == (now.number, now.fingerprint);
        let is_valid = is_same_key || next.number > now.number;
        if is_valid && next.rank() > now.rank() {
            self.credential_key = next;
        }
        is_valid
    }
}
