//! The applied state together with its archive.

use super::recent_hashes::RecentHashes;
use super::{Archive, MemoryArchive};
use crate::machine::State;
use crate::machine::cluster::credential_key::KeyPhase;
use crate::suspension::Suspension;
use crate::types::LogIndex;
use parking_lot::{Mutex, RwLock};
use std::sync::Arc;
use tokio::sync::watch;

/// The applied state behind a lock, with its archive and change notifications.
#[derive(Debug)]
pub struct StateCell {
    state: RwLock<State>,
    /// A copy from the state, which every API call reads.
    credential_key: RwLock<KeyPhase>,
    archive: Arc<dyn Archive>,
    applied: watch::Sender<LogIndex>,
    hashes: RecentHashes,
    awaited: watch::Sender<LogIndex>,
    suspension: Suspension,
    /// The state before the blank entries that were applied while the replica awaited the proxies, until a command follows.
    before_blanks: Mutex<Option<State>>,
}

impl Default for StateCell {
    fn default() -> Self {
        Self::new(State::default(), Arc::new(MemoryArchive::default()))
    }
}

impl StateCell {
    /// Wraps a state, e.g. one recovered from a snapshot, and its matching archive.
    #[must_use]
    pub fn new(state: State, archive: Arc<dyn Archive>) -> Self {
        let (applied, _) = watch::channel(state.applied().index);
        Self {
            credential_key: RwLock::new(state.cluster.credential_key()),
            state: RwLock::new(state),
            archive,
            applied,
            hashes: RecentHashes::default(),
            awaited: watch::Sender::new(0),
            suspension: Suspension::default(),
            before_blanks: Mutex::default(),
        }
    }

    /// Reads the applied state. Keep `reader` short, because it blocks the application of entries.
    pub fn read<T>(&self, reader: impl FnOnce(&State) -> T) -> T {
        reader(&self.state.read())
    }

    /// Returns the credential key without waiting for a batch that is being applied. It is never older than a
    /// state that was read before.
    #[must_use]
    pub fn credential_key(&self) -> KeyPhase {
        *self.credential_key.read()
    }

    /// Returns the archive of records that were moved out of the state. To get a consistent view, pass it the
    /// [`ArchiveTip`](crate::machine::ArchiveTip) (the end of the archive) of the state that you read.
    #[must_use]
    pub fn archive(&self) -> &Arc<dyn Archive> {
        &self.archive
    }

    /// Returns whether the cluster may act on this state.
    #[must_use]
    pub fn suspension(&self) -> &Suspension {
        &self.suspension
    }

    /// Notes the kind of the entry or snapshot that is about to be applied to `state`.
    pub(crate) fn note_next(&self, state: &State, is_blank: bool) {
        let mut kept = self.before_blanks.lock();
        if !is_blank {
            *kept = None;
        } else if kept.is_none() && self.suspension.awaits_proxies() {
            *kept = Some(state.clone());
        }
    }

    /// Returns a copy of the state for a backup. A rolled-back cluster elects leaders before it notices. Without their blank
    /// entries, its backup is one of the lost history, on which a restore can replay the Raft log.
    pub(crate) fn for_backup(&self) -> State {
        let state = self.state.read();
        let kept = self.before_blanks.lock().clone().filter(|_| self.suspension.awaits_proxies());
        kept.unwrap_or_else(|| state.clone())
    }

    /// Returns the state hashes after recent entries, for comparison with other replicas.
    pub(crate) fn hashes(&self) -> &RecentHashes {
        &self.hashes
    }

    /// Returns the state hash after a recent entry.
    #[cfg(feature = "faults")]
    pub fn hash_after(&self, index: LogIndex) -> Option<[u8; 32]> {
        self.hashes.after(index)
    }

    /// Subscribes to a notification after each applied batch or installed snapshot. The value is only a hint: read the
    /// state.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<LogIndex> {
        self.applied.subscribe()
    }

    /// Subscribes to the index of the last applied entry that must reach the proxies' copies of the Raft log at once,
    /// because a revocation or an outgoing payment waits for that.
    #[must_use]
    pub fn watch_awaited(&self) -> watch::Receiver<LogIndex> {
        self.awaited.subscribe()
    }

    pub(crate) fn note_awaited(&self, index: LogIndex) {
        self.awaited.send_replace(index);
    }

    /// Modifies the state and notifies the watchers. Only the owner of the state machine may call this.
    pub fn write<T>(&self, writer: impl FnOnce(&mut State) -> T) -> T {
        let (result, index) = {
            let mut state = self.state.write();
            let result = writer(&mut state);
            *self.credential_key.write() = state.cluster.credential_key();
            (result, state.applied().index)
        };
        self.applied.send_replace(index);
        result
    }
}
