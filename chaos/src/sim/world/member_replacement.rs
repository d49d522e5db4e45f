//! Membership changes under load. A replica that loses its disk must be rejected under its old ID; it then joins under
//! a new ID, and the old one is removed. Healthy replicas are also removed one by one, and rejoin with empty disks and
//! new IDs.

use super::supervisor::Supervisor;
use super::{environment::Environment, faults::ActiveFaults, rejoin, replica_host::ReplicaHost};
use crate::sim::{coverage::Condition, host::CrashKind, time::SimTime};
use ReplacementStep::{Add, BeRefused, ComeBack, Leave, Linger, Promote, Remove};
use mux_raft::consensus::Consensus as _;
use mux_raft::members::{MemberChange, MemberError, RefusalKind};
use mux_raft::types::{ReplicaId, StoreId};
use parking_lot::Mutex;
use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// The delay before the simulated operator retries a rejected membership change.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Part of the stop reason of a replica that detects that it lost its disk.
const REFUSED: &str = "must join under a new id";
/// Part of the stop reason when the loss is detected after the replica has written to its new disk.
const REFUSED_LATE: &str = "its disk lost what was written";
/// Part of the stop reason when the Raft log has recorded the replica's previous store. The store's ID follows this
/// text.
const REFUSED_BOUND: &str = "is already used by another store (";

/// How long a removed replica keeps running, in milliseconds. It must detect its removal without disrupting the
/// cluster.
const LINGERS_MS: std::ops::RangeInclusive<u64> = 0..=5_000;

/// The queue of member replacements, of which the first is active. Only one disk is lost at a time, because otherwise
/// committed entries could be lost.
#[derive(Debug, Default)]
pub(super) struct ReplacementQueue {
    pub(super) is_calm: bool,
    queue: VecDeque<MemberReplacement>,
    /// The number of new replica IDs assigned to replacements so far.
    given: u64,
    /// The replicas that lost their disks and were accepted as new under their old IDs.
    taken_back: BTreeSet<ReplicaId>,
}

#[derive(Debug)]
pub(super) struct MemberReplacement {
    pub(super) at: usize,
    pub(super) old: ReplicaId,
    new: ReplicaId,
    step: ReplacementStep,
    next_try: SimTime,
    /// Whether the Raft log had bound the old replica ID to the lost disk's store ID, so that no other disk can use it.
    enrolled: bool,
    /// Whether the replica was removed from the cluster while healthy, instead of losing its disk.
    was_removed: bool,
    /// The time at which a rejoining replica loses its disk again, unless it is a voter by then.
    pub(super) again_at: Option<SimTime>,
    /// Receives the result of the pending membership change, unless the replica that handles the change crashes.
    pending: Option<PendingMemberChange>,
}

