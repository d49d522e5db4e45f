//! The payments that an application made through a front node before it took over that node's invoices.

use super::invoice::parse;
use super::order::hash_of;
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
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Status, Streaming};

/// How far a payee's clock may be ahead of the cluster's.
const PAYEE_AHEAD_MS_MAX: u64 = 10 * 60 * 1_000;

const SILENT: &str = "cannot tell in time whether the application's former node has paid this hash: retry";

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

/// Returns such a payment with its later updates. Without it, the application would refund a paid one, or wait for a failed one.
pub(crate) async fn payout(
    context: &Context,
    hash: PaymentHash,
    within: Duration,
) -> Result<Option<(Payment, Streaming<Payment>)>, ApiError> {
    let Some((scan, _)) = former_node(context) else { return Ok(None) };
    let asked =
        timeout(within, Box::pin(async { OldNode::reach(context, scan.node)?.track(hash).await })).await;
    let found = match asked.unwrap_or_else(|_| Err(ApiError::Unavailable(SILENT.into()))) {
        // The cluster has adopted what an exclusive node has paid.
        Err(_) if context.read_cluster(|state| state.sending.is_exclusive(&scan.node)) => None,
        found => found?,
    };
    // A tag marks the cluster's payments, which may be another application's.
    Ok(found.filter(|(payment, _)| payment.payment_index <= scan.payment_index && tag_of(payment).is_none()))
}

/// Refuses a request whose hash has such a payment. A node that is down does not hold up the invoices that were issued later.
pub(crate) async fn require_unsent(
    context: &Context,
    payment_request: &str,
    hash: &[u8],
) -> Result<(), Status> {
    let Some(id) = context.scope().application() else { return Ok(()) };
    // This replica may not have applied the takeover yet. An application with invoices cannot begin one.
    if context
        .read(|own| own.unscoped().applications.takeovers.of(id).is_none() && own.invoice_counts().is_empty())
    {
        let barrier = timeout(START_WITHIN, context.consensus.read_barrier()).await;
        barrier
            .map_err(|_| Status::unavailable("timed out waiting for a quorum"))?
            .map_err(ApiError::from)?;
    }
    let Some((_, until_ms)) = former_node(context) else { return Ok(()) };
    let Some(hash) = hash_of(context, payment_request, hash) else { return Ok(()) };
    let is_later = parse(context.config.network, payment_request).is_ok_and(|invoice| {
        is_issued_after(invoice.data.timestamp.as_unix_timestamp(), until_ms, context.wiring.clock.wall_ms())
    });
    let found = payout(context, hash, START_WITHIN / if is_later { 6 } else { 2 }).await;
    match found.map(|found| found.map(|(earlier, _)| earlier.status())) {
        Ok(None | Some(PaymentStatus::Failed)) => Ok(()),
        Ok(Some(PaymentStatus::Succeeded)) => Err(already_sent(&Started::Paid)),
        Ok(Some(_)) => Err(already_sent(&Started::InFlight)),
        Err(_) if is_later => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Returns whether an invoice's timestamp is after `until_ms`, and plausible. The payee chooses it.
fn is_issued_after(timestamp_s: u64, until_ms: u64, now_ms: u64) -> bool {
    let issued_ms = timestamp_s.saturating_mul(1_000).saturating_sub(PAYEE_AHEAD_MS_MAX);
    until_ms < issued_ms && issued_ms <= now_ms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plausible_timestamp_after_the_takeover_marks_an_invoice_as_new() {
        let is_new = |timestamp_s| is_issued_after(timestamp_s, 10_000_000, 20_000_000);
        assert_eq!([9_000, 10_600, 10_601, 20_600, 20_601].map(is_new), [false, false, true, true, false]);
    }
}
