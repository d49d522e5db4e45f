//! Looks up one invoice.

use super::error::{LndError, bytes_32, from_hex};
use super::{resolution, taken_over, view};
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use mux_proto::invoicesrpc::lookup_invoice_msg::InvoiceRef;
use mux_proto::{invoicesrpc, lnrpc};
use mux_raft::archive::{InvoiceOrder, InvoicePage, Selection};
use mux_raft::types::{PaymentHash, PaymentSecret};
use muxd_lightning::invoice::EXPIRY_S_MAX;
use tokio::time::Instant;
use tonic::Response;

/// Number of invoices that a search reads at a time.
const SEARCH_BATCH: usize = 1_000;

pub(super) async fn lookup_invoice(
    context: &Context,
    request: &lnrpc::PaymentHash,
    deadline: Instant,
) -> RpcResult<lnrpc::Invoice> {
    #[allow(deprecated, reason = "clients still send text")]
    let text = &request.r_hash_str;
    let named = if text.is_empty() { request.r_hash.to_vec() } else { from_hex(text)? };
    if named.is_empty() {
        return Err(LndError::NotFound.into());
    }
    let hash: [u8; 32] = named.as_slice().try_into().map_err(|_| {
        LndError::Refused(format!("payment hash must be exactly 32 bytes, is instead {}", named.len()))
    })?;
    Ok(Response::new(find(context, PaymentHash(hash), deadline).await?))
}

/// `invoicesrpc.Invoices/LookupInvoiceV2`: `lookup_modifier` has no effect, because LND applies it only to AMP invoices.
pub(super) async fn lookup_invoice_v2(
    context: &Context,
    request: invoicesrpc::LookupInvoiceMsg,
    deadline: Instant,
) -> RpcResult<lnrpc::Invoice> {
    let invoice = match request.invoice_ref {
        Some(InvoiceRef::PaymentHash(hash)) => {
            let hash = bytes_32("hash", &hash)
                .map_err(|error| LndError::Invalid(format!("unable to parse pay hash: {error}")))?;
            find(context, PaymentHash(hash), deadline).await?
        }
        Some(InvoiceRef::PaymentAddr(address)) => {
            let secret = PaymentSecret(address.as_ref().try_into().map_err(|_| LndError::NotFound)?);
            let hash = match context.keys.secrets().own_hash(&secret) {
                Some(hash) => hash,
                None => match search(context, secret, deadline).await {
                    Err(LndError::NotFound) if taken_over::relayed(context).is_some() => {
                        let why = "an invoice that was taken over from a front node can be looked up only by its hash";
                        return Err(ApiError::Precondition(why.into()).into());
                    }
                    found => found?,
                },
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
    Ok(Response::new(invoice))
}

async fn find(context: &Context, hash: PaymentHash, deadline: Instant) -> Result<lnrpc::Invoice, LndError> {
    context.consensus.read_barrier().await.map_err(ApiError::from)?;
    resolution::wait_briefly(context, hash, deadline).await;
    if let Some(found) = view::find(context, hash).await? {
        return Ok(view::invoice(context, &found));
    }
    Box::pin(taken_over::find(context, hash)).await?.ok_or(LndError::NotFound)
}

/// Finds the hash of an invoice whose preimage the cluster did not derive. Until the archive's catalog is loaded, this reads
/// the invoices, newest first, back to the earliest time at which that invoice can have been created.
async fn search(
    context: &Context,
    secret: PaymentSecret,
    deadline: Instant,
) -> Result<PaymentHash, LndError> {
    context.consensus.read_barrier().await.map_err(ApiError::from)?;
    let terms = context.keys.secrets().unverified_terms(&secret).ok_or(LndError::NotFound)?;
    let earliest_ms = terms.expires_at_ms.saturating_sub((EXPIRY_S_MAX + 60) * 1_000);
    let mut page = InvoicePage::following(InvoiceOrder::Added, 0, true, SEARCH_BATCH);
    while Instant::now() < deadline {
        let selection = Selection::Address(secret.clone());
        let found = context.look_up(move |cell| cell.select_invoices(page, Some(&selection))).await?;
        if let Some(found) = found.iter().find(|found| found.invoice.secret == secret) {
            return Ok(found.invoice.hash);
        }
        let oldest = found.last().filter(|found| found.invoice.created_at_ms >= earliest_ms);
        page = page.after(oldest.ok_or(LndError::NotFound)?.invoice.add_index);
    }
    let why =
        "the search by payment address timed out: look the invoice up by its hash, or set a later deadline";
    Err(ApiError::TooMany(why.into()).into())
}
