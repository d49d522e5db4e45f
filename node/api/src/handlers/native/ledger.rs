//! `mux.v1.LedgerService` and `mux.v1.StatementService`: the money that the cluster received and sent in a period.
//!
//! * `booked` exports the rows of the state machine's ledger, and `statement` reads its totals.
//! * Until that ledger is complete, `unbooked` derives the same rows from the events that `cursor` selects.
//! * `entry` adds the details, and `format` writes the rows and totals.
//! * `caveats` finds what a restore or an unfinished payment leaves out.

mod booked;
mod caveats;
mod cursor;
mod entry;
mod format;
mod statement;
mod unbooked;

use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use booked::RowCursor;
use caveats::Caveats;
use cursor::Cursor;
use entry::Page;
use mux_proto::mux::v1::ledger_service_server::LedgerService;
use mux_proto::mux::v1::statement_service_server::StatementService;
use mux_proto::mux::v1::{
    Consistency, ExportLedgerRequest, ExportLedgerResponse, GetStatementRequest, LedgerFormat, Statement,
};
use mux_raft::archive::LedgerView;
use mux_raft::consensus::StateCell;
use mux_raft::machine::ArchiveUnreadable;
use mux_raft::types::Scope;
use std::ops::Range;
use std::sync::Arc;
use tonic::{Request, Response};

const OUTDATED_CURSOR: &str =
    "the cursor is from before a restore or from another cluster: start the export again";

/// The implementation of `mux.v1.LedgerService` and `mux.v1.StatementService`.
#[derive(Clone)]
pub(crate) struct LedgerApi(pub(crate) Arc<Context>);

#[tonic::async_trait]
impl LedgerService for LedgerApi {
    async fn export_ledger(&self, request: Request<ExportLedgerRequest>) -> RpcResult<ExportLedgerResponse> {
        Ok(Response::new(export(&self.0, request.into_inner()).await?))
    }
}

#[tonic::async_trait]
impl StatementService for LedgerApi {
    async fn get_statement(&self, request: Request<GetStatementRequest>) -> RpcResult<Statement> {
        Ok(Response::new(statement::get(&self.0, request.into_inner()).await?))
    }
}

async fn export(
    context: &Arc<Context>,
    request: ExportLedgerRequest,
) -> Result<ExportLedgerResponse, ApiError> {
    let period = period_of(request.from_ms, request.to_ms)?;
    let file_format = LedgerFormat::try_from(request.format)
        .map_err(|_| ApiError::Invalid(format!("unknown ledger format {}", request.format)))?;
    context.barrier(Consistency::Linearizable.into()).await?;
    let (scope, own) = (scope_of(context, &request.application)?, Arc::clone(context));
    let cursor = request.cursor;
    let work = context.console_work(move |cell, _| {
        Ok(read_page(&own, cell.unscoped(), scope, &period, &cursor).and_then(|page| {
            format::write(&own, page, file_format, cursor.is_empty())
                .map_err(|error| ApiError::Internal(error.to_string()))
        }))
    });
    work.await?
}

/// Reads the page that follows a cursor. An export stays with the source of its first page.
fn read_page(
    context: &Context,
    cell: &StateCell,
    scope: Scope,
    period: &Range<u64>,
    cursor: &str,
) -> Result<Page, ApiError> {
    let unreadable = |error: ArchiveUnreadable| ApiError::Internal(error.to_string());
    let (ledger, generation) = (cell.scoped(scope).ledger(), cell.read(|state| state.restore.generation()));
    let (addresses, mut page) = (context.addresses.current(), Page::default());
    if cursor.is_empty() {
        let Caveats { gaps, notes } = Caveats::of(context, scope, period);
        gaps.into_iter().for_each(|gap| page.add_gap(gap));
        page.notes = notes;
    }
    let read = match (cursor.strip_prefix(booked::PREFIX), &ledger) {
        (Some(_), None) => return Err(unbooked_error()),
        (Some(text), Some(ledger)) => {
            let resumed = RowCursor::resume(text, ledger, period, generation)?;
            booked::read_page(cell, &addresses, ledger, period, resumed, &mut page)
        }
        (None, Some(ledger)) if cursor.is_empty() => {
            RowCursor::start(ledger, period, generation, is_closed(context, ledger, period))
                .and_then(|first| booked::read_page(cell, &addresses, ledger, period, first, &mut page))
        }
        (None, _) if cursor.is_empty() => Cursor::start(cell, period, closed_until_ms(context))
            .and_then(|first| unbooked::read_page(cell, &addresses, scope, first, &mut page)),
        (None, _) => {
            let resumed = cell.read(|state| Cursor::resume(cursor, state))?;
            unbooked::read_page(cell, &addresses, scope, resumed, &mut page)
        }
    };
    read.map(|()| page).map_err(unreadable)
}

fn period_of(from_ms: u64, to_ms: u64) -> Result<Range<u64>, ApiError> {
    let period = from_ms..if to_ms == 0 { u64::MAX } else { to_ms };
    if period.is_empty() {
        return Err(ApiError::Invalid("the period is empty: its end must be after its start".into()));
    }
    Ok(period)
}

fn scope_of(context: &Context, application: &str) -> Result<Scope, ApiError> {
    Ok(match application {
        "" => context.scope(),
        name => Scope::Application(context.application_named(name)?),
    })
}

/// Returns the date before which no correction of the time can put a row.
fn closed_until_ms(context: &Context) -> u64 {
    context.clocks.get().map_or(u64::MAX, |clocks| clocks.closed_until_ms())
}

fn is_closed(context: &Context, ledger: &LedgerView<'_>, period: &Range<u64>) -> bool {
    period.end <= ledger.date_ms.min(closed_until_ms(context))
}

/// Explains why the state machine's ledger cannot be read.
fn unbooked_error() -> ApiError {
    let why = "the cluster is still adding the payments from before an upgrade or a restore to the ledger: try again \
               shortly";
    ApiError::Unavailable(why.into())
}
