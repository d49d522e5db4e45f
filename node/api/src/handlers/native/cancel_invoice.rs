//! Cancels an invoice, or only the HTLC set that is held for it.

use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::{Context, deadline, fresh_request};
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::identifiers::{optional_set_id, payment_hash};
use mux_proto::mux::v1 as proto;
use mux_raft::machine::Command;
use mux_raft::machine::command::CancelScope;
use mux_raft::machine::model::InvoiceKind;
use muxd_lightning::invoice;
use tonic::{Request, Response};

pub(super) async fn cancel_invoice(
    context: &Context,
    request: Request<proto::CancelInvoiceRequest>,
) -> RpcResult<proto::CancelInvoiceResponse> {
    let deadline = deadline(request.metadata());
    let request = request.into_inner();
    let command = if request.payment_request.is_empty() {
        let hash = payment_hash(&request.hash)?;
        let set_id = optional_set_id(&request.set_id)?;
        let scope = set_id.map_or(CancelScope::Invoice, |id| CancelScope::Set(Some(id)));
        Command::CancelInvoice { hash, scope }
    } else {
        unseen(context, &request)?
    };
    context.submit(command, fresh_request(), deadline).await?;
    Ok(Response::new(proto::CancelInvoiceResponse {}))
}

/// Builds the cancel command from a BOLT 11 payment request. A stateless invoice that is not stored yet can only be
/// cancelled this way, because its payment hash alone does not identify it.
fn unseen(context: &Context, request: &proto::CancelInvoiceRequest) -> Result<Command, ApiError> {
    let own = invoice::parse(&context.keys, context.config.network, request.payment_request.trim())
        .map_err(|error| ApiError::Invalid(error.to_string()))?;
    if !request.hash.is_empty() && payment_hash(&request.hash)? != own.hash {
        return Err(ApiError::Invalid("hash and payment_request belong to different invoices".into()));
    }
    if !request.set_id.is_empty() {
        return Err(ApiError::Invalid(
            "to cancel an HTLC set, pass hash and set_id without payment_request".into(),
        ));
    }
    let scope = match own.terms.kind {
        InvoiceKind::Stateless => CancelScope::Unseen { terms: own.terms, secret: own.secret },
        InvoiceKind::Stored | InvoiceKind::Hold => CancelScope::Invoice,
    };
    Ok(Command::CancelInvoice { hash: own.hash, scope })
}
