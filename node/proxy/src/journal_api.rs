//! Serves `JournalService` and `RecoveryService`.

use crate::access::MacaroonCache;
use crate::fence::Caller;
use crate::journal::segment::RECORD_BYTES_MAX;
use crate::journal::{Journal, Journals, reader};
use crate::slot::InterceptorSlotHandle;
use axum::Router;
use mux_proto::mux::proxy::v1::fence_status::Verdict;
use mux_proto::mux::proxy::v1::journal_service_server::{self, JournalService, JournalServiceServer};
use mux_proto::mux::proxy::v1::recovery_service_server::{self, RecoveryService, RecoveryServiceServer};
use mux_proto::mux::proxy::v1::{
    AppendLogRequest, AwaitLogRequest, AwaitLogResponse, CheckFenceRequest, CloseGaps, FenceStatus,
    JournalStatus, ReadJournalRequest, ReadJournalResponse, SealedRecord, UpdateJournalRequest,
};
use muxd_common::task;
use muxd_front_node::Generation;
use std::sync::Arc;
use subtle::ConstantTimeEq as _;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

const CURSOR_BYTES_MAX: usize = 64;

/// The maximum number of concurrent readers. Each has a segment in memory.
const READERS_MAX: usize = 4;

type RecordStream = ReceiverStream<Result<ReadJournalResponse, Status>>;

/// Returns the routes for one listener. Without journals, the calls that need them return UNIMPLEMENTED.
pub(crate) fn routes(journals: Option<Journals>, slot: InterceptorSlotHandle, has_fence: bool) -> Router {
    let readers = Arc::new(Semaphore::new(READERS_MAX));
    let api =
        Arc::new(JournalApi { journals, slot, has_fence, macaroons: MacaroonCache::default(), readers });
    let path = |service| format!("/{service}/{{*method}}");
    Router::new()
        .route_service(
            &path(journal_service_server::SERVICE_NAME),
            JournalServiceServer::from_arc(Arc::clone(&api)),
        )
        .route_service(&path(recovery_service_server::SERVICE_NAME), RecoveryServiceServer::from_arc(api))
}

struct JournalApi {
    journals: Option<Journals>,
    slot: InterceptorSlotHandle,
    has_fence: bool,
    macaroons: MacaroonCache,
    readers: Arc<Semaphore>,
}

impl JournalApi {
    fn journals(&self) -> Result<&Journals, Status> {
        self.journals
            .as_ref()
            .ok_or_else(|| Status::unimplemented("this listener of the proxy has no receipt journal"))
    }

    async fn authorize<T>(&self, request: Request<T>) -> Result<(Caller, T), Status> {
        let (metadata, _, message) = request.into_parts();
        let headers = metadata.into_headers();
        self.macaroons.check(&self.slot.lnd()?, &headers).await?;
        Ok((Generation::of_caller(&headers), message))
    }

    async fn read(
        &self,
        journal: &Arc<Journal>,
        request: Request<ReadJournalRequest>,
    ) -> Result<RecordStream, Status> {
        let (journal, since_ms) = (Arc::clone(journal), request.get_ref().since_ms);
        // A standby LND checks no macaroon, but its proxy may have the only head. Only the cluster knows its seed's fingerprint,
        // and the records are sealed.
        let (caller, cursor) = (
            Generation::of_caller(request.metadata().as_ref()),
            self.journals()?.log.journal.status().cursor,
        );
        let is_writer =
            caller.zip(cursor.last_chunk::<8>()).is_some_and(|(caller, seed)| caller.seed.ct_eq(seed).into());
        if !is_writer || self.slot.lnd().is_ok() {
            self.authorize(request).await?;
        } else {
            self.slot.fence.admit(caller)?;
        }
        let permit = Arc::clone(&self.readers).acquire_owned().await;
        let (to, messages) = mpsc::channel(1);
        task::spawn(async move {
            let status = reader::send_records(&journal, since_ms, &to).await;
            drop(permit);
            let _ = to
                .send(status.map(|status| ReadJournalResponse { records: Vec::new(), status: Some(status) }))
                .await;
        });
        Ok(ReceiverStream::new(messages))
    }
}

