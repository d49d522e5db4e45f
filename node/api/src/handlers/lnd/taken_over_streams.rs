//! The parts of an application's subscriptions that come from the node whose invoices it has taken over.

use super::invoice_stream::{InvoiceSender, StreamEnd};
use super::taken_over::{self, find, is_taken, relayed};
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::lnd_state::InvoiceIndexes;
use crate::handlers::shared::old_node::OldNode;
use mux_proto::lnrpc::invoice::InvoiceState;
use mux_raft::machine::applications::takeovers::NodeScan;
use mux_raft::types::PaymentHash;
use muxd_replica::takeover::POLL_INTERVAL;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use tokio::time::{Instant, sleep};

/// Sends each state of an invoice until it is final. Returns `false` at once if the caller has not taken it over.
pub(super) async fn follow(
    context: &Context,
    hash: PaymentHash,
    subscriber: &InvoiceSender,
) -> Result<bool, StreamEnd> {
    let (mut sent, mut asked) = (None, Instant::now());
    while let Some(invoice) = Box::pin(find(context, hash)).await? {
        let state = invoice.state();
        if sent.replace(state) != Some(state) {
            subscriber.send(Arc::new(invoice)).await?;
        }
        if matches!(state, InvoiceState::Settled | InvoiceState::Canceled) {
            return Ok(true);
        }
        // Many subscriptions must leave the node's connection to lookups and settles.
        subscriber.wait(sleep(POLL_INTERVAL.max(asked.elapsed() * 20))).await?;
        asked = Instant::now();
    }
    match sent {
        None => Ok(false),
        Some(_) => {
            Err(ApiError::NotFound("the invoice's front node was removed, or has deleted it".into()).into())
        }
    }
}

/// Sends the node's settlements between the subscriber's `requested` indexes and the takeover, with the node's indexes.
pub(super) async fn replay(
    context: &Context,
    requested: InvoiceIndexes,
    at: &mut InvoiceIndexes,
    subscriber: &InvoiceSender,
) -> Result<(), StreamEnd> {
    let is_behind = |scan: &NodeScan| match requested.settled {
        0 => (1..=scan.add_index).contains(&requested.added),
        settled => settled < scan.settle_index,
    };
    let Some(scan) = taken_over::scan(context).filter(is_behind) else { return Ok(()) };
    if relayed(context).is_none() && requested.settled != 0 {
        let why = "the cluster no longer reaches the front node whose settlements follow this index: credit them from the \
                   node's own list";
        at.settled = scan.settle_index;
        return Err(ApiError::OutOfRange(why.into()).into());
    } else if relayed(context).is_none() {
        return Ok(());
    }
    let old = OldNode::reach(context, scan.node)?;
    for hash in subscriber.wait(Box::pin(missed(&old, scan, requested))).await?? {
        if let Some(invoice) = old.invoice(hash).await? {
            let settle_index = invoice.settle_index;
            subscriber.send(Arc::new(invoice)).await?;
            at.settled = at.settled.max(settle_index);
        }
    }
    Ok(())
}

/// Returns the missed settlements in their order. After a lone `add_index`, they are those since that invoice was added.
///
/// This lists the invoices, because LND's own subscription marks no end of its backlog, and on SQL orders it by `add_index`.
async fn missed(
    old: &OldNode<'_>,
    scan: NodeScan,
    after: InvoiceIndexes,
) -> Result<Vec<PaymentHash>, ApiError> {
    // The subscriber has seen the settlements up to `seen`, and `found` has later ones.
    let (mut seen, mut found, mut added_at_s) = (after.settled, BTreeMap::new(), None);
    old.scan(scan.add_index.saturating_add(1), |hash, invoice| {
        if after.settled == 0 && invoice.add_index <= after.added {
            added_at_s.get_or_insert(invoice.creation_date);
        }
        if invoice.state() == InvoiceState::Settled
            && (seen + 1..=scan.settle_index).contains(&invoice.settle_index)
        {
            if added_at_s.is_some_and(|added_at_s| invoice.settle_date < added_at_s) {
                seen = invoice.settle_index;
                found = found.split_off(&seen);
            } else {
                found.insert(invoice.settle_index, is_taken(&scan, invoice).then_some(hash));
            }
        }
        if seen + found.len() as u64 >= scan.settle_index {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })
    .await?;
    Ok(found.into_values().flatten().collect())
}
