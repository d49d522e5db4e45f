//! Replays the proxies' copies of the Raft log on a backup.
//!
//! The copies are merged by index, so one fills the holes of another. An entry is applied only if a state hash follows it,
//! so the replay always ends at a state that the lost cluster had.

use super::recover::append;
use super::restore::RestoreError;
use super::scratch::{Map, ScratchDatabase};
use crate::archive::Archive;
use crate::log_chunk::{CopiedEntry, LogChunk};
use crate::machine::cluster::definition::DefinitionCommand;
use crate::machine::model::EventKind;
use crate::machine::sending::SendingCommand;
use crate::machine::{Command, State};
use crate::mutant::{Mutant, planted};
use crate::types::{LogIndex, LogTimeMs, NodePubkey};
use std::collections::BTreeSet;
use std::path::Path;

/// The entries, by index.
const ENTRIES: Map = Map::new("entries");
/// The state hashes, by the index of the entry that led to them.
const HASHES: Map = Map::new("hashes");
/// The digests of the cluster's definition, by that index and that hash. Two clusters of one seed can share an index.
const DEFINITIONS: Map = Map::new("definitions");
/// The hashes of the invoices that the replayed entries paid.
pub(super) const REPLAYED: Map = Map::new("replayed");

/// Where a replay must stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplayLimit {
    /// The last entry that may be applied.
    pub index: LogIndex,
    /// The latest date that an entry may have, in milliseconds since the Unix epoch.
    pub date_ms: u64,
}

impl ReplayLimit {
    /// Replays everything.
    pub const NONE: Self = Self { index: LogIndex::MAX, date_ms: u64::MAX };
}

/// The copied entries that follow a backup. Chunks can be added in any order, and more than once.
pub struct LogReplay {
    pub(super) scratch: ScratchDatabase,
    generation: u64,
    limit: ReplayLimit,
    last_copied: LogIndex,
    /// The entry after which a later generation was restored.
    fork: Option<LogIndex>,
    is_definition_confirmed: bool,
    newest_key: u32,
    payers: BTreeSet<NodePubkey>,
}

impl LogReplay {
    /// Keeps the entries in a temporary file in `dir`, or else in memory.
    ///
    /// # Errors
    /// The file cannot be created.
    pub fn new(backup: &State, dir: Option<&Path>, limit: ReplayLimit) -> Result<Self, RestoreError> {
        let scratch = ScratchDatabase::create(dir)?;
        Ok(Self {
            scratch,
            generation: backup.restore.generation(),
            limit,
            last_copied: 0,
            fork: None,
            is_definition_confirmed: false,
            newest_key: 0,
            payers: BTreeSet::new(),
        })
    }

    /// Adds an authenticated chunk. `applied` is the last entry that the state has.
    ///
    /// # Errors
    /// The temporary file cannot be written.
    pub fn add(&mut self, chunk: &LogChunk, applied: LogIndex) -> Result<(), RestoreError> {
        let (_, last) = chunk.indexes();
        if chunk.generation != self.generation {
            let fork = chunk.parent.filter(|(parent, _)| *parent == self.generation).map(|(_, index)| index);
            self.fork = self.fork.into_iter().chain(fork).min();
            if chunk.generation > self.generation {
                chunk.entries.iter().for_each(|entry| self.examine(entry));
            }
            return Ok(());
        }
        if last <= applied {
            return Ok(());
        }
        for entry in chunk.entries.iter().filter(|entry| entry.at.index > applied) {
            if self.scratch.put_new(ENTRIES, &entry.at.index.to_be_bytes(), entry)? {
                self.examine(entry);
            }
        }
        if let Some(hash) = chunk.state_hash {
            self.scratch.put(HASHES, &last.to_be_bytes(), &hash)?;
        }
        if let Some((hash, digest)) = chunk.state_hash.zip(chunk.definition) {
            self.scratch.put(DEFINITIONS, &definition_key(last, &hash), &digest)?;
        }
        self.last_copied = self.last_copied.max(last);
        Ok(())
    }

    /// Notes what the restore must know about an entry even if it is not replayed.
    fn examine(&mut self, entry: &CopiedEntry) {
        let Ok(Some(envelope)) = entry.envelope() else { return };
        let command = envelope.command.base();
        if let Command::Definition(definition) = command
            && let DefinitionCommand::SetCredentialKey(phase) = &**definition
        {
            self.newest_key = self.newest_key.max(phase.number);
        }
        if let Command::Sending(sending) = command
            && let SendingCommand::Start { attempt: Ok(request), .. }
            | SendingCommand::EndAttempt { next: Some(request), .. } = &**sending
        {
            self.payers.extend((!request.node.is_internal()).then_some(request.node));
        }
    }

