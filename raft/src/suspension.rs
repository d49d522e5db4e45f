//! Keeps a cluster from acting unless its state is the newest.
//!
//! * After its start, a replica *awaits the proxies*: it acts as if it had no quorum, until a proxy or a running replica has
//!   shown that the state is current.
//! * A *mark* suspends the cluster until an operator lifts it. A marked replica takes no part in Raft, so that it keeps its data.
//!
//! The mark cannot be in the Raft log, which a suspended cluster must not extend. Each replica stores it in a file, and the
//! replicas exchange it with their status. Of two records, the greater one applies.

use crate::mutant::{Mutant, planted};
use mux_proto::mux::raft::v1 as pb;
use tokio::sync::watch;

/// Why a replica that awaits the proxies does not serve.
pub const AWAITS_PROXIES: &str = "all replicas were down, and no proxy has confirmed yet that their data is the newest: start a \
     front node with its proxy. If no proxy has its directory any more, run `muxcli cluster resume`";

/// Why a cluster is suspended. A later variant replaces an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MarkCause {
    /// The cluster lacks entries that it had committed.
    Outdated,
    /// A restore has replaced the cluster.
    Superseded,
}

/// A durable suspension.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark {
    pub cause: MarkCause,
    /// A clause for operators and clients.
    pub reason: String,
}

/// What the replicas agree on without Raft.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SuspensionRecord {
    /// Counts the marks and their liftings. What a replica learned at an earlier revision is void.
    pub revision: u64,
    pub mark: Option<Mark>,
    /// Whether a proxy has stored a head since the last lifting, so that a restart must wait for one.
    pub expects_head: bool,
}

/// One replica's knowledge.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SuspensionState {
    pub record: SuspensionRecord,
    /// Whether the restore that created this cluster has fenced a proxy.
    pub has_fenced: bool,
    /// Whether this replica has yet to learn that the state is current. A mark implies it.
    pub awaits_proxies: bool,
}

impl SuspensionState {
    /// Returns whether only the comparison with the proxies keeps this replica from serving.
    #[must_use]
    pub const fn is_comparing(&self) -> bool {
        self.awaits_proxies && self.record.mark.is_none()
    }

    fn advance(&mut self, record: SuspensionRecord) {
        if record > self.record {
            self.awaits_proxies |= record.revision > self.record.revision || record.mark.is_some();
            self.record = record;
        }
    }

    pub(crate) fn to_pb(&self) -> pb::Suspension {
        let SuspensionRecord { revision, mark, expects_head } = self.record.clone();
        pb::Suspension {
            revision,
            is_superseded: mark.as_ref().is_some_and(|mark| mark.cause == MarkCause::Superseded),
            reason: mark.map(|mark| mark.reason).unwrap_or_default(),
            expects_head,
            has_fenced: self.has_fenced,
        }
    }
}

/// A replica's [`SuspensionState`], with notifications.
#[derive(Debug, Default)]
pub struct Suspension(watch::Sender<SuspensionState>);

impl Suspension {
    #[must_use]
    pub fn get(&self) -> SuspensionState {
        self.0.borrow().clone()
    }

    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<SuspensionState> {
        self.0.subscribe()
    }

    #[must_use]
    pub fn mark(&self) -> Option<Mark> {
        self.0.borrow().record.mark.clone()
    }

    #[must_use]
    pub fn revision(&self) -> u64 {
        self.0.borrow().record.revision
    }

    #[must_use]
    pub fn awaits_proxies(&self) -> bool {
        self.0.borrow().awaits_proxies
    }

    /// Suspends the cluster for evidence that was requested at `revision`.
    pub fn suspend(&self, revision: u64, cause: MarkCause, reason: String) {
        self.change(|state| {
            let is_new = state.record.mark.as_ref().is_none_or(|mark| mark.cause < cause);
            if is_new && state.record.revision == revision {
                let (revision, mark) = (revision.saturating_add(1), Some(Mark { cause, reason }));
                state.advance(SuspensionRecord { revision, mark, expects_head: false });
            }
        });
    }

    /// Removes the mark and the need for a head. All replicas then compare their state with the proxies again.
    pub fn lift(&self) {
        self.change(|state| {
            let revision = state.record.revision.saturating_add(1);
            state.advance(SuspensionRecord { revision, ..SuspensionRecord::default() });
        });
    }

    /// Lets this replica serve, for evidence that was requested at `revision`.
    pub fn confirm(&self, revision: u64) {
        self.change(|state| {
            state.awaits_proxies &= state.record.revision != revision || state.record.mark.is_some()
        });
    }

    pub fn note_stored_head(&self) {
        self.change(|state| state.record.expects_head |= !state.awaits_proxies);
    }

    /// Starts with what the replica had stored.
    pub(crate) fn begin(&self, stored: &pb::Suspension, awaits_proxies: bool) {
        self.change(|state| state.awaits_proxies = awaits_proxies && !planted(Mutant::HeadNotAwaited));
        self.merge(stored);
    }

    /// Adds what the file or another replica has.
    pub(crate) fn merge(&self, other: &pb::Suspension) {
        let cause = if other.is_superseded { MarkCause::Superseded } else { MarkCause::Outdated };
        let mark = (!other.reason.is_empty()).then(|| Mark { cause, reason: other.reason.clone() });
        self.change(|state| {
            state.advance(SuspensionRecord {
                revision: other.revision,
                mark,
                expects_head: other.expects_head,
            });
            state.has_fenced |= other.has_fenced;
        });
    }

    fn change(&self, change: impl FnOnce(&mut SuspensionState)) {
        self.0.send_if_modified(|state| {
            let before = state.clone();
            change(state);
            *state != before
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_spreads_until_it_is_lifted_and_an_old_copy_does_not_bring_it_back() {
        let [first, second, absent] = [(); 3].map(|()| Suspension::default());
        first.suspend(0, MarkCause::Outdated, "rolled back".into());
        let marked = first.get().to_pb();
        second.merge(&marked);
        second.confirm(1);
        assert!(second.mark().is_some() && second.awaits_proxies());

        second.lift();
        for replica in [&first, &absent] {
            replica.merge(&second.get().to_pb());
            replica.merge(&marked);
            assert!(replica.get().is_comparing(), "every replica compares again");
        }
    }

    #[test]
    fn evidence_from_before_a_lifting_neither_suspends_nor_confirms() {
        let suspension = Suspension::default();
        suspension.note_stored_head();
        suspension.lift();
        suspension.suspend(0, MarkCause::Superseded, "fenced".into());
        suspension.confirm(0);
        assert!(suspension.get().is_comparing() && !suspension.get().record.expects_head);
        suspension.confirm(1);
        assert!(!suspension.awaits_proxies());
    }

    #[test]
    fn a_mark_wins_against_a_concurrent_lifting_and_a_restore_replaces_the_cause() {
        let [marked, lifted] = [(); 2].map(|()| Suspension::default());
        marked.suspend(0, MarkCause::Outdated, "rolled back".into());
        lifted.lift();
        lifted.merge(&marked.get().to_pb());
        for cause in [MarkCause::Superseded, MarkCause::Outdated] {
            lifted.suspend(lifted.revision(), cause, "other".into());
            assert_eq!(lifted.mark().map(|mark| mark.cause), Some(MarkCause::Superseded));
        }
    }
}
