//! Lets an application take over the invoices that it created on a front node.

use super::{commit, view};
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::old_node::OldNode;
use mux_proto::lnrpc::invoice::InvoiceState;
use mux_proto::lnrpc::payment::PaymentStatus;
use mux_proto::lnrpc::{ListPaymentsRequest, ListPaymentsResponse, Payment};
use mux_proto::mux::v1;
use mux_raft::machine::applications::ApplicationCommand;
use mux_raft::machine::applications::takeovers::{
    NodeScan, TAKEOVER_BATCH_MAX, TAKEOVER_INVOICES_MAX, TakeoverCommand,
};
use mux_raft::machine::model::reply::Reason;
use mux_raft::machine::{Rejection, State};
use mux_raft::types::{NodePubkey, PaymentHash};
use muxd_front_node::{LndError, NodeKind, Refusal, stores_preimage};
use muxd_replica::takeover::{CANCEL_INVOICE, LOOKUP_INVOICE, PAGE_SIZE, SETTLE_INVOICE};
use std::ops::ControlFlow;
use tokio::time::Instant;

/// How far the cluster's indexes are raised above the node's, because deleted records and AMP payments also used some.
const INDEX_MARGIN: u64 = 1_000_000;

/// A payment that succeeded this recently may have done so after the application stopped.
const RECENT_MS: u64 = 3_600_000;

/// No HTLC of a payment of this age is pending, because LND limits a route to 2,016 blocks by default.
const PAYMENT_AGE_MAX_MS: u64 = 30 * 24 * 3_600_000;

pub(super) async fn take_over(
    context: &Context,
    request: v1::TakeOverInvoicesRequest,
    deadline: Instant,
) -> Result<v1::Application, ApiError> {
    let id = context.application_named(&request.application)?;
    let node = node_named(context, request.front_node.trim())?;
    match context.read_cluster(|state| state.check_takeover(id, node)) {
        Err(Rejection::Invalid(Reason::HasTakenOver(taken))) if taken == node => {
            return view::current(context, id);
        }
        Err(Rejection::Invalid(why)) => return Err(ApiError::Precondition(why.to_string())),
        checked => checked?,
    }
    let old = OldNode::reach(context, node)?;
    Box::pin(check_node(&old)).await?;
    let payment_index = Box::pin(check_payouts(context, &old, node)).await?;
    let (scan, open) = Box::pin(scan_invoices(&old, node)).await?;
    let [add_index, settle_index, payment_index] =
        [scan.add_index, scan.settle_index, payment_index].map(|last| last.saturating_add(INDEX_MARGIN));
    let raise = ApplicationCommand::RaiseIndexes { add_index, settle_index, payment_index };
    let batch = |hashes: &[PaymentHash], is_last| TakeoverCommand::List {
        scan: scan.id,
        hashes: hashes.to_vec(),
        is_last,
    };
    let mut steps = vec![TakeoverCommand::Begin(scan)];
    steps.extend(open.chunks(TAKEOVER_BATCH_MAX).map(|hashes| batch(hashes, false)));
    steps.push(batch(&[], true));
    commit(context, raise, deadline).await?;
    for step in steps {
        commit(context, ApplicationCommand::Takeover(id, step), deadline).await?;
    }
    view::current(context, id)
}

fn node_named(context: &Context, name: &str) -> Result<NodePubkey, ApiError> {
    let found = context.read_cluster(|state| {
        let mut fronts = state.cluster.front_nodes();
        let named = fronts.find(|one| one.alias == name || one.node.to_string().eq_ignore_ascii_case(name));
        named.map(|front| front.node)
    });
    found.ok_or_else(|| {
        ApiError::NotFound(format!("unknown front node {name:?}: see `muxcli front-node list`"))
    })
}

/// Checks that the application's later calls can reach the node. LND checks the macaroon before it rejects an empty request.
async fn check_node(old: &OldNode<'_>) -> Result<(), ApiError> {
    if old.client.kind() == NodeKind::Cln {
        let why =
            format!("front node {} runs Core Lightning: only an LND's invoices can be taken over", old.alias);
        return Err(ApiError::Precondition(why));
    }
    for path in [LOOKUP_INVOICE, SETTLE_INVOICE, CANCEL_INVOICE] {
        if let Err(error @ LndError::Refused(Refusal::Macaroon { .. })) =
            old.client.relay::<(), ()>(path, ()).await
        {
            return Err(old.failure(&error));
        }
    }
    Ok(())
}

