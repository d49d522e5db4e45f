use super::directory::SnapshotDirectory;
use super::file::SnapshotFile;
use super::journal::{self, SettledSetSummary};
use crate::archive::Archive;
use crate::blocking::{BlockingRunner, BlockingWork};
use crate::consensus::StateCell;
use crate::fault;
use crate::latch::FatalErrorLatch;
use crate::machine::{ApplyOutcome, ArchiveTip, ArchiveUnreadable, Command, Envelope, FatalApply, State};
use crate::mutant::{Mutant, planted};
use crate::raft_types::{Entry, LogId, SnapshotMeta, StoredMembership, TypeConfig, log_field, position};
use crate::snapshot::Snapshot;
use crate::types::NodePubkey;
use futures::{FutureExt as _, Stream, StreamExt as _};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use std::io;
use std::sync::Arc;
use std::time::Instant;

/// Maximum number of entries applied under one write lock, which blocks readers.
const APPLY_BATCH_MAX: usize = 64;

/// Adapts the state machine to openraft's traits: applies entries to the [`StateCell`], and builds and installs
/// snapshots.
#[derive(Debug)]
pub(crate) struct StateMachineAdapter {
    cell: Arc<StateCell>,
    directory: SnapshotDirectory,
    blocking: BlockingRunner,
    latch: FatalErrorLatch,
    applied: Option<LogId>,
    membership: StoredMembership,
    #[cfg(feature = "mutants")]
    mutants: super::mutants::ApplyMutantState,
}

/// A frozen copy of the state, from which a snapshot is built while new entries are applied.
#[derive(Debug)]
pub(crate) struct StateSnapshotBuilder {
    state: Arc<State>,
    archive: Arc<dyn Archive>,
    meta: SnapshotMeta,
    directory: SnapshotDirectory,
    blocking: BlockingRunner,
}

struct DecodedEntry {
    at: LogId,
    envelope: Option<Arc<Envelope>>,
    membership: Option<StoredMembership>,
    responder: Option<openraft::storage::ApplyResponder<TypeConfig>>,
}

impl StateMachineAdapter {
    pub(crate) fn new(
        cell: Arc<StateCell>,
        directory: SnapshotDirectory,
        blocking: BlockingRunner,
        latch: FatalErrorLatch,
    ) -> Self {
        let membership = StoredMembership::default();
        Self {
            cell,
            directory,
            blocking,
            latch,
            applied: None,
            membership,
            #[cfg(feature = "mutants")]
            mutants: Default::default(),
        }
    }

    #[cfg(feature = "mutants")]
    pub(crate) fn with_mutants(self, clock: Arc<dyn crate::clock::Clock>) -> Self {
        Self { mutants: super::mutants::ApplyMutantState::new(clock), ..self }
    }

    /// Decodes an entry. A command that this version does not know stops the replica, because skipping it would make
    /// the state diverge.
    fn prepare(&self, item: EntryResponder<TypeConfig>) -> io::Result<DecodedEntry> {
        let (Entry { log_id, payload }, responder) = item;
        let (envelope, membership) = match payload {
            EntryPayload::Blank => (None, None),
            EntryPayload::Membership(membership) => {
                (None, Some(StoredMembership::new(Some(log_id), membership)))
            }
            EntryPayload::Normal(command) => {
                let envelope = command.decode().map_err(|error| {
                    let reason = format!("Raft log entry {log_id} cannot be applied: {error}");
                    self.latch.trip(reason.clone());
                    io::Error::other(reason)
                })?;
                #[cfg(feature = "mutants")]
                let envelope = self.mutants.at_own_time(envelope);
                (Some(envelope), None)
            }
        };
        Ok(DecodedEntry { at: log_id, envelope, membership, responder })
    }

