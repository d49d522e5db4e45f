//! The stream for one invoice: its current state, then every change until it is settled or cancelled.

use super::error::bytes_32;
use super::feed::InvoiceSubscriber;
use super::invoice_stream::{InvoiceSender, InvoiceStream, StreamEnd};
use super::{resolution, taken_over_streams, view};
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::add_invoice::has_given_preimage;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::lnd_state::InvoiceEventFeed;
use mux_proto::invoicesrpc;
use mux_proto::lnrpc::invoice::InvoiceState as LndState;
use mux_raft::machine::model::{InvoiceKind, InvoiceState};
use mux_raft::types::PaymentHash;
use muxd_common::task;
use std::sync::Arc;
use tonic::Response;

/// `invoicesrpc.Invoices/SubscribeSingleInvoice`: if the invoice does not exist yet, the stream waits for it.
pub(super) async fn subscribe_single_invoice(
    context: &Arc<Context>,
    request: &invoicesrpc::SubscribeSingleInvoiceRequest,
) -> RpcResult<InvoiceStream> {
    let hash = PaymentHash(bytes_32("hash", &request.r_hash)?);
    context.consensus.read_barrier().await.map_err(ApiError::from)?;
    let (subscriber, stream) = InvoiceSender::new(&context.stop);
    let context = Arc::clone(context);
    task::spawn(async move {
        // Subscribe before reading the invoice, so that no change is missed.
        let follower = InvoiceEventFeed::follow_one(&context, hash);
        let delivered = tokio::select! {
            biased;
            delivered = deliver(&context, hash, follower, &subscriber) => delivered,
            error = context.quorum_lost() => Err(StreamEnd::Failed(error)),
        };
        if let Err(end) = delivered {
            subscriber.end(end, "subscribe again to receive the invoice's current state");
        }
    });
    Ok(Response::new(stream))
}

async fn deliver(
    context: &Context,
    hash: PaymentHash,
    mut follower: InvoiceSubscriber,
    subscriber: &InvoiceSender,
) -> Result<(), StreamEnd> {
    let seen = context.read_cluster(|state| state.receiving.event_sequence());
    let (mut sent, mut is_decided) = (None, false);
    if let Some(one) = view::find(context, hash).await? {
        let invoice = view::invoice(context, &one);
        (sent, is_decided) = (Some(invoice.state()), one.found.invoice.state.is_decided());
        subscriber.send(Arc::new(invoice)).await?;
    }
    if sent.is_none() && Box::pin(taken_over_streams::follow(context, hash, subscriber)).await? {
        return Ok(());
    }
    while !matches!(sent, Some(LndState::Settled | LndState::Canceled)) {
        if is_decided {
            drop(follower);
            return deliver_outcome(context, hash, subscriber).await;
        }
        let change = subscriber.wait(follower.next()).await?.ok_or(StreamEnd::Slow)?;
        is_decided = change.state.is_decided();
        let state = match change.state {
            InvoiceState::Open => LndState::Open,
            InvoiceState::Accepted => LndState::Accepted,
            InvoiceState::Canceled | InvoiceState::Expired => LndState::Canceled,
            InvoiceState::Settling | InvoiceState::Settled | InvoiceState::Partial => continue,
        };
        if change.sequence <= seen || sent == Some(state) {
            continue;
        }
        let Some(one) = view::find(context, hash).await? else { continue };
        // LND sends no update between OPEN and the final state, except for a hold invoice.
        let invoice = &one.found.invoice;
        let is_hold = invoice.terms.kind == InvoiceKind::Hold && !has_given_preimage(invoice);
        if state == LndState::Accepted && invoice.state.is_decided() && !is_hold {
            continue;
        }
        subscriber.send(Arc::new(view::invoice_in_state(context, &one, state))).await?;
        sent = Some(state);
    }
    Ok(())
}

/// Sends the last update of a decided invoice. Watches the state, because enabling `lnd_settled_at_decision` emits no event.
async fn deliver_outcome(
    context: &Context,
    hash: PaymentHash,
    subscriber: &InvoiceSender,
) -> Result<(), StreamEnd> {
    subscriber.wait(resolution::until_indexed(context, hash)).await?;
    let mut found = view::find(context, hash).await?;
    while found.as_ref().is_some_and(|one| one.is_withheld) {
        found = subscriber.wait(view::find(context, hash)).await??;
    }
    let invoice = found.map(|one| view::invoice(context, &one));
    match invoice.filter(|invoice| invoice.state() != LndState::Accepted) {
        Some(invoice) => subscriber.send(Arc::new(invoice)).await,
        // An invoice with unknown parts stays ACCEPTED, and LND does not end the stream in that state.
        None => subscriber.wait(std::future::pending()).await,
    }
}
