//! Reports the channels, peers and fees of the front nodes as those of the virtual node. An application gets
//! empty lists.

use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::relay::{first, merged, merged_or};
use mux_proto::lnrpc::{
    ClosedChannelsRequest, ClosedChannelsResponse, EstimateFeeRequest, EstimateFeeResponse,
    FeeReportResponse, ListChannelsRequest, ListChannelsResponse, ListPeersRequest, ListPeersResponse,
    PendingChannelsRequest, PendingChannelsResponse,
};
use mux_raft::machine::model::FrontNodeMode;
use mux_raft::types::Scope;
use muxd_replica::link::FrontNodeView;
use std::collections::BTreeSet;
use tonic::{Code, Response, Status};

const ESTIMATE_FEE: &str = "/lnrpc.Lightning/EstimateFee";

/// The amount for which an application's fee rate is requested. It is above every dust limit.
const SAMPLE_SAT: i64 = 1_000;

/// The size of a transaction with one P2WPKH input and a P2TR change output, and that of each further output.
const BASE_VBYTES: u64 = 122;
const OUTPUT_VBYTES: u64 = 43;

pub(super) async fn list_channels(
    context: &Context,
    request: ListChannelsRequest,
) -> RpcResult<ListChannelsResponse> {
    let merge = |all: &mut ListChannelsResponse, one: ListChannelsResponse| all.channels.extend(one.channels);
    // A client takes a channel that the list omits for closed.
    let last_known = |node: &FrontNodeView| {
        let is_enabled =
            context.read_cluster(|state| state.cluster.front_node_mode(&node.node) == FrontNodeMode::Active);
        if is_enabled && node.last_known_channels().is_none() {
            return Err(Status::unavailable(format!(
                "front node {} has not listed its channels since this replica started: start or disable that node",
                node.alias
            )));
        }
        let wanted = node.last_known_channels().into_iter().flatten().filter(|one| {
            let is_excluded = if one.private { request.public_only } else { request.private_only };
            let is_with_peer = request.peer.is_empty() || hex::encode(&request.peer) == one.remote_pubkey;
            !request.active_only && !is_excluded && is_with_peer
        });
        Ok(ListChannelsResponse { channels: wanted.cloned().collect() })
    };
    merged_or(context, "/lnrpc.Lightning/ListChannels", request.clone(), merge, last_known).await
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
        return Err(Status::invalid_argument("the virtual node has no coins: omit inputs"));
    }
    let estimate = match context.scope() {
        Scope::Cluster => first(context, ESTIMATE_FEE, request).await?,
        Scope::Application(_) => estimate_without_coins(context, request).await?,
    };
    Ok(Response::new(EstimateFeeResponse { inputs: Vec::new(), ..estimate }))
}

/// Returns LND's fee rate, and the fee of a transaction with one input. LND selects coins for the requested amounts, so
/// its own fee and its errors would reveal the wallet's balance.
async fn estimate_without_coins(
    context: &Context,
    request: EstimateFeeRequest,
) -> Result<EstimateFeeResponse, Status> {
    let address = request.addr_to_amount.keys().min().cloned();
    let sample = EstimateFeeRequest {
        addr_to_amount: address.map(|address| (address, SAMPLE_SAT)).into_iter().collect(),
        target_conf: request.target_conf,
        spend_unconfirmed: true,
        ..EstimateFeeRequest::default()
    };
    let hide = |status: Status| match status.code() {
        Code::Unknown => Status::unknown(
            "no front node could estimate the fee: check the address and target_conf, and that a front node's \
             wallet has funds",
        ),
        _ => status,
    };
    let estimate: EstimateFeeResponse = first(context, ESTIMATE_FEE, sample).await.map_err(hide)?;
    let vbytes = BASE_VBYTES + OUTPUT_VBYTES * request.addr_to_amount.len() as u64;
    let fee_sat = i64::try_from(estimate.sat_per_vbyte.saturating_mul(vbytes)).unwrap_or(i64::MAX);
    Ok(EstimateFeeResponse { fee_sat, ..estimate })
}