impl MemberReplacement {
    fn begin(at: usize, old: ReplicaId, new: ReplicaId, step: ReplacementStep, next_try: SimTime) -> Self {
        let (enrolled, was_removed) = (false, false);
        Self { at, old, new, step, next_try, enrolled, was_removed, again_at: None, pending: None }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReplacementStep {
    /// The replica starts with its old ID and an empty disk, and should be rejected.
    BeRefused,
    /// The replica starts with an empty disk and rejoins automatically under its configured name; see `rejoin`.
    ComeBack,
    /// The replica's removal is requested while it is running.
    Leave,
    /// The replica has been removed but is still running.
    Linger,
    Add,
    Promote,
    Remove,
}

type PendingMemberChange = Arc<Mutex<Option<Result<(), String>>>>;

/// Returns whether `reason` is an expected stop reason after a disk loss.
///
/// * `at_once`: the replica has just started with an empty disk.
/// * `was_taken_back`: it started with an empty disk earlier and was accepted as a new member.
/// * `lost`: the IDs of its previous stores.
fn is_lost_disk_reason(reason: &str, at_once: bool, was_taken_back: bool, lost: &[StoreId]) -> bool {
    if let Some((_, bound)) = reason.split_once(REFUSED_BOUND) {
        let had = lost.iter().any(|store| bound.starts_with(&format!("{};", store.short())));
        return had && (at_once || was_taken_back);
    }
    at_once && reason.contains(REFUSED) || was_taken_back && reason.contains(REFUSED_LATE)
}

impl ReplacementQueue {
    /// Returns the active replacement if it is the automatic rejoin of this replica.
    pub(super) fn rejoin_of(&mut self, at: usize) -> Option<&mut MemberReplacement> {
        self.queue.front_mut().filter(|now| now.at == at && now.step == ComeBack)
    }

    fn expects_refusal(&self, at: usize) -> bool {
        self.queue.front().is_some_and(|now| now.at == at && now.step == BeRefused)
    }

    /// Stops further disk losses.
    pub(super) fn calm(&mut self) {
        self.is_calm = true;
        self.queue.iter_mut().for_each(|now| now.again_at = None);
    }

    /// Returns an error that describes the active replacement, if there is one.
    pub(super) fn finished(&self) -> Result<(), String> {
        match self.queue.front() {
            None => Ok(()),
            Some(now) => Err(format!(
                "replica {} is still being replaced by replica {} (step {:?})",
                now.old, now.new, now.step
            )),
        }
    }

    /// Wipes a random replica's disk and starts its replacement.
    pub(super) fn wipe_one(&mut self, supervisor: &mut Supervisor<'_>) -> bool {
        // Wipe a disk only if all replicas have caught up. Otherwise committed entries could be lost.
        if !self.queue.is_empty() || supervisor.env.leader().is_none() || !supervisor.checker.all_may_vote() {
            return false;
        }
        let Some(at) = supervisor.faults.pick_replica(supervisor.env) else { return false };
        let named = supervisor.env.hosts[at].is_named();
        if named && !rejoin::may_rejoin(supervisor.env, at) {
            return false;
        }
        let (old, new) = (supervisor.env.hosts[at].id(), self.next_id(supervisor.env));
        let enrolled = supervisor
            .env
            .replicas()
            .any(|seen| seen.read(|state| state.cluster.members.store_of(old).is_some()));
        lose_disk(supervisor, at);
        let (step, next_try) = (if named { ComeBack } else { BeRefused }, supervisor.env.now);
        let begun = MemberReplacement::begin(at, old, new, step, next_try);
        self.queue.push_back(MemberReplacement { enrolled, ..begun });
        true
    }

    /// Removes random running replicas, possibly including the leader, until three remain (two in a cluster of three).
    /// The removed replicas then rejoin.
    pub(super) fn shrink(&mut self, env: &Environment, faults: &mut ActiveFaults) -> bool {
        let all = env.hosts.len();
        let is_whole = env.hosts.iter().all(ReplicaHost::is_running);
        if !self.queue.is_empty() || env.leader().is_none() || !is_whole {
            return false;
        }
        let mut leaving: Vec<usize> = (0..all).collect();
        leaving.shuffle(&mut faults.rng);
        leaving.truncate(all.saturating_sub(3).max(1));
        for at in leaving {
            let (old, new, next_try) = (env.hosts[at].id(), self.next_id(env), env.now);
            let step = Leave;
            env.log_replica(at, format_args!("is scheduled for removal"));
            let begun = MemberReplacement::begin(at, old, new, step, next_try);
            self.queue.push_back(MemberReplacement { was_removed: true, ..begun });
        }
        true
    }

    fn next_id(&mut self, env: &Environment) -> ReplicaId {
        self.given += 1;
        u64::try_from(env.hosts.len()).unwrap_or(u64::MAX) + self.given
    }

    /// Returns whether a replica's stop is justified by the loss of its disk.
    pub(super) fn is_refused(&self, env: &Environment, at: usize, reason: &str) -> bool {
        let at_once = self.expects_refusal(at);
        // A wiped replica can be rejected late. It is first accepted under its old ID if the peers that remember it are
        // unreachable and the entry that binds that ID to the lost disk is not committed yet.
        let was_taken_back = self.taken_back.contains(&env.hosts[at].id());
        is_lost_disk_reason(reason, at_once, was_taken_back, env.hosts[at].lost())
    }

    /// Makes a rejected replica, whose process has exited, join under a new ID.
    pub(super) fn take_new_id(&mut self, env: &mut Environment, faults: &mut ActiveFaults, at: usize) {
        let old = env.hosts[at].id();
        self.taken_back.remove(&old);
        if !self.expects_refusal(at) {
            let (new, step, next_try) = (self.next_id(env), BeRefused, env.now);
            self.queue.push_front(MemberReplacement::begin(at, old, new, step, next_try));
        }
        let Some(now) = self.queue.front_mut() else { return };
        (now.step, now.next_try) = (Add, env.now);
        let new = now.new;
        env.coverage.met(Condition::WipedRefused);
        begin_as(env, faults, at, new);
    }

    /// Advances the active replacement by one step, as an operator would.
    pub(super) fn advance(&mut self, supervisor: &mut Supervisor<'_>) {
        let Some(mut now) = self.queue.pop_front() else { return };
        let done = match now.step {
            BeRefused => self.was_taken_back(supervisor.env, &now),
            ComeBack => rejoin::has_rejoined(supervisor, &mut now),
            Linger => end_if_removed(supervisor, &mut now),
            Leave | Add | Promote | Remove => change_members(supervisor.env, supervisor.faults, &mut now),
        };
        let others_leave = self.queue.iter().any(|other| other.step == Leave);
        if now.step == Add && now.pending.is_none() && others_leave {
            // Remove all the selected replicas before any of them rejoins.
            self.queue.push_back(now);
        } else if !done {
            self.queue.push_front(now);
        }
    }

    /// Returns whether the replica with the empty disk participates under its old ID. Until the Raft log records its
    /// store (before feature level 2, or just after a cluster or member starts), a replica that no peer remembers is
    /// accepted as new. This is safe because it votes only after it has caught up with the leader.
    fn was_taken_back(&mut self, env: &Environment, now: &MemberReplacement) -> bool {
        let Some(seen) = env.hosts[now.at].replica() else { return false };
        let index = seen.applied_index();
        if index > 0 {
            self.taken_back.insert(now.old);
        }
        if index > 0 && now.enrolled {
            let old = now.old;
            let text = format!("replica {old} applied entry {index} under its old ID after losing its disk");
            env.violated(text);
        }
        index > 0
    }
}

/// Kills a replica and schedules its restart with an empty disk.
pub(super) fn lose_disk(supervisor: &mut Supervisor<'_>, at: usize) {
    supervisor.end_process(at, CrashKind::Killed);
    supervisor.env.log_replica(at, format_args!("loses its disk"));
    supervisor.env.hosts[at].wipe();
    supervisor.checker.wiped(at);
    if supervisor.env.hosts[at].is_named() {
        supervisor.env.network.silence(supervisor.env.hosts[at].host_id(), supervisor.env.hosts[at].id());
    }
    supervisor.faults.restart_later(supervisor.env.now, at);
}

fn begin_as(env: &mut Environment, faults: &mut ActiveFaults, at: usize, new: ReplicaId) {
    env.log_replica(at, format_args!("will rejoin as replica {new}"));
    env.hosts[at].reset_with_id(new);
    faults.restart_later(env.now, at);
}

/// Kills a removed replica once its delay has passed, and restarts it under a new ID.
fn end_if_removed(supervisor: &mut Supervisor<'_>, now: &mut MemberReplacement) -> bool {
    if supervisor.env.now < now.next_try {
        return false;
    }
    let (at, new) = (now.at, now.new);
    supervisor.env.coverage.met_if(Condition::RemovedAlive, supervisor.env.hosts[at].is_up());
    if supervisor.env.hosts[at].is_up() {
        supervisor.end_process(at, CrashKind::Killed);
    }
    supervisor.checker.wiped(at);
    (now.step, now.next_try) = (Add, supervisor.env.now);
    begin_as(supervisor.env, supervisor.faults, at, new);
    false
}

fn change_members(env: &Environment, faults: &mut ActiveFaults, now: &mut MemberReplacement) -> bool {
    let answer = now.pending.as_ref().map(|pending| (pending.lock().take(), Arc::strong_count(pending)));
    match answer {
        // The request is still pending.
        Some((None, owners)) if owners > 1 => return false,
        Some((Some(Ok(())), _)) => {
            now.pending = None;
            let id = now.new;
            env.log_replica(now.at, format_args!("replica {id}: membership step {:?} completed", now.step));
            now.step = match now.step {
                Leave | Linger => {
                    now.next_try = env.now + faults.time(LINGERS_MS);
                    Linger
                }
                BeRefused | ComeBack | Add => Promote,
                Promote if now.was_removed => {
                    env.coverage.met(Condition::Regrown);
                    return true;
                }
                Promote => Remove,
                Remove => {
                    env.coverage.met(Condition::Replaced);
                    return true;
                }
            };
        }
        // The request was rejected, or the replica that handled it has crashed.
        Some((Some(Err(_)) | None, _)) => {
            now.pending = None;
            now.next_try = env.now + RETRY_DELAY;
        }
        None => {}
    }
    if now.pending.is_none() && now.step != Linger && env.now >= now.next_try {
        request_change(env, faults, now);
    }
    false
}

/// Sends the membership change to a running replica. It prefers one that knows a leader, because any other would
/// wait until its timeout.
fn request_change(env: &Environment, faults: &mut ActiveFaults, now: &mut MemberReplacement) {
    let change = match now.step {
        BeRefused | ComeBack | Linger => return,
        Leave | Remove => MemberChange::Remove { id: now.old, force: true },
        Add => {
            let address = env.hosts[now.at].address();
            MemberChange::AddLearner { id: now.new, address }
        }
        Promote => MemberChange::Promote { id: now.new },
    };
    let running: Vec<usize> = (0..env.hosts.len())
        .filter(|at| *at != now.at && env.hosts[*at].replica().is_some() && !env.hosts[*at].is_paused())
        .collect();
    if running.is_empty() {
        return;
    }
    let informed =
        |at: &usize| env.hosts[*at].replica().is_some_and(|seen| seen.status.borrow().leader.is_some());
    let (knowing, others): (Vec<usize>, Vec<usize>) = running.into_iter().partition(informed);
    let running = if knowing.is_empty() { others } else { knowing };
    let host = &env.hosts[running[faults.rng.random_range(0..running.len())]];
    let Some(replica) = host.replica().map(|seen| Arc::clone(&seen.replica)) else { return };
    let answer = PendingMemberChange::default();
    let slot = Arc::clone(&answer);
    host.spawn(async move {
        let removal = matches!(change, MemberChange::Remove { .. });
        *slot.lock() = Some(match replica.change_members(change).await {
            Ok(_) => Ok(()),
            // An earlier call removed the replica, but its response was lost.
            Err(MemberError::Refused(no)) if removal && no.kind == RefusalKind::NotFound => Ok(()),
            Err(error) => Err(error.to_string()),
        });
    });
    now.pending = Some(answer);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_disk_error_is_accepted_only_from_a_replica_that_lost_its_disk() {
        let empty = "the store is empty, but others have replicated to replica 1 before; a replica that lost its disk must \
                     join under a new id";
        let forgot = "replica 1 had confirmed entry 9 of term 2: the data directory is an older copy, or its disk lost \
                      what was written; replica 1 must not take part with it";
        let bound = "replica id 1 is already used by another store (02e3d487; this one is 9ea1ded5): stop one of the two; a \
                     replica that lost its disk must join under a new id";
        let full = "writing: no space left on device";
        let [other, same] = ["77777777", "9ea1ded5"].map(|store| bound.replace("02e3d487", store));
        let lost = [[9; 4], [2, 0xe3, 0xd4, 0x87]].map(|begin| {
            let mut store = [0; 16];
            store[..4].copy_from_slice(&begin);
            StoreId(store)
        });
        for (reason, at_once, was_taken_back, rightly) in [
            (empty, true, false, true),
            (bound, true, false, true),
            (forgot, false, true, true),
            (bound, false, true, true),
            // The error names a store that the replica never had, or its current store.
            (&other, true, false, false),
            (&other, false, true, false),
            (&same, true, false, false),
            (&same, false, true, false),
            (empty, false, true, false),
            (forgot, true, false, false),
            (full, true, true, false),
        ] {
            assert_eq!(is_lost_disk_reason(reason, at_once, was_taken_back, &lost), rightly, "{reason}");
        }
        assert!(
            [empty, forgot, bound].iter().all(|reason| !is_lost_disk_reason(reason, false, false, &lost))
        );
    }
}
