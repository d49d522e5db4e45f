//! Looks up one invoice.

use super::error::{LndError, bytes_32};
use super::{resolution, view};
use crate::api::RpcResult;
use crate::api::context::Context;
use crate::api::error::ApiError;
use mux_proto::lndapi::invoicesrpc::LookupModifier;
use mux_proto::lndapi::invoicesrpc::lookup_invoice_msg::InvoiceRef;
use mux_proto::lndapi::{invoicesrpc, lnrpc};
use mux_raft::types::{PaymentHash, PaymentSecret};
use tokio::time::Instant;
use tonic::{Response, Status};

pub(super) async fn lookup_invoice(
    context: &Context,
    request: &lnrpc::PaymentHash,
    deadline: Instant,
) -> RpcResult<lnrpc::Invoice> {
    #[allow(deprecated, reason = "clients still send text")]
    let text = &request.r_hash_str;
    let named = if text.is_empty() {
        request.r_hash.to_vec()
    } else {
        hex::decode(text).map_err(|error| LndError::Refused(format!("encoding/hex: {error}")))?
    };
    if named.is_empty() {
        return Err(LndError::NotFound.into());
    }
    let hash: [u8; 32] = named.as_slice().try_into().map_err(|_| {
        LndError::Refused(format!("payment hash must be exactly 32 bytes, is instead {}", named.len()))
    })?;
    Ok(Response::new(find(context, PaymentHash(hash), deadline).await?))
}

/// `invoicesrpc.Invoices/LookupInvoiceV2`
///
/// If the cluster derived the preimage, the payment hash can be computed from the payment address. This is not possible
/// for a hold invoice, and there is no index by payment address.
pub(super) async fn lookup_invoice_v2(
    context: &Context,
    request: invoicesrpc::LookupInvoiceMsg,
    deadline: Instant,
) -> RpcResult<lnrpc::Invoice> {
    let modifier = request.lookup_modifier();
    let mut invoice = match request.invoice_ref {
        Some(InvoiceRef::PaymentHash(hash)) => {
            let hash = bytes_32("hash", &hash)
                .map_err(|error| LndError::Invalid(format!("unable to parse pay hash: {error}")))?;
            find(context, PaymentHash(hash), deadline).await?
        }
        Some(InvoiceRef::PaymentAddr(address)) => {
            let secret = PaymentSecret(address.as_ref().try_into().map_err(|_| LndError::NotFound)?);
            let Some(hash) = context.keys.secrets().own_hash(&secret) else {
                return Err(Status::unimplemented(
                    "an invoice with a client-supplied hash or preimage cannot be found by its payment address: look it up by its hash",
                ));
            };
            let invoice = find(context, hash, deadline).await?;
            // Reject a payment address that the cluster did not issue.
            if invoice.payment_addr != address {
                return Err(LndError::NotFound.into());
            }
            invoice
        }
        // Only AMP payments have a set id in LND, and the cluster does not support AMP.
        Some(InvoiceRef::SetId(_)) => return Err(LndError::NotFound.into()),
        None => return Err(LndError::Invalid("invoice ref must be set".into()).into()),
    };
    if modifier == LookupModifier::HtlcSetBlank {
        invoice.htlcs.clear();
    }
    Ok(Response::new(invoice))
}

async fn find(context: &Context, hash: PaymentHash, deadline: Instant) -> Result<lnrpc::Invoice, LndError> {
    context.consensus.read_barrier().await.map_err(ApiError::from)?;
    resolution::wait_briefly(context, hash, deadline).await;
    let found = context.find_invoice(hash).await?.ok_or(LndError::NotFound)?;
    Ok(view::invoice(context, &found))
}
