//! `mux.v1.BooksService`: compares the cluster's records with the proxies' receipt journals and the paying nodes' records.
//!
//! * `check` reads the journals and then the payments, and passes both to a `comparison` in batches.
//! * `mismatch` compares one receipt with its invoice, and `coverage` records what one front node's journals contain.
//! * `outgoing` compares the ledger's outgoing payments with the paying nodes' records.

mod check;
mod comparison;
mod coverage;
mod mismatch;
mod outgoing;
#[cfg(test)]
mod tests;

use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use check::Check;
use mux_proto::mux::v1::books_service_server::BooksService;
use mux_proto::mux::v1::{BooksReport, CheckBooksRequest, CheckBooksResponse};
use mux_raft::machine::State;
use mux_raft::machine::cluster::clock::Calendar;
use mux_raft::types::LogTimeMs;
use muxd_common::task;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

const DEFAULT_PERIOD_MS: u64 = 86_400_000;

/// The interval between progress messages, which also keep a load balancer from closing the stream.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

type Item = Result<CheckBooksResponse, Status>;

/// The implementation of `mux.v1.BooksService`.
pub(crate) struct BooksApi(pub(crate) Arc<Context>);

#[tonic::async_trait]
impl BooksService for BooksApi {
    type CheckBooksStream = ReceiverStream<Item>;

    async fn check_books(&self, request: Request<CheckBooksRequest>) -> RpcResult<Self::CheckBooksStream> {
        let context = Arc::clone(&self.0);
        let turn = Arc::clone(&context.books_check).try_lock_owned().map_err(|_| {
            ApiError::TooMany(
                "this replica is already checking the books: wait, or use another replica".into(),
            )
        })?;
        context.consensus.read_barrier().await.map_err(ApiError::from)?;
        let (now_ms, calendar) = (context.read_cluster(State::time_ms), context.calendar());
        let period = period(request.into_inner(), calendar.date(now_ms))?;
        let (sender, receiver) = mpsc::channel(1);
        task::spawn(async move {
            let check = Check::new(&context, calendar.span(&period), now_ms, turn);
            let last = tokio::select! {
                report = Box::pin(check.run()) => report,
                () = report_progress(&check, &sender) => return,
                () = sender.closed() => return,
                () = context.stop.cancelled() => Err(ApiError::Unavailable("the replica is shutting down".into())),
            };
            let records_read = check.records_read();
            // A client that has stopped reading must not block the next check.
            drop(check);
            let last = last.map(|report| CheckBooksResponse {
                records_read,
                report: Some(dated(report, &period, &calendar)),
            });
            let _ = sender.send(last.map_err(Status::from)).await;
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

async fn report_progress(check: &Check<'_>, sender: &mpsc::Sender<Item>) {
    loop {
        sleep(PROGRESS_INTERVAL).await;
        let progress = CheckBooksResponse { records_read: check.records_read(), report: None };
        if sender.send(Ok(progress)).await.is_err() {
            return;
        }
    }
}

/// Replaces the log times of a report with dates.
fn dated(mut report: BooksReport, period: &Range<u64>, calendar: &Calendar) -> BooksReport {
    for difference in &mut report.differences {
        difference.decided_at_ms = calendar.date(difference.decided_at_ms);
    }
    for gap in &mut report.gaps {
        Range { start: gap.from_ms, end: gap.to_ms } = calendar.period(&(gap.from_ms..gap.to_ms));
    }
    BooksReport { from_ms: period.start, to_ms: period.end, ..report }
}

/// Applies the defaults, and ends the period at the present.
fn period(request: CheckBooksRequest, now_ms: LogTimeMs) -> Result<Range<LogTimeMs>, ApiError> {
    let end = if request.to_ms == 0 { u64::MAX } else { request.to_ms }.min(now_ms.saturating_add(1));
    let start = if request.from_ms == 0 { end.saturating_sub(DEFAULT_PERIOD_MS) } else { request.from_ms };
    if start >= end {
        return Err(ApiError::Invalid(
            "the period is empty: its start must be in the past, and before its end".into(),
        ));
    }
    Ok(start..end)
}
