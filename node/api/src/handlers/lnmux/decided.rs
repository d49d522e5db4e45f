//! Lists and waits for decided invoices. The lnmux API does not expose undecided invoices.

use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::identifiers::payment_hash;
use crate::handlers::shared::view::{self, bytes};
use mux_proto::lnmux as proto;
use mux_raft::archive::{InvoiceOrder, InvoicePage};
use mux_raft::machine::model::{Invoice, InvoiceState};
use mux_raft::types::Msat;
use tonic::{Response, Status};

/// The page size if the request has none.
const COUNT_DEFAULT: u64 = 100;

/// Maximum number of invoices in one response (about 10 MB). By default, gRPC clients accept only 4 MB.
const COUNT_MAX: usize = 100_000;

/// Number of invoices per read. This bounds memory use, because stored invoices are much larger than their API
/// messages.
const BATCH: usize = 1_000;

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
    let read = async |page| {
        let decided = context.look_up(move |cell| cell.list_invoices(page)).await?;
        Ok(decided.iter().filter_map(|found| render(context, &found.invoice)).collect())
    };
    let count = if request.max_invoices_count == 0 { COUNT_DEFAULT } else { request.max_invoices_count };
    let invoice = gather(request.sequence_start, count, COUNT_MAX, read).await?;
    Ok(Response::new(proto::ListInvoicesResponse {
        first_sequence_number: invoice.first().map_or(0, |invoice| invoice.sequence_number),
        last_sequence_number: invoice.last().map_or(0, |invoice| invoice.sequence_number),
        invoice,
    }))
}

/// Reads up to `count` invoices, starting at sequence number `start`. A result with more than `most` invoices is
/// rejected instead of truncated, because clients treat a short page as the last page.
async fn gather<Reading>(
    start: u64,
    count: u64,
    most: usize,
    read: impl Fn(InvoicePage) -> Reading,
) -> Result<Vec<proto::Invoice>, ApiError>
where
    Reading: Future<Output = Result<Vec<proto::Invoice>, ApiError>>,
{
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let (mut all, mut first) = (Vec::new(), start);
    while all.len() < count {
        let limit = BATCH.min(count - all.len());
        let order = InvoiceOrder::Decided;
        let more = read(InvoicePage { order, first, last: u64::MAX, newest_first: false, limit }).await?;
        let Some(last) = more.last() else { break };
        first = last.sequence_number.saturating_add(1);
        if all.len() + more.len() > most {
            return Err(ApiError::TooMany(format!(
                "there are more than {most} invoices from sequence number {start}: request at most {most} per call, \
                 and continue from last_sequence_number + 1"
            )));
        }
        all.extend(more);
    }
    Ok(all)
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Lists invoices from a simulated cluster that has `there_are` decided invoices.
    async fn ask(there_are: u64, start: u64, count: u64, most: usize) -> Result<Vec<u64>, ApiError> {
        let read = async |page: InvoicePage| {
            assert!(page.limit <= BATCH, "a read must not exceed one batch");
            let numbers = (page.first.max(1)..=there_are).take(page.limit);
            Ok(numbers
                .map(|sequence_number| proto::Invoice { sequence_number, ..Default::default() })
                .collect())
        };
        let invoices = gather(start, count, most, read).await?;
        Ok(invoices.iter().map(|invoice| invoice.sequence_number).collect())
    }

    #[tokio::test]
    async fn a_query_returns_the_requested_count_or_an_error_and_never_truncates_silently() {
        assert_eq!(ask(5_000, 0, 2_500, 100_000).await.unwrap(), (1..=2_500).collect::<Vec<_>>());
        assert_eq!(ask(5_000, 4_000, u64::MAX, 100_000).await.unwrap(), (4_000..=5_000).collect::<Vec<_>>());
        assert_eq!(ask(3_000, 0, u64::MAX, 3_000).await.unwrap().len(), 3_000);
        assert!(matches!(ask(3_001, 0, u64::MAX, 3_000).await, Err(ApiError::TooMany(_))));
        assert_eq!(ask(3_001, 0, 3_000, 3_000).await.unwrap().len(), 3_000);
        assert!(ask(0, 0, 10, 3_000).await.unwrap().is_empty());
    }
}
