//! One invoice's history. Events have no index by invoice, so this searches those between its creation and its end.

use super::event_search::{BATCH, BATCHES_PER_CALL, sequence_before};
use crate::handlers::native::refusals;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::identifiers::payment_hash;
use crate::handlers::shared::view;
use mux_proto::mux::v1::{GetInvoiceTimelineRequest, GetInvoiceTimelineResponse, TimelineEntry};
use mux_raft::archive::ScopedCell;
use mux_raft::machine::model::{Event, EventKind, FinalState, Invoice};
use mux_raft::machine::{ArchiveUnreadable, State};
use mux_raft::types::PaymentHash;
use muxd_replica::link::explain_failure;

/// The number of events after which a call returns, because junk parts can give an invoice any number of them.
const EVENTS_PER_CALL: usize = 200;

pub(super) async fn get_timeline(
    context: &Context,
    request: GetInvoiceTimelineRequest,
) -> Result<GetInvoiceTimelineResponse, ApiError> {
    let (hash, after) = (payment_hash(&request.hash)?, request.after_sequence);
    let (found, refusals) = tokio::join!(
        context.console_work(move |cell, _| search(cell, &hash, after)),
        refusals::of_invoice(context, hash)
    );
    let ((events, next_sequence, complete), refusals) = (found?, refusals?);
    let events = context.read_cluster(|state| events.iter().map(|event| entry(state, event)).collect());
    Ok(GetInvoiceTimelineResponse { events, next_sequence, complete, refusals })
}

/// Returns the invoice's events after a sequence number, the last one searched, and whether that ends the search.
fn search(
    cell: ScopedCell<'_>,
    hash: &PaymentHash,
    mut after: u64,
) -> Result<(Vec<Event>, u64, bool), ArchiveUnreadable> {
    // Read before the invoice, so that the invoice reflects all events up to here.
    let last = cell.unscoped().read(|state| state.receiving.event_sequence());
    let Some(Invoice { created_at_ms, finalized_at_ms, attempt, .. }) =
        cell.find_invoice(hash)?.map(|found| found.invoice)
    else {
        return Ok((Vec::new(), after, true));
    };
    if after == 0 {
        after = sequence_before(cell, created_at_ms)?;
    }
    let end_ms = if finalized_at_ms == 0 { u64::MAX } else { finalized_at_ms };
    let mut found = Vec::new();
    for _ in 0..BATCHES_PER_CALL {
        let batch = cell.list_events(after, BATCH)?;
        let Some((sequence, time_ms)) = batch.last().map(|event| (event.sequence, event.time_ms)) else {
            return Ok((found, after, true));
        };
        found.extend(batch.into_iter().filter(|event| event.hash == *hash));
        after = sequence;
        if after >= last || time_ms > end_ms {
            return Ok((found, after, true));
        }
        if attempt == 0 && time_ms > created_at_ms {
            // An invoice without a payment attempt has no event between its creation and its end.
            after = after.max(sequence_before(cell, end_ms)?.min(last));
        }
        if found.len() >= EVENTS_PER_CALL {
            break;
        }
    }
    Ok((found, after, false))
}

fn entry(state: &State, event: &Event) -> TimelineEntry {
    let (key, detail) = match event.kind {
        EventKind::HtlcJoined { key, .. } => (Some(key), ""),
        EventKind::HtlcFinal { key, state: FinalState::Open } => (Some(key), "The part was failed back."),
        EventKind::HtlcFinal { key, state: FinalState::Settled } => {
            (Some(key), "LND confirmed the settlement.")
        }
        EventKind::HtlcFinal { key, state: FinalState::Failed } => {
            (Some(key), "LND reported the part as failed.")
        }
        EventKind::HtlcFinal { key, state: FinalState::Unconfirmed } => {
            (Some(key), "LND has no record of it.")
        }
        EventKind::HtlcFinal { key, state: FinalState::OperatorSettled } => {
            (Some(key), "An operator declared it settled.")
        }
        EventKind::HtlcFinal { key, state: FinalState::OperatorLost } => {
            (Some(key), "An operator declared it lost.")
        }
        EventKind::SetFailed { reason, .. } => (None, explain_failure(reason)),
        EventKind::Voided => (None, "A restore canceled it, because it may have been paid after the backup."),
        _ => (None, ""),
    };
    let front_node = key.and_then(|key| state.cluster.all_front_nodes().find(|front| front.node == key.node));
    let converted = view::event(event, String::new(), String::new(), None);
    TimelineEntry {
        time_ms: state.cluster.calendar().date(event.time_ms),
        kind: converted.kind,
        amount_msat: converted.amount_msat,
        front_node: front_node.map(|front| front.alias.clone()).unwrap_or_default(),
        detail: detail.into(),
    }
}
