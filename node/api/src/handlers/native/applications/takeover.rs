//! Lets an application take over the invoices that it created on a front node.

use super::{commit, view};
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::old_node::OldNode;
use mux_proto::lnrpc::invoice::InvoiceState;
use mux_proto::lnrpc::{ListPaymentsRequest, ListPaymentsResponse};
use mux_proto::mux::v1;
use mux_raft::machine::Rejection;
use mux_raft::machine::applications::ApplicationCommand;
use mux_raft::machine::applications::takeovers::{
    NodeScan, TAKEOVER_BATCH_MAX, TAKEOVER_INVOICES_MAX, TakeoverCommand,
};
use mux_raft::machine::model::reply::Reason;
use mux_raft::types::{NodePubkey, PaymentHash};
use muxd_front_node::{LndError, NodeKind, Refusal, stores_preimage};
use muxd_replica::takeover::{CANCEL_INVOICE, LOOKUP_INVOICE, SETTLE_INVOICE};
use std::ops::ControlFlow;
use tokio::time::Instant;

/// How far the cluster's indexes are raised above the node's, because deleted records and AMP payments also used some.
const INDEX_MARGIN: u64 = 1_000_000;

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
    let (scan, open) = Box::pin(scan_invoices(&old, node)).await?;
    let [add_index, settle_index, payment_index] =
        [scan.add_index, scan.settle_index, scan.payment_index].map(|last| last.saturating_add(INDEX_MARGIN));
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
    for path in [LOOKUP_INVOICE, SETTLE_INVOICE, CANCEL_INVOICE, "/routerrpc.Router/TrackPaymentV2"] {
        if let Err(error @ LndError::Refused(Refusal::Macaroon { .. })) =
            old.client.relay::<(), ()>(path, ()).await
        {
            return Err(old.failure(&error));
        }
    }
    Ok(())
}

async fn last_payment_index(old: &OldNode<'_>) -> Result<u64, ApiError> {
    let request = ListPaymentsRequest {
        include_incomplete: true,
        max_payments: 1,
        reversed: true,
        ..Default::default()
    };
    let page: ListPaymentsResponse = old.list("/lnrpc.Lightning/ListPayments", request).await?;
    Ok(page.last_index_offset)
}

/// Returns the node's last indexes, and the hashes of the invoices that are not final.
async fn scan_invoices(
    old: &OldNode<'_>,
    node: NodePubkey,
) -> Result<(NodeScan, Vec<PaymentHash>), ApiError> {
    let payment_index = last_payment_index(old).await?;
    let mut scan =
        NodeScan { id: rand::random(), node, add_index: 0, settle_index: 0, payment_index, final_until: 0 };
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
