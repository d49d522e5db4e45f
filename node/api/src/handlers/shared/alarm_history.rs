//! What a replica remembers from one run of the alarms' checks to the next, to tell a routine procedure from a fault.

use mux_proto::mux::v1::ReplicaOverview;
use mux_raft::types::ReplicaId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The time after a replica's start in which a run of the checks may still have facts from before it.
const START_MARGIN: Duration = Duration::from_secs(2);

/// The time that a new voter has to apply the rest of the log, and to fetch the macaroons that it names.
const JOIN_MARGIN: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct Sighting {
    /// The entry's stated time, for which the finding is also remembered after its end.
    pub(crate) stated: Duration,
    pub(crate) last: Duration,
    /// How long the finding has lasted without interruption.
    pub(crate) age: Duration,
    /// Includes its earlier occurrences.
    pub(crate) total: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Restart {
    Stopped,
    /// A new process called at this time, but has not been ready yet.
    Started(Duration),
}

/// Times are relative to an arbitrary start.
#[derive(Debug, Default)]
pub(crate) struct AlarmHistory {
    /// The recent findings, by their name and subject.
    pub(crate) sightings: BTreeMap<String, Sighting>,
    pub(crate) reviewed_at: Duration,
    restarts: BTreeMap<ReplicaId, Restart>,
    /// When this replica last saw that it was not a voter.
    learner_at: Option<Duration>,
}

impl AlarmHistory {
    /// Records that a replica has called, and whether it is shutting down.
    pub(crate) fn heard(&mut self, id: ReplicaId, is_stopping: bool, now: Duration) {
        if is_stopping {
            self.restarts.insert(id, Restart::Stopped);
        } else if self.is_stopped(id) {
            self.started(id, now);
        }
    }

    pub(crate) fn started(&mut self, id: ReplicaId, now: Duration) {
        self.restarts.insert(id, Restart::Started(now));
    }

    pub(crate) fn is_stopped(&self, id: ReplicaId) -> bool {
        self.restarts.get(&id) == Some(&Restart::Stopped)
    }

    /// Records this replica's role, and returns whether it is a learner or has only just been promoted.
    pub(crate) fn is_joining(&mut self, is_voter: bool, now: Duration) -> bool {
        if !is_voter {
            self.learner_at = Some(now);
        }
        self.learner_at.is_some_and(|at| now < at + JOIN_MARGIN)
    }

    /// Returns the replicas that are restarting. One that is ready, or has crashed after its start, no longer is.
    pub(crate) fn restarting(&mut self, replicas: &[ReplicaOverview], now: Duration) -> BTreeSet<ReplicaId> {
        self.restarts.retain(|id, restart| {
            replicas.iter().find(|replica| replica.id == *id).is_some_and(|replica| match *restart {
                Restart::Stopped => true,
                Restart::Started(at) => now < at + START_MARGIN || (replica.reachable && !replica.ready),
            })
        });
        self.restarts.keys().copied().collect()
    }
}
