//! Streams backups and reports the status of a restore.

use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::{Context, deadline, fresh_request};
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::last_backup::record_backup_saved;
use crate::handlers::shared::restore_gaps::gap_views;
use crate::handlers::shared::view::bytes;
use mux_proto::mux::v1 as proto;
use mux_raft::backup::{BackupFrames, BackupLabel};
use mux_raft::blocking::BlockingWork;
use mux_raft::machine::model::Htlc;
use mux_raft::machine::restore::RecoveryCommand;
use mux_raft::machine::restore::status::{BackupDifference, DifferenceKind, RestoreStatus};
use mux_raft::machine::{Command, State};
use muxd_common::task;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// Number of 1 MB chunks that are queued for a slow client. Reading pauses while the queue is full.
const QUEUE: usize = 4;

/// The metadata key with which a client of `SaveBackup` states that the backup counts only once it calls
/// `ConfirmBackup`.
pub const UNCONFIRMED_BACKUP: &str = "mux-backup-unconfirmed";

pub(super) type BackupStream = ReceiverStream<Result<proto::SaveBackupResponse, Status>>;

pub(super) async fn save_backup(
    context: &Arc<Context>,
    request: Request<proto::SaveBackupRequest>,
) -> RpcResult<BackupStream> {
    let is_unconfirmed = request.metadata().contains_key(UNCONFIRMED_BACKUP);
    let without_quorum = request.get_ref().without_quorum;
    // The read barrier ensures that the backup contains everything that was acknowledged before the call.
    match context.consensus.read_barrier().await {
        Ok(_) => {}
        Err(error) if without_quorum => {
            tracing::warn!(%error, "saving a backup without a quorum: it may lack writes that other replicas acknowledged");
        }
        Err(_) if context.consensus.lost_files().is_some() => require_latest_copy(context).await?,
        Err(error) => return Err(ApiError::from(error).into()),
    }
    // A replica can be empty, for example after it lost its disk. Restoring its backup would produce an empty cluster.
    if context.read_cluster(|state| state.applied().index) == 0 {
        return Err(Status::failed_precondition(
            "this replica has no data to back up yet: use a replica that has the cluster's data",
        ));
    }
    let (sender, receiver) = mpsc::channel(QUEUE);
    let context = Arc::clone(context);
    task::spawn(async move {
        let blocking = &context.wiring.blocking;
        let begun = Arc::clone(&context);
        let Ok(mut frames) = blocking.run(BlockingWork::Archive, move || begin(&begun)).await else { return };
        loop {
            let next = move || {
                let frame = frames.next();
                (frames, frame)
            };
            // If the read panics, the stream ends without its final chunk, which the client detects.
            let Ok((rest, frame)) = blocking.run(BlockingWork::Archive, next).await else { return };
            let Some(frame) = frame else {
                if !is_unconfirmed {
                    record_backup_saved(context.wiring.clock.wall_ms());
                }
                return;
            };
            frames = rest;
            let piece = match frame {
                Ok(data) => Ok(proto::SaveBackupResponse { data: data.into() }),
                Err(error) => Err(Status::aborted(format!("{error}; save the backup again"))),
            };
            let failed = piece.is_err();
            // Sending fails if the client has disconnected.
            if context.stop.is_cancelled() || sender.send(piece).await.is_err() || failed {
                return;
            }
        }
    });
    Ok(Response::new(ReceiverStream::new(receiver)))
}

/// Checks that no member has applied more than this replica, which has lost its files. A write is applied before it is
/// acknowledged, so the backup then contains every acknowledged write.
async fn require_latest_copy(context: &Context) -> Result<(), ApiError> {
    let own = context.read_cluster(|state| state.applied().index);
    let members = context.applied_indexes().await;
    let latest = members.iter().max_by_key(|(_, index)| **index).filter(|(_, index)| **index > Some(own));
    let why = match (latest, members.iter().find(|(_, index)| index.is_none())) {
        (Some((id, _)), _) => format!("replica {id} has later data: save the backup from that replica"),
        (None, Some((id, _))) => {
            format!(
                "replica {id} may have later data, but does not say: use that replica, or pass --without-quorum"
            )
        }
        (None, None) => return Ok(()),
    };
    Err(ApiError::Unavailable(format!("this replica has lost its files, and {why}")))
}

