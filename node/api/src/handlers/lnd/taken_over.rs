//! Serves the invoices that an application has taken over from a front node, from the kept settlements or from the node.
//!
//! Call these functions after a read barrier, and only for a hash that the cluster lacks.

use super::error::LndError;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::lnd_state::IndexedInvoice;
use crate::handlers::shared::old_node::OldNode;
use mux_proto::invoicesrpc::{CancelInvoiceMsg, SettleInvoiceMsg};
use mux_proto::lnrpc::Invoice;
use mux_proto::lnrpc::invoice::InvoiceState;
use mux_raft::machine::applications::takeovers::{KeptSettlement, NodeScan, Takeover};
use mux_raft::types::PaymentHash;
use muxd_front_node::stores_preimage;
use muxd_replica::takeover::{CANCEL_INVOICE, SETTLE_INVOICE, resolve};
use prost::Message;
use std::sync::Arc;

/// The number of invoices in a page that has kept settlements.
const PAGE: usize = 64;

fn read<T>(context: &Context, reader: impl FnOnce(&Takeover) -> Option<T>) -> Option<T> {
    let id = context.scope().application()?;
    context.read_cluster(|state| reader(state.applications.takeovers.of(id)?))
}

/// Returns the node and its indexes, if the caller has a takeover.
pub(super) fn scan(context: &Context) -> Option<NodeScan> {
    read(context, |takeover| Some(takeover.scan))
}

/// Returns the node and its indexes while the caller's calls still go to the node.
pub(super) fn relayed(context: &Context) -> Option<NodeScan> {
    let id = context.scope().application()?;
    context.read_cluster(|state| Some(state.relayed_takeover(id)?.scan))
}

/// Returns whether a node's invoice belongs to the application.
pub(super) fn is_taken(scan: &NodeScan, invoice: &Invoice) -> bool {
    invoice.add_index <= scan.add_index && !invoice.is_amp && !stores_preimage(invoice)
}

fn decode(settle_index: u64, kept: &KeptSettlement) -> Result<Invoice, ApiError> {
    let invoice = Invoice::decode(kept.settlement.invoice.as_slice()).map_err(|error| {
        ApiError::Internal(format!("cannot decode the settlement of {}: {error}", kept.hash))
    })?;
    Ok(Invoice { settle_index, ..invoice })
}

fn kept(context: &Context, hash: PaymentHash) -> Result<Option<Invoice>, ApiError> {
    let found = read(context, |takeover| {
        let (index, kept) = takeover.settled.iter().find(|(_, kept)| kept.hash == hash)?;
        Some(decode(*index, kept))
    });
    found.transpose()
}

pub(super) async fn find(context: &Context, hash: PaymentHash) -> Result<Option<Invoice>, ApiError> {
    let (known, scan, id) = (kept(context, hash)?, relayed(context), context.scope().application());
    let (true, Some(scan), Some(id)) = (known.is_none(), scan, id) else { return Ok(known) };
    let found = OldNode::reach(context, scan.node)?.invoice(hash).await?;
    let Some(invoice) = found.filter(|invoice| is_taken(&scan, invoice)) else { return Ok(None) };
    if invoice.state() != InvoiceState::Settled || invoice.settle_index <= scan.settle_index {
        return Ok(Some(invoice));
    }
    // The application may resume from the index that it sees, so the settlement first gets the cluster's.
    let resolved = Box::pin(resolve(&*context.consensus, id, hash, Some(invoice.clone()))).await;
    resolved.map_err(|error| ApiError::Unavailable(error.to_string()))?;
    Ok(kept(context, hash)?.or(Some(invoice)))
}

pub(super) async fn settle(context: &Context, hash: PaymentHash, preimage: Vec<u8>) -> Result<(), LndError> {
    match change(context, hash, SETTLE_INVOICE, SettleInvoiceMsg { preimage: preimage.into() }).await {
        Err(LndError::Settled) => Ok(()),
        result => result,
    }
}

pub(super) async fn cancel(context: &Context, hash: PaymentHash) -> Result<(), LndError> {
    change(context, hash, CANCEL_INVOICE, CancelInvoiceMsg { payment_hash: hash.0.to_vec().into() }).await
}

async fn change(
    context: &Context,
    hash: PaymentHash,
    path: &'static str,
    request: impl Message + 'static,
) -> Result<(), LndError> {
    let state = Box::pin(find(context, hash)).await?.ok_or(LndError::Missing)?.state();
    if state == InvoiceState::Settled {
        return Err(LndError::Settled);
    }
    let old = OldNode::reach(context, relayed(context).ok_or(LndError::Missing)?.node)?;
    old.client.relay::<_, ()>(path, request).await.map_err(|error| match error.invoice_refusal() {
        Some(text) => LndError::Refused(text.to_owned()),
        None => old.failure(&error).into(),
    })
}

/// Returns whether the caller has a kept settlement from this `settle_index` on.
pub(super) fn has_settlement_from(context: &Context, first: u64) -> bool {
    read(context, |takeover| takeover.settled.range(first..).next().map(drop)).is_some()
}

/// Adds the kept settlements to the first page of the settle indexes in `after + 1 ..= until`.
pub(super) fn merge(
    context: &Context,
    mut page: Vec<IndexedInvoice>,
    after: u64,
    until: u64,
) -> Result<Vec<IndexedInvoice>, ApiError> {
    // The cluster may have more invoices after the page's last one.
    let until = page.last().map_or(until, |last| last.number);
    let kept = read(context, |takeover| {
        let due = takeover.settled.range(after.saturating_add(1)..).take_while(|(index, _)| **index <= until);
        let indexed = due.take(PAGE).map(|(index, kept)| {
            let invoice = Some(Arc::new(decode(*index, kept)?));
            Ok(IndexedInvoice { number: *index, since_ms: kept.indexed_at_ms, invoice })
        });
        Some(indexed.collect::<Result<Vec<_>, ApiError>>())
    });
    if let Some(kept) = kept {
        page.extend(kept?);
        page.sort_by_key(|one| one.number);
        page.truncate(PAGE);
    }
    Ok(page)
}
