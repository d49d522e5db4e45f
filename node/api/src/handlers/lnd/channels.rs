//! Reports the channels, peers and fees of the front nodes as those of the virtual node. An application gets
//! empty lists.

use super::relay::{first, merged};
use crate::handlers::RpcResult;
use crate::handlers::context::Context;
use mux_proto::lndapi::lnrpc::{
    ClosedChannelsRequest, ClosedChannelsResponse, EstimateFeeRequest, EstimateFeeResponse,
    FeeReportResponse, ListChannelsRequest, ListChannelsResponse, ListPeersRequest, ListPeersResponse,
    PendingChannelsRequest, PendingChannelsResponse,
};
use std::collections::BTreeSet;
use tonic::Response;

pub(super) async fn list_channels(
    context: &Context,
    request: ListChannelsRequest,
) -> RpcResult<ListChannelsResponse> {
    let merge = |all: &mut ListChannelsResponse, one: ListChannelsResponse| all.channels.extend(one.channels);
    merged(context, "/lnrpc.Lightning/ListChannels", request, merge).await
}

pub(super) async fn pending_channels(
    context: &Context,
    request: PendingChannelsRequest,
) -> RpcResult<PendingChannelsResponse> {
    let merge = |all: &mut PendingChannelsResponse, one: PendingChannelsResponse| {
        all.total_limbo_balance = all.total_limbo_balance.saturating_add(one.total_limbo_balance);
        all.pending_open_channels.extend(one.pending_open_channels);
        all.pending_force_closing_channels.extend(one.pending_force_closing_channels);
        all.waiting_close_channels.extend(one.waiting_close_channels);
    };
    merged(context, "/lnrpc.Lightning/PendingChannels", request, merge).await
}

pub(super) async fn closed_channels(
    context: &Context,
    request: ClosedChannelsRequest,
) -> RpcResult<ClosedChannelsResponse> {
    let merge =
        |all: &mut ClosedChannelsResponse, one: ClosedChannelsResponse| all.channels.extend(one.channels);
    merged(context, "/lnrpc.Lightning/ClosedChannels", request, merge).await
}

/// Lists a peer of several front nodes only once, because clients use its public key as an id.
pub(super) async fn list_peers(context: &Context, request: ListPeersRequest) -> RpcResult<ListPeersResponse> {
    let merge = |all: &mut ListPeersResponse, one: ListPeersResponse| all.peers.extend(one.peers);
    let mut response = merged(context, "/lnrpc.Lightning/ListPeers", request, merge).await?;
    let mut seen = BTreeSet::new();
    response.get_mut().peers.retain(|peer| seen.insert(peer.pub_key.clone()));
    Ok(response)
}

pub(super) async fn fee_report(context: &Context) -> RpcResult<FeeReportResponse> {
    let merge = |all: &mut FeeReportResponse, one: FeeReportResponse| {
        all.channel_fees.extend(one.channel_fees);
        all.day_fee_sum = all.day_fee_sum.saturating_add(one.day_fee_sum);
        all.week_fee_sum = all.week_fee_sum.saturating_add(one.week_fee_sum);
        all.month_fee_sum = all.month_fee_sum.saturating_add(one.month_fee_sum);
    };
    merged(context, "/lnrpc.Lightning/FeeReport", (), merge).await
}

/// Omits the coins that the front node would spend, because they do not belong to the virtual node.
pub(super) async fn estimate_fee(
    context: &Context,
    request: EstimateFeeRequest,
) -> RpcResult<EstimateFeeResponse> {
    if !request.inputs.is_empty() {
        return Err(tonic::Status::invalid_argument("the virtual node has no coins: omit inputs"));
    }
    let estimate = first(context, "/lnrpc.Lightning/EstimateFee", request).await?;
    Ok(Response::new(EstimateFeeResponse { inputs: Vec::new(), ..estimate }))
}