    /// Applies entries in order, up to the first that cannot be applied.
    fn apply_batch(&mut self, batch: Vec<DecodedEntry>) -> Result<(), FatalApply> {
        let started = Instant::now();
        let mut failure = None;
        let mut results: Vec<(ApplyOutcome, Vec<SettledSetSummary>)> = Vec::with_capacity(batch.len());
        let archive = Arc::clone(self.cell.archive());
        fault::point("apply.begin");
        self.cell.write(|state| {
            for entry in &batch {
                let at = position(entry.at);
                #[cfg(feature = "mutants")]
                self.mutants.remember(state);
                if planted(Mutant::SkipEntry) && !results.is_empty() && results.len() + 1 == batch.len() {
                    results.push(Default::default());
                    break;
                }
                self.cell.note_next(state, entry.envelope.is_none() && entry.membership.is_none());
                let applied = state.apply(at, entry.envelope.as_deref(), archive.as_ref());
                match applied.and_then(|applied| keep_archived(archive.as_ref(), applied)) {
                    Ok(applied) => {
                        self.cell.hashes().note(at.index, state.chain_hash());
                        let is_internal = applied.nodes.iter().any(NodePubkey::is_internal);
                        if is_internal
                            || entry.envelope.as_ref().is_some_and(|envelope| is_awaited(&envelope.command))
                        {
                            self.cell.note_awaited(at.index);
                        }
                        let decided = journal::decided(state, &applied.changes);
                        results.push((applied, decided));
                    }
                    Err(error) => {
                        failure = Some(error);
                        break;
                    }
                }
            }
        });
        metrics::histogram!("mux_apply_duration_seconds").record(started.elapsed().as_secs_f64());
        fault::point("apply.applied");
        for (entry, (applied, decided)) in batch.into_iter().zip(results) {
            self.applied = Some(entry.at);
            if let Some(membership) = entry.membership {
                self.membership = membership;
            }
            for alarm in &applied.alarms {
                journal::log_alarm(entry.at, *alarm);
            }
            journal::log_changes(entry.at, entry.responder.is_some(), &applied.changes, decided);
            if let Some(responder) = entry.responder {
                journal::count_received(&applied.changes);
                responder.send(applied.reply);
            }
        }
        fault::point("apply.answered");
        failure.map_or(Ok(()), Err)
    }

    /// Waits until the archive can accept more records. This happens before the state is locked, so that readers never
    /// wait for a disk.
    async fn wait_for_room(&self) -> io::Result<()> {
        let archive = Arc::clone(self.cell.archive());
        let failed = |error: ArchiveUnreadable| io::Error::other(FatalApply::from(error));
        if archive.has_room().map_err(failed)? {
            return Ok(());
        }
        let waited =
            self.blocking.run(BlockingWork::Archive, move || archive.wait_for_room().map_err(failed));
        waited.await.map_err(io::Error::other).flatten()
    }

    /// Runs blocking work on snapshots; an error stops the replica.
    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let result =
            self.blocking.run(BlockingWork::Snapshot, work).await.map_err(io::Error::other).flatten();
        if let Err(error) = &result {
            self.latch.trip(format!("snapshot storage failed: {error}"));
        }
        result
    }
}

fn is_awaited(command: &Command) -> bool {
    matches!(command.base(), Command::Sending(_) | Command::Internal(_)) || command.is_revocation()
}

/// Checks that the archive contains the records that a snapshot references. The state is unusable without its archive.
fn has_archive(archive: &dyn Archive, tip: &ArchiveTip) -> io::Result<()> {
    archive.check(tip).map_err(|error| {
        io::Error::other(format!(
            "the archive does not match the snapshot ({}). This replica must join again under a \
             new id with an empty data directory",
            error.0
        ))
    })
}

/// Syncs the archive up to `tip`, so that a snapshot that survives a crash finds all records that it references.
fn sync(archive: &dyn Archive, tip: &ArchiveTip) -> io::Result<()> {
    fault::point("archive.sync");
    if planted(Mutant::ArchiveNotSynced) {
        return Ok(());
    }
    archive.sync(tip.next).map_err(io::Error::other)?;
    fault::point("archive.synced");
    Ok(())
}

/// Archives the records that the entry removed from memory. This must happen before any reader sees the new state.
fn keep_archived(archive: &dyn Archive, mut applied: ApplyOutcome) -> Result<ApplyOutcome, FatalApply> {
    let records = std::mem::take(&mut applied.archived);
    if !records.is_empty() {
        archive.append(records)?;
    }
    Ok(applied)
}