    /// Returns the last entry that any copy has of this generation, or 0.
    #[must_use]
    pub const fn last_copied(&self) -> LogIndex {
        self.last_copied
    }

    /// Returns the number of the newest credential key in any copied entry, even if the replay stops before it, or 0.
    #[must_use]
    pub const fn newest_key(&self) -> u32 {
        self.newest_key
    }

    /// Returns the front nodes that have an outgoing payment in any copied entry, even if the replay stops before it.
    #[must_use]
    pub const fn payers(&self) -> &BTreeSet<NodePubkey> {
        &self.payers
    }

    /// Returns whether a copy has shown that the state has the cluster's own definition.
    #[must_use]
    pub const fn is_definition_confirmed(&self) -> bool {
        self.is_definition_confirmed
    }

    /// Applies the entries that follow the state. Blocks.
    ///
    /// # Errors
    /// [`RestoreError::Diverged`] if an entry cannot be applied or leads to another state hash, and
    /// [`RestoreError::Refused`] if the backup's definition was edited. The state and the archive are unusable after any
    /// error.
    pub fn apply(&mut self, state: &mut State, archive: &dyn Archive) -> Result<(), RestoreError> {
        while let Some((end, hash)) = self.next_checkpoint(state)? {
            let verified = state.applied().index;
            let diverged = |why: String| RestoreError::Diverged { verified, why };
            for index in verified + 1..=end {
                let entry =
                    self.entry(index)?.ok_or_else(|| diverged(format!("entry {index} is missing")))?;
                let failed = |why: String| diverged(format!("entry {index} cannot be applied: {why}"));
                let envelope = entry.envelope().map_err(|error| failed(error.to_string()))?;
                let outcome = state.apply(entry.at, envelope.as_deref(), archive);
                let outcome = outcome.map_err(|error| failed(error.to_string()))?;
                for event in &outcome.changes {
                    if let EventKind::Settling { .. }
                    | EventKind::Settled { .. }
                    | EventKind::Partial { .. } = event.kind
                    {
                        self.scratch.put(REPLAYED, &event.hash.0, &event.hash)?;
                    }
                }
                append(archive, outcome.archived)?;
            }
            if state.chain_hash() != hash {
                return Err(diverged(format!("the state hash after entry {end} differs from the cluster's")));
            }
            if let Some(digest) = self.scratch.get::<[u8; 32]>(DEFINITIONS, &definition_key(end, &hash))? {
                if digest != state.cluster.definition().digest() {
                    return Err(RestoreError::Refused(format!(
                        "the backup was edited: at entry {end}, it leads to other front nodes, rights to pay or webhook \
                         networks than the cluster had. Find out who can write to your backups, and restore another one. If you \
                         have none, add --no-replay, and correct the privileges that the report then lists"
                    )));
                }
                self.is_definition_confirmed = true;
            }
        }
        Ok(())
    }

    fn entry(&self, index: LogIndex) -> Result<Option<CopiedEntry>, RestoreError> {
        self.scratch.get(ENTRIES, &index.to_be_bytes())
    }

    /// Returns the next entry with a state hash, if every entry up to it is there and within the limit.
    fn next_checkpoint(&self, state: &State) -> Result<Option<(LogIndex, [u8; 32])>, RestoreError> {
        let mut last = self.limit.index.min(self.fork.unwrap_or(LogIndex::MAX));
        if planted(Mutant::RestoreSkipsLog) {
            last = self.last_copied.saturating_sub(20);
        }
        let is_late = |time_ms: LogTimeMs| state.cluster.calendar().date(time_ms) > self.limit.date_ms;
        for index in state.applied().index.saturating_add(1)..=last {
            let Some(entry) = self.entry(index)? else { break };
            if self.limit.date_ms < u64::MAX
                && entry.envelope().is_ok_and(|envelope| envelope.is_some_and(|one| is_late(one.time_ms)))
            {
                break;
            }
            if let Some(hash) = self.scratch.get(HASHES, &index.to_be_bytes())? {
                return Ok(Some((index, hash)));
            }
        }
        Ok(None)
    }
}

