use super::reader::{self, BackupError, BackupSource, BackupSummary, KeyedSource};
use super::staging::StagingDirectory;
use crate::archive::{Archive, OpenArchive};
use crate::codec::marks;
use crate::latch::FatalErrorLatch;
use crate::machine::State;
use crate::machine::model::InvoiceState;
use crate::machine::model::archive::ArchiveUnreadable;
use crate::raft_types::{LogId, SnapshotMeta, StoredMembership, log_id, vote};
use crate::replica::directory::DataDirectory;
use crate::snapshot::{SnapshotDirectory, SnapshotFile};
use crate::store::{Change, Mark, OpenEngine, StoreOwner};
use crate::types::{BackupKey, LogIndex, ReplicaId};
use openraft::{BasicNode, Membership};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

/// The parameters of a restore.
#[derive(Clone, Debug)]
pub struct RestorePlan {
    /// The data directory to create. It must be absent or empty, and may be a mounted volume.
    pub data_dir: PathBuf,
    /// The id of the new cluster. It must differ from the backup's, because members of the old cluster may still be
    /// running.
    pub cluster_id: [u8; 32],
    /// The id of the new cluster's only initial member.
    pub replica: ReplicaId,
    /// The address at which other replicas will reach the initial member.
    pub address: String,
}

/// The result of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreSummary {
    /// The contents of the backup, before the restore changed them.
    pub backup: BackupSummary,
    /// The number of HTLCs without a final resolution in the backup, which the new cluster must check with LND.
    pub in_doubt: u64,
    /// The number of invoices that are still payable.
    pub open: u64,
    /// The number of open invoices that the restore canceled.
    pub voided: u64,
}

/// The reason why a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup cannot be used.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The restore parameters are invalid.
    #[error("{0}")]
    Refused(String),
    /// A storage operation failed.
    #[error("{0}")]
    Storage(String),
    /// The copied Raft log does not lead to the state that the cluster had. A replay that stops earlier can succeed.
    #[error("the copy of the Raft log cannot be replayed beyond entry {verified}: {why}")]
    Diverged {
        /// The last entry after which the state hash was right.
        verified: LogIndex,
        /// The cause.
        why: String,
    },
}

/// Opens the Raft log and the archive.
type Storage<'a> = (&'a dyn OpenEngine, &'a dyn OpenArchive);

/// A backup that has been read to its end once.
pub struct VerifiedBackup<'a> {
    source: KeyedSource<'a>,
    pub summary: BackupSummary,
}

impl<'a> VerifiedBackup<'a> {
    pub fn new(source: &'a dyn BackupSource, key: Option<&'a BackupKey>) -> Result<Self, BackupError> {
        Ok(Self { source: (source, key), summary: reader::read((source, key), |_| Ok(()))? })
    }

    pub fn path(&self) -> &Path {
        self.source.0.path()
    }
}

/// A replica that starts with the restored state, like the one in the [`RestorePlan`].
#[derive(Clone, Debug)]
pub struct RestoredMember {
    pub replica: ReplicaId,
    pub address: String,
    pub data_dir: PathBuf,
}

/// Turns a backup's state and archive into those of a new cluster, and returns the number of canceled invoices. It may
/// create files in the given directory, which becomes the data directory.
type Conversion<'a> = dyn FnMut(&mut State, &Arc<dyn Archive>, &Path) -> Result<u64, RestoreError> + 'a;

/// Creates the data directories of the plan's replica and the `others`, which all become voters. Each appears only once it is
/// complete. Blocks.
///
/// # Errors
/// See [`RestoreError`]. A failed restore changes nothing.
pub fn restore_members(
    plan: &RestorePlan,
    others: &[RestoredMember],
    backup: &VerifiedBackup<'_>,
    storage: Storage<'_>,
    convert: &mut Conversion<'_>,
) -> Result<RestoreSummary, RestoreError> {
    let header = &backup.summary.header;
    if header.cluster_id == plan.cluster_id {
        return Err(RestoreError::Refused(format!(
            "the new cluster must not be named {:?} like the backed-up cluster: choose another name, \
             because old replicas must never be mistaken for members of the new cluster",
            header.label.cluster_name
        )));
    }
    let first = RestoredMember {
        replica: plan.replica,
        address: plan.address.clone(),
        data_dir: plan.data_dir.clone(),
    };
    let members = [&[first], others].concat();
    let (mut staged, mut state) = (Vec::new(), backup.summary.state.clone());
    let mut build = || {
        for member in &members {
            staged.push(StagingDirectory::prepare(&member.data_dir)?);
        }
        let dirs: Vec<_> = staged.iter().map(StagingDirectory::path).collect();
        let voided = fill_archive(plan.cluster_id, dirs[0], backup.source, storage.1, &mut state, convert)?;
        members.iter().for_each(|member| state.cluster.members.reinstate_replica(member.replica));
        write_members(plan.cluster_id, &members, &dirs, storage.0, &state).map(|()| voided)
    };
    let voided = match build() {
        Ok(voided) => voided,
        Err(error) => {
            staged.into_iter().for_each(StagingDirectory::discard);
            return Err(error);
        }
    };
    staged.into_iter().try_for_each(StagingDirectory::finish)?;
    let open = open_count(&state);
    let in_doubt = state.restore.restored().map_or(0, |restored| restored.asked);
    Ok(RestoreSummary { backup: backup.summary.clone(), in_doubt, open, voided })
}

