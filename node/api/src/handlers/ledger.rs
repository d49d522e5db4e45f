//! `mux.v1.LedgerService`: the money that the cluster received and sent in a period.
//!
//! The rows follow the final events of invoices and outgoing payments, which only ever get appended.
//!
//! * `cursor` turns the period into ranges of both kinds of events, and `reader` merges them by time.
//! * `entry` derives the amounts, and `format` writes the rows and totals.
//! * `caveats` finds what a restore or an unfinished payment leaves out.

mod caveats;
mod cursor;
mod entry;
mod format;
mod reader;

use super::RpcResult;
use super::context::Context;
use super::error::ApiError;
use caveats::Caveats;
use cursor::Cursor;
use entry::Entry;
use mux_proto::mux::v1::ledger_service_server::LedgerService;
use mux_proto::mux::v1::{Consistency, ExportLedgerRequest, ExportLedgerResponse, LedgerFormat};
use mux_raft::types::Scope;
use std::sync::Arc;
use tonic::{Request, Response};

/// The implementation of `mux.v1.LedgerService`.
#[derive(Clone)]
pub(crate) struct LedgerApi(pub(crate) Arc<Context>);

#[tonic::async_trait]
impl LedgerService for LedgerApi {
    async fn export_ledger(&self, request: Request<ExportLedgerRequest>) -> RpcResult<ExportLedgerResponse> {
        Ok(Response::new(export(&self.0, request.into_inner()).await?))
    }
}

async fn export(
    context: &Arc<Context>,
    request: ExportLedgerRequest,
) -> Result<ExportLedgerResponse, ApiError> {
    let period = request.from_ms..if request.to_ms == 0 { u64::MAX } else { request.to_ms };
    if period.is_empty() {
        return Err(ApiError::Invalid("the period is empty: its end must be after its start".into()));
    }
    let file_format = LedgerFormat::try_from(request.format)
        .map_err(|_| ApiError::Invalid(format!("unknown ledger format {}", request.format)))?;
    context.barrier(Consistency::Linearizable.into()).await?;
    let scope = match request.application.as_str() {
        "" => context.scope(),
        name => Scope::Application(context.application_named(name)?),
    };
    let resumed = match request.cursor.as_str() {
        "" => None,
        text => Some(context.read_cluster(|state| Cursor::resume(text, state))?),
    };
    let own = Arc::clone(context);
    let work = context.console_work(move |cell, _| {
        let cell = cell.unscoped();
        let (cursor, caveats) = match resumed {
            Some(cursor) => (cursor, Caveats::default()),
            None => {
                let closed_until_ms = own.clocks.get().map_or(u64::MAX, |clocks| clocks.closed_until_ms());
                let cursor = Cursor::start(cell, &period, closed_until_ms)?;
                (cursor, Caveats::of(&own, scope, &period))
            }
        };
        let gaps = caveats.gaps.into_iter().map(Entry::gap).collect();
        let page = reader::read_page(cell, &own.addresses.current(), scope, cursor, gaps)?;
        let written = format::write(&own, &page.entries, file_format, resumed.is_none());
        Ok(written.map(|written| ExportLedgerResponse {
            next_cursor: page.next.map(|next| next.to_string()).unwrap_or_default(),
            notes: caveats
                .notes
                .into_iter()
                .chain(page.entries.iter().filter_map(Entry::partial_note))
                .collect(),
            closed: cursor.is_closed,
            reached_ms: page.reached_ms,
            ..written
        }))
    });
    work.await?.map_err(|error| ApiError::Internal(error.to_string()))
}