fn begin(context: &Context) -> BackupFrames {
    let config = &context.config;
    let label = BackupLabel::new(&config.cluster_name, config.network.name(), &context.keys.node_pubkey());
    let replica = context.consensus.status().borrow().id;
    let now_ms = context.wiring.clock.wall_ms();
    let frames = BackupFrames::of(context.consensus.state(), config.cluster_id, label, replica, now_ms);
    tracing::info!(index = frames.header().at.index, "saving a backup");
    if frames.needs_seal() { frames.sealed(&context.keys.journal().for_backups()) } else { frames }
}

pub(super) async fn accept_restoration(
    context: &Context,
    request: Request<proto::AcceptRestorationRequest>,
) -> RpcResult<proto::AcceptRestorationResponse> {
    let deadline = deadline(request.metadata());
    context.submit(Command::AcceptRestoration, fresh_request(), deadline).await?;
    let given_up: Vec<String> = context.read_cluster(|state| {
        let restored = state.restore.restored();
        restored.iter().flat_map(|restored| &restored.given_up).map(ToString::to_string).collect()
    });
    tracing::warn!(given_up = %muxd_common::logs::list(&given_up), "an operator accepted the restore, which ends the reconciliation with LND");
    Ok(Response::new(proto::AcceptRestorationResponse { given_up, gaps: Vec::new() }))
}

/// Returns the restore section of the cluster status, if the cluster was restored from a backup.
pub(super) fn restoration(state: &State) -> Option<proto::RestorationStatus> {
    let RestoreStatus { at, time_ms, asked, in_doubt, differences, given_up, .. } =
        state.restore.restored()?;
    Some(proto::RestorationStatus {
        backup_index: at.index,
        backup_log_time_ms: state.cluster.calendar().date(*time_ms),
        asked: *asked,
        in_doubt: in_doubt.iter().map(ToString::to_string).collect(),
        differences: differences
            .iter()
            .map(difference)
            .chain(state.sets().refused_on_chain_since_restoration().map(on_chain))
            .collect(),
        given_up: given_up.iter().map(ToString::to_string).collect(),
        gaps: gap_views(state),
        gaps_accepted: !state.restore.restore_gaps().is_empty() && state.restore.unaccepted_gaps().is_empty(),
    })
}

fn on_chain(htlc: &Htlc) -> proto::RestorationDifference {
    proto::RestorationDifference {
        htlc: htlc.key.to_string(),
        hash: bytes(&htlc.hash.0),
        what:
            "went on chain without a known settle decision: if the payer has the preimage, the funds are lost"
                .into(),
    }
}

fn difference(difference: &BackupDifference) -> proto::RestorationDifference {
    let what = match difference.kind {
        DifferenceKind::SettledSince => "settled after the backup; the decision is recorded again",
        DifferenceKind::FailedSince => "failed after the backup",
        DifferenceKind::LostSince => {
            "the cluster decided to settle, but LND failed the HTLC: the funds did not arrive"
        }
        DifferenceKind::SettledAgainstVerdict => "failed in the backup, but LND settled it",
    };
    proto::RestorationDifference {
        htlc: difference.key.to_string(),
        hash: bytes(&difference.hash.0),
        what: what.into(),
    }
}

pub(super) async fn accept_gaps(
    context: &Context,
    request: Request<proto::AcceptRestorationRequest>,
) -> RpcResult<proto::AcceptRestorationResponse> {
    let command = Command::Recovery(RecoveryCommand::AcceptGaps);
    context.submit(command, fresh_request(), deadline(request.metadata())).await?;
    let gaps = context.read_cluster(gap_views);
    tracing::warn!(
        gaps = gaps.len(),
        "an operator accepted the restore's gaps, so subscribers can resume across them"
    );
    Ok(Response::new(proto::AcceptRestorationResponse { given_up: Vec::new(), gaps }))
}

pub(super) async fn accept_lost_keys(
    context: &Context,
    request: Request<proto::AcceptRestorationRequest>,
) -> RpcResult<proto::AcceptRestorationResponse> {
    // Only the reconciliation shows which payments the restore lacks.
    super::sending::require_complete(context).await?;
    let command = Command::Recovery(RecoveryCommand::AcceptLostKeys);
    context.submit(command, fresh_request(), deadline(request.metadata())).await?;
    Ok(Response::new(Default::default()))
}
