//! The payments that an application made through a front node before it took over that node's invoices.

use super::invoice::parse;
use super::outcome::already_sent;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::old_node::OldNode;
use mux_proto::lnrpc::Payment;
use mux_proto::lnrpc::payment::PaymentStatus;
use mux_raft::machine::applications::takeovers::NodeScan;
use mux_raft::types::{LogTimeMs, PaymentHash};
use muxd_replica::sending::records::tag_of;
use muxd_replica::sending::{START_WITHIN, Started};
use tokio::time::timeout;
use tonic::{Status, Streaming};

/// How far a payee's clock may be ahead of the cluster's.
const PAYEE_AHEAD_MS_MAX: u64 = 10 * 60 * 1_000;

/// Returns the caller's former node if that may have such payments, and a log time that is after all of them.
fn former_node(context: &Context) -> Option<(NodeScan, LogTimeMs)> {
    let id = context.scope().application()?;
    context.read_cluster(|state| {
        let takeover = state.applications.takeovers.of(id)?;
        let may_have =
            takeover.scan.payment_index > 0 && state.cluster.front_node(&takeover.scan.node).is_some();
        may_have.then_some((takeover.scan, takeover.changed_at_ms))
    })
}

/// Returns such a payment with its later updates, unless it has failed. The application would otherwise refund it.
pub(crate) async fn payout(
    context: &Context,
    hash: PaymentHash,
) -> Result<Option<(Payment, Streaming<Payment>)>, ApiError> {
    let Some((scan, _)) = former_node(context) else { return Ok(None) };
    let found = Box::pin(OldNode::reach(context, scan.node)?.track(hash)).await?;
    // A tag marks the cluster's payments, which may be another application's.
    Ok(found.filter(|(payment, _)| {
        payment.payment_index <= scan.payment_index
            && payment.status() != PaymentStatus::Failed
            && tag_of(payment).is_none()
    }))
}

/// Refuses an invoice that has such a payment. A node that is down holds up only the invoices that it may have paid.
pub(crate) async fn require_unsent(context: &Context, payment_request: &str) -> Result<(), Status> {
    let Some((_, until_ms)) = former_node(context) else { return Ok(()) };
    let Ok(invoice) = parse(context.config.network, payment_request) else { return Ok(()) };
    if invoice.data.timestamp.as_unix_timestamp().saturating_mul(1_000) > until_ms + PAYEE_AHEAD_MS_MAX {
        return Ok(());
    }
    let silent =
        "the application's former node, which may have paid this invoice, did not answer in time: retry";
    let found = timeout(START_WITHIN / 2, payout(context, invoice.hash)).await;
    match found.map_err(|_| Status::unavailable(silent))??.map(|(earlier, _)| earlier.status()) {
        Some(PaymentStatus::Succeeded) => Err(already_sent(&Started::Paid)),
        Some(_) => Err(already_sent(&Started::InFlight)),
        None => Ok(()),
    }
}
