//! Lists and waits for decided invoices. The lnmux API does not expose undecided invoices.

use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::identifiers::payment_hash;
use crate::handlers::shared::pages::{ListLimits, PageWriter, indexes_in};
use crate::handlers::shared::view::{self, bytes};
use mux_proto::lnmux as proto;
use mux_raft::archive::{InvoiceOrder, InvoicePage};
use mux_raft::machine::model::{Invoice, InvoiceState};
use mux_raft::types::Msat;
use tonic::{Response, Status};

/// The maximum is about 10 MB. By default, gRPC clients accept only 4 MB.
const LIMITS: ListLimits = ListLimits { name: "invoices", default: 100, most: 100_000 };

/// Waits until every HTLC of a decided invoice is final.
pub(super) async fn wait_for_final(
    context: &Context,
    request: &proto::WaitForInvoiceFinalStatusRequest,
) -> RpcResult<proto::WaitForInvoiceFinalStatusResponse> {
    let hash = payment_hash(&request.hash)?;
    context.consensus.read_barrier().await.map_err(ApiError::from)?;
    let mut applied = context.applied();
    let mut quorum_lost = std::pin::pin!(context.quorum_lost());
    loop {
        // Mark the state as seen before reading it, so that no change is missed.
        applied.mark_unchanged();
        match context.state_of(hash).await?.and_then(status) {
            None => {
                return Err(ApiError::NotFound(format!(
                    "invoice {hash} does not exist, or the cluster has not decided to settle it"
                ))
                .into());
            }
            Some(proto::InvoiceStatus::SettleRequested) => {}
            Some(status) => {
                let response = proto::WaitForInvoiceFinalStatusResponse { invoice_status: status.into() };
                return Ok(Response::new(response));
            }
        }
        // Only the client's deadline limits the wait. Without a deadline, the call waits indefinitely.
        tokio::select! {
            biased;
            () = context.stop.cancelled() => return Err(Status::unavailable("this replica is shutting down; use another replica")),
            error = &mut quorum_lost => return Err(error.into()),
            // This cannot fail: the sender lives as long as the state that the context holds.
            _ = applied.changed() => {}
        }
    }
}

/// Lists invoices in `decision_index` order, starting at `sequence_start`.
pub(super) async fn list(
    context: &Context,
    request: &proto::ListInvoicesRequest,
) -> RpcResult<proto::ListInvoicesResponse> {
    context.consensus.read_barrier().await.map_err(ApiError::from)?;
    // A client that starts at the first invoice is not resuming.
    if request.sequence_start > 1 {
        context.check_resumable("sequence_start", request.sequence_start)?;
    }
    let [_, newest, _] = context.read_cluster(|state| state.receiving.last_numbers());
    let mut page =
        InvoicePage::following(InvoiceOrder::Decided, request.sequence_start.saturating_sub(1), false, 0);
    let mut writer = PageWriter::new(context, LIMITS, request.max_invoices_count, indexes_in(page, newest));
    while let Some(limit) = writer.room() {
        let decided = context.look_up(move |cell| cell.list_invoices(InvoicePage { limit, ..page })).await?;
        let Some(last) = decided.last() else { break };
        page = page.after(last.invoice.decision_index);
        let invoice = Vec::from_iter(decided.iter().filter_map(|found| render(context, &found.invoice)));
        let numbers = Vec::from_iter(invoice.iter().map(|one| one.sequence_number));
        writer.push(&proto::ListInvoicesResponse { invoice, ..Default::default() }, &numbers).await?;
    }
    Ok(writer.finish(false, |first_sequence_number, last_sequence_number| proto::ListInvoicesResponse {
        first_sequence_number,
        last_sequence_number,
        invoice: Vec::new(),
    }))
}

/// Maps an invoice state to lnmux's status. Returns `None` for states that lnmux does not have.
fn status(state: InvoiceState) -> Option<proto::InvoiceStatus> {
    match state {
        InvoiceState::Settling => Some(proto::InvoiceStatus::SettleRequested),
        InvoiceState::Settled => Some(proto::InvoiceStatus::Settled),
        InvoiceState::Partial => Some(proto::InvoiceStatus::Failed),
        InvoiceState::Open | InvoiceState::Accepted | InvoiceState::Canceled | InvoiceState::Expired => None,
    }
}

fn render(context: &Context, invoice: &Invoice) -> Option<proto::Invoice> {
    let status = status(invoice.state)?;
    let whole = invoice.set.as_ref().map_or(Msat::ZERO, |set| set.total_msat);
    let requested = invoice.terms.amount_msat;
    let preimage = view::preimage(&context.keys, invoice);
    let calendar = context.calendar();
    Some(proto::Invoice {
        hash: bytes(&invoice.hash.0),
        preimage: preimage.map_or_else(Default::default, |preimage| bytes(&preimage.0)),
        amount_msat: if requested == Msat::ZERO { whole.0 } else { requested.0 },
        status: status.into(),
        settle_requested_at: calendar.date(invoice.decided_at_ms) / 1_000,
        finalized_at: calendar.date(invoice.finalized_at_ms) / 1_000,
        sequence_number: invoice.decision_index,
    })
}
