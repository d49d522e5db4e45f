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

/// Sends what the node had after the subscriber's `requested` indexes at the time of the takeover, with the node's indexes.
pub(super) async fn replay(
    context: &Context,
    requested: InvoiceIndexes,
    at: &mut InvoiceIndexes,
    subscriber: &InvoiceSender,
) -> Result<(), StreamEnd> {
    let is_behind = |scan: &NodeScan| match requested.settled {
        0 => (1..scan.add_index).contains(&requested.added),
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
    for (hash, state) in subscriber.wait(Box::pin(missed(&old, scan, requested))).await?? {
        // An invoice that was settled after the takeover follows with the cluster's index.
        if let Some(invoice) = old.invoice(hash).await?.filter(|invoice| invoice.state() == state) {
            let settle_index = invoice.settle_index;
            subscriber.send(Arc::new(invoice)).await?;
            at.settled = at.settled.max(settle_index);
        }
    }
    Ok(())
}

/// Returns the missed settlements, and after a lone `add_index` also the open invoices, in the order of the subscriber's index.
///
/// This lists the invoices, because LND's own subscription marks no end of its backlog, and on SQL orders it by `add_index`.
async fn missed(
    old: &OldNode<'_>,
    scan: NodeScan,
    after: InvoiceIndexes,
) -> Result<Vec<(PaymentHash, InvoiceState)>, ApiError> {
    let mut found = BTreeMap::new();
    let mut unseen = scan.settle_index.saturating_sub(after.settled);
    old.scan(scan.add_index.saturating_add(1), |hash, invoice| {
        if after.settled == 0 && invoice.add_index <= after.added {
            return ControlFlow::Break(());
        }
        let is_own = is_taken(&scan, invoice);
        if invoice.state() == InvoiceState::Settled {
            if invoice.settle_index > after.settled && invoice.settle_index <= scan.settle_index {
                unseen = unseen.saturating_sub(1);
                if is_own {
                    let index = if after.settled == 0 { invoice.add_index } else { invoice.settle_index };
                    found.insert(index, (hash, InvoiceState::Settled));
                }
            }
        } else if is_own && after.settled == 0 && invoice.state() == InvoiceState::Open {
            found.insert(invoice.add_index, (hash, InvoiceState::Open));
        }
        if after.settled != 0 && unseen == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })
    .await?;
    Ok(found.into_values().collect())
}
