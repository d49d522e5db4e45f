//! Lists HTLCs, and lets an operator resolve those whose final resolution LND can no longer report.

use super::invoices::page_size;
use super::refusals;
use crate::handlers::shared::context::{Context, deadline, fresh_request};
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::identifiers::payment_hash;
use crate::handlers::shared::{RpcResult, view};
use mux_proto::mux::v1 as proto;
use mux_raft::machine::Command;
use mux_raft::machine::model::Htlc;
use mux_raft::types::{CircuitKey, NodePubkey};
use tonic::{Request, Response};

pub(super) async fn list_htlcs(
    context: &Context,
    request: proto::ListHtlcsRequest,
) -> RpcResult<proto::ListHtlcsResponse> {
    let only = if request.hash.is_empty() { None } else { Some(payment_hash(&request.hash)?) };
    let at = if request.front_node.is_empty() { None } else { Some(front_node(&request.front_node)?) };
    let limit = page_size(request.limit);
    context.barrier(proto::Consistency::Unspecified.into()).await?;
    let is_wanted = |htlc: &&Htlc| {
        only.is_none_or(|hash| hash == htlc.hash)
            && at.is_none_or(|node| node == htlc.key.node)
            && !(request.only_unresolved && htlc.final_state.is_final())
    };
    let mut htlcs: Vec<Htlc> = context.read_cluster(|state| {
        let all = state.cluster.all_front_nodes().flat_map(|front| state.receiving.htlcs_of(&front.node));
        let owner = |htlc: &Htlc| state.receiving.invoice(&htlc.hash).and_then(|invoice| invoice.owner());
        all.filter(is_wanted)
            .filter(|htlc| context.scope().includes(owner(htlc)))
            .take(limit)
            .cloned()
            .collect()
    });
    if let Some(hash) = only {
        // The HTLCs of a finished invoice are in the archive.
        let found = context.find_invoice(hash).await?.map(|found| found.htlcs).unwrap_or_default();
        let archived = found.into_iter().filter(|htlc| is_wanted(&htlc));
        for htlc in archived {
            if !htlcs.iter().any(|known| known.key == htlc.key) {
                htlcs.push(htlc);
            }
        }
        htlcs.truncate(limit);
    }
    let htlcs = htlcs.iter().map(view::htlc).collect();
    let refusals = if request.only_unresolved {
        Vec::new()
    } else {
        Box::pin(refusals::list(context, &request, limit)).await?
    };
    Ok(Response::new(proto::ListHtlcsResponse { htlcs, refusals }))
}

pub(super) async fn resolve_htlc(
    context: &Context,
    request: Request<proto::ResolveHtlcRequest>,
) -> RpcResult<proto::ResolveHtlcResponse> {
    let deadline = deadline(request.metadata());
    let request = request.into_inner();
    let node = front_node(&request.front_node)?;
    let settled = match request.resolution() {
        proto::HtlcResolution::Settled => true,
        proto::HtlcResolution::Lost => false,
        proto::HtlcResolution::Unspecified => {
            return Err(ApiError::Invalid("resolution is required: specify settled or lost".into()).into());
        }
    };
    let key = CircuitKey { node, chan_id: request.chan_id, htlc_id: request.htlc_id };
    context.submit(Command::ResolveHtlc { key, settled }, fresh_request(), deadline).await?;
    tracing::warn!(circuit_key = %key, settled, "an operator resolved an HTLC");
    Ok(Response::new(proto::ResolveHtlcResponse {}))
}

fn front_node(bytes: &[u8]) -> Result<NodePubkey, ApiError> {
    NodePubkey::try_from(bytes).map_err(|error| ApiError::Invalid(format!("front_node: {error}")))
}
