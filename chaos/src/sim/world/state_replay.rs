//! Checks that the state depends only on the Raft log. At the same applied index, the complete state must be equal on
//! all replicas, on a replica that restarts from its snapshot and log, and in a replay of the whole log from its first
//! entry, which no replica does once it has a snapshot.
//!
//! The hash that is compared after each entry ([`State::chain_hash`]) covers only commands and their effects, not the
//! whole state.

use super::{environment::Environment, invariants::InvariantChecker};
use mux_raft::machine::State;
use mux_raft::types::{LogIndex, ReplicaId};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;

/// Compares the states of all replicas with the same applied index.
pub(super) fn compare_states(env: &Environment) {
    let states = env.hosts.iter().filter_map(|host| Some((host.id(), host.replica()?.read(digest_of))));
    env.report(differing(states));
}

/// Replays the whole Raft log and compares the result with a replica's state at the same index.
pub(super) fn replay_everything(env: &Environment, checker: &InvariantChecker) {
    let first = env.hosts.iter().find_map(|host| Some((host.id(), host.replica()?)));
    let Some((id, seen)) = first else { return };
    let (upto, theirs) = seen.read(|state| (state.applied(), digest_of(state)));
    let replayed = checker.replay(upto, &env.coverage).map(|state| digest_of(&state));
    if let Some(problem) = replay_mismatch(replayed, id, theirs) {
        env.violated(format!("{problem} (up to entry {} of term {})", upto.index, upto.term));
    }
}

/// An applied index and the hash of the complete state at that index.
type StateDigest = (LogIndex, [u8; 32]);

fn digest_of(state: &State) -> StateDigest {
    (state.applied().index, Sha256::digest(state.encode_snapshot()).into())
}

/// Returns a violation if the replay failed or its result differs from a replica's state.
fn replay_mismatch(
    replayed: Result<StateDigest, String>,
    id: ReplicaId,
    theirs: StateDigest,
) -> Option<String> {
    match replayed {
        Ok(replayed) if replayed == theirs => None,
        Ok(_) => Some(format!("replaying the whole Raft log gives a different state than on replica {id}")),
        Err(problem) => Some(problem),
    }
}

/// Returns a violation for each replica whose state differs from another's at the same applied index.
fn differing(states: impl Iterator<Item = (ReplicaId, StateDigest)>) -> Vec<String> {
    let mut first = BTreeMap::new();
    let mut differ = Vec::new();
    for (id, (index, hash)) in states {
        let (theirs, who) = *first.entry(index).or_insert((hash, id));
        if theirs != hash {
            differ.push(format!("the states of replicas {who} and {id} differ after entry {index}"));
        }
    }
    differ
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::archive::MemoryArchive;
    use mux_raft::machine::command::COMMAND_FORMAT;
    use mux_raft::machine::{Command, Envelope, LogPosition, RequestId};

    /// Returns the state hash after `entries` entries, which vary only in one request ID and the time of the last
    /// entry.
    fn after(entries: LogIndex, request: u8, last_ms: u64) -> StateDigest {
        let mut state = State::default();
        for index in 1..=entries {
            let request_id = (index == 2).then_some(RequestId([request; 16]));
            let time_ms = if index == entries { last_ms } else { 1_000 };
            let envelope = Envelope { format: COMMAND_FORMAT, time_ms, request_id, command: Command::Tick };
            state.apply(LogPosition { term: 1, index }, Some(&envelope), &MemoryArchive::default()).unwrap();
        }
        digest_of(&state)
    }

    #[test]
    fn a_state_that_differs_from_the_log_replay_is_reported() {
        let of = |replayed: StateDigest| replay_mismatch(Ok(replayed), 2, after(5, 1, 5_000));
        assert_eq!(of(after(5, 1, 5_000)), None);
        let text = "replaying the whole Raft log gives a different state than on replica 2";
        for other in [after(4, 1, 5_000), after(5, 2, 5_000), after(5, 1, 5_001)] {
            assert_eq!(of(other).as_deref(), Some(text));
        }
        let cannot = replay_mismatch(Err("entry 3 is missing".into()), 2, after(5, 1, 5_000));
        assert_eq!(cannot.as_deref(), Some("entry 3 is missing"));
    }

    #[test]
    fn state_divergence_at_the_same_log_index_is_reported() {
        let reported = |states: &[(ReplicaId, StateDigest)]| differing(states.iter().copied());
        let same = [(1, after(5, 1, 5_000)), (2, after(4, 1, 5_000)), (3, after(5, 1, 5_000))];
        assert_eq!(reported(&same), Vec::<String>::new());
        let differ = "the states of replicas 1 and 3 differ after entry 5";
        assert_eq!(reported(&[same[0], same[1], (3, after(5, 1, 5_001))]), [differ], "the log time differs");
        assert_eq!(
            reported(&[same[0], same[1], (3, after(5, 2, 5_000))]),
            [differ],
            "the stored request ID differs"
        );
    }
}
