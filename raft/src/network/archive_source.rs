use super::guard::PeerAuthorizer;
use crate::archive::Archive;
use crate::blocking::{BlockingRunner, BlockingWork};
use crate::machine::ArchiveUnreadable;
use crate::types::ReplicaId;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use mux_proto::mux::raft::v1 as pb;
use mux_proto::mux::raft::v1::archive_transfer_server::ArchiveTransfer;
use std::sync::Arc;
use tonic::{Request, Response, Status};

/// Target size of the records in one message, in bytes.
const CHUNK_BYTES: usize = 1 << 20;

/// Serves this replica's archive records to other replicas.
#[derive(Clone, Debug)]
pub(crate) struct ArchiveTransferService {
    pub(crate) archive: Arc<dyn Archive>,
    pub(crate) guard: PeerAuthorizer,
    pub(crate) blocking: BlockingRunner,
}

/// An archive transfer in progress. Each chunk is read only when the receiver is ready for it.
struct OutgoingArchiveTransfer {
    source: ArchiveTransferService,
    receiver: ReplicaId,
    begins: bool,
    next: u64,
    until: u64,
}

impl OutgoingArchiveTransfer {
    async fn chunk(mut self) -> Result<Option<(pb::ArchiveChunk, Self)>, Status> {
        if self.next >= self.until {
            return Ok(None);
        }
        if !std::mem::take(&mut self.begins) {
            self.source.guard.wait_while_paused(self.receiver).await;
        }
        self.source.guard.check_link(self.receiver)?;
        let (archive, first, until) = (Arc::clone(&self.source.archive), self.next, self.until);
        let read = self.source.blocking.run(BlockingWork::Archive, move || {
            let records = archive.chunk(first, until, CHUNK_BYTES)?;
            let next = first.saturating_add(u64::try_from(records.len()).unwrap_or(u64::MAX));
            Ok((archive.hash_before(next)?, next, records))
        });
        let read = read.await.map_err(|error| Status::internal(error.to_string()))?;
        let (hash_after, next, records) = read.map_err(|error| absent(&error))?;
        self.next = next;
        let crc = records.iter().fold(0, |crc, record| crc32c::crc32c_append(crc, record));
        let records = records.into_iter().map(Into::into).collect();
        Ok(Some((pb::ArchiveChunk { first, records, crc, hash_after: hash_after.to_vec().into() }, self)))
    }
}

fn absent(error: &ArchiveUnreadable) -> Status {
    Status::out_of_range(format!("the requested records are not in this replica's archive: {}", error.0))
}

#[tonic::async_trait]
impl ArchiveTransfer for ArchiveTransferService {
    type FetchStream = BoxStream<'static, Result<pb::ArchiveChunk, Status>>;

    async fn fetch(
        &self,
        request: Request<pb::FetchArchiveRequest>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        let caller = self.guard.caller(&request);
        let message = request.into_inner();
        let receiver = self.guard.check(message.header.as_ref(), &caller)?;
        let (archive, from) = (Arc::clone(&self.archive), message.from);
        let known = self
            .blocking
            .run(BlockingWork::Archive, move || archive.hash_before(from))
            .await
            .map_err(|error| Status::internal(error.to_string()))?
            .map_err(|error| absent(&error))?;
        if message.hash_before.as_ref() != known {
            return Err(Status::data_loss(format!("the archives differ before record {from}")));
        }
        tracing::info!(receiver, from, until = message.until, "sending archive records");
        let until = message.until;
        let transfer =
            OutgoingArchiveTransfer { source: self.clone(), receiver, begins: true, next: from, until };
        Ok(Response::new(
            futures::stream::try_unfold(transfer, OutgoingArchiveTransfer::chunk).into_stream().boxed(),
        ))
    }
}
