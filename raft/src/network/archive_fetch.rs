use super::MESSAGE_BYTES_MAX;
use super::net::TrafficClass;
use super::peers::PeerConnections;
use crate::archive::Archive;
use crate::blocking::BlockingWork;
use crate::consensus::StateCell;
use crate::fault;
use crate::machine::model::archive::{ArchiveTip, NewRecord, roll};
use crate::machine::{ArchiveRecord, ArchiveUnreadable};
use crate::types::{LogIndex, ReplicaId};
use mux_proto::mux::raft::v1 as pb;
use mux_proto::mux::raft::v1::archive_transfer_client::ArchiveTransferClient;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;
use tonic::{Status, Streaming};

/// Maximum time to wait for the next chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

/// Fetches the missing archive records before a snapshot is installed.
///
/// Fetched records are kept even if the installation fails. That is safe, because readers only see the records that
/// their state references. An interrupted transfer (e.g. after the sender's snapshot deadline) resumes where it
/// stopped.
#[derive(Clone, Debug)]
pub(crate) struct ArchiveFetcher {
    cell: Arc<StateCell>,
    peers: PeerConnections,
    /// Number of records fetched from other replicas since startup.
    fetched: Arc<AtomicU64>,
    /// Allows one fetch at a time. The sender may retry before this replica notices that the previous attempt was
    /// cancelled.
    one: Arc<Mutex<()>>,
}

/// The end of the archive: the number of the next record and the rolling hash before it.
#[derive(Clone, Copy, Debug)]
struct ArchivePosition {
    number: u64,
    hash: [u8; 32],
}

impl ArchiveFetcher {
    pub(crate) fn new(cell: Arc<StateCell>, peers: PeerConnections, fetched: Arc<AtomicU64>) -> Self {
        Self { cell, peers, fetched, one: Arc::default() }
    }

    /// Fetches the missing archive records for a snapshot at `index`, from the first replica in `sources` that has
    /// them.
    pub(super) async fn complete(
        &self,
        index: LogIndex,
        tip: ArchiveTip,
        sources: impl IntoIterator<Item = (ReplicaId, String)>,
    ) -> Result<(), Status> {
        let _one = self.one.lock().await;
        // An outdated snapshot is not installed, so it needs no records.
        let late = self.cell.read(|state| state.applied().index) >= index;
        if late || self.blocking(move |archive| archive.check(&tip)).await.is_ok() {
            return Ok(());
        }
        let mut failures = Vec::new();
        for (source, address) in sources.into_iter().filter(|(id, _)| *id != self.peers.id()) {
            match self.fetch_from(source, &address, tip).await {
                Ok(()) => {
                    let checked = self.blocking(move |archive| archive.check(&tip)).await;
                    return checked.map_err(|error| {
                        let reason = error.message();
                        Status::data_loss(format!(
                            "the local archive does not match the snapshot ({reason}): this replica must join again \
                             under a new id with an empty data directory"
                        ))
                    });
                }
                Err(status) => {
                    let reason = status.message();
                    tracing::warn!(source, reason, "failed to fetch archive records");
                    failures.push(format!("replica {source}: {reason}"));
                }
            }
        }
        Err(Status::unavailable(format!(
            "could not fetch the archive records for the snapshot: {}",
            failures.join("; ")
        )))
    }

    async fn fetch_from(&self, source: ReplicaId, address: &str, tip: ArchiveTip) -> Result<(), Status> {
        let (number, hash) = self.blocking(move |archive| archive.end()).await?;
        let mut position = ArchivePosition { number, hash };
        let skips = number < tip.first;
        if skips {
            position = ArchivePosition { number: tip.first, hash: tip.first_hash };
        }
        if position.number >= tip.next {
            return self.blocking(move |archive| archive.start_at(position.number, position.hash)).await;
        }
        let mut chunks = self.open(source, address, position, tip.next).await?;
        tracing::info!(source, from = position.number, until = tip.next, "fetching archive records");
        while position.number < tip.next {
            let chunk = in_time(chunks.message()).await?;
            let chunk =
                chunk.ok_or_else(|| Status::aborted("the archive stream ended before its last record"))?;
            self.peers.check_link(source)?;
            let fetched = Arc::clone(&self.fetched);
            position = self
                .blocking(move |archive| {
                    let (records, next) = check(chunk, position)?;
                    if skips {
                        archive.start_at(position.number, position.hash)?;
                    }
                    let count = u64::try_from(records.len()).unwrap_or(u64::MAX);
                    archive.wait_for_room()?;
                    archive.append(records)?;
                    fetched.fetch_add(count, Ordering::AcqRel);
                    fault::point("fetch.appended");
                    metrics::counter!("mux_archive_fetched_records_total").increment(count);
                    Ok(next)
                })
                .await?;
        }
        Ok(())
    }

    async fn open(
        &self,
        source: ReplicaId,
        address: &str,
        position: ArchivePosition,
        until: u64,
    ) -> Result<Streaming<pb::ArchiveChunk>, Status> {
        self.peers.check_link(source)?;
        let channel = self.peers.channel(source, address, TrafficClass::Snapshot)?;
        let mut client = ArchiveTransferClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let request = pb::FetchArchiveRequest {
            header: Some(self.peers.header(source)),
            from: position.number,
            until,
            hash_before: position.hash.to_vec().into(),
        };
        Ok(in_time(client.fetch(request)).await?.into_inner())
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Archive) -> Result<T, ArchiveUnreadable> + Send + 'static,
    ) -> Result<T, Status> {
        let archive = Arc::clone(self.cell.archive());
        let blocking = self.peers.blocking();
        blocking
            .run(BlockingWork::Archive, move || work(archive.as_ref()))
            .await
            .map_err(|error| Status::internal(error.to_string()))?
            .map_err(|error| Status::data_loss(error.0))
    }
}

async fn in_time<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let late = |_| Status::deadline_exceeded("timed out waiting for the next archive records");
    tokio::time::timeout(CHUNK_TIMEOUT, call).await.map_err(late)?
}

/// Verifies that a chunk is intact and starts where the local archive ends, and returns its records.
fn check(
    chunk: pb::ArchiveChunk,
    from: ArchivePosition,
) -> Result<(Vec<NewRecord>, ArchivePosition), ArchiveUnreadable> {
    let wrong = |reason: &str| {
        ArchiveUnreadable(format!("invalid archive chunk starting at record {}: {reason}", chunk.first))
    };
    let crc = chunk.records.iter().fold(0, |crc, record| crc32c::crc32c_append(crc, record));
    if crc != chunk.crc {
        return Err(wrong("checksum mismatch"));
    }
    if chunk.first != from.number || chunk.records.is_empty() {
        return Err(wrong("it does not contain the requested records"));
    }
    let mut position = from;
    let mut records = Vec::with_capacity(chunk.records.len());
    for bytes in &chunk.records {
        let (record, _) = ArchiveRecord::decode(bytes).map_err(|error| wrong(&error.to_string()))?;
        let hash_after = roll(&position.hash, bytes);
        records.push(NewRecord { number: position.number, bytes: bytes.to_vec(), hash_after, record });
        position = ArchivePosition { number: position.number.saturating_add(1), hash: hash_after };
    }
    if chunk.hash_after.as_ref() != position.hash {
        return Err(wrong("the rolling hash differs from the sender's"));
    }
    Ok((records, position))
}
