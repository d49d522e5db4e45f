//! Reports the cluster status and transfers leadership.

use super::{backup, settings};
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::{RpcResult, view};
use mux_proto::mux::v1 as proto;
use mux_raft::consensus::RaftStatus;
use mux_raft::machine::State;
use mux_raft::machine::model::{FrontNode, FrontNodeMode};
use mux_raft::types::{NodePubkey, Scope};
use muxd_replica::link::LinkStatus;
use muxd_replica::telemetry::invoices_by_state;
use tonic::Response;

/// `mux.v1.ClusterService/GetStatus`: reads this replica's local state and needs no quorum.
pub(super) fn get_status(context: &Context) -> Response<proto::GetStatusResponse> {
    let raft = context.consensus.status().borrow().clone();
    let links = (context.links)();
    let config = &context.config;
    let mut status = context.read_cluster(|state| proto::GetStatusResponse {
        cluster_id: view::bytes(&config.cluster_id),
        replica_id: raft.id,
        member_slot: state.cluster.members.seat_of(raft.id),
        pub_key: view::bytes(&context.keys.node_pubkey().0),
        network: config.network.name().into(),
        leader: raft.leader.unwrap_or(0),
        term: raft.term,
        // Applied entries are committed, and the applied index may be ahead of the last published Raft status.
        commit_index: raft.committed.max(state.applied().index),
        applied_index: state.applied().index,
        members: members(context, &raft),
        front_nodes: state.cluster.front_nodes().map(|front| front_node(state, &links, front)).collect(),
        settings: Some(settings::view(state)),
        log_time_ms: state.date_ms(),
        state_hash: view::bytes(&state.chain_hash()),
        invoices_by_state: invoices_by_state(state.scoped(context.scope())),
        event_sequence: state.receiving.event_sequence(),
        version: env!("CARGO_PKG_VERSION").into(),
        quorum: raft.quorum,
        cluster_name: config.cluster_name.clone(),
        restoration: backup::restoration(state),
        feature_level: state.feature_level().into(),
    });
    for front in &mut status.front_nodes {
        front.kind =
            NodePubkey::try_from(&*front.pub_key).map(|node| context.kind_of(&node)).unwrap_or_default();
    }
    if context.scope() != Scope::Cluster {
        hide_htlcs(&mut status);
    }
    Response::new(status)
}

/// Removes the fields that describe the HTLCs of all applications.
fn hide_htlcs(status: &mut proto::GetStatusResponse) {
    for front in &mut status.front_nodes {
        (front.held_htlcs, front.unresolved_htlcs) = (0, 0);
    }
    if let Some(restoration) = &mut status.restoration {
        restoration.in_doubt.clear();
        restoration.differences.clear();
        restoration.given_up.clear();
    }
}

pub(super) async fn transfer_leader(
    context: &Context,
    request: proto::TransferLeaderRequest,
) -> RpcResult<proto::TransferLeaderResponse> {
    let target = (request.target != 0).then_some(request.target);
    let status = context.consensus.status().borrow().clone();
    match target.map(|target| (target, status.members.get(&target))) {
        Some((target, None)) => {
            return Err(ApiError::NotFound(format!("there is no replica {target}")).into());
        }
        Some((target, Some(member))) if !member.voter => {
            let why = format!("replica {target} is a learner and cannot become the leader");
            return Err(ApiError::Precondition(why).into());
        }
        _ => {}
    }
    let leader = context.consensus.transfer_leader(target).await.map_err(ApiError::from)?;
    Ok(Response::new(proto::TransferLeaderResponse { leader }))
}

fn members(context: &Context, raft: &RaftStatus) -> Vec<proto::Member> {
    let lag = |id| {
        let behind = raft.matched.get(id).map(|matched| raft.last_log_index.saturating_sub(*matched));
        if raft.leads && *id == raft.id { Some(0) } else { behind }
    };
    raft.members
        .iter()
        .map(|(id, member)| proto::Member {
            id: *id,
            address: member.address.clone(),
            voter: member.voter,
            leader: raft.leader == Some(*id),
            lag_entries: if raft.leads { lag(id) } else { None },
            version: member.program.as_ref().map_or_else(String::new, |program| program.version.clone()),
            feature_level_max: member.program.as_ref().map_or(0, |program| program.feature_level_max.into()),
            feature_level_hold: context.consensus.level_hold_of(*id).map_or(0, u32::from),
        })
        .collect()
}

fn front_node(state: &State, links: &[LinkStatus], front: &FrontNode) -> proto::FrontNodeStatus {
    let unresolved = state.receiving.unresolved_htlcs(&front.node).count();
    let link = links.iter().find(|link| link.node == front.node);
    let session = front.session.as_ref();
    proto::FrontNodeStatus {
        pub_key: view::bytes(&front.node.0),
        alias: front.alias.clone(),
        scid: front.policy.scid,
        fee_base_msat: front.policy.fee_base_msat,
        fee_ppm: front.policy.fee_ppm,
        cltv_delta: front.policy.cltv_delta.into(),
        assigned_replica: front.assigned.unwrap_or(0),
        session: session.map_or(0, |session| session.id),
        session_confirmed: session.is_some_and(|session| session.confirmed_term == state.applied().term),
        block_height: front.tip.map_or(0, |tip| tip.height),
        synced: front.tip.is_some_and(|tip| tip.synced),
        height_flagged: front.height_flagged,
        held_htlcs: state.receiving.held_count(&front.node),
        unresolved_htlcs: u64::try_from(unresolved).unwrap_or(u64::MAX),
        link_state: link.map_or_else(String::new, LinkStatus::text),
        healthy: state.nodes().healthy_front_nodes().any(|healthy| healthy.node == front.node),
        disabled: state.cluster.front_node_mode(&front.node) == FrontNodeMode::Disabled,
        kind: String::new(),
    }
}