fn check_limits(
    records: &[SealedRecord],
    cursor: &[u8],
    close_gaps: Option<CloseGaps>,
) -> Result<(), Status> {
    if records.iter().any(|record| record.ciphertext.len() > RECORD_BYTES_MAX) {
        return Err(Status::invalid_argument("a record is larger than 1 MiB"));
    }
    if cursor.len() > CURSOR_BYTES_MAX {
        return Err(Status::invalid_argument("the cursor is longer than 64 bytes"));
    }
    if close_gaps.is_some_and(|close| close.time_ms == 0) {
        return Err(Status::invalid_argument("close_gaps.time_ms must not be 0"));
    }
    Ok(())
}

#[tonic::async_trait]
impl JournalService for JournalApi {
    type ReadJournalStream = RecordStream;

    async fn update_journal(
        &self,
        request: Request<UpdateJournalRequest>,
    ) -> Result<Response<JournalStatus>, Status> {
        let (journals, (caller, request)) = (self.journals()?, self.authorize(request).await?);
        check_limits(&request.records, &request.cursor, request.close_gaps)?;
        if request != UpdateJournalRequest::default() {
            self.slot.fence.admit(caller)?;
        }
        journals.receipts.update(request).await.map(Response::new)
    }

    async fn read_journal(
        &self,
        request: Request<ReadJournalRequest>,
    ) -> Result<Response<RecordStream>, Status> {
        self.read(&self.journals()?.receipts, request).await.map(Response::new)
    }
}

#[tonic::async_trait]
impl RecoveryService for JournalApi {
    type ReadLogStream = RecordStream;

    async fn check_fence(
        &self,
        request: Request<CheckFenceRequest>,
    ) -> Result<Response<FenceStatus>, Status> {
        if !self.has_fence {
            return Err(Status::unimplemented("this listener of the proxy has no fence: use cluster.listen"));
        }
        let (caller, request) = self.authorize(request).await?;
        let generation =
            caller.ok_or_else(|| Status::invalid_argument("the header mux-generation is missing"))?;
        let status = self.slot.fence.check(generation, &request).await;
        let log = self.journals.as_ref().map(|journals| journals.log.journal.status());
        let is_asked = request.list_unresolved || !request.withdrawn_hashes.is_empty();
        let unresolved_hashes = if is_asked && status.verdict() == Verdict::Current {
            self.slot.withdraw_from_fenced(request.withdrawn_hashes.into_iter().collect()).await?
        } else {
            Vec::new()
        };
        let status = FenceStatus { keeps_decisions: log.is_some(), log, unresolved_hashes, ..status };
        Ok(Response::new(self.slot.health.add_to(status)))
    }

    async fn append_log(
        &self,
        request: Request<AppendLogRequest>,
    ) -> Result<Response<JournalStatus>, Status> {
        let (journals, (caller, request)) = (self.journals()?, self.authorize(request).await?);
        check_limits(request.entries.as_slice(), &request.cursor, request.close_gaps)?;
        self.slot.fence.admit(caller)?;
        journals.log.append(caller, request, journals.receipts.backup_time_ms()).await.map(Response::new)
    }

    async fn await_log(
        &self,
        request: Request<AwaitLogRequest>,
    ) -> Result<Response<AwaitLogResponse>, Status> {
        let (journals, (caller, request)) = (self.journals()?, self.authorize(request).await?);
        self.slot.fence.admit(caller)?;
        let is_stored = if request.keeps_waiting {
            journals.log.has_entry(caller, request.index).await
        } else {
            journals.log.await_entry(caller, Some(request.index)).await?
        };
        Ok(Response::new(AwaitLogResponse { is_stored }))
    }

    async fn read_log(&self, request: Request<ReadJournalRequest>) -> Result<Response<RecordStream>, Status> {
        self.read(&self.journals()?.log.journal, request).await.map(Response::new)
    }
}