impl RaftStateMachine<TypeConfig> for StateMachineAdapter {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = StateSnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut failure = None;
        while let Some(first) = entries.next().await {
            let mut batch = Vec::new();
            let mut next = Some(first);
            while let Some(item) = next {
                match item.and_then(|item| self.prepare(item)) {
                    Ok(prepared) => batch.push(prepared),
                    Err(error) => {
                        failure = Some(error);
                        break;
                    }
                }
                let full = batch.len() >= APPLY_BATCH_MAX;
                next = if full { None } else { entries.next().now_or_never().flatten() };
            }
            self.wait_for_room().await.inspect_err(|error| self.latch.trip(error.to_string()))?;
            // The entries before a failed one are still applied.
            if let Err(error) = self.apply_batch(batch) {
                self.latch.trip(error.to_string());
                return Err(io::Error::other(error));
            }
            if let Some(error) = failure {
                return Err(error);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> StateSnapshotBuilder {
        let state = Arc::new(self.cell.read(State::for_snapshot));
        #[cfg(feature = "mutants")]
        let state = self.mutants.in_snapshot(state);
        let meta = SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() };
        let archive = Arc::clone(self.cell.archive());
        StateSnapshotBuilder {
            state,
            archive,
            meta,
            directory: self.directory.clone(),
            blocking: self.blocking.clone(),
        }
    }

    async fn install_snapshot(&mut self, _meta: &SnapshotMeta, snapshot: SnapshotFile) -> io::Result<()> {
        let started = Instant::now();
        let directory = self.directory.clone();
        let archive = Arc::clone(self.cell.archive());
        // Use the metadata in the file's header, because that is what a restart will read.
        let work = directory.work();
        let installed = self.on_disk(move || {
            let _work = work;
            let (meta, state) = snapshot.load(directory.cluster_id())?;
            let tip = state.books.archive_tip();
            has_archive(archive.as_ref(), tip)?;
            sync(archive.as_ref(), tip)?;
            directory.keep(&snapshot, &meta)?;
            fault::point("install.kept");
            archive.forget(tip).map_err(io::Error::other)?;
            Ok((meta, state))
        });
        let (meta, state) = installed.await?;
        self.cell.write(|current| {
            self.cell.note_next(current, false);
            *current = state;
            self.cell.hashes().reset(current.applied().index, current.chain_hash());
            self.cell.note_awaited(current.applied().index);
        });
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership;
        fault::point("install.done");
        metrics::histogram!("mux_snapshot_duration_seconds", "what" => "install")
            .record(started.elapsed().as_secs_f64());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let directory = self.directory.clone();
        self.on_disk(move || {
            let Some(snapshot) = directory.current()? else { return Ok(None) };
            let meta = snapshot.meta(directory.cluster_id())?;
            Ok(Some(Snapshot { meta, snapshot }))
        })
        .await
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateSnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let (state, meta, directory) = (Arc::clone(&self.state), self.meta.clone(), self.directory.clone());
        let archive = Arc::clone(&self.archive);
        let work = directory.work();
        let built = self.blocking.run(BlockingWork::Snapshot, move || {
            let _work = work;
            let started = Instant::now();
            let tip = state.books.archive_tip();
            fault::point("snapshot.begin");
            sync(archive.as_ref(), tip)?;
            let (path, cluster_id) = (directory.unfinished_path(), *directory.cluster_id());
            let (written, bytes) = SnapshotFile::write(&path, cluster_id, &meta, &state)?;
            fault::point("snapshot.written");
            let snapshot = directory.keep(&written, &meta)?;
            archive.forget(tip).map_err(io::Error::other)?;
            fault::point("snapshot.forgotten");
            metrics::histogram!("mux_snapshot_duration_seconds", "what" => "build")
                .record(started.elapsed().as_secs_f64());
            #[allow(clippy::cast_precision_loss, reason = "a gauge is a float")]
            metrics::gauge!("mux_snapshot_bytes").set(bytes as f64);
            tracing::info!(last = log_field(meta.last_log_id), bytes, "created a snapshot");
            Ok(Snapshot { meta, snapshot })
        });
        built.await.map_err(io::Error::other)?
    }
}
