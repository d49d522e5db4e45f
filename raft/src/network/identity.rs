use crate::consensus::StateCell;
use crate::latch::FatalErrorLatch;
use crate::mutant::{Mutant, planted};
use crate::types::{ReplicaId, StoreId};
use mux_proto::mux::raft::v1 as pb;
use parking_lot::Mutex;
use rand::TryRng as _;
use rand::rngs::SysRng;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Code, Status};

/// How long messages from a replica's previous process may still arrive after the first message from its new one.
const LATE: Duration = Duration::from_secs(5);
/// Number of earlier processes that are remembered for each replica.
const FORMER_MAX: usize = 16;

/// Maximum number of peers for which this replica remembers a member slot that the Raft log has not confirmed yet.
const SEATS_MAX: usize = 64;

/// Maps replicas to the ids of their stores (data directories) and checks messages against that mapping. This replica's
/// store id comes from its disk; the others come from the Raft log.
#[derive(Clone, Debug)]
pub(crate) struct StoreIdRegistry {
    inner: Arc<RegistryState>,
}

#[derive(Debug)]
struct RegistryState {
    id: ReplicaId,
    /// This replica's member slot, which is the id in its certificate.
    seat: ReplicaId,
    /// Whether this replica does not know its id yet.
    nameless: AtomicBool,
    /// The member slots that other replicas report for themselves, used until the local state knows those replicas.
    seats: Mutex<BTreeMap<ReplicaId, ReplicaId>>,
    own: StoreId,
    run: ProcessId,
    cell: Arc<StateCell>,
    latch: FatalErrorLatch,
    /// Whether message headers carry this process's random id ([`ProcessId`]); see [`StoreIdRegistry::introduce`].
    introduced: AtomicBool,
    runs: Mutex<BTreeMap<ReplicaId, ProcessHistory>>,
}

/// The random id of one process.
type ProcessId = [u8; 16];

/// The processes that have sent messages under one replica id.
#[derive(Debug)]
struct ProcessHistory {
    current: ProcessId,
    since: Instant,
    former: VecDeque<ProcessId>,
    /// Whether two of the processes are running at the same time. Both are then rejected.
    banned: bool,
}

impl ProcessHistory {
    /// Records a message from process `run` and returns whether to accept it. If an earlier process sends a message
    /// long after a later one started, both are running, from copies of one data directory.
    fn take(&mut self, run: ProcessId, now: Instant) -> bool {
        if run == self.current {
            return !self.banned;
        }
        if self.former.contains(&run) {
            if now.saturating_duration_since(self.since) >= LATE {
                self.banned = true;
            }
            return !self.banned;
        }
        self.former.push_back(self.current);
        if self.former.len() > FORMER_MAX {
            self.former.pop_front();
        }
        (self.current, self.since, self.banned) = (run, now, false);
        true
    }
}

impl StoreIdRegistry {
    pub(crate) fn new(
        id: ReplicaId,
        seat: ReplicaId,
        own: StoreId,
        cell: Arc<StateCell>,
        latch: FatalErrorLatch,
    ) -> Result<Self, rand::rngs::SysError> {
        let mut run = [0; 16];
        SysRng.try_fill_bytes(&mut run)?;
        let introduced = AtomicBool::new(false);
        let (nameless, seats, runs) = (AtomicBool::new(false), Mutex::default(), Mutex::default());
        let inner = RegistryState { id, seat, nameless, seats, own, run, cell, latch, introduced, runs };
        Ok(Self { inner: Arc::new(inner) })
    }

    pub(crate) fn own(&self) -> StoreId {
        self.inner.own
    }

    /// Starts sending the [`ProcessId`] in message headers. A replica omits it until it has passed the startup
    /// checks in `replica::admission`. A process that runs on an outdated copy of the data fails those checks, and so
    /// is not mistaken for the real replica.
    pub(crate) fn introduce(&self) {
        self.inner.nameless.store(false, Ordering::Release);
        self.inner.introduced.store(true, Ordering::Release);
    }

    /// Makes this replica send messages without a replica id until [`StoreIdRegistry::introduce`] is called. A replica
    /// configured by name does this if its disk is empty, because a predecessor may have used its id.
    pub(crate) fn be_nameless(&self) {
        self.inner.nameless.store(true, Ordering::Release);
    }

    pub(crate) fn is_nameless(&self) -> bool {
        self.inner.nameless.load(Ordering::Acquire)
    }

    /// Returns a replica's member slot (the id in its certificate). Uses the applied state, and falls back to the slot
    /// that the replica reported.
    pub(super) fn seat_of(&self, replica: ReplicaId) -> ReplicaId {
        match self.inner.cell.read(|state| state.cluster.members.seat_of(replica)) {
            unchanged if unchanged == replica => {
                self.inner.seats.lock().get(&replica).copied().unwrap_or(replica)
            }
            seat => seat,
        }
    }

    /// Returns the member slot of a message's sender. If the applied state does not know the sender, remembers the slot
    /// that the header claims.
    pub(super) fn seat_of_sender(&self, header: &pb::Header) -> ReplicaId {
        let known = self.inner.cell.read(|state| state.cluster.members.store_of(header.source).is_some());
        if header.source_seat != 0 && !known {
            let mut seats = self.inner.seats.lock();
            if seats.len() < SEATS_MAX {
                seats.insert(header.source, header.source_seat);
            }
        }
        self.seat_of(header.source)
    }

