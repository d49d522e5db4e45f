//! Serves `JournalService`.

use crate::access::MacaroonCache;
use crate::journal::segment::RECORD_BYTES_MAX;
use crate::journal::{Journal, reader};
use crate::slot::InterceptorSlotHandle;
use axum::Router;
use mux_proto::mux::proxy::v1::journal_service_server::{JournalService, JournalServiceServer, SERVICE_NAME};
use mux_proto::mux::proxy::v1::{
    JournalStatus, ReadJournalRequest, ReadJournalResponse, UpdateJournalRequest,
};
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

const CURSOR_BYTES_MAX: usize = 64;

/// The maximum number of concurrent `ReadJournal` calls. Each has a segment in memory.
const READERS_MAX: usize = 4;

/// Returns the routes for one listener. Without a journal, they return UNIMPLEMENTED.
pub(crate) fn routes(journal: Option<Arc<Journal>>, slot: InterceptorSlotHandle) -> Router {
    let readers = Arc::new(Semaphore::new(READERS_MAX));
    let api = JournalApi { journal, slot, macaroons: MacaroonCache::default(), readers };
    Router::new().route_service(&format!("/{SERVICE_NAME}/{{*method}}"), JournalServiceServer::new(api))
}

struct JournalApi {
    journal: Option<Arc<Journal>>,
    slot: InterceptorSlotHandle,
    macaroons: MacaroonCache,
    readers: Arc<Semaphore>,
}

impl JournalApi {
    async fn authorize(&self, metadata: MetadataMap) -> Result<Arc<Journal>, Status> {
        let journal = self.journal.clone();
        let journal = journal
            .ok_or_else(|| Status::unimplemented("this listener of the proxy has no receipt journal"))?;
        self.macaroons.check(&self.slot.lnd()?, &metadata.into_headers()).await?;
        Ok(journal)
    }
}

#[tonic::async_trait]
impl JournalService for JournalApi {
    type ReadJournalStream = ReceiverStream<Result<ReadJournalResponse, Status>>;

    async fn update_journal(
        &self,
        request: Request<UpdateJournalRequest>,
    ) -> Result<Response<JournalStatus>, Status> {
        let (metadata, _, request) = request.into_parts();
        let journal = self.authorize(metadata).await?;
        if request.records.iter().any(|record| record.ciphertext.len() > RECORD_BYTES_MAX) {
            return Err(Status::invalid_argument("a record is larger than 1 MiB"));
        }
        if request.cursor.len() > CURSOR_BYTES_MAX {
            return Err(Status::invalid_argument("the cursor is longer than 64 bytes"));
        }
        if request.close_gaps.is_some_and(|close| close.time_ms == 0) {
            return Err(Status::invalid_argument("close_gaps.time_ms must not be 0"));
        }
        journal.update(request).await.map(Response::new)
    }

    async fn read_journal(
        &self,
        request: Request<ReadJournalRequest>,
    ) -> Result<Response<Self::ReadJournalStream>, Status> {
        let (metadata, _, ReadJournalRequest { since_ms }) = request.into_parts();
        let journal = self.authorize(metadata).await?;
        let permit = Arc::clone(&self.readers).acquire_owned().await;
        let (to, messages) = mpsc::channel(1);
        tokio::spawn(async move {
            let status = reader::send_records(&journal, since_ms, &to).await;
            drop(permit);
            let _ = to
                .send(status.map(|status| ReadJournalResponse { records: Vec::new(), status: Some(status) }))
                .await;
        });
        Ok(Response::new(ReceiverStream::new(messages)))
    }
}
