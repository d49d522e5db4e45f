//! Settles and cancels invoices.

use super::error::{LndError, bytes_32};
use super::{early, resolution, taken_over, view};
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::{Context, deadline, fresh_request};
use crate::handlers::shared::error::ApiError;
use mux_proto::invoicesrpc;
use mux_raft::machine::command::CancelScope;
use mux_raft::machine::model::InvoiceState;
use mux_raft::machine::{Command, Rejection};
use mux_raft::types::{PaymentHash, Preimage};
use muxd_access::audit;
use tokio::time::{Instant, timeout};
use tonic::{Request, Response};

/// `invoicesrpc.Invoices/SettleInvoice`: succeeds once the decision is committed, after a bounded wait for the final resolution.
pub(super) async fn settle_invoice(
    context: &Context,
    request: Request<invoicesrpc::SettleInvoiceMsg>,
) -> RpcResult<invoicesrpc::SettleInvoiceResp> {
    let deadline = deadline(request.metadata());
    let preimage = Preimage(bytes_32("preimage", &request.get_ref().preimage)?);
    let hash = preimage.payment_hash();
    if context.read_cluster(|state| state.receiving.is_deleted(&hash)) {
        return Err(LndError::Missing.into());
    }
    if context.find_invoice(hash).await?.is_some_and(|found| view::is_lost(context, &found)) {
        return Err(LndError::Canceled.into());
    }
    let settled = match context.settle(hash, None, Some(preimage), deadline).await {
        // The preimage matches the hash, so this is not a hold invoice: the cluster already has its preimage.
        Err(ApiError::Rejected(Rejection::WrongPreimage(_))) => {
            context.settle(hash, None, None, deadline).await
        }
        settled => settled,
    };
    match settled {
        Ok(_) => {
            resolution::wait_briefly(context, hash, deadline).await;
            if let Some(settlement) = context.read(|state| state.invoice(&hash).and_then(early::settlement)) {
                let limit = deadline.saturating_duration_since(Instant::now()) / 2;
                let _ = timeout(limit, Box::pin(early::until_journaled(context, vec![settlement]))).await;
            }
            Ok(Response::new(invoicesrpc::SettleInvoiceResp {}))
        }
        Err(ApiError::Rejected(Rejection::UnknownInvoice(_))) => {
            Box::pin(taken_over::settle(context, hash, request.get_ref().preimage.to_vec())).await?;
            Ok(Response::new(invoicesrpc::SettleInvoiceResp {}))
        }
        // The settle intent stays recorded and may still succeed. A client that gives up now must cancel the invoice.
        Err(ApiError::Unavailable(why)) => Err(LndError::Undecided(why).into()),
        Err(ApiError::Precondition(_)) if is_canceled(context, hash).await? => Err(LndError::Canceled.into()),
        Err(error) => Err(LndError::from(error).into()),
    }
}

/// Returns whether the invoice was cancelled or expired while this call waited.
async fn is_canceled(context: &Context, hash: PaymentHash) -> Result<bool, ApiError> {
    let found = context.find_invoice(hash).await?;
    Ok(found
        .is_some_and(|found| matches!(found.invoice.state, InvoiceState::Canceled | InvoiceState::Expired)))
}

/// `invoicesrpc.Invoices/CancelInvoice`: succeeds without effect if the invoice is already cancelled. Unlike LND, it
/// fails after a lost payment, because applications take its success as permission to refund.
pub(super) async fn cancel_invoice(
    context: &Context,
    request: Request<invoicesrpc::CancelInvoiceMsg>,
) -> RpcResult<invoicesrpc::CancelInvoiceResp> {
    audit::describe(&request, |call| format!("invoice {}", hex::encode(&call.payment_hash)));
    let deadline = deadline(request.metadata());
    let hash = PaymentHash(bytes_32("hash", &request.get_ref().payment_hash)?);
    if context.read_cluster(|state| state.receiving.is_deleted(&hash)) {
        return Err(LndError::Missing.into());
    }
    let command = Command::CancelInvoice { hash, scope: CancelScope::Invoice };
    let canceled = context.submit(command, fresh_request(), deadline).await;
    let canceled = match canceled.map(drop).map_err(LndError::from) {
        Err(LndError::Missing) => Box::pin(taken_over::cancel(context, hash)).await,
        canceled => canceled,
    };
    match canceled {
        Ok(()) | Err(LndError::Canceled) => Ok(Response::new(invoicesrpc::CancelInvoiceResp {})),
        Err(error) => Err(error.into()),
    }
}