    /// Returns the id of the data directory that the Raft log has registered for a replica.
    fn of(&self, replica: ReplicaId) -> Option<StoreId> {
        self.inner.cell.read(|state| state.cluster.members.store_of(replica))
    }

    pub(super) fn header(&self, cluster_id: &[u8; 32], target: ReplicaId) -> pb::Header {
        let bytes = |store: StoreId| store.0.to_vec();
        let (nameless, introduced) = (self.is_nameless(), self.inner.introduced.load(Ordering::Acquire));
        let run = if introduced { self.inner.run.to_vec() } else { Vec::new() };
        pb::Header {
            cluster_id: cluster_id.to_vec().into(),
            source: if nameless { 0 } else { self.inner.id },
            target: if nameless { 0 } else { target },
            source_seat: if nameless || self.inner.seat != self.inner.id { self.inner.seat } else { 0 },
            source_store: bytes(self.own()).into(),
            target_store: self.of(target).filter(|_| !nameless).map(bytes).unwrap_or_default().into(),
            source_run: run.into(),
            source_address: String::new(),
            address_configured: false,
        }
    }

    /// Rejects a message if the store id of its sender or recipient differs from the one registered for that replica
    /// id.
    pub(super) fn check(&self, header: &pb::Header) -> Result<(), Status> {
        if self.is_nameless() {
            return Err(Status::unavailable(
                "the data directory is empty; this replica is still querying the other replicas for its id",
            ));
        }
        let (source, id) = (header.source, self.inner.id);
        let malformed = |_| Status::invalid_argument("invalid store id: expected 16 bytes");
        let parse = |bytes: &[u8]| match bytes {
            [] => Ok(None),
            bytes => StoreId::try_from(bytes).map(Some).map_err(malformed),
        };
        let unguarded = planted(Mutant::WipedReplicaVotes);
        if let Some(meant) = parse(&header.target_store)?
            && meant != self.own()
            && !unguarded
        {
            let reason = taken(id, &meant, &self.own());
            if !self.is_nameless() {
                self.inner.latch.trip(reason.clone());
            }
            return Err(Status::failed_precondition(reason));
        }
        match (self.of(source), parse(&header.source_store)?) {
            (Some(enrolled), Some(shown)) if enrolled != shown && !unguarded => {
                Err(Status::already_exists(taken(source, &enrolled, &shown)))
            }
            (Some(_), None) => Err(Status::failed_precondition(format!(
                "replica {source} did not send the id of its data directory: its version is too old for this \
                 cluster"
            ))),
            (Some(_), Some(_)) => self.check_run(header),
            // The Raft log has no data directory id for the sender yet, so there is nothing to compare with.
            (None, _) => Ok(()),
        }
    }

    fn check_run(&self, header: &pb::Header) -> Result<(), Status> {
        let Ok(run) = ProcessId::try_from(header.source_run.as_ref()) else { return Ok(()) };
        let now = Instant::now();
        let mut runs = self.inner.runs.lock();
        let of_source = runs.entry(header.source).or_insert_with(|| ProcessHistory {
            current: run,
            since: now,
            former: VecDeque::new(),
            banned: false,
        });
        if of_source.take(run, now) {
            return Ok(());
        }
        Err(Status::already_exists(format!(
            "two processes run as replica {} at once, from copies of one data directory; stop both, then restart \
             only the one that the other replicas connect to",
            header.source
        )))
    }

    /// Stops this replica if a peer reports that another data directory or process uses the same replica id.
    pub(crate) fn stop_if_duplicate(&self, peer: ReplicaId, status: &Status) {
        if status.code() == Code::AlreadyExists && !self.is_nameless() {
            self.inner.latch.trip(format!("refused by replica {peer}: {}", status.message()));
        }
    }
}

fn taken(replica: ReplicaId, enrolled: &StoreId, other: &StoreId) -> String {
    format!(
        "replica id {replica} is already used by another store ({}; this one is {}): stop one of the two; a replica \
         that lost its disk must join under a new id",
        enrolled.short(),
        other.short()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_processes_are_both_rejected_if_the_older_still_sends_long_after_the_newer_started() {
        let start = Instant::now();
        let fresh =
            || ProcessHistory { current: [1; 16], since: start, former: VecDeque::new(), banned: false };
        let mut runs = fresh();
        assert!(runs.take([1; 16], start) && runs.take([2; 16], start), "a restart is accepted");
        assert!(runs.take([1; 16], start + LATE / 2), "a delayed message from the old process is accepted");
        assert!(runs.take([2; 16], start + LATE * 2), "the new process is still accepted");
        assert!(!runs.take([1; 16], start + LATE * 2), "the old process is still running, so it is rejected");
        assert!(!runs.take([2; 16], start + LATE * 2), "the concurrent process is rejected too");
        assert!(runs.take([3; 16], start + LATE * 2), "a restarted process is accepted");
        let mut runs = fresh();
        for run in 2..=255 {
            assert!(runs.take([run; 16], start), "repeated restarts are accepted");
        }
        assert!(runs.former.len() <= FORMER_MAX);
    }
}