/// Writes the backup's records to a new archive in `dir`, and converts the state. Returns the number of canceled invoices.
fn fill_archive(
    cluster_id: [u8; 32],
    dir: &Path,
    backup: KeyedSource<'_>,
    archives: &dyn OpenArchive,
    state: &mut State,
    convert: &mut Conversion<'_>,
) -> Result<u64, RestoreError> {
    let directory = DataDirectory::open(dir).map_err(failed)?;
    let archive = archives.open(&directory.archive(), &cluster_id, FatalErrorLatch::new()).map_err(failed)?;
    let mut fill = || {
        let begins = *state.books.archive_tip();
        archive.start_at(begins.first, begins.first_hash).map_err(failed)?;
        let append = |records| archive.wait_for_room().and_then(|()| archive.append(records));
        reader::read(backup, append)?;
        let voided = convert(state, &archive, dir)?;
        state.raise_to_floor();
        let tip = state.books.archive_tip();
        archive.sync(tip.next).and_then(|()| archive.check(tip)).map_err(failed)?;
        Ok(voided)
    };
    let filled = fill();
    archive.close();
    filled
}

/// Gives each member the first one's archive, a snapshot and a Raft log.
fn write_members(
    cluster_id: [u8; 32],
    members: &[RestoredMember],
    dirs: &[&Path],
    engines: &dyn OpenEngine,
    state: &State,
) -> Result<(), RestoreError> {
    let last = log_id(state.applied().term, state.applied().index);
    let nodes: BTreeMap<_, _> =
        members.iter().map(|one| (one.replica, BasicNode::new(&one.address))).collect();
    let voters =
        Membership::new(vec![nodes.keys().copied().collect::<BTreeSet<_>>()], nodes).map_err(failed)?;
    let meta =
        SnapshotMeta { last_log_id: Some(last), last_membership: StoredMembership::new(Some(last), voters) };
    let mut first_archive: Option<PathBuf> = None;
    for (member, dir) in members.iter().zip(dirs) {
        let directory = DataDirectory::open(dir).map_err(failed)?;
        match &first_archive {
            Some(first) => copy_tree(first, &directory.archive()).map_err(storage(dir))?,
            None => first_archive = Some(directory.archive()),
        }
        let snapshots = SnapshotDirectory::open(&directory.snapshots(), cluster_id).map_err(failed)?;
        let (file, _) =
            SnapshotFile::write(&snapshots.unfinished_path(), cluster_id, &meta, state).map_err(failed)?;
        snapshots.keep(&file, &meta).map_err(failed)?;
        let owner = StoreOwner { cluster_id, replica: member.replica };
        write_log(engines, &directory, owner, last)?;
    }
    Ok(())
}

fn write_log(
    engines: &dyn OpenEngine,
    directory: &DataDirectory,
    owner: StoreOwner,
    last: LogId,
) -> Result<(), RestoreError> {
    let (mut engine, _) = engines.open(&directory.log(), owner).map_err(failed)?;
    let mark = marks::encode_log_id(Some(last));
    // Store a vote, so that the replica's next term is higher than that of its last entry.
    let vote = marks::encode_vote(&vote(last.leader_id.term, owner.replica, false));
    let changes = [
        Change::Mark(Mark::Vote, vote),
        Change::Mark(Mark::Purged, mark.clone()),
        Change::Mark(Mark::Committed, mark),
    ];
    engine.write(&changes).and_then(|()| engine.sync()).map_err(failed)?;
    engine.write_ahead().map_err(failed)
}

/// Copies a file or a directory, and syncs the copy.
fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        fs::create_dir_all(to)?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy_tree(&from.join(&name), &to.join(&name))?;
        }
    } else {
        fs::copy(from, to)?;
    }
    fs::File::open(to)?.sync_all()
}

/// Cancels the open invoices, and returns their number.
pub(crate) fn void_open(state: &mut State, archive: &dyn Archive) -> Result<u64, ArchiveUnreadable> {
    let before = open_count(state);
    state.void_open();
    while state.books.resting_count() > 0 {
        archive.wait_for_room()?;
        archive.append(state.void_resting(archive)?)?;
    }
    Ok(before.saturating_sub(open_count(state)))
}

fn open_count(state: &State) -> u64 {
    state.invoice_counts().get(&InvoiceState::Open).copied().unwrap_or(0)
}

pub(super) fn failed(error: impl std::fmt::Display) -> RestoreError {
    RestoreError::Storage(error.to_string())
}

pub(super) fn storage(path: &Path) -> impl Fn(io::Error) -> RestoreError {
    move |error| RestoreError::Storage(format!("{}: {error}", path.display()))
}
