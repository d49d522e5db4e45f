//! Which CAs have issued the replicas' certificates, from feature level 14 on. A recovery file from before a replacement of
//! the keys would bring the old ones back, and only the Raft log can tell a restore so.

use super::Restore;
use crate::machine::model::reply::Reply;
use serde::{Deserialize, Serialize};

/// The number of issuers that are kept for each listener.
const ISSUERS_MAX: usize = 16;

/// The hashes of the issuers' names of one replica's Raft and API certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TlsIssuers(pub [[u8; 8]; 2]);

/// The snapshot section with the issuers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IssuerHistory {
    /// The issuers for Raft and for the API, in the order in which replicas began to use them.
    used: [Vec<[u8; 8]>; 2],
    /// Whether no recovery file has been written since an issuer or a credential key followed another.
    pub(crate) is_file_outdated: bool,
}

impl IssuerHistory {
    pub(crate) fn note(&mut self, issuers: TlsIssuers) -> Reply {
        for (used, issuer) in self.used.iter_mut().zip(issuers.0).filter(|(used, one)| !used.contains(one)) {
            self.is_file_outdated |= !used.is_empty();
            used.push(issuer);
            used.drain(..used.len().saturating_sub(ISSUERS_MAX));
        }
        Reply::Done
    }

    pub(crate) fn note_recovery_file(&mut self, replicas: &[TlsIssuers]) -> Reply {
        self.is_file_outdated &= !self.are_current(replicas);
        Reply::Done
    }

    fn are_current(&self, replicas: &[TlsIssuers]) -> bool {
        let has = |at: usize, issuer| replicas.iter().any(|replica| replica.0.get(at) == Some(issuer));
        self.used.iter().enumerate().all(|(at, used)| used.last().is_none_or(|issuer| has(at, issuer)))
    }
}

impl Restore {
    /// Returns whether [`super::RecoveryCommand::NoteIssuers`] would change nothing.
    #[must_use]
    pub fn knows_issuers(&self, issuers: TlsIssuers) -> bool {
        self.issuers.used.iter().zip(issuers.0).all(|(used, issuer)| used.contains(&issuer))
    }

    /// Returns whether these replicas' files have the cluster's latest keys, as far as the Raft log knows.
    #[must_use]
    pub fn has_current_issuers(&self, replicas: &[TlsIssuers]) -> bool {
        self.issuers.are_current(replicas)
    }

    /// Returns whether keys were replaced after the last recovery file was written.
    #[must_use]
    pub fn is_recovery_file_outdated(&self) -> bool {
        self.issuers.is_file_outdated
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_with_both_latest_issuers_ends_the_reminder() {
        let [first, raft_replaced, both_replaced] =
            [[1, 1], [2, 1], [2, 2]].map(|bytes| TlsIssuers(bytes.map(|byte| [byte; 8])));
        let mut history = IssuerHistory::default();
        history.note(first);
        assert!(!history.is_file_outdated);
        // A replica that changes late notes the old issuers after the new ones.
        [raft_replaced, both_replaced, first].into_iter().for_each(|issuers| drop(history.note(issuers)));
        for (file, stays_outdated) in [(first, true), (raft_replaced, true), (both_replaced, false)] {
            history.note_recovery_file(&[file]);
            assert_eq!(history.is_file_outdated, stays_outdated, "{file:?}");
        }
    }
}
