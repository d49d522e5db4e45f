//! Writes a base into a proxy's copy of the Raft log, so that a restore needs no backup.

use super::fence::FenceView;
use super::log_copy::{log_position, owns_link};
use super::{JournalError, ReceiptSource};
use crate::link::LinksConfig;
use mux_proto::mux::proxy::v1::AppendLogRequest;
use mux_proto::mux::proxy::v1::journal_gap::Kind;
use mux_raft::backup::{BackupFrames, BasePiece};
use mux_raft::machine::State;
use muxd_front_node::LndClient;
use muxd_lightning::keys::JournalKey;
use parking_lot::RwLock;
use std::time::Duration;
use tokio::time::sleep;

const POLL: Duration = Duration::from_millis(200);

/// The pause after a write, so that a sick disk is not kept busy.
const PAUSE: Duration = Duration::from_secs(5);

/// The pause after a base was too large, or the disk too slow. The proxy meanwhile asks for a backup.
const FAILED_PAUSE: Duration = Duration::from_mins(10);

/// A slow disk still stores each attempt, so endless ones would displace the previous base.
const ATTEMPTS_PER_PIECE: u32 = 3;

/// The proxy asks for a new base at half of its limit. One that takes at most a quarter never displaces its predecessor early.
const BASES_PER_LIMIT: u64 = 4;

/// Never returns.
pub(in crate::link) async fn keep_base(
    source: &ReceiptSource,
    client: &LndClient,
    fence: &RwLock<FenceView>,
    config: &LinksConfig,
) {
    loop {
        source.until_compared().await;
        let is_needed = matches!(&*fence.read(), FenceView::Present(status) if status.log.as_ref().is_some_and(|log| log.needs_base));
        let pause = match source.key.as_ref().filter(|_| is_needed && owns_link(source)) {
            Some(key) => Box::pin(write(source, client, key, config)).await.unwrap_or_else(|error| {
                tracing::debug!(%error, "cannot write a base to a proxy; retrying");
                PAUSE
            }),
            None => POLL,
        };
        sleep(pause).await;
    }
}

/// Returns the time until the next attempt.
async fn write(
    source: &ReceiptSource,
    client: &LndClient,
    key: &JournalKey,
    config: &LinksConfig,
) -> Result<Duration, JournalError> {
    let (consensus, copy) = (&source.consensus, client.append_log(AppendLogRequest::default()).await?);
    // A generation's first entries withdraw the copy's base.
    let writer = log_position(&copy, key).map(|(generation, _)| generation);
    if !copy.needs_base || writer != Some(consensus.state().read(|state| state.restore.generation())) {
        return Ok(POLL);
    }
    consensus.read_barrier().await?;
    let ((cluster_id, label), me) = (config.identity.clone(), consensus.status().borrow().id);
    let (frames, fits) = source
        .look_up(move |cell| {
            let frames = BackupFrames::of(cell, cluster_id, label, me, cell.read(State::date_ms));
            let fits = |room: u64, frame: Result<Vec<u8>, _>| room.checked_sub(frame.ok()?.len() as u64);
            Ok((
                frames.clone(),
                frames.into_iter().try_fold(copy.limit_bytes / BASES_PER_LIMIT, fits).is_some(),
            ))
        })
        .await?;
    if !fits {
        return Ok(FAILED_PAUSE);
    }
    let time_ms = frames.header().log_time_ms;
    let mut pieces = BasePiece::split(frames.sealed(&key.for_backups()));
    loop {
        let (piece, rest) = source.look_up(move |_| Ok((pieces.next().transpose()?, pieces))).await?;
        let Some(piece) = piece else { break };
        pieces = rest;
        let entries = Some(key.seal_base(&source.node, time_ms, piece.encode(), &mut rand::rng()));
        let request = AppendLogRequest { entries, ..Default::default() };
        if !owns_link(source) {
            return Ok(PAUSE);
        }
        if !append(client, request).await? {
            return Ok(FAILED_PAUSE);
        }
    }
    client.append_log(AppendLogRequest { base_time_ms: Some(time_ms), ..Default::default() }).await?;
    Ok(PAUSE)
}

/// Returns whether the proxy has stored a piece. A restore skips duplicates.
async fn append(client: &LndClient, request: AppendLogRequest) -> Result<bool, JournalError> {
    for _ in 0..ATTEMPTS_PER_PIECE {
        let gaps = client.append_log(request.clone()).await?.gaps;
        if !gaps.iter().any(|gap| gap.kind() == Kind::WriteFailed && gap.covered_after_ms == 0) {
            return Ok(true);
        }
        sleep(PAUSE).await;
    }
    Ok(false)
}