fn definition_key(index: LogIndex, state_hash: &[u8; 32]) -> Vec<u8> {
    [index.to_be_bytes().as_slice(), state_hash].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::MemoryArchive;
    use crate::machine::cluster::definition::{DefinitionRecords, Signed};
    use crate::machine::sending::{AttemptRequest, AttemptTag, Failure, FailureReason, Outcome};
    use crate::machine::{Envelope, LogPosition};
    use crate::types::PaymentHash;

    /// Returns the chunks of the blank entries 1 to 8, two in each.
    fn chunks() -> Vec<LogChunk> {
        let mut state = State::default();
        let chunk = |first| {
            let blank = |index| CopiedEntry { at: LogPosition { term: 1, index }, command: None };
            let entries = vec![blank(first), blank(first + 1)];
            for entry in &entries {
                state.apply(entry.at, None, &MemoryArchive::default()).unwrap();
            }
            let (state_hash, definition) =
                (Some(state.chain_hash()), Some(state.cluster.definition().digest()));
            LogChunk { generation: 0, parent: None, entries, state_hash, definition, last_command: None }
        };
        [1, 3, 5, 7].map(chunk).into()
    }

    fn replay(chunks: &[LogChunk], index: LogIndex) -> Result<LogIndex, RestoreError> {
        let mut state = State::default();
        let mut replay = LogReplay::new(&state, None, ReplayLimit { index, ..ReplayLimit::NONE })?;
        chunks.iter().try_for_each(|chunk| replay.add(&LogChunk::decode(&chunk.encode()).unwrap(), 0))?;
        replay.apply(&mut state, &MemoryArchive::default()).map(|()| state.applied().index)
    }

    #[test]
    fn replay_stops_at_the_last_state_hash_before_a_gap_a_limit_or_a_later_generation() {
        let all = chunks();
        let pick = |which: &[usize]| which.iter().map(|at| all[*at].clone()).collect::<Vec<_>>();
        assert_eq!(replay(&pick(&[3, 1, 0, 1, 2]), u64::MAX).unwrap(), 8);
        assert_eq!(replay(&pick(&[0, 1, 3]), u64::MAX).unwrap(), 4);
        assert_eq!(replay(&all, 5).unwrap(), 4);
        let restored = LogChunk { generation: 9, parent: Some((0, 6)), ..all[3].clone() };
        assert_eq!(replay(&[all.clone(), vec![restored]].concat(), u64::MAX).unwrap(), 6);
    }

    #[test]
    fn a_paying_node_is_noticed_in_an_entry_that_is_not_replayed_and_in_a_later_generation() {
        let mut replay = LogReplay::new(&State::default(), None, ReplayLimit::NONE).unwrap();
        let nodes = [NodePubkey([2; 33]), NodePubkey([3; 33])];
        for (generation, node) in [0, 9].into_iter().zip(nodes) {
            let (hash, tag) = (PaymentHash([1; 32]), AttemptTag([1; 16]));
            let outcome = Outcome::Failed(Failure::new(FailureReason::NoRoute, String::new()));
            let next = Some(AttemptRequest { node, tag, expires_at_ms: 0, timeout_s: 0, fence_ms: 0 });
            let command = Command::Sending(Box::new(SendingCommand::EndAttempt { hash, tag, outcome, next }));
            let envelope = Envelope { format: command.level(), time_ms: 0, request_id: None, command };
            let command = Some(postcard::to_vec(&envelope).unwrap());
            let entries = vec![CopiedEntry { at: LogPosition { term: 1, index: 5 }, command }];
            let chunk = LogChunk {
                generation,
                parent: None,
                entries,
                state_hash: None,
                definition: None,
                last_command: None,
            };
            replay.add(&chunk, 0).unwrap();
        }
        assert_eq!(*replay.payers(), BTreeSet::from(nodes));
    }

    #[test]
    fn a_backup_with_other_records_than_the_cluster_had_is_refused_although_its_state_hash_fits() {
        let mut all = chunks();
        let webhook_networks = Some(Signed { value: Vec::new(), mac: [1; 32] });
        all[0].definition = None;
        all[1].definition = Some(DefinitionRecords { webhook_networks, ..Default::default() }.digest());
        assert_eq!(replay(&all, 2).unwrap(), 2);
        let of_another_cluster = LogChunk { state_hash: Some([1; 32]), ..all[1].clone() };
        let own = LogChunk { definition: None, ..all[1].clone() };
        assert_eq!(replay(&[all[0].clone(), of_another_cluster, own], u64::MAX).unwrap(), 4);
        assert!(
            matches!(replay(&all, u64::MAX), Err(RestoreError::Refused(why)) if why.contains("was edited"))
        );
    }

    #[test]
    fn a_state_hash_mismatch_fails_the_replay_and_reports_the_last_verified_entry() {
        let mut all = chunks();
        all[2].state_hash = Some([1; 32]);
        assert!(matches!(replay(&all, u64::MAX), Err(RestoreError::Diverged { verified: 4, .. })));
    }
}
