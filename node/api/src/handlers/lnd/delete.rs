//! Deletes a cancelled invoice.

use super::error::{LndError, bytes_32, from_hex};
use super::view;
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::{Context, deadline};
use mux_proto::lnrpc;
use mux_raft::machine::Command;
use mux_raft::types::PaymentHash;
use muxd_access::audit;
use tonic::{Request, Response, Status};

pub(super) async fn delete_canceled_invoice(
    context: &Context,
    request: Request<lnrpc::DelCanceledInvoiceReq>,
) -> RpcResult<lnrpc::DelCanceledInvoiceResp> {
    audit::describe(&request, |call| format!("invoice {}", call.invoice_hash));
    let deadline = deadline(request.metadata());
    let hash = hash(&request.get_ref().invoice_hash)?;
    if context.read_cluster(|state| state.receiving.is_deleted(&hash)) {
        return Err(LndError::Missing.into());
    }
    let deleted = context.submit(Command::DeleteInvoice { hash }, None, deadline).await;
    match deleted.map_err(LndError::from) {
        Ok(_) => Ok(Response::new(lnrpc::DelCanceledInvoiceResp {
            status: format!("canceled invoice deleted successfully: invoice hash {hash}"),
        })),
        Err(LndError::Settled)
            if context.find_invoice(hash).await?.is_some_and(|found| view::is_lost(context, &found)) =>
        {
            Err(Status::failed_precondition("cannot delete invoice after preimage release"))
        }
        Err(LndError::StillOpen | LndError::Settled) => Err(LndError::NotCanceled.into()),
        Err(error) => Err(error.into()),
    }
}

fn hash(text: &str) -> Result<PaymentHash, LndError> {
    if text.is_empty() {
        return Err(LndError::NoHash);
    }
    if text.len() != 64 {
        return Err(LndError::Refused(format!("invalid hash string length of {}, want 64", text.len())));
    }
    bytes_32("hash", &from_hex(text)?).map(PaymentHash)
}