/// Refuses if the application could take a payout for failed. Returns the node's last `payment_index`.
async fn check_payouts(context: &Context, old: &OldNode<'_>, node: NodePubkey) -> Result<u64, ApiError> {
    let is_tracked = context.sender.nodes().is_some_and(|nodes| {
        context
            .read_cluster(|state| nodes.members(state).contains(&node) && !state.sending.is_exclusive(&node))
    });
    let now_ms = context.read_cluster(State::date_ms);
    let (mut last_index, mut index_offset) = (0, 0);
    while index_offset != 1 {
        let request = ListPaymentsRequest {
            include_incomplete: true,
            index_offset,
            max_payments: PAGE_SIZE,
            reversed: true,
            ..Default::default()
        };
        let page: ListPaymentsResponse = old.list("/lnrpc.Lightning/ListPayments", request).await?;
        last_index = page.last_index_offset.max(last_index);
        let is_at_risk =
            |one: &&Payment| may_be_awaited(one, now_ms) && context.sender.own_tag(one).is_none();
        if !is_tracked && let Some(payment) = page.payments.iter().find(is_at_risk) {
            return Err(ApiError::Precondition(format!(
                "payment {} of front node {} is in flight or succeeded within the last hour, and the application could \
                 not track it at the cluster, so it would refund it: turn sending on for the node without making it \
                 exclusive, or let the application run without payouts for an hour after the last one has ended",
                payment.payment_hash, old.alias
            )));
        }
        let oldest =
            page.payments.first().filter(|one| age_ms(one.creation_time_ns, now_ms) < PAYMENT_AGE_MAX_MS);
        index_offset = oldest.filter(|_| !is_tracked).map_or(1, |one| one.payment_index.max(1));
    }
    Ok(last_index)
}

fn may_be_awaited(payment: &Payment, now_ms: u64) -> bool {
    let ended_ns =
        payment.htlcs.iter().map(|htlc| htlc.resolve_time_ns).fold(payment.creation_time_ns, i64::max);
    match payment.status() {
        PaymentStatus::Failed => false,
        PaymentStatus::Succeeded => age_ms(ended_ns, now_ms) < RECENT_MS,
        _ => true,
    }
}

fn age_ms(time_ns: i64, now_ms: u64) -> u64 {
    now_ms.saturating_sub(time_ns.unsigned_abs() / 1_000_000)
}

/// Returns the node's last indexes, and the hashes of the invoices that are not final.
async fn scan_invoices(
    old: &OldNode<'_>,
    node: NodePubkey,
) -> Result<(NodeScan, Vec<PaymentHash>), ApiError> {
    let mut scan = NodeScan { id: rand::random(), node, add_index: 0, settle_index: 0, final_until: 0 };
    let (mut open, mut refusal) = (Vec::new(), None);
    old.scan(0, |hash, invoice| {
        scan.add_index = scan.add_index.max(invoice.add_index);
        match invoice.state() {
            InvoiceState::Settled => scan.settle_index = scan.settle_index.max(invoice.settle_index),
            InvoiceState::Canceled => {}
            _ if stores_preimage(invoice) => {}
            _ if invoice.is_amp => {
                refusal = Some(format!(
                    "the AMP invoice with add_index {} is open, and the cluster cannot follow its payments: cancel it \
                     on the node, or move without a takeover",
                    invoice.add_index
                ));
            }
            _ if open.len() == TAKEOVER_INVOICES_MAX => {
                refusal = Some(Reason::TakeoverTooLarge(TAKEOVER_INVOICES_MAX).to_string());
            }
            _ => {
                scan.final_until = invoice.add_index.saturating_sub(1);
                open.push(hash);
            }
        }
        if refusal.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })
    .await?;
    refusal.map_or(Ok((scan, open)), |why| Err(ApiError::Precondition(why)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::lnrpc::HtlcAttempt;

    #[test]
    fn a_payout_blocks_a_takeover_while_it_is_in_flight_and_for_an_hour_after_its_success() {
        for (status, now_ms, is_awaited) in [
            (PaymentStatus::InFlight, 9 * RECENT_MS, true),
            (PaymentStatus::Succeeded, 3 * RECENT_MS - 1, true),
            (PaymentStatus::Succeeded, 3 * RECENT_MS, false),
            (PaymentStatus::Failed, 2 * RECENT_MS, false),
        ] {
            let resolve_time_ns = i64::try_from(2 * RECENT_MS * 1_000_000).unwrap();
            let htlcs = vec![HtlcAttempt { resolve_time_ns, ..Default::default() }];
            let payment = Payment { status: status.into(), htlcs, ..Default::default() };
            assert_eq!(may_be_awaited(&payment, now_ms), is_awaited, "{status:?} at {now_ms}");
        }
    }
}
