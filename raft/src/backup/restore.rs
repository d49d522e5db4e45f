use super::reader::{self, BackupError, BackupSummary};
use super::staging::StagingDirectory;
use crate::archive::{Archive, DiskArchives, OpenArchive};
use crate::codec::marks;
use crate::latch::FatalErrorLatch;
use crate::machine::State;
use crate::machine::archive::ArchiveUnreadable;
use crate::machine::model::InvoiceState;
use crate::raft_types::{SnapshotMeta, StoredMembership, log_id, vote};
use crate::replica::directory::DataDirectory;
use crate::snapshot::{SnapshotDirectory, SnapshotFile};
use crate::store::{Change, Mark, OpenEngine, SledEngine, StoreOwner};
use crate::types::ReplicaId;
use openraft::{BasicNode, Membership};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

/// The parameters of a restore.
#[derive(Clone, Debug)]
pub struct RestorePlan {
    /// The path of the backup file.
    pub backup: PathBuf,
    /// The data directory to create. It must be absent or empty, and may be a mounted volume.
    pub data_dir: PathBuf,
    /// The id of the new cluster. It must differ from the backup's, because members of the old cluster may still be
    /// running.
    pub cluster_id: [u8; 32],
    /// The id of the new cluster's only initial member.
    pub replica: ReplicaId,
    /// The address at which other replicas will reach the initial member.
    pub address: String,
    /// Whether to cancel open invoices, so that an invoice paid after the backup cannot be paid again.
    pub void_open: bool,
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
}

/// Creates the data directory of a new cluster's first replica from a backup. The directory appears only once it is
/// complete. Blocks.
///
/// The new cluster has only the backup's contents, and continues its numbers. `muxd restore` also reads the journals,
/// with [`restore_new_cluster_with`].
///
/// # Errors
/// See [`RestoreError`]. A failed restore changes nothing.
pub fn restore_new_cluster(plan: &RestorePlan) -> Result<RestoreSummary, RestoreError> {
    restore_new_cluster_with(plan, &mut |state, archive, _| {
        state.begin_anew();
        if plan.void_open { void_open(state, archive).map_err(failed) } else { Ok(0) }
    })
}

/// Turns a backup's state and archive into those of a new cluster, and returns the number of canceled invoices. It may
/// create files in the given directory, which becomes the data directory.
type Conversion<'a> = dyn FnMut(&mut State, &dyn Archive, &Path) -> Result<u64, RestoreError> + 'a;

/// Restores like [`restore_new_cluster`], but `convert` makes the changes, usually with [`super::RecoveredBooks`].
///
/// # Errors
/// As for [`restore_new_cluster`].
pub fn restore_new_cluster_with(
    plan: &RestorePlan,
    convert: &mut Conversion<'_>,
) -> Result<RestoreSummary, RestoreError> {
    restore_to_storage(plan, (&SledEngine::opener(), &DiskArchives), convert)
}

/// Opens the Raft log and the archive.
type Storage<'a> = (&'a dyn OpenEngine, &'a dyn OpenArchive);

/// Restores like [`restore_new_cluster_with`], to a disk that may be simulated.
#[doc(hidden)]
pub fn restore_to_storage(
    plan: &RestorePlan,
    storage: Storage<'_>,
    convert: &mut Conversion<'_>,
) -> Result<RestoreSummary, RestoreError> {
    // Verify the whole backup before writing anything.
    let backup = reader::inspect(&plan.backup)?;
    if backup.header.cluster_id == plan.cluster_id {
        return Err(RestoreError::Refused(format!(
            "the new cluster must not be named {:?} like the backed-up cluster: choose another name, \
             because old replicas must never be mistaken for members of the new cluster",
            backup.header.label.cluster_name
        )));
    }
    let staging = StagingDirectory::prepare(&plan.data_dir)?;
    let mut state = backup.state.clone();
    let voided = match fill(plan, staging.path(), storage, &mut state, convert) {
        Ok(voided) => voided,
        Err(error) => {
            staging.discard();
            return Err(error);
        }
    };
    staging.finish()?;
    let open = open_count(&state);
    let in_doubt = state.restored().map_or(0, |restored| restored.asked);
    Ok(RestoreSummary { backup, in_doubt, open, voided })
}

/// Writes the archive, snapshot and Raft log into `dir`. Returns the number of canceled invoices.
fn fill(
    plan: &RestorePlan,
    dir: &Path,
    (engines, archives): Storage<'_>,
    state: &mut State,
    convert: &mut Conversion<'_>,
) -> Result<u64, RestoreError> {
    let directory = DataDirectory::open(dir).map_err(failed)?;
    let archive =
        archives.open(&directory.archive(), &plan.cluster_id, FatalErrorLatch::new()).map_err(failed)?;
    fill_archive(plan, &*archive, state)?;
    let voided = convert(state, &*archive, dir)?;
    let tip = state.archive_tip();
    archive.sync(tip.next).and_then(|()| archive.check(tip)).map_err(failed)?;
    archive.close();
    let at = state.applied();
    let last = log_id(at.term, at.index);
    let node = BasicNode::new(&plan.address);
    let members =
        Membership::new(vec![BTreeSet::from([plan.replica])], BTreeMap::from([(plan.replica, node)]));
    let members = members.map_err(failed)?;
    let meta =
        SnapshotMeta { last_log_id: Some(last), last_membership: StoredMembership::new(Some(last), members) };
    let snapshots = SnapshotDirectory::open(&directory.snapshots(), plan.cluster_id).map_err(failed)?;
    let (file, _) =
        SnapshotFile::write(&snapshots.unfinished_path(), plan.cluster_id, &meta, state).map_err(failed)?;
    snapshots.keep(&file, &meta).map_err(failed)?;
    let identity = StoreOwner { cluster_id: plan.cluster_id, replica: plan.replica };
    let (mut engine, _) = engines.open(&directory.log(), identity).map_err(failed)?;
    let mark = marks::encode_log_id(Some(last));
    // Store a vote, so that the replica's next term is higher than that of its last entry.
    let vote = marks::encode_vote(&vote(at.term, plan.replica, false));
    let changes = [
        Change::Mark(Mark::Vote, vote),
        Change::Mark(Mark::Purged, mark.clone()),
        Change::Mark(Mark::Committed, mark),
    ];
    engine.write(&changes).and_then(|()| engine.sync()).map_err(failed)?;
    Ok(voided)
}

/// Writes the backup's records to a new archive.
fn fill_archive(plan: &RestorePlan, archive: &dyn Archive, state: &State) -> Result<(), RestoreError> {
    let begins = *state.archive_tip();
    archive.start_at(begins.first, begins.first_hash).map_err(failed)?;
    let append = |records| archive.wait_for_room().and_then(|()| archive.append(records));
    reader::read(&plan.backup, |records| append(records).map_err(|error| error.to_string()))?;
    Ok(())
}

/// Cancels the open invoices, and returns their number.
pub(super) fn void_open(state: &mut State, archive: &dyn Archive) -> Result<u64, ArchiveUnreadable> {
    let before = open_count(state);
    state.void_open();
    while state.resting_count() > 0 {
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
